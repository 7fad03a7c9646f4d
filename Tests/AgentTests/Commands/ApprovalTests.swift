import Access
import ControlAPI
import Gossip
import LeaseLedger
import Simulation
import Testing

@testable import Agent
@testable import Node

/// The invitation for images.
@Suite struct ApprovalTests {
    private let cluster: OperatedCluster
    private let line: [UInt8]

    init() throws {
        cluster = try OperatedCluster.managed(["hq", "shop1", "shop2"])
        var request = InvitationRequest(groups: ["shops"])
        request.needsApproval = true
        line = try cluster.invite(request)
    }

    private func waiting(_ index: Int, on admin: Int = 0) throws -> AccessInfo.Machine? {
        try cluster.view(admin).accessInfo.machines.first { $0.nodeID.rawValue == "\(cluster.id(index))" }
    }

    @Test func `a card waits with its groups, and gets no key before its approval`() throws {
        let card = try cluster.join("shop3", with: line)
        #expect(try waiting(card)?.state == .pending)
        #expect(try waiting(card)?.groups == ["shops"])
        #expect(try cluster.view(card).gossip.access?.keys == [])
        #expect(try cluster.view(card).accessStatus?.approval == "leasectl node approve \(cluster.id(card))")
        try cluster.approve(card)
        cluster.wait(15)
        #expect(cluster.subnet(card) != nil)
        #expect(try cluster.roster(1).machines[cluster.id(card)]?.groups == ["shops"])
    }

    @Test func `the line outlives the removal of a card and a recovery, and only a cancellation ends it`() throws {
        let first = try cluster.join("shop3", with: line)
        try cluster.approve(first)
        cluster.wait(15)
        try cluster.remove("shop3")
        try cluster.recover(on: 1)
        cluster.wait(15)
        let second = try cluster.join("shop4", with: line)
        #expect(try waiting(second, on: 1)?.knock?.reason == "needs-approval")
        let choice = InvitationChoice(
            id: try #require(try cluster.view(1).accessInfo.invitations.first).id, dryRun: nil)
        _ = try cluster.run(on: 1) { try AccessOperations(view: $0).cancel(choice) }
        cluster.wait(15)
        #expect(try waiting(cluster.join("shop5", with: line), on: 1)?.knock?.reason == "cancelled")
    }

    @Test func `an approval notes a name that another machine has`() throws {
        let result = try cluster.approve(cluster.join("shop1", with: line))
        #expect(result.notes.contains { $0.contains(cluster.id(1).short) && $0.contains("too") })
    }

    @Test func `a limit beside the flag is refused`() throws {
        var request = InvitationRequest(uses: 2)
        request.needsApproval = true
        let refusal = try cluster.refusal { [request, line] in
            try AccessOperations(view: $0).invite(request, seed: line)
        }
        #expect(refusal.code == .badRequest)
    }
}
