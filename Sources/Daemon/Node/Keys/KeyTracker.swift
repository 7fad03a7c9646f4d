internal import Addressing
internal import Keys
internal import LeaseLedger

/// Keeps the cluster's keys the same on all nodes.
///
/// Each node's record lists the ids of the keys that the node holds. A node that sees a live peer with other keys sends
/// it the ring, sealed to that peer alone, in a datagram under a cluster key that the peer has. All nodes merge rings
/// in the same way, so the last operation reaches every node, and a node that was away catches up when it is heard
/// again. A ring is saved to the disk before it is used. Pure.
///
/// A member that lacks the sealing key cannot read this node's datagrams, and NAT may keep its own from arriving. Then
/// it is never heard again, so members that seem down get the ring as well, one at a time and ever more rarely.
struct KeyTracker: Sendable {
    /// A peer, and the keys that its record shows.
    struct Peer: Hashable, Sendable {
        var nodeID: NodeID
        var endpoint: Endpoint
        var security: NodeSecurity
        var link = Link.ordinary
        /// How long its record may take to show a ring that was sent to it.
        var timeout = Duration.zero
    }

    enum Link: Hashable, Sendable {
        case ordinary
        /// The peer is this node's contact, or the reverse. The metered node gets the ring from nobody else.
        case contact
        /// A metered uplink lies between the two.
        case metered
    }

    enum Input {
        /// Records of these peers have changed.
        case peersChanged([Peer])
        /// A peer has sent a datagram under this key.
        case heard(Peer, key: KeyID)
        /// A new member has joined through this node.
        case welcomed(Peer)
        /// A peer has sent its ring.
        case received(KeyRingState, from: NodeID)
        case saved(KeyRingFile)
        case saveFailed
        /// `down`: the members that are not live.
        case tick(live: [Peer], down: [Peer] = [])
    }

    enum Effect: Hashable {
        /// Write the ring to the disk, then give `saved` or `saveFailed`.
        case save(KeyRingFile)
        /// Seal and open datagrams with this ring, and show it in the node's record.
        case use(KeyRingState)
        /// Send the ring to a peer, in datagrams under this key.
        case pass(KeyRingState, to: Peer, key: KeyID)
        case notify(Notice)
    }

    enum Notice: Hashable {
        case received(from: NodeID)
        /// The peer's ring and this node's together have more keys than a ring can remember.
        case refused(from: NodeID)
    }

    /// The ring in use, which is also on the disk. Nil for an insecure cluster.
    private(set) var file: KeyRingFile?
    /// How many datagrams from unknown nodes were rejected because of an outdated key.
    private(set) var outdatedUnknown: UInt64 = 0

    /// The ring that should be in use.
    private var wanted: KeyRingFile?
    private var isSaving = false
    private var savesAgainAt: Instant?
    /// Whether an operator changed the ring on this node. This node then sends it to all peers; other nodes help with a
    /// few.
    private var sendsToAll = false
    private var passesAt: Instant?
    private var nextWait = backoff.first
    /// When a member that is down gets the ring next. Nil while all peers have the sealing key.
    private var remindsAt: Instant?
    private var reminders = 0
    /// Peers that still get the ring in this round.
    private var queue: [Peer] = []
    /// When each peer that seals with an outdated key was last sent the ring.
    private var answered: [NodeID: Instant] = [:]
    /// When each peer was last sent the ring in a round.
    private var passed: [NodeID: Instant] = [:]
    private var random: SplitMix64

    private static let backoff = Backoff(first: .seconds(1), limit: .seconds(30))
    private static let reminderBackoff = Backoff(first: .seconds(5), limit: .seconds(60))
    private static let helpedAtOnce = 3
    /// How many peers get the ring in one batch, and the pause after it. A larger burst would overrun the network's
    /// buffers.
    private static let batch = 32
    private static let pause = Duration.milliseconds(20)
    private static let maxAnswered = 1_024

    init(file: KeyRingFile?, randomSeed: UInt64) {
        self.file = file
        wanted = file
        random = SplitMix64(seed: randomSeed)
    }

    var state: KeyRingState? { file?.state }
    var nextDeadline: Instant? { [savesAgainAt, passesAt, remindsAt].lazy.compactMap(\.self).min() }

    /// Whether a datagram under this key is accepted. An outdated key is accepted only from known nodes, so a machine
    /// that has nothing but a leaked key can no longer join.
    mutating func admits(_ key: KeyID, isKnown: @autoclosure () -> Bool) -> Bool {
        guard state?.isOutdated(key) == true, !isKnown() else { return true }
        outdatedUnknown += 1
        return false
    }

    /// Whether a peer holds other keys than this node, or seals with another.
    func lacksKeys(_ peer: Peer) -> Bool {
        guard let ours = state?.ids.map(\.bits) else { return false }
        return peer.security.keyIDs.first != ours.first || Set(peer.security.keyIDs) != Set(ours)
    }

    /// Applies an operator's change.
    /// - Returns: the ring to save, as for `Effect.save`. Nil if nothing changed.
    mutating func change<Failure: Error>(
        _ change: (inout KeyRingFile) throws(Failure) -> Void
    ) throws(Failure) -> KeyRingFile? {
        guard var changed = wanted else { return nil }
        try change(&changed)
        guard changed != wanted else { return nil }
        wanted = changed
        sendsToAll = true
        return changed
    }

    /// Takes back an operator's change that could not be saved. The operator has seen the error.
    /// - Parameter changed: the result of `change`.
    mutating func undo(_ changed: KeyRingFile) {
        guard wanted == changed else { return }
        wanted = file
        sendsToAll = false
    }

    mutating func handle(_ input: Input, at now: Instant) -> [Effect] {
        guard let file, let wanted else { return [] }
        switch input {
        case .peersChanged(let peers):
            if passesAt == nil, peers.contains(where: lacksKeys) { passesAt = now + Self.backoff.first }
            if remindsAt == nil, peers.contains(where: lacksSealingKey) { beginReminders(now) }
            return []
        case .heard(let peer, let key):
            // The peer cannot read answers under the new key, so the ring is sent under the peer's own.
            guard file.state.isOutdated(key), lacksKeys(peer),
                now - (answered[peer.nodeID] ?? .zero) > max(.milliseconds(200), peer.timeout)
            else { return [] }
            if answered.count >= Self.maxAnswered { answered = [:] }
            answered[peer.nodeID] = now
            return [.pass(file.state, to: peer, key: key)]
        case .welcomed(let peer):
            // A token carries only the key. Without the ring's history, the member's changes could lose a merge.
            guard file.state.hasHistory, !lacksKeys(peer) else { return [] }
            return [.pass(file.state, to: peer, key: file.state.sealingID)]
        case .received(let theirs, let sender):
            let merged = wanted.state.merged(with: theirs)
            guard merged != wanted.state else { return [] }
            guard !merged.isOverfull else { return [.notify(.refused(from: sender))] }
            self.wanted?.state = merged
            return [.notify(.received(from: sender))] + save()
        case .saved(let saved):
            isSaving = false
            self.file = saved
            guard saved.state != file.state else { return save() }
            queue = []
            nextWait = Self.backoff.first
            passed = [:]
            passesAt = sendsToAll ? now : now + Self.backoff.first
            if saved.state.sealingID != file.state.sealingID { beginReminders(now) }
            return [.use(saved.state)] + save()
        case .saveFailed:
            isSaving = false
            savesAgainAt = now + .seconds(2)
            return []
        case .tick(let live, let down):
            var effects: [Effect] = []
            if let due = savesAgainAt, due <= now {
                savesAgainAt = nil
                effects += save()
            }
            if let due = passesAt, due <= now { effects += pass(to: live, now) }
            if let due = remindsAt, due <= now { effects += remind(down, besides: live, now) }
            return effects
        }
    }

    private mutating func save() -> [Effect] {
        guard let wanted, wanted != file, !isSaving else { return [] }
        isSaving = true
        return [.save(wanted)]
    }

    /// Sends the ring to live peers with other keys until none is left. The interval grows, in case a peer never
    /// accepts it.
    private mutating func pass(to live: [Peer], _ now: Instant) -> [Effect] {
        guard let state else { return [] }
        if queue.isEmpty {
            queue = live.filter { lacksKeys($0) && $0.link != .metered }.shuffled(using: &random)
            guard !queue.isEmpty else {
                passesAt = nil
                nextWait = Self.backoff.first
                sendsToAll = false
                return []
            }
            passed = passed.filter { now - $0.value < Self.backoff.limit }
            queue.removeAll { [passed] peer in passed[peer.nodeID].map { now - $0 < peer.timeout } ?? false }
            if !sendsToAll {
                queue =
                    queue.filter { $0.link == .contact }
                    + queue.filter { $0.link != .contact }.prefix(Self.helpedAtOnce)
            }
        } else {
            // Peers that have left or were banned since the last batch.
            let current = Set(live.map(\.nodeID))
            queue.removeAll { !current.contains($0.nodeID) }
        }
        let peers = queue.prefix(Self.batch)
        queue = Array(queue.dropFirst(Self.batch))
        for peer in peers { passed[peer.nodeID] = now }
        passesAt = now + (queue.isEmpty ? nextWait : Self.pause)
        if queue.isEmpty { nextWait = Self.backoff.next(after: nextWait) }
        return peers.compactMap { peer in commonKey(with: peer).map { .pass(state, to: peer, key: $0) } }
    }

    private func commonKey(with peer: Peer) -> KeyID? { state?.ids.first { peer.security.keyIDs.contains($0.bits) } }

    // MARK: Members that are down

    /// Whether a peer can read only an older key of the ring.
    private func lacksSealingKey(_ peer: Peer) -> Bool { commonKey(with: peer).map { $0 != state?.sealingID } ?? false }

    /// The part of an input that counts in a managed cluster, where the sealing key is the door key. Only the members
    /// that have missed that key still get the ring.
    func narrowedToDoor(_ input: Input) -> Input? {
        switch input {
        case .peersChanged(let peers): .peersChanged(peers.filter(lacksSealingKey))
        case .tick(let live, let down): .tick(live: live.filter(lacksSealingKey), down: down)
        case .heard, .welcomed, .received, .saved, .saveFailed: nil
        }
    }

    private mutating func beginReminders(_ now: Instant) {
        reminders = 0
        remindsAt = now + Self.reminderBackoff.first
    }

    /// - Parameter live: they keep the timer running, because they may go down before they have the key.
    private mutating func remind(_ down: [Peer], besides live: [Peer], _ now: Instant) -> [Effect] {
        let behind = down.filter { lacksSealingKey($0) && $0.link != .metered }
        reminders += 1
        let isNeeded = !behind.isEmpty || live.contains(where: lacksSealingKey)
        remindsAt = isNeeded ? now + Self.reminderBackoff.delay(after: reminders) : nil
        guard let state, let peer = behind.randomElement(using: &random), let key = commonKey(with: peer) else {
            return []
        }
        return [.pass(state, to: peer, key: key)]
    }
}
