internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import Glibc
internal import Gossip
internal import Inspection
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Netlink
internal import Node
internal import POSIX
internal import Routing
internal import Settings

/// The shell around a `Node`. It turns sockets, the timer, the disk and the kernel into inputs, and carries the effects
/// out. It decides nothing.
///
/// The actor runs on the thread that receives datagrams, and sleeps until the node's next deadline. Disk and netlink work
/// runs on other threads, and its results come back as inputs.
actor Daemon {
    let context: DaemonContext
    let nodeID: NodeID
    private(set) var node: Node

    private let log: Logger
    private let clock = BootClock()
    private let kernelWatch = KernelWatch()
    private let firewallWatch = FirewallWatch()
    private let deviceWatch: DeviceWatch
    private let frames: FrameRelay
    private var multicast: Multicast
    private var probeSocket: ProbeSocket?

    /// The input that is being handled, and the results that its effects have given at once.
    private var inputs: [Node.Input] = []
    /// The clients that wait for the reply to a command, by its number.
    private var clients: [UInt64: CheckedContinuation<any Sendable, any Error>] = [:]
    private var lastClient: UInt64 = 0
    /// Whether `run` has returned. Another daemon may have the loop by now.
    private var hasEnded = false
    private let ended: AsyncStream<DaemonEnd>
    private let end: AsyncStream<DaemonEnd>.Continuation

    private static let endedError = ControlError(.unavailable, "feltd is stopping or starting again; try again")

    nonisolated var unownedExecutor: UnownedSerialExecutor { context.transport.loop.asUnownedSerialExecutor() }

    init(_ node: Node, context: DaemonContext) {
        self.node = node
        self.context = context
        nodeID = node.gossip.nodeID
        log = context.log
        deviceWatch = DeviceWatch(worker: context.dataplane)
        frames = FrameRelay(
            transport: context.transport, nodeID: nodeID, relays: context.setup.firstRecord.relaysPackets)
        multicast = Multicast(context.transport.socket)
        (ended, end) = AsyncStream.makeStream(bufferingPolicy: .bufferingOldest(1))
        context.transport.use(DatagramSealer(ring: node.keys.ring, door: node.keys.door))
    }

    /// A snapshot of the node's state, with fresh readings.
    var view: ClusterView { node.view(with: readings, at: clock.now) }

    private var readings: ClusterView.Readings {
        var readings = ClusterView.Readings()
        readings.counters = context.transport.counters.merging(frames.counters, uniquingKeysWith: +)
        readings.incompatiblePeers = context.transport.incompatiblePeers.recent(at: clock.now)
        readings.uplink = context.transport.uplinkReading
        readings.storeWrites = context.store.writes
        readings.storeWritingSeconds = context.store.writingSeconds
        readings.names = context.names.status
        readings.directory = context.names.directory
        readings.machineDNSNames = context.names.machineDNSNames
        return readings
    }

    // MARK: Start and end

    /// Starts the threads that deliver the daemon's inputs.
    /// - Parameter requester: the port of the socket that changes the kernel.
    nonisolated func startThreads(requester: UInt32) {
        @Sendable func feedOnLoop(_ daemon: Daemon?, _ input: Node.Input) { daemon?.assumeIsolated { $0.feed(input) } }
        context.transport.start(
            datagrams: { [weak self] in feedOnLoop(self, .datagrams($0)) },
            frames: { [frames] in frames.receive($0) },
            beacons: { [weak self] in feedOnLoop(self, .gossip(.beacon($0, from: $1))) },
            unreachable: { [weak self] in feedOnLoop(self, .portUnreachable($0, isFromTarget: $1)) },
            tick: { [weak self] in feedOnLoop(self, .tick) })
        frames.onFirstPacket { [weak self] node in Task { [self] in await self?.feed(.routing(.packet(of: node))) } }
        guard context.configuration.request.backend?.carriesPackets != false else { return }
        kernelWatch.start(
            requester: requester, log: log,
            isEcho: { [worker = context.dataplane] in await worker.isConfirmed(by: $0) },
            linkChanged: { [weak self] in await self?.readLinkChanges() },
            networkChanged: { [weak self, deviceWatch] kind in
                if kind == .network { deviceWatch.networkChanged() }
                await self?.feedReconciler(kind == .network ? .networkChanged : .containersChanged)
            },
            entriesMayDiffer: { [weak self] in await self?.feedReconciler(.kernelChanged(mayBeInFront: $0)) })
        firewallWatch.start(table: context.configuration.instance.table, log: log) { [weak self] in
            await self?.feedReconciler(.rulesChanged)
        }
    }

    func run() async -> DaemonEnd {
        feed(.start)
        startWatchdog()
        let reason = await ended.first { _ in true } ?? .node(.stopped)
        hasEnded = true
        context.transport.stop()
        frames.stop()
        kernelWatch.stop()
        deviceWatch.stop()
        probeSocket = nil
        firewallWatch.stop()
        context.names.stop()
        for client in clients.values { client.resume(throwing: Self.endedError) }
        clients = [:]
        return reason
    }

    /// SIGTERM: the data plane and the lease stay.
    func stop() {
        context.services.notify("STOPPING=1")
        feed(.stop)
    }

    private func finish(_ reason: DaemonEnd) {
        end.yield(reason)
        end.finish()
    }

    /// Notifies the service manager that the actor still runs, twice per watchdog interval.
    private func startWatchdog() {
        guard let limit = context.services.watchdog else { return }
        Task { [weak self] in
            while true {
                do { try await Task.sleep(for: limit / 2) } catch { return }
                guard let self else { return }
                await self.giveSignOfLife()
            }
        }
    }

    /// A task that holds the actor weakly runs on another thread. Only this call shows that the event loop turns.
    private func giveSignOfLife() { context.services.signOfLife() }

    // MARK: Inputs

    /// An input that an effect gives at once waits until the effects before it are done. Otherwise one of them could undo
    /// what that input causes.
    func feed(_ input: Node.Input) {
        guard !hasEnded else { return }
        inputs.append(input)
        guard inputs.count == 1 else { return }
        while let input = inputs.first {
            for effect in node.handle(input, at: clock.now, unixTime: Double(time(nil))) { carryOut(effect) }
            inputs.removeFirst()
        }
        context.transport.loop.wake(at: node.nextDeadline)
    }

    /// Runs an operator's command.
    func run<Reply>(_ command: @escaping Decision<Reply>.Step) async throws -> Reply {
        guard !hasEnded else { throw Self.endedError }
        let reply = try await withCheckedThrowingContinuation { client in
            lastClient += 1
            clients[lastClient] = client
            feed(.command({ try command($0).erased }, number: lastClient))
        }
        guard let reply = reply as? Reply else { throw ControlError(.failed, "the command has given another's reply") }
        return reply
    }

    private func feedReconciler(_ input: Reconciler.Input) { feed(.routing(.kernel(input))) }

    private func readLinkChanges() {
        feed(.routing(.link(kernelWatch.takeLinkChanges() ?? LinkChange.read(node.routing.reconciler.underlay))))
    }

    // MARK: Effects

    private func carryOut(_ effect: Node.Effect) {
        switch effect {
        case .reply(let result, let number): clients.removeValue(forKey: number)?.resume(with: result)
        case .job(let job, let ticket): begin(job, ticket: ticket)
        case .log(let level, let message, let id, let details): log.log(level, message, id: id, details)
        case .publish(let event): context.publish(event)
        case .ready(let subnet): context.services.notify("READY=1\nSTATUS=holds \(subnet?.description ?? "no subnet")")
        case .end(.stopped):
            Task {
                await context.names.archive(log: log)
                finish(.node(.stopped))
            }
        case .end(let reason): finish(.node(reason))
        case .resume: feed(.resume)

        case .send(let plaintext, let endpoint, let key): context.transport.send(plaintext, to: endpoint, key: key)
        case .multicast(let plaintext, let group, let lan):
            if multicast.direct(group.address, into: lan) { context.transport.send(plaintext, to: group) }
        case .sendFromPort(let port, let plaintext, let endpoint):
            context.transport.send(plaintext, to: endpoint, fromPort: port) { [weak self] spare, answer in
                await self?.feed(
                    .gossip(.answeredAtSparePort(spare, IncomingDatagram(bytes: answer, source: endpoint))))
            }
        case .keepalive(let beacon, let endpoint): context.transport.sendKeepalive(beacon, to: endpoint)
        case .useKeys(let keys): context.transport.use(DatagramSealer(ring: keys.ring, door: keys.door))
        case .useAddresses(let sources, let lans):
            context.transport.publish(sources)
            if let lans { context.transport.setLANs(lans) }
        case .listen(let groups): listen(to: groups)
        case .resolveSeeds(let seeds): resolve(seeds)
        case .placeProbeSocket(let endpoint, let checksAddress): placeProbeSocket(at: endpoint, checksAddress)
        case .countOnUplink(let size, let address): context.transport.countOnUplink(size, for: .paths, at: address)
        case .routeFrames(let route, let node, let metering, let port):
            frames.setRoute(route, to: node, metering: metering, devicePort: port)

        case .write(let write): begin(write)
        case .reserveNumbers: reserveNumbers()
        case .verify(let records): verify(records)
        case .readGuests: Task { feed(.routing(.guests(await context.store.readGuests()))) }
        case .readKeyFile: Task { feed(.keyFile(await context.inspector.readKeyFile())) }
        case .eraseInvitation(let token): Threads.start { ServiceFiles().eraseInPlace(token) }

        case .machine(let effect): carryOut(effect)
        case .checkConflicts(let settings, let underlay, let isMember):
            Task {
                let conflict = await context.conflict(of: settings, isMember: isMember, underlay: underlay)
                if let conflict { finish(.node(.failed(conflict))) } else { feed(.settingsFit(settings)) }
            }
        case .reconcile(let reconciliation): reconcile(reconciliation)
        case .handOver(let reconciliation):
            Task {
                let outcome = await context.dataplane.reconcile(reconciliation, members: context.firewall.members)
                guard case .failure(let error) = outcome else { return feed(.handedOver(problem: nil)) }
                feed(.handedOver(problem: "\(error)"))
            }
        case .keepRules(let plan, let members):
            if let members { context.firewall.members.begin(with: members) }
            Task { feedReconciler(.rulesKept(await context.firewall.keep(plan))) }
        case .checkInterfaces(let reviewsFlows): checkInterfaces(reviewsFlows: reviewsFlows)
        case .reviewFlows: Task { [bridges = context.firewall.bridges] in await bridges.reviewFlows() }
        case .readPathEnd(let query): readPathEnd(query)
        case .watchDevices(let links):
            deviceWatch.watch(links) { [weak self] in await self?.feed(.routing(.deviceSightings($0))) }
        case .searchContainers(let subnet, let device):
            Task {
                let found = await context.dataplane.attachedEndpoints(in: subnet, besides: device)
                feed(.containersSearched(in: subnet, found: found.first))
            }
        case .findListeners(let subnet, let guests, let underlay):
            Task {
                let all = await context.firewall.containers(in: subnet, besides: underlay)
                let containers = all.filter { !guests.contains($0) }.shuffled()
                feed(.listeners(await context.firewall.listeners(of: containers), containers: containers))
            }
        case .readConnections(let tables, let occasion):
            feed(.connections(tables.flatMap { try? ConnectionCounts(reading: $0) }, occasion))
        case .readPacketCounters:
            let text = String(decoding: (try? Files.read("/proc/thread-self/net/snmp")) ?? [], as: UTF8.self)
            feed(.packetCounters(MachineSurvey.packetCounters(in: text)))
        // nftables notifies about every change, iptables-legacy about none.
        case .beginAudit: feed(.audit(hasSilentFirewall: OtherFirewalls.hasLegacyTables))
        case .publishLease(let lease): publish(lease)
        case .withdrawLease: withdrawLease()

        case .restoreNames: restoreNames()
        case .updateNames(let situation): context.names.update(situation)
        case .addNames(let lists): Task { await addNames(lists, then: .namesAdded) }
        }
    }

    private func carryOut(_ effect: Routing.MachineEffect) {
        let instance = context.configuration.instance
        switch effect {
        case .readAttachment(let kept, let destinations):
            Task {
                let outcome = await context.dataplane.attachment(keeping: kept, destinations: destinations)
                feed(.routing(.attachment(outcome, destinations: destinations)))
            }
        case .readLink(let underlay): feed(.routing(.link(LinkChange.read(underlay))))
        case .forgetNeighbours(let addresses, let underlay): LinkChange.forget(addresses, on: underlay)
        case .confirmNeighbours(let addresses, let underlay): LinkChange.confirm(addresses, on: underlay)
        case .sendProbe(let probe, let endpoint): probeSocket?.send(probe, to: endpoint)
        case .sendKernelProbe(let probe, let source, let device):
            guard let socket = KernelProbeSocket(for: probe) else { return feed(.routing(.kernelProbeNotSent(probe))) }
            guard socket.send(from: source, through: device) else { return }
            Task { [weak self] in
                if let answer = await socket.answer() { await self?.feed(.routing(.kernelAnswer(probe, answer))) }
            }
        case .openFrameSocket: feed(.routing(.frameSocket(port: frames.openLoopback())))
        case .readCounters:
            Task {
                let counters = await context.dataplane.wireGuardPeers(of: instance).map {
                    ($0.publicKey, TrafficCounters(sent: $0.sentBytes, received: $0.receivedBytes))
                }
                feed(.routing(.counters(Dictionary(counters) { first, _ in first })))
            }
        case .readSession(let node, let key):
            Task {
                let peers = await context.dataplane.wireGuardPeers(of: instance)
                guard let peer = peers.first(where: { $0.publicKey == key }) else { return }
                let state: TunnelSession.State =
                    peer.hasSession ? .current : peer.lastHandshake == nil ? .none : .expired
                feed(.routing(.session(TunnelSession(state, receivedBytes: peer.receivedBytes), with: node)))
            }
        case .restartHandshake(let key): Task { await context.dataplane.restartHandshake(with: key, of: instance) }
        case .forgetSource(let endpoint): context.transport.forgetSource(for: endpoint)
        case .resolve(let name, let node):
            Task { [weak self] in
                var found: [Endpoint] = []
                if let host = try? HostPort(parsing: name) { found = await Resolver.resolve(host, defaultPort: 0) }
                await self?.feed(.routing(.resolved(node, found.map(\.address))))
            }
        }
    }

    // MARK: Commands' jobs

    private func begin(_ job: MachineJob, ticket: UInt64) {
        func end(with outcome: MachineJob.Outcome) { feed(.jobEnded(ticket: ticket, .success(outcome))) }
        func run(_ work: @escaping @Sendable (DaemonContext) async throws -> MachineJob.Outcome) {
            Task {
                do { end(with: try await work(context)) } catch { feed(.jobEnded(ticket: ticket, .failure(error))) }
            }
        }
        switch job {
        case .takeReadings: end(with: .readings(readings))
        case .inspect(let inspection): Task { end(with: .findings(await context.inspector.inspect(inspection))) }
        case .countContainers(let subnet, let device):
            run { .containers(await $0.dataplane.attachedEndpoints(in: subnet, besides: device).count) }
        case .findLink(let target, let network):
            run { context in
                do {
                    return .link(.success(try await context.dataplane.link(to: target, outside: network)))
                } catch let refusal as DeviceLink.Refusal {
                    return .link(.failure(refusal))
                }
            }
        case .findTakenAddresses(let subnet):
            run { .takenAddresses(try await $0.dataplane.takenGuestAddresses(in: subnet), in: subnet) }
        case .checkClientGateway(let network):
            run { context in
                do {
                    try await context.dataplane.checkClientGateway(context.setup.clientGateway, network: network)
                    return .clientGateway(ownAddresses: .success(try await context.dataplane.ownAddresses()))
                } catch {
                    return .clientGateway(ownAddresses: .failure(error))
                }
            }
        case .sendTestPacket(let target, let source):
            end(
                with: .packet(
                    isSent: TestPacket.call(target.port, isTCP: target.isTCP, of: target.address, from: source)))
        case .changeGuests(let dryRun, let edit):
            Task {
                let (file, result) = await context.store.changeGuests(dryRun: dryRun, edit)
                end(with: .guests(file, result))
            }
        }
    }

    // MARK: Sockets

    private func listen(to groups: Set<MulticastMembership>) {
        guard let code = multicast.listen(to: groups) else { return }
        guard code != 0 else { return log.notice("multicast works again", id: "discovery-works") }
        log.warning("cannot use multicast to find peers (\(errorText(code))); trying again", id: "discovery-failed")
    }

    private func resolve(_ seeds: [HostPort]) {
        Task { [weak self, port = context.configuration.bindPort] in
            var results: [(seed: HostPort, found: [Endpoint])] = []
            for seed in seeds { results.append((seed, await Resolver.resolve(seed, defaultPort: port))) }
            await self?.feed(.seedsResolved(results))
        }
    }

    private func placeProbeSocket(at wanted: Endpoint?, _ checksAddress: Bool) {
        let isInPlace = probeSocket?.endpoint == wanted
        guard !isInPlace || checksAddress else { return }
        let address = wanted.flatMap { $0.address.isUnspecified ? nil : $0.address.v4 }
        let lacksAddress = address.map { PathEnd.lacksAddress($0) } ?? false
        guard !isInPlace || lacksAddress else { return }
        // The previous socket has to be closed first, because it may have the port.
        probeSocket = nil
        context.transport.loop.watch(nil)
        guard let wanted, !lacksAddress, let socket = ProbeSocket(binding: wanted, beside: context.transport.socket)
        else { return }
        probeSocket = socket
        let read: @Sendable () -> Void = { [weak self] in self?.assumeIsolated { $0.receiveProbe() } }
        context.transport.loop.watch((socket.descriptor.number, read))
    }

    /// Reads only one probe, so that a flood fills only the kernel's buffer and leaves gossip its turn.
    private func receiveProbe() {
        if let (probe, source) = probeSocket?.receive() { feed(.routing(.probe(probe, from: source))) }
    }

    // MARK: The disk

    /// Tasks of this actor reach the writer's thread in the order in which they are created.
    private func begin(_ write: Node.Write) {
        Task {
            guard !hasEnded else { return }
            do {
                let wasBehind = try await context.store.write(write.content, of: context.setup.clusterID)
                feed(.written(write, problem: nil, wasBehind: wasBehind))
            } catch {
                feed(.written(write, problem: "\(error)"))
            }
        }
    }

    private func reserveNumbers() {
        Task {
            do {
                let state = try await context.store.reserve(for: nodeID)
                log.notice("the store works again; starting with what it holds", id: "store-recovered")
                finish(.storeRecovered(state))
            } catch {
                feed(.numbersNotReserved(problem: "\(error)"))
            }
        }
    }

    private func verify(_ records: [SignedRecord]) {
        Task.detached(priority: .background) { [weak self, clusterID = context.setup.clusterID] in
            for start in stride(from: 0, to: records.count, by: 64) {
                let damaged = records[start...].prefix(64).filter { !NodeIdentity.verify($0, clusterID: clusterID) }
                if !damaged.isEmpty { await self?.feed(.damaged(damaged)) }
                await Task.yield()
            }
        }
    }

    // MARK: The kernel

    private func reconcile(_ reconciliation: Node.Reconciliation) {
        // A task of this actor goes straight to the worker's thread and back.
        Task {
            let members = context.firewall.members
            let outcome = await context.dataplane.reconcile(reconciliation, members: members)
            var mayHaveMissed = false
            if case .success(let report) = outcome {
                let interest = KernelInterest(reconciliation.goal.input, devices: report.devices)
                mayHaveMissed = kernelWatch.follow(interest, requester: report.requester)
            }
            feedReconciler(.reconciled(outcome, mayHaveMissed: mayHaveMissed))
            // An owner's rule may tell members' addresses from others.
            if members.hasOutdatedList { feedReconciler(.rulesChanged) }
        }
    }

    private func checkInterfaces(reviewsFlows: Bool) {
        let worker = context.firewall
        Task { [weak self] in
            // A check of the firewall tries again, and reports a lasting failure.
            do { try await worker.bridges.update() } catch { await self?.feedReconciler(.rulesChanged) }
            if reviewsFlows { await worker.bridges.reviewFlows() }
        }
        Task { [weak self] in if await worker.isOutdated() { await self?.feedReconciler(.rulesChanged) } }
    }

    private func readPathEnd(_ query: Routing.PathEndQuery) {
        let source = probeSocket.flatMap { $0.endpoint.address.isUnspecified ? nil : $0.endpoint.address.v4 }
        Task {
            let end = await context.dataplane.pathEnd(to: query.subnet, from: source, devices: query.devices)
            let socket: Routing.ProbeSocketState = probeSocket.map { $0.isRefused ? .refused : .open } ?? .missing
            feed(.routing(.pathEnd(query, end, socket: socket)))
        }
    }

    // MARK: Files for container runtimes

    private func publish(_ lease: LeaseForRuntimes) {
        var published: IPv4Block?
        do {
            // `write` compares with the file itself, so a deleted file is written again.
            if try context.sharedSubnetFile.write(lease) {
                log.warning(
                    "flannel has written \(context.subnetFile.path); see `leasectl doctor`", id: "dataplane-note")
            }
            published = lease.subnet
            try context.cniFile?.write(lease)
            feedReconciler(.leasePublished(published, problem: nil))
        } catch {
            feedReconciler(.leasePublished(published, problem: "\(error)"))
        }
    }

    private func withdrawLease() {
        var removed = context.subnetFile.withdraw() ? [context.configuration.subnetFile] : []
        if let file = context.cniFile, file.withdraw() { removed.append(file.path) }
        for path in removed {
            log.notice("removed \(path): this node holds no subnet", id: "subnet-file-removed", ["path": path])
        }
        feedReconciler(.leasePublished(nil, problem: nil))
    }

    // MARK: The names' thread

    private func restoreNames() {
        context.names.start(
            own: nodeID, log: log,
            restore: { [weak self] lists, archived in
                await self?.addNames(lists, then: .namesRestored(hasLists: !lists.isEmpty, archived: archived))
            },
            publish: { [weak self] in await self?.readOwnNames() },
            readdress: { [weak self] in await self?.readNamedAddresses() })
    }

    /// One at a time: each signature takes a moment, and probes must be answered in between.
    private nonisolated func addNames(_ lists: [SignedDocument], then input: Node.Input) async {
        for list in lists { await feed(.gossip(.document(list))) }
        await feed(input)
    }

    private func readOwnNames() { feed(.gossip(.publish(.names, context.names.ownList))) }

    private func readNamedAddresses() {
        feed(.routing(.namedAddresses(context.names.namedAddresses)))
        feed(.routing(.blockedCalls(context.names.blockedCalls)))
    }
}

/// Why a daemon has ended.
enum DaemonEnd: Sendable {
    case node(Node.End)
    /// The disk accepts writes again: start again with what the store holds.
    case storeRecovered(StoredState)
}
