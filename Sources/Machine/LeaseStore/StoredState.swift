package import Addressing
package import LeaseLedger
internal import POSIX

/// Everything that a store holds, without its journal.
package struct StoredState: Hashable, Sendable {
    package var clusterID: UInt64?
    package var settings: NetworkSettings?
    /// Whether another node of the cluster has agreed to the settings. Otherwise they are this node's proposal.
    package var settingsAgreed = false
    package var own: OwnState?
    /// The peers' last known states, sorted by nodeID.
    package var peers: [StoredPeer] = []
    package var revocations: [StoredRevocation] = []
    /// The leases of machines that still run flannel, sorted by subnet.
    package var flannelLeases: [FlannelLease] = []
    /// The cluster's keys, 32 bytes each, the sealing key first. Empty if the node has a key file, and for a reader.
    package var keys: [[UInt8]] = []
    /// Rows that do not decode: the first few of `skippedCount`.
    package var skipped: [SkippedRow] = []
    package var skippedCount = 0

    package static let keyLength = 32
    /// The most rows that are read from a table.
    static let maxRows = 100_000
    static let maxSkippedNamed = 32

    package init() {}

    /// Adds the cluster file's contents, and notes a damaged file.
    /// - Returns: whether the file could be read.
    mutating func merge(_ file: ClusterFile) -> Bool {
        guard let contents = file.read() else {
            if Files.exists(file.path) {
                skip("file", "cluster", "damaged, or another user's; what the database says takes its place")
            }
            return false
        }
        if !contents.keys.isEmpty { keys = contents.keys }
        guard let clusterID = contents.clusterID else { return true }
        // The database may be an older copy, or another node's.
        if let stored = self.clusterID, stored != clusterID {
            skip("cluster", "1", "it is of another cluster; its settings and peers are not used")
            settings = nil
            settingsAgreed = false
            peers = []
            revocations = []
            flannelLeases = []
        }
        self.clusterID = clusterID
        if let agreed = contents.settings {
            settings = agreed
            settingsAgreed = true
        }
        return true
    }

    mutating func skip(_ table: String, _ row: String, _ reason: String) {
        skippedCount += 1
        if skipped.count < Self.maxSkippedNamed {
            skipped.append(SkippedRow(table: table, row: row, reason: reason))
        }
    }
}

/// A row, or a part of it, that does not decode.
package struct SkippedRow: Hashable, Sendable, CustomStringConvertible {
    package let table: String
    package let row: String
    package let reason: String

    package var description: String { "\(table) \(row): \(reason)" }
}

/// The state that a node must remember of itself. It is on the disk before any datagram carries it.
package struct OwnState: Hashable, Sendable {
    /// The state's owner. If the identity file gives another nodeID, the database belongs to another node.
    package var nodeID: NodeID
    /// Every sequence number up to this one may have been published. A new instance starts above it.
    package var sequenceReserved: UInt64 = 0
    /// Every incarnation up to this one may have been published.
    package var incarnationReserved: UInt64 = 0
    package var record: SignedRecord?
    package var claim: Claim?
    /// How long the claim has been held: seconds of boot time, summed over all instances.
    package var tenureSeconds: UInt64 = 0
    /// The last subnet held, and the first preference of the next claim.
    package var hint: IPv4Block?
    /// The VXLAN device's MAC address. It survives reboots.
    package var vtepMAC: MACAddress?
    /// The cluster's time at the last write, at most an hour old.
    package var clusterTime = ClusterTime.zero

    /// The nodeID of a state that was imported before the node had an identity. The next start replaces it.
    package static let nobody = NodeID(bits: 0)

    package var hasNoOwner: Bool { nodeID == Self.nobody }
}

extension OwnState {
    package init(nodeID: NodeID) { self.init(nodeID: nodeID, sequenceReserved: 0) }
}

/// The last known state of a peer. If it is lost, the other peers still have it.
package struct StoredPeer: Hashable, Sendable {
    package var record: SignedRecord
    package var incarnation: UInt64
    /// When any node last heard the peer. Nil if the peer was not absent.
    package var lastHeard: ClusterTime?

    package init(record: SignedRecord, incarnation: UInt64 = 0, lastHeard: ClusterTime? = nil) {
        self.record = record
        self.incarnation = incarnation
        self.lastHeard = lastHeard
    }
}

/// A revocation, and the bytes that prove it. The store does not decode the bytes.
package struct StoredRevocation: Hashable, Sendable {
    package var revocation: Revocation
    package var encoded: [UInt8]

    /// The limit for `encoded`, in bytes. A longer encoding is not read back.
    static let maxEncodedBytes = 1_024

    package init(_ revocation: Revocation, encoded: [UInt8]) {
        self.revocation = revocation
        self.encoded = encoded
    }

    /// The encoding is the issuer's signature, followed by the signed body.
    package init(_ signed: SignedRevocation) {
        self.init(signed.revocation, encoded: signed.signature + signed.body)
    }

    /// Reverses `init(_:)`. Nil if the bytes are no revocation. The signature is not checked.
    package static func decode(_ encoded: [UInt8]) -> SignedRevocation? {
        guard encoded.count > SignedRecord.signatureLength else { return nil }
        return try? SignedRevocation(
            body: Array(encoded.dropFirst(SignedRecord.signatureLength)),
            signature: Array(encoded.prefix(SignedRecord.signatureLength)))
    }
}

/// An event of the journal.
package struct JournalEvent: Hashable, Sendable {
    package var kind: String
    /// The event as a JSON object. Only its size is kept if it is longer than `maxJSONBytes` bytes.
    package var json: String
    /// CLOCK_BOOTTIME of the event, in seconds.
    package var bootSeconds: UInt64

    static let maxKindBytes = 64
    static let maxJSONBytes = 4_096

    package init(kind: String, json: String, bootSeconds: UInt64) {
        self.kind = kind
        self.json = json
        self.bootSeconds = bootSeconds
    }
}

/// An event as the journal holds it.
package struct JournalEntry: Hashable, Sendable {
    /// Grows by one with each event, over all instances.
    package var number: Int64
    package var event: JournalEvent
    /// The boot from which `bootSeconds` counts.
    package var bootID: String
}

/// The condition in which the store found its database when it was opened.
package enum Opening: Hashable, Sendable {
    case existing
    /// The database did not exist.
    case created
    /// An older release wrote the database.
    case migrated(from: Int64)
    /// The database was damaged. The node learns everything but its identity from its peers.
    case openedFresh(SetAside)
}

/// A damaged database that was renamed.
package struct SetAside: Hashable, Sendable, CustomStringConvertible {
    package enum Reason: String, Hashable, Sendable {
        /// The file begins with zeros, as files often do after a power loss.
        case zeroed
        case truncated
        case malformed
        /// The database file was missing, and only the write-ahead log was left.
        case orphaned
    }

    package let reason: Reason
    /// The database's new path. The log's path has "-wal" appended.
    package let keptAs: String
    /// SQLite's message; may be empty.
    package let detail: String

    package var description: String {
        "database was \(reason.rawValue)\(detail.isEmpty ? "" : " (\(detail))"); renamed to \(keptAs); created a new one"
    }
}
