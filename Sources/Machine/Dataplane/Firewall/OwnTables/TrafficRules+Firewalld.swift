internal import Addressing

extension TrafficRules {
    /// The chains that close what Felt's settings in firewalld open too wide. Empty without firewalld.
    var besideFirewalld: [TableContents.Chain] {
        guard let underlay = guardedInterface?.asInterface, let ownSubnet else { return [] }
        let ip = network.family.keyword
        let forged = TableContents.Chain(
            name: "forged", hook: "filter hook prerouting priority raw",
            rules: ["iifname \(underlay) \(ip) saddr \(ownSubnet) drop"])
        guard let filter, filter.admitsOnlyMembers, filter.ingress.acceptsPlainRoutes else { return [forged] }
        // With plain routes Felt's zone holds all containers, and would pass their packets on to any network.
        let onward = "iifname \(underlay) \(ip) saddr \(network) \(ip) daddr != \(network)"
        let tracked = ["ct status dnat accept", "ct direction reply accept"]
        let exits = interfaces.uplinks.filter { !interfaces.leasedCards.contains($0) }
        let rules = tracked + exits.map { "oifname \($0.asInterface) accept" }
        return [
            forged,
            TableContents.Chain(
                name: "onward", hook: "filter hook forward priority filter - 10",
                rules: rules + ["\(onward) \(PacketFilter.Drop.misdirected.verdict)"]),
        ]
    }
}
