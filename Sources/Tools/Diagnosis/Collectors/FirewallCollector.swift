internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Formats
internal import Glibc
internal import Health
internal import Inspection
internal import Netlink
internal import POSIX
internal import Problems

extension Facts {
    package struct Firewall: Sendable {
        /// The containers of this machine to which the kernel has no route.
        var cutContainers: [IPv4Address] = []
        /// The nodeIDs of the peers that have sent test packets, of which none arrived here.
        var missingTestPackets: Set<NodeIdentifier> = []
        /// The test packets that arrived here and were not forwarded.
        var lost: Set<Traffic> = []
        /// The kernel's routing rules besides its own three. Read if packets are lost.
        var routingRules: [String] = []
        /// The rules that drop test packets, gossip or VXLAN packets.
        var drops: [FirewallDrop] = []
        /// The rules that drop test packets by the owner's choice. They are not among `drops`.
        var portList: PortList?
        /// The rules that drop the containers' queries for Felt's names.
        var queryDrops: [FirewallDrop] = []
        /// The rule of another firewall that drops test packets to a device, by the name of the device.
        var deviceObstacles: [String: DeviceTest.Obstacle] = [:]
        /// Says what happens to a container's packet to the Internet, unless it leaves as usual.
        var wayOut: String?
        /// The peer that a container does not reach over IPv6, and the rules that drop those packets.
        var ipv6PeerOutOfReach: String?
        var ipv6Drops: [FirewallDrop] = []
        var unknown: [Unknown] = []
    }
}

/// Sends test packets, and lets the kernel name the rules that drop them.
struct FirewallCollector {
    /// The maximum number of peers that are asked for a test packet.
    private static let maxTestPeers = 8
    /// The most peers whose traced packet is repeated at once. Tracing is slow, so after the first round they take turns.
    private static let maxTracedTunnels = 32

    /// The facts of all other subjects.
    let known: Facts
    let connect: () throws(ControlClientError) -> ControlClient

    func facts(progress: (String) -> Void) -> Facts.Firewall {
        var facts = Facts.Firewall()
        traceQueries(&facts)
        guard !known.hasCutItselfOff else { return facts }
        traceFirewall(&facts, progress)
        traceDevices(&facts, progress)
        return facts
    }

    /// Finds out which packets are lost, which rules drop them, and which ports pass. Each step builds on the one
    /// before.
    private func traceFirewall(_ facts: inout Facts.Firewall, _ progress: (String) -> Void) {
        guard known.isRunning, known.plan.carriesPackets else { return }
        progress("sending packets to and from the containers")
        let probe = containerProbe(&facts)
        traceIPv6(&facts)
        traceLostPackets(&facts, probe, progress)
        if let probe { traceListeners(&facts, probe) }
        if probe == nil, !facts.drops.contains(where: \.traffic.isForwarded) { traceWayToPeers(&facts) }
        if let own = known.ownSubnet, let network = known.network,
            let container = Container.all(in: own, besides: known.closedNetworks + known.containersAtGuestAddresses)
                .first
        {
            facts.wayOut = WayOut.note(for: container, in: network)
        }
    }

    private func traceLostPackets(_ facts: inout Facts.Firewall, _ probe: ContainerProbe?, _ progress: (String) -> Void)
    {
        var all = known
        all.firewall = facts
        let subjects = FirewallTrace.subjects(of: all, isTCP: probe?.isTCP == true)
        guard !subjects.isEmpty else { return }
        progress("asking the kernel who drops packets")
        let blocked = known.paths.filter(\.isBlocked)
        let senders = blocked.filter(\.isLive).prefix(Self.maxTestPeers).map(\.nodeID)
        let routed = known.leases.filter { lease in blocked.contains { $0.nodeID == lease.nodeID && $0.usesPlainRoute }
        }
        let gateway = known.ownSubnet?.base.advanced(by: 1)
        // A container's address. What goes to the machine itself may be dropped, as is what goes to a closed network.
        let target = known.closedNetworks.isEmpty ? known.spareAddress : known.containers.first?.address
        do {
            // A node sends gossip to one that does not answer at least every ten seconds.
            let waits = subjects.contains { $0.traffic == .gossip }
            let trace = FirewallTrace(subjects: subjects, underlay: known.underlay?.name ?? "eth0")
            var targets = blocked.compactMap(\.tunnelAddress)
            var turnLength = targets.count
            let drops = try trace.run(limit: .seconds(waits ? 10 : 3)) {
                probe?.send()
                // A firewall here may drop what goes into the tunnel, or what comes out of it.
                let turn = targets.prefix(turnLength)
                for address in turn { TestPacket.send(to: address) }
                targets = Array(targets.dropFirst(turn.count) + turn)
                turnLength = Self.maxTracedTunnels
                for subnet in routed.map(\.subnet) { TestPacket.send(to: subnet.base, from: gateway) }
                guard let target else { return }
                for peer in senders {
                    _ = try? connect().call(
                        ControlMethods.testPackets, TestPacketRequest(node: "\(peer)", addresses: ["\(target)"]))
                }
            }
            // Without a bridge, a test packet for this machine's subnet has nowhere to go.
            facts.drops = drops.filter { $0.ownTable != .traffic || !$0.chain.hasSuffix(" strays") }
            // The counters of iptables-legacy also rise for other packets than doctor's.
            facts.drops.removeAll { [closed = known.closedNetworks] drop in
                closed.contains { drop.rule?.contains(" \($0) ") == true }
            }
            // Nor do they show that a machine without any answer has sent a packet at all.
            let silent = known.paths.filter { $0.isUnheard && !$0.lacksGossip }.map(\.address)
            facts.drops.removeAll { drop in
                guard drop.isLegacy, let machine = drop.machine, silent.contains(machine) else { return false }
                return drop.rule?.contains(" \(machine)/") != true
            }
        } catch {
            facts.unknown.append(.init(what: Facts.Unknown.droppingRules, reason: "\(error)"))
        }
    }

    /// Every list of ports drops the test packets. Only the ports that are in use tell it from a wall, and only other
    /// peers tell a wall from a rule that admits some machines.
    private func traceListeners(_ facts: inout Facts.Firewall, _ probe: ContainerProbe) {
        guard facts.drops.contains(where: \.traffic.isForwarded) else { return }
        var listeners = Listener.all(of: known.containers.map(\.address))
        // A published port passes by Docker's rule before it meets the chain's policy.
        if facts.drops.allSatisfy({ $0.rule == nil }) { listeners = RuntimeChains.unpublished(listeners) }
        guard let first = listeners.first, let partner = known.paths.first(where: { $0.nodeID == probe.peer })
        else { return }
        let arbitrary = [true, false].map { Listener(address: first.address, port: TestPacket.port, isTCP: $0) }
        let targets = Array((arbitrary + listeners).prefix(64))
        func calls(to targets: [Listener], with peer: LeaseInfo) -> [PortList.Call] {
            (try? probe.passingCalls(to: targets, with: peer, delay: known.members.answerDelay(of: peer.nodeID))) ?? []
        }
        func rank(_ peer: LeaseInfo) -> Int {
            if peer.nodeID == partner.nodeID { return 0 }
            return listeners.contains { $0.hasClient(in: peer.subnet) } ? 1 : 2
        }
        let alike = usablePeers {
            $0.usesPlainRoute == partner.usesPlainRoute && $0.tunnelKind == partner.tunnelKind
        }
        for peer in alike.sorted(by: { rank($0) < rank($1) }).prefix(Self.maxTestPeers) {
            guard var list = PortList(listeners, calls: calls(to: targets, with: peer), drops: facts.drops)
            else { continue }
            if peer.nodeID != partner.nodeID { list.admitted = peer.node }
            if partner.usesPlainRoute, known.status?.dataplane.automatic == true {
                let meetsTunnels = usablePeers { !$0.usesPlainRoute }.prefix(1).contains { other in
                    let passed = calls(to: arbitrary, with: other).filter { $0.isIncoming == list.isIncoming }
                    return Set(passed.map(\.service)).count < arbitrary.count
                }
                if !meetsTunnels { list.plainInterface = known.underlay?.name }
            }
            facts.portList = list
            facts.drops = list.faults(among: facts.drops, cutProtocols: known.status?.dataplane.cutProtocols ?? [])
            facts.lost.subtract(list.drops.map(\.traffic))
            return
        }
    }

    /// Traces a container's packet to a peer through this machine's firewall, and holds the packet back. Without a
    /// permit, no packet may cross a metered uplink.
    private func traceWayToPeers(_ facts: inout Facts.Firewall) {
        let spared = Set(known.members.filter { $0.path?.spared == true }.map(\.nodeID))
        let closed = known.closedNetworks + known.containersAtGuestAddresses
        guard known.hasFirewall, let own = known.ownSubnet,
            let target = known.leases.first(where: { spared.contains($0.nodeID) })?.subnet.base.advanced(by: 2),
            let sender = Container.all(in: own, besides: closed).first?.enter({ _ in Socket.open(AF_INET, SOCK_DGRAM) })
        else { return }
        defer { close(sender) }
        do {
            let drops = try FirewallTrace.drops(exchangingWith: .v4(target), holdsBack: true) {
                TestPacket.send(on: sender, to: target)
            }
            facts.drops += drops.filter { $0.ownTable == nil }
        } catch {
            facts.unknown.append(.init(what: Facts.Unknown.droppingRules, reason: "\(error)"))
        }
    }

    /// Asks from within a container. An answer also shows feltd that queries pass again.
    private func traceQueries(_ facts: inout Facts.Firewall) {
        let unresolved = known.containers.first { $0.unresolved != nil }
        guard unresolved != nil || known.status?.ownProblems.contains(.namesNotDiverted) == true,
            let names = known.names?.status, let port = names.divertedPort, let own = known.ownSubnet
        else { return }
        let containers = Container.all(in: own, besides: known.closedNetworks)
        guard let container = containers.first(where: { $0.address == unresolved?.address }) ?? containers.first else {
            return
        }
        func ask() -> NameQuery? {
            container.enter { _ in NameQuery(.text, of: names.suffix, to: "\(own.base.advanced(by: 1))") }
        }
        guard ask()?.answer() == nil else { return }
        let queries = FirewallTrace.Subject(
            traffic: .queries, source: AnyIPBlock(only: .v4(container.address)), port: port)
        let trace = FirewallTrace(subjects: [queries], underlay: known.underlay?.name ?? "eth0")
        do {
            facts.queryDrops = try trace.run(limit: .seconds(2)) { _ = ask() }.filter { $0.ownTable == nil }
        } catch {
            facts.unknown.append(.init(what: "who drops queries", reason: "\(error)"))
        }
    }

    private func traceIPv6(_ facts: inout Facts.Firewall) {
        guard let own = known.ownSubnet, let ipv6 = known.ipv6, !known.has(Detectors.ipv6Forward),
            let path = known.paths.first(where: \.answersIPv6), let target = path.gateways?.ipv6
        else { return }
        let (closed, delay) = (known.closedNetworks, known.members.answerDelay(of: path.nodeID))
        func isLost() -> Bool {
            ContainerPing.isLost(to: target, from: own, ipv6.subnet, besides: closed, delay: delay)
        }
        guard isLost() else { return }
        facts.ipv6PeerOutOfReach = path.node
        // Without a trace, the finding says where to look.
        facts.ipv6Drops = (try? FirewallTrace.drops(exchangingWith: target) { _ = isLost() }) ?? []
    }

    private func traceDevices(_ facts: inout Facts.Firewall, _ progress: (String) -> Void) {
        let devices = known.status?.guests?.devices.filter { !$0.suspended } ?? []
        guard known.isRunning, !devices.isEmpty, let subnet = known.ownSubnet else { return }
        let hasPeers = known.leases.contains { !$0.isSelf }
        let container = Container.all(in: subnet, besides: known.closedNetworks + known.containersAtGuestAddresses)
            .first
        guard hasPeers || container != nil else { return }
        progress("sending packets to the devices")
        do {
            let peers = testPeers().map(\.nodeID)
            let delay = peers.map(known.members.answerDelay).max() ?? .zero
            let trace = DeviceTrace(subnet: subnet, container: container, peers: peers, delay: delay) {
                (try? connect().call(ControlMethods.testPackets, $0))?.sent ?? 0 > 0
            }
            let outcome = try trace.run(devices)
            facts.deviceObstacles = outcome.obstacles
            if hasPeers, peers.isEmpty { throw DoctorFailure("no peer is reachable that could send a test packet") }
            guard LegacyCounters.read().isEmpty else {
                let match = FirewallDrop.iptablesMatch(
                    forDevicesIn: known.status?.guests?.block?.description ?? "BLOCK")
                throw DoctorFailure("the kernel does not trace iptables-legacy, whose FORWARD must accept `\(match)`")
            }
            guard outcome.unreached.isEmpty || !hasPeers else {
                throw DoctorFailure("no peer's test packet was forwarded to \(outcome.unreached.listed(4))")
            }
        } catch {
            facts.unknown.append(.init(what: "the devices' way through the firewall", reason: "\(error)"))
        }
    }

    /// The peers that are asked for a test packet. Those behind plain routes come first: a firewall on the way sees
    /// their containers' packets, and treats them differently from feltd's probes.
    private func testPeers() -> [LeaseInfo] {
        let peers = usablePeers { $0.usesPlainRoute } + usablePeers { !$0.usesPlainRoute }
        return Array(peers.prefix(Self.maxTestPeers))
    }

    private func usablePeers(where isWanted: (PingResults) -> Bool) -> [LeaseInfo] {
        let usable = known.paths.filter { $0.isLive && $0.answersTunnel != false && $0.verdict?.fault != true }
        return usable.filter(isWanted).compactMap { path in known.leases.first { $0.nodeID == path.nodeID } }
    }

    private func containerProbe(_ facts: inout Facts.Firewall) -> ContainerProbe? {
        let peers = testPeers()
        guard let own = known.ownSubnet, let spare = known.spareAddress, let first = peers.first else { return nil }
        let closed = known.closedNetworks + known.containersAtGuestAddresses
        func makeProbe(with peer: LeaseInfo) throws(DoctorFailure) -> ContainerProbe {
            try ContainerProbe(
                subnet: own, besides: closed, spare: spare, peer: peer.nodeID, peerSubnet: peer.subnet
            ) {
                node, targets in
                var request = TestPacketRequest(node: "\(node)", addresses: targets.map(\.address.description))
                if targets.contains(where: { $0.isTCP || $0.port != TestPacket.port }) {
                    request.ports = targets.map { "\($0.isTCP ? "tcp" : "udp")/\($0.port)" }
                }
                return (try? connect().call(ControlMethods.testPackets, request))?.sent ?? 0
            }
        }
        do {
            let watcher = try makeProbe(with: first)
            // Otherwise a routing rule diverts their packets.
            if !known.idleBridges.isEmpty { facts.cutContainers = watcher.unrouted() }
            guard facts.cutContainers.isEmpty else { return nil }
            var reached: [LeaseInfo] = []
            for peer in peers {
                let others = peers.map(\.subnet).filter { $0 != peer.subnet }
                let delay = known.members.answerDelay(of: peer.nodeID)
                switch watcher.arrival(from: peer.nodeID, ignoring: others, delay: delay) {
                case .arrived: reached.append(peer)
                case .missing: facts.missingTestPackets.insert(peer.nodeID)
                case .unsent:
                    let reason = "its feltd was asked for one, and did not answer or could not send it"
                    facts.unknown.append(.init(what: "a test packet from \(peer.node)", reason: reason))
                }
            }
            guard let partner = reached.first else { throw DoctorFailure("no peer's test packet came") }
            var probe = partner.subnet == first.subnet ? watcher : try makeProbe(with: partner)
            facts.lost = probe.lost(delay: known.members.answerDelay(of: partner.nodeID))
            // A firewall may treat tunnels and plain routes differently.
            let plain = Set(known.paths.filter(\.usesPlainRoute).map(\.nodeID))
            if facts.lost.isEmpty, plain.contains(partner.nodeID),
                let other = reached.first(where: { !plain.contains($0.nodeID) })
            {
                probe = try makeProbe(with: other)
                facts.lost = probe.lost(delay: known.members.answerDelay(of: other.nodeID))
            }
            if !facts.lost.isEmpty, let run = try? ChildProcess.run(["ip", "rule"], limit: .seconds(5)),
                run.end == .exited(status: 0)
            {
                let own = ["0:", "32766:", "32767:", "\(LastQueryRoute.priority):"]
                let lines = run.output.split(separator: "\n").map { $0.split(whereSeparator: \.isWhitespace) }
                facts.routingRules = lines.map { $0.joined(separator: " ") }.filter { rule in
                    !own.contains { rule.hasPrefix($0) }
                }
            }
            return probe
        } catch {
            facts.unknown.append(.init(what: "the containers' way through the firewall", reason: "\(error)"))
            return nil
        }
    }
}
