import Access
import ControlAPI
import Gossip
import LeaseLedger
import Simulation
import Testing

@testable import Agent

@Suite struct ContainerRuleTests {
    private let cluster: OperatedCluster

    init() throws {
        cluster = try OperatedCluster.managed(["hq", "shop1", "shop2"])
        try cluster.apply("group shops = shop1 shop2\nallow hq shops icmp")
    }

    private func refusal(_ from: String, _ to: String) throws -> ControlError {
        let request = RuleRequest(from: from, to: to, services: nil, remove: nil, dryRun: nil)
        return try cluster.refusal { try AccessOperations(view: $0).allow(request) }
    }

    @Test func `a rule for a container opens no machine, and its gain names the container`() throws {
        #expect(
            try cluster.allow("shops DB.hq.felt.internal tcp/5432").traffic == ["shop1, shop2 gain tcp/5432 to db.hq"])
        cluster.wait()
        #expect(!cluster.admits(from: 1, to: 0, port: 5432))
        let roster = try cluster.roster(1)
        #expect(roster.rules.last?.to == .container("db", on: .machine(cluster.id(0))))
        #expect(try Roster(encoded: roster.encoded[...]) == roster)
        #expect(
            try cluster.allow("shops db.hq tcp/5432", remove: true).traffic == ["shop1, shop2 lose tcp/5432 to db.hq"])
    }

    @Test func `a container cannot be the sender`() throws {
        #expect(try refusal("db.hq", "shops").code == .badRequest)
        #expect(try cluster.refusal(ofFile: "allow db.hq shops any").code == .badRequest)
        #expect(try refusal("shops", "db.nowhere").code == .notFound)
    }

    @Test func `a machine that calls itself like a container gets none of its rules`() throws {
        try cluster.rename(2, to: "db.hq")
        cluster.wait()
        #expect(try cluster.refusal(ofFile: "allow shop1 db.hq any", force: true).code == .conflict)
        try cluster.allow("shop1 db.hq tcp/1")
        #expect(try cluster.roster().rules.last?.to == .machine(cluster.id(2)))
        try cluster.allow("shop1 db.\(cluster.id(0)) tcp/2")
        #expect(try refusal("shop1", "db.hq").message.contains(cluster.id(2).short))
        #expect(try !cluster.apply(cluster.export()).changed)
        try cluster.remove(cluster.id(2).short)
        let refusal = try cluster.refusal(ofFile: "allow shop1 db.hq any", force: true)
        #expect(refusal.code == .conflict && refusal.lines.joined().contains("db.\(cluster.id(0)) for the container"))
    }

    @Test func `a wider rule that still stands is named`() throws {
        try cluster.allow("shops hq tcp/5432")
        #expect(try cluster.allow("shops db.hq tcp/5432").notes.joined().contains("`allow shops hq tcp/5432`"))
    }

    @Test func `the rule passes to a successor, and goes with a removal`() throws {
        try cluster.allow("hq till.shop1 tcp/1")
        cluster.switchOff(1)
        let successor = try cluster.join("spare", with: nil)
        try cluster.approve(successor) { ($0.replace, $0.force) = ("shop1", true) }
        cluster.wait(15)
        #expect(try cluster.roster().rules.last?.to == .container("till", on: .machine(cluster.id(successor))))
        try cluster.remove("spare")
        #expect(try cluster.roster().rules.count == 1)
    }
}
