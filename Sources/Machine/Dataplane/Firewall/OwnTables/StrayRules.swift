internal import Addressing

/// The part of `TrafficRules` that keeps packets for containers from straying to the LAN's router.
///
/// Until a runtime has made its bridge, the default route or a VPN's route covers the node's own subnet. The kernel would
/// pass the peers' packets on to the router, and send an ICMP redirect that the caller remembers for five minutes. A route
/// for the subnet would prevent that too, but Docker and libvirt avoid a subnet that has a route.
struct StrayRules {
    let ingress: Ingress
    /// The cluster's network in the table's address family.
    let network: AnyIPBlock
    let ownSubnet: AnyIPBlock?
    let interfaces: Interfaces

    private typealias Chain = TableContents.Chain

    var chains: [TableContents.Chain] { outgoing + incoming }

    /// IPv6 and auto have a route that refuses the whole network.
    private var outgoing: [Chain] {
        guard network.family == .v4, !ingress.isAutomatic, let ownSubnet else { return [] }
        let drops = interfaces.exits.map { name in
            // The LAN may overlap the subnet, and a bridged packet has no gateway.
            let viaGateway = interfaces.pointToPointExits.contains(name) ? "" : " rt ip nexthop != \(ownSubnet)"
            return "ip daddr \(ownSubnet.quickMatch()) oifname \(name.asInterface)\(viaGateway) drop"
        }
        let rules = ["\(Self.isRedirect(for: ownSubnet)) drop"] + drops
        return [Chain(name: "strays", hook: ConnectionCounters.lateHook, rules: rules)]
    }

    /// A peer still sends redirects before its feltd has started, and if it runs flannel.
    private var incoming: [Chain] {
        guard ingress.acceptsPlainRoutes, ingress.networks.contains(network) else { return [] }
        let rule = "\(Self.isRedirect(for: network)) drop"
        return [Chain(name: "redirects", hook: "filter hook input priority filter - 11", rules: [rule])]
    }

    /// Returns the condition for an ICMP redirect whose destination lies in the block. In both families, the
    /// destination begins at byte 24 of the message (RFC 792, RFC 4861 §4.5).
    /// - Parameter block: for IPv6, a /64 or wider.
    private static func isRedirect(for block: AnyIPBlock) -> String {
        let bits = block.family == .v4 ? 32 : 64
        let isInBlock =
            "@th,192,\(bits) & \(block.family.mask(block.prefixLength).leadingNumber) == \(block.base.leadingNumber)"
        // The raw type comes first, because it is the cheapest test that most packets fail. The protocol has to be named
        // by its type too: nft 0.9.8 would save the rule without a bare `meta l4proto`.
        let type = block.family == .v4 ? "5 icmp type redirect" : "137 icmpv6 type nd-redirect"
        return "@th,0,8 \(type) \(isInBlock)"
    }
}
