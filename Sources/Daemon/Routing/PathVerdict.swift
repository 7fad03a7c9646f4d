internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import Gossip
internal import LeaseLedger

extension PathInfo {
    static let underTest = PathInfo(.unproven, cause: .testing, message: "it is being tested")
    static let down = PathInfo(.missing, cause: .down, message: "its feltd does not answer; its routes stay")
}

/// Says whether containers' packets reach a peer, and if not, why. The prober's result decides; gossip's path and the
/// plan explain it.
struct PathVerdict {
    let path: PeerPath
    let status: PathStatus
    let plan: NetworkPlan
    let peerHoldsSubnet: Bool
    let gossip: Gossip
    let now: Instant
    let nodeName: (NodeID) -> String

    var info: PathInfo {
        var info = path.isLive ? verdict : .down
        (info.nextHop, info.mtu) = (nextHop?.description, route?.mtu)
        (info.tunnel, info.encrypted) = (route?.tunnel.tunnelLabel, route?.isEncrypted)
        info.fault = info.kind == .missing && peer.provesPaths && path.liveness == .alive
        return info
    }

    private var peer: NodeRecord { path.peer }
    private var own: NodeRecord { path.own }
    private var planned: Result<NetworkPlan.Path, SkippedPeer.Reason>? { path.planned?.path }
    private var route: NetworkPlan.Path? { path.route }

    /// VXLAN and plain routes cannot follow gossip through NAT or a relay.
    private var followsGossip: Bool { planned == nil || route?.isEncrypted == true }

    private var relay: NodeID? {
        guard followsGossip else { return nil }
        guard let fallback = status.fallback else { return status.detour ?? status.path.relay }
        // A port of a member with --relay-ports.
        return gossip.ledger?.table.all.first {
            $0.nodeID != peer.nodeID && $0.record.publicIPs.contains(fallback.address)
        }?.nodeID
    }

    private var nextHop: AnyIPAddress? {
        if let address = route?.address, address.v4?.isLoopback != true { return address }
        let first = (status.detour ?? status.path.relay).flatMap { gossip.path(to: $0, at: now) } ?? status
        return first.path.endpoint?.address
    }

    private var verdict: PathInfo {
        if case .failure(let reason) = planned {
            if case .unprovenLink = reason {
                guard status.evidence == .failed || status.path.endpoint != path.linkCandidate?.endpoint else {
                    return .underTest
                }
                let fix = "modprobe wireguard   # on both machines, with Linux 5.6 or later; then restart feltd"
                return missing(.skipped, nil, "it gets no route: \(reason)", fix: fix)
            }
            if case .cannotEncrypt(let isHere) = reason {
                let side: PathSide = isHere ? .here : .there
                let fix = command("modprobe wireguard", on: side) + "   # Linux 5.6 or later; then restart feltd"
                return missing(.skipped, side, "it gets no route: \(reason)", fix: fix)
            }
            if case .noCommonFamily = reason {
                return missing(
                    .skipped, nil, "it gets no route: \(reason)",
                    fix: "feltd up --backend wireguard   # on both machines")
            }
            if reason != .notEncrypted, let translation { return translation }
            return missing(.skipped, nil, "it gets no route: \(reason)", fix: "leasectl trace \(peer.nodeID)")
        }
        guard peer.provesPaths else { return unproven(.oldRelease, "its release answers no probes") }
        guard peerHoldsSubnet else { return verdictOfGossip }
        guard let route else { return .underTest }
        guard plan.canProbe(route) else { return unproven(.untestable, "this machine has no address in the overlay") }
        switch path.outcome {
        case nil: return .underTest
        case .passed(let time): return proven(at: time)
        case .inconclusive: return lackOfPath ?? .underTest
        // Without a tunnel, gossip takes the same link.
        case .routed where route.port == nil && status.path.relay == nil: return verdictOfGossip
        case .routed: return lackOfPath ?? unproven(.untestable, "one of the two has no address in the overlay")
        case .filtered(let side): return translation ?? lackOfPath ?? filtered(side)
        case .noRoute(let side):
            let message = "\(name(side)) has no route to the containers of \(name(side == .here ? .there : .here))"
            return translation ?? missing(.noRoute, side, message, fix: command("leasectl doctor", on: side))
        case .diverted(let side):
            let rule = "ip rule add pref 1 to \(plan.configuration.settings.pool.network) lookup main"
            return missing(
                .diverted, side,
                "a routing rule or blackhole on \(name(side)), such as a VPN's, takes the containers' packets",
                fix: command(rule, on: side) + "   # and at each boot")
        case .blocked(let side): return translation ?? lackOfPath ?? blocked(route, side)
        }
    }

    private var verdictOfGossip: PathInfo {
        if case .proven(let time) = status.evidence { return proven(at: time) }
        return lackOfPath ?? .underTest
    }

    private func proven(at time: Instant) -> PathInfo {
        let isNear =
            nextHop == status.path.endpoint?.address
            ? status.rank == .lan : nextHop.map { plan.underlay.lan.contains($0) } == true
        var info = PathInfo(relay != nil ? .relayed : isNear ? .lan : .direct)
        (info.via, info.provenSeconds) = (relay.map(nodeName), (now - time).inSeconds)
        if !followsGossip { info.gossipVia = status.path.relay.map(nodeName) }
        return info
    }

    // MARK: Causes

    /// Nil unless NAT lies between two machines whose tunnel cannot pass it.
    private var translation: PathInfo? {
        guard !followsGossip, status.isTranslated || status.path.relay != nil && (own.isBehindNAT || peer.isBehindNAT),
            !own.canRoam(with: peer)
        else { return nil }
        let side: PathSide = status.rank == .translated || !own.isBehindNAT && peer.isBehindNAT ? .there : .here
        return missing(
            .nat, side, "\(name(side)) is behind NAT, which \(plan.tunnels.first?.title ?? "the tunnel") cannot pass",
            fix:
                "feltd up --backend wireguard   # on all machines: WireGuard passes NAT. Behind 1:1 NAT, --public-ip is enough"
        )
    }

    /// Nil unless gossip has found no path for the packets either.
    private var lackOfPath: PathInfo? {
        if status.evidence == .failed {
            return missing(
                .noPath, nil, "other nodes hear it, but it answers neither at its addresses nor through a relay",
                fix: "leasectl members   # open UDP port \(peer.endpoint.port) to one of the two, or to a third machine"
            )
        }
        guard followsGossip, status.rank == .gossipOnly, let relay = status.path.relay else { return nil }
        return missing(
            .noRelay, nil, "there is no direct path, and \(nodeName(relay)), which reaches both, has --no-relay",
            fix: "leasectl members   # start feltd without --no-relay on node \(relay.short)")
    }

    private func blocked(_ route: NetworkPlan.Path, _ side: PathSide?) -> PathInfo {
        // The answers to a node without a subnet bypass the tunnel, and the peer cannot probe in return.
        if plan.configuration.ownSubnet == nil, side == .here || route.port == nil { return filtered(side ?? .there) }
        let tunnel = plan.tunnels.first { $0.kind == route.tunnel }
        let packets = tunnel.flatMap { tunnel in tunnel.port.map { "\(tunnel.title) packets (UDP port \($0))" } }
        let loss = side.map { "do not arrive at \(name($0))" } ?? "are lost in both directions"
        let hint = packets == nil ? "; a network that checks source addresses, as clouds do, needs --backend vxlan" : ""
        let other = side == .there ? own : peer
        let isAcrossNAT = status.isTranslated || relay != nil && (own.isBehindNAT || peer.isBehindNAT)
        let source = isAcrossNAT && other.publicIP.isPrivate ? "" : " --from \(other.publicIP)"
        return missing(
            .blocked, side, "gossip passes, but \(packets ?? "packets with containers' addresses") \(loss)\(hint)",
            fix: command("leasectl doctor\(source)", on: side ?? .here))
    }

    private func filtered(_ side: PathSide) -> PathInfo {
        var info = unproven(
            .filtered,
            "the firewall of \(name(side)) drops feltd's probes; to have the path tested, admit UDP port "
                + "\((side == .here ? own : peer).endpoint.port) within \(plan.configuration.settings.pool.network)")
        info.side = side.rawValue
        return info
    }

    private func unproven(_ cause: PathInfo.Cause, _ message: String) -> PathInfo {
        PathInfo(.unproven, cause: cause, message: message)
    }

    /// - Parameter fix: root pastes it, so it contains no text that a peer has chosen.
    private func missing(_ cause: PathInfo.Cause, _ side: PathSide?, _ message: String, fix: String) -> PathInfo {
        var info = PathInfo(.missing, cause: cause, message: message)
        (info.side, info.fix) = (side?.rawValue, fix)
        return info
    }

    private func name(_ side: PathSide) -> String { side == .here ? "this machine" : peer.name }

    private func command(_ text: String, on side: PathSide) -> String {
        guard side == .there else { return text }
        // On this site, a private address of another one belongs to a stranger.
        let isElsewhere = peer.publicIP.isPrivate && (status.isTranslated || relay != nil && peer.isBehindNAT)
        return "ssh \(isElsewhere ? "THAT-MACHINE" : "\(peer.publicIP)") \(text)"
    }
}
