import Addressing
import LeaseLedger
import Netlink
import NetworkTestSupport
import POSIX
import TestNeeds
import Testing

@testable import Dataplane

@Suite(.needs(.namespaces)) struct FirewallDriverTests {
    private func rules(_ subnet: String = "10.244.89.0/24") throws -> TrafficRules {
        TrafficRules(network: try block("10.244.0.0/16"), ownSubnet: try block(subnet), keepsSources: true)
    }

    private func remove(_ network: IPv4Block, of instance: Instance = .unnamed) throws -> Bool {
        try !FirewallDriver.clean(network, of: instance).isEmpty
    }

    @Test(arguments: [
        "flush ruleset", "delete table ip felt", "flush table ip felt",
        "flush chain ip felt postrtg; flush chain ip felt sources",
        "add rule ip felt postrtg counter accept", "insert rule ip felt postrtg ip daddr 192.0.2.1 masquerade",
        "add chain ip felt more", "add table ip felt { flags dormant; }", "flush chain ip felt postrtg",
    ])
    func `changes of Felt's table are reverted, and other tables stay`(damage: String) throws {
        try inPrivateNamespace {
            var driver = TrafficTableDriver(instance: .unnamed)
            #expect(try driver.repair(try rules()))
            #expect(try !driver.repair(try rules()))
            let before = try shell("nft -s list table ip felt")
            try shell("nft '\(damage)'; nft add table ip other; nft add chain ip other keep")
            #expect(try driver.repair(try rules()))
            #expect(try shell("nft -s list table ip felt") == before)
            #expect(try shell("nft list table ip other").contains("chain keep"))
            #expect(try !driver.repair(try rules()))
        }
    }

    @Test func `a rule that is edited under its comment is restored`() throws {
        try inPrivateNamespace {
            var driver = TrafficTableDriver(instance: .unnamed)
            #expect(try driver.repair(try rules()))
            let before = try shell("nft -s list ruleset")
            try shell(
                "rules=$(nft list ruleset) && nft flush ruleset && echo \"$rules\" | sed s/return/drop/ | nft -f -")
            #expect(try driver.repair(try rules()))
            #expect(try shell("nft -s list ruleset") == before)
        }
    }

    @Test func `rules that another program removes right after they were put in place come back`() throws {
        try inPrivateNamespace {
            var driver = TrafficTableDriver(instance: .unnamed)
            #expect(try driver.repair(try rules()))
            let before = try shell("nft -s list table ip felt")
            let other = try shell(
                "for i in $(seq 100); do nft flush chain ip felt sources; done >/dev/null 2>&1 & echo $!")
            while try shell("kill -0 \(other.prefix { $0.isNumber }) 2>/dev/null && echo runs || true") != "" {
                _ = try driver.repair(try rules())
            }
            _ = try driver.repair(try rules())
            #expect(try shell("nft -s list table ip felt") == before)
        }
    }

    @Test func `a new instance keeps rules that fit, replaces others, and removes unwanted ones`() throws {
        try inPrivateNamespace {
            var driver = TrafficTableDriver(instance: .unnamed)
            #expect(try driver.repair(try rules()))
            let handles = try shell("nft -a list table ip felt")
            var restarted = TrafficTableDriver(instance: .unnamed)
            #expect(try !restarted.repair(try rules()))
            #expect(try shell("nft -a list table ip felt") == handles)
            var moved = TrafficTableDriver(instance: .unnamed)
            #expect(try moved.repair(try rules("10.244.7.0/24")))
            #expect(try shell("nft list table ip felt").contains("10.244.7.0/24"))
            #expect(try remove(try block("10.244.0.0/16")))
            #expect(try !remove(try block("10.244.0.0/16")))
            #expect(try shell("nft list ruleset") == "")
        }
    }

    @Test func `two networks have a table each, and neither touches the other's`() throws {
        try inPrivateNamespace {
            let second = TrafficRules(network: try block("10.245.0.0/16"), ownSubnet: try block("10.245.7.0/24"))
            let third = TrafficRules(network: try block("10.246.0.0/16"), ownSubnet: try block("10.246.7.0/24"))
            let shop = try Instance(parsing: "shop")
            var drivers = [Instance.unnamed, .unnamed, shop].map { TrafficTableDriver(instance: $0) }
            let all = [try rules(), second, third]
            for (index, rules) in all.enumerated() { #expect(try drivers[index].repair(rules)) }
            let before = try shell("nft -a list ruleset")
            for table in ["felt", "felt-10.245.0.0-16", "felt-shop"] { #expect(before.contains("table ip \(table) {")) }
            // Now, and again after a restart.
            for _ in 0..<2 {
                for (index, rules) in all.enumerated() { #expect(try !drivers[index].repair(rules)) }
                drivers = [Instance.unnamed, .unnamed, shop].map { TrafficTableDriver(instance: $0) }
            }
            #expect(try shell("nft -a list ruleset") == before)
            // A network without rules has none to remove.
            #expect(try !remove(try block("10.247.0.0/16")))
            #expect(try remove(try block("10.244.0.0/16")))
            #expect(try !drivers[1].repair(second) && !drivers[2].repair(third))
            #expect(try remove(second.identity) && remove(third.identity, of: shop))
            #expect(try shell("nft list ruleset") == "")
        }
    }

    @Test func `the sets follow thousands of members, and keep unknown ones until the cluster is known`() throws {
        try inPrivateNamespace {
            let own = try configuration(.vxlan)
            func ingress(_ count: UInt32) throws -> Ingress {
                let nodeID = try #require(NodeID(hexadecimal: String(repeating: "a", count: 32)))
                let addresses = (0..<count).map { AnyIPAddress.v4(IPv4Address(bits: 0xC612_0001 + $0)) }
                return Ingress(own, members: addresses.map { .init(nodeID: nodeID, addresses: [$0], prefixes: []) })
            }
            func count() throws -> Int {
                try shell("nft list set ip felt senders").split(separator: " ").count { $0 == "." } - 1
            }
            var rules = try rules()
            rules.filter = PacketFilter(own, allowed: [try block("0.0.0.0/0"), try block("192.0.2.1/32")])
            rules.interfaces.uplinks = ["a\"b"]
            let (first, second) = (MemberSets(), MemberSets())
            var driver = TrafficTableDriver(instance: .unnamed, members: first)
            #expect(try driver.repair(rules))
            first.admit(try ingress(2_500), keepsUnknown: false)
            #expect(try count() == 2_500 && !driver.repair(rules))

            driver = TrafficTableDriver(instance: .unnamed, members: second)
            second.admit(try ingress(2), keepsUnknown: true)
            rules.masquerades = false
            #expect(try driver.repair(rules) && count() == 2_500)
            second.admit(try ingress(1), keepsUnknown: true)
            #expect(try count() == 2_499)
            second.admit(try ingress(1), keepsUnknown: false)
            #expect(try count() == 1)
        }
    }

    @Test func `the rules that keep the tunnel untracked leave the names' table without nft`() throws {
        try inPrivateNamespace {
            let own = try configuration(.vxlan)
            var names = NameDiversion(own, suffix: "felt.internal", port: 8_453, underlay: try underlay())
            names.untracking = Untracking(PacketFilter(own).vxlan, at: try address("192.168.50.1"))
            try names.keep()
            func count(_ words: String) throws -> Int { try shell("nft list ruleset").ranges(of: words).count }
            try NameDiversion.withdrawUntracking(try block("10.245.0.0/16"), of: .unnamed)
            #expect(try count("notrack") == 2, "the table belongs to another network")
            try NameDiversion.withdrawUntracking(try block("10.244.0.0/16"), of: .unnamed)
            #expect(try count("notrack") == 0)
            #expect(try count("udp dport 53 goto") == 2)
        }
    }

    @Test func `a table that nft is replacing never looks lost`() throws {
        try inPrivateNamespace {
            let table = "table ip felt { chain c { " + (1...400).map { "tcp dport \($0) accept; " }.joined() + "}; }"
            try FirewallCommand.apply(table + "\n")
            let loop = "for _ in $(seq 80); do echo \"delete table ip felt; $0\" | nft -f - || exit; done"
            var writer = try ChildProcess(["sh", "-c", loop, table])
            var counts: Set<Int> = []
            while !writer.wait(until: .now) {
                // The kernel may interrupt each attempt of a reading.
                if let rules = try? FirewallTable(family: 2, name: "felt").rules() { counts.insert(rules.count) }
            }
            #expect(writer.errorText == "" && counts.contains(400) && !counts.contains(0))
        }
    }

    @Test func `the error for a script that nft refuses says why`() throws {
        try inPrivateNamespace {
            let error = #expect(throws: FirewallError.self) { try FirewallCommand.apply("add nonsense\n") }
            #expect(error?.description.contains("syntax error") == true)
        }
    }
}

extension TrafficTableDriver {
    fileprivate init(instance: Instance) { self.init(instance: instance, members: MemberSets()) }

    /// - Returns: whether anything was changed.
    fileprivate mutating func repair(_ rules: TrafficRules) throws -> Bool {
        let outcome = try keep(rules)
        #expect(outcome.problem == nil)
        return outcome.isChanged
    }
}
