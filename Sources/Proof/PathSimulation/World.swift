internal import Addressing
internal import DataPath
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Netlink
internal import Paths
internal import Routing
internal import Simulation
internal import Synchronization

/// Whole nodes on virtual time. It carries out the effects of `Gossip` and `Routing` as the daemon does, and charges each
/// machine's processor for them.
final class World {
    enum Input {
        case gossip(GossipInput)
        case routing(Routing.Input)
        /// The worker's part of a reconciliation.
        case reconcile(Goal)
        case commit(OwnCommit)
        /// The kernel reports another address.
        case addressChanged
        case audit
        /// A metered machine looks for its own problems.
        case selfCheck
    }

    private enum Event {
        case input(Input)
        case datagram(IncomingDatagram)
        /// The processor is free again, or a deadline is due.
        case wake
    }

    /// The processor time that work takes on one core of a server, roughly.
    private enum Cost {
        static let input = Duration.microseconds(30)
        static let datagram = Duration.microseconds(40)
        static let signature = Duration.microseconds(100)
        static let reconciliation = Duration.microseconds(300)
        static let peer = Duration.microseconds(10)
        static let process = Duration.milliseconds(8)
    }

    private(set) var now = Instant.zero
    var random: SplitMix64
    let settings: NetworkSettings
    let mutant: PathMutant?
    let network: PacketNetwork
    private(set) var machines: [Machine] = []
    /// How many times longer work takes than on such a core. 0: it takes no time.
    var slowness = 0
    /// Whether each input is followed by `checkGoal`.
    var checksGoals = false
    /// The address to which each public name resolves.
    var names: [String: AnyIPAddress] = [:]
    /// The processor time of all machines, as on such a core.
    private(set) var work = Duration.zero
    /// How often a machine whose feltd runs was declared unreachable.
    private(set) var falseFailures = 0
    /// How often any machine was suspected.
    private(set) var suspicions = 0

    /// How the requests that an experiment has posted have ended, by their numbers.
    var replies: [UInt64: PeerReply?] = [:]

    private var queue = EventQueue<(machine: Machine, process: Machine.Process, event: Event)>()

    /// The most datagrams in a socket's buffer, and in one batch.
    private static let socketBuffer = 256
    private static let batch = 64

    init(settings: NetworkSettings, mutant: PathMutant?, seed: UInt64) {
        self.settings = settings
        self.mutant = mutant
        random = SplitMix64(seed: seed)
        network = PacketNetwork(overlay: settings.pool.network, mutant: mutant, seed: random.next())
    }

    // MARK: Machines

    @discardableResult func addMachine(to site: Site, number: Int) -> Machine {
        let nodeID = NodeID(bits: UInt128(random.next()) << 64 | UInt128(random.next()))
        let machine = Machine(
            index: network.hosts.count, nodeID: nodeID, site: site, address: site.freeAddress(from: number))
        machines.append(machine)
        network.add(machine)
        return machine
    }

    /// Starts feltd on a machine. All machines join the first machine.
    func start(_ machine: Machine) {
        guard machine.process == nil else { return }
        machine.launch(settings, hasSeeds: machine !== machines.first, using: &random, at: now)
        post(.gossip(.addresses([LocalAddress(machine.address, prefixLength: Site.prefixLength)])), to: machine)
        post(.gossip(.start), to: machine)
        post(.routing(.kernel(.networkChanged)), to: machine)
        post(.audit, to: machine, after: .seconds(30))
        if machine.isMetered { post(.selfCheck, to: machine, after: .seconds(1)) }
    }

    /// SIGTERM.
    func stop(_ machine: Machine) {
        guard let process = machine.process else { return }
        feed(.stop, to: machine, process)
        feed(.leave, to: machine, process)
        machine.kill()
    }

    func post(_ input: Input, to machine: Machine, after delay: Duration = .zero) {
        if let process = machine.process { queue.add((machine, process, .input(input)), at: now + delay) }
    }

    // MARK: Time

    func run(for span: Duration) {
        let end = now + span
        collectArrivals()
        while let time = [queue.nextTime, network.nextTransit].compactMap(\.self).min(), time <= end {
            now = time
            network.now = time
            guard time != network.nextTransit, let (_, (machine, process, event)) = queue.next() else {
                network.finishTransit()
                collectArrivals()
                continue
            }
            guard machine.process === process else { continue }
            switch event {
            case .input(let input): process.inputs.append(input)
            case .datagram(let datagram):
                if process.datagrams.count < Self.socketBuffer { process.datagrams.append(datagram) }
            case .wake: if process.scheduledAt == time { process.scheduledAt = nil }
            }
            if machine.busyUntil <= now { work(on: machine, process) }
            schedule(machine, process)
            collectArrivals()
        }
        now = end
        network.now = end
    }

    private func collectArrivals() {
        for (machine, arrival) in network.takeArrivals() {
            guard let process = machine.process else { continue }
            let event: Event =
                switch arrival {
                case .datagram(let datagram): .datagram(datagram)
                case .beacon(let beacon, let source): .input(.gossip(.beacon(beacon, from: source)))
                case .input(let input): .input(.routing(input))
                }
            // A fixed delay keeps the kernel's notifications in their order.
            queue.add((machine, process, event), at: now + .microseconds(500))
        }
    }

    private func schedule(_ machine: Machine, _ process: Machine.Process) {
        let isWaiting = !process.inputs.isEmpty || !process.datagrams.isEmpty
        let deadlines = [isWaiting ? now : nil, process.gossip.nextDeadline, process.routing.nextDeadline]
        guard let due = deadlines.compactMap(\.self).min() else { return }
        // A deadline that stays in the past would stop the time.
        let time = max(due, machine.busyUntil, now + .microseconds(1))
        if let scheduled = process.scheduledAt, scheduled <= time { return }
        process.scheduledAt = time
        queue.add((machine, process, .wake), at: time)
    }

    /// Runs one turn of a process's event loop.
    private func work(on machine: Machine, _ process: Machine.Process) {
        if !process.datagrams.isEmpty {
            let batch = Array(process.datagrams.prefix(Self.batch))
            process.datagrams.removeFirst(batch.count)
            charge(Cost.datagram * batch.count, to: machine)
            feed(.datagrams(batch), to: machine, process)
        }
        let inputs = process.inputs
        process.inputs = []
        for input in inputs { handle(input, on: machine, process) }
        if let due = process.routing.nextDeadline, due <= now { feed(Routing.Input.tick, to: machine, process) }
        if let due = process.gossip.nextDeadline, due <= now { feed(GossipInput.tick, to: machine, process) }
        charge(Cost.signature * machine.meter.signatures.exchange(0, ordering: .relaxed), to: machine)
    }

    private func charge(_ cost: Duration, to machine: Machine) {
        work += cost
        machine.busyUntil = max(machine.busyUntil, now) + cost * slowness
    }

    // MARK: The daemon's part

    private func handle(_ input: Input, on machine: Machine, _ process: Machine.Process) {
        switch input {
        case .gossip(let input): feed(input, to: machine, process)
        case .routing(let input): feed(input, to: machine, process)
        case .reconcile(let goal):
            charge(Cost.reconciliation + Cost.peer * goal.input.peers.count, to: machine)
            let outcome = machine.kernel.apply(goal, isFirst: process.routing.reconciler.report == nil, at: now)
            feed(.kernel(.reconciled(outcome, mayHaveMissed: false)), to: machine, process)
        case .commit(let commit):
            machine.disk.own = commit
            machine.disk.reserved = max(machine.disk.reserved, commit.reserved)
            feed(.ledger(.committed(commit.record.version)), to: machine, process)
        case .addressChanged:
            feed(.addresses([LocalAddress(machine.address, prefixLength: Site.prefixLength)]), to: machine, process)
            publishAddresses(of: machine, process)
            feed(.kernel(.networkChanged), to: machine, process)
        case .audit:
            feed(.audit(hasSilentFirewall: false), to: machine, process)
            post(.audit, to: machine, after: .seconds(30))
        case .selfCheck:
            feed(.report(machine.report), to: machine, process)
            post(.selfCheck, to: machine, after: .seconds(10))
        }
    }

    private func publishAddresses(of machine: Machine, _ process: Machine.Process) {
        guard let backend = process.gossip.ledger?.own.backend, let first = machine.endpoints.first else { return }
        let located = LedgerInput.located(
            endpoint: first, publicIP: first.address, backend: backend, others: machine.endpoints)
        feed(.ledger(located), to: machine, process)
    }

    private func feed(_ input: GossipInput, to machine: Machine, _ process: Machine.Process) {
        if mutant == .ignoresVerdicts, case .avoidPaths = input { return }
        charge(Cost.input, to: machine)
        let effects = process.gossip.handle(input, at: now)
        let routed = process.routing.handle(.gossip(effects), process.gossip, at: now)
        checkGoal(of: machine, process)
        for effect in effects { carryOut(effect, on: machine, process) }
        for effect in routed { carryOut(effect, on: machine, process) }
    }

    private func feed(_ input: Routing.Input, to machine: Machine, _ process: Machine.Process) {
        // feltd follows its link's neighbours only with auto.
        if case .link = input, !settings.isAutomatic { return }
        if mutant == .keepsLinkProofs, case .link = input, now >= .zero + .seconds(20) { return }
        charge(Cost.input, to: machine)
        let effects = process.routing.handle(input, process.gossip, at: now)
        checkGoal(of: machine, process)
        for effect in effects { carryOut(effect, on: machine, process) }
    }

    /// Finds a change that `Routing` has overlooked. The daemon would apply it only at its next audit.
    private func checkGoal(of machine: Machine, _ process: Machine.Process) {
        guard checksGoals, !process.routing.isGoalDeferred(process.gossip) else { return }
        // A check costs more with each peer, so in a crowd two machines stand for all.
        guard machines.count <= 12 || machine === machines.first || machine === machines.last else { return }
        let (goal, fresh) = (process.routing.goal, process.routing.freshGoal(process.gossip))
        guard goal != fresh else { return }
        let leases = zip(goal?.input.peers ?? [], fresh?.input.peers ?? []).first { $0 != $1 }
        network.violate("the goal of \(machine.name) is outdated" + (leases.map { ": \($0) instead of \($1)" } ?? ""))
    }

    private func carryOut(_ effect: GossipEffect, on machine: Machine, _ process: Machine.Process) {
        switch effect {
        case .send(let bytes, let endpoint): send(.gossip(bytes), from: machine, to: endpoint)
        case .keepalive(let endpoint, let beacon): send(.keepalive(beacon), from: machine, to: endpoint)
        case .commit(let commit): post(.commit(commit), to: machine, after: .milliseconds(2))
        case .settled(let settings):
            machine.disk.settings = settings
            post(.routing(.kernelIsFree), to: machine, after: .milliseconds(1))
            post(.addressChanged, to: machine)
        case .resolveSeeds:
            let seed = machines.first.map { first in
                Endpoint(
                    address: first.publicName.flatMap { names[$0] } ?? first.publicAddress ?? first.address,
                    port: Packet.gossipPort)
            }
            post(.gossip(.seeds([seed].compactMap(\.self))), to: machine, after: .milliseconds(1))
        case .event(.liveness(let node, .unreachable)):
            if machines.contains(where: { $0.nodeID == node && $0.process != nil }) { falseFailures += 1 }
        case .requested(.reportStatus, let number, let node):
            post(.gossip(.deliver([.answer(.status(machine.reportBytes), number: number)], to: node)), to: machine)
        case .requestEnded(let number, let reply) where replies[number] != nil: replies[number] = reply
        case .event(.liveness(_, .suspect)): suspicions += 1
        case .peersChanged where mutant == .lacksBudgets:
            charge(Cost.process, to: machine)
            post(.routing(.testPaths), to: machine)
        default: break
        }
    }

    private func send(_ payload: Packet.Payload, from machine: Machine, to endpoint: Endpoint) {
        charge(Cost.datagram, to: machine)
        network.send(Packet(source: machine.endpoint, destination: endpoint, payload: payload), from: machine)
    }

    private func carryOut(_ effect: Routing.Effect, on machine: Machine, _ process: Machine.Process) {
        func answer(_ input: Routing.Input) { post(.routing(input), to: machine, after: .milliseconds(1)) }
        switch effect {
        case .gossip(let input): feed(input, to: machine, process)
        case .kernel(let effect): carryOut(effect, on: machine, process)
        case .machine(.readAttachment(_, let destinations)):
            answer(.attachment(.success(NetworkAttachment(only: machine.underlay)), destinations: destinations))
        case .machine(.readLink): feed(.link([machine.link]), to: machine, process)
        case .readPathEnd(let query):
            let route = query.subnet.map { machine.kernel.route(to: .v4($0.base.advanced(by: 2))) }
            let end = PathEnd(lacksRoute: route.map { $0?.interfaceIndex ?? 0 } == 0, received: machine.kernel.received)
            answer(.pathEnd(query, end, socket: machine.kernel.ownSubnet == nil ? .missing : .open))
        case .machine(.sendProbe(let probe, let endpoint)):
            guard let source = process.routing.probeEndpoint else { return }
            var packet = Packet(source: source, destination: endpoint, payload: .probe(probe))
            packet.typeOfService = probe.lane?.typeOfService ?? 0
            charge(Cost.datagram, to: machine)
            network.send(packet, from: machine)
        case .machine(.sendKernelProbe(let probe, let source, let device)):
            charge(Cost.datagram * 2, to: machine)
            network.send(
                packet(for: probe, from: source), from: machine, through: device.flatMap(Kernel.Interface.init))
        case .machine(.openFrameSocket): feed(.frameSocket(port: process.framePort), to: machine, process)
        case .routeFrames(let route, let node, let metering):
            process.frames.setRoute(route, to: node, metering: metering)
        case .machine(.readCounters): answer(.counters(machine.kernel.sessions.mapValues(\.counters)))
        case .machine(.resolve(let name, let node)):
            let found = machine.hasCarrier && machine.site.router.hasUplink ? names[name] : nil
            answer(.resolved(node, [found].compactMap(\.self)))
        case .publishAddress(let address):
            machine.publicAddress = address
            publishAddresses(of: machine, process)
        case .storePaths(let paths): machine.disk.paths = paths
        case .machine, .checkInterfaces, .placeProbeSocket, .guestsChanged, .storeDevices, .rosterInForce,
            .storeFlannelLeases, .notify:
            break
        }
    }

    private func packet(for probe: KernelProbe, from source: AnyIPAddress) -> Packet {
        var packet = Packet(
            source: Endpoint(address: source, port: 40_000), destination: probe.destination,
            payload: .kernelProbe(probe))
        packet.typeOfService = probe.lane?.typeOfService ?? 0
        packet.expires = probe.expires
        if mutant == .probesWithFeltPort {
            packet.destination.port = Packet.gossipPort
        } else if probe.kind == .tcp {
            packet.transport = .tcp
        }
        return packet
    }

    private func carryOut(_ effect: Reconciler.Effect, on machine: Machine, _ process: Machine.Process) {
        func answer(_ input: Reconciler.Input) { post(.routing(.kernel(input)), to: machine, after: .milliseconds(1)) }
        switch effect {
        case .reconcile:
            if let goal = process.routing.goal { post(.reconcile(goal), to: machine, after: .milliseconds(1)) }
        case .keepRules(let plan):
            charge(Cost.process, to: machine)
            machine.kernel.firewall = plan
            answer(.rulesKept(FirewallReport(plan, .success(true))))
        case .searchContainers: answer(.containersSearched)
        case .publishLease(let subnet, _): answer(.leasePublished(subnet, problem: nil))
        case .withdrawLease: answer(.leasePublished(nil, problem: nil))
        case .selectUnderlay, .useUnderlay, .ready, .notify: break
        }
    }
}
