package import Addressing
package import DataPath
package import LeaseLedger
internal import Netlink

/// The facts from which a node plans its network. feltd takes them from gossip; commands take them from the store while
/// feltd is stopped.
package struct PlanInput: Hashable, Sendable {
    package var configuration: DataplaneConfiguration
    package var underlay: Underlay
    /// The leases that this node routes to.
    package var peers: [PeerLease]
    /// The machines that may send to this node.
    package var members: [Ingress.Member] = []
    /// See `Ingress.withheld`.
    private var withheld: [Ingress.Member] = []
    /// The peers with a claim on a subnet that does not lead to them. Another peer's change may end that.
    private var contenders: Set<NodeID> = []
    /// The measured MTUs of the paths that are narrower than their tunnel, by the peer's subnet.
    package var routeMTUs: [IPv4Block: UInt32] = [:]
    /// The guests that this node serves. Nil without guests.
    package var guests: GuestPlan?
    /// The allow rules as they apply to this node. Nil in an open cluster.
    package private(set) var access: AccessPlan?

    package init(_ configuration: DataplaneConfiguration, underlay: Underlay, peers: [PeerLease]) {
        self.configuration = configuration
        self.underlay = underlay
        self.peers = peers
    }

    /// - Parameter flannel: the leases of machines that still run flannel. They take precedence over claims.
    package init(
        _ configuration: DataplaneConfiguration, underlay: Underlay, table: RecordTable, own: NodeID,
        flannel: [PeerLease] = [], plainRoutes: [IPv4Block: PlainRouteState] = [:],
        evidence: (NodeRecord) -> PeerEvidence = { _ in PeerEvidence() }
    ) {
        self.init(configuration, underlay: underlay, peers: flannel.filter { !$0.offers.isEmpty })
        members = peers.map { Ingress.Member(nodeID: $0.nodeID, addresses: [$0.publicIP], prefixes: $0.prefixes) }
        update(
            Set(table.all.map(\.nodeID)), table: table, own: own, flannel: flannel, plainRoutes: plainRoutes,
            evidence: evidence)
    }

    /// Derives the entries of some peers again, and those of the peers that compete with them for a subnet. The other
    /// arguments are as for `init`.
    package mutating func update(
        _ changed: Set<NodeID>, table: RecordTable, own: NodeID, flannel: [PeerLease],
        plainRoutes: [IPv4Block: PlainRouteState], evidence: (NodeRecord) -> PeerEvidence
    ) {
        // flannel's machines have no records, so their entries stay as `init` has made them.
        var nodes = changed.union(contenders).subtracting(flannel.map(\.nodeID))
        for subnet in changed.flatMap({ table[$0]?.record.claimedSubnets ?? [] }) {
            nodes.formUnion(table.claims(on: subnet).map(\.nodeID))
        }
        let ownRecord = table[own]?.record
        let held = Set(flannel.map(\.subnet))
        let isMember = table.authority?.isMember != false
        var part = PlanInput(configuration, underlay: underlay, peers: [])
        contenders = []
        for node in nodes where node != own && !table.isBanned(node) && isMember {
            guard let record = table[node]?.record else { continue }
            let claimed = record.claimedSubnets
            let subnets = claimed.filter { !held.contains($0) && table.destination(of: $0)?.nodeID == node }
            if subnets != claimed { contenders.insert(node) }
            let found = evidence(record)
            let leases = subnets.map { lease(of: record, $0, found, plainRoute: plainRoutes[$0], beside: ownRecord) }
            part.peers += leases
            if leases.isEmpty, record.role == .departed || table.isForgotten(node) { continue }
            part.admit(record, with: leases, found, beside: ownRecord)
        }
        peers.replace(nodes, with: part.peers)
        members.replace(nodes, with: part.members)
        withheld.replace(nodes, with: part.withheld)
        access = table.policy.map { AccessPlan($0, own: own, self, table: table) }
    }

    private func lease(
        of peer: NodeRecord, _ subnet: IPv4Block, _ found: PeerEvidence, plainRoute: PlainRouteState?,
        beside own: NodeRecord?
    ) -> PeerLease {
        var lease = PeerLease(
            nodeID: peer.nodeID, subnet: subnet, publicIP: peer.address(seenFrom: underlay), offers: peer.tunnels,
            path: found.path, isLive: found.isLive)
        lease.keepalive = found.keepalive
        lease.plainRoute = plainRoute
        if configuration.hasIPv6, peer.hasIPv6 {
            lease.ipv6 = configuration.ipv6Pool?.subnet(beside: subnet).map {
                PeerLease.IPv6(subnet: $0, linkLocal: peer.linkLocal)
            }
        }
        lease.ipv6?.sharesNetwork = own?.sharesIPv6Network(with: peer) ?? false
        lease.declinesPlainRoutes = peer.link?.declinesPlainRoutes == true
        lease.linkMTU = peer.link?.mtu.map { UInt32($0) }
        if peer.publicIP != lease.publicIP { lease.underlayFamily = peer.publicIP.family }
        lease.hasLinkProof = found.hasLinkProof
        lease.hasUsedWireGuard = found.hasUsedWireGuard
        return lease
    }

    private mutating func admit(
        _ peer: NodeRecord, with leases: [PeerLease], _ found: PeerEvidence, beside own: NodeRecord?
    ) {
        // A newcomer sends nothing before its first claim.
        if peer.role == .member, peer.claim == nil { return }
        let prefixes = leases.flatMap(\.prefixes)
        var addresses = admittedAddresses(of: peer, found, beside: own)
        if configuration.encryptsBeyondLink(to: peer) {
            if addresses.isEmpty {
                let claimed = peer.endpoints.map(\.address)
                withheld.append(Ingress.Member(nodeID: peer.nodeID, addresses: claimed, prefixes: prefixes))
                return
            }
            // Without a subnet, a neighbour sends IPv6 from its own address.
            if leases.isEmpty, let own = peer.address(in: .v6), !addresses.contains(own) { addresses.append(own) }
        }
        members.append(
            Ingress.Member(
                nodeID: peer.nodeID, addresses: addresses, prefixes: prefixes,
                gateway: configuration.isFenced ? peer.linkLocal : nil))
    }

    /// Returns each peer whose lease or route MTU has changed since `earlier`, and each peer in `unsettled`. Returns all
    /// peers if more than 16 qualify, or if such a peer shares a subnet, a MAC address or a key with another peer.
    func peersToPlan(since earlier: PlanInput, unsettled: Set<NodeID>) -> Set<NodeID> {
        var nodes = peers == earlier.peers ? unsettled : peers.nodes(differingFrom: earlier.peers).union(unsettled)
        if routeMTUs != earlier.routeMTUs {
            nodes.formUnion(peers.filter { routeMTUs[$0.subnet] != earlier.routeMTUs[$0.subnet] }.map(\.nodeID))
        }
        // With more, looking for clashes takes longer than planning all.
        if nodes.count <= 16 {
            let leases = peers.only(nodes) + earlier.peers.only(nodes)
            let mayClash = leases.contains { lease in
                peers.contains { lease.mayClash(with: $0) && !nodes.contains($0.nodeID) }
            }
            if !mayClash { return nodes }
        }
        return nodes.union(peers.map(\.nodeID))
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
        /// The machine's own address.
        var linkLocal: AnyIPAddress?
        /// Whether both records put their machines into one IPv6 network.
        var sharesNetwork = false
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
    /// See `PeerEvidence`.
    var keepalive: UInt16?
    /// The peer's IPv6 subnet and addresses. Nil unless the containers of both nodes have IPv6.
    var ipv6: IPv6?
    /// The probes' verdict on the plain route to the peer. Nil if probes have shown nothing.
    var plainRoute: PlainRouteState?
    var declinesPlainRoutes = false
    /// The MTU of the node's underlay. Nil if its record does not say.
    var linkMTU: UInt32?
    /// See `PeerEvidence`.
    var hasLinkProof = false
    /// See `PeerEvidence`.
    var hasUsedWireGuard = false
    /// The address family of the peer's underlay. Nil if it is the family of `publicIP`.
    var underlayFamily: IPFamily?
    /// `NetworkPlan` sets it before it asks the tunnels.
    var pairing = Pairing.fixed

    package init(
        nodeID: NodeID, subnet: IPv4Block, publicIP: AnyIPAddress, offers: [BackendData], path: ProvenPath? = nil,
        isLive: Bool = true
    ) {
        self.nodeID = nodeID
        self.subnet = subnet
        self.publicIP = publicIP
        self.offers = offers
        self.path = path
        self.isLive = isLive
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

    /// Whether the two have a subnet, a MAC address or a key in common, which only one of them can get.
    func mayClash(with other: PeerLease) -> Bool {
        subnet.base == other.subnet.base
            || offers.contains { offer in
                switch (offer, other.offer(offer.kind)) {
                case (.vxlan(_, let own), .vxlan(_, let theirs)): own == theirs
                case (.wireGuard(let own), .wireGuard(let theirs)): own.publicKey == theirs.publicKey
                default: false
                }
            }
    }
}

extension PeerLease {
    /// A machine that still runs flannel. It does not count as live, so a node that clashes with it comes first.
    package init(_ lease: FlannelLease, _ settings: NetworkSettings) {
        self.init(
            nodeID: lease.nodeID, subnet: lease.subnet, publicIP: .v4(lease.publicIP),
            offers: settings.tunnels(vtepMAC: lease.vtepMAC ?? MACAddress(locallyAdministered: 0)), isLive: false)
    }
}

/// A node's own findings about a peer, beyond the peer's record.
package struct PeerEvidence: Hashable, Sendable {
    /// The path on which the peer has answered. Nil if nothing is known but the address in the record.
    package var path: ProvenPath?
    package var isLive: Bool
    /// Whether the peer is the machine that has its address on this machine's link.
    package var hasLinkProof: Bool
    /// Whether WireGuard has replaced a cleartext path to the peer before. A boot of either machine makes the kernel
    /// forget their handshakes, and the pair must not go back to cleartext then.
    package var hasUsedWireGuard = false
    /// Seconds between the tunnel's keepalives, if it needs any. Nil for the usual interval.
    package var keepalive: UInt16?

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
    /// Whether the peer still answers on the path. After it stops, the path stays until another path is proven.
    package var isCurrent = true
    /// Whether the tunnel's packets use the routers' mappings that gossip keeps open, and the peer's feltd runs.
    package var isKeptOpen = false
    /// Whether a metered uplink lies on the path. Then the tunnel sends nothing of its own accord.
    package var isOnDemand = false

    package init(endpoint: Endpoint, kind: Kind, mtu: UInt32? = nil) {
        self.endpoint = endpoint
        self.kind = kind
        self.mtu = mtu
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
    fileprivate var claimedSubnets: [IPv4Block] { [claim, next].compactMap { $0?.subnet } }

    /// The node's first address of a family.
    package func address(in family: IPFamily) -> AnyIPAddress? {
        publicIPs.first { $0.family == family } ?? endpoints.first { $0.address.family == family }?.address
    }

    /// The same at both ends of a pair.
    fileprivate func sharesIPv6Network(with peer: NodeRecord) -> Bool {
        guard link?.hasIPv6Network == true, peer.link?.hasIPv6Network == true, linkLocal != nil, peer.linkLocal != nil,
            let own = address(in: .v6), let other = peer.address(in: .v6)
        else { return false }
        return AnyIPBlock(containing: own, prefixLength: 64)?.contains(other) == true
    }

    /// Where its VXLAN and plain routes end. A pair uses IPv6 if either underlay does.
    package func address(seenFrom underlay: Underlay) -> AnyIPAddress {
        (underlay.address.family == .v6 ? address(in: .v6) : publicIPs.first { $0.family == .v4 }) ?? publicIP
    }
}
