internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import Netlink

/// Ways for WireGuard across NAT: carries out the effects of `NATTraversal`, and answers peers that look for a way.
extension Daemon {
    func feedTraversal(_ input: NATTraversal.Input) { carryOut(traversal.handle(input, at: clock.now)) }

    private func carryOut(_ effects: [NATTraversal.Effect]) {
        for effect in effects {
            switch effect {
            case .ask(let member, let peer, let relayed): askForPath(to: peer, relayed: relayed, of: member)
            // A question about the peer's own path serves as the invitation.
            case .invite(let peer): Task { _ = await ask(.path(to: peer, relayed: false), of: peer) }
            case .knock(let peer, let endpoint): knock(peer, at: endpoint)
            case .reconcile: reconcile()
            }
        }
        arm()
    }

    private func askForPath(to peer: NodeID, relayed: Bool, of member: NodeID) {
        Task { [weak self] in
            guard let self else { return }
            let reply = await self.ask(.path(to: peer, relayed: relayed), of: member)
            guard case .answered(.path(let endpoint)) = reply else { return }
            await self.found(endpoint, of: peer, relayed: relayed, by: member)
        }
    }

    /// A peer is about to knock, so this node does the same. The peer expects no answer.
    func invited(by peer: NodeID) -> PeerAnswer? {
        feedTraversal(.invited(by: peer))
        return nil
    }

    private func knock(_ peer: NodeID, at endpoint: Endpoint) {
        guard let key = gossip.ledger?.table[peer]?.record.wireGuard?.publicKey else { return }
        let (dataplane, instance) = (context.dataplane, context.configuration.instance)
        Task { await dataplane.knock(key, at: endpoint, of: instance) }
    }

    private func found(_ endpoint: Endpoint, of peer: NodeID, relayed: Bool, by member: NodeID) {
        let effects = traversal.handle(.answered(about: peer, relayed: relayed, endpoint), at: clock.now)
        if effects.contains(.reconcile) {
            let way = relayed ? "\(name(of: member)) relays its packets" : "\(name(of: member)) sees it there"
            log.info(
                "tries to reach \(name(of: peer)) at \(endpoint): \(way)", id: "nat-path",
                ["node": name(of: peer), "endpoint": "\(endpoint)"])
        }
        carryOut(effects)
    }

    /// Passes on which peers the WireGuard device hears.
    func observeTunnels(_ report: ReconcileReport) {
        guard let table = gossip.ledger?.table, report.devices[.wireGuard] != nil else { return }
        let tunnels = Dictionary(report.wireGuardPeers.map { ($0.publicKey, $0) }, uniquingKeysWith: { $1 })
        let isBehindNAT = gossip.ledger?.own.isBehindNAT == true
        let live = table.all.filter { $0.nodeID != gossip.nodeID && gossip.isLive($0.nodeID) }
        let peers = live.compactMap { signed -> NATTraversal.Peer? in
            let record = signed.record
            guard isBehindNAT || record.isBehindNAT, let offer = record.wireGuard,
                let address = record.publicIPs.first(where: { $0.v4 != nil })
            else { return nil }
            let tunnel = tunnels[offer.publicKey]
            return NATTraversal.Peer(
                nodeID: record.nodeID, endpoint: Endpoint(address: address, port: offer.port),
                presentEndpoint: tunnel?.endpoint,
                received: tunnel?.lastHandshake == nil ? 0 : tunnel?.receivedBytes ?? 0)
        }
        feedTraversal(.observed(peers, relays: live.filter(\.record.isRelay).map(\.nodeID)))
    }

    /// Where this node's WireGuard device reaches another node. Nil if it does not.
    func tunnelEndpoint(of node: NodeID) async -> Endpoint? {
        guard let key = gossip.ledger?.table[node]?.record.wireGuard?.publicKey else { return nil }
        let peers = await context.dataplane.wireGuardPeers(of: context.configuration.instance)
        return peers.first { $0.publicKey == key && $0.lastHandshake != nil }?.endpoint
    }

    /// Where `node` has to send its packets for `peer`, so that this node passes them on. Nil if it does not relay.
    func relayEndpoint(for node: NodeID, toReach peer: NodeID) -> Endpoint? {
        guard let own = gossip.ledger?.own.publicIP, let address = gossip.members[node]?.endpoint.address,
            let port = context.relay?.port(for: node, at: address, toReach: peer)
        else { return nil }
        return Endpoint(address: own, port: port)
    }
}

extension ClusterView {
    /// The path to a node behind NAT. Nil for other nodes.
    func provenPath(to record: NodeRecord) -> ProvenPath? {
        let endpoint = traversal.endpoint(of: record.nodeID) ?? gossip.members[record.nodeID]?.sharedPath(of: record)
        return endpoint.map { ProvenPath(endpoint: $0, kind: .translated) }
    }
}

extension Member {
    /// Where gossip reaches a node behind NAT, if WireGuard's packets arrive there, too. Nil for other nodes.
    fileprivate func sharedPath(of record: NodeRecord) -> Endpoint? {
        let isShared = isTranslated && endpoint.address.v4 != nil && record.wireGuard?.port == record.endpoint.port
        return isShared ? endpoint : nil
    }
}
