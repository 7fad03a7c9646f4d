import Access
import Addressing
import ControlAPI
import Gossip
import LeaseLedger
import Names
import Simulation
import TestSeed
import Testing

@testable import Agent
@testable import Node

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

    @Test func `a loss of traffic to a machine excepts the containers that keep some of it`() throws {
        try cluster.apply("group shops = shop1 shop2\nallow shops hq any\n", force: true)
        let narrowed = try cluster.apply("group shops = shop1 shop2\nallow shops db.hq tcp/5432\n", force: true)
        #expect(
            narrowed.traffic == [
                "shop1, shop2 lose all traffic to hq (except db.hq)",
                "shop1, shop2 lose all traffic but tcp/5432 to db.hq",
            ])
        try cluster.allow("shops hq tcp/22")
        #expect(try cluster.allow("shops hq tcp/22", remove: true).traffic == ["shop1, shop2 lose tcp/22 to db.hq, hq"])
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

    /// Gives a machine a container for each line of names.
    /// - Returns: their addresses.
    @discardableResult private func publish(_ lines: [String], on index: Int = 0, isStale: Bool = false) throws
        -> [String]
    {
        let subnet = try #require(cluster.subnet(index))
        let addresses = lines.indices.map { "\("\(subnet.base)".dropLast())\($0 + 2)" }
        let text = zip(addresses, lines).map { "\($0) \($1)\n" }.joined()
        let names = NameList(sources: ["docker": text], stale: isStale ? ["docker"] : [], in: [AnyIPBlock(subnet)])
        let list = SignedDocument(
            DocumentID(.names, author: cluster.id(index)), generation: 1, counter: 1, body: names.encoded,
            sign: { _ in [] })
        var directory = NameDirectory(own: cluster.id(0))
        _ = directory.update(
            [
                cluster.id(index): .init(list: list, name: "any", subnets: [AnyIPBlock(subnet)], isLive: true)
            ], at: .zero)
        cluster.readings.directory = directory
        return addresses
    }

    @Test func `an expectation and trace agree for containers with several names`() throws {
        var random = SplitMix64(seed: testSeed)
        let labels = ["pg", "blog-pg", "shop-pg", "web"]
        for _ in 0..<12 {
            let containers = (0..<3).map { _ in labels.shuffled(using: &random).prefix(2) }
            let addresses = try publish(containers.map { $0.joined(separator: " ") })
            let opened = labels.shuffled(using: &random).prefix(Int.random(in: 1...2, using: &random))
            let file = opened.map { "allow shops \($0).hq tcp/5432\n" }.joined()
            try cluster.apply(file)
            cluster.wait()
            let traced = try cluster.view(1).containerVerdicts(in: nil)
            for label in Set(containers.joined()) {
                let open = zip(addresses, containers).filter { $1.contains(label) }.map { traced[$0.0] != nil }
                func holds(_ word: String) -> Bool {
                    (try? cluster.apply(file + "expect \(word) shops \(label).hq tcp/5432")) != nil
                }
                #expect(holds("allow") == !open.contains(false), "\(label) in \(containers), \(opened)")
                #expect(holds("deny") == !open.contains(true), "\(label) in \(containers), \(opened)")
            }
        }
    }

    @Test func `an expectation says what it cannot show`() throws {
        func notes(_ lines: String) throws -> String { try cluster.apply(lines).notes.joined() }
        let file = "allow shops hq tcp/8080\nexpect deny shops db.hq tcp/5432\n"
        #expect(try notes(file).contains("this machine knows no containers' names"))
        try publish(["db"])
        #expect(try notes(file).contains("line 2: `allow shops hq tcp/8080` opens the machine's own address"))
        #expect(try notes(file.replacing("db.", with: "bd.")).contains("no container or device is called bd.hq"))
        #expect(try notes(file.replacing("tcp/8080", with: "icmp")) == "")
    }

    @Test func `trace denies a container whose watcher has ended, and says why`() throws {
        try cluster.allow("shops db.hq tcp/5432")
        cluster.wait()
        let address = try publish(["db"], isStale: true)[0]
        let verdict = try #require(try cluster.view(1).containerVerdicts(in: nil)[address])
        #expect(verdict.rules == [])
        #expect(verdict.words.contains("felt-names does not run"))
    }

    @Test func `a container on a reinstalled machine is refused with the reason`() throws {
        try cluster.remove("shop2")
        let newcomer = try cluster.join("shop2", with: cluster.invite())
        try publish(["cache"], on: newcomer)
        let refusal = try cluster.refusal(ofFile: "allow hq cache.shop2 any")
        #expect(refusal.code == .conflict)
        #expect(refusal.lines.joined().contains("a removed machine was called \"shop2\""))
    }

    /// Publishes the admin's next version as 0.3 writes it: without the edits that name containers.
    private func signAsEarlierRelease(_ change: (inout Roster) -> Void) throws {
        var roster = try cluster.roster()
        roster.version += 1
        roster.edits.removeAll { edit in
            switch edit.change {
            case .allow(let rule), .disallow(let rule): rule.to.container != nil
            default: false
            }
        }
        change(&roster)
        let admin = cluster.simulation.nodes[0]
        let signed = SignedRoster(roster, ModelCryptography(admin.identity), sign: admin.identity.sign)
        let edition = Edition(signed, keys: try #require(admin.gossip?.access?.keys))
        cluster.simulation.give(.access(.propose(edition)), to: 0)
        cluster.wait(15)
    }

    @Test func `members follow an admin that has gone back to 0.3`() throws {
        try cluster.allow("shops db.hq tcp/5432")
        try cluster.allow("shops web.hq tcp/80")
        try cluster.allow("shops web.hq tcp/80", remove: true)
        cluster.wait()
        try signAsEarlierRelease { $0.machines[cluster.id(2)]?.groups = [] }
        #expect(try cluster.roster(1) == cluster.roster())
        #expect(try cluster.view(1).accessStatus?.refusedVersion == nil)
    }

    @Test func `a member refuses a version that reopens a container, and says so until the admin has caught up`() throws
    {
        try cluster.allow("shops db.hq tcp/5432")
        let open = try cluster.roster().rules
        try cluster.allow("shops db.hq tcp/5432", remove: true)
        cluster.wait()
        try signAsEarlierRelease { $0.rules = open }
        #expect(try cluster.roster(1).rules != open)
        #expect(try cluster.view(1).accessStatus?.refusedVersion == cluster.roster().version)
        cluster.simulation.stop(0)
        cluster.start(0)
        cluster.wait(30)
        #expect(try cluster.roster().rules != open)
        #expect(try cluster.roster(1) == cluster.roster())
        #expect(try cluster.view(1).accessStatus?.refusedVersion == nil)
    }

    @Test func `a member that has not yet confirmed access enable holds up no rule for a container`() throws {
        let cluster = try OperatedCluster(["home", "vps"])
        cluster.simulation.kill(1, power: false)
        let request = RecoveryRequest(recoveryCode: nil, dryRun: nil)
        try cluster.run { [code = cluster.code] in try AccessOperations(view: $0).enable(request, generated: code) }
        try #require(try cluster.view().gossip.ledger?.table[cluster.id(1)]?.record.access?.stamp == nil)

        #expect(try cluster.apply("allow vps site.home tcp/80\nallow home vps any").changed)
        #expect(try cluster.allow("vps blog.home tcp/80").changed)
        cluster.start(1)
        #expect(try cluster.roster(1) == cluster.roster())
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
        try cluster.approve(successor) {
            $0.replace = "shop1"
            $0.force = true
        }
        cluster.wait(15)
        #expect(try cluster.roster().rules.last?.to == .container("till", on: .machine(cluster.id(successor))))
        try cluster.remove("spare")
        #expect(try cluster.roster().rules.count == 1)
    }
}
