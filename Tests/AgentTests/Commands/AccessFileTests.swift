import ControlAPI
import Glibc
import Gossip
import LeaseLedger
import Simulation
import Testing

@testable import Agent
@testable import Keys
@testable import Node

extension OperatedCluster {
    @discardableResult func apply(_ text: String, force: Bool = false, on admin: Int = 0) throws -> AccessResult {
        try run(on: admin) { try AccessFileOperations(view: $0).apply(AccessFileRequest(text: text, force: force)) }
    }

    func refusal(ofFile text: String, force: Bool = false) throws -> (code: ControlError.Code, lines: [String]) {
        let error = try refusal {
            try AccessFileOperations(view: $0).apply(AccessFileRequest(text: text, force: force))
        }
        return (error.code, error.details ?? [])
    }

    func export(on index: Int = 0) throws -> String { try AccessFileOperations(view: view(index)).export().text }
}

@Suite struct AccessFileTests {
    private let cluster: OperatedCluster
    private let file = """
        group shops
        group ops = hq mon

        allow ops shops any
        allow shops hq tcp/5432

        """

    init() throws {
        cluster = try OperatedCluster.managed(["hq", "mon"])
        let seed = try cluster.invite(InvitationRequest(groups: ["shops"], uses: 9))
        for name in ["shop1", "shop2"] { try cluster.join(name, with: seed) }
    }

    @Test func `after a reinstallation, both refusals name the approval that passes the rules on`() throws {
        let file = "allow mon hq tcp/80\n"
        try cluster.apply(file, force: true)
        cluster.simulation.give(.ledger(.command(.leave)), to: 1)
        cluster.wait()
        cluster.switchOff(1)
        let new = try cluster.join("mon", with: cluster.invite())
        let advice = "run: leasectl node approve \(cluster.id(new)) --replace \(cluster.id(1))"
        #expect(try cluster.refusal(ofFile: file).lines.joined().contains(advice))
        let request = LeaseRequest(node: "mon", successor: "mon")
        #expect(try cluster.refusal { try LeaseOperations(view: $0).replace(request) }.message.hasSuffix(advice))

        try cluster.approve(new) { $0.replace = "\(cluster.id(1))" }
        cluster.wait()
        #expect(cluster.admits(from: new, to: 0, port: 80))
        #expect(try !cluster.apply(file).changed)
    }

    @Test func `a refusal never suggests giving an absent machine's rules to a machine that took its name`() throws {
        cluster.switchOff(1)
        try cluster.rename(2, to: "mon")
        let lines = try cluster.refusal(ofFile: "allow mon hq tcp/80\n").lines.joined()
        #expect(lines.contains("2 nodes are called"))
        #expect(!lines.contains("approve"))
    }

    @Test func `a file is one version, and neither its order nor its spelling makes another`() throws {
        let version = try cluster.roster().version
        #expect(try cluster.apply(file).version == version + 1)
        cluster.wait()
        #expect(cluster.admits(from: 2, to: 0, port: 5432))
        #expect(!cluster.admits(from: 2, to: 3, port: 5432))
        let other = "\u{FEFF}ALLOW\tShops HQ 5432/tcp # db\r\n\r\nAllow ops shops ANY\r\nGroup ops=mon,hq"
        #expect(try !cluster.apply(other).changed)
        #expect(
            try cluster.export(on: 2)
                == "group ops = hq mon\ngroup shops\n\nallow ops shops any\nallow shops hq tcp/5432\n")
    }

    @Test func `a file is refused at once if its second run would be`() throws {
        try cluster.apply(file)
        let namesake = cluster.id(try cluster.join("shops", with: cluster.invite(InvitationRequest(groups: []))))
        cluster.wait()
        #expect(try !cluster.apply(file).changed)

        let naming = file + "allow mon \(namesake) tcp/22\n"
        let refusal = try cluster.refusal(ofFile: naming, force: true)
        #expect(refusal.code == .conflict)
        #expect(refusal.lines.map { $0.prefix(7) } == ["line 4:", "line 5:"])
        #expect(refusal.lines.allSatisfy { $0.contains("write group:shops for the group") })

        let fixed = naming.replacing("ops shops any", with: "ops group:shops any")
            .replacing("allow shops", with: "allow group:shops")
        #expect(try cluster.apply(fixed).changed)
        #expect(try !cluster.apply(fixed).changed)
    }

    @Test func `a file cannot expect something of a group that it ends`() throws {
        try cluster.apply(file + "group north\nallow north hq any\n")
        let refusal = try cluster.refusal(ofFile: file + "expect deny north hq any\n")
        #expect(refusal.code == .notFound)
        #expect(refusal.lines.first?.contains("declare the group") == true)
    }

    @Test func `all errors are listed with their lines, and the form decides the status`() throws {
        let refusal = try cluster.refusal(
            ofFile: "allow shops hq\nalow a b any\nallow shpos hq any\ngroup ops = shops\n")
        #expect(refusal.code == .badRequest)
        #expect(refusal.lines.map { $0.prefix(7) } == ["line 1:", "line 2:", "line 3:", "line 4:"])
        #expect(refusal.lines[2].contains("did you mean \"shops\""))
        #expect(try cluster.refusal(ofFile: "allow shpos hq any").code == .notFound)
        #expect(try cluster.refusal(ofFile: "# nothing\ngroup ops = hq\n").code == .badRequest)
    }

    @Test func `a token is refused without being quoted`() throws {
        let token = JoinToken(key: ClusterKey(), clusterID: 7, seeds: []).text
        for text in ["allow \(token) hq any", "# \(token)", "\(token.prefix(30))\n\(token.dropFirst(30))"] {
            let refusal = try cluster.refusal(ofFile: file + text)
            #expect(refusal.code == .badRequest)
            #expect(!refusal.lines.joined().contains(token.dropFirst(10).prefix(12)))
        }
    }

    @Test(
        arguments: [
            ("expect allow ops shops tcp/22", nil), ("expect deny shops shops any", nil),
            ("expect deny shops mon any", nil),
            ("expect allow shops hq tcp/5432-5433", "no rule allows all of it"),
            ("expect deny shops hq tcp", "`allow shops hq tcp/5432` allows it"),
            (
                "allow shop1 mon icmp\nallow shop2 mon icmp\nexpect allow shops mon icmp",
                "from a newcomer in shops to mon"
            ),
            ("allow shops till.shops any\nexpect deny shops shops any", "`allow shops till.shops` allows it"),
            ("allow shops db.mon any\nexpect allow shops db.mon tcp/1\nexpect deny shops web.mon any", nil),
            ("allow shops db.mon any\nexpect allow shops mon tcp/1", "no rule allows all of it"),
        ] as [(String, String?)])
    func `an expectation holds for members and newcomers, whatever the flags`(lines: String, failure: String?) throws {
        guard let failure else { return #expect(try cluster.apply(file + lines).changed) }
        let refusal = try cluster.refusal(ofFile: file + lines, force: true)
        #expect(refusal.code == .conflict)
        #expect(refusal.lines.joined().contains(failure))
    }

    @Test func `a file undoes a command only with force, and the first one undoes nothing`() throws {
        try cluster.allow("shop1 shop2 tcp/1")
        try cluster.apply(file)
        try cluster.allow("shop1 mon tcp/22")
        try cluster.allow("shops hq tcp/5432", remove: true)
        let refusal = try cluster.refusal(ofFile: file)
        #expect(refusal.code == .conflict)
        #expect(refusal.lines.count == 2)
        #expect(refusal.lines.joined().contains("`allow shop1 mon tcp/22`"))
        #expect(try cluster.apply(file, force: true).changed)
        #expect(try cluster.apply(file.replacing("5432", with: "5433")).changed)
    }

    @Test func `an apply that changes nothing still protects the commands after it`() throws {
        try cluster.allow("shops hq tcp/22")
        let export = try cluster.export()
        #expect(try !cluster.apply(export).changed)
        let version = try cluster.roster().version
        #expect(try cluster.apply(export).version == version)
        try cluster.allow("shops hq tcp/22", remove: true)
        #expect(try cluster.refusal(ofFile: export).lines.joined().contains("`allow shops hq tcp/22 --remove`"))
    }

    @Test func `a recovery does not hide the commands since the last apply`() throws {
        try cluster.apply(file)
        try cluster.allow("shops hq tcp/5432", remove: true)
        try cluster.recover(on: 0)
        cluster.wait()
        #expect(try cluster.refusal(ofFile: file).lines.joined().contains("`allow shops hq tcp/5432 --remove`"))
    }

    @Test func `a file undoes a join by invitation only with force`() throws {
        let file = file + "allow all hq icmp\n"
        try cluster.apply(file)
        try cluster.join("laptop", with: cluster.invite(InvitationRequest(groups: ["ops"])))
        #expect(try cluster.refusal(ofFile: file).lines.joined().contains("expels laptop from ops"))
        // A file that has named the machine may drop it again.
        #expect(try !cluster.apply(file.replacing("hq mon", with: "hq mon laptop")).changed)
        #expect(try cluster.apply(file).changed)
    }

    @Test func `a group is emptied only with force`() throws {
        let file = file + "allow all hq icmp\n"
        try cluster.apply(file)
        let emptying = file.replacing("= hq mon", with: "=")
        #expect(try cluster.refusal(ofFile: emptying).lines.joined().contains("`group ops =` names no machine"))
        #expect(try cluster.apply(emptying, force: true).changed)
        #expect(try !cluster.apply(emptying).changed)
    }

    @Test func `a stored rule with a whole protocol beside a port shows it, and its export applies`() throws {
        #expect(try cluster.refusal(ofFile: "allow shops hq tcp,udp/53").code == .badRequest)
        let result = try cluster.allow("shops hq tcp udp/53")
        #expect(result.message == "`allow shops hq tcp/1-65535,udp/53` is added")
        #expect(result.notes.contains("it opens every TCP port"))
        #expect(try !cluster.apply(cluster.export()).changed)
    }

    @Test func `a comment needs no blank before it`() throws {
        try cluster.apply(file)
        #expect(try !cluster.apply(file.replacing("tcp/5432", with: "tcp/5432#db")).changed)
    }

    @Test(arguments: [("*", "all"), ("mom", "mon"), ("x", nil), ("warehouse", nil)] as [(String, String?)])
    func `only a near name is offered`(word: String, meant: String?) throws {
        let message = try cluster.refusal(ofFile: "allow \(word) hq any").lines.joined()
        #expect(message.contains("did you mean") == (meant != nil))
        if let meant { #expect(message.contains("did you mean \"\(meant)\"")) }
    }

    @Test func `five times the rules take about five times as long`() throws {
        func cost(_ count: Int) throws -> Int {
            let text = (1...count).map { "allow shops \($0 % 2 == 0 ? "hq" : "mon") tcp/\(2 * $0)\n" }.joined()
            let operations = AccessFileOperations(view: try cluster.view())
            func nanoseconds() -> Int {
                var time = timespec()
                clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time)
                return time.tv_sec * 1_000_000_000 + time.tv_nsec
            }
            let start = nanoseconds()
            _ = try operations.apply(AccessFileRequest(text: text, force: true))
            return nanoseconds() - start
        }
        let (few, many) = (try cost(200), try cost(1_000))
        print("200 rules: \(few / 1_000_000) ms, 1,000 rules: \(many / 1_000_000) ms")
        #expect(many < 10 * few)
    }

    @Test func `a file isolates or expels a machine only with force`() throws {
        try cluster.apply(file)
        #expect(try cluster.refusal(ofFile: "allow shops hq any").lines.joined().contains("connects mon"))
        let expelling = file.replacing("group shops", with: "group shops = shop1") + "allow shop2 hq any"
        #expect(try cluster.refusal(ofFile: expelling).lines.joined().contains("expels shop2 from shops"))
        #expect(try cluster.apply(expelling, force: true).changed)
    }

    @Test func `a newcomer does not get the rules of a removed machine by taking its name`() throws {
        try cluster.apply(file)
        try cluster.remove("mon")
        #expect(try cluster.refusal(ofFile: file).code == .conflict)
        let newcomer = try cluster.join("mon", with: cluster.invite())
        #expect(try cluster.refusal(ofFile: file).lines.joined().contains("\(cluster.id(newcomer))"))
        #expect(try cluster.apply(file.replacing("mon", with: "\(cluster.id(newcomer))")).changed)
        #expect(try !cluster.apply(cluster.export()).changed)
    }

    @Test func `a successor keeps the file valid`() throws {
        try cluster.apply(file)
        cluster.switchOff(1)
        let successor = try cluster.join("mon", with: nil)
        try cluster.approve(successor) {
            $0.replace = "mon"
            $0.force = true
        }
        cluster.wait(15)
        #expect(try !cluster.apply(file).changed)
    }
}
