internal import Addressing
internal import DataPath
internal import LeaseLedger

/// Reads WireGuard's counters, and decides each path's `PathActivity`.
///
/// A path through NAT becomes quiet when it has been unchanged for three minutes and unused for 20 seconds, and any
/// packet or change ends that. A path on demand is woken by its first packet, which passes through feltd. Later ones
/// do not, so their end shows only in the counters. While containers use a path of either kind, a `Flow` looks for signs
/// of trouble. The path to a peer that is down is dead once nothing has arrived for three minutes.
struct TrafficWatch: Sendable {
    /// The facts about a path that the watch is given.
    struct Target {
        var use = PathUse.steady
        /// Where the peer is probed. Nil unless its path may become quiet.
        var probeAddress: AnyIPAddress?
        /// Whether the peer is down, and gets WireGuard's keepalives.
        var isDown = false
    }

    enum Effect: Equatable {
        case readCounters
        /// A path's activity has changed, or another packet has woken it.
        case activity(PathActivity, of: NodeID)
        /// A path is no longer quiet. This effect comes after `activity`.
        case quietEnded(NodeID)
        /// A quiet path was used not long ago, and its session is about to expire. Any packet renews it.
        case sessionAging(NodeID)
        case sign(Flow.Sign, on: NodeID)
    }

    private struct Peer {
        var activity = PathActivity.ordinary
        var isOnDemand = false
        /// The filter for the path's counters. Nil unless the path may become quiet.
        var filter: TrafficFilter?
        /// When the path last changed, or failed a test.
        var changedAt = Instant.zero
        /// When containers were last seen to use the path.
        var usedAt: Instant?
        /// When the session of the last use is due for renewal. Nil once it has been renewed.
        var renewAt: Instant?
        /// When the path became idle, and the received bytes at the last reading. Nil unless the path is idle.
        var idle: (since: Instant, received: UInt64?)?
        /// The containers' traffic. Nil unless containers use the path.
        var flow: Flow?
        /// The received bytes at the last reading, and the time since which they have not grown. Nil unless the peer is
        /// down.
        var absence: (received: UInt64?, since: Instant)?

        var needsReadings: Bool { filter != nil || absence != nil }
        var isWatched: Bool { isOnDemand || needsReadings || flow != nil }

        func isUnused(_ now: Instant) -> Bool {
            filter != nil && usedAt.map { now - $0 >= TrafficWatch.lingerTime } ?? true
        }

        func mayBecomeQuiet(_ now: Instant) -> Bool {
            isUnused(now) && now - changedAt >= TrafficWatch.unusedTime && filter?.hasClearView(at: now) == true
        }

        /// Whether packets may pass the idle path without passing through feltd. The kernel may still have the direct
        /// endpoint, after a restart or because the peer has sent from there. That ends when the peer's path is idle too.
        func mayBypassRelay(_ now: Instant) -> Bool {
            guard let idle else { return false }
            return now - idle.since < TrafficWatch.unusedTime
        }
    }

    private let nodeID: NodeID
    private var peers: [NodeID: Peer] = [:]
    /// The peers, by the address at which they are probed.
    private var owners: [AnyIPAddress: NodeID] = [:]
    private var effects: [Effect] = []
    private(set) var nextDeadline: Instant?

    /// How long a path on demand must lack containers' packets to become idle, and how long any other path must be
    /// unchanged to become quiet.
    private static let unusedTime = Duration.seconds(180)
    /// How long after its last use a path cannot become quiet. Waking it costs about as much as this wait does.
    private static let lingerTime = Duration.seconds(20)
    /// The delays from a path's last use to the renewal of its session, for the lower and the higher nodeID. WireGuard
    /// renews a session that is two to three minutes old with the next packet. A connection within five minutes of the
    /// last one therefore needs no handshake, which could be lost or cross the peer's. Both ends renew the session, one
    /// after the other, because the probes of the end that wakes first may hide the connection from the other end.
    private static let renewalTimes = (lower: Duration.seconds(160), higher: Duration.seconds(170))
    /// The interval between readings while no path has a flow.
    private static let readInterval = Duration.seconds(2)

    init(nodeID: NodeID) { self.nodeID = nodeID }

    /// The policy for the tests of a path. It becomes that of a path on demand only together with the tests' targets.
    func policy(for node: NodeID) -> PathPolicy {
        guard let peer = peers[node] else { return PathUse.steady.policy }
        return PathUse(peer.activity, isOnDemand: peer.isOnDemand).policy
    }

    /// The same for the prober. A probe for another path's test does not prolong a path on which data arrive anyway.
    func policy(for node: NodeID, at now: Instant) -> PathPolicy {
        var policy = policy(for: node)
        if peers[node]?.flow?.isReceiving(at: now) == true { policy.isProbedForOthers = true }
        return policy
    }

    /// Whether the counters show that no container has used the path lately. False unless the path may become quiet.
    func isUnused(_ node: NodeID, at now: Instant) -> Bool { peers[node]?.isUnused(now) == true }

    // MARK: Inputs

    /// - Parameter targets: the peers in the scope. Peers outside the scope stay.
    mutating func watch(_ targets: [NodeID: Target], among scope: PeerScope = .all, at now: Instant) -> [Effect] {
        for node in (scope.nodes ?? Set(peers.keys).union(targets.keys)).sorted() {
            update(node, to: targets[node] ?? Target(), now)
        }
        owners = owners.filter { !scope.contains($0.value) }
        owners.merge(
            targets.compactMap { node, target in target.probeAddress.map { ($0, node) } }, uniquingKeysWith: min)
        if peers.values.contains(where: \.needsReadings) { nextDeadline = nextDeadline ?? now }
        return takeEffects()
    }

    /// Wakes an idle path, on which a packet has passed through feltd or a test is about to begin.
    mutating func notePacket(of node: NodeID, at now: Instant) -> [Effect] {
        wake(node, now)
        return takeEffects()
    }

    mutating func noteChange(of node: NodeID, at now: Instant) -> [Effect] {
        change(node, now)
        return takeEffects()
    }

    mutating func noteProbe(of node: NodeID, at now: Instant) { peers[node]?.filter?.noteReceivedProbe(at: now) }

    mutating func noteProbe(to address: AnyIPAddress, at now: Instant) {
        if let node = owners[address] { peers[node]?.filter?.noteSentProbe(at: now) }
    }

    mutating func noteTest(by node: NodeID) { peers[node]?.flow?.notePeersTest() }

    mutating func advance(_ now: Instant) -> [Effect] {
        var interval = peers.values.compactMap { $0.flow?.readInterval(at: now) }.min()
        if interval == nil, peers.values.contains(where: { $0.needsReadings || $0.mayBypassRelay(now) }) {
            interval = Self.readInterval
        }
        nextDeadline = interval.map { now + $0 }
        return interval == nil ? [] : [.readCounters]
    }

    /// Takes a reading of the counters.
    /// - Parameters:
    ///   - isTesting: whether a probe awaits its answer. It may still wait for a handshake, and is counted only then.
    ///   - outcome: the result of the path's last test.
    ///   - isHeld: whether a path must not become idle, because nothing could wake it again.
    mutating func read(
        _ countersOf: (NodeID) -> TrafficCounters?, at now: Instant, isTesting: (NodeID) -> Bool = { _ in false },
        outcome: (NodeID) -> ProbeOutcome? = { _ in nil }, roundTrip: (NodeID) -> RoundTrip = { _ in RoundTrip() },
        isHeld: (NodeID) -> Bool = { _ in false }
    ) -> [Effect] {
        for node in nodes(where: { $0.filter != nil }) {
            readQuiet(of: node, countersOf(node), isTesting: isTesting(node), outcome(node), now)
        }
        for node in nodes(where: { $0.flow == nil && $0.mayBypassRelay(now) }) {
            if let counters = countersOf(node) { readIdle(node, received: counters.received, now) }
        }
        for node in nodes(where: { $0.absence != nil }) { readAbsent(node, received: countersOf(node)?.received, now) }
        for node in nodes(where: { $0.flow != nil }) {
            readFlow(of: node, countersOf(node) ?? TrafficCounters(), roundTrip(node), isHeld: isHeld(node), now)
        }
        return takeEffects()
    }

    // MARK: Each path

    private func nodes(where isIncluded: (Peer) -> Bool) -> [NodeID] {
        peers.compactMap { isIncluded($0.value) ? $0.key : nil }.sorted()
    }

    private mutating func takeEffects() -> [Effect] {
        defer { effects = [] }
        return effects
    }

    private mutating func update(_ node: NodeID, to target: Target, _ now: Instant) {
        if target.probeAddress == nil { endQuiet(of: node) }
        if !target.isDown, peers[node]?.activity == .unanswered { setActivity(.ordinary, of: node) }
        var peer = peers[node] ?? Peer()
        peer.absence = target.isDown ? peer.absence ?? (received: nil, since: now) : nil
        peer.isOnDemand = target.use.policy.isOnDemand
        if target.probeAddress == nil {
            peer.filter = nil
        } else if peer.filter == nil {
            peer.filter = TrafficFilter()
            peer.changedAt = now
        }
        if target.use != .idle {
            peer.idle = nil
        } else if peer.idle == nil {
            peer.idle = (since: now, received: nil)
            nextDeadline = nextDeadline ?? now
        }
        peers[node] = peer.isWatched ? peer : nil
    }

    private mutating func setActivity(_ activity: PathActivity, of node: NodeID) {
        peers[node]?.activity = activity
        effects.append(.activity(activity, of: node))
    }

    private mutating func change(_ node: NodeID, _ now: Instant) {
        peers[node]?.changedAt = now
        endQuiet(of: node)
    }

    private mutating func endQuiet(of node: NodeID) {
        guard peers[node]?.activity == .quiet else { return }
        setActivity(.ordinary, of: node)
        effects.append(.quietEnded(node))
    }

    private mutating func wake(_ node: NodeID, _ now: Instant) {
        if peers[node]?.activity == .quiet { change(node, now) }
        var flow = peers[node]?.flow ?? Flow(at: now)
        flow.notePacket(at: now)
        peers[node, default: Peer()].flow = flow
        nextDeadline = nextDeadline ?? now + flow.readInterval(at: now)
        setActivity(.woken, of: node)
    }

    private mutating func readQuiet(
        of node: NodeID, _ counters: TrafficCounters?, isTesting: Bool, _ outcome: ProbeOutcome?, _ now: Instant
    ) {
        guard let peer = peers[node] else { return }
        let wasUsed = peers[node]?.filter?.read(counters, at: now) == true
        if wasUsed, !isTesting {
            if peer.flow == nil { peers[node]?.flow = Flow(since: peer.filter?.counters, at: now) }
            peers[node]?.usedAt = now
            peers[node]?.renewAt = now + (nodeID < node ? Self.renewalTimes.lower : Self.renewalTimes.higher)
            return endQuiet(of: node)
        }
        if peer.activity == .quiet, let due = peer.renewAt, due <= now {
            peers[node]?.renewAt = nil
            effects.append(.sessionAging(node))
        }
        guard let outcome else { return }
        if !outcome.hasPassed {
            change(node, now)
        } else if peer.activity != .quiet, !isTesting, peer.mayBecomeQuiet(now) {
            setActivity(.quiet, of: node)
        }
    }

    private mutating func readIdle(_ node: NodeID, received: UInt64, _ now: Instant) {
        if let previous = peers[node]?.idle?.received, received > previous &+ TrafficCounters.keepalive {
            peers[node]?.idle = nil
            wake(node, now)
        } else {
            peers[node]?.idle?.received = received
        }
    }

    private mutating func readAbsent(_ node: NodeID, received: UInt64?, _ now: Instant) {
        guard let peer = peers[node], let absence = peer.absence else { return }
        peers[node]?.absence?.received = received
        if let received, let previous = absence.received, received > previous {
            peers[node]?.absence?.since = now
            if peer.activity == .unanswered { setActivity(.ordinary, of: node) }
        } else if peer.activity == .ordinary, now - absence.since >= Self.unusedTime {
            setActivity(.unanswered, of: node)
        }
    }

    /// Updates a flow, and ends it when nothing has arrived for `unusedTime`. Sent packets do not count, or else the
    /// probes of a dead path would keep the flow going.
    private mutating func readFlow(
        of node: NodeID, _ counters: TrafficCounters, _ roundTrip: RoundTrip, isHeld: Bool, _ now: Instant
    ) {
        guard var flow = peers[node]?.flow else { return }
        effects += flow.read(counters, roundTrip, at: now).map { Effect.sign($0, on: node) }
        peers[node]?.flow = flow
        guard now - flow.receivedAt >= Self.unusedTime, !isHeld else { return }
        peers[node]?.flow = nil
        if peers[node]?.activity == .woken { setActivity(.ordinary, of: node) }
        if peers[node]?.isWatched == false { peers[node] = nil }
    }
}
