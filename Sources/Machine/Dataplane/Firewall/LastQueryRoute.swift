internal import Addressing
internal import Netlink

/// The route of last resort for this machine's DNS queries.
///
/// The kernel looks for a route before nftables sees a packet. So without a route to the DNS server, a query for one of
/// Felt's names would fail before `NameDiversion` could divert it. A routing rule after all others leads such queries
/// to the loopback interface. All networks on a machine share it.
package enum LastQueryRoute {
    /// After the kernel's own last rule, 32767.
    package static let priority: UInt32 = 38_453
    private static let table: UInt32 = 38_453

    /// The rules that refuse the queries which took this route and were not diverted. They fail at once, as without it.
    static let refusals = IPFamily.allCases.map {
        "udp dport 53 \($0.keyword) saddr \(loopback($0)) fib daddr type != local drop"
    }

    /// A kernel without routing rules or without IPv6 refuses a part of this. doctor reports queries that have no
    /// route.
    static func keep() {
        guard var netlink = try? NetlinkSocket() else { return }
        for family in IPFamily.inKernel {
            _ = try? netlink.commit([.putRoute(route(family))])
            try? netlink.put(rule(family))
        }
    }

    static func remove() {
        guard var netlink = try? NetlinkSocket() else { return }
        for family in IPFamily.inKernel {
            try? netlink.remove(rule(family))
            _ = try? netlink.commit([.removeRoute(route(family))])
        }
    }

    private static func rule(_ family: IPFamily) -> PortRule {
        PortRule(family: family, priority: priority, port: 53, table: table)
    }

    /// `local default dev lo`.
    private static func route(_ family: IPFamily) -> Route {
        let everything = AnyIPBlock(containing: family.unspecified, prefixLength: 0)
        var route = Route(
            to: everything ?? AnyIPBlock(only: family.unspecified), via: nil, interfaceIndex: 1,
            routeProtocol: Route.bootProtocol)
        route.table = table
        // RTN_LOCAL and RT_SCOPE_HOST (linux/rtnetlink.h).
        route.type = 2
        route.scope = 254
        route.preferredSource = loopback(family)
        return route
    }

    private static func loopback(_ family: IPFamily) -> AnyIPAddress {
        family == .v4 ? .v4(IPv4Address(bits: 0x7F00_0001)) : .v6(IPv6Address(bits: 1))
    }
}
