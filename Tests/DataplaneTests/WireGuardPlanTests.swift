import Addressing
import LeaseLedger
import Netlink
import Testing

@testable import Dataplane

@Suite struct WireGuardPlanTests {
    private func offer(_ number: UInt8) -> WireGuardOffer {
        WireGuardOffer(publicKey: Array(repeating: number, count: 32), port: 51_820)
    }

    /// A node whose cluster has this backend, and that offers WireGuard.
    private func offering(_ backend: BackendKind) throws -> DataplaneConfiguration {
        var wanted = try configuration(backend)
        wanted.wireGuard = WireGuardOptions(privateKey: Array(repeating: 9, count: 32), port: 51_820)
        return wanted
    }

    private func state(
        _ configuration: DataplaneConfiguration, _ peers: [PeerLease], handshakes: [[UInt8]: Set<AnyIPBlock>] = [:]
    ) throws -> Planned {
        try Planned(
            configuration, underlay: try underlay(), peers: peers, handshakes: handshakes)
    }

    @Test func `in a VXLAN cluster a peer changes to WireGuard after the first handshake`() throws {
        var peers = try twoPeers()
        peers[0].offers.append(.wireGuard(offer(1)))
        let before = try state(try offering(.vxlan), peers)
        #expect(before.routes.map(\.interfaceIndex) == [5, 5] && before.neighbours.count == 2)
        #expect(before.wireGuardPeers.map(\.keepalive) == [10] && before.plan.peers.compactMap(\.pending).count == 1)
        #expect(before.plan.unencryptedCount == 2)

        let after = try state(try offering(.vxlan), peers, handshakes: [offer(1).publicKey: Set(peers[0].prefixes)])
        #expect(after.routes.map(\.interfaceIndex) == [6, 5] && after.neighbours.count == 1)
        #expect(after.wireGuardPeers.map(\.keepalive) == [0] && after.plan.peers.compactMap(\.pending).count == 0)
        #expect(after.plan.unencryptedCount == 1 && after.skipped.isEmpty)
    }

    @Test func `a public machine that adds WireGuard keeps its containers' MTU, and narrows only its routes`() throws {
        var options = DataplaneOptions()
        options.addsWireGuard = true
        var node = try offering(.vxlan)
        node.apply(options)
        var peers = try twoPeers()
        peers[0].offers.append(.wireGuard(offer(1)))
        let plan = try state(node, peers, handshakes: [offer(1).publicKey: Set(peers[0].prefixes)]).plan
        #expect(plan.mtu == 1_450)
        #expect(try plan.peers.map { try $0.path.get().mtu } == [1_440, 1_450])
        #expect(plan.hasNarrowPaths)
    }

    @Test(arguments: [BackendKind.wireGuard, .vxlan, .hostGateway])
    func `with WireGuard, the firewall holds back cleartext, and no route covers the network`(backend: BackendKind)
        throws
    {
        #expect(PacketFilter(try offering(backend)).guardsExits)
        #expect(DesiredState.fences(try offering(backend)).isEmpty)
        #expect(!PacketFilter(try configuration(.vxlan)).guardsExits)
    }

    @Test func `behind NAT, WireGuard sends keepalives unless gossip keeps the path open`() throws {
        var peers = try twoPeers()
        for index in peers.indices {
            peers[index].offers = [.wireGuard(offer(UInt8(index + 1)))]
            let endpoint = Endpoint(address: peers[index].publicIP, port: 8473)
            peers[index].path = ProvenPath(endpoint: endpoint, kind: .translated)
        }
        peers[0].path?.isKeptOpen = true
        var configuration = try offering(.wireGuard)
        configuration.wireGuard?.keepalive = 25
        #expect(try state(configuration, peers).wireGuardPeers.map(\.keepalive) == [0, 25])
        configuration.wireGuard?.isAttended = false
        #expect(try state(configuration, peers).wireGuardPeers.map(\.keepalive) == [25, 25])
    }

    @Test func `an endpoint is held against the peer's packets only if it is proven, and not on demand`() throws {
        var peer = try twoPeers()[0]
        peer.offers = [.wireGuard(offer(1))]
        for (isCurrent, isOnDemand, expected) in [(true, false, 1), (true, true, 0), (false, false, 0)] {
            peer.path = ProvenPath(endpoint: Endpoint(address: peer.publicIP, port: 8473), kind: .translated)
            peer.path?.isCurrent = isCurrent
            peer.path?.isOnDemand = isOnDemand
            #expect(try state(offering(.wireGuard), [peer]).steadyKeys.count == expected)
        }
    }

    @Test func `where encryption is required, a peer without it gets nothing, and there is no VXLAN device`() throws {
        var peers = try twoPeers()
        peers[0].offers.append(.wireGuard(offer(1)))
        var strict = try offering(.vxlan)
        strict.requiresEncryption = true
        let state = try state(strict, peers)
        #expect(state.plan.ingress.devices == ["flannel-wg"] && state.routes.map(\.interfaceIndex) == [6, 0])
        #expect(state.routes.last?.type == Route.blackhole)
        #expect(state.skipped.map(\.reason) == [.notEncrypted])
    }

    @Test func `a node's subnets belong to one peer`() throws {
        let peers = try ["10.244.1.0/24", "10.244.2.0/24"].map { subnet in
            PeerLease(
                nodeID: NodeID(bits: 1), subnet: try block(subnet), publicIP: .v4(try address("192.168.50.2")),
                offers: [.wireGuard(offer(1))])
        }
        let state = try state(try offering(.wireGuard), peers)
        #expect(state.wireGuardPeers.map(\.subnets) == [Set(peers.flatMap(\.prefixes))] && state.routes.count == 2)
    }

    @Test func `of two nodes with one key, the one that has proven that it has the key stays`() throws {
        let peers = try [(1, "10.244.1.0/24"), (2, "10.244.2.0/24")].map { number, subnet in
            PeerLease(
                nodeID: NodeID(bits: UInt128(number)), subnet: try block(subnet),
                publicIP: .v4(try address("192.168.50.\(number + 1)")), offers: [.wireGuard(offer(1))])
        }
        for proven in peers {
            let state = try state(
                try offering(.wireGuard), peers, handshakes: [offer(1).publicKey: Set(proven.prefixes)])
            #expect(state.routes.map(\.destination) == proven.prefixes)
            #expect(state.skipped.map(\.reason) == [.sameKey(as: proven.nodeID)])
        }
    }

    @Test func `pods get the smallest MTU of the offered tunnels`() throws {
        #expect(try offering(.vxlan).effectiveMTU(over: try underlay()) == 1_440)
        #expect(try offering(.wireGuard).effectiveMTU(over: try underlay()) == 1_440)
        let state = try state(try offering(.vxlan), [])
        #expect(state.plan.mtu(of: .vxlan) == 1_450 && state.plan.mtu(of: .wireGuard) == 1_440)
    }
}
