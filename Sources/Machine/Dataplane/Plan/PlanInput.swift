package import Addressing
package import DataPath
package import LeaseLedger
internal import Netlink

/// What a node knows when it plans its network. feltd takes it from gossip; commands take it from the store while feltd
/// is stopped.
package struct PlanInput: Hashable, Sendable {
    package var configuration: DataplaneConfiguration
    package var underlay: Underlay
    /// The leases that this node routes to.
    package var peers: [PeerLease]
    /// The machines that may send to this node.
    package var members: [Ingress.Member] = []
    /// See `Ingress.withheld`.
    private var withheld: [Ingress.Member] = []
    /// The measured MTUs of the paths that are narrower than their tunnel, by the peer's subnet.
    package var routeMTUs: [IPv4Block: UInt32] = [:]
    /// Nil without guests.
    package var guests: GuestPlan?
    /// Nil in an open cluster.
    package private(set) var access: AccessPlan?

    package init(_ configuration: DataplaneConfiguration, underlay: Underlay, peers: [PeerLease]) {
        (self.configuration, self.underlay, self.peers) = (configuration, underlay, peers)
    }

    /// - Parameter flannel: the leases of machines that still run flannel. They take precedence over claims.
    package init(
        _ configuration: DataplaneConfiguration, underlay: Underlay, table: RecordTable, own: NodeID,
        flannel: [PeerLease] = [], plainRoutes: [IPv4Block: PlainRouteState] = [:],
        evidence: (NodeRecord) -> PeerEvidence = { _ in PeerEvidence() }
    ) {
        self.init(configuration, underlay: underlay, peers: flannel.filter { !$0.offers.isEmpty })
        members = peers.map { Ingress.Member(nodeID: $0.nodeID, addresses: [$0.publicIP], prefixes: $0.prefixes) }
        let ownRecord = table[own]?.record
        let held = Set(flannel.map(\.subnet))
        let isMember = table.authority?.isMember != false
        for signed in table.all where signed.nodeID != own && !table.isBanned(signed.nodeID) && isMember {
            let record = signed.record
            let found = evidence(record)
            let proven = found.path
            let leases = [record.claim, record.next].compactMap { $0?.subnet }
                .filter { !held.contains($0) && table.destination(of: $0)?.nodeID == record.nodeID }
                .map { subnet in
                    var lease = PeerLease(
                        nodeID: record.nodeID, subnet: subnet,
                        publicIP: record.address(seenFrom: underlay), offers: record.tunnels,
                        path: proven, isLive: found.isLive)
                    if record.provesPaths { lease.plainRoute = plainRoutes[subnet] }
                    if configuration.hasIPv6, record.hasIPv6 {
                        lease.ipv6 = configuration.ipv6Pool?.subnet(beside: subnet).map {
                            PeerLease.IPv6(subnet: $0, address: record.address(in: .v6), linkLocal: record.linkLocal)
                        }
                    }
                    lease.ipv6?.sharesNetwork = ownRecord?.sharesIPv6Network(with: record)
                    lease.declinesPlainRoutes = record.link?.declinesPlainRoutes == true
                    lease.linkMTU = record.link?.mtu.map { UInt32($0) }
                    if record.publicIP != lease.publicIP { lease.underlayFamily = record.publicIP.family }
                    lease.hasLinkProof = found.hasLinkProof
                    return lease
                }
            peers += leases
            if leases.isEmpty, record.role == .departed || table.isForgotten(record.nodeID) { continue }
            // A newcomer sends nothing before its first claim.
            if record.role == .member, record.claim == nil { continue }
            var addresses = admittedAddresses(of: record, found, beside: ownRecord)
            if configuration.encryptsBeyondLink(to: record) {
                if addresses.isEmpty {
                    let claimed = record.endpoints.map(\.address)
                    withheld.append(
                        Ingress.Member(nodeID: record.nodeID, addresses: claimed, prefixes: leases.flatMap(\.prefixes)))
                    continue
                }
                // Without a subnet, a neighbour sends IPv6 from its own address.
                if leases.isEmpty, let own = record.address(in: .v6), !addresses.contains(own) { addresses.append(own) }
            }
            members.append(
                Ingress.Member(
                    nodeID: record.nodeID, addresses: addresses, prefixes: leases.flatMap(\.prefixes),
                    gateway: configuration.isFenced ? record.linkLocal : nil))
        }
        members.sort { $0.nodeID < $1.nodeID }
        withheld.sort { $0.nodeID < $1.nodeID }
        if let policy = table.policy { access = AccessPlan(policy, own: own, self, table: table) }
    }

    /// The addresses from which a member may send without encryption.
    private func admittedAddresses(of peer: NodeRecord, _ found: PeerEvidence, beside own: NodeRecord?)
        -> [AnyIPAddress]
    {
        var addresses = peer.publicIPs
        if let address = peer.address(in: .v6), !addresses.contains(address) { addresses.append(address) }
        if let proven = found.path, proven.kind != .relayed, !addresses.contains(proven.endpoint.address) {
            addresses.append(proven.endpoint.address)
        }
        if configuration.encryptsBeyondLink(to: peer) {
            guard found.hasLinkProof, peer.tunnels.contains(where: configuration.allowsCleartext) else { return [] }
            // Cleartext from elsewhere is forged.
            return (addresses + peer.endpoints.map(\.address).filter { !addresses.contains($0) })
                .filter(underlay.isPrivateNeighbour)
        }
        // The peer is on another site, so here its address belongs to another machine.
        let isElsewhere = found.path?.kind == .translated || found.path?.kind == .relayed
        if isElsewhere, peer.isBehindNAT, !found.hasLinkProof, own?.canRoam(with: peer) == true {
            addresses.removeAll(where: underlay.isPrivateNeighbour)
        }
        return addresses
    }

    package var ingress: Ingress {
        var ingress = Ingress(configuration, members: members)
        ingress.withheld = withheld
        return ingress
    }
}

/// The lease of another node, and the ways to reach it.
package struct PeerLease: Hashable, Sendable {
    struct IPv6: Hashable, Sendable {
        var subnet: AnyIPBlock
        /// The machine's own addresses.
        var address: AnyIPAddress?
        var linkLocal: AnyIPAddress?
        /// Whether both records put their machines into one IPv6 network. Nil if the peer's release is older.
        var sharesNetwork: Bool?
    }

    package var nodeID: NodeID
    package var subnet: IPv4Block
    /// The address that the node publishes for its pods' traffic.
    package var publicIP: AnyIPAddress
    /// The node's tunnels, the cluster's backend first.
    package var offers: [BackendData]
    package var path: ProvenPath?
    /// Whether the node is alive, as far as known. Of two nodes with one MAC address, the live one gets the packets.
    package var isLive: Bool
    /// Nil unless the containers of both nodes have IPv6.
    var ipv6: IPv6?
    /// Nil if probes have shown nothing.
    var plainRoute: PlainRouteState?
    var declinesPlainRoutes = false
    /// The MTU of the node's underlay. Nil if its release does not publish it.
    var linkMTU: UInt32?
    /// See `PeerEvidence`.
    var hasLinkProof = false
    /// Nil if it is that of `publicIP`.
    var underlayFamily: IPFamily?
    /// `NetworkPlan` sets it before it asks the tunnels.
    var pairing = Pairing.fixed

    package init(
        nodeID: NodeID, subnet: IPv4Block, publicIP: AnyIPAddress, offers: [BackendData], path: ProvenPath? = nil,
        isLive: Bool = true
    ) {
        (self.nodeID, self.subnet, self.publicIP) = (nodeID, subnet, publicIP)
        (self.offers, self.path, self.isLive) = (offers, path, isLive)
    }

    /// The networks that come with the lease.
    var prefixes: [AnyIPBlock] { ipv6.map { [AnyIPBlock(subnet), $0.subnet] } ?? [AnyIPBlock(subnet)] }

    /// The proven path, unless NAT or a relay lies on it.
    var directPath: ProvenPath? { path?.kind == .direct ? path : nil }

    /// Where to send packets that cannot pass NAT or a relay.
    var directAddress: AnyIPAddress { directPath?.endpoint.address ?? publicIP }

    var involvesIPv6: Bool { ipv6 != nil || directAddress.family == .v6 }

    var backend: BackendKind { offers.first?.kind ?? .alloc }

    func offer(_ kind: BackendKind) -> BackendData? { offers.first { $0.kind == kind } }
}

extension PeerLease {
    /// A machine that still runs flannel. It does not count as live, so a node that clashes with it comes first.
    package init(_ lease: FlannelLease, _ settings: NetworkSettings) {
        self.init(
            nodeID: lease.nodeID, subnet: lease.subnet, publicIP: .v4(lease.publicIP),
            offers: settings.tunnels(vtepMAC: lease.vtepMAC ?? MACAddress(locallyAdministered: 0)), isLive: false)
    }
}

/// What a node has found out about a peer, beyond its record.
package struct PeerEvidence: Hashable, Sendable {
    /// Nil if nothing is known but the address in the record.
    package var path: ProvenPath?
    package var isLive: Bool
    /// Whether the peer is the machine that has its address on this machine's link.
    package var hasLinkProof: Bool

    package init(path: ProvenPath? = nil, isLive: Bool = true, hasLinkProof: Bool = false) {
        self.path = path
        self.isLive = isLive
        self.hasLinkProof = hasLinkProof
    }
}

/// A path over the underlay on which a peer has answered.
package struct ProvenPath: Hashable, Sendable {
    package enum Kind: Hashable, Sendable {
        /// The address is the peer's own, so its other ports are there, too.
        case direct
        /// Another address of the peer, to which the underlay may not lead.
        case otherLink
        /// A router passes on this one port (NAT).
        case translated
        case relayed
    }

    package var endpoint: Endpoint
    package var kind: Kind
    /// The largest outer IP packet that passes, in bytes. Nil if unknown.
    package var mtu: UInt32?
    /// False once the peer has stopped answering. The path stays until another one is proven.
    package var isCurrent = true
    /// Whether the tunnel's packets use the routers' mappings that gossip keeps open, and the peer's feltd runs.
    package var isKeptOpen = false
    /// Whether a metered uplink lies on the path. Then the tunnel sends nothing of its own accord.
    package var isOnDemand = false

    package init(endpoint: Endpoint, kind: Kind, mtu: UInt32? = nil) {
        (self.endpoint, self.kind, self.mtu) = (endpoint, kind, mtu)
    }

    /// The direct path on which a peer's gossip arrives.
    package init(gossipAt endpoint: Endpoint, to peer: NodeRecord, over underlay: Underlay) {
        let usual = peer.address(seenFrom: underlay)
        let isOnUnderlay =
            endpoint.address.family == usual.family
            && (endpoint == peer.endpoint || endpoint.address == usual || underlay.lan.contains(endpoint.address))
        let kind: Kind = !peer.endpoints.contains(endpoint) ? .translated : isOnUnderlay ? .direct : .otherLink
        self.init(endpoint: endpoint, kind: kind)
    }
}

extension NodeRecord {
    /// The node's first address of a family.
    package func address(in family: IPFamily) -> AnyIPAddress? {
        publicIPs.first { $0.family == family } ?? endpoints.first { $0.address.family == family }?.address
    }

    /// The same at both ends of a pair. Nil if a record does not say.
    fileprivate func sharesIPv6Network(with peer: NodeRecord) -> Bool? {
        guard let link, let theirs = peer.link else { return nil }
        guard link.hasIPv6Network, theirs.hasIPv6Network, linkLocal != nil, peer.linkLocal != nil,
            let own = address(in: .v6), let other = peer.address(in: .v6)
        else { return false }
        return AnyIPBlock(containing: own, prefixLength: 64)?.contains(other) == true
    }

    /// Where its VXLAN and plain routes end. A pair uses IPv6 if either underlay does.
    package func address(seenFrom underlay: Underlay) -> AnyIPAddress {
        (underlay.address.family == .v6 ? address(in: .v6) : publicIPs.first { $0.family == .v4 }) ?? publicIP
    }
}
