internal import Access
internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Names
internal import Routing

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
            case .documentsChanged, .peersChanged, .ownersChanged, .commit, .rosterChanged: true
            default: false
            }
        }
        if mayDiffer, context.names.isRunning { updateNames() }
    }

    private func publishNames() { feedGossip(.publish(.names, context.names.ownList)) }

    func updateNames() {
        guard let ledger = gossip.ledger else { return }
        // A machine without IPv6 must not answer with addresses that its containers cannot reach.
        let pool = view.usableIPv6Pool
        func subnets(_ subnet: IPv4Block?, of record: NodeRecord) -> [AnyIPBlock] {
            subnet.map { [AnyIPBlock($0), record.hasIPv6 ? pool?.subnet(beside: $0) : nil].compactMap(\.self) } ?? []
        }
        func isLive(_ node: NodeID) -> Bool {
            let isUnknown = gossip.isAssumed(node) && .now < context.names.graceEnd
            return isUnknown ? !context.storedAbsences.contains(node) : gossip.isLive(node)
        }
        func installation(_ record: NodeRecord) -> Installation {
            Installation(name: record.name, isLive: isLive(record.nodeID), lastHeard: ledger.lastHeard(record.nodeID))
        }
        let lists = gossip.documents(of: .names)
        // This runs at each change of a peer, so the table is searched only while a machine with names is down.
        let down = Set(lists.map(\.stamp.id.author).filter { !isLive($0) }.compactMap { ledger.table[$0]?.record.name })
        let namesakes = down.isEmpty ? [] : ledger.table.all.filter { down.contains($0.record.name) }.map(\.record)
        let latest = LatestInstallations(namesakes.filter { $0.role != .departed }.map(installation))
        var machines: [NodeID: NameDirectory.Machine] = [:]
        for list in lists {
            let node = list.stamp.id.author
            guard let record = ledger.table[node]?.record else { continue }
            let subnet = ledger.table.standingClaim(of: node)?.claim.subnet
            let isOwner = subnet.flatMap { ledger.table.destination(of: $0) }?.nodeID == node
            let counts = isOwner && !latest.replace(installation(record))
            machines[node] = .init(
                list: list, name: record.name, subnets: subnets(counts ? subnet : nil, of: record), isLive: isLive(node)
            )
        }
        var machineNames = MachineNames()
        let listed = gossip.access?.roster?.machines
        for signed in ledger.table.all {
            guard let address = gossip.machineAddress(of: signed.nodeID) else { continue }
            // In a managed cluster, no machine gets another's connections by taking its name.
            guard let name = listed == nil ? signed.record.name : listed?[signed.nodeID]?.name else { continue }
            let isUp = isLive(signed.nodeID)
            let lastHeard = isUp ? nil : ledger.lastHeard(signed.nodeID)
            machineNames.add(Installation(name: name, isLive: isUp, lastHeard: lastHeard), at: address)
        }
        context.names.update(
            NameKeeper.Situation(
                network: ledger.pool.network, ipv6Network: pool?.network, ownName: ledger.own.name,
                ownSubnets: subnets(ledger.heldClaim?.subnet, of: ledger.own), guests: guestNames,
                underlay: routing.reconciler.underlay.name,
                machines: machines, machineNames: machineNames))
    }

    private var guestNames: [NameList.Entry] {
        guard let plan = routing.guestPlan(gossip) else { return [] }
        func entry(_ name: String, _ address: IPv4Address, _ kind: NameList.GuestKind) -> NameList.Entry? {
            NameLabel(name).map { NameList.Entry(label: $0, address: .v4(address), guest: kind) }
        }
        return plan.devices.compactMap { entry($0.name, plan.address(of: $0), .device) }
            + plan.clients.compactMap { entry($0.name, plan.address(of: $0), .client) }
    }
}
