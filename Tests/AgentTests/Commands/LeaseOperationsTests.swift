import Addressing
import ControlAPI
import LeaseLedger
import Simulation
import Testing

@testable import Agent
@testable import Node

@Suite struct LeaseOperationsTests {
    private let cluster: OperatedCluster

    init() throws { cluster = try OperatedCluster(["hq", "shop1", "shop2"]) }

    @Test(arguments: [0, 1])
    func `a subnet is taken from running containers only with force`(index: Int) throws {
        let (name, before) = (["hq", "shop1"][index], cluster.subnet(index))
        try cluster.runContainers(2, on: index)
        let refusal = try cluster.refusal { try LeaseOperations(view: $0).carryOut(.move, LeaseRequest(node: name)) }
        #expect(refusal.message.hasPrefix("2 running containers lose their network"))

        let forecast = try cluster.run {
            try LeaseOperations(view: $0).carryOut(.move, LeaseRequest(node: name, dryRun: true))
        }
        #expect(forecast.loss != nil)
        #expect(forecast.notes?.last?.contains("`leasectl network RUNTIME`") == true)
        #expect(cluster.effects.isEmpty)

        let change = try cluster.run {
            try LeaseOperations(view: $0).carryOut(.move, LeaseRequest(node: name, force: true))
        }
        cluster.wait()
        #expect(cluster.subnet(index) != before)
        #expect(cluster.subnet(index) == change.subnet)
    }

    @Test func `reserving the subnet in use disturbs no container`() throws {
        let subnet = try #require(cluster.subnet(1)).description
        try cluster.runContainers(2, on: 1)
        let change = try cluster.run {
            try LeaseOperations(view: $0).reserve(LeaseRequest(node: "shop1", subnet: subnet))
        }
        cluster.wait()
        #expect(change.loss == nil)
        #expect(cluster.simulation.nodes[1].claim?.claimClass == .pinned)
    }

    @Test func `waiting for another machine's subnet needs force even without containers`() throws {
        let subnet = try #require(cluster.subnet(2)).description
        let refusal = try cluster.refusal { try LeaseOperations(view: $0).reserve(LeaseRequest(subnet: subnet)) }
        #expect(refusal.message.contains("would move once it is free"))
    }

    @Test func `an absent machine takes no command, but its subnet can be revoked`() throws {
        let subnet = try #require(cluster.subnet(1))
        cluster.switchOff(1)
        let request = LeaseRequest(node: "shop1", dryRun: true)
        #expect(try cluster.refusal { try LeaseOperations(view: $0).carryOut(.release, request) }.code == .unhealthy)
        try cluster.run { try LeaseOperations(view: $0).revoke(LeaseRequest(node: "shop1")) }
        cluster.wait()
        #expect(try cluster.view(2).ledger.table.owner(of: subnet) == nil)
    }

    @Test func `only an absent machine is forgotten or replaced`() throws {
        let subnet = cluster.subnet(1)
        let request = LeaseRequest(node: "shop1", successor: "shop2")
        #expect(try cluster.refusal { try LeaseOperations(view: $0).forget(request) }.code == .conflict)
        #expect(try cluster.refusal { try LeaseOperations(view: $0).replace(request) }.code == .conflict)
        cluster.switchOff(1)
        try cluster.run { try LeaseOperations(view: $0).replace(request) }
        cluster.wait(10)
        #expect(cluster.subnet(2) == subnet)
        #expect(try cluster.view().members.map(\.node) == ["hq", "shop2"])
    }

    @Test func `in a managed cluster only the admin commands others, and does not leave by mistake`() throws {
        let managed = try OperatedCluster.managed(["hq", "shop1"])
        let refusal = try managed.refusal(on: 1) { try LeaseOperations(view: $0).revoke(LeaseRequest(node: "hq")) }
        #expect(refusal.message.hasPrefix("only the admin"))
        let leaving = try managed.refusal { try LeaseOperations(view: $0).carryOut(.leave, LeaseRequest()) }
        #expect(leaving.message.hasPrefix("this is the admin"))
    }
}
