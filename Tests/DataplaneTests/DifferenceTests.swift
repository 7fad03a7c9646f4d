import Addressing
import LeaseLedger
import NetworkTestSupport
import Testing

@testable import Dataplane
@testable import Netlink

@Suite struct DifferenceTests {
    static let device: Int32 = 5

    /// Random peers from a small range, so that two draws share subnets, addresses and MAC addresses.
    static func randomDesired(_ random: inout TestRandom) throws -> DesiredState {
        let number = { (range: Range<UInt32>, random: inout TestRandom) in UInt32.random(in: range, using: &random) }
        let peers = try (0..<Int.random(in: 0...12, using: &random)).map { _ in
            PeerLease(
                nodeID: NodeID(bits: UInt128(number(0..<20, &random))),
                subnet: try block("10.244.\(number(1..<9, &random)).0/24"),
                publicIP: .v4(IPv4Address(bits: 0xC0A8_3202 + number(0..<6, &random))),
                offers: [.vxlan(vni: 1, vtepMAC: MACAddress(locallyAdministered: UInt64(number(0..<8, &random))))])
        }
        let onLink = Set((0..<3).map { _ in IPv4Address(bits: 0xC0A8_3202 + number(0..<6, &random)) })
        let own = Bool.random(using: &random) ? "10.244.\(number(1..<9, &random)).0/24" : nil
        return try Planned(
            try configuration(ownSubnet: own, directRouting: Bool.random(using: &random)),
            underlay: try underlay(), peers: peers, onLink: onLink
        ).desired
    }

    static func observed(_ desired: DesiredState) -> ObservedState {
        var state = ObservedState()
        state.devices = [Link(index: device, name: "flannel.1")]
        state.addresses =
            desired.addresses.first.map {
                [InterfaceAddress(interfaceIndex: device, address: $0, prefixLength: 32)]
            } ?? []
        state.routes = desired.routes
        state.neighbours = desired.neighbours
        state.forwarding = desired.forwarding
        return state
    }

    @Test func `only notifications that leave an entry as it should be confirm the plan`() throws {
        let peer = try vxlanPeer(1, "10.244.78.0/24", "192.168.50.2")
        let desired = try Planned(try configuration(), underlay: try underlay(), peers: [peer], onLink: []).desired
        let (entry, neighbour) = (desired.forwarding[0], desired.neighbours[0])
        var (moved, foreign) = (entry, entry)
        moved.destination = try address("192.168.50.9")
        foreign.mac = MACAddress(locallyAdministered: 99)
        #expect(desired.isConfirmed(by: [.forwarding(moved), .forwarding(entry), .neighbour(neighbour)]))
        #expect(desired.isConfirmed(by: [.removed(.forwarding(foreign))]))
        #expect(!desired.isConfirmed(by: [.forwarding(entry), .forwarding(moved)]))
        #expect(!desired.isConfirmed(by: [.forwarding(foreign)]))
        #expect(!desired.isConfirmed(by: [.removed(.forwarding(entry))]))
        #expect(!desired.isConfirmed(by: [.removed(.neighbour(neighbour))]))
        #expect(!desired.isConfirmed(by: [.overrun]))
    }

    /// Changes the state as other programs might: removes, alters, adds and duplicates entries.
    static func meddle(_ state: inout ObservedState, _ random: inout TestRandom) {
        state.routes.removeAll { _ in Int.random(in: 0..<5, using: &random) == 0 }
        state.neighbours.removeAll { _ in Int.random(in: 0..<5, using: &random) == 0 }
        state.forwarding.removeAll { _ in Int.random(in: 0..<5, using: &random) == 0 }
        for route in state.routes where Int.random(in: 0..<4, using: &random) == 0 {
            var other = route
            other.gateway = .v4(IPv4Address(bits: 0xC0A8_3263))
            other.interfaceIndex = 2
            other.isOnLink = false
            if Bool.random(using: &random) { other.typeOfService = 8 }
            // Flannel's routes count as ours.
            if Bool.random(using: &random) { other = route.asOfFlannel }
            let place = Int.random(in: 0...state.routes.count, using: &random)
            state.routes.insert(other, at: place)
        }
        for entry in state.forwarding where Int.random(in: 0..<4, using: &random) == 0 {
            var other = entry
            other.destination = .v4(IPv4Address(bits: 0xC0A8_3263))
            if Bool.random(using: &random) { other.port = 4789 }
            let place = Int.random(in: 0...state.forwarding.count, using: &random)
            state.forwarding.insert(other, at: place)
        }
    }

    @Test(arguments: UInt64(0)..<3000)
    func `applying the difference gives the desired state, and breaks no route on the way`(
        seed: UInt64
    ) throws {
        var random = TestRandom(state: seed)
        let network = try block("10.244.0.0/16")
        let desired = try Self.randomDesired(&random)
        var start = Self.observed(try Self.randomDesired(&random))
        let isMeddled = Bool.random(using: &random)
        if isMeddled { Self.meddle(&start, &random) }
        var model = KernelModel(state: start)
        let deadBefore = model.deadRoutes(of: Self.device)
        for change in difference(desired, start, network: network) {
            let isTaken = model.apply(change)
            #expect(isTaken, "seed \(seed): \(change) is refused")
            let dead = model.deadRoutes(of: Self.device).subtracting(deadBefore)
            #expect(dead.isEmpty, "seed \(seed): after \(change) packets die at \(dead.map(\.destination))")
        }
        let expected = Self.observed(desired)
        #expect(Set(model.state.routes) == Set(expected.routes), "seed \(seed)")
        #expect(model.state.routes.count == expected.routes.count, "seed \(seed)")
        #expect(Set(model.state.neighbours) == Set(expected.neighbours), "seed \(seed)")
        #expect(Set(model.state.forwarding) == Set(expected.forwarding), "seed \(seed)")
        #expect(model.state.forwarding.count == expected.forwarding.count, "seed \(seed)")
        #expect(model.state.addresses == expected.addresses, "seed \(seed)")
        #expect(difference(desired, model.state, network: network).isEmpty, "seed \(seed)")
    }

    @Test func `a new peer gets a neighbour, a forwarding entry and a route, which are removed in reverse order`()
        throws
    {
        let network = try block("10.244.0.0/16")
        let peer = try vxlanPeer(1, "10.244.78.0/24", "192.168.50.2")
        let with = try Planned(
            try configuration(), underlay: try underlay(), peers: [peer]
        ).desired
        let without = try Planned(
            try configuration(), underlay: try underlay(), peers: []
        ).desired
        let mac = MACAddress(locallyAdministered: 1)
        #expect(
            difference(with, Self.observed(without), network: network).map(\.description) == [
                "put neighbour 10.244.78.0 lladdr \(mac)", "put fdb \(mac) dst 192.168.50.2",
                "put route 10.244.78.0/24 via 10.244.78.0",
            ])
        #expect(
            difference(without, Self.observed(with), network: network).map(\.description) == [
                "remove route 10.244.78.0/24 via 10.244.78.0", "remove fdb \(mac) dst 192.168.50.2",
                "remove neighbour 10.244.78.0 lladdr \(mac)",
            ])
    }

    @Test func `our previous addresses are removed, and foreign ones stay`() throws {
        let desired = try Planned(
            try configuration(), underlay: try underlay(), peers: []
        ).desired
        var observed = Self.observed(desired)
        let entry = { (text: String, length: Int) in
            InterfaceAddress(interfaceIndex: Self.device, address: try address(text), prefixLength: length)
        }
        observed.addresses = [try entry("10.244.7.0", 32), try entry("10.9.9.9", 32), try entry("10.244.3.1", 24)]
        #expect(
            difference(desired, observed, network: try block("10.244.0.0/16")) == [
                .putAddress(try entry("10.244.89.0", 32)), .removeAddress(try entry("10.244.7.0", 32)),
            ])
    }
}
