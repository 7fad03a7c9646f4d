internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import Netlink

/// Makes the data plane follow gossip's paths, and answers peers that look for one.
extension Daemon {
    func pathChanged(to node: NodeID) {
        routeFrames(to: node)
        guard let status = gossip.path(to: node, at: clock.now) else { return }
        if !status.isProven, let endpoint = status.path.endpoint { context.transport.forgetSource(for: endpoint) }
        // A lost path stays in the kernel.
        guard status.isProven || status.fallback != nil else { return }
        reconcile()
        guard status.isProven, let first = gossip.members[node]?.endpoint,
            pathMemory.note(status.path, to: node, published: first, at: clock.now)
        else { return }
        let (peer, endpoint) = (name(of: node), status.path.endpoint?.description ?? "")
        let place = status.path.relay.map { "via \(name(of: $0))" } ?? "at \(endpoint)"
        log.info("reaches \(peer) \(place)", id: "nat-path", ["node": peer, "endpoint": endpoint])
    }

    /// Call this when a peer's path or record has changed, or the peer is gone.
    func routeFrames(to node: NodeID) {
        let status = gossip.path(to: node, at: clock.now)
        var route: FrameRouter.Route?
        if let status, let record = gossip.ledger?.table[node]?.record, let own = gossip.ledger?.own {
            route = PacketPath(status, from: own, to: record).frameRoute
        } else {
            pathMemory.remove(node)
        }
        frames.setRoute(route, to: node, devicePort: gossip.settings.flatMap(context.wireGuard(in:))?.port)
    }

    /// - Returns: the task that writes the paths. Nil if the disk has them already.
    @discardableResult func storePaths() -> Task<Void, Never>? {
        guard let paths = pathMemory.takeUnsaved(gossip.pathsToStore, at: clock.now) else { return nil }
        return Task { [store = context.store] in await store.save(paths) }
    }

    /// Where this node reaches another one, for a peer that wants to send WireGuard's packets there. Nil if it has no
    /// direct path.
    func tunnelEndpoint(of node: NodeID) async -> Endpoint? {
        guard let record = gossip.ledger?.table[node]?.record else { return nil }
        if record.sharesPort, let status = gossip.path(to: node, at: clock.now), status.isProven {
            return status.path.endpoint
        }
        let peers = await context.dataplane.wireGuardPeers(of: context.configuration.instance)
        let endpoint = peers.first { $0.publicKey == record.wireGuard?.publicKey && $0.lastHandshake != nil }?.endpoint
        return endpoint?.address.v4?.isLoopback == true ? nil : endpoint
    }

    /// The port of --relay-ports to which `node` has to send its packets for `peer`. Nil if there is none.
    func relayEndpoint(for node: NodeID, toReach peer: NodeID) -> Endpoint? {
        guard let status = gossip.path(to: node, at: clock.now), let address = status.path.endpoint?.address,
            let own = status.seenAs?.address ?? gossip.ledger?.own.publicIP,
            let port = context.relay?.port(for: node, at: address, toReach: peer)
        else { return nil }
        return Endpoint(address: own, port: port)
    }
}

extension ClusterView {
    /// The path for a peer's tunnels. Nil if nothing is known but the address in its record.
    func provenPath(to record: NodeRecord) -> ProvenPath? {
        guard let status = gossip.path(to: record.nodeID, at: now), let own = gossip.ledger?.own else { return nil }
        let underlay = reconciler.underlay
        var path: ProvenPath?
        switch PacketPath(status, from: own, to: record).kind {
        case .published: return nil
        case .direct(let endpoint):
            path = ProvenPath(gossipAt: endpoint, to: record, over: underlay)
            path?.isCurrent = status.isProven && status.path == .direct(endpoint)
        case .framed:
            // Either leg may take IPv6.
            let family: IPFamily = own.address(in: .v6) ?? record.address(in: .v6) == nil ? .v4 : .v6
            let overhead = FrameRelay.overhead + family.extraHeader
            let mtu = max(underlay.mtu, overhead) - overhead
            path = frames.endpoint(of: record.nodeID).map { ProvenPath(endpoint: $0, kind: .relayed, mtu: mtu) }
            path?.isCurrent = status.isProven
        case .guessed(let endpoint):
            // Not `.translated`: nothing proves that the address is the peer's.
            path = ProvenPath(endpoint: endpoint, kind: .relayed)
            path?.isCurrent = false
        }
        return path
    }
}
