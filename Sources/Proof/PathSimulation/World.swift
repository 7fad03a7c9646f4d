internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import Gossip
internal import Health
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Names
internal import Netlink
internal import Node
internal import Paths
internal import Routing
internal import Settings
internal import Simulation
internal import Synchronization

/// Whole nodes on virtual time. It takes the place of `Daemon`: it carries out each `Node`'s effects on a simulated
/// machine, and charges that machine's processor for them.
final class World {
    enum Event {
        case input(Node.Input)
        case datagram(OpenedDatagram)
        /// The worker's part of a reconciliation.
        case reconcile(Goal, isHandOver: Bool)
        /// The disk has got to this write.
        case write(Node.Write)
        /// A round of the names' thread, perhaps with a new situation.
        case names(NameSituation?)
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

    /// Called at the moment at which a machine writes another subnet to subnet.env.
    var onLease: (Machine) -> Void = { _ in }

    private var random: SplitMix64
    private let configuration: FeltdConfiguration
    private let keyRing: KeyRingFile
    private var queue = EventQueue<(machine: Machine, process: Machine.Process, event: Event)>()
    /// The clients that wait for the reply to a command, by its number.
    private var clients: [UInt64: (Result<any Sendable, any Error>) -> Void] = [:]
    private var lastClient: UInt64 = 0

    static let diskFull = "database or disk is full"
    /// The most datagrams in a socket's buffer, and in one batch.
    private static let socketBuffer = 256
    private static let batch = 64

    /// - Parameter isAutomatic: whether the backend is auto. Otherwise it is VXLAN.
    init(isAutomatic: Bool, mutant: PathMutant?, seed: UInt64) throws {
        var configuration = try FeltdConfiguration(
            flags: [.stateDir: ["/nonexistent"]], environment: [:], hostName: nil)
        configuration.request.backend = .vxlan
        configuration.request.isAutomatic = isAutomatic
        configuration.joins = [.host(try HostPort(parsing: "first.example"))]
        self.configuration = configuration
        self.mutant = mutant
        random = SplitMix64(seed: seed)
        keyRing = KeyRingFile(
            clusterID: Machine.clusterID, state: KeyRingState(KeyRing(sealing: .drawn(from: &random))))
        network = PacketNetwork(
            overlay: try configuration.request.resolved().pool.network, mutant: mutant, seed: random.next())
    }

    // MARK: Machines

    @discardableResult func addMachine(to site: Site, number: Int) -> Machine {
        let nodeID = NodeID(bits: UInt128(random.next()) << 64 | UInt128(random.next()))
        let machine = Machine(
            index: network.hosts.count, nodeID: nodeID, site: site, address: site.freeAddress(from: number))
        machine.disk.edit { $0.keyRing = keyRing }
        machine.disk.ignoresSyncs = mutant == .ignoresSyncs
        machines.append(machine)
        network.add(machine)
        return machine
    }

    /// Starts feltd on a machine. All machines have the same key, and join the first machine.
    func start(_ machine: Machine) {
        guard machine.process == nil else { return }
        var configuration = configuration
        if machine === machines.first { configuration.joins = [] }
        do { try machine.launch(configuration, using: &random, at: now) } catch {
            network.violate("feltd does not start on \(machine.name): \(error)")
        }
        post(.start, to: machine)
    }

    /// SIGTERM. Returns when feltd has ended.
    func stop(_ machine: Machine) {
        post(.stop, to: machine)
        let deadline = now + .seconds(90)
        while machine.process != nil, now < deadline { run(for: .milliseconds(5)) }
        if machine.process != nil { network.violate("feltd does not stop on \(machine.name)") }
        machine.kill()
    }

    func powerOff(_ machine: Machine) {
        machine.cutPower(at: now)
        network.setCarrier(of: machine, to: false)
    }

    func powerOn(_ machine: Machine) {
        network.setCarrier(of: machine, to: true)
        start(machine)
    }

    /// Runs an operator's command.
    /// - Parameter client: called at the moment of the reply. If feltd ends before, it is never called.
    func run<Reply>(
        _ command: @escaping Decision<Reply>.Step, on machine: Machine,
        client: @escaping (Result<Reply, any Error>) -> Void
    ) {
        lastClient += 1
        clients[lastClient] = { result in
            client(result.flatMap { ($0 as? Reply).map { .success($0) } ?? .failure(ControlError(.failed, "\($0)")) })
        }
        post(.command({ try command($0).erased }, number: lastClient), to: machine)
    }

    /// Tells feltd that the machine's containers have changed.
    func containersChanged(on machine: Machine) { post(.names(nil), to: machine, after: .milliseconds(20)) }

    func post(_ input: Node.Input, to machine: Machine, after delay: Duration = .zero) {
        post(.input(input), to: machine, after: delay)
    }

    private func post(_ event: Event, to machine: Machine, after delay: Duration) {
        if let process = machine.process { queue.add((machine, process, event), at: now + delay) }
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
            case .datagram(let datagram):
                if process.datagrams.count < Self.socketBuffer { process.datagrams.append(datagram) }
            case .wake: if process.scheduledAt == time { process.scheduledAt = nil }
            default: process.pending.append(event)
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
            let event: Event =
                switch arrival {
                case .datagram(let datagram): .datagram(datagram)
                case .beacon(let beacon, let source): .input(.gossip(.beacon(beacon, from: source)))
                case .input(let input): .input(.routing(input))
                }
            // A fixed delay keeps the kernel's notifications in their order.
            post(event, to: machine, after: .microseconds(500))
        }
    }

    private func schedule(_ machine: Machine, _ process: Machine.Process) {
        let isWaiting = !process.pending.isEmpty || !process.datagrams.isEmpty
        let deadlines = [isWaiting ? now : nil, process.node.nextDeadline, process.names?.nextDeadline]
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
            let opened = batch.filter { process.keys.contains($0.key) }
            if !opened.isEmpty { feed(.datagrams(opened), to: machine, process) }
        }
        let events = process.pending
        process.pending = []
        for event in events where machine.process === process { handle(event, on: machine, process) }
        if let due = process.node.nextDeadline, due <= now { feed(.tick, to: machine, process) }
        if let due = process.names?.nextDeadline, due <= now { handle(.names(nil), on: machine, process) }
        charge(Cost.signature * machine.meter.signatures.exchange(0, ordering: .relaxed), to: machine)
    }

    private func charge(_ cost: Duration, to machine: Machine) {
        work += cost
        machine.busyUntil = max(machine.busyUntil, now) + cost * slowness
    }

    // MARK: Inputs

    private func handle(_ event: Event, on machine: Machine, _ process: Machine.Process) {
        switch event {
        case .input(let input): feed(input, to: machine, process)
        case .reconcile(let goal, let isHandOver):
            charge(Cost.reconciliation + Cost.peer * goal.input.peers.count, to: machine)
            let outcome = machine.kernel.apply(goal, isFirst: process.routing.reconciler.report == nil, at: now)
            let reconciled = Node.Input.routing(.kernel(.reconciled(outcome, mayHaveMissed: false)))
            feed(isHandOver ? .handedOver(problem: nil) : reconciled, to: machine, process)
        case .write(let write): feed(result(of: write, on: machine, process), to: machine, process)
        case .names(let situation):
            let round = process.names?.run(
                situation, containers: machine.containers, archived: machine.disk.contents.names, at: now)
            if let snapshot = round?.snapshot, !machine.disk.isFull { machine.disk.edit { $0.names = snapshot } }
            let keepsOldList = mutant == .keepsOldNames && now > .zero + .seconds(20)
            if let list = round?.list, !keepsOldList { feed(.gossip(.publish(.names, list)), to: machine, process) }
        case .datagram, .wake: break
        }
    }

    private func feed(_ input: Node.Input, to machine: Machine, _ process: Machine.Process) {
        var inputs = [input]
        while !inputs.isEmpty, machine.process === process {
            let input = inputs.removeFirst()
            if case .routing(.link) = input, ignoresLinks { continue }
            charge(Cost.input, to: machine)
            var effects = process.node.handle(input, at: now)
            if case .resume = effects.last { effects += process.node.handle(.resume, at: now) }
            checkGoal(of: machine, process)
            inputs += effects.compactMap { carryOut($0, on: machine, process) }
        }
    }

    /// feltd follows its link's neighbours only with auto.
    private var ignoresLinks: Bool {
        !configuration.request.isAutomatic || mutant == .keepsLinkProofs && now >= .zero + .seconds(20)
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

    // MARK: Effects

    /// - Returns: the result, if it is known at once.
    private func carryOut(_ effect: Node.Effect, on machine: Machine, _ process: Machine.Process) -> Node.Input? {
        func answer(_ input: Node.Input) { post(input, to: machine, after: .milliseconds(1)) }
        func send(_ bytes: [UInt8], key: KeyID?, to endpoint: Endpoint) {
            guard let key = process.keys.first(where: { $0 == key }) ?? process.keys.first else { return }
            self.send(.gossip(bytes, key: key), from: machine, to: endpoint)
        }
        switch effect {
        case .reply(let result, let number): clients.removeValue(forKey: number)?(result)
        case .job(let job, let ticket): return .jobEnded(ticket: ticket, result(of: job, on: machine))
        case .publish(let event): note(event, on: machine)
        case .end(let end): ended(end, on: machine, process)

        case .send(let bytes, let endpoint, let key): send(bytes, key: key, to: endpoint)
        case .multicast(let bytes, let group, _):
            for case let other as Machine in machine.site.hosts where other !== machine {
                if other.process?.groups.contains(group.address) == true { send(bytes, key: nil, to: other.endpoint) }
            }
        case .keepalive(let beacon, let endpoint): self.send(.keepalive(beacon), from: machine, to: endpoint)
        case .useKeys(let keys): process.use(keys)
        case .listen(let groups): process.groups = Set(groups.map(\.group))
        case .resolveSeeds(let seeds): answer(.seedsResolved(seeds.map { ($0, seedEndpoints) }))
        case .placeProbeSocket(let endpoint, _): process.probeEndpoint = endpoint
        case .routeFrames(let route, let node, let metering, _):
            process.frames.setRoute(route, to: node, metering: metering)

        case .write(let write): post(.write(write), to: machine, after: machine.disk.enqueue(at: now))
        case .reserveNumbers:
            guard !machine.disk.isFull else { return .numbersNotReserved(problem: Self.diskFull) }
            machine.kill()
            start(machine)
        case .readKeyFile: return .keyFile(nil)

        case .machine(let effect): return carryOut(effect, on: machine, process).map { .routing($0) }
        case .checkConflicts(let settings, _, _): answer(.settingsFit(settings))
        case .reconcile(let work): post(.reconcile(work.goal, isHandOver: false), to: machine, after: .milliseconds(1))
        case .handOver(let work): post(.reconcile(work.goal, isHandOver: true), to: machine, after: .milliseconds(1))
        case .keepRules(let plan, _):
            charge(Cost.process, to: machine)
            machine.kernel.firewall = plan
            answer(.routing(.kernel(.rulesKept(FirewallReport(plan, .success(true))))))
        case .readPathEnd(let query):
            let route = query.subnet.map { machine.kernel.route(to: .v4($0.base.advanced(by: 2))) }
            let end = PathEnd(lacksRoute: route.map { $0?.interfaceIndex ?? 0 } == 0, received: machine.kernel.received)
            answer(.routing(.pathEnd(query, end, socket: machine.kernel.ownSubnet == nil ? .missing : .open)))
        case .searchContainers(let subnet, _):
            answer(.containersSearched(in: subnet, found: machine.containers.first { subnet.contains($0.key) }?.value))
        case .beginAudit: return .audit(hasSilentFirewall: false)
        case .publishLease(let lease):
            if machine.lease != lease.subnet {
                machine.lease = lease.subnet
                onLease(machine)
            }
            return .routing(.kernel(.leasePublished(lease.subnet, problem: nil)))
        case .withdrawLease:
            machine.lease = nil
            return .routing(.kernel(.leasePublished(nil, problem: nil)))

        case .restoreNames:
            let (saved, archive) = (machine.savedNames, machine.disk.contents.names)
            process.names = NameThread(
                own: machine.nodeID, saved: saved ?? archive, hasArchive: archive != nil, at: now)
            for list in saved?.lists ?? [] { answer(.gossip(.document(list))) }
            answer(.namesRestored(hasLists: saved?.lists.isEmpty == false, archived: archive?.lists ?? []))
        case .updateNames(let situation): post(.names(situation), to: machine, after: .milliseconds(1))
        case .addNames(let lists):
            for list in lists { answer(.gossip(.document(list))) }
            answer(.namesAdded)

        // The model has no spare ports, guests, other firewalls or damaged records.
        case .resume, .log, .ready, .sendFromPort, .useAddresses, .countOnUplink, .verify, .readGuests,
            .eraseInvitation,
            .checkInterfaces, .reviewFlows, .watchDevices, .findListeners, .readConnections, .readPacketCounters:
            break
        }
        return nil
    }

    /// - Returns: the result, if it is known at once.
    private func carryOut(_ effect: Routing.MachineEffect, on machine: Machine, _ process: Machine.Process)
        -> Routing.Input?
    {
        func answer(_ input: Routing.Input) { post(.routing(input), to: machine, after: .milliseconds(1)) }
        switch effect {
        case .readAttachment(_, let destinations):
            answer(.attachment(.success(machine.attachment), destinations: destinations))
        case .readLink: return .link([machine.link])
        case .sendProbe(let probe, let endpoint):
            guard let source = process.probeEndpoint else { break }
            var packet = Packet(source: source, destination: endpoint, payload: .probe(probe))
            packet.typeOfService = probe.lane?.typeOfService ?? 0
            charge(Cost.datagram, to: machine)
            network.send(packet, from: machine)
        case .sendKernelProbe(let probe, let source, let device):
            charge(Cost.datagram * 2, to: machine)
            network.send(
                packet(for: probe, from: source), from: machine, through: device.flatMap(Kernel.Interface.init))
        case .openFrameSocket: return .frameSocket(port: process.framePort)
        case .readCounters: answer(.counters(machine.kernel.sessions.mapValues(\.counters)))
        case .resolve(let name, let node):
            let found = machine.hasCarrier && machine.site.router.hasUplink ? names[name] : nil
            answer(.resolved(node, [found].compactMap(\.self)))
        case .forgetNeighbours, .confirmNeighbours, .forgetSource, .readSession, .restartHandshake: break
        }
        return nil
    }

    private func result(of job: MachineJob, on machine: Machine) -> Result<MachineJob.Outcome, any Error> {
        switch job {
        case .takeReadings: return .success(.readings(ClusterView.Readings()))
        case .inspect(let inspection):
            var findings = MachineJob.Findings()
            findings.facts = inspection.known
            findings.facts.isDiskReadOnly = machine.hasProblem
            return .success(.findings(findings))
        case .countContainers(let subnet, _):
            return .success(.containers(machine.containers.keys.count { subnet.contains($0) }))
        default: return .failure(ControlError(.failed, "the model cannot do this: \(job)"))
        }
    }

    private func result(of write: Node.Write, on machine: Machine, _ process: Machine.Process) -> Node.Input {
        let isOfDatabase =
            switch write.content {
            case .own, .batch, .settings, .flannelLeases: true
            case .keys, .roster, .paths, .devices: false
            }
        guard !machine.disk.isFull else {
            if isOfDatabase { process.unwritten.append(write.content) }
            return .written(write, problem: Self.diskFull)
        }
        let earlier = isOfDatabase ? process.unwritten : []
        if isOfDatabase { process.unwritten = [] }
        for content in earlier + [write.content] { machine.disk.write(content, of: Machine.clusterID, at: now) }
        if let claim = machine.disk.contents.state.own?.claim { machine.claimedSubnets.insert(claim.subnet) }
        return .written(write, problem: nil, wasBehind: !earlier.isEmpty)
    }

    private func note(_ event: EventInfo, on machine: Machine) {
        if event.kind == .memberSuspect { suspicions += 1 }
        if event.kind == .memberUnreachable, let node = event.nodeID.flatMap({ NodeID(hexadecimal: $0.rawValue) }),
            machines.contains(where: { $0.nodeID == node && $0.process != nil })
        {
            falseFailures += 1
        }
        if mutant == .lacksBudgets {
            charge(Cost.process, to: machine)
            post(.routing(.testPaths), to: machine)
        }
    }

    private func ended(_ end: Node.End, on machine: Machine, _ process: Machine.Process) {
        if case .stopped = end {
            if let snapshot = process.names?.lastSnapshot, !machine.disk.isFull {
                machine.disk.edit { $0.names = snapshot }
            }
        } else {
            network.violate("feltd has ended on \(machine.name): \(end)")
        }
        machine.kill()
    }

    private var seedEndpoints: [Endpoint] {
        machines.prefix(1).map { first in
            Endpoint(
                address: first.publicName.flatMap { names[$0] } ?? first.publicAddress ?? first.address,
                port: Packet.gossipPort)
        }
    }

    private func send(_ payload: Packet.Payload, from machine: Machine, to endpoint: Endpoint) {
        charge(Cost.datagram, to: machine)
        network.send(Packet(source: machine.endpoint, destination: endpoint, payload: payload), from: machine)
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
}

extension ClusterKey {
    static func drawn(from random: inout SplitMix64) -> ClusterKey {
        ClusterKey(bytes: ModelCryptography.seed(random.next())) ?? ClusterKey()
    }
}
