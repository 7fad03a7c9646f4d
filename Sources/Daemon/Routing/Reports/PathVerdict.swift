internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Paths

/// Says whether containers' packets reach a peer, and if not, why. The prober's result decides; gossip's path and the
/// plan explain it.
struct PathVerdict {
    let path: PeerPath
    let status: PathStatus
    let plan: NetworkPlan
    let peerHoldsSubnet: Bool
    let gossip: Gossip
    let now: Instant

    var finding: PathFinding {
        var finding = path.isLive ? verdict : found(.down)
        finding.isFault = finding.state.kind == .missing && finding.state != .down && path.liveness == .alive
        finding.isAcrossNAT = status.isTranslated || relay != nil && (own.isBehindNAT || peer.isBehindNAT)
        guard let route else { return finding }
        finding.tunnel = route.tunnel
        finding.isEncrypted = route.isEncrypted
        finding.port = plan.tunnels.first { $0.kind == route.tunnel }?.port
        finding.mtu = route.mtu
        finding.isNarrow = route.mtu < route.widestMTU
        return finding
    }

    /// When the path was last proven. Meaningful only if `finding.isProven`.
    var provenAt: Instant? {
        if peerHoldsSubnet, case .passed(let time) = path.outcome { return time }
        if case .proven(let time) = status.evidence { return time }
        return nil
    }

    /// The member that relays gossip, if the containers' packets need none.
    var gossipRelay: NodeID? { followsGossip ? nil : status.path.relay }

    var nextHop: AnyIPAddress? {
        if let address = route?.address, address.v4?.isLoopback != true { return address }
        let first = (status.detour ?? status.path.relay).flatMap { gossip.path(to: $0, at: now) } ?? status
        return first.path.endpoint?.address
    }

    private var peer: NodeRecord { path.peer }
    private var own: NodeRecord { path.own }
    private var planned: Result<NetworkPlan.Path, SkippedPeer.Reason>? { path.planned?.path }
    private var route: NetworkPlan.Path? { path.route }

    /// Whether the containers' packets take gossip's path. VXLAN and plain routes cannot follow it through NAT or a
    /// relay.
    private var followsGossip: Bool { planned == nil || route?.isEncrypted == true }

    private var relay: NodeID? {
        guard followsGossip, status.fallback == nil else { return nil }
        return status.detour ?? status.path.relay
    }

    private var verdict: PathFinding {
        if case .failure(let reason) = planned { return skipped(reason) }
        // An idle path is not tested, but it cannot work while a contact is down.
        if path.isIdle { return contactDownFinding ?? found(.idle) }
        // No other machine has heard from the peer since the path failed, so it may well be off.
        if status.isOnDemand, status.evidence == .failed { return contactDownFinding ?? found(.down) }
        guard peerHoldsSubnet else { return verdictOfGossip }
        guard let route else { return found(.testing) }
        guard plan.canProbe(route) else { return found(own.role == .observer ? .observer : .noOwnAddress) }
        switch path.outcome {
        case nil: return found(.testing)
        case .passed: return status.use == .resting ? found(.idle) : proven
        case .inconclusive: return missingPathFinding ?? found(.testing)
        // Without a tunnel, gossip takes the same link.
        case .routed where route.port == nil && status.path.relay == nil: return verdictOfGossip
        case .routed: return missingPathFinding ?? found(.noAddress)
        case .filtered(let side): return natFinding ?? missingPathFinding ?? found(.filtered, side)
        case .noRoute(let side): return natFinding ?? found(.noRoute, side)
        case .diverted(let side): return found(.diverted, side)
        case .blocked(let side): return natFinding ?? missingPathFinding ?? blocked(route, side)
        }
    }

    /// The finding if the contact of either machine is down. Otherwise nil.
    private var contactDownFinding: PathFinding? {
        guard let contact = [own.contact, peer.contact].compactMap(\.self).first(where: { !gossip.isLive($0) }) else {
            return nil
        }
        var finding = found(.noContact)
        finding.relay = contact
        return finding
    }

    private var verdictOfGossip: PathFinding {
        status.isProven ? proven : missingPathFinding ?? found(.testing)
    }

    private var proven: PathFinding {
        let isNear =
            nextHop == status.path.endpoint?.address
            ? status.rank == .lan : nextHop.map { plan.underlay.lan.contains($0) } == true
        var finding = found(relay != nil ? .relayed : isNear ? .lan : .direct)
        finding.relay = relay
        return finding
    }

    // MARK: Causes

    private func skipped(_ reason: SkippedPeer.Reason) -> PathFinding {
        var finding = found(.skipped)
        switch reason {
        case .unprovenLink:
            guard status.evidence == .failed || status.path.endpoint != path.linkCandidate?.endpoint else {
                return found(.testing)
            }
            finding.state = .unprovenLink
        case .cannotEncrypt(let isHere): finding = found(.cannotEncrypt, isHere ? .here : .there)
        case .noCommonFamily: finding.state = .noCommonFamily
        case .notEncrypted: finding.state = .notEncrypted
        default:
            if let natFinding { return natFinding }
            if case .notOnLink = reason { finding.state = .notOnLink }
        }
        finding.skipReason = "\(reason)"
        return finding
    }

    /// The finding if NAT lies between two machines whose tunnel cannot pass it. Otherwise nil.
    private var natFinding: PathFinding? {
        guard !followsGossip, status.isTranslated || status.path.relay != nil && (own.isBehindNAT || peer.isBehindNAT),
            !own.canRoam(with: peer)
        else { return nil }
        return found(.nat, status.rank == .translated || !own.isBehindNAT && peer.isBehindNAT ? .there : .here)
    }

    /// The finding if gossip has found no path for the packets either. Otherwise nil.
    private var missingPathFinding: PathFinding? {
        if status.evidence == .failed { return found(.noPath) }
        guard followsGossip, status.rank == .gossipOnly, let relay = status.path.relay else { return nil }
        var finding = found(.noRelay)
        finding.relay = relay
        return finding
    }

    private func blocked(_ route: NetworkPlan.Path, _ side: PathSide?) -> PathFinding {
        // The answers to a node without a subnet bypass the tunnel, and the peer cannot probe in return.
        if plan.configuration.ownSubnet == nil, side == .here || route.port == nil {
            return found(.filtered, side ?? .there)
        }
        return found(.blocked, side)
    }

    private func found(_ state: PathFinding.State, _ side: PathSide? = nil) -> PathFinding {
        PathFinding(peer: peer.nodeID, state: state, side: side)
    }
}
