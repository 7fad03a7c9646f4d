internal import LeaseLedger

/// A record as it has arrived, with the sender's view of its owner.
struct ReceivedRecord {
    let record: SignedRecord
    let liveness: Liveness
    /// 0 if the sender does not know whether the owner is alive.
    let incarnation: UInt64
    /// When the owner was last heard. Nil if the sender does not say.
    let lastHeard: ClusterTime?
    let sender: NodeID

    init(_ record: SignedRecord, _ liveness: Liveness, incarnation: UInt64, lastHeard: UInt32, from sender: NodeID) {
        self.record = record
        self.liveness = liveness
        self.incarnation = incarnation
        self.lastHeard = lastHeard > 0 ? ClusterTime(seconds: lastHeard) : nil
        self.sender = sender
    }

    var isFirstHand: Bool { record.nodeID == sender }

    /// Since when the owner has been away. Nil if the sender takes it for live.
    var absentSince: ClusterTime? { incarnation == 0 || !liveness.isLive ? lastHeard : nil }

    /// What the sender says of the owner. Nil if it knows nothing.
    var rumour: LivenessUpdate? {
        guard incarnation > 0 else { return nil }
        return LivenessUpdate(nodeID: record.nodeID, incarnation: incarnation, liveness: liveness, accuser: sender)
    }
}

/// Decides which records and revocations are merged, and verifies their signatures. That is costly, so it comes last, and
/// of one node's records in a batch only the newest is verified.
struct RecordVerifier: Sendable {
    /// How a record compares with the table.
    enum Novelty {
        /// Its owner is banned, or the ledger does not want it.
        case refused
        case newer
        case same
        case older
    }

    private let verifyRecord: @Sendable (SignedRecord) -> Bool
    private let verifyRevocation: @Sendable (SignedRevocation) -> Bool
    /// The newest record of each node in the datagrams that are being handled.
    private var newest: [NodeID: SignedRecord] = [:]
    private(set) var counters: [GossipCounter: UInt64] = [:]

    init(_ configuration: GossipConfiguration) {
        verifyRecord = configuration.verifyRecord
        verifyRevocation = configuration.verifyRevocation
    }

    mutating func expectRecords(in datagrams: [Datagram]) {
        for case .record(let record, _, _, _) in datagrams.lazy.flatMap(\.messages) {
            if newest[record.nodeID].map({ $0.version < record.version }) ?? true { newest[record.nodeID] = record }
        }
    }

    mutating func endBatch() { newest = [:] }

    static func novelty(of received: ReceivedRecord, _ ledger: LeaseLedger?, _ now: Instant) -> Novelty {
        let record = received.record
        guard let ledger, !ledger.table.isBanned(record.nodeID) else { return .refused }
        if let known = ledger.table[record.nodeID]?.version, known >= record.version {
            return known == record.version ? .same : .older
        }
        let lastHeard = received.isFirstHand ? nil : received.lastHeard
        return ledger.accepts(record, lastHeard: lastHeard, at: now) ? .newer : .refused
    }

    /// The record, or a newer one of the same node that has arrived with it. Nil if the signature is wrong.
    mutating func newestGenuine(_ record: SignedRecord, _ ledger: LeaseLedger?) -> SignedRecord? {
        if let newer = newest.removeValue(forKey: record.nodeID), newer.version > record.version,
            ledger?.table.authority?.admits(newer.record) != false, verifyRecord(newer)
        {
            return newer
        }
        if verifyRecord(record) { return record }
        counters[.recordsForged, default: 0] += 1
        return nil
    }

    /// Whether the ledger wants the revocation, and its signature is right.
    mutating func admits(_ revocation: SignedRevocation, _ ledger: LeaseLedger?, _ now: Instant) -> Bool {
        guard ledger?.accepts(revocation, at: now) == true else { return false }
        if verifyRevocation(revocation) { return true }
        counters[.recordsForged, default: 0] += 1
        return false
    }
}
