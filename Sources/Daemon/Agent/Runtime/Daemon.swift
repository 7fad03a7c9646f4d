internal import Access
internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import Health
internal import Inspection
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Paths
internal import Routing
internal import Settings

/// The daemon's actor. It owns all state and runs on the thread that receives datagrams. Disk and netlink work runs on
/// other threads, and the results come back as inputs. When idle, the actor sleeps until the next deadline.
actor Daemon {
    let context: DaemonContext
    private let setup: ClusterView.Setup
    let nodeID: NodeID
    let log: Logger
    let clock = BootClock()
    let kernelWatch = KernelWatch()
    let deviceWatch: DeviceWatch
    private let firewallWatch = FirewallWatch()
    var gossip: Gossip

    // Store
    var storeScheduler: StoreScheduler
    private var claimAges = ClaimAges()
    /// Requests to other nodes that have not been answered yet.
    private var requests: [UInt64: CheckedContinuation<PeerReply, Never>] = [:]
    /// Why the node sends nothing: its sequence numbers cannot be made durable.
    let writeFailure: StoreError?

    // Security
    var keyTracker: KeyTracker
    let keyFileReads = SurveyWorker<KeyRing?>()
    /// The operator's change of the roster that waits for the disk.
    var rosterProposal: CheckedContinuation<Bool, Never>?

    // Addresses and names
    var addresses: AddressTracker
    var multicast: Multicast
    private var seeds = Seeds()
    var namePlanner: NamePlanner

    // Data plane
    var routing: Routing
    let frames: FrameRelay
    var probeSocket: ProbeSocket?
    /// The latest write of the file of paths.
    var storingPaths: Task<Void, Never>?

    // Reports
    let startedAt = BootClock().now
    let surveys = SurveyWorker<MachineFacts>()
    let nextStartChecks = SurveyWorker<[StatusInfo.Note]>()
    var checksums = ChecksumWatch()
    var connections = ConnectionWatch()
    var fleetSurvey = FleetSurvey()
    var lastReport: (bytes: [UInt8], at: Instant)?
    /// Limits the events of paths in the journal, so that a path that comes and goes does not wear out the disk.
    var pathEventBudget = WorkBudget(burst: 32, interval: .seconds(600))

    private(set) var isStopping = false
    /// Whether `run` has returned. Another daemon may have the loop by now.
    private(set) var hasEnded = false
    private let ended: AsyncStream<DaemonEnd>
    private let end: AsyncStream<DaemonEnd>.Continuation

    nonisolated var unownedExecutor: UnownedSerialExecutor { context.transport.loop.asUnownedSerialExecutor() }

    init(
        context: DaemonContext, gossip: Gossip, own: OwnState, attachment: NetworkAttachment,
        guests: GuestReading, writeFailure: StoreError? = nil
    ) {
        self.context = context
        deviceWatch = DeviceWatch(worker: context.dataplane)
        setup = ClusterView.Setup(context)
        self.writeFailure = writeFailure
        self.gossip = gossip
        nodeID = gossip.nodeID
        storeScheduler = StoreScheduler(
            own: own, revocations: context.storedRevocations, absent: context.storedAbsences,
            hasPeers: !context.unverified.isEmpty)
        routing = Routing(
            context.routingOptions, attachment: attachment,
            inheriting: context.inheritance(over: attachment.underlay, guests: guests, isManaged: gossip.isManaged),
            seed: .random(in: .min ... .max), at: clock.now)
        addresses = AddressTracker(
            attachment, context.configuration, clusterID: context.clusterID, publicAddress: context.publicAddress,
            knownAs: own.record?.record.endpoint, devices: routing.guests.links, seed: .random(in: .min ... .max))
        multicast = Multicast(context.transport.socket)
        namePlanner = NamePlanner(storedAbsences: context.storedAbsences, at: clock.now)
        frames = FrameRelay(
            transport: context.transport, nodeID: gossip.nodeID, relays: context.firstRecord.relaysPackets)
        log = context.log
        keyTracker = KeyTracker(file: context.keyRing, randomSeed: .random(in: .min ... .max))
        (ended, end) = AsyncStream.makeStream(bufferingPolicy: .bufferingOldest(1))
    }

    /// A snapshot of this node's state, with fresh readings.
    var view: ClusterView {
        let readings = ClusterView.Readings(
            counters: context.transport.counters.merging(frames.counters) { $1 },
            incompatiblePeers: context.transport.incompatiblePeers.recent(at: clock.now),
            uplink: context.transport.uplinkReading, storeWrites: context.store.writes,
            storeWritingSeconds: context.store.writingSeconds, names: context.names.status,
            directory: context.names.directory, machineDNSNames: context.names.machineDNSNames,
            cutProtocols: connections.cutProtocols(at: clock.now))
        return makeView(with: readings)
    }

    /// Events need no readings, which take longer than all the rest.
    func makeView(with readings: ClusterView.Readings = .init()) -> ClusterView {
        ClusterView(
            setup: setup, gossip: gossip, keyTracker: keyTracker, storeScheduler: storeScheduler, routing: routing,
            readings: readings, claimAges: claimAges, now: clock.now)
    }

    func run() async -> DaemonEnd {
        if let writeFailure {
            awaitStore(writeFailure)
        } else {
            context.transport.publish(context.firstRecord.endpoints.map(\.address))
            feedGossip(.addresses(addresses.firstAddresses(overlay: gossip.settings?.pool.network)))
            feedGossip(.start)
            feedAddresses(.publish)
            startAudits()
            startSelfChecks()
        }
        startWatchdog()
        // Covers changes between the first read of the network and the start of the watch.
        feedReconciler(.networkChanged)
        var reason = DaemonEnd.stopped
        for await given in ended {
            reason = given
            break
        }
        // Background tasks end with the daemon.
        isStopping = true
        hasEnded = true
        context.transport.stop()
        frames.stop()
        kernelWatch.stop()
        deviceWatch.stop()
        probeSocket = nil
        firewallWatch.stop()
        context.names.stop()
        return reason
    }

    /// Starts the threads that deliver the daemon's inputs.
    /// - Parameter requester: the port of the socket that changes the kernel.
    nonisolated func startThreads(requester: UInt32) {
        context.transport.start(
            datagrams: { [weak self] batch in self?.assumeIsolated { $0.receive(batch) } },
            frames: { [frames] in frames.receive($0) },
            beacons: { [weak self] beacon, source in
                self?.assumeIsolated { $0.feedGossip(.beacon(beacon, from: source)) }
            },
            unreachable: { [weak self] endpoint in self?.assumeIsolated { $0.portUnreachable(endpoint) } },
            tick: { [weak self] in self?.assumeIsolated { $0.tick() } })
        frames.onFirstPacket { [weak self] node in Task { [self] in await self?.feedRouting(.packet(of: node)) } }
        guard context.configuration.request.backend?.carriesPackets != false else { return }
        kernelWatch.start(
            requester: requester, log: log,
            isEcho: { [worker = context.dataplane] in await worker.isConfirmed(by: $0) },
            linkChanged: { [weak self] in await self?.followLink() },
            underlayMayMove: { [weak self, deviceWatch] in
                deviceWatch.networkChanged()
                await self?.feedReconciler(.networkChanged)
            },
            entriesMayDiffer: { [weak self] mayBeInFront in
                await self?.feedReconciler(.kernelChanged(mayBeInFront: mayBeInFront))
            })
        firewallWatch.start(table: context.configuration.instance.table, log: log) { [weak self] in
            await self?.feedReconciler(.rulesChanged)
        }
    }

    // MARK: Inputs

    /// Handles datagrams that have been opened.
    private func receive(_ datagrams: [OpenedDatagram]) {
        let admitted = datagrams.filter(admits)
        let door = keyTracker.state?.sealingID
        // In a managed cluster, a key older than the door key only earns a member the door key.
        let current = admitted.filter { !gossip.isManaged || keyTracker.state?.isOutdated($0.key) != true }
        for datagram in current where !gossip.isManaged || datagram.key != door { noteAddresses(of: datagram) }
        advance(
            .datagrams(current.map { IncomingDatagram(bytes: $0.bytes, source: $0.source, isAtDoor: $0.key == door) }))
        for datagram in admitted { noteKey(of: datagram) }
        arm()
    }

    private func followLink() {
        feedRouting(.link(kernelWatch.takeLinkChanges() ?? LinkChange.read(routing.reconciler.underlay)))
    }

    private func portUnreachable(_ endpoint: Endpoint) { feedGossip(.portUnreachable(endpoint)) }

    /// SIGTERM: the data plane and the lease stay.
    func stop() async {
        guard !isStopping else { return }
        isStopping = true
        log.info("stopping; the lease and the data plane stay", id: "stopping")
        context.services.notify("STOPPING=1")
        feedRouting(.stop)
        feedGossip(.leave)
        await write(storeScheduler.batch)
        await storeClusterTime()
        await storingPaths?.value
        await handOverKeepalives()
        await storeKeyFileDigest()
        await context.names.archive(log: log)
        finish(.stopped)
    }

    private func tick() {
        let now = clock.now
        if let due = routing.nextDeadline, due <= now { feedRouting(.tick) }
        if let due = keyTracker.nextDeadline, due <= now { feedKeyTracker(.tick(live: gossip.liveKeyPeers)) }
        if let due = storeScheduler.nextDeadline, due <= now { feedStoreScheduler(.tick) }
        if let due = addresses.nextDeadline, due <= now { feedAddresses(.tick) }
        if let due = namePlanner.nextDeadline, due <= now { feedNames(.tick) }
        feedGossip(.tick)
    }

    func feedGossip(_ input: GossipInput) {
        advance(input)
        arm()
    }

    /// - Parameter key: seals the datagrams instead of the ring's first key.
    func advance(_ input: GossipInput, sealingWith key: KeyID? = nil) {
        guard writeFailure == nil else { return }
        let effects = gossip.handle(input, at: clock.now)
        for case .rosterChanged in effects { useRosterKeys() }
        // Datagrams go first because peers wait for them. The log and watchers can wait.
        for case .send(let plaintext, let destination) in effects {
            context.transport.send(plaintext, to: destination, key: key)
        }
        // Before the other effects, so that whatever they cause meets the new goal.
        let routed = routing.handle(.gossip(effects), gossip, at: clock.now)
        for effect in effects { carryOut(effect) }
        carryOut(routed)
        for input in effects.nameInputs { feedNames(input) }
    }

    func finish(_ reason: DaemonEnd) {
        end.yield(reason)
        end.finish()
    }

    /// Sets the event loop's timer.
    func arm() {
        let next = [
            gossip.nextDeadline, routing.nextDeadline, keyTracker.nextDeadline, storeScheduler.nextDeadline,
            addresses.nextDeadline, namePlanner.nextDeadline,
        ].lazy.compactMap(\.self).min()
        context.transport.loop.wake(at: isStopping ? nil : next)
    }
}

/// Carries out the effects of the gossip state machine.
extension Daemon {
    func carryOut(_ effect: GossipEffect) {
        switch effect {
        case .send, .ownersChanged, .documentsChanged: break
        case .sendAtDoor(let plaintext, let endpoint):
            context.transport.send(plaintext, to: endpoint, key: keyTracker.state?.sealingID)
        case .sendFromPort(let port, let plaintext, let endpoint):
            context.transport.send(plaintext, to: endpoint, fromPort: port) { [weak self] spare, answer in
                await self?.feedGossip(.answeredAtSparePort(spare, IncomingDatagram(bytes: answer, source: endpoint)))
            }
        case .portMoved(let endpoint, let port):
            let source = port.map { "port \($0), because only new flows are answered" } ?? "the usual port again"
            log.notice("packets to \(endpoint) leave from \(source)", id: "port-moved", ["endpoint": "\(endpoint)"])
        case .saveAccess(let state): save(state)
        case .rosterChanged(let previous): rosterChanged(from: previous)
        case .refused(let reason, let endpoint): refused(reason, by: endpoint)
        case .keepalive(let endpoint, let beacon): context.transport.sendKeepalive(beacon, to: endpoint)
        case .pathChanged: feedAddresses(.tick)
        case .resolveSeeds: resolveSeeds()
        case .commit(let commit):
            // An earlier effect of the same input may have led to a later commit already.
            guard let ledger = gossip.ledger, ledger.uncommitted?.version == commit.record.version else { break }
            feedStoreScheduler(
                .commit(commit, tenureSeconds: ledger.tenureSeconds(at: clock.now), time: ledger.time(at: clock.now)))
        case .peersChanged(let peers):
            peers.forEach(noteClaim)
            feedKeyTracker(.peersChanged(peers.compactMap { gossip.keyPeer($0) }))
            feedStoreScheduler(.peersChanged(peers))
        case .revocationsChanged: feedStoreScheduler(.revocationsChanged(gossip.ledger?.table.revocations ?? [:]))
        case .settled(let settings):
            settled(settings)
            showKeys()
            feedAddresses(.publish)
        case .contradicted(let settings):
            finish(.failed(.contradiction(context.configuration.request.differences(from: settings))))
        case .objected(let reason): finish(.failed(StartFailure(reason, status: StartFailure.usage)))
        case .takeNewIdentity:
            log.error(
                "another machine runs with this node's identity (a cloned disk?); taking a new identity and subnet",
                id: "identity-contested")
            finish(.newIdentity)
        case .keyRing(let sealed, let sender): mergeKeys(sealed, from: sender)
        case .welcomed(let node): if let peer = gossip.keyPeer(node) { feedKeyTracker(.welcomed(peer)) }
        case .requestEnded(let number, let reply): requestEnded(number, reply)
        case .requested(let request, let number, let peer): answer(request, number: number, to: peer)
        case .translated(let endpoint): translated(as: endpoint)
        case .event(let event): notify(event)
        }
    }

    private func translated(as endpoint: Endpoint) {
        log.info("peers see this node at \(endpoint): it is behind NAT", id: "behind-nat", ["endpoint": "\(endpoint)"])
    }

    private func noteClaim(of node: NodeID) {
        claimAges.note(gossip.ledger?.table[node]?.claim, of: node, at: clock.now)
    }

    private func resolveSeeds() {
        let (seeds, port) = (context.seeds, context.bindPort)
        Task { [weak self] in
            var results: [(seed: HostPort, found: [Endpoint])] = []
            for seed in seeds { results.append((seed, await Resolver.resolve(seed, defaultPort: port))) }
            await self?.resolved(results)
        }
    }

    private func resolved(_ results: [(seed: HostPort, found: [Endpoint])]) {
        let (endpoints, lost) = seeds.accept(results, own: (gossip.ledger?.own ?? context.firstRecord).endpoints)
        for seed in lost {
            log.warning(
                "no address is found for \(seed), given with --join", id: "seed-unresolved", ["seed": "\(seed)"])
        }
        feedGossip(.seeds(endpoints))
    }

    private func settled(_ settings: NetworkSettings) {
        // Records restored from the store are in the table by now, and are not new.
        gossip.ledger?.table.all.forEach { noteClaim(of: $0.nodeID) }
        if let failure = context.configuration.objection(to: settings) { return finish(.failed(failure)) }
        let (context, underlay) = (context, routing.reconciler.underlay)
        Task { [weak self] in
            if let conflict = await context.conflict(of: settings, isMember: false, underlay: underlay) {
                await self?.finish(.failed(conflict))
                return
            }
            await self?.useKernel()
            do {
                try await context.store.saveSettings(clusterID: context.clusterID, settings)
            } catch {
                await self?.feedStoreScheduler(.failed(problem: "\(error)"))
            }
        }
    }

    /// Called when nothing on this machine conflicts with the network's settings.
    private func useKernel() {
        feedStoreScheduler(.mayPublish)
        feedRouting(.kernelIsFree)
    }
}

/// Requests to peers, and answers to theirs.
extension Daemon {
    func ask(_ request: PeerRequest, of peer: NodeID) async -> PeerReply {
        await withCheckedContinuation { waiting in
            let number = UInt64.random(in: .min ... .max)
            requests[number] = waiting
            feedGossip(.request(request, to: peer, number: number))
        }
    }

    private func requestEnded(_ number: UInt64, _ reply: PeerReply) {
        requests.removeValue(forKey: number)?.resume(returning: reply)
    }

    /// Answers a peer's request about this machine.
    private func answer(_ request: PeerRequest, number: UInt64, to peer: NodeID) {
        Task { [weak self] in
            guard let self, let answer = await self.answer(to: request, of: peer) else { return }
            await self.feedGossip(.deliver([.answer(answer, number: number)], to: peer))
        }
    }

    private func answer(to request: PeerRequest, of peer: NodeID) async -> PeerAnswer? {
        switch request {
        case .command, .reportPathEnd, .avoidPath, .keptReport, .keepReport, .permitTest: nil
        case .reportStatus: .status(await ownReport())
        case .countContainers(let subnet): .count(UInt32(clamping: await countEndpoints(in: subnet)))
        case .sendPacket(let target):
            // Sent from the address of a container on this machine, whether or not one runs there.
            gossip.ledger?.heldClaim.map {
                .count(TestPacket.send(to: target, from: $0.subnet.testCaller) ? 1 : 0)
            }
        case .callPort(let port, let isTCP, let target):
            gossip.ledger?.heldClaim.map {
                .count(TestPacket.call(port, isTCP: isTCP, of: target, from: $0.subnet.testCaller) ? 1 : 0)
            }
        }
    }
}

/// Why a daemon has ended.
enum DaemonEnd: Sendable {
    case stopped
    /// Another machine uses this identity: start again with a new one.
    case newIdentity
    /// The disk accepts writes again: start again with what the store holds.
    case storeRecovered(StoredState)
    /// The daemon cannot continue. The message says why, and what to do.
    case failed(StartFailure)
}
