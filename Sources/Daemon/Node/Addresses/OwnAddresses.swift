package import Addressing
package import Dataplane
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import Netlink
internal import Paths
internal import Settings

/// The machine's addresses, grouped by what the node uses them for.
struct OwnAddresses: Equatable, Sendable {
    /// The endpoints in the node's record. Peers send their containers' packets to the first.
    let endpoints: [Endpoint]
    let link: NodeLink
    /// The addresses at which peers may reach this machine, for the table of paths.
    let local: [LocalAddress]
    /// Where the node searches for peers.
    let lans: [Underlay]

    /// A socket can join 20 groups (net.ipv4.igmp_max_memberships).
    private static let maxLANs = 16

    /// - Parameters:
    ///   - overlay: the cluster's network, if it is known.
    ///   - hasIPv6: whether the kernel has it.
    ///   - devices: the guests that this machine serves on its LANs.
    init(
        _ attachment: NetworkAttachment, _ configuration: FeltdConfiguration, publicAddress: AnyIPAddress?,
        overlay: IPv4Block?, hasIPv6: Bool, devices: Set<DeviceLink> = []
    ) {
        let (underlay, bound) = (attachment.underlay, configuration.boundAddress)
        let outer = attachment.addresses.filter {
            $0.underlay == underlay || overlay?.contains($0.underlay.address) != true
        }
        let usesIPv6 = configuration.listeningAddress(over: underlay, hasIPv6: hasIPv6).family == .v6
        let allowed = outer.filter {
            $0.isAllowed && (bound == nil || bound == $0.underlay.address)
                && (usesIPv6 || $0.underlay.address.family == .v4)
        }
        let stable = allowed.filter(\.isStable)
        let first = publicAddress ?? underlay.address
        var others = stable.map(\.underlay.address).filter { $0 != first }
        // IPv6 gets the last place, and those that IPv4 leaves.
        let (ipv4, room) = (others.filter { $0.family == .v4 }, NodeRecord.maxEndpoints - 2)
        let ipv6 = others.filter { $0.family == .v6 }
        others = Array(ipv4.prefix(room)) + ipv6 + Array(ipv4.dropFirst(room))
        endpoints = ([first] + others).prefix(NodeRecord.maxEndpoints).map {
            Endpoint(address: $0, port: configuration.bindPort)
        }
        let firstIPv6 = endpoints.first { $0.address.family == .v6 }?.address
        // With br_netfilter, which a runtime may load at any time, a bridge passes on a translated packet itself, and
        // never by the port that it came from. So connections between peers and the underlay's LAN need a tunnel.
        let hasDeviceInLAN = devices.contains {
            $0.interface == underlay.name || underlay.lan.contains(.v4($0.nextHop))
        }
        let masqueradesLAN =
            configuration.masquerades && configuration.allowedSources.contains(where: underlay.lan.overlaps)
        let needsTunnel = attachment.isBridged && (hasDeviceInLAN || masqueradesLAN)
        link = NodeLink(
            hardwareAddress: attachment.hardwareAddress,
            hasIPv6Network: outer.contains {
                $0.underlay.address == firstIPv6 && $0.underlay.interfaceIndex == underlay.interfaceIndex
            }, declinesPlainRoutes: !configuration.usesPlainRoutes || needsTunnel, mtu: UInt16(clamping: underlay.mtu))
        // A network that the operator has excluded ranks last, like another VPN.
        local = outer.map {
            LocalAddress(
                $0.underlay.address, prefixLength: $0.underlay.prefixLength,
                isTunnel: $0.underlay != underlay && ($0.isTunnel || !allowed.contains($0)))
        }
        lans = stable.filter {
            $0.hasCarrier && !$0.isTunnel && ($0.underlay.prefixLength < 32 || $0.underlay.address.family == .v6)
        }
        .prefix(Self.maxLANs).map(\.underlay)
    }

    func contains(_ address: AnyIPAddress) -> Bool { local.contains { $0.address == address } }
}

extension FeltdConfiguration {
    /// :: stands for both families. An insecure cluster relies on NAT or a firewall, which IPv6 might bypass.
    /// - Parameter hasIPv6: whether the kernel has it.
    package func listeningAddress(over underlay: Underlay, hasIPv6: Bool) -> AnyIPAddress {
        let usesIPv6 = underlay.address.family == .v6 || (bindAddress.map { $0.family == .v6 } ?? !insecure)
        return boundAddress ?? (usesIPv6 && hasIPv6 ? IPFamily.v6 : .v4).unspecified
    }

    /// Whether the node searches its LANs for missing peers. Multicast does not reach a socket with an address.
    var searchesLANs: Bool { allowsMulticast && !insecure && boundAddress == nil }
}

extension ClusterView {
    /// A token that leads a new machine to the cluster.
    func token(with key: ClusterKey) -> JoinToken {
        let peers = gossip.ledger?.table.all.map(\.record).sorted { $0.nodeID < $1.nodeID } ?? []
        let named = ([setup.firstRecord] + peers.filter { gossip.isLive($0.nodeID) }).first { $0.publicName != nil }
        let name = named.flatMap { try? HostPort(parsing: "\($0.publicName ?? ""):\($0.endpoint.port)") }
        return JoinToken(key: key, clusterID: setup.clusterID, seeds: tokenSeeds, name: name)
    }

    private var tokenSeeds: [Endpoint] {
        let own = (gossip.ledger?.own ?? setup.firstRecord).endpoints
        let peers = (gossip.ledger?.table.all.map(\.record) ?? [])
            .filter { $0.nodeID != gossip.nodeID && gossip.isLive($0.nodeID) }
            .sorted { ($0.isBehindNAT ? 1 : 0, $0.nodeID) < ($1.isBehindNAT ? 1 : 0, $1.nodeID) }
            .map { record -> [Endpoint] in
                guard let proven = gossip.path(to: record.nodeID, at: now)?.lastDirect,
                    !record.endpoints.contains(proven)
                else { return record.endpoints }
                return [proven] + record.endpoints
            }
        return JoinToken.seeds(own: own + gossip.observedEndpoints.prefix(1), peers: peers)
    }
}

extension JoinToken {
    /// Returns the endpoints for a token: this node's, then the first of each peer, then the second, as far as there is
    /// room. Peers with a public address come first.
    static func seeds(own: [Endpoint], peers: [[Endpoint]]) -> [Endpoint] {
        func isPublic(_ peer: [Endpoint]) -> Bool { peer.first?.address.isPrivate == false }
        let ranked = peers.filter(isPublic) + peers.filter { !isPublic($0) }
        let theirs = (0...NodeRecord.maxEndpoints).flatMap { place in
            ranked.compactMap { $0.dropFirst(place).first }
        }
        // A new machine may have only one family.
        let firsts = IPFamily.allCases.compactMap { family in (own + theirs).first { $0.address.family == family } }
        var seen: Set<Endpoint> = []
        return Array((own + firsts + theirs).filter { $0.port != 0 && seen.insert($0).inserted }.prefix(maxSeeds))
    }
}
