import Addressing

@testable import Dataplane

/// The table `filter` of iptables with Felt's rules in it, as the kernel would run it.
struct FilterModel {
    struct Packet: Hashable {
        var input: String
        var output = ""
        var source: String
        var destination: String
        var transport = "tcp"
        var port = "80"
        var state = "NEW"
    }

    private var chains: [Substring: [IPTables.Rule]]
    private let policies: [String: String]

    init(_ tables: IPTables, _ wanted: IPTables.Wanted) {
        policies = tables.chains["filter"] ?? [:]
        chains = Dictionary(grouping: tables.rules, by: \.chain)
        for (name, rules) in wanted.chains["filter"] ?? [:] {
            chains[name[...]] = rules.map { IPTables.Rule(table: "filter", text: "\(name) \($0)") }
        }
        for placed in wanted.rules.reversed() where placed.rule.table == "filter" {
            chains[placed.rule.chain, default: []].insert(placed.rule, at: placed.positions.lowerBound)
        }
    }

    func accepts(_ packet: Packet, in chain: String = "FORWARD") -> Bool {
        verdict(of: chain[...], on: packet) ?? (policies[chain] != "DROP")
    }

    /// Nil if the packet returns.
    private func verdict(of chain: Substring, on packet: Packet) -> Bool? {
        for rule in chains[chain] ?? [] where Self.matches(rule, packet) {
            switch rule.target {
            case "ACCEPT": return true
            case "DROP", "REJECT": return false
            case "RETURN": return nil
            case let target?:
                let result = verdict(of: target, on: packet)
                if result != nil || rule.isGoto { return result }
            case nil: break
            }
        }
        return nil
    }

    /// An incomplete rule has a hidden condition: the port equals its handle.
    static func matches(_ rule: IPTables.Rule, _ packet: Packet) -> Bool {
        if let handle = rule.incompleteHandle, packet.port != "\(handle)" { return false }
        func contains(_ block: Substring, _ text: String) -> Bool {
            guard let address = try? AnyIPAddress(parsing: text) else { return false }
            return block == text || (try? AnyIPBlock(parsing: block))?.contains(address) == true
        }
        var words = rule.conditions[...]
        while let first = words.popFirst() {
            let option = first == "!" ? words.removeFirst() : first
            let value = words.removeFirst()
            let holds =
                switch option {
                case "-i": value == packet.input
                case "-o": value == packet.output
                case "-s": contains(value, packet.source)
                case "-d": contains(value, packet.destination)
                case "-p": value == packet.transport
                case "--dport": value == packet.port
                case "--ctstate": value.split(separator: ",").contains(packet.state[...])
                default: option == "-m"
                }
            if holds == (first == "!") { return false }
        }
        return true
    }
}
