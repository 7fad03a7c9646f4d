/// The hashes of a table and of its 256 buckets (by the first byte of the nodeID): the exclusive or of the hashes of
/// their entries.
package struct TableHash: Hashable, Sendable {
    package static let bucketCount = 256

    package private(set) var whole: UInt64 = 0
    package private(set) var buckets = [UInt64](repeating: 0, count: bucketCount)

    static func bucket(of nodeID: NodeID) -> Int { Int(truncatingIfNeeded: nodeID.bits >> 120) }

    /// Adds an entry, or removes it again.
    mutating func toggle(_ nodeID: NodeID, _ version: RecordVersion) {
        toggle(bucket: Self.bucket(of: nodeID), Mixing.hash(nodeID, version.sequence, version.runNonce))
    }

    mutating func toggle(_ revocation: Revocation) {
        toggle(bucket: Self.bucket(of: revocation.nodeID), Mixing.hash(revocation.nodeID, revocation.code, .max))
    }

    private mutating func toggle(bucket: Int, _ hash: UInt64) {
        whole ^= hash
        buckets[bucket] ^= hash
    }
}
