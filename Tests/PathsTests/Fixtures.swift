import Addressing
import LeaseLedger

@testable import Paths

/// Far from zero, like a clock that has run since the boot.
let start = Instant(nanoseconds: 1 << 40)

extension NodeID {
    static func node(_ number: UInt8) -> NodeID { NodeID(bits: UInt128(number) << 96 | 1) }
}

extension Endpoint {
    /// A public address of this node.
    static func open(_ number: UInt8) -> Endpoint { v4(0xC633_6400 + UInt32(number), port: 8473) }
    /// Its address in a LAN of its own, and that LAN's router.
    static func lan(_ number: UInt8) -> Endpoint { v4(0xC0A8_0002 + UInt32(number) << 8, port: 8473) }
    static func router(_ number: UInt8) -> Endpoint { v4(0xCB00_7100 + UInt32(number), port: 20_000) }

    private static func v4(_ bits: UInt32, port: UInt16) -> Endpoint {
        Endpoint(address: .v4(IPv4Address(bits: bits)), port: port)
    }
}

extension NodeRecord {
    /// A node with a public address.
    static func server(_ number: UInt8) -> NodeRecord {
        var record = NodeRecord(
            nodeID: .node(number), publicKey: [number], version: RecordVersion(sequence: 1, runNonce: 1),
            name: "node-\(number)", fingerprint: 1, endpoint: .open(number), publicIP: Endpoint.open(number).address,
            backend: .alloc, software: "test")
        record.relaysPackets = true
        return record
    }

    /// A node behind NAT.
    static func site(_ number: UInt8) -> NodeRecord {
        var record = server(number)
        record.endpoint = .lan(number)
        record.isBehindNAT = true
        return record
    }

    /// The same node with WireGuard on gossip's port, so that its paths can be idle.
    var withPauses: NodeRecord {
        var record = self
        record.backend = .wireGuard(WireGuardOffer(publicKey: publicKey, port: endpoint.port))
        return record
    }
}

extension PeerPaths {
    /// All peers are live, and their paths are untested.
    init(of own: NodeRecord, _ others: NodeRecord...) throws {
        self.init(nodeID: own.nodeID)
        setOwnRecord(own, overlay: try IPv4Block(parsing: "10.244.0.0/16"))
        setAddresses([LocalAddress(own.endpoint.address, prefixLength: own.isBehindNAT ? 24 : 32)])
        for record in others {
            add(record, stored: nil)
            setLiveness(of: record.nodeID, isLive: true)
        }
    }

    /// Makes site 1 metered, and its path to site 2 idle.
    mutating func becomeMetered(contact: NodeID) throws {
        var own = NodeRecord.site(1).withPauses
        own.contact = contact
        setOwnRecord(own, overlay: try IPv4Block(parsing: "10.244.0.0/16"))
        _ = update(NodeRecord.site(2).withPauses)
        _ = updateMetering(of: .node(2))
    }

    /// Proves the path with a round trip of 20 ms, as the table would.
    mutating func reach(_ node: NodeID, on path: Path) {
        _ = prove(path, to: node, sentAt: start + .milliseconds(-20), start)
        if path.endpoint != nil { addRelay(node) }
    }
}

extension LeaseLedger.Identity {
    /// A signature is the signer's key, and then the signed bytes.
    static func node(_ number: UInt8) -> Self {
        Self(clusterID: 1, nodeID: .node(number), publicKey: [number], runNonce: 1, sign: { [number] + $0 })
    }
}

let verifySignature: SignatureCheck = { signature, bytes, key in signature == key + bytes }

extension ProofExchange {
    init(of number: UInt8) { self.init(identity: .node(number), verify: verifySignature) }
}
