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
                restore: { [weak self] lists, archived in
                    await self?.add(lists, then: .restored(hasLists: !lists.isEmpty, archived: archived))
                },
                publish: { [weak self] in await self?.publishNames() },
                readdress: { [weak self] in await self?.followNamedAddresses() })
        case .update(let situation): context.names.update(situation)
        case .add(let lists): Task { await add(lists, then: .changed) }
        case nil: break
        }
    }

    /// One at a time: each signature takes a moment, and probes must be answered in between.
    private nonisolated func add(_ lists: [SignedDocument], then input: NamePlanner.Input) async {
        for list in lists { await feedGossip(.document(list)) }
        await resumeNames(with: input)
    }

    private func resumeNames(with input: NamePlanner.Input) {
        feedNames(input)
        arm()
    }

    private func followNamedAddresses() { feedRouting(.namedAddresses(context.names.namedAddresses)) }

    private func publishNames() { feedGossip(.publish(.names, context.names.ownList)) }
}
