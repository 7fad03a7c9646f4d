import Addressing
import LeaseLedger
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Dataplane
@testable import Netlink

@Suite struct DesiredStateTests {
    @Test func `a VXLAN peer gets a neighbour, a forwarding entry and a route through the base of its subnet`() throws {
        let peer = try vxlanPeer(7, "10.244.78.0/24", "192.168.50.2")
        let state = try Planned(try configuration(), underlay: try underlay(), peers: [peer])
        let base = try address("10.244.78.0")
        let mac = MACAddress(locallyAdministered: 7)
        #expect(state.plan.ingress.devices == ["flannel.1"])
        #expect(state.plan.mtu(of: .vxlan) == 1450)
        #expect(state.addresses.first?.description == "10.244.89.0")
        #expect(state.neighbours == [Neighbour(interfaceIndex: 5, address: .v4(base), mac: mac)])
        #expect(
            state.forwarding
                == [ForwardingEntry(interfaceIndex: 5, mac: mac, destination: try address("192.168.50.2"))])
        #expect(
            state.routes
                == [
                    Route(
                        destination: peer.subnet, gateway: base, interfaceIndex: 5, isOnLink: true, metric: 0,
                        routeProtocol: 70)
                ])
        #expect(state.skipped.isEmpty)
    }

    @Test func `a host-gw peer gets a route through its address if that is on-link`() throws {
        let peers = [
            try hostPeer(1, "10.244.4.0/24", "192.168.50.3"), try hostPeer(2, "10.244.5.0/24", "198.51.100.1"),
        ]
        let gateway = try address("192.168.50.3")
        let state = try Planned(
            try configuration(.hostGateway), underlay: try underlay(), peers: peers, onLink: [gateway])
        #expect(
            state.routes
                == [Route(destination: peers[0].subnet, gateway: gateway, interfaceIndex: 2, routeProtocol: 70)])
        #expect(
            state.plan.ingress.devices.isEmpty && state.addresses.isEmpty && state.neighbours.isEmpty
                && state.forwarding.isEmpty)
        #expect(state.skipped.map(\.reason) == [.notOnLink(try AnyIPAddress(parsing: "198.51.100.1"))])
    }

    @Test func `with direct routing only off-link peers use the tunnel`() throws {
        let peers = [
            try vxlanPeer(1, "10.244.4.0/24", "192.168.50.3"), try vxlanPeer(2, "10.244.5.0/24", "198.51.100.1"),
        ]
        let state = try Planned(
            try configuration(directRouting: true), underlay: try underlay(), peers: peers,
            onLink: [try address("192.168.50.3")])
        #expect(state.routes.map(\.interfaceIndex) == [2, 5])
        #expect(state.routes.map(\.isOnLink) == [false, true])
        #expect(state.forwarding.count == 1 && state.neighbours.count == 1)
    }

    @Test func `unreachable peers are skipped with a reason, and the others are not`() throws {
        let shared = MACAddress(locallyAdministered: 77)
        let peers = [
            try hostPeer(1, "10.244.1.0/24", "192.168.50.2"),
            try vxlanPeer(2, "10.244.2.0/24", "192.168.50.2", vni: 9),
            try vxlanPeer(3, "10.244.3.0/24", "fd00::2"),
            try vxlanPeer(4, "10.244.4.0/24", "192.168.50.1"),
            try vxlanPeer(5, "10.9.5.0/24", "192.168.50.5"),
            try vxlanPeer(6, "10.244.0.0/17", "192.168.50.6"),
            try vxlanPeer(7, "10.244.89.0/24", "192.168.50.7"),
            try vxlanPeer(8, "10.244.8.0/24", "192.168.50.8", mac: shared),
            try vxlanPeer(9, "10.244.9.0/24", "192.168.50.9", mac: shared),
            try vxlanPeer(10, "10.244.8.0/24", "192.168.50.10"),
            try vxlanPeer(11, "10.244.11.0/24", "192.168.50.11", mac: ownMAC),
            try vxlanPeer(12, "10.244.12.0/24", "192.168.50.8", mac: shared),
            try vxlanPeer(13, "10.244.13.0/24", "127.0.0.1"),
            try vxlanPeer(15, "10.244.15.0/24", "10.244.15.9"),
            PeerLease(
                nodeID: NodeID(bits: 14), subnet: try IPv4Block(parsing: "10.244.14.0/24"),
                publicIP: .v4(try address("192.168.50.14")), offers: [.other(BackendKind(rawValue: 9), [1, 2])]),
        ]
        let state = try Planned(
            try configuration(), underlay: try underlay(), peers: peers.reversed())
        #expect(
            state.skipped.map(\.reason) == [
                .otherBackend(.hostGateway), .otherVNI(9), .noCommonFamily(try AnyIPAddress(parsing: "fd00::2")),
                .ownAddress(try AnyIPAddress(parsing: "192.168.50.1")), .notOfThePool, .notOfThePool, .ownSubnet,
                .sameMAC(shared, as: NodeID(bits: 8)), .sameSubnet(as: NodeID(bits: 8)), .ownMAC(ownMAC),
                .unusableAddress(try AnyIPAddress(parsing: "127.0.0.1")), .otherBackend(BackendKind(rawValue: 9)),
                .insideSubnet(try AnyIPAddress(parsing: "10.244.15.9")),
            ])
        #expect(state.routes.map(\.destination.description) == ["10.244.8.0/24", "10.244.12.0/24"])
        #expect(state.forwarding.count == 1)
    }

    @Test func `a peer whose subnet overlaps the machine's own LAN gets no route`() throws {
        let underlay = Underlay(
            interfaceIndex: 2, name: "eth0", address: try address("10.244.8.5"), prefixLength: 22, mtu: 1500)
        let peers = [
            try vxlanPeer(1, "10.244.9.0/24", "10.244.8.9"), try vxlanPeer(2, "10.244.12.0/24", "10.244.8.10"),
        ]
        let state = try Planned(try configuration(), underlay: underlay, peers: peers)
        #expect(state.routes.map(\.destination.v4) == [peers[1].subnet])
        #expect(state.skipped.map(\.reason) == [.underlay(try block("10.244.8.0/22"))])
    }

    @Test func `of two peers with one MAC address the live one gets the route, whatever the order of the nodes`() throws
    {
        let shared = MACAddress(locallyAdministered: 77)
        var before = try vxlanPeer(8, "10.244.8.0/24", "192.168.50.8", mac: shared)
        before.isLive = false
        let now = try vxlanPeer(9, "10.244.9.0/24", "192.168.50.9", mac: shared)
        let state = try Planned(
            try configuration(), underlay: try underlay(), peers: [before, now])
        #expect(state.routes.map(\.destination.v4) == [now.subnet])
        #expect(state.forwarding.map(\.destination) == [try AnyIPAddress(parsing: "192.168.50.9")])
        #expect(state.skipped.map(\.reason) == [.sameMAC(shared, as: now.nodeID)])
    }

    @Test(arguments: [
        ("10.0.0.0/14", "10.1.2.0/24", 0), ("10.0.0.0/13", "10.1.2.0/24", 259),
        ("10.0.0.0/8", "10.255.255.0/24", 65536),
    ])
    func `only networks of more than 1,024 subnets give each route a metric`(
        network: String, subnet: String, metric: UInt32
    ) throws {
        let state = try Planned(
            try configuration(network: network, ownSubnet: nil), underlay: try underlay(),
            peers: [try vxlanPeer(1, subnet, "192.168.50.2")])
        #expect(state.routes.map(\.metric) == [metric])
    }

    @Test func `the MTU is the underlay's minus the tunnel's overhead, or the override`() throws {
        var wanted = try configuration()
        #expect(try wanted.effectiveMTU(over: try underlay()) == 1450)
        wanted.mtu = 1400
        #expect(try wanted.effectiveMTU(over: try underlay()) == 1400)
        wanted.mtu = 9000
        #expect(try wanted.effectiveMTU(over: try underlay()) == 1450)
        wanted.mtu = 500
        let error = #expect(throws: DataplaneError.self) { try wanted.effectiveMTU(over: try underlay()) }
        #expect(error?.description.contains("MTU 500 is too small") == true)
        wanted.mtu = nil
        #expect(throws: DataplaneError.self) { try wanted.effectiveMTU(over: try underlay(mtu: 600)) }
        #expect(try configuration(.hostGateway).effectiveMTU(over: try underlay()) == 1500)
    }

    @Test(arguments: ["", "sixteen-letters-", "a/b", "a b", "..", "a\nb", "ä", "eth0"])
    func `a dangerous device name is refused`(name: String) throws {
        var wanted = try configuration()
        wanted.deviceName = name
        #expect(throws: DataplaneError.self) { try wanted.checkDeviceName(over: try underlay()) }
    }

    @Test func `the alloc backend needs nothing in the kernel`() throws {
        let state = try Planned(
            try configuration(.alloc), underlay: try underlay(), peers: [try hostPeer(1, "10.244.1.0/24", "1.2.3.4")])
        #expect(state.entryCount == 0 && state.skipped.isEmpty)
    }
}

@Suite(.needs(.namespaces)) struct TrafficRulesTests {
    @Test func `nft accepts the firewall rules, loads them again, and deletes them completely`() throws {
        try inPrivateNamespace {
            var rules = TrafficRules(
                network: try IPv4Block(parsing: "10.244.0.0/16"), ownSubnet: try IPv4Block(parsing: "10.244.7.0/24"))
            for subnet in ["10.244.7.0/24", "10.244.7.0/24", "10.244.9.0/24"] {
                rules.ownSubnet = try AnyIPBlock(parsing: subnet)
                try shell("nft -f - <<'END'\n\(rules.contents.script(for: "felt"))END")
                let listed = try shell("nft list ruleset")
                #expect(listed.contains("ip saddr \(subnet) ip daddr 10.244.0.0/16 return"))
                #expect(
                    listed.contains("0x00004000") && listed.contains("224.0.0.0/4") && listed.contains("fully-random"))
                #expect(listed.ranges(of: "table ip felt").count == 1)
            }
            try shell("nft delete table ip felt")
            #expect(try shell("nft list ruleset") == "")
        }
    }
}
