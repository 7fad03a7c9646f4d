internal import LeaseLedger

/// A received record, with the sender's view of its owner.
struct ReceivedRecord {
    let record: SignedRecord
    let liveness: Liveness
    /// The owner's incarnation. Zero if the sender does not know whether the owner is alive.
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

    /// The time since which the owner has been absent. Nil if the sender considers it live, or does not say.
    var absentSince: ClusterTime? { incarnation == 0 || !liveness.isLive ? lastHeard : nil }

    /// The owner's liveness according to the sender. Nil if the sender does not know it.
    var rumour: LivenessUpdate? {
        guard incarnation > 0 else { return nil }
        return LivenessUpdate(nodeID: record.nodeID, incarnation: incarnation, liveness: liveness, accuser: sender)
    }
}

/// Decides which records and revocations are merged, and verifies their signatures. Verifying is costly, so it is the
/// last check, and only the newest of a node's records in a batch is verified.
struct RecordVerifier: Sendable {
    /// How a record compares with the table.
    enum Novelty {
        /// The record's owner is banned, or the ledger does not accept the record.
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

    /// Returns the record, or a newer record of the same node from the same batch. Nil if the signature is invalid.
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

    /// Whether the ledger accepts the revocation, and its signature is valid.
    mutating func admits(_ revocation: SignedRevocation, _ ledger: LeaseLedger?, _ now: Instant) -> Bool {
        guard ledger?.accepts(revocation, at: now) == true else { return false }
        if verifyRevocation(revocation) { return true }
        counters[.recordsForged, default: 0] += 1
        return false
    }
}
