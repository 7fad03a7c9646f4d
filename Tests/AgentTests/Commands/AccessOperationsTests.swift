import ControlAPI
import LeaseLedger
import Testing

@testable import Agent
@testable import Node

@Suite struct AccessOperationsTests {
    private let cluster: OperatedCluster

    init() throws { cluster = try OperatedCluster.managed(["hq", "shop1", "shop2"]) }

    @Test func `an invited machine joins into its groups, and the next one waits for approval`() throws {
        let seed = try cluster.invite(InvitationRequest(groups: ["Shops"]))
        let (first, second) = (try cluster.join("shop3", with: seed), try cluster.join("shop4", with: seed))
        #expect(try cluster.roster().machines[cluster.id(first)]?.groups == ["shops"])
        #expect(try cluster.roster().machines[cluster.id(second)] == nil)
        let byName = MachineRequest(node: "shop4", dryRun: nil)
        #expect(try cluster.refusal { try AccessOperations(view: $0).approve(byName) }.code == .conflict)
        try cluster.approve(second)
        cluster.wait(15)
        #expect(cluster.subnet(second) != nil)
    }

    @Test func `a dry run names the traffic that a rule's removal ends, and has no effect`() throws {
        try cluster.allow("shop1 hq tcp/5432")
        try cluster.allow("all all", remove: true)
        let forecast = try cluster.allow("shop1 hq tcp/5432", remove: true, dryRun: true)
        #expect(forecast.traffic == ["shop1 loses tcp/5432 to hq"])
        #expect(cluster.effects.isEmpty)
    }

    @Test func `a removal names the machines that have not heard of it, and can be taken back`() throws {
        let subnet = cluster.subnet(1)
        cluster.switchOff(2)
        #expect(try cluster.remove("shop1").behind.map(\.node) == ["shop2"])
        #expect(try !cluster.remove("shop1").changed)
        #expect(throws: ControlError.self) { try cluster.approve(1) }
        try cluster.approve(1) { $0.undoRemoval = true }
        cluster.wait(15)
        #expect(try cluster.view().claim(of: cluster.id(1))?.subnet == subnet)
    }

    @Test func `a machine with running containers is removed only with force`() throws {
        try cluster.runContainers(1, on: 1)
        let request = MachineRequest(node: "shop1", dryRun: nil)
        #expect(try cluster.refusal { try AccessOperations(view: $0).remove(request) }.message.contains("--force"))
    }

    @Test func `a member changes nothing, and removes the admin only with the code`() throws {
        let (shop, admin) = (MachineRequest(node: "shop2", dryRun: nil), MachineRequest(node: "hq", dryRun: nil))
        #expect(try cluster.refusal(on: 1) { try AccessOperations(view: $0).remove(shop) }.code == .conflict)
        #expect(try cluster.refusal(on: 1) { try AccessOperations(view: $0).remove(admin) }.code == .needsRecoveryCode)
    }
}
