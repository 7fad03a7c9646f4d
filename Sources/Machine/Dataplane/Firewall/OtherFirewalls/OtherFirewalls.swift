internal import Addressing
internal import Netlink
internal import POSIX

/// The other firewalls that the machine has now for one family.
package struct OtherFirewalls: Hashable, Sendable {
    let family: IPFamily
    /// Whether the machine uses iptables, either its nftables variant or the legacy one.
    var usesTables: Bool
    var hasFirewalld: Bool
    var hasTables: Bool
    /// Whether the nftables variant of iptables has any table.
    var hasIPTables: Bool

    static let iptablesNames = ["filter", "raw", "mangle", "nat"]

    /// Asks the kernel, and needs no nft.
    init(_ family: IPFamily = .v4) {
        self.family = family
        let tables = ((try? FirewallTable.all()) ?? []).filter { !$0.isOwn }
        let hasFilter = tables.contains { $0.family == family.number && ["filter", "raw"].contains($0.name) }
        usesTables = !Self.legacyTables(family).isEmpty || hasFilter && Self.mayUseIPTables(family)
        hasFirewalld = tables.contains(where: \.isOfFirewalld)
        hasIPTables = tables.contains { $0.family == family.number && Self.iptablesNames.contains($0.name) }
        hasTables = !tables.isEmpty
    }

    /// Whether firewalld is in use and firewall-cmd is installed. A container lacks firewall-cmd, so there the host's
    /// owner configures firewalld.
    var canConfigureFirewalld: Bool { hasFirewalld && FirewallCommand.isInstalled("firewall-cmd") }

    /// Whether another program changes the source addresses of connections.
    func masquerade() throws(FirewallError) -> Bool {
        if Self.legacyTables(family).contains("nat") { return true }
        guard hasTables else { return false }
        do {
            return try FirewallTable.allChains().contains { chain in
                chain.isSourceNAT && !chain.table.isOwn
                    && [FirewallTable.bothFamilies, UInt8(family.number)].contains(chain.table.family)
            }
        } catch {
            throw .failed("\(error)")
        }
    }

    /// Whether iptables may be in use on the machine. Without iptables, a table with one of its names is the
    /// administrator's own. But feltd may run in a container that lacks the iptables which Docker or ufw uses on the
    /// machine.
    private static func mayUseIPTables(_ family: IPFamily) -> Bool {
        FirewallCommand.isInstalled("\(family.keyword)tables-save")
            || filterChains(family).contains(where: \.isOfRuntime)
    }

    /// Whether iptables' table `filter` drops forwarded packets that it does not know.
    static func guardsForwarding(_ family: IPFamily) -> Bool {
        filterChains(family).contains { $0.isOfRuntime || $0.name == "FORWARD" && $0.dropsByDefault }
    }

    private static func filterChains(_ family: IPFamily) -> [FirewallTable.Chain] {
        (try? FirewallTable(family: UInt8(family.number), name: "filter").chains()) ?? []
    }

    package static var hasFirewalld: Bool { OtherFirewalls().hasFirewalld }

    /// Whether another program has any rules that could drop a packet.
    package static var exist: Bool { OtherFirewalls().hasTables || hasLegacyTables }

    /// Whether iptables-legacy has tables. Changes to them cause no notification.
    package static var hasLegacyTables: Bool { IPFamily.allCases.contains { !legacyTables($0).isEmpty } }

    static func legacyTables(_ family: IPFamily) -> [String] {
        let names = (try? Files.read("/proc/thread-self/net/\(family.keyword)_tables_names")) ?? []
        return String(decoding: names, as: UTF8.self).split(separator: "\n").map(String.init)
    }
}

extension FirewallTable.Chain {
    fileprivate var isOfRuntime: Bool { name.hasPrefix("DOCKER") || name.hasPrefix("ufw") }
}
