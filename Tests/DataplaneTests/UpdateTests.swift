import Addressing
import DataPath
import LeaseLedger
import Netlink
import NetworkTestSupport
import TestNeeds
import TestSeed
import Testing

@testable import Dataplane

/// The work for one peer's change visits that peer alone, and has the same result as the work for all.
@Suite struct UpdateTests {
    @Test(.needs(.namespaces), arguments: [BackendKind.vxlan, .hostGateway])
    func `an update leaves nothing for a whole reconciliation`(backend: BackendKind) throws {
        try withDriver { driver in
            let (wanted, two) = (try configuration(backend), try twoPeers(backend))
            var moved = two
            moved[1].publicIP = try AnyIPAddress(parsing: "192.168.50.9")
            _ = try driver.reconcile(wanted, keepsUnknown: true)
            #expect(try driver.update(PlanInput(wanted, underlay: try eth0(), peers: two)) == nil)
            _ = try driver.reconcile(wanted)
            for peers in [two, moved, [moved[1]], two, []] {
                #expect(try driver.update(PlanInput(wanted, underlay: try eth0(), peers: peers))?.onlyObserved == false)
                #expect(try driver.reconcile(wanted, peers).onlyObserved)
            }
        }
    }

    @Test(.needs(.namespaces)) func `one peer's change derives and plans that peer alone`() throws {
        var table = RecordTable()
        for node in UInt64(2)...150 { _ = table.merge(try record(node, subnet: node + 100, .confirmed)) }
        var wanted = try input(table)
        try withDriver { driver in
            wanted.underlay = try eth0()
            _ = try driver.reconcile(wanted)
            let moved = NodeID(bits: 7)
            _ = table.merge(try record(7, subnet: 107, .confirmed, host: 200, sequence: 2))
            var asked: [NodeID] = []
            wanted.update([moved], table: table, own: own, flannel: [], plainRoutes: [:]) {
                asked.append($0.nodeID)
                return PeerEvidence()
            }
            let report = try #require(try driver.update(wanted))
            #expect(asked == [moved])
            #expect(report.scope == PeerScope([moved]))
            #expect(report.changesSent == 1)
        }
    }

    @Test func `an input that follows competing claims equals a new one`() throws {
        var (random, table) = (SplitMix64(seed: testSeed), RecordTable())
        var followed = try input(table)
        for sequence in UInt64(1)...2_000 {
            let node = UInt64.random(in: 2...9, using: &random)
            let claimClass = [nil, ClaimClass.tentative, .confirmed, .used].randomElement(using: &random) ?? nil
            let subnet = UInt64.random(in: 1...5, using: &random)
            _ = table.merge(try record(node, subnet: subnet, claimClass, sequence: sequence))
            followed.update([NodeID(bits: UInt128(node))], table: table, own: own, flannel: [], plainRoutes: [:]) { _ in
                PeerEvidence()
            }
            try #require(followed == (try input(table)), "after \(sequence) records")
        }
    }

    @Test func `a machine that still runs flannel outlasts an update that names it`() throws {
        let flannel = try onePeer(.hostGateway)
        let whole = PlanInput(
            try configuration(.hostGateway), underlay: try underlay(), table: RecordTable(), own: NodeID(bits: 9),
            flannel: flannel)
        var followed = whole
        followed.update(
            [flannel[0].nodeID], table: RecordTable(), own: NodeID(bits: 9), flannel: flannel, plainRoutes: [:]
        ) { _ in PeerEvidence() }
        #expect(followed.peers == flannel)
        #expect(followed == whole)
    }

    @Test(.needs(.namespaces), arguments: [BackendKind.vxlan, .hostGateway])
    func `updates of peers that clash leave nothing for a whole reconciliation`(backend: BackendKind) throws {
        try withDriver { driver in
            var random = SplitMix64(seed: testSeed)
            func draw(_ count: UInt64) -> UInt64 { .random(in: 1...count, using: &random) }
            var leases: [UInt64: PeerLease] = [:]
            var wanted = PlanInput(try configuration(backend), underlay: try eth0(), peers: [])
            _ = try driver.reconcile(wanted)
            let witness = try DataplaneDriver()
            for step in 1...200 {
                let (node, subnet, address) = (draw(6), "10.244.\(draw(10)).0/24", "192.168.50.\(draw(8))")
                let lease =
                    try backend == .vxlan
                    ? vxlanPeer(node, subnet, address, mac: MACAddress(locallyAdministered: draw(10)))
                    : hostPeer(node, subnet, address)
                leases[node] = draw(5) == 1 ? nil : lease
                wanted.peers = leases.values.sorted { $0.nodeID < $1.nodeID }
                if draw(4) == 1 { wanted.routeMTUs = [try block("10.244.\(draw(10)).0/24"): 1_200] }
                let (updated, whole) = (try #require(try driver.update(wanted)), try witness.reconcile(wanted))
                try #require(whole.onlyObserved, "step \(step)")
                try #require(updated.plan?.peers == whole.plan?.peers, "step \(step)")
                try #require(updated.desiredCount == whole.desiredCount, "step \(step)")
            }
        }
    }

    @Test(.needs(.namespaces)) func `an address stays in the sets for as long as any member has it`() throws {
        try inPrivateNamespace {
            let (own, sets) = (try configuration(), MemberSets())
            var rules = TrafficRules(network: try block("10.244.0.0/16"), ownSubnet: own.ownSubnet)
            rules.filter = PacketFilter(own)
            var keeper = TrafficTableDriver(instance: .unnamed, members: sets)
            _ = try keeper.keep(rules)
            var random = SplitMix64(seed: testSeed)
            var socket = try FirewallSocket(.v4)
            var members: [Ingress.Member?] = Array(repeating: nil, count: 5)
            for step in 1...100 {
                let (node, host) = (Int.random(in: 0..<5, using: &random), Int.random(in: 1...4, using: &random))
                let member = Ingress.Member(
                    nodeID: NodeID(bits: UInt128(node)), addresses: [try address("192.168.50.\(host)")],
                    prefixes: [try block("10.244.\(node).0/24")])
                members[node] = host == 1 ? nil : member
                sets.admit(Ingress(own, members: members.compactMap(\.self)), keepsUnknown: false)
                for name in [MemberSets.Name.senders, .sources] {
                    let present = try socket.elements(of: name.rawValue, in: "felt")
                    try #require(present == Set(sets.elements(of: name, replacing: "felt")), "step \(step)")
                }
            }
        }
    }

    private let own = NodeID(bits: 1)

    private func input(_ table: RecordTable) throws -> PlanInput {
        PlanInput(try configuration(), underlay: try underlay(), table: table, own: own)
    }

    private func record(
        _ node: UInt64, subnet: UInt64, _ claimClass: ClaimClass?, host: UInt64? = nil, sequence: UInt64 = 1
    ) throws -> SignedRecord {
        let address = try AnyIPAddress(parsing: "192.168.50.\(host ?? node)")
        var record = NodeRecord(
            nodeID: NodeID(bits: UInt128(node)), publicKey: Array(repeating: 0, count: 32),
            version: RecordVersion(sequence: sequence, runNonce: 1), name: "n\(node)", fingerprint: node,
            endpoint: Endpoint(address: address, port: 8_473), publicIP: address,
            backend: .vxlan(vni: 1, vtepMAC: MACAddress(locallyAdministered: node)), software: "test")
        record.claim = try claimClass.map {
            Claim(subnet: try block("10.244.\(subnet).0/24"), claimClass: $0, epoch: 1)
        }
        return SignedRecord(record) { _ in Array(repeating: 0, count: 64) }
    }
}
