package import Addressing

/// A rule of the owner's in iptables that may stop some of the cluster's forwarded packets.
package struct OwnersRefusal: Hashable, Sendable {
    /// The command that adds the rule.
    package let command: String
    package let family: IPFamily
    /// Otherwise it stops only packets with an end outside the cluster.
    package let isBetweenMembers: Bool

    /// What a rule can select the cluster's packets by.
    package struct Cluster {
        package var network: AnyIPBlock
        package var tunnels: [String]
        /// The bridges of this machine's containers.
        package var bridges: [String]
        /// The devices' addresses on their LANs.
        package var devices: [AnyIPAddress]

        package init(network: AnyIPBlock, tunnels: [String], bridges: [String], devices: [AnyIPAddress]) {
            self.network = network
            self.tunnels = tunnels
            self.bridges = bridges
            self.devices = devices
        }
    }

    /// Runs iptables-save, if iptables is in use.
    package static func read(for cluster: Cluster) throws(FirewallError) -> [OwnersRefusal] {
        let family = cluster.network.family
        return OtherFirewalls(family).usesTables ? all(in: try IPTables.read(family), for: cluster) : []
    }

    static func all(in tables: IPTables, for cluster: Cluster) -> [OwnersRefusal] {
        [("raw", "PREROUTING"), ("filter", "FORWARD")].flatMap { table, chain in
            var search = Search(authors: RuleAuthors(of: table, tables), cluster: cluster)
            search.visit(chain[...], Search.Entry())
            return search.found.map { rule, isBetweenMembers in
                let program = "\(tables.family.keyword)tables" + (table == "filter" ? "" : " -t \(table)")
                return OwnersRefusal(
                    command: "\(program) -A \(rule.text)", family: tables.family, isBetweenMembers: isBetweenMembers)
            }
        }
    }
}

/// Walks through the chains of one table, and visits each at most once for each kind of entry.
private struct Search {
    /// How packets have come to a chain.
    struct Entry: Hashable {
        /// Whether an owner's rule with a condition has called it. Then that rule is reported for the chain.
        var isSelected = false
        var winsBetweenMembers = false
    }

    var authors: RuleAuthors
    let cluster: OwnersRefusal.Cluster
    var found: [(IPTables.Rule, isBetweenMembers: Bool)] = []
    var visited: [Substring: Set<Entry>] = [:]

    mutating func visit(_ chain: Substring, _ entry: Entry, depth: Int = 0) {
        guard depth < 32, visited[chain, default: []].insert(entry).inserted else { return }
        let policy = entry.winsBetweenMembers ? nil : authors.policyRule(in: chain)
        for (index, rule) in authors[chain].enumerated() where mayMatch(rule) {
            let callee = authors.callee(of: rule)
            guard authors.summary(of: rule).hasOwnersRefusal, callee != nil || index != policy else { continue }
            let wins =
                entry.winsBetweenMembers || rule.names(cluster.tunnels, orPartOf: cluster.network)
                || RuleAuthors.winningChains.contains(callee ?? "")
            let isReported = callee == nil || !rule.conditions.isEmpty && !authors.isGenerated(rule)
            if isReported, wins || !entry.isSelected { found.append((rule, wins)) }
            guard let callee, !(isReported && wins) else { continue }
            visit(callee, Entry(isSelected: entry.isSelected || isReported, winsBetweenMembers: wins), depth: depth + 1)
        }
    }

    /// Whether the rule can match a valid packet that has at least one end in the cluster.
    private func mayMatch(_ rule: IPTables.Rule) -> Bool {
        let isForInvalid = rule.required("--ctstate") == "INVALID" || rule.required("--state") == "INVALID"
        if isForInvalid || rule.comesWithUFW && rule.refuses { return false }
        return [("-s", "-i"), ("-d", "-o")].contains { (address: Substring, interface: Substring) in
            let block = rule.required(block: address)
            if let block, cluster.devices.contains(where: block.contains) { return true }
            guard block?.overlaps(cluster.network) != false else { return false }
            guard block == nil, let name = rule.required(interface) else { return true }
            return name.hasSuffix("+") || (cluster.tunnels + cluster.bridges).contains(String(name))
        }
    }
}
