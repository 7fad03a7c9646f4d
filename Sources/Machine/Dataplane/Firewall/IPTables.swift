internal import Addressing

/// The output of iptables-save.
struct IPTables {
    /// The policy of each chain, by table. User-defined chains have "-".
    private(set) var chains: [String: [String: String]] = [:]
    private(set) var rules: [Rule] = []

    /// Whether iptables has left out its table `filter`, because that has rules which only nft understands.
    private(set) var lacksFilter = false

    let family: IPFamily

    init(saved text: String, _ family: IPFamily = .v4) {
        self.family = family
        var table = ""
        var lines = text.split(separator: "\n")[...]
        while let line = lines.popFirst() {
            if line.hasPrefix("*") {
                table = String(line.dropFirst())
            } else if line.hasPrefix(":") {
                let words = line.dropFirst().split(separator: " ")
                if words.count >= 2 { chains[table, default: [:]][String(words[0])] = String(words[1]) }
            } else if line.hasPrefix("# Table `filter' ") {
                lacksFilter = true
            } else if line.hasPrefix("-A ") {
                var text = String(line.dropFirst(3))
                // A comment has at most 256 bytes.
                for _ in 0..<128 {
                    guard Rule.split(text).isOpen, let next = lines.popFirst() else { break }
                    text += " " + next
                }
                rules.append(Rule(table: table, text: text))
            }
        }
    }

    static func read(_ family: IPFamily = .v4) throws(FirewallError) -> IPTables {
        IPTables(saved: try FirewallCommand.run(["\(family.keyword)tables-save"]), family)
    }

    /// The rules of other programs in a chain.
    func others(in chain: String, of table: String = "filter") -> [Rule] {
        rules.filter { $0.table == table && $0.chain == chain && !$0.isFelts }
    }

    /// Whether a chain may drop packets: its policy says so, or it has rules without our mark.
    func filters(_ table: String, _ chain: String, besides mark: String) -> Bool {
        guard let policy = chains[table]?[chain] else { return false }
        return policy == "DROP"
            || rules.contains { $0.table == table && $0.text.hasPrefix(chain + " ") && !$0.text.contains(mark) }
    }

    /// Whether the administrator says who may use one of our UDP ports. A range with other ports serves another program.
    func admitsChosenHosts(to port: UInt16, of ports: [UInt16]) -> Bool {
        let chains = chains(from: "INPUT")
        return rules.contains { rule in
            rule.table == "filter" && chains.contains(rule.chain) && rule.target == "ACCEPT" && !rule.isFelts
                && rule.ports.contains { $0.contains(port) && $0.allSatisfy(ports.contains) }
        }
    }

    /// Whether the administrator limits who may use one of our UDP ports.
    func restricts(_ port: UInt16, of ports: [UInt16]) -> Bool {
        admitsChosenHosts(to: port, of: ports)
            || rules.contains { rule in
                rule.table == "filter" && ["DROP", "REJECT"].contains(rule.target)
                    && rule.ports.contains { $0.contains(port) }
            }
    }

    /// The words of all rules that are not Felt's and do not concern packets to the machine itself.
    var otherForwardingWords: Set<Substring> {
        let input = chains(from: "INPUT")
        let others = rules.filter { $0.table == "filter" && !$0.isFelts && !input.contains($0.chain) }
        return Set(others.flatMap(\.words))
    }

    /// A chain of the filter table, and the chains to which it leads.
    private func chains(from start: Substring) -> Set<Substring> {
        var (found, open): (Set<Substring>, [Substring]) = ([start], [start])
        while let chain = open.popLast() {
            for rule in rules where rule.table == "filter" && rule.chain == chain {
                if let target = rule.target, found.insert(target).inserted { open.append(target) }
            }
        }
        return found
    }

    /// How the comment of each of Felt's rules begins. The network follows.
    static let mark = "--comment \"felt-"

    /// The networks of all of Felt's rules.
    var networks: Set<IPv4Block> {
        Set(
            rules.compactMap { rule in
                rule.text.firstRange(of: Self.mark).flatMap {
                    try? IPv4Block(parsing: String(rule.text[$0.upperBound...].prefix { $0 != "\"" }))
                }
            })
    }

    /// How many of the rules in INPUT must precede Felt's: up to the last one that refuses one of these ports, or leads
    /// to such a rule.
    func lastRefusal(of ports: [UInt16]) -> Int {
        let refusals = rules.filter { rule in
            rule.table == "filter" && !rule.isFelts && rule.target != "ACCEPT"
                && rule.ports.contains { range in ports.contains(where: range.contains) }
        }
        guard !refusals.isEmpty else { return 0 }
        let last = others(in: "INPUT").lastIndex { rule in
            refusals.contains(rule) || !chains(from: rule.target ?? "").isDisjoint(with: refusals.map(\.chain))
        }
        return last.map { $0 + 1 } ?? 0
    }
}
