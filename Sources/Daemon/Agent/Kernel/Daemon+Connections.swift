internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import Problems
internal import Routing

/// Reads the counters for the `ConnectionWatch`, and runs its tests.
extension Daemon {
    /// - Parameter isAwaited: whether somebody has asked for the status.
    func watchConnections(isAwaited: Bool = false) {
        readConnections()
        let subjects = isStopping ? [] : connections.beginTest(at: clock.now, isAwaited: isAwaited)
        if !subjects.isEmpty { Task { [weak self] in await self?.testConnections(subjects) } }
    }

    /// Call this after a check of the firewall. Its reading tells the packets before a change from those after it.
    func readConnections(afterRepair: Bool = false) {
        guard let tables = routing.reconciler.firewall?.countingTables,
            let counts = try? ConnectionCounts(reading: tables)
        else { return }
        if afterRepair { connections.restart(with: counts) } else { connections.note(counts, at: clock.now) }
    }

    private func testConnections(_ subjects: [ConnectionWatch.Subject]) async {
        var containers: [IPv4Address] = []
        if let subnet = gossip.ledger?.heldClaim?.subnet {
            let guests = routing.guestPlan(gossip)?.addresses ?? []
            let all = await context.firewall.containers(in: subnet, besides: routing.reconciler.underlay.name)
            containers = all.filter { !guests.contains($0) }.shuffled()
        }
        let listeners = await context.firewall.listeners(of: containers)
        let wasCut = connections.problems(at: clock.now).contains(.forwardDrop)
        var wasMetered = false
        for subject in subjects {
            let peers = livePeers(on: subject.way)
            if containers.isEmpty || peers.isEmpty {
                connections.dismiss(subject)
                continue
            }
            let (senders, isMetered) = await testSenders(among: peers)
            if isMetered { wasMetered = true }
            let test = ConnectionTest(
                isTCP: subject.isTCP, from: senders.compactMap { gossip.ledger?.table[$0]?.record }, to: containers,
                listeners: listeners, rules: routing.reconciler.firewall?.plan.access, isMetered: isMetered)
            let isSent = await send(test, for: subject)
            connections.conclude(subject, triedAllPorts: test.triesAllPorts && isSent)
        }
        connections.endTest(isMetered: wasMetered, at: clock.now)
        guard !wasCut, connections.problems(at: clock.now).contains(.forwardDrop) else { return }
        log.warning(
            "a firewall on this machine drops its containers' connections; `leasectl doctor` names the rule",
            id: "connections-dropped")
    }

    private func livePeers(on way: ConnectionCounters.Way) -> [NodeID] {
        (routing.reconciler.report?.plan?.peers ?? []).filter { peer in
            guard let path = peer.path(for: .v4), gossip.members[peer.nodeID]?.liveness == .alive else { return false }
            return (path.tunnel == .hostGateway) == (way == .plain)
        }.map(\.nodeID)
    }

    /// Peers that cost no metered uplink anything, or else one whose budget permits a test.
    private func testSenders(among peers: [NodeID]) async -> (senders: [NodeID], isMetered: Bool) {
        let free = peers.filter { gossip.members[$0]?.isWatched == true }.shuffled()
        if !free.isEmpty { return (free, context.firstRecord.isMetered) }
        guard let peer = peers.randomElement() else { return ([], false) }
        let isPermitted = await ask(.permitTest(of: peer), of: peer) == .answered(.permit(true))
        return (isPermitted ? [peer] : [], true)
    }

    /// Ends with the first round of which a packet passes.
    /// - Returns: false if half or more of the packets for a port that is in use were not sent.
    private func send(_ test: ConnectionTest, for subject: ConnectionWatch.Subject) async -> Bool {
        var isSent = true
        for (index, round) in test.rounds.enumerated() {
            guard connections.needsPackets(for: subject), !isStopping else { return false }
            let sent = await send(round)
            if index > 0, sent * 2 <= round.count { isSent = false }
            // A peer has sent its packet before its answer, but the tunnel may need a handshake first.
            try? await Task.sleep(for: index == test.rounds.count - 1 ? .seconds(2) : .milliseconds(100))
            readConnections()
        }
        return isSent
    }

    /// - Returns: how many of the packets the peers have sent.
    private func send(_ round: ConnectionTest.Round) async -> Int {
        let requests = round.map { sender, target in
            let isPlainDatagram = !target.isTCP && target.port == TestTraffic.port
            let call = PeerRequest.callPort(target.port, isTCP: target.isTCP, of: target.address)
            return Task { await self.ask(isPlainDatagram ? .sendPacket(to: target.address) : call, of: sender) }
        }
        var sent = 0
        for request in requests {
            if await request.value == .answered(.count(1)) { sent += 1 }
        }
        return sent
    }
}
