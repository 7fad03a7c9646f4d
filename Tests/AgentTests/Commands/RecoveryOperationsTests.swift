import ControlAPI
import LeaseLedger
import Testing

@testable import Agent
@testable import Node
@testable import Settings

@Suite struct RecoveryOperationsTests {
    private let cluster: OperatedCluster

    init() throws { cluster = try OperatedCluster.managed(["hq", "shop1", "shop2", "shop3"]) }

    @Test func `a member becomes the admin only with the right code`() throws {
        let wrong = RecoveryRequest(recoveryCode: RecoveryCode().text, dryRun: nil)
        #expect(try cluster.refusal(on: 1) { try RecoveryOperations(view: $0).recover(wrong) }.code == .conflict)
        try cluster.recover(on: 1)
        #expect(try cluster.roster(2).admin == cluster.id(1))
        #expect(try cluster.roster(2).machines.count == 4)
    }

    @Test func `a fresh machine fetches the roster, and takes the lost admin's place`() throws {
        let subnet = cluster.subnet(0)
        try cluster.allow("shop1 hq tcp/5432")
        cluster.switchOff(0)
        let fresh = try cluster.join("hq", with: nil)
        try cluster.recover(on: fresh)
        cluster.wait(20)
        let roster = try cluster.roster(1)
        #expect(roster.admin == cluster.id(fresh))
        #expect(roster.hasRemoved(cluster.id(0)))
        #expect(roster.rules.last?.to == .machine(cluster.id(fresh)))
        #expect(cluster.subnet(fresh) == subnet)
    }

    @Test func `a fresh machine names the shop that has joined since the admin died, and the admin's guests`() throws {
        let seed = try cluster.invite()
        cluster.switchOff(0)
        let late = try cluster.join("shop4", with: seed)
        #expect(cluster.subnet(late) != nil)
        let fresh = try cluster.join("hq", with: nil)
        for isDryRun in [true, false] {
            let effects = try cluster.recover(on: fresh) { $0.dryRun = isDryRun }.effects ?? []
            #expect(effects.contains { $0.contains("shop4") && $0.hasSuffix("node approve \(cluster.id(late))") })
            #expect(effects.contains { $0.contains("clients and devices") })
        }
        #expect(try cluster.roster(fresh).machines[cluster.id(late)] == nil)
    }

    @Test func `a machine that hears only half of the members needs force`() throws {
        cluster.switchOff(3)
        let request = RecoveryRequest(recoveryCode: cluster.code.text, dryRun: nil)
        let refusal = try cluster.refusal(on: 1) { try RecoveryOperations(view: $0).recover(request) }
        #expect(refusal.message.hasPrefix("this node does not hear shop3"))
        #expect(try cluster.recover(on: 1) { $0.force = true }.changed)
    }

    @Test func `a refusal gives this machine's instance only to the commands for this machine`() throws {
        cluster.configuration = try FeltdConfiguration(flags: [.instance: ["shop"]], environment: [:], hostName: "test")
        try cluster.remove("shop3")
        cluster.wait(30)
        let refusal = try #require(#expect(throws: ControlError.self) { try cluster.view(3).checkAdmin() })
        #expect(refusal.message.contains("run on the admin: leasectl node approve"))
        #expect(refusal.message.contains("`leasectl --instance shop access recover --help`"))
        #expect(refusal.namesInstances == true)
    }

    @Test func `a new code replaces the previous one`() throws {
        let new = RecoveryCode().text
        try cluster.recover(on: 1) { $0.newRecoveryCode = new }
        cluster.wait()
        #expect(throws: ControlError.self) { try cluster.recover(on: 2) }
        #expect(try cluster.recover(on: 2) { $0.recoveryCode = new }.changed)
    }
}
