internal import Addressing
internal import Netlink

/// This machine's interfaces, as far as the firewall's rules depend on them. Containers that start or end change none.
struct Interfaces: Hashable, Sendable {
    /// An address of this machine in a LAN that overlaps the cluster's network.
    struct Overlap: Hashable, Sendable {
        var name: String
        var address: AnyIPAddress
        var lan: AnyIPBlock
    }

    /// An interface on top of a bridge with a network card, such as a VLAN or a macvlan.
    struct Stack: Hashable, Sendable {
        var name: String
        var bridge: String
        /// Whether that is a bridge of this node's subnet.
        var hasContainers = false
    }

    /// Two interfaces in one LAN. A host's packets may arrive on either, because both answer ARP.
    struct Twins: Hashable, Sendable {
        var input: String
        var output: String
    }

    /// The Felt networks on this machine.
    var networks: [AnyIPBlock] = []
    /// The interfaces that lead to other machines, even if they are bridges: the underlay, `LinkSurvey.outward`, and
    /// `leasedCards`.
    var uplinks: [String] = []
    /// The `uplinks` that are such only by an address from DHCP or SLAAC. They may lead to a private LAN.
    var leasedCards: [String] = []
    /// The uplinks that are bridges.
    var uplinkBridges: [String] = []
    /// The `uplinkBridges` without the underlay.
    var sideBridges: [String] = []
    /// The stacked exits. With br_netfilter, prerouting may see their packets as the bridge's, so that bridge is an
    /// uplink even without an address. Every interface on top of an uplink counts.
    var stackedExits: [Stack] = []
    /// The stacked interfaces without an address whose bridge is no uplink. The machine has no part in that LAN.
    var bareStacks: [Stack] = []
    /// The exits that share a LAN, in both orders. Read only with --allow-from.
    var twins: [Twins] = []
    /// The exits without ARP, such as a modem or a VPN. Their routes need no gateway.
    var pointToPointExits: [String] = []
    /// See `BridgedPackets`.
    var recognisesBridged = false
    /// The interfaces that lead out of the machine, besides the tunnels.
    var exits: [String] = []
    /// The interfaces with an address that the node publishes. The underlay counts only if `RuntimeRules.opensUnderlay`
    /// is false.
    var alternatives: [String] = []
    /// The bridges with an address of this node's subnet.
    var ownBridges: [String] = []
    /// The networks of the machine's other containers and virtual machines. Read only with auto.
    var otherBridgeNetworks: [AnyIPBlock] = []
    /// The subnets of a flannel that serves another network through this network's VXLAN device.
    var flannelSubnets: [AnyIPBlock] = []
    var overlaps: [Overlap] = []
    /// The interfaces that forward only for Felt, or are about to. Tunnels are left out.
    var guarded: [String] = []
    var guardedBridges: [String] = []
    /// The interfaces that are about to forward for Felt, but do not forward yet. Tunnels are included.
    var closed: [String] = []
    /// Whether all interfaces forward only for Felt, or are about to. IPv6 has one switch for all.
    var guardsAll = false
    /// Whether a container runtime has turned forwarding on, on a machine that is no router.
    var separatesExits = false
    var ipv6Forwarding: IPv6Forwarding?
}

/// A snapshot of the kernel's interfaces, without the loopback interface and IPv6's link-local addresses.
struct LinkSurvey {
    let links: [Link]
    let addresses: [Int32: [InterfaceAddress]]
    /// The interfaces with a default route, and the bridges with a port that belongs to no container or virtual machine.
    let outward: Set<Int32>

    init(_ netlink: inout NetlinkSocket) throws(NetlinkError) {
        // The links come last, so a bridge that gets a card and then an address is never seen with the address alone.
        addresses = Dictionary(
            grouping: try netlink.allAddresses().filter { $0.address.v6?.isLinkLocal != true }, by: \.interfaceIndex)
        let defaults = try netlink.allRoutes { $0.destination.prefixLength <= 1 }.map(\.interfaceIndex)
        links = try netlink.links().filter { !$0.isLoopback }.sorted { $0.name < $1.name }
        outward = LAN.bridges(among: links).union(defaults)
    }

    func hasAddress(_ link: Link, in subnet: AnyIPBlock?) -> Bool {
        addresses[link.index, default: []].contains { subnet?.contains($0.address) == true }
    }

    /// Any DHCP server can put a card into this node's subnet, so a leased address does not count there.
    func hasContainers(_ link: Link, in subnet: AnyIPBlock?) -> Bool {
        addresses[link.index, default: []].contains {
            subnet?.contains($0.address) == true && ($0.isPermanent || link.kind == "bridge")
        }
    }

    func isUplink(_ link: Link, for runtimes: RuntimeRules) -> Bool {
        link.name == runtimes.underlay || outward.contains(link.index) && !hasContainers(link, in: runtimes.ownSubnet)
    }

    func twins(among names: [String]) -> [Interfaces.Twins] {
        let lans = links.filter { names.contains($0.name) && $0.hasARP }.map { link in
            (name: link.name, blocks: Set(addresses[link.index, default: []].filter { !$0.isHostAddress }.map(\.block)))
        }
        return lans.flatMap { input in
            lans.filter { $0.name != input.name && !$0.blocks.isDisjoint(with: input.blocks) }
                .map { Interfaces.Twins(input: input.name, output: $0.name) }
        }
    }

    func outwardBridge(below link: Link) -> String? {
        guard let lower = link.peerIndex, link.peerNamespace == nil, outward.contains(lower) else { return nil }
        return links.first { $0.index == lower && $0.kind == "bridge" }?.name
    }
}

extension Interfaces {
    /// - Parameter networks: the other Felt networks on this machine, if the plan is for IPv4.
    init(for plan: FirewallPlan, beside networks: [AnyIPBlock]) throws(NetlinkError) {
        var netlink = try NetlinkSocket()
        let family = plan.network.family
        let others = family == .v4 ? networks : try IPv6Forwarding.networks(&netlink).filter { $0 != plan.network }
        let networks = [plan.network] + others
        self.init(networks: networks, recognisesBridged: BridgedPackets.areRecognisable)
        let survey = try LinkSurvey(&netlink)
        let (links, addresses, outward) = (survey.links, survey.addresses, survey.outward)
        let isRouter = family == .v6 || Forwarding.isOnForAll
        let tunnels = links.filter { $0.kind == "vxlan" && plan.runtimes.devices.contains($0.name) }
        let tunnelAddresses = tunnels.flatMap { addresses[$0.index] ?? [] }.map(\.address)
        for link in links {
            let (own, isTunnel) = (addresses[link.index] ?? [], plan.runtimes.devices.contains(link.name))
            guard !own.isEmpty || isTunnel else { continue }
            let isBridge = link.kind == "bridge"
            let hasContainers = survey.hasContainers(link, in: plan.runtimes.ownSubnet)
            let inFamily = own.filter { $0.address.family == family }
            var isUplink = survey.isUplink(link, for: plan.runtimes)
            if !isUplink, !isBridge, !isTunnel, !hasContainers, own.contains(where: { !$0.isPermanent }) {
                isUplink = true
                leasedCards.append(link.name)
            }
            let isInside =
                isBridge || isTunnel
                || (inFamily.isEmpty ? own : inFamily).allSatisfy { entry in
                    plan.runtimes.identity.contains(entry.address) || networks.contains { $0.contains(entry.address) }
                }
            let isPublished = inFamily.contains { plan.runtimes.pathAddresses.contains($0.address) }
            if isPublished, link.name != plan.runtimes.underlay || !plan.runtimes.opensUnderlay {
                alternatives.append(link.name)
            }
            if isUplink { uplinks.append(link.name) }
            if isUplink, isBridge { uplinkBridges.append(link.name) }
            if isUplink || !isInside, !link.hasARP { pointToPointExits.append(link.name) }
            if isBridge, !isUplink {
                let foreign = inFamily.map(\.block).filter { block in !networks.contains { $0.overlaps(block) } }
                if plan.filter?.ingress.isAutomatic == true { otherBridgeNetworks += foreign }
                flannelSubnets += foreign.filter { $0.family == .v4 && tunnelAddresses.contains($0.base) }
            }
            if isUplink || !isInside { exits.append(link.name) }
            if isBridge, hasContainers { ownBridges.append(link.name) }
            for entry in own where !entry.isHostAddress && (isUplink || !isBridge && !hasContainers && !isTunnel) {
                guard let lan = AnyIPBlock(containing: entry.address, prefixLength: entry.prefixLength),
                    lan.overlaps(plan.network)
                else { continue }
                overlaps.append(Overlap(name: link.name, address: entry.address, lan: lan))
            }
            let forwarding = isRouter ? .on : Forwarding(of: link.name)
            guard forwarding == .forContainers || forwarding == .off && plan.forwardsContainers else { continue }
            if forwarding == .off { closed.append(link.name) }
            if !isTunnel { guarded.append(link.name) }
            if isBridge { guardedBridges.append(link.name) }
        }
        for link in links where exits.contains(link.name) {
            guard let bridge = survey.outwardBridge(below: link), !ownBridges.contains(bridge) else { continue }
            stackedExits.append(Stack(name: link.name, bridge: bridge))
            guard !uplinks.contains(bridge) else { continue }
            uplinks.append(bridge)
            uplinkBridges.append(bridge)
        }
        // A macvtap and a bridge's port pass nothing to this machine, and a runtime's macvlan is down until it has moved.
        for link in links where addresses[link.index] == nil && link.isUp && link.master == nil {
            guard link.kind != "macvtap", let bridge = survey.outwardBridge(below: link) else { continue }
            let stack = Stack(name: link.name, bridge: bridge, hasContainers: ownBridges.contains(bridge))
            if uplinks.contains(bridge) { stackedExits.append(stack) } else { bareStacks.append(stack) }
        }
        if plan.filter?.allowed.isEmpty == false { twins = survey.twins(among: exits) }
        sideBridges = uplinkBridges.filter { $0 != plan.runtimes.underlay }
        guard family == .v6 else { return }
        // A runtime's bridges and the containers' links have no router behind them.
        let outer = links.filter { link in
            exits.contains(link.name) || outward.contains(link.index)
                || addresses[link.index]?.contains { !$0.isPermanent } == true
                || link.master == nil && !["bridge", "veth", "vxlan", "wireguard"].contains(link.kind)
        }
        let forwarding = IPv6Forwarding(
            wanted: plan.ipv6?.forwarding ?? .off, isShared: !others.isEmpty, isHost: plan.ipv6?.isHost == true,
            links: outer, addresses: addresses,
            underlay: plan.runtimes.underlay)
        ipv6Forwarding = forwarding
        guardsAll = forwarding.goal == .forContainers
        separatesExits = !guardsAll && plan.ipv6?.isHost == true
        if guardsAll || separatesExits { guardedBridges = links.filter { $0.kind == "bridge" }.map(\.name) }
    }
}
