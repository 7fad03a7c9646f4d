import Addressing
import Dataplane
import LeaseLedger
import Testing

@testable import Gossip
@testable import Paths
@testable import Routing

@Suite struct PeerPathTests {
    private static let published = Endpoint(address: .v4(IPv4Address(bits: 0xC0A8_0102)), port: 8_473)
    private static let router = Endpoint(address: .v4(IPv4Address(bits: 0xC612_0001)), port: 40_000)
    private static let loopback = Endpoint(address: .v4(IPv4Address(bits: 0x7F40_0001)), port: 50_000)
    private static let relay = NodeID(bits: 3)

    private func record(_ number: UInt32, hasWireGuard: Bool) -> NodeRecord {
        let address = AnyIPAddress.v4(IPv4Address(bits: 0xC0A8_0100 + number))
        var record = NodeRecord(
            nodeID: NodeID(bits: UInt128(number)), publicKey: [], version: RecordVersion(sequence: 1, runNonce: 1),
            name: "n", fingerprint: 0, endpoint: Endpoint(address: address, port: 8_473), publicIP: address,
            backend: .hostGateway, software: "")
        if hasWireGuard { record.tunnels.append(.wireGuard(WireGuardOffer(publicKey: [], port: 8_473))) }
        return record
    }

    struct Row: Sendable {
        var path: Path
        var rank: PathRank
        var detour: NodeID?
        var hasWireGuard = true
        var endpoint: Endpoint?
        var kind: ProvenPath.Kind?
        var frames: FrameRouter.Route
        var isElsewhere = false
    }

    @Test(arguments: [
        Row(
            path: .direct(published), rank: .lan, endpoint: published, kind: .direct,
            frames: .direct(published, isShared: true)),
        Row(
            path: .direct(router), rank: .translated, endpoint: router, kind: .translated,
            frames: .direct(router, isShared: true), isElsewhere: true),
        Row(path: .relayed(by: relay), rank: .relayed, endpoint: loopback, kind: .relayed, frames: .relayed(by: relay)),
        Row(path: .relayed(by: relay), rank: .relayed, hasWireGuard: false, frames: .relayed(by: relay)),
        Row(
            path: .direct(router), rank: .translated, detour: relay, endpoint: loopback, kind: .relayed,
            frames: .detoured(by: relay, direct: router), isElsewhere: true),
        Row(path: .relayed(by: relay), rank: .gossipOnly, frames: .direct(published, isShared: true)),
    ])
    func `the tunnel, the frames and the proof on the link all follow gossip's path`(row: Row) {
        let own = record(1, hasWireGuard: row.hasWireGuard)
        var path = PeerPath(
            own: own, peer: record(2, hasWireGuard: row.hasWireGuard),
            underlay: Underlay(interfaceIndex: 2, name: "eth0", address: own.publicIP, prefixLength: 24, mtu: 1_500))
        path.status = PathStatus(
            path: row.path, rank: row.rank, evidence: .proven(at: .zero), lastDirect: row.path.endpoint,
            isTranslated: false, detour: row.detour)
        path.frameEndpoint = Self.loopback
        #expect(path.evidence.path?.endpoint == row.endpoint)
        #expect(path.evidence.path?.kind == row.kind)
        #expect(path.frameRoute == row.frames)
        #expect(path.linkCandidate?.isGossipEndpoint == (row.rank == .lan))
        #expect(path.linkCandidate?.isElsewhere == row.isElsewhere)
    }

    @Test func `gossip keeps a path open only on the shared port, and only while the peer answers there`() {
        var own = record(1, hasWireGuard: true)
        own.isBehindNAT = true
        func isKeptOpen(port: UInt16 = 8_473, isLive: Bool = true, isProven: Bool = true) -> Bool? {
            var peer = record(2, hasWireGuard: false)
            peer.tunnels.append(.wireGuard(WireGuardOffer(publicKey: [], port: port)))
            let underlay = Underlay(
                interfaceIndex: 2, name: "eth0", address: own.publicIP, prefixLength: 24, mtu: 1_500)
            var path = PeerPath(own: own, peer: peer, underlay: underlay)
            path.liveness = isLive ? .alive : .left
            path.status = PathStatus(
                path: .direct(Self.published), rank: .translated, evidence: isProven ? .proven(at: .zero) : .lost,
                lastDirect: Self.published, isTranslated: true, detour: nil)
            return path.evidence.path?.isKeptOpen
        }
        #expect(isKeptOpen() == true)
        #expect(isKeptOpen(port: 51_820) == false)
        #expect(isKeptOpen(isLive: false) == false)
        #expect(isKeptOpen(isProven: false) == false)
    }

    @Test func `a public name gives the present address if it can, and never a loopback or a container's`() throws {
        func choose(_ texts: String...) throws -> String? {
            PublicNames.choose(
                among: try texts.map { try AnyIPAddress(parsing: $0) },
                present: try AnyIPAddress(parsing: "203.0.113.9"),
                family: .v4, overlay: try IPv4Block(parsing: "10.244.0.0/16"))?.description
        }
        #expect(try choose("203.0.113.1", "203.0.113.9") == "203.0.113.9")
        #expect(try choose("2001:db8::1", "203.0.113.1") == "203.0.113.1")
        #expect(try choose("127.0.1.1", "10.244.3.1", "0.0.0.0") == nil)
    }
}
