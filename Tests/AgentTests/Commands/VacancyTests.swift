import Access
import Addressing
import ControlAPI
import Gossip
import Health
import Keys
import LeaseLedger
import Simulation
import Testing

@testable import Agent
@testable import Node

/// `invite --replace`.
@Suite struct VacancyTests {
    private let cluster: OperatedCluster
    private let subnet: IPv4Block
    private let file = """
        group shops = shop1 shop2

        allow shops hq tcp/5432
        allow hq web.shop2 tcp/80

        """

    init() throws {
        cluster = try OperatedCluster.managed(["hq", "shop1", "shop2"])
        try cluster.apply(file, force: true)
        subnet = try #require(cluster.subnet(2))
        cluster.switchOff(2)
    }

    private func request(_ word: String, _ edit: (inout InvitationRequest) -> Void = { _ in }) -> InvitationRequest {
        var request = InvitationRequest()
        request.replace = word
        edit(&request)
        return request
    }

    /// - Returns: the seed of the printed token.
    @discardableResult
    private func replace(_ word: String = "shop2", _ edit: (inout InvitationRequest) -> Void = { _ in }) throws
        -> [UInt8]
    {
        let random = try cluster.invite(request(word, edit))
        cluster.wait(1)
        return Array(random.dropLast(JoinToken.replacementMark.count)) + JoinToken.replacementMark
    }

    private func refusal(_ word: String, _ edit: (inout InvitationRequest) -> Void = { _ in }) throws -> ControlError {
        try cluster.refusal { [request = request(word, edit)] in
            try AccessOperations(view: $0).invite(request, seed: ModelCryptography.seed(1))
        }
    }

    private func reason(against index: Int, on admin: Int = 0) throws -> String? {
        try cluster.view(admin).accessInfo.machines.first { $0.nodeID.rawValue == "\(cluster.id(index))" }?.knock?
            .reason
    }

    private func expectInPlace(_ index: Int, sourceLocation: SourceLocation = #_sourceLocation) throws {
        let (roster, node) = (try cluster.roster(1), cluster.id(index))
        #expect(cluster.subnet(index) == subnet, sourceLocation: sourceLocation)
        #expect(roster.machines[node]?.groups == ["shops"], sourceLocation: sourceLocation)
        #expect(roster.rules.count { $0.names(node) } == 1, sourceLocation: sourceLocation)
        #expect(roster.machines.count == 3, sourceLocation: sourceLocation)
        #expect(try !cluster.apply(file).changed, sourceLocation: sourceLocation)
    }

    @Test func `the old machine is shut out at once, and its place waits with its rules`() throws {
        let keys = try cluster.roster().keyDigests
        try replace()
        let roster = try cluster.roster(1)
        #expect(roster.hasRemoved(cluster.id(2)))
        #expect(roster.keyDigests != keys)
        #expect(try !cluster.apply(file).changed)
        let info = try cluster.view().accessInfo
        #expect(info.machines.first { $0.state == .vacant }?.subnet == subnet)
        #expect(info.invitations.map(\.replaces) == ["shop2"])
        #expect(info.machines(behind: roster.version).isEmpty)
        cluster.start(2)
        #expect(try reason(against: 2) == "removed")
    }

    @Test(arguments: ["shop2", "raspberrypi"])
    func `the successor claims the old subnet first, under any name, and the key stays`(name: String) throws {
        let seed = try replace()
        let keys = try cluster.roster().keyDigests
        let new = try cluster.join(name, with: seed, waits: false)
        cluster.simulation.run(for: .seconds(30)) { $0.nodes[new].claim != nil }
        #expect(cluster.subnet(new) == subnet)
        cluster.wait(15)
        try expectInPlace(new)
        #expect(try cluster.roster().keyDigests == keys)
    }

    @Test func `of two machines with the line, only one joins`() throws {
        let seed = try replace()
        let both = try ["shop2", "shop2"].map { try cluster.join($0, with: seed, waits: false) }
        cluster.wait(60)
        let joined = try both.filter { try cluster.view($0).gossip.access?.keys != [] }
        try #require(joined.count == 1)
        try expectInPlace(joined[0])
        #expect(try both.compactMap { try reason(against: $0) } == ["spent"])
    }

    @Test func `the successor waits while the admin is off`() throws {
        let seed = try replace()
        cluster.switchOff(0)
        let new = try cluster.join("shop2", with: seed)
        #expect(try cluster.view(new).gossip.access?.keys == [])
        cluster.start(0)
        cluster.wait(40)
        try expectInPlace(new)
    }

    @Test func `a machine that was reinstalled while the admin was off gets the place under its new identity`() throws {
        let seed = try replace()
        cluster.switchOff(0)
        cluster.switchOff(try cluster.join("shop2", with: seed))
        let new = try cluster.join("shop2", with: seed)
        cluster.start(0)
        cluster.wait(40)
        try expectInPlace(new)
    }

    @Test func `a thief does not choose the successor's name`() throws {
        cluster.start(2)
        try cluster.rename(2, to: "x")
        try replace { $0.force = true }
        #expect(try cluster.view().accessInfo.invitations.map(\.replaces) == ["shop2"])
    }

    @Test func `a restarted admin without another member lets the successor in`() throws {
        try cluster.remove("shop1")
        let seed = try replace()
        cluster.simulation.stop(0)
        cluster.start(0)
        let new = try cluster.join("shop2", with: seed)
        cluster.wait(40)
        #expect(cluster.subnet(new) == subnet)
    }

    @Test func `a repetition never removes the successor, but its ID does`() throws {
        let new = try cluster.join("shop2", with: replace())
        cluster.wait(15)
        for word in ["shop2", cluster.id(2).short] {
            let message = try refusal(word) { $0.force = true }.message
            #expect(message.hasSuffix("leasectl invite --replace \(cluster.id(new).short)"))
        }
        cluster.switchOff(new)
        let third = try cluster.join("shop2", with: replace(cluster.id(new).short))
        cluster.wait(15)
        try expectInPlace(third)
    }

    enum End: CaseIterable { case repetition, cancellation, expiry, recovery, removal }

    @Test(arguments: End.allCases) func `an ended line admits nobody, and the command gives a new one`(end: End) throws
    {
        let first = try replace { $0.expires = end == .expiry ? "10s" : nil }
        let info = try cluster.view().accessInfo
        switch end {
        case .repetition: try replace()
        case .cancellation:
            let choice = InvitationChoice(id: try #require(info.invitations.first).id, dryRun: nil)
            try cluster.run { try AccessOperations(view: $0).cancel(choice) }
        case .expiry: cluster.wait(30)
        case .recovery: try cluster.recover(on: 0)
        case .removal: try cluster.remove(try #require(info.machines.first { $0.state == .vacant }).nodeID.short)
        }
        cluster.wait()
        let fleet = Fleet(status: nil, leases: [], members: [], access: try cluster.view().accessInfo)
        #expect(fleet.forgotten.contains { $0.state == .vacant } == ![.repetition, .removal].contains(end))
        let late = try cluster.join("shop2", with: first)
        cluster.wait(15)
        #expect(try reason(against: late) == (end == .expiry ? "expired" : "cancelled"))
        cluster.switchOff(late)
        let new = try cluster.join("shop2", with: replace())
        cluster.wait(15)
        try expectInPlace(new)
    }

    @Test func `the approval of a machine whose line has expired gives it the place`() throws {
        let seed = try replace { $0.expires = "10s" }
        cluster.wait(30)
        let new = try cluster.join("shop2", with: seed)
        try cluster.approve(new)
        cluster.wait(20)
        try expectInPlace(new)
    }

    @Test func `after a removal, the refusal of the file names the command, which restores the place`() throws {
        try cluster.remove("shop2")
        let advice = "`leasectl invite --replace \(cluster.id(2).short)`"
        #expect(try cluster.refusal(ofFile: file).lines.allSatisfy { $0.contains(advice) })
        let new = try cluster.join("shop2", with: replace(cluster.id(2).short))
        cluster.wait(15)
        try expectInPlace(new)
    }

    @Test func `a namesake with an ordinary invitation gets nothing, and the refusal names the approval`() throws {
        try cluster.remove("shop2")
        let new = try cluster.join("shop2", with: cluster.invite())
        let advice = "`leasectl node approve \(cluster.id(new)) --replace \(cluster.id(2).short)`"
        #expect(try cluster.refusal(ofFile: file).lines.allSatisfy { $0.contains(advice) })
        try cluster.approve(new) { [old = cluster.id(2).short] in $0.replace = old }
        cluster.wait(30)
        try expectInPlace(new)
    }

    @Test func `taking the removal back returns the place, and ends the line`() throws {
        let seed = try replace()
        try cluster.approve(2) { $0.undoRemoval = true }
        cluster.start(2)
        cluster.wait(15)
        try expectInPlace(2)
        #expect(try reason(against: cluster.join("shop2", with: seed)) == "cancelled")
    }

    @Test func `the file still applies after many later removals`() throws {
        let new = try cluster.join("shop2", with: replace())
        for number in 1...40 { try cluster.remove("\(NodeID(bits: UInt128(number)))") }
        try expectInPlace(new)
    }

    @Test func `a live machine needs --force, and the admin is refused`() throws {
        #expect(try refusal("shop1").message.contains("--force"))
        #expect(try refusal("hq") { $0.force = true }.message.contains("access recover"))
        #expect(try refusal("shop9").code == .notFound)
        #expect(try refusal(String(repeating: "a", count: 32)).code == .notFound)
        #expect(try refusal("shop2") { $0.groups = ["ops"] }.code == .badRequest)
        try replace("shop1") { $0.force = true }
        #expect(try cluster.roster().hasRemoved(cluster.id(1)))
    }

    @Test func `the summary of removed rules names the senders and the receivers`() throws {
        let more =
            "allow shop1 db.hq any\nallow shop2 mail.hq tcp/25\nallow hq till.shop1 udp/9\nallow shop1 shop2 icmp\n"
        try cluster.apply(file + more, force: true)
        let result = try cluster.apply(file, force: true)
        #expect(
            result.briefEffects?.first
                == "hq, shop1, shop2 lose some traffic to db.hq, mail.hq, shop2, till.shop1, web.shop2")
    }

    @Test func `many losses are summed up in one line`() throws {
        try cluster.allow("all all")
        let result = try cluster.apply(file, force: true)
        #expect(result.traffic?.count ?? 0 > 3)
        let summary = "hq, shop1, shop2 lose all traffic that no rule allows"
        #expect(result.briefEffects == [summary, "`allow all all` is removed"])
    }
}
