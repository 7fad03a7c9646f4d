internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import Routing

/// Reads the counters for the `ConnectionWatch`, and runs its tests.
extension Daemon {
    /// Each test packet comes from another peer and goes to another container, as far as there are any. So a rule against
    /// a few of them fails no test.
    private static let testPackets = 2...8

    /// - Parameter isAwaited: whether somebody has asked for the status.
    func watchConnections(isAwaited: Bool = false) {
        readConnections()
        guard !isStopping, connections.beginTest(at: clock.now, isAwaited: isAwaited) else { return }
        Task { [weak self] in await self?.testConnections() }
    }

    /// Call this after a check of the firewall. Its reading tells the packets before a change from those after it.
    func readConnections(afterRepair: Bool = false) {
        guard let tables = routing.reconciler.firewall?.countingTables,
            let counts = try? ConnectionCounts(reading: tables)
        else { return }
        if afterRepair { connections.restart(with: counts) } else { connections.note(counts, at: clock.now) }
    }

    private func testConnections() async {
        var targets: [IPv4Address] = []
        if let subnet = gossip.ledger?.heldClaim?.subnet {
            let guests = routing.guestPlan(gossip)?.addresses ?? []
            let all = await context.firewall.containers(in: subnet, besides: routing.reconciler.underlay.name)
            targets = all.filter { !guests.contains($0) }.shuffled()
        }
        let (senders, isMetered) = targets.isEmpty ? ([], false) : await testSenders()
        if !senders.isEmpty { await sendTestPackets(from: senders, to: targets) }

        let wasCut = connections.problems(at: clock.now).contains(.forwardDrop)
        connections.endTest(hasTargets: !targets.isEmpty, isMetered: isMetered, at: clock.now)
        guard !wasCut, connections.problems(at: clock.now).contains(.forwardDrop) else { return }
        log.warning(
            "a firewall on this machine drops its containers' connections; `leasectl doctor` names the rule",
            id: "connections-dropped")
    }

    /// Peers that cost no metered uplink anything, or else one whose budget permits a test.
    private func testSenders() async -> (senders: [NodeID], isMetered: Bool) {
        let peers = gossip.members.all.filter { node, member in
            member.liveness == .alive && gossip.ledger?.table.standingClaim(of: node) != nil
        }
        let free = peers.filter(\.value.isWatched).map(\.key).shuffled()
        if !free.isEmpty { return (free, context.firstRecord.isMetered) }
        guard let peer = peers.randomElement()?.key else { return ([], false) }
        let isPermitted = await ask(.permitTest(of: peer), of: peer) == .answered(.permit(true))
        return (isPermitted ? [peer] : [], true)
    }

    private func sendTestPackets(from senders: [NodeID], to targets: [IPv4Address]) async {
        let count = min(max(senders.count, targets.count, Self.testPackets.lowerBound), Self.testPackets.upperBound)
        for index in 0..<count {
            let transports = ConnectionWatch.Transport.allCases.filter(connections.needsTest)
            guard !transports.isEmpty, !isStopping else { return }
            let (sender, target) = (senders[index % senders.count], targets[index % targets.count])
            for transport in transports {
                let call = PeerRequest.callPort(TestTraffic.port, isTCP: true, of: target)
                _ = await ask(transport == .tcp ? call : .sendPacket(to: target), of: sender)
            }
            // The peer has sent the packet before its answer, but the tunnel may need a handshake first.
            try? await Task.sleep(for: index == count - 1 ? .seconds(2) : .milliseconds(250))
            readConnections()
        }
    }
}
