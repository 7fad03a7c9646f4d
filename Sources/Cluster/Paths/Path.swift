package import Addressing
package import LeaseLedger

/// How datagrams reach a peer.
package enum Path: Hashable, Sendable {
    case direct(Endpoint)
    /// A path through a member that has direct paths to both nodes.
    case relayed(by: NodeID)

    /// The peer's endpoint. Nil if the path is relayed.
    package var endpoint: Endpoint? { if case .direct(let endpoint) = self { endpoint } else { nil } }
    /// The relaying member. Nil if the path is direct.
    package var relay: NodeID? { if case .relayed(let relay) = self { relay } else { nil } }
}

/// The kinds of paths, the best first.
package enum PathRank: Comparable, Hashable, Sendable {
    /// An address of the peer's record, on one of this machine's links.
    case lan
    case privateNetwork
    case ipv6
    case publicIPv4
    /// An endpoint that is not in the peer's record, such as the address that its NAT router gives it.
    case translated
    /// An address in another VPN.
    case tunnelled
    /// IPv6 between two nodes that are better off with IPv4.
    case spareIPv6
    case relayed
    /// A relay that forwards gossip, but not the containers' packets (--no-relay).
    case gossipOnly
}

/// The state of this node's path to a peer.
package struct PathStatus: Hashable, Sendable {
    package enum Evidence: Hashable, Sendable {
        /// The path has not been tested recently.
        case untested
        /// The peer answered on the path at this time.
        case proven(at: Instant)
        /// The peer has stopped answering. If it is live, a search is under way.
        case lost
        /// The peer is live, and a search has found no path. Further searches follow.
        case failed
    }

    /// The path in use. It stays after it is lost, until another one is proven.
    package var path: Path
    package var rank: PathRank
    package var evidence: Evidence
    /// The direct endpoint that this instance or an earlier one proved last. Nil if none was proven, or if it was
    /// dropped since, as when the peer's record withdraws it.
    package var lastDirect: Endpoint?
    /// The source of this node's datagrams, as the peer sees it. Nil if the peer has not reported it.
    package var seenAs: Endpoint?
    /// Whether a router changes the address of either node on this path.
    package var isTranslated: Bool
    /// An endpoint to try for WireGuard's packets while no path carries them: where a member sees the peer.
    package var fallback: Endpoint?
    /// The member through which the containers' packets go instead, because they do not arrive on `path`.
    package var detour: NodeID?
    package var use = PathUse.steady

    package var isOnDemand: Bool { use.policy.isOnDemand }
    package var isProven: Bool { if case .proven = evidence { true } else { false } }
}

/// An address of this machine at which peers may reach it.
package struct LocalAddress: Hashable, Sendable {
    package var address: AnyIPAddress
    package var prefixLength: Int
    /// Whether the interface belongs to another VPN.
    package var isTunnel: Bool

    package init(_ address: AnyIPAddress, prefixLength: Int, isTunnel: Bool = false) {
        self.address = address
        self.prefixLength = prefixLength
        self.isTunnel = isTunnel
    }

    package var network: AnyIPBlock? { AnyIPBlock(containing: address, prefixLength: prefixLength) }

    func isOnLink(_ other: AnyIPAddress) -> Bool { network?.contains(other) == true }
}

/// The next hop of a datagram, or of the answer to a datagram.
package struct Destination: Hashable, Sendable {
    /// The receiver's endpoint, or the relay's.
    package var endpoint: Endpoint
    package var forwarding: Forwarding?

    package init(_ endpoint: Endpoint, _ forwarding: Forwarding? = nil) {
        self.endpoint = endpoint
        self.forwarding = forwarding
    }

    package var path: Path { forwarding.map { .relayed(by: $0.relay) } ?? .direct(endpoint) }
}

/// The addresses of this node: its own, and the translated ones that peers see. Ranks and filters the peers' endpoints.
struct Surroundings: Sendable {
    /// The endpoints in this node's record.
    var endpoints: [Endpoint] = []
    var addresses: [LocalAddress] = []
    var isBehindNAT = false
    var offersWireGuard = false
    /// Whether this node's paths to metered peers can be idle (`NodeRecord.pausesPaths`).
    var pausesPaths = false
    var contact: NodeID?
    /// The cluster's network. No path may lead through the overlay itself.
    var overlay: IPv4Block?
    /// The endpoints that the operator has named for joining the cluster.
    var seeds: Set<Endpoint> = []
    /// The translated endpoints at which peers see this node, the latest first.
    private(set) var observed: [Endpoint] = []
    /// The address to which this node's public name resolved before the current one. It may still lead here for a
    /// while, so a peer that sees the node there is no evidence of NAT.
    var previousNamedAddress: AnyIPAddress?

    func isOwn(_ address: AnyIPAddress) -> Bool {
        endpoints.contains { $0.address == address } || addresses.contains { $0.address == address }
    }

    /// Whether this node has an address of the endpoint's family. True until its record is known.
    func hasFamily(of endpoint: Endpoint) -> Bool {
        endpoints.isEmpty || endpoints.contains { $0.address.family == endpoint.address.family }
    }

    /// Whether the endpoint may be on this node's site. False if this node is behind NAT, or if the two IPv4 addresses
    /// are in different /8s. A private address alone does not tell: a joiner publishes it before it knows that it is
    /// behind NAT.
    func mayShareSite(with endpoint: Endpoint) -> Bool {
        guard !isBehindNAT else { return false }
        guard let own = endpoints.first?.address.v4, let other = endpoint.address.v4 else { return true }
        return own.bits >> 24 == other.bits >> 24
    }

    /// Whether another machine can be at the endpoint. Sites reuse private addresses, so a peer may publish this
    /// machine's own.
    func mayBePeer(_ endpoint: Endpoint) -> Bool {
        guard endpoint.port != 0, endpoint.port != endpoints.first?.port || !isOwn(endpoint.address) else {
            return false
        }
        let address = endpoint.address
        let isOnLoopback = address.isLoopback && endpoints.first?.address.isLoopback == true
        let isInOverlay = overlay?.contains(address) == true && !addresses.contains { $0.isOnLink(address) }
        return hasFamily(of: endpoint) && (isOnLoopback || address.isUsableUnicast && !isInOverlay)
    }

    /// Whether an interface has a public address of this family. An address that is only given with --public-ip does
    /// not count.
    private func hasPublicUplink(in family: IPFamily) -> Bool {
        addresses.contains { local in
            local.address.family == family && !local.address.isPrivate && local.address.v4?.isTranslatorAddress != true
        }
    }

    /// Whether a router may translate this node's flow to the endpoint. That holds from a private address to a public
    /// one even if no peer has said so yet. Routers do not translate IPv6.
    func mayPassNAT(to endpoint: Endpoint) -> Bool {
        guard endpoint.address.family == .v4 else { return false }
        return isBehindNAT || !endpoint.address.isPrivate && !hasPublicUplink(in: .v4)
    }

    /// Whether the endpoint is probably in the LAN of another site, while packets for it would leave by a public
    /// uplink. Hosting providers mistake such packets for a network scan. If a route does lead there, the peer's own
    /// search finds it: a node behind NAT never skips an endpoint.
    func isInRemoteLAN(_ endpoint: Endpoint, of peer: PathTableRow.Published) -> Bool {
        let address = endpoint.address
        guard peer.isBehindNAT, address.isPrivate, !isBehindNAT else { return false }
        let isNearby = addresses.contains { $0.isOnLink(address) } || isInVPN(address) || isInOwnRange(address)
        return hasPublicUplink(in: address.family) && !isNearby && !seeds.contains(endpoint)
    }

    /// Whether this node publishes an address of the same /16, or /48. A cloud or an office routes such a range.
    private func isInOwnRange(_ address: AnyIPAddress) -> Bool {
        let range = address.networkBytes.prefix(address.family == .v4 ? 2 : 6)
        return endpoints.contains { $0.address.family == address.family && $0.address.networkBytes.starts(with: range) }
    }

    private func isInVPN(_ address: AnyIPAddress) -> Bool {
        // Mesh VPNs give each machine a single address of the shared address space.
        addresses.contains { $0.isTunnel && ($0.isOnLink(address) || $0.address.isShared && address.isShared) }
    }

    func rank(of endpoint: Endpoint, to peer: PathTableRow.Published) -> PathRank {
        let (address, published) = (endpoint.address, peer.endpoints)
        guard published.contains(endpoint) else { return .translated }
        if address.family == .v6, let own = endpoints.first?.address.v4, let other = published.first?.address.v4 {
            // Only WireGuard can follow the path, and its longer header pays only where it avoids NAT.
            let avoidsNAT = (own.isPrivate || other.isPrivate) && !address.isPrivate
            return offersWireGuard && peer.offersWireGuard && avoidsNAT ? .ipv6 : .spareIPv6
        }
        if addresses.contains(where: { !$0.isTunnel && $0.isOnLink(address) }) { return .lan }
        // The first endpoint may be the operator's choice.
        if isInVPN(address), endpoint != published.first { return .tunnelled }
        return address.isPrivate ? .privateNetwork : address.family == .v6 ? .ipv6 : .publicIPv4
    }

    /// Notes that a peer sees this node at `endpoint`, and no longer at `previous`.
    /// - Returns: whether no peer saw it there before.
    mutating func observe(_ endpoint: Endpoint, insteadOf previous: Endpoint?) -> Bool {
        let isNew = !observed.contains(endpoint)
        observed =
            [endpoint] + observed.filter { $0 != endpoint && $0 != previous }.prefix(PathChallenge.maxCandidates - 1)
        return isNew
    }
}
