internal import Gossip
internal import LeaseLedger
internal import Routing

/// Carries out the effects of the `NamePlanner`.
extension Daemon {
    func feedNames(_ input: NamePlanner.Input) {
        switch namePlanner.handle(input, gossip, routing, at: clock.now) {
        case .restore:
            context.names.start(
                own: nodeID, log: log,
                restore: { [weak self] lists in
                    // One at a time: each signature takes a moment, and probes must be answered in between.
                    for list in lists { await self?.feedGossip(.document(list)) }
                    await self?.restoredNames(hasLists: !lists.isEmpty)
                },
                publish: { [weak self] in await self?.publishNames() },
                readdress: { [weak self] in await self?.followNamedAddresses() })
        case .update(let situation): context.names.update(situation)
        case nil: break
        }
    }

    private func restoredNames(hasLists: Bool) {
        feedNames(.restored(hasLists: hasLists))
        arm()
    }

    private func followNamedAddresses() { feedRouting(.namedAddresses(context.names.namedAddresses)) }

    private func publishNames() { feedGossip(.publish(.names, context.names.ownList)) }
}
