import Addressing
import Foundation
import Gossip
import LeaseLedger
import Testing

@testable import LeaseStore

/// What a later release may send and store: messages, fields, roles, classes, backends, address families, tables and
/// columns that this release does not know. It made the recordings in Tests/Recorded:
///
/// FELT_RECORD=1 swift test --filter LaterRelease
///
/// The recordings stay unchanged when the formats of this release grow, because every release must still understand
/// them.
enum LaterRelease {
    static let clusterID: UInt64 = 7
    /// The tag or type of everything that this release does not know.
    static let unknown: UInt8 = 200

    static func node(_ number: Int) throws -> NodeIdentity {
        try #require(NodeIdentity(privateKeyBytes: [UInt8](repeating: UInt8(number), count: 32)))
    }

    static func subnet(_ number: Int) throws -> IPv4Block { try IPv4Block(parsing: "10.244.\(number).0/24") }

    static func file(_ name: String) -> String {
        "/" + #filePath.split(separator: "/").dropLast(3).joined(separator: "/") + "/Recorded/\(name)"
    }

    static let datagramName = "later-release.datagram"
    static let databaseName = "later-release.db"

    /// The cluster's settings with a field that this release does not know.
    static func settings() throws -> NetworkSettings {
        var writer = ByteWriter()
        writer.raw(NetworkSettings(pool: try SubnetPool(network: IPv4Block(parsing: "10.244.0.0/16"))).encoded)
        writer.field(unknown) { $0.raw([1, 2, 3]) }
        return try NetworkSettings(encoded: writer.bytes)
    }

    /// A node with an unknown role and class. An endpoint, a public address and a tunnel of unknown kinds come before
    /// those that this release knows.
    static func record(_ number: Int) throws -> SignedRecord {
        let node = try node(number)
        let address = AnyIPAddress.v4(try IPv4Address(parsing: "192.168.0.\(number)"))
        let endpoint = Endpoint(address: address, port: 8473)
        var record = NodeRecord(
            nodeID: node.nodeID, publicKey: node.publicKey, version: RecordVersion(sequence: 1 << 20, runNonce: 9),
            name: "later-\(number)", role: NodeRole(rawValue: 77), fingerprint: 1, endpoint: endpoint,
            publicIP: address, backend: .other(BackendKind(rawValue: 9), [1, 2, 3]), software: "9.0.0",
            claim: Claim(subnet: try subnet(number), claimClass: ClaimClass(rawValue: 140), tenure: 3, epoch: 1))
        record.endpoints = []
        record.publicIPs = []
        let otherFamily = [16, 1, 2, 3, 4, 5, 6, 7] as [UInt8]
        var writer = ByteWriter()
        writer.field(5) { $0.raw(otherFamily) }
        writer.field(5) { $0.endpoint(endpoint) }
        writer.field(6) { $0.raw(otherFamily) }
        writer.field(6) { $0.address(address) }
        // VXLAN with VNI 1 and an additional field.
        writer.field(7) { $0.raw([1, 0, 0, 0, 1, 2, 0, 0, 0, 0, UInt8(number), 255]) }
        writer.field(unknown) { $0.raw([UInt8](repeating: 8, count: 300)) }
        // The recordings lack the last field, tag 14, as some stored records do.
        let body = Array(record.encoded().dropLast(4)) + writer.bytes
        return try SignedRecord(body: body, signature: node.sign(body, clusterID: clusterID))
    }

    /// A revocation of node 4's claim for an unknown reason, with an unknown field after the known ones.
    static func revocation() throws -> SignedRevocation {
        let issuer = try node(2)
        let known = SignedRevocation(
            Revocation(nodeID: try node(4).nodeID, claimEpoch: 1), issuerKey: issuer.publicKey,
            reason: SignedRevocation.Reason(rawValue: 99), issuedAt: 5, sign: { _ in [] })
        let body = known.body + [1, 2, 3]
        return try SignedRevocation(body: body, signature: issuer.sign(body, clusterID: clusterID))
    }

    /// A ping from node 2 to node 1, among messages that this release understands partly or not at all.
    static func datagram() throws -> [UInt8] {
        let (sender, receiver) = (try node(2), try node(1))
        var writer = ByteWriter()
        writer.raw(
            Datagram(
                header: DatagramHeader(
                    clusterID: clusterID, sender: sender.nodeID, incarnation: 5, runNonce: 1, counter: 1),
                messages: []
            ).encoded())
        func append(_ message: GossipMessage, then more: [UInt8] = []) {
            let bytes = message.encoded()
            writer.field(bytes[0]) { $0.raw(Array(bytes.dropFirst(3)) + more) }
        }
        writer.field(unknown) { $0.raw([1, 2, 3]) }
        // Liveness 9 of node 3.
        writer.field(5) {
            $0.nodeID(NodeID(bits: 3))
            $0.integer(UInt64(1))
            $0.integer(UInt8(9))
            $0.nodeID(sender.nodeID)
        }
        append(.record(try record(2), liveness: .alive, incarnation: 5), then: [1, 2, 3])
        append(.revocation(try revocation()), then: [1, 2, 3])
        // Command 99.
        writer.field(48) {
            $0.integer(UInt64(1))
            $0.integer(UInt64(1))
            $0.integer(UInt8(0))
            $0.integer(UInt8(99))
        }
        append(.ping(sequence: 1234, target: receiver.nodeID, tableHash: 0), then: [1, 2, 3])
        var bytes = writer.bytes
        bytes[0] = DatagramHeader.protocolVersion + 1
        return bytes
    }

    /// Node 1's database after it has run a later release.
    static func fillDatabase(in directory: String) throws {
        let own = try record(1)
        do {
            let store = try LeaseStore(stateDirectory: directory)
            try store.saveKeys([Array(0..<32), Array(1..<33)])
            try store.saveSettings(clusterID: clusterID, try settings(), agreed: true)
            try store.commitOwn(
                OwnState(
                    nodeID: own.nodeID, sequenceReserved: 1 << 21, incarnationReserved: 1 << 21, record: own,
                    claim: own.claim, tenureSeconds: 600, hint: own.claim?.subnet,
                    vtepMAC: MACAddress(locallyAdministered: 1)))
            try store.writePeers(upserts: [2, 3].map { StoredPeer(record: try record($0), incarnation: 5) })
            try store.writeRevocations(additions: [StoredRevocation(try revocation())])
            try store.append(events: [JournalEvent(kind: "tunnelChanged", json: #"{"tunnel":9}"#, bootSeconds: 9)])
        }
        let connection = try Connection(path: directory + "/felt.db", access: .readWrite)
        try connection.execute(
            """
            ALTER TABLE cluster ADD COLUMN noted TEXT DEFAULT 'later';
            ALTER TABLE own ADD COLUMN noted TEXT DEFAULT 'later';
            ALTER TABLE peers ADD COLUMN noted TEXT NOT NULL DEFAULT '';
            ALTER TABLE revocations ADD COLUMN noted TEXT NOT NULL DEFAULT '';
            ALTER TABLE keys ADD COLUMN noted TEXT NOT NULL DEFAULT '';
            ALTER TABLE events ADD COLUMN noted TEXT NOT NULL DEFAULT '';
            UPDATE peers SET noted = 'later';
            UPDATE revocations SET noted = 'later';
            UPDATE keys SET noted = 'later' || position;
            CREATE TABLE paths (node_id BLOB PRIMARY KEY, endpoint TEXT NOT NULL) STRICT, WITHOUT ROWID;
            INSERT INTO paths VALUES (x'01', '192.0.2.1:8473');
            CREATE TABLE secret_tunnels (key BLOB PRIMARY KEY) STRICT, WITHOUT ROWID;
            INSERT INTO secret_tunnels VALUES (x'0102');
            PRAGMA journal_mode = DELETE; PRAGMA page_size = 512; VACUUM; PRAGMA user_version = 9;
            """)
    }

    @Suite struct Recording {
        @Test func `a datagram and a database can be recorded`() throws {
            let (bytes, scratch) = (try datagram(), try Scratch())
            try fillDatabase(in: scratch.path)
            let database = scratch.path + "/felt.db"
            #expect(try Datagram(decoding: bytes).header.clusterID == clusterID)
            #expect(try Connection(path: database, access: .readOnly).integer("PRAGMA user_version") == 9)
            if ProcessInfo.processInfo.environment["FELT_RECORD"] != nil {
                try Data(bytes).write(to: URL(filePath: file(datagramName)))
                try Data(contentsOf: URL(filePath: database)).write(to: URL(filePath: file(databaseName)))
            }
        }
    }
}
