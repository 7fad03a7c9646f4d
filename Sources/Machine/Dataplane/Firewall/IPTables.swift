internal import Addressing

/// The output of iptables-save.
struct IPTables {
    struct Rule: Hashable {
        var table: String
        /// The chain, conditions and target.
        var text: String
        /// Whether one of our rules belongs at the end of its chain, where it overrides only the policy.
        var isLast = false

        var chain: Substring { text.prefix { $0 != " " } }
        /// The chain or verdict to which it leads.
        var target: Substring? { value(of: "-j") ?? value(of: "-g") }
        var isFelts: Bool { text.contains(IPTables.mark) }

        func value(of option: Substring) -> Substring? {
            text.split(separator: " ").drop { $0 != option }.dropFirst().first
        }

        /// The UDP ports to which it applies.
        var ports: [ClosedRange<UInt16>] {
            guard value(of: "-p") == "udp", let list = value(of: "--dport") ?? value(of: "--dports") else { return [] }
            return list.split(separator: ",").compactMap { range in
                let ends = range.split(separator: ":").compactMap { UInt16($0) }
                guard let first = ends.min(), let last = ends.max() else { return nil }
                return first...last
            }
        }
    }

    /// The policy of each chain, by table. User-defined chains have "-".
    private(set) var chains: [String: [String: String]] = [:]
    private(set) var rules: [Rule] = []

    /// Whether iptables has left out its table `filter`, because that has rules which only nft understands.
    private(set) var lacksFilter = false

    private let family: IPFamily

    init(saved text: String, _ family: IPFamily = .v4) {
        self.family = family
        var table = ""
        for line in text.split(separator: "\n") {
            if line.hasPrefix("*") {
                table = String(line.dropFirst())
            } else if line.hasPrefix(":") {
                let words = line.dropFirst().split(separator: " ")
                if words.count >= 2 { chains[table, default: [:]][String(words[0])] = String(words[1]) }
            } else if line.hasPrefix("# Table `filter' ") {
                lacksFilter = true
            } else if line.hasPrefix("-A ") {
                rules.append(Rule(table: table, text: String(line.dropFirst(3))))
            }
        }
    }

    static func read(_ family: IPFamily = .v4) throws(FirewallError) -> IPTables {
        IPTables(saved: try FirewallCommand.run(["\(family.keyword)tables-save"]), family)
    }

    /// Makes `wanted` the only rules with this mark.
    /// - Returns: whether anything was changed.
    func replace(_ mark: String, by wanted: [Rule]) throws(FirewallError) -> Bool {
        guard let script = self.script(wanted: wanted, mark: mark) else { return false }
        _ = try FirewallCommand.run(["\(family.keyword)tables-restore", "--wait", "5", "--noflush"], script)
        return true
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
        let others = rules.filter { $0.table == "filter" && !$0.text.contains(Self.mark) && !input.contains($0.chain) }
        return Set(others.flatMap { $0.text.split(separator: " ") })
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

    /// The number of the last rule in a chain by which an administrator decides; 0 if there is none. DOCKER-USER has
    /// only such rules, and perhaps Docker's own at the end. FORWARD begins with the way to them. In INPUT they are the
    /// rules that refuse one of our ports, or lead to such a rule.
    private func lastDecision(among chain: [Rule], ports: [ClosedRange<UInt16>]) -> Int {
        let places = chain.enumerated().filter { !$0.element.isFelts }
        var last: Int?
        switch chain.first?.chain {
        case "DOCKER-USER": last = places.last { $0.element.text != "DOCKER-USER -j RETURN" }?.offset
        case "FORWARD":
            let chains: Set<Substring> = ["DOCKER-USER", "ufw-before-logging-forward", "ufw-before-forward"]
            last = places.prefix { $0.element.target.map(chains.contains) == true }.last?.offset
        case "INPUT":
            let refusals = rules.filter { rule in
                rule.table == "filter" && rule.target != "ACCEPT"
                    && rule.ports.contains { range in ports.contains { range.overlaps($0) } }
            }
            guard !refusals.isEmpty else { break }
            last =
                places.last { _, rule in
                    refusals.contains(rule) || !chains(from: rule.target ?? "").isDisjoint(with: refusals.map(\.chain))
                }?.offset
        default: break
        }
        return (last ?? -1) + 1
    }

    /// The input for iptables-restore that leaves only the wanted rules with this mark, in their order and after the
    /// administrator's. Nil if nothing has to change.
    func script(wanted: [Rule], mark: String) -> String? {
        let ours = Dictionary(grouping: wanted + rules.filter { $0.text.contains(mark) }, by: \.table)
        let script = ours.sorted { $0.key < $1.key }.map { table, ours in
            let changes = Set(ours.map(\.chain)).sorted().flatMap { chain in
                let isHere = { (rule: Rule) in rule.table == table && rule.chain == chain }
                return self.changes(from: rules.filter(isHere), to: wanted.filter(isHere), mark: mark)
            }
            return changes.isEmpty ? "" : (["*\(table)"] + changes + ["COMMIT", ""]).joined(separator: "\n")
        }.joined()
        return script.isEmpty ? nil : script
    }

    /// Replaces all of our rules in one chain, unless they are right.
    private func changes(from chain: [Rule], to wanted: [Rule], mark: String) -> [String] {
        let (first, last, ports) = (wanted.filter { !$0.isLast }, wanted.filter(\.isLast), wanted.flatMap(\.ports))
        let places = chain.indices.filter { chain[$0].text.contains(mark) }
        let end = chain.lastIndex { !$0.isFelts } ?? -1
        if places.map({ chain[$0].text }) == (first + last).map(\.text),
            places.first ?? .max >= lastDecision(among: chain, ports: ports),
            places.suffix(last.count).allSatisfy({ $0 > end })
        {
            return []
        }
        let start = lastDecision(among: chain.filter { !$0.text.contains(mark) }, ports: ports) + 1
        let insertions = first.enumerated().map { "-I \($1.chain) \(start + $0)\($1.text.dropFirst($1.chain.count))" }
        return places.map { "-D \(chain[$0].text)" } + insertions + last.map { "-A \($0.text)" }
    }
}
