internal import Access
package import Addressing
internal import Gossip
package import LeaseLedger

/// Operations on machines: add, start, stop, pause, move, copy.
extension SimulatedCluster {
    /// Adds a machine that has never run.
    @discardableResult
    package mutating func addNode() -> Int {
        let index = nodes.count
        let endpoint = Endpoint(address: .v4(IPv4Address(bits: 0xC0A8_0000 + UInt32(index) + 1)), port: 8473)
        nodes.append(
            SimulatedNode(
                index: index, identity: newIdentity(), endpoint: endpoint,
                disk: SimulatedNode.Disk(own: nil, reserved: 0)))
        indexes[endpoint] = index
        return index
    }

    /// Deletes the database of a node that is not running. The cluster's settings are in another file.
    package mutating func loseDatabase(of index: Int) {
        nodes[index].disk = SimulatedNode.Disk(own: nil, reserved: 0, settings: nodes[index].disk.settings)
    }

    private mutating func newIdentity() -> LeaseLedger.Identity {
        ModelCryptography.identity(NodeID(bits: UInt128(random.next()) << 64 | UInt128(random.next())))
    }

    /// Starts a node from the contents of its disk.
    /// - Parameter seeds: the indexes of the nodes that it is told to join.
    package mutating func start(_ index: Int, seeds: [Int], settings named: NetworkSettings? = nil) {
        let first = nodes[index].disk.reserved
        nodes[index].disk.reserved += 1 << 16
        let gossip = Gossip(
            configuration: configuration(of: index, from: first, hasSeeds: !seeds.isEmpty, named),
            restored: nodes[index].disk.peers.sorted { $0.record.nodeID < $1.record.nodeID },
            revocations: nodes[index].disk.revocations)
        nodes[index].process = SimulatedNode.Process(gossip)
        nodes[index].disk.peers = []
        nodes[index].run += 1
        nodes[index].seeds = seeds
        nodes[index].scheduledTick = nil
        nodes[index].pausedUntil = nil
        nodes[index].isMachineUp = true
        nodes[index].startedAt = now
        give(.addresses(localAddresses(of: index)), to: index)
        give(.start, to: index)
    }

    private mutating func configuration(
        of index: Int, from first: UInt64, hasSeeds: Bool, _ named: NetworkSettings?
    ) -> GossipConfiguration {
        let node = nodes[index]
        var identity = node.identity
        identity.runNonce = random.next()
        var own = node.disk.own?.record.record ?? firstRecord(of: index, RecordVersion(sequence: 0, runNonce: 0))
        own.version.sequence = max(first, own.version.sequence)
        own.isBehindNAT = own.isBehindNAT && own.publicIP == node.endpoint.address
        own.endpoints = [node.endpoint, node.privateEndpoint].compactMap(\.self)
        own.publicIP = node.endpoint.address
        own.relaysPackets = node.relaysPackets && !node.isMetered
        if hasMeteredNodes {
            own.isMetered = node.isMetered
            own.tunnels = [own.backend, .wireGuard(WireGuardOffer(publicKey: own.publicKey, port: own.endpoint.port))]
        }
        let agreed = node.disk.settings
        let requirement = BackendData.automatic(requiresEncryption: true)
        let tunnels = own.tunnels.filter { $0 != requirement }
        var configuration = GossipConfiguration(
            identity: identity, own: own, reserved: node.disk.reserved, hint: node.disk.own?.hint,
            offer: SettingsOffer(
                settings: agreed ?? named ?? settings, agreed: agreed != nil, named: 1, namesBackend: named != nil),
            contradicts: { $0 != named ?? $0 },
            verifyRecord: { _ in true }, verifyRevocation: { _ in true },
            tunnels: { $0.encryption == .required ? tunnels + [requirement] : tunnels },
            hasSeeds: hasSeeds, randomSeed: random.next())
        configuration.verify = { _, _, _ in true }
        let canEncrypt = node.canEncrypt
        configuration.canEncrypt = canEncrypt
        configuration.objection = { settings, _ in settings.isEncrypted && !canEncrypt ? "no WireGuard" : nil }
        configuration.lifetimes = lifetimes
        configuration.reclaimAfter = reclaimAfter
        configuration.maxMembers = maxMembers
        configuration.time = node.disk.time
        configuration.storedPaths = node.disk.paths
        configuration.movedPorts = node.disk.movedPorts
        if hasDoors {
            configuration.access = AccessTracker(
                identity: identity, name: own.name, crypto: ModelCryptography(identity, mutant: mutant),
                stored: node.disk.access)
            if node.disk.access != nil { configuration.founding = .never }
        }
        return configuration
    }

    private func firstRecord(of index: Int, _ version: RecordVersion) -> NodeRecord {
        let (identity, endpoint) = (nodes[index].identity, nodes[index].endpoint)
        return NodeRecord(
            nodeID: identity.nodeID, publicKey: identity.publicKey, version: version, name: "n\(index)",
            fingerprint: UInt64(index), endpoint: endpoint, publicIP: endpoint.address,
            backend: .vxlan(vni: 1, vtepMAC: MACAddress(locallyAdministered: UInt64(index))), software: "sim")
    }

    /// The present contents of the disk, including the records of the peers, which are written later.
    package func disk(of index: Int) -> SimulatedNode.Disk {
        var disk = nodes[index].disk
        guard let gossip = nodes[index].gossip, let ledger = gossip.ledger else { return disk }
        disk.peers = ledger.table.all.filter { $0.nodeID != gossip.nodeID }.map { record in
            StoredMember(
                record: record, incarnation: gossip.members[record.nodeID]?.incarnation ?? 0,
                lastHeard: ledger.lastHeard(record.nodeID))
        }
        disk.paths = gossip.pathsToStore
        disk.revocations = Array(ledger.table.revocations.values)
        // The daemon writes the time once an hour.
        let hour = UInt32(max(1, lifetimes.day.components.seconds / 24))
        let time = ledger.time(at: now).seconds
        disk.time = max(disk.time, ClusterTime(seconds: time - time % hour))
        return disk
    }

    /// SIGKILL: only the disk survives. With `power`, the whole machine is off.
    package mutating func kill(_ index: Int, power: Bool = false) {
        nodes[index].disk = disk(of: index)
        nodes[index].process = nil
        nodes[index].backlog = []
        nodes[index].isMachineUp = !power
        observe(index)
    }

    /// Removes a machine permanently, with everything that is stored of it.
    mutating func retire(_ index: Int) {
        kill(index, power: true)
        nodes[index].isRetired = true
        retired.append(nodes[index].identity.nodeID)
        nodes[index].disk = SimulatedNode.Disk(own: nil, reserved: 0)
        nodes[index].events = []
        indexes[nodes[index].endpoint] = nil
    }

    /// Drops the state of the checks for retired machines that no running node knows any more.
    mutating func forgetRetired() {
        let tables = running.compactMap { $0.gossip?.ledger?.table }
        retired.removeAll { nodeID in
            guard tables.allSatisfy({ $0[nodeID] == nil }) else { return false }
            invariants.published[nodeID] = nil
            spread.forget(nodeID)
            invariants.latest[nodeID] = nil
            return true
        }
    }

    /// SIGTERM.
    package mutating func stop(_ index: Int) {
        give(.leave, to: index)
        kill(index)
    }

    /// SIGSTOP for a while.
    package mutating func pause(_ index: Int, for span: Duration) {
        nodes[index].pausedUntil = now + span
        nodes[index].isSpared = false
        queue.add(.resume(index), at: now + span)
    }

    mutating func resume(_ index: Int) {
        guard let until = nodes[index].pausedUntil, until <= now else { return }
        nodes[index].pausedUntil = nil
        nodes[index].scheduledTick = nil
        let backlog = nodes[index].backlog
        nodes[index].backlog = []
        give(.datagrams(backlog), to: index)
        give(.tick, to: index)
    }

    package mutating func setDisk(_ index: Int, _ disk: SimulatedNode.Disk) { nodes[index].disk = disk }

    /// Lets peers declare this node failed from now on, because it is being cut off or stopped.
    package mutating func expectFailure(of index: Int) { nodes[index].isSpared = false }

    /// Changes the address of a node, whether it runs or not.
    package mutating func move(_ index: Int, to endpoint: Endpoint) {
        if let router = nodes[index].router {
            routers[router].hosts[nodes[index].endpoint] = nil
            routers[router].hosts[endpoint] = index
        } else {
            indexes[nodes[index].endpoint] = nil
            indexes[endpoint] = index
        }
        nodes[index].endpoint = endpoint
        give(.addresses(localAddresses(of: index)), to: index)
        guard let backend = ownRecord(of: index)?.backend else { return }
        give(.ledger(.located(endpoint: endpoint, publicIP: endpoint.address, backend: backend)), to: index)
    }

    /// Gives a node --no-relay from its next start on.
    package mutating func refuseRelaying(_ index: Int) { nodes[index].relaysPackets = false }

    /// Gives a machine a kernel with WireGuard, from its next start on.
    package mutating func addWireGuard(to index: Int) { nodes[index].canEncrypt = true }

    /// Gives a node --metered from its next start on. Call it before any node starts, so that all offer WireGuard.
    package mutating func meter(_ index: Int) {
        nodes[index].isMetered = true
        hasMeteredNodes = true
    }

    private func ownRecord(of index: Int) -> NodeRecord? {
        nodes[index].process?.gossip.ledger?.table[nodes[index].identity.nodeID]?.record
    }

    /// Gives the machine's VXLAN device the address of another's.
    package mutating func copyTunnelAddress(of original: Int, to index: Int) {
        let theirs = nodes[original].process?.gossip.ledger?.own ?? nodes[original].disk.own?.record.record
        guard let own = nodes[index].process?.gossip.ledger?.own, let theirs else { return }
        give(
            .ledger(.located(endpoint: own.endpoint, publicIP: own.publicIP, backend: theirs.backend)), to: index)
    }

    /// Adds a machine whose disk is a copy of another's, with its identity.
    package mutating func clone(_ index: Int) -> Int {
        let copy = addNode()
        nodes[copy].identity = nodes[index].identity
        nodes[copy].isMetered = nodes[index].isMetered
        nodes[copy].disk = disk(of: index)
        return copy
    }

    /// Starts a node again with a new identity and no claim, as the daemon does if another machine uses its identity.
    mutating func renewIdentity(_ index: Int) {
        var disk = disk(of: index)
        disk.own = nil
        disk.reserved = 0
        nodes[index].identity = newIdentity()
        nodes[index].wantsNewIdentity = false
        nodes[index].disk = disk
        start(index, seeds: nodes[index].seeds)
    }

    /// Starts all machines as a cluster that has been running for days: each holds a subnet, and all know each other.
    package mutating func startSettled() {
        for index in nodes.indices {
            let identity = nodes[index].identity
            var record = firstRecord(of: index, RecordVersion(sequence: 1, runNonce: 1))
            record.claim = settings.pool.subnet(at: index).map {
                Claim(subnet: $0, claimClass: .confirmed, tenure: 20, epoch: UInt64(index) + 1)
            }
            let signed = SignedRecord(record, sign: identity.sign)
            nodes[index].disk.own = OwnCommit(record: signed, reserved: 2, hint: record.claim?.subnet)
            nodes[index].disk.reserved = 2
            nodes[index].disk.settings = settings
            start(index, seeds: [])
        }
        run(for: .milliseconds(10))
        let published = nodes.compactMap { node -> StoredMember? in
            guard let gossip = node.gossip, let record = gossip.ledger?.table[node.identity.nodeID] else { return nil }
            return StoredMember(record: record, incarnation: gossip.incarnation)
        }
        let cluster = SettledCluster(published, at: now, seed: random.next())
        for index in nodes.indices {
            nodes[index].process?.gossip.join(cluster, at: now)
            nodes[index].scheduledTick = nil
            observe(index)
            schedule(index)
        }
    }
}
