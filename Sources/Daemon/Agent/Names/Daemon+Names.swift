internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger

/// Connects gossip's documents with the `NameWorker`.
extension Daemon {
    /// Call this once the routes are in place, so that names do not delay them.
    func startNames() {
        guard gossip.ledger != nil else { return }
        context.names.start(
            own: nodeID, log: log,
            restore: { [weak self] lists in
                // One at a time: each signature takes a moment, and probes must be answered in between.
                for list in lists { await self?.feedGossip(.document(list)) }
                await self?.updateNames()
                guard !lists.isEmpty, let end = self?.context.names.graceEnd else { return }
                try? await Task.sleep(until: end)
                await self?.updateNames()
            },
            publish: { [weak self] in await self?.publishNames() })
    }

    func reviewNames(after effects: [GossipEffect]) {
        let mayDiffer = effects.contains { effect in
            switch effect {
            case .documentsChanged, .peersChanged, .ownersChanged, .commit: true
            default: false
            }
        }
        if mayDiffer, context.names.isRunning { updateNames() }
    }

    private func publishNames() { feedGossip(.publish(.names, context.names.ownList)) }

    private func updateNames() {
        guard let ledger = gossip.ledger else { return }
        var machines: [NodeID: NameDirectory.Machine] = [:]
        for list in gossip.documents(of: .names) {
            let node = list.stamp.id.author
            guard let record = ledger.table[node] else { continue }
            let subnet = ledger.table.standingClaim(of: node)?.claim.subnet
            let isOwner = subnet.flatMap { ledger.table.destination(of: $0) }?.nodeID == node
            let isUnknown = gossip.isAssumed(node) && .now < context.names.graceEnd
            let isLive = isUnknown ? !context.storedAbsences.contains(node) : gossip.isLive(node)
            machines[node] = .init(list: list, name: record.record.name, subnet: isOwner ? subnet : nil, isLive: isLive)
        }
        context.names.update(
            NameKeeper.Situation(
                network: ledger.pool.network, ownSubnet: ledger.heldClaim?.subnet, underlay: reconciler.underlay.name,
                machines: machines))
    }
}
