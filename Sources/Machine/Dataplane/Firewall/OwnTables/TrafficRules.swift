package import Addressing

/// The rules for the traffic of containers and of WireGuard, as our own nftables table. It is replaced atomically. A
/// drop in another table is final; `RuntimeRules` handles those.
package struct TrafficRules: Hashable, Sendable {
    /// The cluster's IPv4 network, which marks the tables of both families.
    var identity: IPv4Block
    /// The cluster's network in the table's address family.
    package var network: AnyIPBlock
    /// This node's subnet in that family. Nil if the node has none, as for an observer.
    package var ownSubnet: AnyIPBlock?
    /// --ip-masq, with flannel's meaning: traffic within the cluster keeps its source address, and traffic that leaves
    /// the cluster gets the machine's. Multicast, and packets that another program has marked with 0x4000, are not
    /// changed.
    package var masquerades = true
    /// Whether peers see containers by their own addresses even if a runtime masquerades everything that leaves its
    /// bridge. The first chain that sets a connection's source address decides, and this one sets the address that it
    /// already has.
    package var keepsSources = false
    /// The machine's other networks that a runtime masquerades, if `steadySource` needs them.
    var masqueradedNetworks: [AnyIPBlock] = []
    /// An interface from which packets in the name of this machine's containers are dropped. firewalld trusts the
    /// containers by their addresses, which others could forge.
    package var guardedInterface: String?
    /// The UDP port that WireGuard shares with gossip. Nil if WireGuard has a port of its own, or is not used.
    package var sharedPort: SharedPort?
    /// The UDP flows whose source ports are swapped. Empty for IPv6.
    var movedFlows: [MovedFlow] = []
    var filter: PacketFilter?
    var interfaces = Interfaces()
    /// The address at which VXLAN's own packets stay out of connection tracking. Nil if they are tracked, or if
    /// the `NameDiversion` sees to that.
    var untracked: AnyIPAddress?
    /// This node's published IPv6 addresses.
    var published: [AnyIPAddress] = []
    /// The guests that this node serves. Nil without guests, and for IPv6.
    var guests: GuestPlan?
    /// The rules that count containers' connections. Nil without a subnet, and for IPv6.
    var counters: ConnectionCounters?
    /// Whether this table counts the connections that are tried. False if the `NameDiversion` counts them.
    var countsTries = true

    /// Gossip and WireGuard use one UDP port towards peers, so that a router needs one mapping for both, and a firewall
    /// one rule. Bytes 2 to 4 are zero in WireGuard's packets, and never in gossip's. Other
    /// firewalls see only the shared port: incoming packets are changed after them, outgoing ones before them.
    package struct SharedPort: Hashable, Sendable {
        package var port: UInt16
        /// The port of the WireGuard device.
        package var wireGuard: UInt16

        package init(_ port: UInt16, wireGuard: UInt16) {
            self.port = port
            self.wireGuard = wireGuard
        }
    }

    private typealias Chain = TableContents.Chain
    private var ip: String { network.family.keyword }
    /// Whether the Internet routes the containers' addresses, so that nothing may translate them.
    var isPublic: Bool { network.base.v6?.isPrivate == false }

    var contents: TableContents {
        let counting = counting
        let chains = [
            translation, sharing, moving, untracking, besideFirewalld, transit, filter?.chains(on: interfaces) ?? [],
            guests.map { GuestRules(guests: $0, network: network, interfaces: interfaces).chains } ?? [],
            steadySource, strays, counting,
        ].flatMap(\.self)
        return TableContents(
            network: identity,
            counters: PacketFilter.Drop.allCases.map(\.rawValue) + ConnectionCounters.names(in: counting),
            sets: filter?.sets ?? [],
            chains: chains.merging("forged", into: "untracked_prerouting").merging("redirects", into: "outer")
                .merging("untracked_output", into: "wireguard_out").merging("early", into: "untracked_prerouting")
                .merging("late", into: "strays").merging("late", into: "leaving")
                .merging("confined_input", into: "outer").merging("confined_input", into: "redirects")
                .merging("confined_input", into: "wireguard_in").merging("confined_input", into: "wireguard_in6")
                .merging("tracked", into: "arriving").merging("forwarded", into: "routing"), family: ip)
    }

    private var counting: [Chain] {
        guard let counters else { return [] }
        let early = Chain(name: "early", hook: ConnectionCounters.earlyHook, rules: counters.entries(.tried))
        let late = Chain(name: "late", hook: ConnectionCounters.lateHook, rules: counters.entries(.passed))
        let new = counters.newDatagrams(.tried)
        let tracked = Chain(name: "tracked", hook: ConnectionCounters.trackedHook, rules: [new.entry])
        let tries = countsTries ? [early] + counters.chains(.tried) : []
        return tries + [tracked, late] + new.chains + counters.chains(.passed)
    }

    /// The chain that gives this machine's own packets for the cluster its published address. Without a subnet the
    /// kernel may send from a temporary address, by which no peer knows this machine.
    private var publishedSource: [Chain] {
        guard let address = published.first, filter?.ingress.networks[.v6] != nil else { return [] }
        let rule = "ip6 daddr \(network) ip6 saddr != \(address) fib saddr type local snat to \(address)"
        return [Chain(name: "sources", hook: "nat hook postrouting priority srcnat - 1", rules: [rule])]
    }

    private var translation: [Chain] {
        guard let ownSubnet else { return publishedSource }
        // IPv6 is masqueraded without being asked for, so it must not lend the machine's address to other networks.
        let senders = network.family == .v6 ? " fib saddr type local" : ""
        let peers = isPublic ? "" : " \(ip) daddr \(network)"
        let sources = Chain(
            name: "sources", hook: "nat hook postrouting priority srcnat - 1",
            rules: ["\(ip) saddr \(ownSubnet)\(peers) \(ip) daddr != \(ownSubnet) snat to \(ip) saddr"])
        let masquerade = Chain(
            name: "postrtg", hook: "nat hook postrouting priority srcnat",
            rules: interfaces.skippingBridged + [
                Self.leavingToKubernetes,
                "\(ip) saddr \(ownSubnet) \(ip) daddr \(network) return",
                "\(ip) saddr \(network) \(ip) daddr \(ownSubnet) return",
                "\(ip) saddr != \(network) \(ip) daddr \(ownSubnet) return",
                "\(ip) saddr \(network) \(ip) daddr != \(network.family.multicast) masquerade fully-random",
            ] + keepingPortsTowardsGuests + [
                "\(ip) saddr != \(network) \(ip) daddr \(network)\(senders) masquerade fully-random"
            ])
        return (keepsSources ? [sources] : []) + (masquerades ? [masquerade] : [])
    }

    /// A device may answer to a fixed port. Guests have the last eighth of every node's subnet.
    private var keepingPortsTowardsGuests: [String] {
        guard let subnet = ownSubnet?.v4, let block = subnet.guestBlock else { return [] }
        let bits = IPv4Address(bits: block.base.bits - subnet.base.bits)
        return ["ip saddr != \(network) ip daddr \(network) ip daddr & \(bits) == \(bits) masquerade"]
    }

    /// kube-proxy masquerades the packets that it has marked, and removes the mark.
    private static let leavingToKubernetes = "meta mark & 0x00004000 == 0x00004000 return"

    /// Whether `translation` masquerades every other network on its way to the cluster.
    var masqueradesAllNetworks: Bool { masquerades && network.family == .v4 }

    /// Masquerading takes the address of the outgoing interface, and ends a connection whose interface changes. With
    /// auto, the connections that would be masqueraded get the tunnels' address instead, which holds on every path.
    private var steadySource: [Chain] {
        guard let filter, filter.ingress.isAutomatic, let ownSubnet else { return [] }
        let sources = masqueradesAllNetworks ? ["!= \(network)"] : masqueradedNetworks.map(\.description)
        guard !sources.isEmpty else { return [] }
        let noPeers = [ownSubnet] + filter.allowed.filter { network.contains($0) }
        var rules = ["\(ip) daddr != \(network) return"] + noPeers.map { "\(ip) daddr \($0) return" }
        rules += interfaces.overlaps.map { "oifname \($0.name.asInterface) \(ip) daddr \($0.lan) return" }
        rules += interfaces.skippingBridged + [Self.leavingToKubernetes]
        rules += sources.map { "\(ip) saddr \($0) snat to \(ownSubnet.tunnelAddress)" }
        return [Chain(name: "steady_source", hook: "nat hook postrouting priority srcnat - 1", rules: rules)]
    }

    private var strays: [Chain] {
        guard let filter else { return [] }
        return StrayRules(ingress: filter.ingress, network: network, ownSubnet: ownSubnet, interfaces: interfaces)
            .chains
    }

    /// The chains that rewrite WireGuard's packets for the `sharedPort`. On the loopback interface, feltd and the
    /// device exchange relayed packets by their own ports.
    private var sharing: [Chain] {
        guard let (port, device) = sharedPort.map({ ($0.port, $0.wireGuard) }) else { return [] }
        // The kernel would send from a temporary address, for which the peer's router is not open.
        let isUnpublished = published.map { "ip6 saddr != \($0)" }.joined(separator: " ")
        let sources = published.compactMap { address in
            AnyIPBlock(containing: address, prefixLength: 64).map {
                "udp sport \(device) ip6 saddr \($0) \(isUnpublished) ip6 saddr set \(address)"
            }
        }
        let isWireGuard = network.family.quickUDP("udp dport \(port) @th,72,24 0x0 iifname != \"lo\"")
        let isFromDevice = network.family.quickUDP("udp sport \(device) oifname != \"lo\"")
        // IPv6 requires a checksum, so its rule is written over netlink.
        let setPort = network.family == .v4 ? Self.settingDestinationPort(device) : "udp dport set \(device)"
        return [
            Chain(
                name: network.family == .v4 ? "wireguard_in" : "wireguard_in6",
                hook: "filter hook input priority security",
                rules: ["\(isWireGuard) \(setPort)"], distrustsNFT: network.family == .v6),
            Chain(
                name: "wireguard_out", hook: "filter hook output priority raw",
                rules: sources + ["\(isFromDevice) udp sport set \(port)"]),
        ]
    }

    /// Returns the statements that set the destination port of UDP over IPv4. `udp dport set` can make the kernel drop
    /// the packet. nft before 1.1.1 updates even a checksum of 0, which means none. A later nft spoils the sum that
    /// conntrack has computed where the network card did not. So this sets the port as raw bytes and removes the
    /// checksum: WireGuard and gossip authenticate their packets. Two bytes at once would be saved as `udp dport set`.
    private static func settingDestinationPort(_ port: UInt16) -> String {
        "@th,16,8 set \(port >> 8) @th,24,8 set \(port & 0xFF) @th,48,8 set 0 @th,56,8 set 0"
    }

    /// The chains that swap the ports of `movedFlows`. They lie between the chains of `sharing` and the other
    /// firewalls, which see the ports that the router sees.
    private var moving: [Chain] {
        guard !movedFlows.isEmpty else { return [] }
        var incoming: [String] = []
        var outgoing: [String] = []
        for flow in movedFlows {
            let from = "ip saddr \(flow.peer.address) udp sport \(flow.peer.port)"
            incoming.append("\(from) udp dport \(flow.port) \(Self.settingDestinationPort(flow.usualPort))")
            for (old, new) in [(flow.usualPort, flow.port), (flow.port, flow.usualPort)] {
                let to = "ip daddr \(flow.peer.address) udp sport \(old) udp dport \(flow.peer.port)"
                outgoing.append("\(to) udp sport set \(new) accept")
            }
        }
        return [
            Chain(name: "moved_in", hook: "filter hook input priority security - 1", rules: incoming),
            Chain(name: "moved_out", hook: "filter hook output priority raw + 1", rules: outgoing),
        ]
    }

    private var untracking: [Chain] {
        guard let untracked, let packets = filter?.vxlan, !packets.isEmpty else { return [] }
        let rules = Untracking(packets, at: untracked)
        return [
            Chain(name: "untracked_prerouting", hook: ConnectionCounters.earlyHook, rules: rules.incoming),
            Chain(name: "untracked_output", hook: "filter hook output priority raw", rules: rules.outgoing),
        ]
    }

    /// Keeps the interfaces that forward only for Felt from making the machine a router. See `Forwarding`.
    private var transit: [Chain] {
        guard !interfaces.guarded.isEmpty || interfaces.guardsAll || interfaces.separatesExits else { return [] }
        var rules = interfaces.networks.map { "\(ip) daddr \($0) accept" } + ["ct direction reply accept"]
        rules += (guests?.devices ?? []).map { "ct status dnat ip daddr \($0.link.target) accept" }
        if network.family == .v6 {
            rules += interfaces.guardedBridges.map { "iifname \($0.asInterface) oifname \($0.asInterface) accept" }
        }
        var exits: [Chain] = []
        if interfaces.separatesExits {
            // The runtime decides about its own bridges.
            rules += interfaces.exits.map { "iifname \($0.asInterface) goto exits" }
            exits = [
                Chain(
                    name: "exits",
                    rules: interfaces.exits.map { "oifname \($0.asInterface) \(PacketFilter.Drop.transit.verdict)" })
            ]
        } else if interfaces.guardsAll {
            rules += interfaces.exits.map { "iifname \($0.asInterface) \(PacketFilter.Drop.transit.verdict)" }
            rules += interfaces.networks.map { "\(ip) saddr \($0) accept" } + [PacketFilter.Drop.transit.verdict]
        }
        for name in interfaces.guarded {
            let from = "iifname \(name.asInterface)"
            // With br_netfilter, the frames within a bridge pass this hook.
            if interfaces.guardedBridges.contains(name) { rules.append("\(from) oifname \(name.asInterface) accept") }
            if !interfaces.exits.contains(name) {
                rules += interfaces.networks.map { "\(from) \(ip) saddr \($0) accept" }
            }
            rules.append("\(from) \(PacketFilter.Drop.transit.verdict)")
        }
        return [Chain(name: "routing", hook: "filter hook forward priority filter - 10", rules: rules)] + exits
    }
}

/// UDP over IPv4 to one endpoint, whose source port is swapped with another. Packets from there arrive at both.
package struct MovedFlow: Hashable, Sendable {
    package let peer: Endpoint
    let usualPort: UInt16
    let port: UInt16

    package init(to peer: Endpoint, usualPort: UInt16, port: UInt16) {
        self.peer = peer
        self.usualPort = usualPort
        self.port = port
    }
}
