import Addressing
import Gossip
import LeaseLedger
import Names
import Simulation
import Testing

@testable import Agent
@testable import Node

@Suite struct NamePlannerTests {
    /// The planner of the office, whose peer is the shop.
    private struct Bench {
        let cluster: OperatedCluster
        var planner: NamePlanner
        let start: Instant

        init(_ cluster: OperatedCluster, absent: Set<NodeID> = []) {
            self.cluster = cluster
            start = cluster.simulation.now
            planner = NamePlanner(storedAbsences: absent, at: start)
        }

        var shop: NodeID { cluster.id(1) }

        @discardableResult
        mutating func handle(_ input: NamePlanner.Input, after seconds: Double = 0) throws -> NamePlanner.Effect? {
            let view = try cluster.view()
            return planner.handle(input, view.gossip, view.routing, at: start + .seconds(seconds))
        }

        mutating func situation(after input: NamePlanner.Input, _ seconds: Double = 0) throws -> NameSituation? {
            if case .update(let situation) = try handle(input, after: seconds) { situation } else { nil }
        }

        mutating func addedLists(after seconds: Double) throws -> [SignedDocument] {
            if case .add(let lists) = try handle(.tick, after: seconds) { lists } else { [] }
        }
    }

    /// The shop has a container called db.
    private func cluster() throws -> OperatedCluster {
        let cluster = try OperatedCluster(["office", "shop"])
        let subnet = try #require(cluster.subnet(1))
        let list = NameList(sources: ["script": "\(subnet.base.advanced(by: 2)) db"], in: [AnyIPBlock(subnet)])
        cluster.simulation.give(.publish(.names, list.encoded), to: 1)
        cluster.wait()
        return cluster
    }

    /// Cuts the power of both machines, and starts only the office.
    /// - Returns: the lists that it had.
    private func bootAlone(_ cluster: OperatedCluster) throws -> [SignedDocument] {
        let lists = try cluster.view().gossip.documents(of: .names)
        for index in [0, 1] { cluster.simulation.kill(index, power: true) }
        cluster.simulation.start(0, seeds: [1])
        return lists
    }

    @Test func `the saved lists are restored once, and no file changes before that`() throws {
        var bench = Bench(try cluster())
        #expect(try bench.handle(.changed) == nil)
        let effect = try bench.handle(.start)
        #expect(effect.map { if case .restore = $0 { true } else { false } } == true)
        #expect(try bench.handle(.start) == nil)
        #expect(try bench.handle(.changed) == nil)
        #expect(try bench.situation(after: .restored(hasLists: false, archived: [])) != nil)
        #expect(bench.planner.nextDeadline == nil)
    }

    @Test func `a list counts for its author's subnet, until that is revoked`() throws {
        var bench = Bench(try cluster())
        let subnets = try [0, 1].map { AnyIPBlock(try #require(bench.cluster.subnet($0))) }
        let situation = try #require(try bench.situation(after: .restored(hasLists: false, archived: [])))
        #expect(situation.ownName == "office")
        #expect(situation.ownSubnets == [subnets[0]])
        #expect(situation.rules == .unmanaged)
        #expect(situation.machines[bench.shop]?.name == "shop")
        #expect(situation.machines[bench.shop]?.subnets == [subnets[1]])

        bench.cluster.switchOff(1)
        bench.cluster.simulation.give(.ledger(.revoke(bench.shop, forget: false)), to: 0)
        #expect(try bench.situation(after: .changed)?.machines[bench.shop]?.subnets == [])
    }

    @Test func `a peer's change causes an update only if names depend on it`() throws {
        var bench = Bench(try cluster())
        try bench.handle(.restored(hasLists: false, archived: []))
        try bench.handle(.peersChanged([bench.shop]))
        #expect(try bench.handle(.peersChanged([bench.shop])) == nil)
        bench.cluster.switchOff(1)
        #expect(try bench.situation(after: .peersChanged([bench.shop]))?.machines[bench.shop]?.isLive == false)
    }

    @Test func `an archived list stands in for a machine that stays silent`() throws {
        let cluster = try cluster()
        let lists = try bootAlone(cluster)
        var bench = Bench(cluster)
        #expect(try bench.situation(after: .restored(hasLists: false, archived: lists))?.awaited == [bench.shop])
        #expect(bench.planner.nextDeadline == bench.start + .milliseconds(2_500))
        #expect(try bench.addedLists(after: 2.4) == [])
        #expect(try bench.addedLists(after: 2.5) == lists)
        for list in lists { cluster.simulation.give(.document(list), to: 0) }
        #expect(try bench.situation(after: .listsChanged, 2.5) == nil, "the lists share one update")
        #expect(try bench.situation(after: .added, 2.5)?.awaited == [])
        #expect(try bench.situation(after: .listsChanged, 2.5) != nil)
    }

    @Test(arguments: [false, true])
    func `a member's closed port shows that the uplink is not missing`(isOfMember: Bool) throws {
        let cluster = try cluster()
        let lists = try bootAlone(cluster)
        var bench = Bench(cluster)
        let shop = try #require(try cluster.view().gossip.directEndpoint(of: bench.shop))
        try bench.handle(.refused(isOfMember ? shop : Endpoint(address: shop.address, port: 9)))
        #expect(try bench.situation(after: .restored(hasLists: false, archived: lists))?.hasUplink == isOfMember)
        #expect(try bench.addedLists(after: 2.5) == (isOfMember ? [] : lists))
    }

    @Test func `a machine that answers has fifteen seconds to send its current list`() throws {
        let cluster = try cluster()
        let lists = try bootAlone(cluster)
        cluster.start(1)
        var bench = Bench(cluster)
        try bench.handle(.restored(hasLists: false, archived: lists))
        #expect(try bench.addedLists(after: 14) == [])
        #expect(try bench.addedLists(after: 15) == lists)
    }

    @Test(arguments: [false, true])
    func `just after a start, an unheard peer counts as live only if it was live before`(wasAbsent: Bool) throws {
        let cluster = try cluster()
        for list in try bootAlone(cluster) { cluster.simulation.give(.document(list), to: 0) }
        var bench = Bench(cluster, absent: wasAbsent ? [cluster.id(1)] : [])
        let situation = try bench.situation(after: .restored(hasLists: true, archived: []))
        #expect(situation?.machines[bench.shop]?.isLive == !wasAbsent)
        #expect(bench.planner.nextDeadline == bench.start + .seconds(5))
    }
}
