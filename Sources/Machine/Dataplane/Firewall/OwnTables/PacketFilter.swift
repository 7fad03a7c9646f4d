package import Addressing
internal import LeaseLedger

/// The rules that decide who may send packets into the cluster's network, and by which path packets may leave.
///
/// The rules name no member. `MemberSets` keeps those in sets, so a join changes no rule.
package struct PacketFilter: Hashable, Sendable {
    /// Why packets were dropped. Each reason has a counter of this name.
    package enum Drop: String, CaseIterable, Sendable {
        /// VXLAN from a machine that is no member, or with a source that is not the member's.
        case strangers
        /// A packet from a tunnel, for an address outside this node's subnet.
        case misdirected
        /// A packet for the cluster's network from outside it, or for another machine from one of this machine's other
        /// networks.
        case outsiders
        /// Unencrypted, although encryption is required or the packet is on its way to a host that is no member.
        case cleartext
        /// A packet between other networks, on a machine that is no router.
        case transit

        var verdict: String { "counter name \"\(rawValue)\" drop" }
    }

    private typealias Chain = TableContents.Chain

    /// Keeps NAT away from confined packets. A kernel without NAT does not need it.
    static let untranslatingChain = "confined_target"
    /// Begins the only dropping rule that keeps no stranger out.
    static let isSizeError = "icmpv6 type packet-too-big"

    /// Whether the filter drops packets that do not come from members. False with --no-tunnel-filter.
    var admitsOnlyMembers: Bool
    /// Whether allow rules depend on the sources. Then --allow-from lets no host pass for a member.
    var vouchesForSources = false
    /// Whether a single lookup checks that the source within a VXLAN packet is its sender's. That takes nft 1.0.3: an
    /// earlier one can neither load such a rule nor read back what it prints of it. Otherwise the sender and the source
    /// are checked one by one, so a member can use another member's source.
    var pairsSenders = true
    /// Whether some path is narrow. The chain for that costs every forwarded packet some time.
    package var clampsSegments = false
    /// Whether plain routes for IPv4 may have IPv6 gateways, which no rule can read.
    package var hasIPv6Gateways = false
    let ingress: Ingress
    /// The cluster's network in the table's address family.
    var network: AnyIPBlock
    /// Whether VXLAN's outer packets have that family.
    var hasVXLAN = true
    /// See `GuestPlan.callers`.
    var callers: [String] = []
    private let ipv4SubnetLength: Int

    /// --allow-from.
    private let allAllowed: [AnyIPBlock]
    var allowed: [AnyIPBlock] { allAllowed.filter { $0.family == network.family } }

    package init(_ configuration: DataplaneConfiguration, admitsOnlyMembers: Bool = true, allowed: [AnyIPBlock] = []) {
        self.admitsOnlyMembers = admitsOnlyMembers
        allAllowed = allowed
        ingress = Ingress(configuration)
        network = AnyIPBlock(configuration.settings.pool.network)
        ipv4SubnetLength = configuration.settings.pool.subnetLength
    }

    /// The sets that the rules use. WireGuard checks its peers' sources itself.
    var sets: [MemberSets.Name] {
        admitsOnlyMembers ? setsOfMembers + [.containers] : []
    }

    private var setsOfMembers: [MemberSets.Name] {
        if !unpairedDevices.isEmpty { return vxlan.isEmpty ? [.sources] : [.machines, .sources] }
        return !vxlan.isEmpty
            ? ingress.networks.map { .senders(of: $0.family) } + [.sources]
            : ingress.acceptsPlainRoutes ? [.sources] : []
    }

    /// Whether the table holds back cleartext. The fence does, too, but another program may remove that with the routes.
    package var guardsExits: Bool { ingress.refusesCleartext || ingress.isFenced && admitsOnlyMembers }

    func chains(on interfaces: Interfaces) -> [TableContents.Chain] {
        var chains = clampsSegments ? [segments] : []
        if admitsOnlyMembers || ingress.refusesCleartext {
            chains += arriving(interfaces) + routed(interfaces) + confining(interfaces)
        }
        if admitsOnlyMembers {
            chains += encapsulated(interfaces) + allowedFrames(interfaces) + decapsulated + sizeErrors + [tunnelled]
            chains += OtherNetworkRules(filter: self, interfaces: interfaces).chains
        }
        if guardsExits { chains.append(leaving(interfaces)) }
        return chains
    }

    private var devices: [String] { ingress.devices.map(\.asInterface) }
    var own: [AnyIPBlock] { ingress.ownPrefixes.filter { $0.family == network.family } }
    private var ip: String { network.family.keyword }
    static let answerConditions = ["ct direction reply", "ct state related"]
    private static let answers = answerConditions.map { "\($0) accept" }
    /// Whether the route to the source leads to the incoming interface. Only prerouting can tell.
    private static let hasRouteBack = "fib saddr . iif oif exists"
    static let lacksRouteBack = "fib saddr . iif oif missing"
    /// Counts nothing, because the machine's own multicast on a tunnel, such as LLMNR, returns as if a member had sent it.
    private var droppingMulticast: String { "\(ip) daddr \(network.family.multicast) drop" }
    private func subnetMask(_ family: IPFamily) -> AnyIPAddress {
        family.mask(family == .v4 ? ipv4SubnetLength : IPv6Pool.subnetLength)
    }

    /// Makes TCP fit a route with a smaller MTU than the containers', even where ICMP is lost.
    private var segments: Chain {
        // No IPv6 route has less than 1280, but VXLAN over such a path leaves only 1210.
        let clamps =
            ["tcp option maxseg size set rt mtu"]
            + (network.family == .v6 ? ["rt mtu 1220 tcp option maxseg size set 1150"] : [])
        return Chain(
            name: "segments", hook: "filter hook forward priority mangle",
            rules: ["saddr", "daddr"].flatMap { side in
                clamps.map { "tcp flags & (syn | rst) == syn \(ip) \(side) \(network) \($0)" }
            })
    }

    // MARK: Tunnels

    /// The conditions for the VXLAN packets that this table sees.
    var vxlan: [String] { hasVXLAN ? ingress.vxlanConditions.map(network.family.quickUDP) : [] }

    /// Returns the chains that judge VXLAN packets before they are unpacked. Only here are both sources known: the
    /// sending machine's address, and the inner packet's source.
    private func encapsulated(_ interfaces: Interfaces) -> [Chain] {
        guard !vxlan.isEmpty else { return [] }
        let outer = Chain(
            name: "outer", hook: "filter hook input priority filter - 10",
            rules: ingress.acceptingFlannelsFrames(interfaces) + vxlan.map { "\($0) goto frames" })
        let etherType = IPFamily.innerEtherType
        guard pairsSenders else {
            let isNoIP = ingress.networks.map { "\(etherType) != \($0.family.etherType)" }.joined(separator: " ")
            let senders = ["@machines"] + (vouchesForSources ? [] : allowed.map(\.description))
            let rules = ["\(isNoIP) drop"] + senders.map { "\(ip) saddr \($0) accept" } + [Drop.strangers.verdict]
            return [outer, Chain(name: "frames", rules: rules)]
        }
        let ipv6 = ingress.networks[.v6].map { [Chain(name: "frames6", rules: frames(of: $0))] } ?? []
        let others = ipv6.map { "\(etherType) 0x86dd goto \($0.name)" } + ["\(etherType) != 0x0800 drop"]
        return [outer, Chain(name: "frames", rules: others + (ingress.networks[.v4].map(frames) ?? []))] + ipv6
    }

    /// Returns the chain that drops VXLAN in the name of an --allow-from host, unless it comes from that host's side.
    private func allowedFrames(_ interfaces: Interfaces) -> [Chain] {
        guard !vxlan.isEmpty, !allowed.isEmpty else { return [] }
        let passing = ["\(ip) saddr @sources", "fib daddr type != local"] + routesBack(interfaces)
        return [Chain(name: "allowed_frames", rules: passing.map { "\($0) return" } + [Drop.strangers.verdict])]
    }

    /// The conditions of which one holds if a packet has come in on the interface that routes back to its source.
    private func routesBack(_ interfaces: Interfaces) -> [String] {
        let stacks = interfaces.stackedExits.map { Interfaces.Twins(input: $0.bridge, output: $0.name) }
        let others = (stacks + interfaces.twins).map {
            "iifname \($0.input.asInterface) fib saddr oifname \($0.output.asInterface)"
        }
        return [Self.hasRouteBack] + others
    }

    /// The VXLAN devices whose packets' sources `encapsulated` does not check.
    var unpairedDevices: [String] {
        guard admitsOnlyMembers, !pairsSenders else { return [] }
        return ingress.tunnels.filter { $0.vni != nil }.compactMap(\.device)
    }

    private var decapsulated: [Chain] {
        guard !unpairedDevices.isEmpty else { return [] }
        var sources = ["\(network) \(isFromMembersSubnet)", "@sources"]
        // A host of --allow-from may send VXLAN from a subnet that no member holds.
        if !vouchesForSources, !allAllowed.isEmpty { sources += ([network] + allowed).map(\.description) }
        let forged = own.map { "\(ip) saddr \($0) \(Drop.strangers.verdict)" }
        let rules = forged + sources.map { "\(ip) saddr \($0) goto tunnelled" } + [Drop.strangers.verdict]
        return [Chain(name: "decapsulated", rules: [droppingMulticast] + rules)]
    }

    /// A packet that is too big for a container behind the machine's address must not lower a member's path MTU to that
    /// address. VXLAN over IPv6 does not fragment, so the member's full packets would be lost for ten minutes.
    private var sizeErrors: [Chain] {
        guard network.family == .v6, !vxlan.isEmpty else { return [] }
        let rule = "\(Self.isSizeError) ip6 daddr != \(network) ip6 daddr @sources ct status snat,dnat drop"
        return [Chain(name: "size_errors", hook: "filter hook output priority filter", rules: [rule])]
    }

    /// The rules for VXLAN packets that carry the family of this network.
    private func frames(of inner: AnyIPBlock) -> [String] {
        let (family, source) = (inner.family, inner.family.innerSource)
        let senders = MemberSets.Name.senders(of: family).rawValue
        var rules = [
            "\(inner.isInnerSource) \(ip) saddr . \(source) & \(subnetMask(family).asNumber) @\(senders) accept",
            "\(ip) saddr . \(source) @\(senders) accept",
        ]
        guard !vouchesForSources else { return rules + [Drop.strangers.verdict] }
        rules += allAllowed.filter { $0.family == family }.map { "\(ip) saddr @sources \($0.isInnerSource) accept" }
        rules += allowed.map { "\(ip) saddr \($0) \(ip) saddr != @sources accept" }
        return rules + [Drop.strangers.verdict]
    }

    private var tunnelled: Chain {
        let accepting = own.map { "\(ip) daddr \($0.quickMatch()) accept" } + Self.answers
        return Chain(name: "tunnelled", rules: accepting + [droppingMulticast, Drop.misdirected.verdict])
    }

    // MARK: Other interfaces

    /// Returns the chains that judge incoming packets by their interface. They run before destinations are translated,
    /// so that published ports and masqueraded connections are not affected.
    private func arriving(_ interfaces: Interfaces) -> [Chain] {
        var all: [String] = []
        if admitsOnlyMembers {
            all += OtherNetworkRules(filter: self, interfaces: interfaces).findingForgeries
            all += vxlan.flatMap { isFrame in allowed.map { "\(isFrame) \(ip) saddr \($0) jump allowed_frames" } }
        }
        all += shortcuts(interfaces) + ingress.acceptingFlannelsPackets(interfaces)
        all += ingress.devices.map { device in
            let chain = unpairedDevices.contains(device) ? "decapsulated" : "tunnelled"
            return "iifname \(device.asInterface) \(admitsOnlyMembers ? "goto \(chain)" : "accept")"
        }
        all.append("\(ip) daddr \(network) goto untunnelled")
        all += (ingress.checksAllSources ? [network] : own).map {
            "\(ip) saddr \($0.quickMatch()) goto untunnelled"
        }

        var direct = ["iifname \"lo\" accept"]
        if network.family == .v6 {
            // IPv6's counterpart of ARP passes these chains.
            direct += ["solicit", "advert"].map { "icmpv6 type nd-neighbor-\($0) fib daddr type local accept" }
        }
        for overlap in interfaces.overlaps {
            direct.append("\(ip) daddr \(overlap.address) accept")
            direct.append("\(ip) daddr \(overlap.lan) fib daddr oifname \(overlap.name.asInterface) accept")
            direct.append(
                "iifname \(overlap.name.asInterface) \(ip) saddr \(overlap.lan) \(ip) daddr != \(network) accept")
        }
        let isForeign = own.map { "\(ip) saddr != \($0) \(ip) daddr != \($0) " }.joined()
        for name in interfaces.lateUplinks {
            let isTransit = "iifname \(name.asInterface) \(isForeign)fib daddr type != local"
            // `routed` cannot look up the route back.
            direct += allowed.map { "\(isTransit) \(ip) saddr \($0) \(Self.lacksRouteBack) jump other_bridge" }
            direct.append("\(isTransit) accept")
        }
        for name in interfaces.sideBridges {
            // A container's packet that has left by another card is tracked already. A forged one must not begin a
            // connection, whose answers would pass. `confine` never returns; as a jump, the fallback may leave this out.
            direct += own.map { "iifname \(name.asInterface) \(ip) saddr \($0) ct status confirmed jump confine" }
        }
        direct += interfaces.uplinks.map { "iifname \($0.asInterface) goto outside" }
        // This machine's containers, of any network.
        direct.append("\(TrustedBridges.isInput) accept")
        // Routed containers, and those on a bridge that feltd has not seen yet.
        direct += own.map { "\(ip) saddr \($0) \(Self.hasRouteBack) accept" }
        direct += ["meta iifkind \"bridge\" goto other_bridge", "goto outside"]
        // A bridged packet is tracked too, so a stranger could forge the request that it answers.
        let routableAnswers = Self.answers.map { "\(Self.hasRouteBack) \($0)" }
        let hosts = allowed.flatMap { block in routesBack(interfaces).map { "\(ip) saddr \(block) \($0)" } }
        return [
            Chain(name: "arriving", hook: ConnectionCounters.trackedHook, rules: all),
            Chain(name: "untunnelled", rules: direct),
            Chain(
                name: "outside", rules: forgedErrors + outside(hosts: hosts, answers: Self.answers, refusal: \.verdict)),
            Chain(
                name: "other_bridge",
                rules: forgedErrors + outside(hosts: hosts, answers: routableAnswers) { _ in "goto confine" }),
        ]
    }

    /// No router sees a connection within an encrypted cluster, so an ICMP error about one is forged. As a jump, the
    /// fallback may leave this out.
    private var forgedErrors: [String] {
        guard ingress.refusesCleartext, admitsOnlyMembers else { return [] }
        return ["ct state related ct original \(ip) saddr \(network) ct original \(ip) daddr \(network) jump confine"]
    }

    /// Lets a refused packet cross its bridge, and go nowhere else. Its destination must not be translated, because
    /// br_netfilter would then hand it to this machine.
    private func confining(_ interfaces: Interfaces) -> [Chain] {
        let drop = Drop.outsiders.verdict
        let isForPeer = "\(ip) daddr \(network)" + own.map { " \(ip) daddr != \($0)" }.joined()
        let untranslated = [
            "ct state invalid,untracked", "ct direction original ct status & dnat == 0",
            "ct direction reply ct status & snat == 0",
            // Only its port changes. A forwarded call that crosses a second bridge, such as Proxmox's fwbr, is tracked
            // twice, and the kernel gives the second entry another source port.
            "ct direction reply \(isForPeer)",
        ]
        return [
            // The last rule also stands in if the kernel refuses the others.
            Chain(name: "confine", rules: untranslated.map { "\($0) \(BridgedPackets.confinement)" } + [drop]),
            // The first chain that sets a connection's destination decides, and none can have a lower priority.
            Chain(
                name: Self.untranslatingChain, hook: "nat hook prerouting priority -199",
                rules: ["\(BridgedPackets.isConfined) dnat to \(ip) daddr"]),
            Chain(
                name: "confined_input", hook: "filter hook input priority filter - 10",
                rules: ["\(BridgedPackets.isConfined) \(drop)"]
                    + fromBareStacks(interfaces).map { "\($0) \(ip) daddr \(network) \(drop)" }),
        ]
    }

    /// The conditions for a LAN's packets that arrive through `Interfaces.bareStacks`.
    func fromBareStacks(_ interfaces: Interfaces) -> [String] {
        guard admitsOnlyMembers else { return [] }
        return interfaces.bareStacks.map { stack in
            // The interface also answers the containers' ARP requests for their gateway.
            let containers = stack.hasContainers ? own : []
            return "iifname \(stack.name.asInterface)" + containers.map { " \(ip) saddr != \($0)" }.joined()
        }
    }

    /// Judges the packets that `untunnelled` could not tell from `BridgedPackets`.
    private func routed(_ interfaces: Interfaces) -> [Chain] {
        guard !interfaces.lateUplinks.isEmpty else { return [] }
        // Such an exit takes a confined packet back if it has the exit's hardware address.
        let stacked = interfaces.stackedExits.map(\.name)
        var rules = stacked.flatMap { name in
            own.map { "iifname \(name.asInterface) \(ip) saddr \($0) goto routed_outside" }
        }
        rules += own.map { "\(ip) daddr \($0.quickMatch()) accept" } + ["ct status dnat accept"]
        for overlap in interfaces.overlaps {
            let name = overlap.name.asInterface
            rules.append("oifname \(name) \(ip) daddr \(overlap.lan) accept")
            rules.append("iifname \(name) \(ip) saddr \(overlap.lan) \(ip) daddr != \(network) accept")
        }
        let sides = ingress.checksAllSources ? ["daddr", "saddr"] : ["daddr"]
        for name in interfaces.lateUplinks + stacked {
            rules += sides.map { "iifname \(name.asInterface) \(ip) \($0) \(network) goto routed_outside" }
        }
        let hosts = allowed.map { "\(ip) saddr \($0)" }
        return [
            Chain(name: "routed", hook: "filter hook postrouting priority filter - 3", rules: rules),
            Chain(name: "routed_outside", rules: outside(hosts: hosts, answers: Self.answers, refusal: \.verdict)),
        ]
    }

    /// Accepts the containers' usual packets with fewer steps. `untunnelled` would accept each of them too.
    private func shortcuts(_ interfaces: Interfaces) -> [String] {
        let fromContainers = own.map { "\(ip) saddr \($0.quickMatch()) \(TrustedBridges.isInput) accept" }
        guard admitsOnlyMembers, ingress.acceptsPlainRoutes, !ingress.refusesCleartext else { return fromContainers }
        let isForeign = own.map { "\(ip) saddr \($0.quickMatch("!=")) " }.joined()
        // A name that is matched by its start could be a tunnel's too.
        let links = interfaces.uplinks.filter { $0.plainInterfacePrefix == $0 && !ingress.devices.contains($0) }
        return fromContainers
            + links.map { "\(ip) saddr \(network) iifname \($0.asInterface) \(isForeign)\(isFromMembersSubnet) accept" }
    }

    /// Valid only for an address within the cluster's network.
    func isInMembersSubnet(_ field: String) -> String { "\(ip) \(field) & \(subnetMask(network.family)) @sources" }
    private var isFromMembersSubnet: String { isInMembersSubnet("saddr") }

    /// The rules for packets that come neither from a tunnel nor from this machine's containers.
    /// - Parameter hosts: the conditions for the hosts of --allow-from.
    private func outside(hosts: [String], answers: [String], refusal: (Drop) -> String) -> [String] {
        var rules = ingress.refusesCleartext ? ["\(ip) saddr \(network) \(refusal(.cleartext))"] : []
        guard admitsOnlyMembers else { return rules }
        rules += callers.map { "\($0) accept" }
        rules += own.map { "\(ip) saddr \($0) \(refusal(.outsiders))" }
        if ingress.acceptsPlainRoutes {
            rules += ["\(ip) saddr \(network) \(isFromMembersSubnet) accept", "\(ip) saddr @sources accept"]
        }
        if vouchesForSources { rules.append("\(ip) saddr \(network) \(refusal(.outsiders))") }
        rules += hosts.map { "\($0) accept" }
        // The connections of a banned machine's containers end with the ban.
        rules += answers.map { "\(ip) saddr != \(network) \($0)" }
        return rules + [refusal(.outsiders)]
    }

    /// The rules for the packets that may leave unencrypted. The usual packets come first.
    private var plainExits: [String] {
        var rules = own.map { "\(ip) daddr \($0.quickMatch()) accept" }
        if ingress.acceptsPlainRoutes {
            let isUnreadable = hasIPv6Gateways && network.family == .v4
            rules.append(
                isUnreadable ? "ip daddr & \(subnetMask(.v4)) @sources accept" : "rt \(ip) nexthop @sources accept")
        }
        rules += allowed.filter { $0.overlaps(network) }.map { block in
            "\(ip) daddr \(block.prefixLength < network.prefixLength ? network : block) accept"
        }
        // A host with an address in an unused part of the range may call the machine, for example with SSH.
        if !ingress.isAutomatic { rules.append("\(ip) saddr != \(network) ct direction reply accept") }
        // With br_netfilter, the packets between other members pass this hook if a bridge of this machine connects them.
        return rules + own.map { "\(ip) saddr \(network) \(ip) saddr != \($0) accept" }
    }

    /// Any DHCP server can put a card into a member's subnet. The machine must stay reachable in that LAN, but in an
    /// encrypted cluster, what its containers send to that member must not follow, whichever address they send from.
    private var overlapVerdicts: [String] {
        guard ingress.refusesCleartext else { return ["accept"] }
        let containers = sets.contains(.containers) ? ["\(ip) saddr @containers \(Drop.cleartext.verdict)"] : []
        return ["meta iif 0 accept", "ct status dnat ct direction reply accept"] + containers
            + ["\(ip) saddr != \(network) accept"]
    }

    /// Returns the chain that keeps cleartext from leaving the machine. Without a route into the tunnel, a packet for a
    /// peer would follow the default route.
    func leaving(_ interfaces: Interfaces) -> TableContents.Chain {
        var rules = ["\(ip) daddr != \(network) accept"]
        if guardsExits, !ingress.refusesCleartext { rules += plainExits }
        rules += (devices + ["\"lo\""]).map { "oifname \($0) accept" }
        for overlap in interfaces.overlaps {
            rules += overlapVerdicts.map { "oifname \(overlap.name.asInterface) \(ip) daddr \(overlap.lan) \($0)" }
        }
        if !interfaces.uplinkBridges.isEmpty { rules += interfaces.skippingBridged }
        rules += interfaces.uplinks.map { "oifname \($0.asInterface) \(Drop.cleartext.verdict)" }
        rules += own.map { "\(ip) daddr \($0.quickMatch()) accept" } + ["\(TrustedBridges.isOutput) accept"]
        // Bridged packets. They may be this machine's own, which have left by another card.
        rules.append("meta oifkind \"bridge\" meta iif 0 accept")
        return Chain(name: "leaving", hook: ConnectionCounters.lateHook, rules: rules + [Drop.cleartext.verdict])
    }
}

extension Ingress {
    /// The conditions for this network's VXLAN packets. Other networks may share the port.
    var vxlanConditions: [String] {
        guard let tunnel = tunnels.first(where: { $0.vni != nil }), let vni = tunnel.vni, let port = tunnel.port else {
            return []
        }
        // The kernel loads four bytes faster than three.
        return ["udp dport \(port) @th,96,32 & 0xffffff00 == \(UInt64(vni) << 8)"]
    }

    /// The rules that leave VXLAN packets for `Interfaces.flannelSubnets` alone.
    func acceptingFlannelsFrames(_ interfaces: Interfaces) -> [String] {
        interfaces.flannelSubnets.flatMap { subnet in
            vxlanConditions.map { "\($0) \(subnet.isInnerDestination) accept" }
        }
    }

    /// The same once they are unpacked. Nobody has checked their senders, so they must not pass for members'.
    func acceptingFlannelsPackets(_ interfaces: Interfaces) -> [String] {
        guard let network = networks[.v4], let device = tunnels.first(where: { $0.vni != nil })?.device else {
            return []
        }
        return interfaces.flannelSubnets.map {
            "iifname \(device.asInterface) ip daddr \($0) ip saddr != \(network) accept"
        }
    }
}
