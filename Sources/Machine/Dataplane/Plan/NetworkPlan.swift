package import Addressing
package import DataPath
package import LeaseLedger
internal import Netlink

/// The network that this node should have: a path to each peer, and what may come in. The kernel's entries, the firewall
/// and the commands all follow this one value. Deriving it is pure.
package struct NetworkPlan: Hashable, Sendable {
    /// A peer's lease and the paths to it. A node that moves to another subnet has two leases for a moment.
    package struct Peer: Hashable, Sendable {
        package let nodeID: NodeID
        package let subnet: IPv4Block
        package let prefixes: [AnyIPBlock]
        let pairing: Pairing
        /// How packets get there, or why they do not.
        package var path: Result<Path, SkippedPeer.Reason>
        /// A better path that is being set up. It replaces `path` once it works.
        package var pending: Path?
        /// Paths that are kept ready. They carry only probes, and what the peer sends.
        package var standby: [Path] = []

        /// The tunnel for IPv6 beside a plain route whose link carries only IPv4.
        var ipv6Tunnel: Path?
        /// See `PeerEvidence`.
        var keepalive: UInt16?
        /// Whether the peer gets WireGuard even before a handshake.
        var needsNoHandshake = false

        /// Whether both nodes have --backend auto, and share a link.
        package var isOnSameLink: Bool { pairing == .sameLink }

        /// Where the plain route is tried for IPv6. Nil unless auto would send IPv6 that way.
        package var ipv6Trial: IPv6Trial? {
            guard isOnSameLink, let subnet = prefixes[.v6], path(on: .plain)?.ipv6Gateway != nil else { return nil }
            return IPv6Trial(in: subnet)
        }

        /// The path of one family's packets. Nil if there is none.
        package func path(for family: IPFamily) -> Path? {
            (try? path.get()).flatMap { family == .v6 && $0.lane == .plain && $0.ipv6Gateway == nil ? ipv6Tunnel : $0 }
        }

        /// The path that a lane's probes take. Nil if there is none.
        package func path(on lane: Lane) -> Path? {
            standby.first { $0.lane == lane } ?? (try? path.get()).flatMap { $0.lane == lane ? $0 : nil }
        }
    }

    package struct Path: Hashable, Sendable {
        package let tunnel: BackendKind
        /// Where the packets go on the underlay. Nil if the peer has to send first.
        package let address: AnyIPAddress?
        /// The UDP port there. Nil if the tunnel has none.
        package let port: UInt16?
        /// The largest packet of a container that the tunnel takes on this path, in bytes.
        package let widestMTU: UInt32
        package let isEncrypted: Bool
        /// Whether the peer answers at the address now.
        package let isProven: Bool
        /// See `ProvenPath`.
        let isKeptOpen: Bool
        let isOnDemand: Bool
        /// The peer's end of the tunnel.
        let offer: BackendData
        let lane: Lane?
        let ipv6Gateway: AnyIPAddress?
        /// The bytes that the tunnel adds to each packet.
        var overhead: UInt32 = 0
        /// The largest packet of a container that the peer's own interface takes.
        var peerMTU: UInt32?
        var measuredMTU: UInt32?
        var isStandby = false

        /// The largest packet of a container that both ends take, in bytes. Probes find out what passes between them.
        package var endsMTU: UInt32 { min(widestMTU, peerMTU ?? .max) }
        /// The largest packet of a container, in bytes.
        package var mtu: UInt32 { min(endsMTU, measuredMTU ?? .max) }

        /// Applies the limits that all paths to a peer share. Both are sizes of packets on the underlay.
        fileprivate mutating func narrow(toLink link: UInt32?, measured: UInt32?) {
            let overhead = overhead
            peerMTU = link.map { max($0, DataplaneConfiguration.minMTU + overhead) - overhead }
            measuredMTU = measured.map { max($0, overhead) - overhead }
        }
    }

    package let configuration: DataplaneConfiguration
    package let underlay: Underlay
    /// The MTU of containers, in bytes.
    package let mtu: UInt32
    package let ingress: Ingress
    /// The allow rules as they apply to this node. Nil in an open cluster.
    package let access: AccessPlan?
    /// The guests that this node serves. Nil without guests.
    package let guests: GuestPlan?
    /// Whether the guests' block is a part of a wider network of containers.
    let hasGuestsOnBridge: Bool
    /// See `KernelEvidence.ownGateways`.
    let ownGateways: [AnyIPAddress]
    /// Whether another network has an address on the VXLAN device.
    let sharesDevice: Bool
    /// The peers' leases and their paths, sorted by node.
    package private(set) var peers: [Peer] = []
    /// Whether some path carries less than the containers' MTU.
    package private(set) var hasNarrowPaths = false
    /// This node's own IPv6 addresses for the trials of plain routes. Nil if no peer takes part in a trial.
    package private(set) var ipv6Trial: IPv6Trial?
    private var tunnelMTUs: [BackendKind: UInt32] = [:]

    package var tunnels: [TunnelTraits] { ingress.tunnels }

    /// The largest packet that a tunnel takes, in bytes.
    package func mtu(of tunnel: BackendKind) -> UInt32 { tunnelMTUs[tunnel] ?? mtu }

    package var skipped: [SkippedPeer] {
        peers.compactMap { peer in
            guard case .failure(let reason) = peer.path else { return nil }
            // Every neighbour begins like that, and the verdict on its path says when it lasts.
            if case .unprovenLink = reason { return nil }
            return SkippedPeer(nodeID: peer.nodeID, subnet: peer.subnet, reason: reason)
        }
    }

    /// How many leases are reached without encryption. Nil if this node offers none.
    package var unencryptedCount: Int? {
        tunnels.contains(where: \.isEncrypted) ? peers.count { (try? $0.path.get())?.isEncrypted == false } : nil
    }

    package init(_ input: PlanInput, _ evidence: KernelEvidence) throws(DataplaneError) {
        configuration = input.configuration
        underlay = input.underlay
        ingress = input.ingress
        access = input.access
        guests = input.guests
        hasGuestsOnBridge = evidence.hasGuestsOnBridge
        ownGateways = evidence.ownGateways
        sharesDevice = !evidence.foreignAddresses.isEmpty
        mtu = try input.configuration.effectiveMTU(over: input.underlay)
        for tunnel in tunnels {
            tunnelMTUs[tunnel.kind] = try configuration.effectiveMTU(over: underlay, overhead: tunnel.overhead)
        }
        guard configuration.changesKernel else { return }
        var usable = configuration.offered.filter { !evidence.unavailable.contains($0.traits.kind) }
        // Of two peers that clash, the later one is skipped. A machine that lost its identity keeps its device, so its
        // old and its new node have the same MAC address.
        let ranks = input.peers.map { lease in
            (
                usable.contains { $0.hasAuthenticated(lease, evidence) } ? 0 : 1, lease.isLive ? 0 : 1, lease.nodeID,
                lease.subnet
            )
        }
        var holders: [IPv4Address: NodeID] = [:]
        peers.reserveCapacity(ranks.count)
        for index in ranks.indices.sorted(by: { ranks[$0] < ranks[$1] }) {
            var lease = input.peers[index]
            if let subnet = lease.ipv6?.subnet, !configuration.hasIPv6 || evidence.lans.contains(where: subnet.overlaps)
            {
                lease.ipv6 = nil
            }
            lease.pairing = Pairing(lease, configuration, underlay, evidence)
            let obstacle = obstacle(to: lease, evidence) ?? holders[lease.subnet.base].map { .sameSubnet(as: $0) }
            var peer = Peer(
                nodeID: lease.nodeID, subnet: lease.subnet, prefixes: lease.prefixes, pairing: lease.pairing,
                path: .failure(obstacle ?? unserved(lease)))
            peer.keepalive = lease.keepalive
            peer.needsNoHandshake = lease.path?.isOnDemand == true || !hasCommonFamily(lease)
            if obstacle == nil { choosePath(of: &peer, lease, among: &usable, evidence) }
            if case .success(var path) = peer.path {
                holders[lease.subnet.base] = lease.nodeID
                let measured = input.routeMTUs[lease.subnet].map { $0 + path.overhead }
                path.narrow(toLink: lease.linkMTU, measured: measured)
                peer.path = .success(path)
                if lease.ipv6 != nil, peer.path(for: .v6) == nil {
                    peer.ipv6Tunnel = ipv6Tunnel(to: lease, among: &usable, evidence)
                    peer.ipv6Tunnel?.narrow(toLink: lease.linkMTU, measured: measured)
                }
            } else {
                peer.standby = []
            }
            peers.append(peer)
        }
        peers.sort { $0.nodeID < $1.nodeID }
        summarisePeers()
    }

    /// Completes a plan that was made for these nodes alone.
    mutating func addPeers(of earlier: NetworkPlan, besides nodes: Set<NodeID>) {
        let planned = peers
        peers = earlier.peers
        peers.replace(nodes, with: planned)
        summarisePeers()
    }

    /// The plan without the other peers. What it says of this machine stays.
    func only(_ nodes: Set<NodeID>) -> NetworkPlan {
        var part = self
        part.peers = peers.only(nodes)
        return part
    }

    package func peers(in scope: PeerScope) -> [Peer] { scope.nodes.map(peers.only) ?? peers }

    /// Whether WireGuard carries a peer's packets in place of the cluster's own backend. Nil if nothing carries them, or
    /// if the path does not show that WireGuard works.
    package func replacesCleartext(for peer: Peer) -> Bool? {
        guard let path = try? peer.path.get(), !(path.isEncrypted && peer.needsNoHandshake) else { return nil }
        let hasCleartext = !configuration.requiresEncryption && configuration.settings.backend != .wireGuard
        return hasCleartext && peer.pairing == .fixed && path.isEncrypted
    }

    private mutating func summarisePeers() {
        hasNarrowPaths = peers.contains { peer in
            IPFamily.allCases.compactMap(peer.path(for:)).contains { $0.mtu < mtu }
        }
        ipv6Trial = ingress.ownPrefixes[.v6].flatMap { subnet in
            peers.contains { $0.ipv6Trial != nil } ? IPv6Trial(in: subnet) : nil
        }
    }

    /// The reason if no tunnel is offered for the lease.
    private func unserved(_ lease: PeerLease) -> SkippedPeer.Reason {
        if lease.pairing == .unproven { return .unprovenLink(lease.directAddress) }
        if lease.pairing == .encrypted { return .cannotEncrypt(isHere: !tunnels.contains(where: \.isEncrypted)) }
        return ingress.refusesCleartext ? .notEncrypted : .otherBackend(lease.backend)
    }

    /// Why no tunnel may lead to the lease. Nil if one may.
    private func obstacle(to lease: PeerLease, _ evidence: KernelEvidence) -> SkippedPeer.Reason? {
        let pool = configuration.settings.pool
        guard lease.offer(configuration.settings.backend) != nil else { return .otherBackend(lease.backend) }
        let address = lease.directAddress
        guard address.isUsableUnicast else { return .unusableAddress(address) }
        guard !lease.subnet.contains(address) else { return .insideSubnet(address) }
        guard pool.subnetLength == lease.subnet.prefixLength, pool.network.contains(lease.subnet) else {
            return .notOfThePool
        }
        if configuration.ownSubnet?.overlaps(lease.subnet) == true { return .ownSubnet }
        let lan =
            underlay.lan(overlapping: lease.subnet)
            ?? evidence.lans.compactMap(\.v4).first { $0.overlaps(lease.subnet) }
        return lan.map { .underlay($0) }
    }

    private func hasCommonFamily(_ lease: PeerLease) -> Bool {
        lease.directAddress.family == underlay.address.family || configuration.secondAddress != nil
    }

    /// Asks the tunnels, the preferred one first.
    private func choosePath(
        of peer: inout Peer, _ lease: PeerLease, among tunnels: inout [any Tunnel], _ evidence: KernelEvidence
    ) {
        var isDoubted = false
        for index in tunnels.indices.reversed() {
            let traits = tunnels[index].traits
            guard traits.isEncrypted || lease.pairing.allowsCleartext else { continue }
            switch tunnels[index].reach(lease, from: underlay, evidence) {
            case .usable(let end) where isDoubted, .standby(let end) where isDoubted:
                return peer.standby.append(path(to: end, traits, isStandby: true))
            case _ where isDoubted, .notOffered: continue
            case .unusable(let reason): peer.path = .failure(reason)
            case .refused(let reason): return peer.path = .failure(reason)
            case .standby(let end): peer.standby.append(path(to: end, traits, isStandby: true))
            case .doubted(let end):
                peer.path = .success(path(to: end, traits))
                isDoubted = true
            // The last tunnel is used untried: there is no other path to lose.
            case .untried(let end) where index > 0 && hasCommonFamily(lease):
                peer.pending = peer.pending ?? path(to: end, traits)
            case .untried(let end), .usable(let end): return peer.path = .success(path(to: end, traits))
            }
        }
    }

    private func ipv6Tunnel(to lease: PeerLease, among tunnels: inout [any Tunnel], _ evidence: KernelEvidence) -> Path?
    {
        for index in tunnels.indices where tunnels[index].traits.lane == .tunnel {
            if case .usable(let end) = tunnels[index].reach(lease, from: underlay, evidence) {
                return path(to: end, tunnels[index].traits)
            }
        }
        return nil
    }

    private func path(to end: RemoteEnd, _ tunnel: TunnelTraits, isStandby: Bool = false) -> Path {
        // An encrypted tunnel may take IPv6 to one peer and IPv4 to another.
        let extra = tunnel.isEncrypted ? end.address?.family.extraHeader ?? 0 : 0
        let overhead = tunnel.overhead + extra
        var carried = (end.proof?.mtu ?? (extra > 0 ? underlay.mtu : nil)).map {
            max($0, DataplaneConfiguration.minMTU + overhead) - overhead
        }
        if end.proof?.mtu != nil, underlay.mtu < 1_500 {
            // WireGuard pads a packet to a multiple of 16 bytes, up to the sender's MTU. A peer that has not followed
            // this narrow interface keeps a larger one, and only TCP's segment size tells it better.
            carried = carried.map { $0 / 16 * 16 }
        }
        return Path(
            tunnel: tunnel.kind, address: end.address, port: end.port,
            widestMTU: min(mtu(of: tunnel.kind), carried ?? .max),
            isEncrypted: tunnel.isEncrypted, isProven: end.proof?.isCurrent == true,
            isKeptOpen: end.proof?.isKeptOpen == true, isOnDemand: end.proof?.isOnDemand == true, offer: end.offer,
            lane: tunnel.lane, ipv6Gateway: end.ipv6Gateway, overhead: overhead, isStandby: isStandby)
    }
}

/// Facts from the kernel that affect the choice of paths to peers.
package struct KernelEvidence: Hashable, Sendable {
    /// The addresses of peers that the underlay reaches without a gateway.
    var onLink: Set<AnyIPAddress> = []
    /// The prefixes of the peers that have completed a handshake, by public key.
    var handshakes: [[UInt8]: Set<AnyIPBlock>] = [:]
    /// This machine's LANs that are a part of the cluster's network.
    var lans: [AnyIPBlock] = []
    /// The first addresses of this node's subnets, as far as the machine has them.
    var ownGateways: [AnyIPAddress] = []
    var hasGuestsOnBridge = false
    /// The VXLAN device's single IPv4 addresses outside the cluster's network, as a later flannel adds them.
    var foreignAddresses: [AnyIPAddress] = []
    /// Tunnels whose device the kernel refused to create.
    var unavailable: Set<BackendKind> = []
}

extension KernelEvidence {
    package init(onLink addresses: some Sequence<AnyIPAddress>) { onLink = Set(addresses) }
}
