internal import Addressing
internal import DataPath
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging

/// Carries out the effects of the `RouteTrial`.
extension Daemon {
    func feedRouteTrial(_ input: RouteTrial.Input) {
        guard !isStopping else { return }
        for effect in routeTrial.handle(input, at: clock.now) {
            switch effect {
            case .send(let probe, let node, let endpoint): send(probe, to: node, at: endpoint)
            case .changed(let node, let former, let state):
                if !state.isInUse {
                    log.warning(
                        "the plain route to \(name(of: node)) carries no containers' packets; they take \(state == .blocked ? "WireGuard" : "VXLAN")",
                        id: "plain-route-failed")
                } else if !former.isInUse {
                    log.info("packets for \(name(of: node)) take a plain route", id: "plain-route-works")
                }
                reconcile()
            }
        }
        arm()
    }

    /// Drops a probe whose lane has no route yet: it would take the other one.
    func send(_ probe: Probe, to node: NodeID, at endpoint: Endpoint) {
        if let lane = probe.lane {
            let peer = reconciler.report?.plan?.peers.first {
                $0.nodeID == node && $0.subnet.base == endpoint.address.v4
            }
            guard peer?.path(on: lane) != nil, reconciler.report?.failures.isEmpty == true else { return }
        }
        probeSocket?.send(probe, to: endpoint)
    }

    /// The peer may not see the pair as one link, as with another netmask, or a firewall admits only gossip's port.
    func encryptIfBlocked(_ node: NodeID) {
        guard case .blocked = prober.outcome(for: node), let peers = reconciler.report?.plan?.peers,
            peers.contains(where: { $0.nodeID == node && $0.standby.contains(where: \.isEncrypted) })
        else { return }
        feedRouteTrial(.blocked(node))
    }

    func tryRoutes(of plan: NetworkPlan) {
        var targets: [NodeID: RouteTrial.Target] = [:]
        for peer in plan.peers where plan.configuration.triesPlainRoutes {
            guard let path = peer.path(on: .plain), let record = gossip.ledger?.table[peer.nodeID]?.record,
                record.provesPaths, record.claim?.subnet == peer.subnet
            else { continue }
            var target = RouteTrial.Target(
                subnet: peer.subnet, endpoint: Endpoint(address: .v4(peer.subnet.base), port: record.endpoint.port))
            (target.gateway, target.isLive) = (path.address, gossip.isLive(peer.nodeID))
            targets[peer.nodeID] = target
        }
        feedRouteTrial(.targets(targets, initial: plan.configuration.firstPlainRouteState))
    }
}
