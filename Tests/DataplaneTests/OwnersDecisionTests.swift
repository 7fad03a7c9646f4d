import Addressing
import LeaseLedger
import NetworkTestSupport
import TestSeed
import Testing

@testable import Dataplane

/// What becomes of packets among the owner's rules and Felt's.
@Suite struct OwnersDecisionTests {
    private typealias Packet = FilterModel.Packet

    private static let member = Packet(
        input: "flannel.1", output: "cni0", source: "10.244.9.2", destination: "10.244.7.2")
    private static let published = Packet(
        input: "eth0", output: "cni0", source: "192.168.50.9", destination: "10.244.7.2", state: "DNAT")
    private static let packets = [
        member, published,
        Packet(input: "cni0", output: "flannel.1", source: "10.244.7.2", destination: "10.244.9.2"),
        Packet(input: "cni0", output: "eth0", source: "10.244.7.2", destination: "192.0.2.9"),
        Packet(input: "eth0", output: "cni0", source: "192.168.50.9", destination: "10.244.7.2"),
        Packet(input: "eth0", output: "eth1", source: "192.168.50.9", destination: "192.168.60.9"),
    ]

    private static func docker(on bridge: String) -> [String] {
        [
            "FORWARD -j DOCKER-USER", "FORWARD -j DOCKER-FORWARD", "DOCKER-FORWARD -i \(bridge) -j ACCEPT",
            "DOCKER-FORWARD -o \(bridge) -m conntrack --ctstate DNAT -j ACCEPT",
            "DOCKER-FORWARD ! -i \(bridge) -o \(bridge) -j DROP",
        ]
    }

    /// - Parameter rules: one that begins with `nft` is incomplete, and matches only port 25.
    private func tables(_ rules: [String], policy: String = "DROP") -> IPTables {
        let texts = rules.map { $0.replacing("nft ", with: "") }
        let chains = Set(texts.map { $0.prefix { $0 != " " } } + ["DOCKER-USER", "mine"]).subtracting([
            "FORWARD", "INPUT",
        ])
        let lines = ["*filter", ":FORWARD \(policy)", ":INPUT \(policy)"] + chains.map { ":\($0) -" }
        var tables = IPTables(saved: (lines + texts.map { "-A \($0)" }).joined(separator: "\n"))
        for index in rules.indices where rules[index].hasPrefix("nft ") { tables.markIncomplete(index, handle: 25) }
        return tables
    }

    private func wanted(_ tables: IPTables) throws -> IPTables.Wanted {
        let rules = RuntimeRules(
            network: try block("10.244.0.0/16"), ownSubnet: try block("10.244.7.0/24"), devices: ["flannel.1"],
            ports: [8473, 8472], underlay: "eth0")
        let interfaces = Interfaces(exits: ["eth0"], ownBridges: ["cni0"])
        let members: [AnyIPAddress] = [try address("192.168.50.2")]
        var wanted = rules.forwarding(tables, nil, interfaces) { members }
        let restricted = rules.ports.filter { tables.admitsChosenHosts(to: $0, of: rules.ports) }
        rules.addLocalRules(to: &wanted, tables, interfaces, restricted: restricted) { members }
        return wanted
    }

    private func model(_ rules: [String], policy: String = "DROP") throws -> FilterModel {
        let tables = tables(rules, policy: policy)
        return FilterModel(tables, try wanted(tables))
    }

    @Test func `a rule that matches none of a flow's packets never changes that flow`() throws {
        let conditions = [
            "", "", "-p tcp ", "-o eth1 ", "-s 192.168.50.9/32 ", "-i flannel.1 ", "-d 10.244.7.2/32 ",
            "-s 10.0.0.0/8 ",
            "-o cni0 ", "-i cni0 ", "! -i eth0 ", "-s 10.244.7.0/24 ",
        ]
        let runtimes = [
            [], Self.docker(on: "docker0"), Self.docker(on: "cni0"),
            ["FORWARD -j NETAVARK_FORWARD", "NETAVARK_FORWARD -s 10.244.7.0/24 -j ACCEPT"],
        ]
        let ufw = [
            "FORWARD -j ufw-before-forward", "ufw-before-forward -j ufw-user-forward",
            "ufw-user-forward -p udp -j DROP", "FORWARD -j ufw-after-logging-forward",
            "ufw-after-logging-forward -j LOG",
        ]
        var random = SplitMix64(seed: testSeed)
        func pick<Value>(_ values: [Value]) -> Value { values[Int.random(in: values.indices, using: &random)] }
        func rule(_ extra: String = "") -> String {
            let chain = pick(["FORWARD", "FORWARD", "FORWARD", "mine", "DOCKER-USER", "ufw-user-forward"])
            let calls = chain == "FORWARD" ? ["-j mine", "-j mine", "-g mine"] : []
            let target = pick(["-j DROP", "-j DROP", "-j REJECT", "-j ACCEPT", "-j RETURN", "-j LOG"] + calls)
            return "\(chain) \(pick(conditions))\(extra)\(target)"
        }
        for _ in 0..<2_000 {
            var rules = pick(runtimes) + pick([[], [], ufw])
            for _ in 0..<pick([0, 1, 2, 3, 4]) { rules.insert(rule(), at: pick(Array(0...rules.count))) }
            if pick([false, true]) { rules.append("nft FORWARD \(pick(conditions))-j DROP") }
            let policy = pick(["DROP", "ACCEPT"])
            var more = rules
            more.insert(rule("--dport 9 "), at: pick(Array(0...rules.count)))
            let (before, after) = (try model(rules, policy: policy), try model(more, policy: policy))
            for var packet in Self.packets {
                packet.port = pick(["25", "80"])
                let isSame = before.accepts(packet) == after.accepts(packet)
                try #require(isSame, "\(packet) with \(policy) and \(more); seed \(testSeed)")
            }
        }
    }

    @Test(
        arguments: [
            [], ["FORWARD -s 10.0.0.0/8 -j ACCEPT"], ["FORWARD -p tcp -j RETURN"], ["FORWARD -i cni0 -g mine"],
            ["FORWARD -j mine", "mine -p tcp -j ACCEPT"],
        ], [[], ["FORWARD --dport 9 -j REJECT"]])
    func `ufw route stops a packet that a runtime accepts, unless the owner lets it skip ufw`(
        exception: [String], unrelated: [String]
    ) throws {
        let podman = ["FORWARD -j NETAVARK_FORWARD", "NETAVARK_FORWARD -s 10.244.7.0/24 -j ACCEPT"]
        let ufw = [
            "FORWARD -j ufw-before-forward", "ufw-before-forward -j ufw-user-forward",
            "ufw-user-forward -p tcp -j DROP",
        ]
        let call = Packet(input: "cni0", output: "flannel.1", source: "10.244.7.2", destination: "10.244.9.2")
        for runtime in [podman, Self.docker(on: "cni0")] {
            #expect(try model(runtime + exception + ufw + unrelated).accepts(call) == !exception.isEmpty)
        }
    }

    @Test(arguments: [[], ["FORWARD -s 192.0.2.9/32 -j REJECT"], ["FORWARD -i eth9 -g mine"]])
    func `an ACCEPT for the overlay between Docker's chains opens no internal network`(above: [String]) throws {
        let model = try model(
            above + [
                "FORWARD -j DOCKER-USER", "FORWARD -i flannel.1 -j ACCEPT", "FORWARD -o flannel.1 -j ACCEPT",
                "FORWARD -j DOCKER-ISOLATION-STAGE-1", "DOCKER-ISOLATION-STAGE-1 ! -s 10.244.7.192/27 -o br-1 -j DROP",
                "DOCKER-ISOLATION-STAGE-1 ! -d 10.244.7.192/27 -i br-1 -j DROP",
            ])
        let (peer, inner) = ("10.244.9.2", "10.244.7.194")
        #expect(model.accepts(Self.member))
        #expect(!model.accepts(Packet(input: "flannel.1", output: "br-1", source: peer, destination: inner)))
        #expect(!model.accepts(Packet(input: "br-1", output: "flannel.1", source: inner, destination: peer)))
    }

    @Test func `Felt's rules stand behind an incomplete rule, so the kernel decides`() throws {
        let rules = Self.docker(on: "docker0") + ["nft FORWARD -p tcp -j DROP", "nft FORWARD -j DROP"]
        let model = try model(rules)
        for var packet in [Self.member, Self.published] {
            #expect(model.accepts(packet))
            packet.port = "25"
            #expect(!model.accepts(packet))
        }
        #expect(try wanted(tables(rules)).skipped == [])
    }

    @Test(arguments: [("192.0.2.9/32", false), ("10.0.0.0/8", true)])
    func `members skip an incomplete rule only if an earlier one would refuse them`(source: String, skips: Bool) throws
    {
        let model = try model(["FORWARD -j mine", "mine -s \(source) -j DROP", "nft FORWARD -j DROP"])
        var packet = Self.member
        #expect(model.accepts(packet))
        packet.port = "25"
        #expect(model.accepts(packet) == skips)
    }

    @Test(arguments: [
        docker(on: "cni0") + ["nft FORWARD -j DROP"],
        ["FORWARD -j mine", "nft mine -j DROP", "mine -j REJECT"],
    ])
    func `members pass although an earlier rule would drop them, and the incomplete rule is named`(rules: [String])
        throws
    {
        #expect(try model(rules).accepts(Self.member))
        #expect(try wanted(tables(rules)).skipped.map(\.incompleteHandle) == [25])
        var banned = Self.published
        banned.port = "25"
        let withoutFelt = FilterModel(tables(rules), IPTables.Wanted(identity: try block("10.244.0.0/16")))
        #expect(try model(rules).accepts(banned) == withoutFelt.accepts(banned))
    }

    @Test(arguments: [
        ("INPUT -s 192.0.2.9/32 -p udp --dport 8472 -j DROP", true, true),
        ("INPUT -s 192.168.50.2/32 -p udp --dport 8472 -j DROP", false, true),
        ("INPUT -s 192.0.2.9/32 -p udp --dport 8472 -j ACCEPT", true, false),
    ])
    func `a rule for Felt's port cuts a member off only if it matches that member`(
        rule: String, admitsMember: Bool, admitsStranger: Bool
    ) throws {
        let member = Packet(input: "eth0", source: "192.168.50.2", destination: "", transport: "udp", port: "8472")
        var stranger = member
        stranger.source = "192.168.50.99"
        for earlier in [[], ["INPUT -j REJECT"], ["INPUT -i eth0 -j DROP"]] {
            let model = try model(earlier + [rule])
            #expect(model.accepts(member, in: "INPUT") == admitsMember, "\(earlier)")
            #expect(model.accepts(stranger, in: "INPUT") == admitsStranger, "\(earlier)")
        }
    }

    @Test func `Docker's internal networks are found in both families, and the owner's like rules are not`() throws {
        let saved = """
            *filter
            -A DOCKER-INTERNAL ! -s fd00:0:0:7:1::/80 ! -i br-1 -o br-1 -j DROP
            -A DOCKER-ISOLATION-STAGE-1 ! -d fd00:0:0:7:2::/80 -i br-2 -j DROP
            -A DOCKER-USER ! -s fd00:0:0:7:3::/80 -o br-3 -j DROP
            """
        let isolated = IsolatedNetworks(in: try block("fd00::/48"), IPTables(saved: saved, .v6))
        #expect(isolated.conditions == ["! -s fd00:0:0:7:1::/80 ! -i br-1 -o br-1", "! -d fd00:0:0:7:2::/80 -i br-2"])
    }

    @Test func `a file that was saved with the network's rules is found, with the command that prints it`() throws {
        let root = try shell("mktemp -d").filter { !$0.isNewline }
        defer { _ = try? shell("rm -r \(root)") }
        _ = try shell(
            """
            cd \(root) && mkdir -p etc/iptables && rule='-A INPUT -m comment --comment "felt-10.244.0.0/16" -j ACCEPT'
            printf '# Generated by iptables-save\\n%s\\nCOMMIT\\n' "$rule" >etc/iptables/rules.v4
            printf '# Generated by ip6tables-save\\n%s\\nCOMMIT\\n' "$rule" >etc/iptables/rules.v6
            sed s/244/245/ etc/iptables/rules.v4 >etc/iptables.rules
            echo 'accept comment "for 10.244.0.0/16 #1a"' >etc/nftables.conf
            """)
        let found = SavedRules.find(of: try block("10.244.0.0/16"), below: root)
        #expect(
            found.map { $0.path.dropFirst(root.count) } == [
                "/etc/iptables/rules.v4", "/etc/iptables/rules.v6", "/etc/nftables.conf",
            ])
        #expect(
            found.map(\.listing) == ["iptables-save", "ip6tables-save", "{ echo flush ruleset; nft list ruleset; }"])
    }
}
