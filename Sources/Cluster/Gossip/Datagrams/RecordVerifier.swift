internal import LeaseLedger

/// Verifies the signatures of records and revocations. Of one node's records in a batch, it verifies only the newest.
struct RecordVerifier: Sendable {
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

    mutating func isGenuine(_ revocation: SignedRevocation) -> Bool {
        if verifyRevocation(revocation) { return true }
        counters[.recordsForged, default: 0] += 1
        return false
    }
}
