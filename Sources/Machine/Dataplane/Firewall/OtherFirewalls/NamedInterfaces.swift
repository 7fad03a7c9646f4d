internal import Addressing
internal import Netlink

/// The interfaces that other programs' firewall rules name, including patterns such as `flannel+` and `flannel.*`.
package struct NamedInterfaces {
    private var patterns: [Substring] = []
    private var namesVXLANKind = false

    /// Reads the rules of iptables and nftables.
    /// - Parameter managesFirewalld: whether feltd may put its own devices into firewalld's zones.
    package init(managesFirewalld: Bool) throws {
        let families = IPFamily.allCases.filter { FirewallCommand.isInstalled("\($0.keyword)tables-save") }
        for family in families {
            let rules = try OtherFirewalls(family).rulesOfBothVariants().filter { !$0.isFelts }
            patterns += rules.flatMap { [$0.value(of: "-i"), $0.value(of: "-o")].compactMap(\.self) }
        }
        let skipsFirewalld = managesFirewalld && OtherFirewalls().canConfigureFirewalld
        func isUnread(_ table: FirewallTable) -> Bool {
            let isOfIPTables =
                families.contains { $0.number == table.family } && OtherFirewalls.iptablesNames.contains(table.name)
            return !isOfIPTables && !table.isOwn && !(skipsFirewalld && table.isOfFirewalld)
        }
        guard try FirewallTable.all().contains(where: isUnread) else { return }
        let ruleset = try FirewallCommand.run(["nft", "list", "ruleset"])
        for listing in ("\n" + ruleset).split(separator: "\ntable ") {
            // Every word counts, because sets, maps and hooks name interfaces too.
            let words = listing.split { $0.isWhitespace || "\",{}".contains($0) }
            guard words.count > 2, FirewallTable(familyName: words[0], name: String(words[1])).map(isUnread) ?? true
            else { continue }
            patterns += words
            if words.contains("vxlan"), words.contains(where: { $0.hasSuffix("ifkind") }) { namesVXLANKind = true }
        }
    }

    /// Whether a rule applies to a VXLAN device and not to a WireGuard device.
    package func distinguish(_ vxlan: String, from wireGuard: String) -> Bool {
        func covers(_ pattern: Substring, _ name: String) -> Bool {
            pattern.hasSuffix("+") || pattern.hasSuffix("*") ? name.hasPrefix(pattern.dropLast()) : name == pattern
        }
        return namesVXLANKind || patterns.contains { covers($0, vxlan) && !covers($0, wireGuard) }
    }
}
