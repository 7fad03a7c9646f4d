internal import Addressing
internal import Netlink

/// This machine's interfaces, as far as the firewall's rules depend on them. Containers that start or end change none.
struct Interfaces: Hashable, Sendable {
    /// An address of this machine in a LAN that overlaps the cluster's network.
    struct Overlap: Hashable, Sendable {
        var name: String
        var address: IPv4Address
        var lan: IPv4Block
    }

    /// The Felt networks on this machine.
    var networks: [IPv4Block] = []
    /// They lead to other machines, even if they are bridges: the underlay, those with a default route, and bridges
    /// with a port that belongs to no container or virtual machine.
    var uplinks: [String] = []
    /// All that lead out of the machine, besides the tunnels.
    var exits: [String] = []
    /// They have an address that the node publishes, and are not the underlay.
    var alternatives: [String] = []
    /// The bridges with an address of this node's subnet.
    var ownBridges: [String] = []
    var overlaps: [Overlap] = []
    /// They forward only for Felt, or are about to.
    var guarded: [String] = []
    var guardedBridges: [String] = []
    /// Those of `guarded` that do not forward yet.
    var closed: [String] = []
}

extension Interfaces {
    /// - Parameter networks: those of the other Felt networks on this machine.
    init(for plan: FirewallPlan, beside networks: [IPv4Block]) throws(NetlinkError) {
        let networks = [plan.network] + networks
        self.init(networks: networks)
        var netlink = try NetlinkSocket()
        let links = try netlink.links().filter { !$0.isLoopback }.sorted { $0.name < $1.name }
        let addresses = Dictionary(grouping: try netlink.addresses(), by: \.interfaceIndex)
        let defaults = try netlink.routes { $0.destination.prefixLength <= 1 }.map(\.interfaceIndex)
        let outward = LAN.bridges(among: links).union(defaults)
        let isRouter = Forwarding.isOnForAll
        for link in links {
            let (own, isTunnel) = (addresses[link.index] ?? [], plan.runtimes.devices.contains(link.name))
            guard !own.isEmpty || isTunnel else { continue }
            let isBridge = link.kind == "bridge"
            let hasContainers = own.contains { plan.runtimes.ownSubnet?.contains($0.address) == true }
            let isUplink = link.name == plan.runtimes.underlay || outward.contains(link.index) && !hasContainers
            let isInside = isBridge || own.allSatisfy { entry in networks.contains { $0.contains(entry.address) } }
            let isPublished = own.contains { plan.runtimes.pathAddresses.contains($0.address) }
            if isPublished, link.name != plan.runtimes.underlay { alternatives.append(link.name) }
            if isUplink { uplinks.append(link.name) }
            if isUplink || !isInside { exits.append(link.name) }
            if isBridge, hasContainers { ownBridges.append(link.name) }
            for entry in own where entry.prefixLength < 32 && (isUplink || !isBridge && !hasContainers && !isTunnel) {
                guard let lan = IPv4Block(containing: entry.address, prefixLength: entry.prefixLength),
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
    }
}
