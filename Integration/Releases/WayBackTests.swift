internal import ControlAPI
internal import TestNeeds
import Testing

/// A managed cluster has groups, rules for containers and invitations. Then machines go back to the former release.
@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.formerRelease))
struct WayBackTests {
    private static let rules = """
        group shops = n2 n3
        allow n1 db.n2 icmp
        allow n3 db.n2 icmp
        allow shops n1 udp/\(Mailbox.port)
        expect deny n1 web.n2 any

        """

    private let company: Company
    /// The second container on n2, for which no rule is left.
    private let web: Pod
    /// It has joined by invitation after the file was applied.
    private let invited: Node
    /// Its invitation needs approval.
    private let waiting: Node
    private var admin: Node { company.hq }
    private var db: Pod { company.pods[1] }

    init() async throws {
        company = try await Company()
        let (lab, leasectl) = (company.lab, company.hq.leasectl)
        web = try company.shop.addPod()
        try company.shop.publish("db", host: 2)
        try company.shop.publish("web", host: 3)
        try await lab.enableRoster()
        let apply = try leasectl.run("access", "apply", "-", "--wait", "--timeout", "50s", input: Self.rules)
        try #require(apply.succeeded, "\(apply)")
        try company.command("allow n1 web.n2 icmp", "allow n1 web.n2 icmp --remove")
        invited = try lab.addNode(token: leasectl.changeRoster("invite", "--group", "shops", "--wait").token)
        try await invited.bringUp()
        try invited.addPod()
        try await lab.waitRoster()
        waiting = try lab.addNode(token: leasectl.changeRoster("invite", "--needs-approval", "--wait").token)
        try waiting.start()
        _ = try await company.hq.waitForKnock(of: waiting.name)
    }

    @Test func `members follow an admin that has gone back, and its upgrade undoes nothing`() async throws {
        let (lab, removed) = (company.lab, company.lab.nodes[2])
        try await expectOpen([db], from: removed)
        try await goBack(admin)
        try await expectOpen([db], from: admin)

        try runFormer("node", "remove", "n3", "--force", "--wait", "--timeout", "50")
        try runFormer("allow", "n1", "n4", "icmp", "--wait", "--timeout", "50")
        func expectChanges() async throws {
            try await waitUntil("the new rule holds", admin.pods[0].ping(invited.pods[0], limit: 1)) { $0.succeeded }
            try await expectOpen([db], from: admin)
            try await expectOpen([], from: removed)
            let letter = invited.pods[0].namespace.letter("invited", to: admin.pods[0].address)
            try await company.expect([company.letter(1, 0), letter], closed: [company.letter(2, 0)])
            #expect(try !company.shop.leasectl.run("status", "-o", "json").output.contains("roster-refused"))
            #expect(try !company.shop.leasectl.list().contains { $0.node == waiting.name })
        }
        try await expectChanges()

        admin.program = nil
        try await admin.restart()
        try await lab.waitRoster([admin, company.shop, invited])
        try await expectChanges()
        let export = try admin.leasectl.must("access", "export").output
        #expect(export.contains("db.n2") && !export.contains("web.n2"), "\(export)")
    }

    @Test func `a member that has gone back opens no container, and follows the admin`() async throws {
        try await goBack(company.shop)
        try company.command("allow n4 n2 icmp")
        try await expectOpen([db, web], from: invited)
        #expect(try !admin.pods[0].ping(web, limit: 1).succeeded)

        company.shop.program = nil
        try await company.shop.restart()
        try await expectOpen([db], from: admin)
    }

    private func goBack(_ node: Node) async throws {
        node.program = try Binaries.former("feltd")
        try await node.restart()
        try await company.lab.waitRoster(Array(company.lab.nodes.dropLast()))
    }

    private func runFormer(_ words: String...) throws {
        try Command.mustRun([Binaries.former("leasectl"), "--socket", admin.leasectl.socket] + words)
    }

    /// Waits until the sender's container reaches exactly these of n2's.
    private func expectOpen(_ open: [Pod], from sender: Node) async throws {
        try await waitUntil("\(sender.name) reaches only \(open.map(\.address))") {
            let answering = try [db, web].filter { try sender.pods[0].ping($0, limit: 1).succeeded }.map(\.address)
            return answering == open.map(\.address) ? nil : "\(answering)"
        }
    }
}
