import Addressing
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Dataplane
@testable import Netlink

@Suite struct UnderlaySelectorTests {
    /// Only 203.0.113.1 is reachable: over wlan0.
    private func selected(_ request: UnderlayRequest, defaultInterface: Int32? = 2) throws -> Underlay {
        let entry = { (index: Int32, text: String, scope: UInt8, isPermanent: Bool) in
            InterfaceAddress(
                interfaceIndex: index, address: try address(text), prefixLength: 24, scope: scope,
                isPermanent: isPermanent)
        }
        let route = Route(
            destination: AnyIPBlock(try block("203.0.113.1/32")), gateway: nil, interfaceIndex: 3, routeProtocol: 4,
            preferredSource: try address("192.168.60.1"))
        return try UnderlaySelector(
            links: [
                Link(index: 1, name: "lo", mtu: 65536), Link(index: 2, name: "eth0", mtu: 1500),
                Link(index: 3, name: "wlan0", mtu: 1400), Link(index: 4, name: "bare", mtu: 1500),
            ],
            addresses: [
                try entry(1, "127.0.0.1", 254, true), try entry(2, "169.254.3.3", 253, true),
                try entry(2, "192.168.50.9", 0, false), try entry(2, "192.168.50.1", 0, true),
                try entry(2, "192.168.50.2", 0, true), try entry(3, "192.168.60.1", 0, false),
            ], defaultInterface: defaultInterface, reached: request.canReach == route.destination.base ? route : nil
        ).select(request)
    }

    @Test(
        arguments: [
            (UnderlayRequest(), "eth0 192.168.50.1 1500"),
            (UnderlayRequest(interfaces: ["wlan0"]), "wlan0 192.168.60.1 1400"),
            (UnderlayRequest(interfaces: ["eth9", "wlan0", "eth0"]), "wlan0 192.168.60.1 1400"),
            (UnderlayRequest(interfaces: ["bare", "wlan0"]), "wlan0 192.168.60.1 1400"),
            (UnderlayRequest(interfaces: ["192.168.50.2"]), "eth0 192.168.50.2 1500"),
            (UnderlayRequest(interfaces: ["lo"]), "lo 127.0.0.1 65536"),
            (UnderlayRequest(patterns: ["wlan0|192\\.168\\.50\\.9"]), "eth0 192.168.50.9 1500"),
            (UnderlayRequest(patterns: ["nothing", "^wl"]), "wlan0 192.168.60.1 1400"),
            (UnderlayRequest(interfaces: ["eth9"], patterns: ["lan\\d"]), "wlan0 192.168.60.1 1400"),
            (UnderlayRequest(canReach: .v4(IPv4Address(bits: 0xCB00_7101))), "wlan0 192.168.60.1 1400"),
            (UnderlayRequest(publicIP: .v4(IPv4Address(bits: 0xC0A8_3C01))), "wlan0 192.168.60.1 1400"),
            (UnderlayRequest(publicIP: .v4(IPv4Address(bits: 0x0101_0101))), "eth0 192.168.50.1 1500"),
        ] as [(UnderlayRequest, String)])
    func `the underlay interface is selected by flannel's rules`(request: UnderlayRequest, expected: String) throws {
        let found = try selected(request)
        #expect("\(found.name) \(found.address) \(found.mtu)" == expected)
    }

    @Test(
        arguments: [
            (
                UnderlayRequest(interfaces: ["eth9"]),
                #"no interface fits --iface "eth9"; there are "lo" (127.0.0.1), "eth0""#
            ),
            (UnderlayRequest(interfaces: ["bare"]), #"interface "bare" has no IP address"#),
            (UnderlayRequest(patterns: ["["]), #"--iface-regex "[" is not a regular expression"#),
            (
                UnderlayRequest(canReach: .v4(IPv4Address(bits: 0x0808_0808))),
                "no interface fits --iface-can-reach 8.8.8.8"
            ),
            (UnderlayRequest(interfaces: ["10.9.9.9"]), #"no interface fits --iface "10.9.9.9""#),
        ] as [(UnderlayRequest, String)])
    func `the error for a missing interface lists the existing ones`(request: UnderlayRequest, message: String) throws {
        let error = #expect(throws: UnderlaySelectionError.self) { try self.selected(request) }
        #expect(error?.description.hasPrefix(message) == true, "\(error?.description ?? "")")
    }

    @Test func `on an isolated site the only interface is selected, whatever bridges a runtime has made`() throws {
        let entry = InterfaceAddress(
            interfaceIndex: 2, address: try address("192.168.50.1"), prefixLength: 24, scope: 0, isPermanent: true)
        let bridge = Link(index: 3, name: "docker0", kind: "bridge")
        let unplugged = Link(index: 4, name: "eth1", hasCarrier: false)
        let other = Link(index: 5, name: "wlan0")
        let second = InterfaceAddress(
            interfaceIndex: 5, address: try address("192.168.60.1"), prefixLength: 24, scope: 0, isPermanent: true)
        let tunnel = Link(index: 6, name: "flannel.7", kind: "vxlan")
        func selected(_ links: [Link], _ addresses: [InterfaceAddress] = []) throws -> String {
            try UnderlaySelector(
                links: [Link(index: 1, name: "lo", isLoopback: true), Link(index: 2, name: "eth0")] + links,
                addresses: [entry] + addresses, defaultInterface: nil, reached: nil
            ).select(UnderlayRequest()).name
        }
        #expect(try selected([]) == "eth0")
        #expect(try selected([bridge, unplugged]) == "eth0")
        // It is up but has no address.
        #expect(try selected([bridge, other]) == "eth0")
        let inside = InterfaceAddress(
            interfaceIndex: 6, address: try address("10.244.7.0"), prefixLength: 32, scope: 0, isPermanent: true)
        #expect(try selected([tunnel], [inside]) == "eth0")
        #expect(throws: UnderlaySelectionError.self) { try selected([bridge, other], [second]) }
        let container = Link(index: 7, name: "veth1", kind: "veth")
        let end = InterfaceAddress(
            interfaceIndex: 7, address: try address("10.244.7.1"), prefixLength: 32, scope: 0, isPermanent: true)
        #expect(try selected([container], [end]) == "eth0")
    }

    @Test func `without a default route and with several interfaces, the error asks for a choice`() throws {
        let error = #expect(throws: UnderlaySelectionError.self) {
            try self.selected(UnderlayRequest(), defaultInterface: nil)
        }
        #expect(error?.description.contains("--iface") == true)
    }

    @Test(
        arguments: [
            (UnderlayRequest(), "192.168.60.1", "192.168.60.1"), (UnderlayRequest(), "192.168.50.9", "192.168.50.9"),
            (UnderlayRequest(), "169.254.3.3", "192.168.50.1"), (UnderlayRequest(), "10.9.9.9", "192.168.50.1"),
            (UnderlayRequest(interfaces: ["eth0"]), "192.168.50.9", "192.168.50.9"),
            (UnderlayRequest(interfaces: ["eth0"]), "192.168.60.1", "192.168.50.1"),
            (UnderlayRequest(interfaces: ["192.168.50.2"]), "192.168.50.9", "192.168.50.2"),
            (UnderlayRequest(patterns: ["^eth"]), "192.168.50.9", "192.168.50.9"),
        ] as [(UnderlayRequest, String, String)])
    func `an address in use stays if the options allow it`(given: UnderlayRequest, kept: String, expected: String)
        throws
    {
        var request = given
        request.kept = try address(kept)
        #expect(try "\(selected(request).address)" == expected)
    }

    /// The address of eth0 or eth1, whether IPv4 has a route, whether there is a seed, and the family that is chosen.
    @Test(
        arguments: [
            ("100.64.3.3", 32, 2, false, false, .v6), ("100.64.3.3", 10, 2, false, true, .v6),
            ("192.168.50.1", 24, 2, false, true, .v4), ("192.168.50.1", 24, 2, true, true, .v4),
            ("192.0.0.4", 32, 3, true, true, .v6), ("10.0.0.2", 24, 3, false, false, .v6),
        ] as [(String, Int, Int32, Bool, Bool, IPFamily)])
    func `IPv6 is the underlay if IPv4 leads to no peer`(
        ipv4: String, length: Int, link: Int32, isRouted: Bool, hasSeed: Bool, expected: IPFamily
    ) throws {
        let selector = UnderlaySelector(
            links: [Link(index: 2, name: "eth0", mtu: 1500), Link(index: 3, name: "eth1", mtu: 1500)],
            addresses: [
                InterfaceAddress(interfaceIndex: link, address: try address(ipv4), prefixLength: length),
                InterfaceAddress(interfaceIndex: 2, address: try address("2001:db8::2"), prefixLength: 64),
            ], defaultInterface: isRouted ? link : nil, reached: nil, defaultIPv6Interface: 2)
        let request = UnderlayRequest(seeds: hasSeed ? [try AnyIPAddress(parsing: "2001:db8::1")] : [])
        #expect(try selector.select(request).address.family == expected)
    }

    @Test(.needs(.namespaces)) func `a seed that is this machine leads to no other`() throws {
        try withUnderlay {
            let own: AnyIPAddress = try address("192.168.50.1")
            #expect(try UnderlaySelector.select(UnderlayRequest(seeds: [own])) == eth0())
            let itself: AnyIPAddress = try address("127.0.0.1")
            #expect(try UnderlaySelector.select(UnderlayRequest(seeds: [itself])).name == "lo")
        }
    }

    @Test(.needs(.namespaces)) func `the interfaces of a real namespace are read`() throws {
        try withUnderlay {
            #expect(try UnderlaySelector.select(UnderlayRequest()) == eth0())
            try shell(
                """
                ip route add default via 192.168.50.254 metric 7
                ip addr add 10.5.0.1/24 dev peer0; ip route add default via 10.5.0.254 metric 9
                """)
            #expect(try UnderlaySelector.select(UnderlayRequest()) == eth0())
            #expect(try UnderlaySelector.select(UnderlayRequest(canReach: try address("10.5.0.9"))).name == "peer0")
            // The overlay's own device matches the pattern too.
            try shell("ip link add flannel.1 type vxlan id 1 dstport 8472; ip addr add 10.4.0.0/32 dev flannel.1")
            let request = UnderlayRequest(patterns: ["^10\\."])
            #expect(try UnderlaySelector.select(request).name == "peer0")
            let named = UnderlayRequest(interfaces: ["flannel.1"])
            #expect(throws: UnderlaySelectionError.self) { try UnderlaySelector.select(named) }
            #expect(try DataplaneDriver().existingVTEPAddress(of: "flannel.1") != nil)
            #expect(try DataplaneDriver().existingVTEPAddress(of: "eth0") == nil)
        }
    }
}
