import Addressing
import Gossip
import Keys
import LeaseLedger
import Paths
import Simulation
import Testing

@testable import Agent
@testable import Dataplane
@testable import Node
@testable import Settings

@Suite struct AddressTrackerTests {
    /// The tracker of the first machine of two.
    private struct Bench {
        let cluster: OperatedCluster
        let underlay: Underlay
        var tracker: AddressTracker
        var now: Instant

        init(configure: (inout FeltdConfiguration) -> Void = { _ in }) throws {
            cluster = try OperatedCluster(["office", "shop"])
            let endpoint = cluster.simulation.nodes[0].endpoint
            underlay = Underlay(
                interfaceIndex: 2, name: "eth0", address: endpoint.address, prefixLength: 24, mtu: 1_500)
            var configuration = cluster.configuration
            configuration.bindPort = endpoint.port
            configure(&configuration)
            tracker = AddressTracker(
                NetworkAttachment(only: underlay), configuration, clusterID: 1, publicAddress: nil, knownAs: endpoint,
                devices: [], hasIPv6: true, seed: 1)
            now = cluster.simulation.now
        }

        mutating func handle(_ input: AddressTracker.Input) throws -> [AddressTracker.Effect] {
            tracker.handle(input, try cluster.view().gossip, at: now)
        }

        mutating func arrive(at address: AnyIPAddress, on interface: Int32 = 2) -> [AddressTracker.Effect] {
            let datagram = OpenedDatagram(
                bytes: [], source: cluster.simulation.nodes[1].endpoint, key: KeyID(bits: 1), destination: address,
                interfaceIndex: interface)
            return tracker.noteArrival(of: datagram, at: now).map { [$0] } ?? []
        }

        /// The machine with a second interface.
        func attachment(adding address: AnyIPAddress) -> NetworkAttachment {
            var attachment = NetworkAttachment(only: underlay)
            let second = Underlay(interfaceIndex: 3, name: "wlan0", address: address, prefixLength: 24, mtu: 1_500)
            attachment.addresses += NetworkAttachment(only: second).addresses
            return attachment
        }

        /// Another address in the underlay's LAN.
        var neighbour: AnyIPAddress { underlay.lan.base.advanced(by: 200) }
    }

    private func address(_ text: String) throws -> AnyIPAddress { try AnyIPAddress(parsing: text) }

    @Test func `gossip learns the addresses once, and an unchanged record stays`() throws {
        var bench = try Bench()
        let first = try bench.handle(.publish)
        #expect(first.localAddresses == [bench.underlay.address])
        #expect(first.publishedAddresses == nil)
        #expect(try bench.handle(.publish).localAddresses == nil)
        #expect(try bench.handle(.devices([])).isEmpty)
        #expect(bench.tracker.nextDeadline == nil)
    }

    @Test func `a new underlay goes into the record, and the node calls its peers there`() throws {
        var bench = try Bench()
        _ = try bench.handle(.publish)
        var moved = bench.underlay
        moved.address = try address("192.168.77.5")
        let effects = try bench.handle(.attached(NetworkAttachment(only: moved)))
        #expect(effects.localAddresses == [moved.address])
        #expect(effects.publishedAddresses == [moved.address])
        #expect(effects.contains { if case .storeRecord = $0 { true } else { false } })
        #expect(bench.tracker.nextDeadline == bench.now + .milliseconds(100))
        bench.now = bench.now + .milliseconds(100)
        #expect(try bench.handle(.tick).contains { if case .callRoll(_, [moved]) = $0 { true } else { false } })
    }

    @Test func `a further address follows the underlay's in the record`() throws {
        var bench = try Bench()
        _ = try bench.handle(.publish)
        let second = try address("192.168.77.5")
        let effects = try bench.handle(.attached(bench.attachment(adding: second)))
        #expect(effects.publishedAddresses == [bench.underlay.address, second])
    }

    @Test func `an address in the cluster's own network is not published`() throws {
        var bench = try Bench()
        _ = try bench.handle(.publish)
        let effects = try bench.handle(.attached(bench.attachment(adding: address("10.244.3.1"))))
        #expect(effects.publishedAddresses == nil)
        #expect(effects.localAddresses == nil)
    }

    @Test func `the address of the public name comes first`() throws {
        var bench = try Bench()
        let resolved = try address("203.0.113.9")
        #expect(try bench.handle(.resolved(resolved)).publishedAddresses == [resolved, bench.underlay.address])
    }

    @Test func `an address that the kernel has not reported counts for five seconds after a datagram`() throws {
        var bench = try Bench()
        _ = try bench.handle(.publish)
        let early = try address("192.168.77.5")
        #expect(bench.arrive(at: bench.underlay.address).isEmpty)
        #expect(bench.arrive(at: early).localAddresses == [bench.underlay.address, early])
        #expect(bench.arrive(at: early).isEmpty)
        bench.now = bench.now + .seconds(4)
        #expect(try bench.handle(.publish).localAddresses == nil)
        bench.now = bench.now + .seconds(1)
        #expect(try bench.handle(.publish).localAddresses == [bench.underlay.address])
    }

    @Test func `datagrams add at most eight such addresses`() throws {
        var bench = try Bench()
        _ = try bench.handle(.publish)
        let added = try (1...100).count { !bench.arrive(at: try address("192.168.77.\($0)")).isEmpty }
        #expect(added == 8)
    }

    @Test func `a second interface in the same LAN is admitted once gossip arrives there, and until it goes`() throws {
        var bench = try Bench()
        #expect(try bench.handle(.attached(bench.attachment(adding: bench.neighbour))).sideInterfaces == nil)
        #expect(bench.arrive(at: bench.underlay.address, on: 3).sideInterfaces == ["wlan0"])
        #expect(bench.arrive(at: bench.underlay.address, on: 3).isEmpty)
        #expect(try bench.handle(.attached(NetworkAttachment(only: bench.underlay))).sideInterfaces == [])
    }

    @Test func `an interface in another LAN is not admitted, nor is any in an insecure cluster`() throws {
        var elsewhere = try Bench()
        _ = try elsewhere.handle(.attached(elsewhere.attachment(adding: address("192.168.77.5"))))
        #expect(elsewhere.arrive(at: elsewhere.underlay.address, on: 3).isEmpty)
        var insecure = try Bench { $0.insecure = true }
        _ = try insecure.handle(.attached(insecure.attachment(adding: insecure.neighbour)))
        #expect(insecure.arrive(at: insecure.underlay.address, on: 3).isEmpty)
    }

    @Test(arguments: [(true, false, 1), (true, true, 2), (false, false, 0)])
    func `the node joins only the multicast groups that its settings allow`(
        allowsMulticast: Bool, discovers: Bool, groups: Int
    ) throws {
        var bench = try Bench {
            $0.allowsMulticast = allowsMulticast
            $0.discovers = discovers
        }
        let joined = try bench.handle(.publish).compactMap { if case .listen(let all) = $0 { all.count } else { nil } }
        #expect(joined == [groups])
    }
}

extension [AddressTracker.Effect] {
    fileprivate var localAddresses: [AnyIPAddress]? {
        for case .gossip(.addresses(let local)) in self { return local.map(\.address) }
        return nil
    }

    fileprivate var publishedAddresses: [AnyIPAddress]? {
        for case .gossip(.ledger(.located(_, _, _, let endpoints))) in self { return endpoints?.map(\.address) }
        return nil
    }

    fileprivate var sideInterfaces: [String]? {
        for case .sideInterfaces(let names) in self { return names }
        return nil
    }
}
