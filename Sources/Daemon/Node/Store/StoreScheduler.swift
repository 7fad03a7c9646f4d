internal import Addressing
internal import Gossip
package import LeaseLedger
package import LeaseStore

/// Decides what this node writes to its store, and when.
///
/// The node's own state is written at once, because the ledger publishes a record only once it is on the disk. Peers'
/// records and the journal are written in batches. What could not be written is written later. Pure: the node carries
/// out the effects and returns their results as inputs.
package struct StoreScheduler: Sendable {
    enum Input {
        /// The ledger waits until this record is on the disk.
        case commit(OwnCommit, tenureSeconds: Int64, time: ClusterTime)
        /// The VXLAN device has another address.
        case vtepMAC(MACAddress)
        /// The record that peers have. New addresses are published without a commit, but a restart needs them.
        case published(SignedRecord)
        /// Nothing on this machine conflicts with the network, so the node may publish its records.
        case mayPublish
        case ownWritten(OwnState)
        case ownNotWritten(problem: String)

        /// The records or the liveness of these peers have changed.
        case peersChanged([NodeID])
        case revocationsChanged([Revocation: SignedRevocation])
        case event(JournalEvent)
        /// A peer has gone down, or is alive.
        case liveness(JournalEvent, peer: NodeID, isDown: Bool)
        /// Periodic check. `absent`: the peers that this node knows to be absent.
        case audit(absent: [NodeID], time: ClusterTime)
        /// `absent`: the peers in the batch that are absent. `provesDisk`: something was written.
        case written(Batch, absent: Set<NodeID>, provesDisk: Bool)
        case notWritten(Batch, problem: String)

        /// The keys file was written, so a disk that failed may work again.
        case keysWritten
        /// A write that does not belong to this type has failed.
        case failed(problem: String)
        case tick
    }

    enum Effect {
        case writeOwn(OwnState)
        case write(Batch)
        /// The node's record of this version is on the disk.
        case committed(RecordVersion)
        /// The store has begun to fail, or fails for a new reason.
        case fails(String)
        case recovered
    }

    /// The changes since the last batch.
    package struct Batch: Sendable {
        var peers: Set<NodeID> = []
        package var events: [JournalEvent] = []
        package var revocations: [SignedRevocation] = []
        package var superseded: [Revocation] = []

        var isEmpty: Bool { peers.isEmpty && events.isEmpty && revocations.isEmpty && superseded.isEmpty }
    }

    /// Why the store could not be written. Nil if it works.
    private(set) var problem: String?
    /// The problems logged since the store last worked. Two files that fail in turns must not fill the log.
    private var reportedProblems: Set<String> = []

    private(set) var own: OwnState
    private var mayPublish = false
    private var isOwnChanged = false
    private var isWritingOwn = false
    private var ownFailures = 0
    private var retriesOwnAt: Instant?

    private var changedPeers: Set<NodeID> = []
    private var hasPeers: Bool
    /// Events that are not on the disk yet, except for those that are being written. Oldest first.
    private(set) var events: [JournalEvent] = []
    private var outages: OutageLog
    /// The ledger's current revocations. Nil until the ledger has read the stored revocations.
    private var revocations: [Revocation: SignedRevocation]?
    private var storedRevocations: Set<Revocation>
    /// Peers whose rows in the store say since when they have been absent. The owner that has been absent longest is
    /// the first to lose its claim, even if this node restarts in the meantime.
    private var storedAbsences: Set<NodeID>
    private var isWriting = false
    private var writesAt: Instant?

    private var effects: [Effect] = []

    private static let batchTime = Duration.seconds(2)
    private static let maxReportedProblems = 8
    private static let maxTimeBetweenWrites = Duration.seconds(3_600)

    /// - Parameter revocations: those that the store holds.
    /// - Parameter absent: the peers that are absent according to the store.
    /// - Parameter hasPeers: whether the store holds any peer.
    init(own: OwnState, revocations: Set<Revocation> = [], absent: Set<NodeID> = [], hasPeers: Bool = true) {
        self.own = own
        self.hasPeers = hasPeers
        storedRevocations = revocations
        storedAbsences = absent
        outages = OutageLog(down: absent)
    }

    /// When `handle(.tick)` is due. Nil if nothing is pending.
    var nextDeadline: Instant? { [retriesOwnAt, isWriting ? nil : writesAt].lazy.compactMap(\.self).min() }

    /// The changes that the next write will contain.
    var batch: Batch {
        var batch = Batch(peers: changedPeers, events: events)
        if let revocations {
            batch.revocations = revocations.values.filter { !storedRevocations.contains($0.revocation) }
            batch.superseded = storedRevocations.filter { revocations[$0] == nil }
        }
        return batch
    }

    mutating func handle(_ input: Input, at now: Instant) -> [Effect] {
        switch input {
        case .commit(let commit, let tenure, let time):
            own.record = commit.record
            own.claim = commit.record.claim
            own.sequenceReserved = commit.reserved
            own.incarnationReserved = commit.reserved
            own.hint = commit.hint
            own.tenureSeconds = UInt64(max(tenure, 0))
            own.clusterTime = time
            changeOwn()
        case .published(let signed):
            // A node without a claim may never commit.
            let isNew = own.record.map {
                $0.version < signed.version
                    && ($0.record.endpoints != signed.record.endpoints
                        || $0.record.access?.stamp?.anchor != signed.record.access?.stamp?.anchor)
            }
            guard isNew ?? (signed.record.role == .observer) else { break }
            own.record = signed
            own.claim = signed.claim
            changeOwn()
        case .vtepMAC(let address):
            own.vtepMAC = address
            changeOwn()
        case .mayPublish:
            mayPublish = true
            writeOwn()
        case .ownWritten(let written):
            isWritingOwn = false
            ownFailures = 0
            recover()
            if let version = written.record?.version { effects.append(.committed(version)) }
            writeOwn()
        case .ownNotWritten(let problem):
            isWritingOwn = false
            isOwnChanged = true
            retriesOwnAt = now + Backoff(first: .seconds(1), limit: .seconds(4)).delay(after: ownFailures)
            ownFailures += 1
            fail(problem, now)
        case .peersChanged(let peers):
            changedPeers.formUnion(peers)
            // The first peer does not wait: without it, the next start could still change the machine's mode.
            plan(hasPeers ? now + Self.batchTime : now)
            hasPeers = true
        case .revocationsChanged(let standing):
            revocations = standing
            plan(now)
        case .event(let event): append(event, now)
        case .liveness(let event, let peer, let isDown):
            if outages.admit(event, of: peer, isDown: isDown) { append(event, now) }
        case .audit(let absent, let time): audit(absent, time, now)
        case .written(let batch, let absent, let provesDisk): written(batch, absent, provesDisk: provesDisk)
        case .notWritten(let batch, let problem):
            isWriting = false
            changedPeers.formUnion(batch.peers)
            events = Array((batch.events + events).suffix(LeaseStore.journalLength))
            fail(problem, now)
        case .keysWritten: if problem != nil { changeOwn() }
        case .failed(let problem): fail(problem, now)
        case .tick: break
        }
        if let due = retriesOwnAt, due <= now { writeOwn() }
        if let due = writesAt, due <= now { write() }
        defer { effects = [] }
        return effects
    }

    // MARK: The node's own state

    private mutating func changeOwn() {
        isOwnChanged = true
        writeOwn()
    }

    private mutating func writeOwn() {
        guard isOwnChanged, mayPublish, !isWritingOwn else { return }
        isOwnChanged = false
        isWritingOwn = true
        retriesOwnAt = nil
        effects.append(.writeOwn(own))
    }

    // MARK: Batches

    private mutating func plan(_ due: Instant) { writesAt = min(writesAt ?? due, due) }

    private mutating func append(_ event: JournalEvent, _ now: Instant) {
        events.append(event)
        if events.count > LeaseStore.journalLength { events.removeFirst() }
        plan(now + Self.batchTime)
    }

    /// An empty batch is written as well if the store fails: the `StoreWriter` then repeats what it failed to write.
    private mutating func write() {
        guard !isWriting else { return }
        writesAt = nil
        let batch = batch
        guard !batch.isEmpty || problem != nil else { return }
        isWriting = true
        changedPeers = []
        events = []
        effects.append(.write(batch))
    }

    private mutating func written(_ batch: Batch, _ absent: Set<NodeID>, provesDisk: Bool) {
        isWriting = false
        storedAbsences = storedAbsences.subtracting(batch.peers).union(absent)
        storedRevocations = storedRevocations.subtracting(batch.superseded).union(batch.revocations.map(\.revocation))
        if provesDisk { recover() }
    }

    /// A peer's row is written when its liveness changes. A peer that has not answered since the start has not changed,
    /// so its row is written here, once.
    private mutating func audit(_ absent: [NodeID], _ time: ClusterTime, _ now: Instant) {
        if time - own.clusterTime >= Self.maxTimeBetweenWrites {
            own.clusterTime = time
            changeOwn()
        }
        for event in outages.advance(to: now, absent: absent) { append(event, now) }
        let unsaved = absent.filter { !storedAbsences.contains($0) }
        guard !unsaved.isEmpty else { return }
        changedPeers.formUnion(unsaved)
        plan(now + Self.batchTime)
    }

    // MARK: A store that fails

    private mutating func fail(_ problem: String, _ now: Instant) {
        if reportedProblems.count < Self.maxReportedProblems, reportedProblems.insert(problem).inserted {
            effects.append(.fails(problem))
        }
        self.problem = problem
        plan(now + Self.batchTime)
    }

    private mutating func recover() {
        guard problem != nil else { return }
        problem = nil
        reportedProblems = []
        effects.append(.recovered)
    }
}

extension StoreScheduler.Batch {
    /// The peers' rows as they are now, and the members that were evicted. Banned ones stay, for their names.
    func rows(in gossip: Gossip) -> (rows: [StoredPeer], gone: [NodeID]) {
        let table = gossip.ledger?.table
        let others = peers.sorted().filter { $0 != gossip.nodeID }
        let rows = others.compactMap { nodeID in
            (table?[nodeID] ?? table?.bannedRecords[nodeID]).map { record in
                StoredPeer(
                    record: record, incarnation: gossip.members[nodeID]?.incarnation ?? 0,
                    lastHeard: gossip.ledger?.lastHeard(nodeID))
            }
        }
        return (rows, others.filter { table?[$0] == nil && table?.isBanned($0) != true })
    }
}
