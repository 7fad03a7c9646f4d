internal import Addressing
internal import DataPath
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Paths

/// Everything that this node knows about the path to one peer. The tunnel's endpoint, the frames' route, the admitted
/// sources, the probes' targets and the reported path all come from this value.
struct PeerPath {
    /// Where the containers' packets are sent, given gossip's path.
    enum Carrier: Equatable {
        /// Packets go to the address in the peer's record, or to where WireGuard last heard from the peer.
        case published
        /// Packets go to the machine whose gossip port is this endpoint.
        case direct(Endpoint)
        /// Packets pass through the `FrameRouter`.
        case framed
        /// Packets go to an endpoint that another member has named.
        case guessed(Endpoint)
    }

    let own: NodeRecord
    let peer: NodeRecord
    let underlay: Underlay
    /// Gossip's path to the peer. Nil if gossip does not know the peer as a member.
    var status: PathStatus?
    var liveness: Liveness?
    /// Whether the peer counts as live only because it was live when the last instance stopped.
    var isAssumed = false
    /// Where WireGuard sends the peer's packets so that they travel in frames. Nil if there is no socket for that.
    var frameEndpoint: Endpoint?
    var hasLinkProof = false
    /// See `PeerEvidence`.
    var hasUsedWireGuard = false
    /// Whether this machine's feltd keeps running. Once it stops, no frames pass.
    var isAttended = true
    /// The plan that the kernel was last given for the peer's current subnet. Nil if there is none.
    var planned: NetworkPlan.Peer?
    /// The result of the last test with probes.
    var outcome: ProbeOutcome?

    var isLive: Bool { liveness?.isLive == true }

    /// The path of the containers' packets. Nil if they have none.
    var route: NetworkPlan.Path? { try? planned?.path.get() }

    /// How the path is used. This is gossip's view, except that the path to a neighbour on the link is never on demand.
    var use: PathUse {
        guard let status else { return .steady }
        return status.isOnDemand && hasLinkProof ? .steady : status.use
    }

    var isIdle: Bool { use == .idle }
    var isOnDemand: Bool { use.policy.isOnDemand }

    /// Whether the path passes NAT, and WireGuard's counters show whether containers use it.
    var mayBeQuiet: Bool {
        guard own.allowsQuiet, peer.allowsQuiet, own.isBehindNAT || peer.isBehindNAT else { return false }
        return isLive && route?.isEncrypted == true && status?.rank != .lan && !hasLinkProof
    }

    /// Whether WireGuard keeps sending to a peer that is down. Its counters show whether only the peer's feltd is
    /// stopped.
    var sendsToDownPeer: Bool {
        let canEncrypt = own.wireGuard != nil && peer.wireGuard != nil
        return canEncrypt && own.isBehindNAT && !isLive && !isOnDemand
    }

    private var isShared: Bool { own.sharesPort && peer.sharesPort }

    /// The member that relays the packets.
    private var relay: NodeID? { status?.detour ?? (status?.rank == .relayed ? status?.path.relay : nil) }

    // MARK: For the plan

    var carrier: Carrier {
        guard let status else { return .published }
        // A neighbour is reached at its address, although gossip may not know it while its feltd is stopped.
        if status.isOnDemand, hasLinkProof { return .published }
        // An idle path leads through feltd, which must see the first packet. The exception is a contact's direct path
        // while one of the two nodes is stopped, because that path still works.
        let areBothRunning = isLive && isAttended
        if isIdle, relay != nil || areBothRunning { return .framed }
        let canRoam = own.canRoam(with: peer)
        let hasNoPath = status.lastDirect == nil && relay == nil
        let mayGuess = hasNoPath || status.evidence == .failed || status.isProven
        if canRoam, mayGuess, let fallback = status.fallback { return .guessed(fallback) }
        if canRoam, relay != nil { return .framed }
        if let endpoint = status.lastDirect, isShared || !canRoam || peer.endpoints.contains(endpoint) {
            return .direct(endpoint)
        }
        // A router forwards only gossip's port. A peer that reaches this node's own address can send first.
        let isHidden = status.seenAs.map { !own.endpoints.contains($0) } ?? false
        return status.lastDirect != nil && isHidden ? .framed : .published
    }

    /// The route of the peer's frames. Nil if the peer is not a member.
    var frameRoute: FrameRouter.Route? {
        guard let status else { return nil }
        if let relay { return status.path.endpoint.map { .detoured(by: relay, direct: $0) } ?? .relayed(by: relay) }
        let direct = status.lastDirect ?? (peer.isBehindNAT ? nil : peer.endpoints.first)
        return direct.map { .direct($0, isShared: isShared && status.use != .idle) } ?? .unknown
    }

    var frameMetering: FrameRouter.Metering {
        FrameRouter.Metering(contact: peer.contact, isIdle: status?.use == .idle)
    }

    /// The facts from which the plan derives both where the peer's packets go and which of them may come in.
    var evidence: PeerEvidence {
        var evidence = PeerEvidence(path: tunnelEnd, isLive: isLive, hasLinkProof: hasLinkProof)
        evidence.hasUsedWireGuard = hasUsedWireGuard
        evidence.keepalive = use.policy.tunnelKeepalive
        return evidence
    }

    /// The peer as a candidate for a link proof. Nil unless its address lies in this machine's private LAN.
    var linkCandidate: LinkProofs.Candidate? {
        let end = tunnelEnd
        let address = (end?.kind == .direct ? end?.endpoint.address : nil) ?? peer.address(seenFrom: underlay)
        guard let status, underlay.isPrivateNeighbour(address) else { return nil }
        var candidate = LinkProofs.Candidate(
            endpoint: Endpoint(address: address, port: peer.endpoint.port), published: peer.link?.hardwareAddress,
            subnet: peer.claim?.subnet)
        let isThere = status.path.endpoint?.address == address
        let isPresumed = isLive && status.evidence == .untested
        candidate.isGossipEndpoint = isThere && (status.isProven || isPresumed)
        candidate.isElsewhere = !isThere && status.isProven && status.path.relay == nil
        return candidate
    }

    /// The far end of the tunnel. Nil if only the address in the peer's record is known.
    private var tunnelEnd: ProvenPath? {
        guard let status else { return nil }
        var path: ProvenPath?
        switch carrier {
        case .published: return nil
        case .direct(let endpoint):
            path = ProvenPath(gossipAt: endpoint, to: peer, over: underlay)
            path?.isCurrent = status.isProven && status.path == .direct(endpoint)
        case .framed:
            path = frameEndpoint.map { ProvenPath(endpoint: $0, kind: .relayed, mtu: framedMTU) }
            path?.isCurrent = status.isProven || isOnDemand
        case .guessed(let endpoint):
            // Not `.translated`: nothing proves that the address is the peer's.
            path = ProvenPath(endpoint: endpoint, kind: .relayed)
            path?.isCurrent = false
        }
        let isKeptOpen = path?.isCurrent == true && own.isBehindNAT && isShared && isLive
        path?.isKeptOpen = isKeptOpen || isOnDemand
        guard isOnDemand else { return path }
        path?.isOnDemand = true
        // Connections outlast the changes between the relay and a direct path, so both have the same MTU.
        let extra = path?.endpoint.address.family.extraHeader ?? 0
        path?.mtu = min(framedMTU + extra, underlay.mtu)
        return path
    }

    private var framedMTU: UInt32 {
        // Either leg may use IPv6.
        let mayUseIPv6 = own.address(in: .v6) != nil || peer.address(in: .v6) != nil
        let overhead = FrameRouter.overhead + (mayUseIPv6 ? IPFamily.v6.extraHeader : 0)
        // Frames pass the interfaces of both ends.
        let narrowest = min(underlay.mtu, peer.link?.mtu.map { UInt32($0) } ?? .max)
        return max(narrowest, overhead) - overhead
    }

    // MARK: For the operator

    /// The peer's own address outside the overlay. Nil if no address is known to lead there: on this site, another
    /// site's private address belongs to some other machine.
    private var outsideAddress: AnyIPAddress? {
        if let last = status?.lastDirect?.address, peer.endpoints.contains(where: { $0.address == last }) {
            return last
        }
        guard !peer.isBehindNAT, status?.rank != .translated, !peer.publicIP.isUnspecified else { return nil }
        return peer.publicIP.isPrivate && own.isBehindNAT ? nil : peer.publicIP
    }

    /// Where ssh reaches the peer: outside the overlay if possible, otherwise inside it if the path works and the rules
    /// allow that.
    func sshAddress(_ gossip: Gossip) -> AnyIPAddress? {
        if let outsideAddress { return outsideAddress }
        guard isLive, isIdle || outcome?.hasPassed == true else { return nil }
        let rules = gossip.ledger?.table.policy?.rules(from: own.nodeID, to: peer.nodeID) ?? [.everything]
        guard rules.contains(where: { $0.allows(.tcp(22...22)) }) else { return nil }
        return gossip.machineAddress(of: peer.nodeID).map { .v4($0) }
    }

    // MARK: For the probes

    /// The subnet at which the peer answers probes. Nil if this machine has left the cluster: then the peer's filter
    /// drops them.
    private var probedSubnet: IPv4Block? { own.role != .departed ? planned?.subnet : nil }

    /// - Parameter uplink: the address at which peers see this node, if a router translates it.
    func probeTarget(in plan: NetworkPlan, uplink: AnyIPAddress? = nil) -> Prober.Target? {
        // An active path that has passed stays a target while the peer is down. A test after each outage would keep it
        // active.
        let outlastsOutage = isOnDemand && outcome?.hasPassed == true
        guard isLive || outlastsOutage, !isIdle, let subnet = probedSubnet, let route, plan.canProbe(route),
            peer.claim?.claimClass != .tentative
        else { return nil }
        let endpoint = Endpoint(address: .v4(plan.probeAddress(in: subnet)), port: peer.endpoint.port)
        var target = Prober.Target(subnet: subnet, endpoint: endpoint, mtu: Int(route.endsMTU))
        target.mayLackAddress = plan.probesBridges
        var farEnd = Endpoint(address: route.address ?? .unspecified, port: route.port ?? 0)
        // For the same reason, the target stays the same while its relay is lost.
        if isOnDemand, let status, status.path.relay != nil, !status.isProven { farEnd = frameEndpoint ?? farEnd }
        target.isRelayed = farEnd.address.isLoopback
        if isOnDemand {
            target.uplinks = [plan.underlay.address, uplink, status?.lastDirect?.address]
            target.instance = peer.version.runNonce
        }
        target.underlay = [Endpoint(address: plan.underlay.address, port: 0), farEnd]
        return target
    }

    /// Returns the peer as a target for `PathJudge`. Nil unless the packets can take a relay.
    func judgeTarget(in plan: NetworkPlan) -> PathJudge.Target? {
        guard let status, isLive, route?.isEncrypted == true, own.canRoam(with: peer), probeTarget(in: plan) != nil
        else {
            return nil
        }
        return PathJudge.Target(
            path: relay.map(Path.relayed) ?? status.path, direct: status.lastDirect.map(Path.direct),
            instance: peer.version.runNonce)
    }

    /// Returns the peer as a target for `LaneChooser`. Nil unless the pair has a choice of lanes.
    func laneTarget(in plan: NetworkPlan) -> LaneChooser.Target? {
        guard plan.configuration.ownSubnet != nil, let planned, let subnet = probedSubnet else { return nil }
        let plain = plan.configuration.triesPlainRoutes ? planned.path(on: .plain) : nil
        guard plain != nil || planned.isOnSameLink else { return nil }
        var target = RouteTrial.Target(
            subnet: subnet, endpoint: Endpoint(address: .v4(subnet.base), port: peer.endpoint.port))
        target.gateway = plain?.address
        target.ipv6 = planned.ipv6Trial
        target.isLive = isLive
        return LaneChooser.Target(trial: target, needsProof: planned.isOnSameLink, isRunning: isLive && !isAssumed)
    }
}

extension NetworkPlan {
    /// Whether probes go to the containers' bridge. With host-gw, a machine may have no other address in the overlay.
    var probesBridges: Bool { configuration.lacksCommonDevice }

    func probeAddress(in subnet: IPv4Block) -> IPv4Address { subnet.base.advanced(by: probesBridges ? 1 : 0) }

    /// Whether this node can probe the path. Through WireGuard it needs a subnet, because the peer admits only packets
    /// from there.
    func canProbe(_ path: NetworkPlan.Path) -> Bool { configuration.ownSubnet != nil || !path.isEncrypted }
}
