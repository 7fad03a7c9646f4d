import Addressing
import LeaseLedger
import Testing

@testable import Dataplane
@testable import Netlink

@Suite struct KernelInterestTests {
    private func interest(directRouting: Bool = false) throws -> KernelInterest {
        KernelInterest(
            PlanInput(
                try configuration(directRouting: directRouting), underlay: try underlay(),
                peers: [
                    try vxlanPeer(1, "10.244.78.0/24", "198.51.100.9"), try vxlanPeer(2, "10.244.79.0/24", "192.0.2.9"),
                ]), devices: [.vxlan: 5])
    }

    private func route(_ destination: String, by routeProtocol: UInt8 = 4, table: UInt32 = 254) throws -> Route {
        Route(
            destination: AnyIPBlock(try block(destination)), gateway: nil, interfaceIndex: 3,
            routeProtocol: routeProtocol,
            table: table)
    }

    @Test func `changes of our device, the underlay, our routes or routes in their place matter`() throws {
        let mac = MACAddress(locallyAdministered: 1)
        let base = try address("10.244.78.0")
        let concerning: [NetlinkNotification] = [
            .overrun, .link(Link(index: 2, name: "renamed")), .link(Link(index: 9, name: "flannel.1")),
            .removed(.link(Link(index: 5, name: "flannel.1"))),
            .removed(.address(InterfaceAddress(interfaceIndex: 2, address: .v4(base), prefixLength: 24))),
            .removed(.route(try route("10.244.79.0/24", by: 70))), .route(try route("10.244.78.0/24")),
            .setting(interfaceIndex: -1), .setting(interfaceIndex: 5), .route(try route("0.0.0.0/0")),
            .neighbour(Neighbour(interfaceIndex: 5, address: .v4(base), mac: mac)),
            .removed(.forwarding(ForwardingEntry(interfaceIndex: 5, mac: mac, destination: nil))),
        ]
        let wanted = try interest()
        for notification in concerning { #expect(wanted.concerns(notification), "\(notification)") }
    }

    @Test func `unrelated changes do not matter`() throws {
        let mac = MACAddress(locallyAdministered: 1)
        let base = try address("10.244.78.0")
        let idle: [NetlinkNotification] = [
            .link(Link(index: 9, name: "veth9")),
            .address(InterfaceAddress(interfaceIndex: 9, address: .v4(base), prefixLength: 24)),
            .route(try route("172.16.0.0/24")), .removed(.route(try route("198.51.100.0/24"))),
            .removed(.route(try route("10.245.7.0/24", by: 70))),
            .route(try route("10.244.78.0/24", table: 255)),
            .neighbour(Neighbour(interfaceIndex: 2, address: .v4(base), mac: mac)),
            .forwarding(ForwardingEntry(interfaceIndex: 9, mac: mac, destination: nil)),
            .setting(interfaceIndex: 9), .setting(interfaceIndex: -2),
        ]
        let wanted = try interest()
        for notification in idle { #expect(!wanted.concerns(notification), "\(notification)") }
    }

    @Test func `only a foreign route in the cluster's network can hide ours`() throws {
        let wanted = try interest()
        #expect(wanted.mayBeInFront(.route(try route("10.244.78.0/24"))) && wanted.mayBeInFront(.overrun))
        for notification: NetlinkNotification in [
            .route(try route("10.244.78.0/24", by: 70)), .route(try route("10.9.0.0/24")),
            .route(try route("10.244.78.0/24", table: 100)), .removed(.route(try route("10.244.78.0/24"))),
        ] { #expect(!wanted.mayBeInFront(notification), "\(notification)") }
    }

    @Test func `a change of our own device does not change the underlay`() throws {
        let wanted = try interest()
        #expect(wanted.isOwn(.link(Link(index: 5, name: "flannel.1"))))
        #expect(
            !wanted.isOwn(.link(Link(index: 5, name: "other"))) && !wanted.isOwn(.link(Link(index: 2, name: "eth0"))))
    }

    @Test(arguments: [
        ("198.51.100.0/24", true), ("192.0.2.8/30", true), ("192.0.0.0/8", true), ("198.51.100.10/32", false),
        ("203.0.113.0/24", false),
    ])
    func `with direct routing a route to a peer matters`(destination: String, expected: Bool) throws {
        let wanted = try interest(directRouting: true)
        #expect(wanted.concerns(.removed(.route(try route(destination)))) == expected)
    }
}
