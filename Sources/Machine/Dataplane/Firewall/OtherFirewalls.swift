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

    /// Asks the kernel, and needs no nft.
    init(_ family: IPFamily = .v4) {
        self.family = family
        let tables = ((try? FirewallTable.all()) ?? []).filter { !$0.isFelts && !$0.servesNamesOrAccess }
        usesTables =
            !Self.legacyTables(family).isEmpty
            || tables.contains { $0.family == family.number && ["filter", "raw"].contains($0.name) }
        hasFirewalld = tables.contains { $0.family == 1 && $0.name == "firewalld" }
        hasIPTables = tables.contains {
            $0.family == family.number && ["filter", "raw", "mangle", "nat"].contains($0.name)
        }
        hasTables = !tables.isEmpty
    }

    /// Whether another program changes the source addresses of connections.
    func masquerade() throws(FirewallError) -> Bool {
        if Self.legacyTables(family).contains("nat") { return true }
        guard hasTables else { return false }
        return try NFTListing.read(["chains"]).chains.contains {
            ["inet", family.keyword].contains($0.family) && $0.type == "nat" && $0.hook == "postrouting"
                && !$0.table.hasPrefix("felt")
        }
    }

    /// Whether iptables-legacy has tables. Changes to them cause no notification.
    package static var hasLegacyTables: Bool { IPFamily.allCases.contains { !legacyTables($0).isEmpty } }

    static func legacyTables(_ family: IPFamily) -> [String] {
        let names = (try? Files.read("/proc/thread-self/net/\(family.keyword)_tables_names")) ?? []
        return String(decoding: names, as: UTF8.self).split(separator: "\n").map(String.init)
    }
}

extension FirewallTable {
    var isFelts: Bool { [2, 10].contains(family) && (name == "felt" || name.hasPrefix("felt-")) }
    fileprivate var servesNamesOrAccess: Bool {
        family == 1 && name.hasPrefix("felt-") && (name.hasSuffix("-names") || name.contains("-access."))
    }
}
