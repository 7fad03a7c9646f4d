internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging

/// Carries out the effects of the `Prober`.
extension Daemon {
    func feedProber(_ input: Prober.Input) {
        guard !isStopping else { return }
        for effect in prober.handle(input, at: clock.now) { carryOut(effect) }
        arm()
    }

    private func carryOut(_ effect: Prober.Effect) {
        switch effect {
        case .readTargets:
            guard let plan = reconciler.report?.plan else { return }
            tryRoutes(of: plan)
            feedProber(.targets(targets(of: plan), routed: Set(plan.peers.map(\.subnet))))
        case .send(let probe, let endpoint): probeSocket?.send(probe, to: endpoint)
        case .ask(let node): Task { [weak self] in await self?.compareEnds(with: node) }
        case .doubt(let node):
            feedGossip(.doubtPath(node))
            feedRouteTrial(.retest(node))
        case .changed(let node):
            defer { encryptIfBlocked(node) }
            guard let path = PathVerdicts(view).path(to: node) else { return }
            let message = "the path to \(name(of: node)) is now \(path.details)"
            if path.fault { log.warning(message, id: "path-failed") }
            if path.isProven { log.notice(message, id: "path-restored") }
        case .resized(let node, let mtu):
            let size = mtu.map { "at most \($0) bytes" } ?? "the full size again"
            log.notice("the path to \(name(of: node)) carries packets of \(size); its route follows", id: "path-mtu")
            reconcile()
        }
    }

    private func targets(of plan: NetworkPlan) -> [NodeID: Prober.Target] {
        var targets: [NodeID: Prober.Target] = [:]
        for peer in plan.peers where gossip.isLive(peer.nodeID) {
            guard case .success(let path) = peer.path, plan.canProbe(path),
                let record = gossip.ledger?.table[peer.nodeID]?.record, record.provesPaths,
                record.claim?.subnet == peer.subnet, record.claim?.claimClass != .tentative
            else { continue }
            let endpoint = Endpoint(address: .v4(plan.probeAddress(in: peer.subnet)), port: record.endpoint.port)
            var target = Prober.Target(subnet: peer.subnet, endpoint: endpoint, mtu: Int(path.widestMTU))
            target.mayLackAddress = plan.probesBridges
            target.underlay = [
                Endpoint(address: plan.underlay.address, port: 0),
                Endpoint(address: path.address ?? .unspecified, port: path.port ?? 0),
            ]
            targets[peer.nodeID] = target
        }
        return targets
    }

    // MARK: The socket

    /// Keeps the socket at this machine's address in the overlay, if it has one. A node without a subnet sends from its
    /// own address, like its programs.
    func placeProbeSocket(checksAddress: Bool = false) {
        guard !isStopping, let plan = reconciler.report?.plan else { return }
        let address = plan.configuration.ownSubnet.map(plan.probeAddress)
        let wanted = Endpoint(
            address: address.map { .v4($0) } ?? .unspecified, port: address == nil ? 0 : context.bindPort)
        guard probeSocket?.endpoint != wanted || checksAddress else { return }
        // The underlay's address is gossip's.
        let isUsable = address.map { $0 != plan.underlay.address.v4 && PathEnd.isOwnAddress($0) } ?? true
        guard probeSocket?.endpoint != wanted || !isUsable else { return }
        probeSocket.take()?.stop()
        guard isUsable, let socket = ProbeSocket(binding: wanted, beside: context.transport.socket),
            socket.start({ [weak self] probe, source in await self?.receive(probe, from: source) })
        else { return }
        probeSocket = socket
    }

    private func receive(_ probe: Probe, from source: Endpoint) {
        guard let record = gossip.ledger?.table[probe.sender]?.record, let address = source.address.v4 else { return }
        if !probe.isAnswer {
            // Answers go only to members.
            let isInSubnet = record.claimants.contains { $0.claim.subnet.contains(address) }
            guard isInSubnet || record.publicIPs.contains(source.address) else { return }
            send(probe.answer(by: nodeID), to: probe.sender, at: source)
        }
        if probe.lane == nil { feedProber(.received(probe)) } else { feedRouteTrial(.received(probe)) }
    }

    // MARK: Reports

    private func compareEnds(with node: NodeID) async {
        // Where no probe can be sent, gossip's proof decides.
        if gossip.path(to: node, at: clock.now)?.evidence == .untested { feedGossip(.doubtPath(node)) }
        var there: EndReport?
        if case .answered(.count(let bits)) = await ask(.reportPathEnd, of: node) { there = EndReport(bits: bits) }
        feedProber(.reported(node, here: await endReport(for: node), there: there))
    }

    func reportPathEnd(to node: NodeID) async -> PeerAnswer {
        feedProber(.asked(by: node))
        return .count(await endReport(for: node).bits)
    }

    private func endReport(for node: NodeID) async -> EndReport {
        // Otherwise the peer would blame a firewall between the machines.
        if case .unenforced = reconciler.rulesProblem { return EndReport([.lacksRoute, .cannotProbe]) }
        let subnet = gossip.ledger?.table.standingClaim(of: node)?.claim.subnet
        guard let plan = reconciler.report?.plan else {
            let hasFailed = reconciler.problem != nil || reconciler.report != nil
            return EndReport(hasFailed ? [.lacksRoute, .cannotProbe] : .isStarting)
        }
        guard view.holding != .undecided, plan.configuration.ownSubnet == gossip.ledger?.heldClaim?.subnet,
            subnet == nil || plan.peers.contains(where: { $0.nodeID == node })
        else { return EndReport(.isStarting) }
        placeProbeSocket(checksAddress: plan.probesBridges)
        let source = plan.configuration.ownSubnet == nil ? nil : probeSocket?.endpoint.address.v4
        guard let end = await context.dataplane.pathEnd(to: subnet, from: source, devices: plan.ingress.devices) else {
            return EndReport(.isStarting)
        }
        var flags = prober.hearing(of: node, at: clock.now)
        if probeSocket == nil { flags.insert(.cannotProbe) }
        if probeSocket?.isRefused == true { flags.insert(.refusesOutput) }
        if end.isDiverted { flags.insert(.isDiverted) }
        if end.lacksRoute { flags.insert(.lacksRoute) }
        return EndReport(flags, received: UInt16(truncatingIfNeeded: end.received))
    }
}

extension NetworkPlan {
    /// With host-gw a machine's only address in the overlay may be that of its containers' bridge.
    var probesBridges: Bool { configuration.lacksCommonDevice }

    fileprivate func probeAddress(in subnet: IPv4Block) -> IPv4Address {
        subnet.base.advanced(by: probesBridges ? 1 : 0)
    }

    /// WireGuard admits only packets from a peer's subnet.
    func canProbe(_ path: NetworkPlan.Path) -> Bool { configuration.ownSubnet != nil || !path.isEncrypted }
}
