import Addressing
import Testing

@testable import Dataplane

/// Where Felt's rules stand among the owner's. `OwnersFirewallTests` sends real packets through them.
@Suite struct OwnerRulesTests {
    private static let docker = [
        "FORWARD -j DOCKER-USER", "FORWARD -j DOCKER-FORWARD", "DOCKER-FORWARD ! -i docker0 -o docker0 -j DROP",
        "DOCKER-USER -j RETURN",
    ]
    private static let ban = "FORWARD -s 192.168.50.9/32 -j REJECT --reject-with icmp-port-unreachable"

    private func tables(_ rules: [String], policy: String = "DROP", table: String = "filter") -> IPTables {
        let base = table == "raw" ? "PREROUTING" : "FORWARD"
        let chains = Set(rules.map { String($0.prefix { $0 != " " }) }).subtracting([base])
        let lines =
            ["*\(table)", ":\(base) \(policy) [0:0]"] + chains.map { ":\($0) - [0:0]" } + rules.map { "-A \($0)" }
        return IPTables(saved: (lines + ["COMMIT"]).joined(separator: "\n"))
    }

    private func wanted(_ tables: IPTables, members: () -> [AnyIPAddress] = { [] }) throws -> IPTables.Wanted {
        let rules = RuntimeRules(network: try block("10.244.0.0/16"), devices: ["flannel.1"], underlay: "eth0")
        return rules.forwarding(tables, nil, Interfaces(), members: members)
    }

    /// Where the packets from the tunnel meet Felt's rules, and whether they are accepted at once.
    private func places(_ tables: IPTables) throws -> [String] {
        try wanted(tables).rules.filter { $0.rule.value(of: "-i") == "flannel.1" }.map {
            "\($0.rule.chain) \($0.positions.lowerBound) \($0.rule.target == "ACCEPT" ? "accept" : "sort")"
        }
    }

    /// The owner's refusals that Felt has copied.
    private func copied(_ tables: IPTables) throws -> Set<String> {
        let script = tables.script(for: try wanted(tables)) ?? ""
        let rules = script.split(separator: "\n").filter { $0.hasPrefix("-A felt-") && $0.hasSuffix("-j DROP") }
        return Set(rules.map { $0.split(separator: " ").dropFirst(2).joined(separator: " ") })
    }

    @Test(
        arguments: [
            ([], ["FORWARD 0 accept"]),
            (docker, ["FORWARD 1 accept", "DOCKER-USER 0 accept"]),
            (["DOCKER-USER -p tcp -j DROP"] + docker, ["FORWARD 1 accept", "DOCKER-USER 1 accept"]),
            (docker + [ban], ["FORWARD 1 sort", "FORWARD 1 sort"]),
            ([ban] + docker, ["FORWARD 0 sort", "FORWARD 2 accept"]),
            ([ban], ["FORWARD 0 sort", "FORWARD 1 accept"]),
            ([ban, "FORWARD -j LOG", "FORWARD -j DROP"], ["FORWARD 0 sort", "FORWARD 1 accept"]),
            (["FORWARD -i flannel.1 -p tcp -j DROP"], ["FORWARD 1 accept"]),
            (["FORWARD -j mine", "mine -j LOG", "mine -j REJECT"], ["FORWARD 0 accept"]),
            (["FORWARD -j bans", "bans -j RETURN"], ["FORWARD 1 accept"]),
            (["FORWARD -j DROP", "FORWARD -p tcp -j ACCEPT"], ["FORWARD 0 accept"]),
            (["FORWARD -s 192.168.50.9/32 -j mine", "mine -j DROP"], ["FORWARD 0 sort", "FORWARD 1 accept"]),
        ] as [([String], [String])])
    func `members are accepted early, and others after the owner's decisions`(rules: [String], expected: [String])
        throws
    {
        #expect(try places(tables(rules)) == expected)
    }

    @Test func `the rules that ufw comes with end no policy, and its reload moves nothing`() throws {
        let calls = ["before", "after-logging", "reject"].map { "FORWARD -j ufw-\($0)-forward" }
        let loaded = [
            "ufw-before-forward -p icmp -j ACCEPT", "ufw-after-logging-forward -j LOG", "ufw-reject-forward -j REJECT",
        ]
        let flushed = ["before", "after-logging", "reject"].map { "ufw-\($0)-forward -j RETURN" }
        #expect(try places(tables(["FORWARD -j REJECT"] + calls + loaded)).last?.hasPrefix("FORWARD 0") == true)
        #expect(try places(tables(calls + loaded)) == ["FORWARD 1 accept"])
        #expect(try places(tables(calls + flushed, policy: "ACCEPT")) == ["FORWARD 1 accept"])
    }

    @Test func `a chain that accepts by default gets only what keeps the overlay whole`() throws {
        #expect(try places(tables(["FORWARD -i flannel.1 -p tcp -j DROP"], policy: "ACCEPT")) == [])
        #expect(try places(tables([Self.ban], policy: "ACCEPT")) == ["FORWARD 0 sort"])
    }

    @Test(
        arguments: [
            ("-i flannel.1", true), ("-o flan+", true), ("-d 10.244.7.3/32 -p tcp", true), ("-s 10.244.0.0/16", true),
            ("-m iprange --dst-range 10.244.1.1-10.244.1.9", true), ("-m conntrack --ctorigdst 10.244.7.250", true),
            ("-s 10.0.0.0/8", false), ("! -i flannel.1", false), ("! -s 10.244.7.0/24", false), ("-i +", false),
            ("-m iprange --dst-range 10.244.1.1-10.245.0.0", false), ("-o cni0", false),
            (#"-p tcp -m comment --comment "not -i flannel.1 \" -s 10.244.0.0/16 ""#, false),
        ])
    func `a rule counts between members if it names a tunnel or a part of the network`(condition: String, wins: Bool)
        throws
    {
        let tables = tables([Self.ban, "FORWARD \(condition) -j DROP"])
        #expect(try copied(tables) == (wins ? ["\(condition) -j DROP"] : []))
    }

    @Test func `the owner's chain within a runtime's is the owner's`() throws {
        let rules = [
            "FORWARD -j CNI-FORWARD", "CNI-FORWARD -j CNI-ADMIN", "CNI-FORWARD -d 10.244.7.2/32 -j DROP",
            "CNI-ADMIN -d 10.244.7.3/32 -j DROP",
        ]
        #expect(try copied(tables(rules)) == ["-d 10.244.7.3/32 -j DROP"])
    }

    @Test func `a rule behind a runtime's accept rule stays behind it in the copy`() throws {
        let (accept, drop) = ("-s 10.244.7.0/24 -j ACCEPT", "-s 10.244.7.2/32 -j DROP")
        let tables = tables(["FORWARD -j NETAVARK_FORWARD", "NETAVARK_FORWARD \(accept)", "FORWARD \(drop)"])
        let chains = try wanted(tables).chains["filter", default: [:]]
        let accepting = try #require(chains.first { $0.value.last?.hasSuffix(accept) == true }?.key)
        let copy = try #require(chains.values.first { $0.last?.hasSuffix(drop) == true })
        #expect(copy.dropLast().last?.hasSuffix("-j \(accepting)") == true)
    }

    @Test func `a packet that a runtime accepts above DOCKER-USER does not pass that chain in the copy`() throws {
        let accept = "-s 10.244.7.0/24 -j ACCEPT"
        let above = ["FORWARD -j NETAVARK_FORWARD", "NETAVARK_FORWARD \(accept)", "DOCKER-USER -p tcp -j DROP"]
        let chains = try wanted(tables(above + Self.docker)).chains["filter", default: [:]]
        let accepting = try #require(chains.first { $0.value.last?.hasSuffix(accept) == true }?.key)
        let copy = try #require(chains.values.first { $0.last?.hasSuffix("-j DOCKER-USER") == true })
        #expect(copy.dropLast().last?.hasSuffix("-j \(accepting)") == true)
    }

    @Test func `in the raw table Docker's drops are skipped, and the owner's are not`() throws {
        let rules = ["PREROUTING -d 10.244.7.2/32 ! -i br-1 -j DROP", "PREROUTING -d 10.244.7.3/32 -j DROP"]
        #expect(try copied(tables(rules, policy: "ACCEPT", table: "raw")) == ["-d 10.244.7.3/32 -j DROP"])
    }

    @Test(arguments: ["DOCKER-BLOCK", "KUBE-MINE", "CNI-BANS"])
    func `a chain is the owner's although its name begins like a runtime's`(chain: String) throws {
        let rules = ["FORWARD -j \(chain)", "\(chain) -s 192.168.50.9/32 -j DROP"]
        #expect(try places(tables(rules)) == ["FORWARD 0 sort", "FORWARD 1 accept"])
    }

    @Test func `the members' addresses are asked for only if a rule treats them otherwise than strangers`() throws {
        var questions = 0
        for rules in [Self.docker, ["FORWARD -j REJECT"], [Self.ban]] {
            _ = try wanted(tables(rules)) {
                questions += 1
                return []
            }
            #expect(questions == (rules == [Self.ban] ? 1 : 0))
        }
    }

    @Test func `Felt's rules stay behind those of a program that insists on the first place`() throws {
        let ours = try wanted(tables([])).rules.map(\.rule.text)
        let calico = tables(["FORWARD -j cali-FORWARD"] + ours + ["cali-FORWARD -j DROP"])
        #expect(calico.script(for: try wanted(calico)) == nil)
        let banned = tables([Self.ban] + ours)
        #expect(banned.script(for: try wanted(banned)) != nil)
    }

    @Test(arguments: [[], [ban], ["FORWARD -j cali-FORWARD", "cali-FORWARD -p sctp -j DROP"]])
    func `Felt's rules may stay above the rule that Calico keeps last`(first: [String]) throws {
        let last = "FORWARD -m comment --comment \"cali:last\" -m mark --mark 0x10000/0x10000 -j ACCEPT"
        let position = first.count { $0.hasPrefix("FORWARD") }
        let rules = try wanted(tables(first + [last])).rules
        #expect(!rules.isEmpty)
        #expect(rules.allSatisfy { $0.positions.lowerBound <= position })
    }

    @Test func `chains that call each other many times are copied once`() throws {
        let calls = (0..<30).flatMap { ["c\($0) -p tcp -j c\($0 + 1)", "c\($0) -p udp -j c\($0 + 1)"] }
        let tables = tables([Self.ban, "FORWARD -j c0"] + calls + ["c30 -i flannel.1 -j DROP"])
        #expect(try wanted(tables).chains["filter", default: [:]].count < 100)
        #expect(try copied(tables) == ["-i flannel.1 -j DROP"])
    }

    @Test func `a line break in a comment does not end the rule`() throws {
        let tables = tables([Self.ban, "FORWARD -i flannel.1 -m comment --comment \"one\n-A two\" -j DROP"])
        #expect(try copied(tables) == [#"-i flannel.1 -m comment --comment "one -A two" -j DROP"#])
    }
}
