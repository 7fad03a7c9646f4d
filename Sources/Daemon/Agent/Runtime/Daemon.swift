internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import Gossip
internal import Inspection
internal import LeaseLedger
internal import LeaseStore
internal import Logging

/// The daemon's actor. It owns all state and runs on the thread that receives datagrams. Disk and netlink work runs on
/// other threads, and the results come back as inputs. When idle, the actor sleeps until the next deadline.
actor Daemon {
    let context: DaemonContext
    let nodeID: NodeID
    let log: Logger
    let clock = BootClock()
    let kernelWatch = KernelWatch()
    private let firewallWatch = FirewallWatch()
    var gossip: Gossip

    // Store
    private var storeKeeper: StoreKeeper
    /// When this node first saw each peer's present claim, with the claim's epoch.
    private var claimsKnown: [NodeID: (epoch: UInt64, since: Instant)] = [:]
    /// Requests to other nodes that have not been answered yet.
    private var requests: [UInt64: CheckedContinuation<PeerReply, Never>] = [:]
    /// Why the node sends nothing: its sequence numbers cannot be made durable.
    private let writeFailure: StoreError?

    // Security
    private var keyKeeper: KeyKeeper
    /// Seeds whose names did not resolve at the last attempt.
    private var unresolvedSeeds: Set<HostPort> = []

    // Data plane
    /// Whether no other network or program uses what this network needs.
    var isKernelFree = false
    var flannel: FlannelPeers
    var reconciler: Reconciler
    var addresses: AddressState
    let frames: FrameRelay
    var pathMemory: PathMemory
    var prober: Prober
    var probeSocket: ProbeSocket?

    private(set) var isStopping = false
    private let ended: AsyncStream<DaemonEnd>
    private let end: AsyncStream<DaemonEnd>.Continuation

    nonisolated var unownedExecutor: UnownedSerialExecutor { context.transport.loop.asUnownedSerialExecutor() }

    init(
        context: DaemonContext, gossip: Gossip, own: OwnState, attachment: NetworkAttachment,
        writeFailure: StoreError? = nil
    ) {
        self.context = context
        self.writeFailure = writeFailure
        self.gossip = gossip
        nodeID = gossip.nodeID
        storeKeeper = StoreKeeper(own: own, revocations: context.storedRevocations, absent: context.storedAbsences)
        reconciler = Reconciler(underlay: attachment.underlay)
        addresses = AddressState(attachment, context, knownAs: own.record?.record.endpoint)
        frames = FrameRelay(
            transport: context.transport, nodeID: gossip.nodeID, relays: context.firstRecord.relaysPackets)
        pathMemory = PathMemory(stored: context.storedPaths)
        prober = Prober(nodeID: gossip.nodeID, routeMTUs: PathEnd.routeMTUs(), seed: .random(in: .min ... .max))
        log = context.log
        keyKeeper = KeyKeeper(file: context.keyRing, randomSeed: .random(in: .min ... .max))
        flannel = FlannelPeers(context.flannelLeases)
        (ended, end) = AsyncStream.makeStream(bufferingPolicy: .bufferingOldest(1))
    }

    /// What this node knows now.
    var view: ClusterView {
        ClusterView(
            context: context, gossip: gossip, keyKeeper: keyKeeper, storeKeeper: storeKeeper,
            reconciler: reconciler, frames: frames, flannel: flannel, isKernelFree: isKernelFree,
            claimsKnown: claimsKnown, prober: prober, now: clock.now)
    }

    func run() async -> DaemonEnd {
        if let writeFailure {
            awaitStore(writeFailure)
        } else {
            feedGossip(.start)
            publishAddresses()
            startAudits()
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
        context.transport.stop()
        frames.stop()
        kernelWatch.stop()
        probeSocket.take()?.stop()
        firewallWatch.stop()
        return reason
    }

    /// Starts the threads that deliver the daemon's inputs.
    /// - Parameter requester: the port of the socket that changes the kernel.
    nonisolated func startThreads(requester: UInt32) {
        context.transport.start(
            datagrams: { [weak self] batch in self?.assumeIsolated { $0.receive(batch) } },
            frames: { [frames] in frames.receive($0) },
            unreachable: { [weak self] endpoint in self?.assumeIsolated { $0.portUnreachable(endpoint) } },
            tick: { [weak self] in self?.assumeIsolated { $0.tick() } })
        guard context.configuration.request.backend != .alloc else { return }
        kernelWatch.start(
            requester: requester, log: log,
            underlayMayMove: { [weak self] in await self?.feedReconciler(.networkChanged) },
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
        admitted.forEach(noteAddresses)
        advance(.datagrams(admitted.map { IncomingDatagram(bytes: $0.bytes, source: $0.source) }))
        for datagram in admitted { noteKey(of: datagram) }
        arm()
    }

    private func portUnreachable(_ endpoint: Endpoint) { feedGossip(.portUnreachable(endpoint)) }

    /// SIGTERM: the data plane and the lease stay.
    func stop() async {
        guard !isStopping else { return }
        isStopping = true
        log.info("stopping; the lease and the data plane stay", id: "stopping")
        context.services.notify("STOPPING=1")
        feedGossip(.leave)
        await write(storeKeeper.batch)
        await storePaths()?.value
        finish(.stopped)
    }

    private func tick() {
        if let due = reconciler.nextDeadline, due <= clock.now { feedReconciler(.tick) }
        if let due = pathMemory.nextDeadline, due <= clock.now { storePaths() }
        if let due = prober.nextDeadline, due <= clock.now { feedProber(.tick) }
        if let due = keyKeeper.nextDeadline, due <= clock.now { feedKeyKeeper(.tick(live: liveKeyPeers)) }
        if let due = storeKeeper.nextDeadline, due <= clock.now { feedStoreKeeper(.tick) }
        if let due = addresses.nextDeadline, due <= clock.now { tickAddresses() }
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
        // Datagrams go first because peers wait for them. The log and watchers can wait.
        for case .send(let plaintext, let destination) in effects {
            context.transport.send(plaintext, to: destination, key: key)
        }
        for effect in effects { carryOut(effect) }
    }

    func finish(_ reason: DaemonEnd) {
        end.yield(reason)
        end.finish()
    }

    /// Sets the event loop's timer.
    func arm() {
        let next = [
            gossip.nextDeadline, reconciler.nextDeadline, pathMemory.nextDeadline, keyKeeper.nextDeadline,
            storeKeeper.nextDeadline, prober.nextDeadline, addresses.nextDeadline,
        ].lazy.compactMap(\.self).min()
        context.transport.loop.wake(at: isStopping ? nil : next)
    }
}

/// Carries out the effects of the gossip state machine.
extension Daemon {
    func carryOut(_ effect: GossipEffect) {
        switch effect {
        case .send: break
        case .keepalive(let endpoint): context.transport.sendAsIs([], to: endpoint)
        case .pathChanged(let node):
            pathChanged(to: node)
            feedProber(.retest(node))
            reviewAddresses()
        case .resolveSeeds: resolveSeeds()
        case .commit(let commit):
            guard let ledger = gossip.ledger else { break }
            feedStoreKeeper(
                .commit(commit, tenureSeconds: ledger.tenureSeconds(at: clock.now), time: ledger.time(at: clock.now)))
        case .peersChanged(let peers):
            // The filter also follows members that own no subnet, and all of a member's addresses.
            reconcile()
            peers.forEach(noteClaim)
            peers.forEach(routeFrames)
            feedKeyKeeper(.peersChanged(peers.compactMap { keyPeer($0) }))
            feedStoreKeeper(.peersChanged(peers))
            feedProber(.targetsMayDiffer)
        case .revocationsChanged: feedStoreKeeper(.revocationsChanged(gossip.ledger?.table.revocations ?? [:]))
        case .ownersChanged: reconcile()
        case .settled(let settings):
            settled(settings)
            showKeys()
            publishAddresses()
        case .contradicted(let differences):
            finish(.failed(StartFailure.contradiction(differences)))
        case .takeNewIdentity:
            log.error(
                "another machine runs with this node's identity (a cloned disk?); taking a new identity and subnet",
                id: "identity-contested")
            finish(.newIdentity)
        case .keyRing(let sealed, let sender): mergeKeys(sealed, from: sender)
        case .requestEnded(let number, let reply): requestEnded(number, reply)
        case .requested(let request, let number, let peer): answer(request, number: number, to: peer)
        case .translated(let endpoint): translated(as: endpoint)
        case .event(let event): notify(event)
        }
    }

    /// Logs where peers see this node, and turns on WireGuard's keepalives: a router forgets an address that it
    /// translates after a while without packets.
    private func translated(as endpoint: Endpoint) {
        log.info("peers see this node at \(endpoint): it is behind NAT", id: "behind-nat", ["endpoint": "\(endpoint)"])
        reconcile()
    }

    /// A young claim's tenure is not published. How long this node has known the claim is more exact then.
    private func noteClaim(of nodeID: NodeID) {
        guard let claim = gossip.ledger?.table[nodeID]?.claim else {
            claimsKnown[nodeID] = nil
            return
        }
        if claimsKnown[nodeID]?.epoch != claim.epoch { claimsKnown[nodeID] = (claim.epoch, clock.now) }
    }

    private func resolveSeeds() {
        let (seeds, port) = (context.seeds, context.bindPort)
        Task { [weak self] in
            var endpoints: [Endpoint] = []
            var unresolved: Set<HostPort> = []
            for seed in seeds {
                let found = await Resolver.resolve(seed, defaultPort: port)
                if found.isEmpty { unresolved.insert(seed) }
                endpoints += found
            }
            await self?.resolved(seeds: endpoints, unresolved: unresolved)
        }
    }

    private func resolved(seeds endpoints: [Endpoint], unresolved: Set<HostPort>) {
        for seed in unresolved.subtracting(unresolvedSeeds) {
            log.warning(
                "no address is found for \(seed), given with --join", id: "seed-unresolved",
                ["seed": "\(seed)"])
        }
        unresolvedSeeds = unresolved
        feedGossip(.seeds(endpoints))
    }

    private func settled(_ settings: NetworkSettings) {
        // Records restored from the store are in the table by now, and are not new.
        gossip.ledger?.table.all.forEach { noteClaim(of: $0.nodeID) }
        gossip.members.all.keys.forEach(routeFrames)
        guard settings.backend.isKnown else {
            return finish(
                .failed(
                    StartFailure(
                        "the cluster's backend (\(settings.backend)) is of a newer release; install that release here, too",
                        status: StartFailure.usage)))
        }
        do {
            try context.configuration.checkPinnedSubnet(in: settings)
        } catch {
            return finish(.failed(StartFailure("\(error)", status: StartFailure.usage)))
        }
        let (context, underlay) = (context, reconciler.underlay)
        Task { [weak self] in
            if let conflict = await context.conflict(of: settings, isMember: false, underlay: underlay) {
                await self?.finish(.failed(conflict))
                return
            }
            await self?.useKernel()
            do {
                try await context.store.saveSettings(clusterID: context.clusterID, settings)
            } catch {
                await self?.feedStoreKeeper(.failed(problem: "\(error)"))
            }
        }
    }

    /// Called when nothing on this machine conflicts with the network's settings.
    private func useKernel() {
        isKernelFree = true
        feedStoreKeeper(.mayPublish)
        reconcile()
    }
}

/// Reports events to the log, to watchers and to the journal.
extension Daemon {
    func name(of nodeID: NodeID) -> String { view.name(of: nodeID) }

    func notify(_ event: NodeEvent) {
        switch event {
        case .lease(let event): notify(event)
        case .liveness(let nodeID, let liveness):
            notify(nodeID, liveness)
            feedProber(.targetsMayDiffer)
            reviewAddresses()
            // If two nodes share a MAC address, the live one gets the route. A flannel lease ends when its machine is
            // live.
            if !flannel.leases.isEmpty || reconciler.report?.skipped.contains(where: \.isAClash) == true { reconcile() }
        case .clusterSilent:
            log.warning(
                "no machine of the token's cluster answers; this node waits for the cluster's settings and has no subnet "
                    + "until then", id: "join-waiting")
        case .foreignSettings(let endpoint):
            log.warning(
                "\(endpoint) belongs to a cluster with other network settings; nothing is exchanged with it",
                id: "foreign-settings")
        case .tunnelAddressYielded(let shared, let peer, let fresh): notifyYielded(shared, to: peer, fresh)
        case .banned(let nodeID): notifyBanned(nodeID)
        case .membersFull(let nodeID):
            let message =
                "the member table is full; \(nodeID.short) was refused. Is a node inventing members? "
                + "See `leasectl members`, ban it and rotate the key"
            log.error(message, id: "members-full")
            publish(.membersFull, message: message)
        case .commanded(let command, let sender):
            log.notice("command from \(name(of: sender)): \(command.words)", id: "ordered", ["node": "\(sender)"])
        case .protocolVersion(let version, let endpoint):
            log.warning(
                "\(endpoint) uses gossip protocol \(version), this release \(DatagramHeader.protocolVersion); nothing "
                    + "is exchanged with it: bring both to neighbouring releases", id: "protocol-version")
        }
    }

    private func notifyYielded(_ shared: MACAddress, to peer: NodeID, _ fresh: MACAddress) {
        let message =
            "\(name(of: peer)) has this node's VTEP MAC address \(shared) too (a copied disk?); this node takes \(fresh)"
        log.warning(message, id: "vtep-address-shared", ["node": "\(peer)"])
        publish(.addressChanged, message: message)
        feedStoreKeeper(.vtepMAC(fresh))
        reconcile()
    }

    private func notify(_ nodeID: NodeID, _ liveness: MemberLiveness) {
        let node = name(of: nodeID)
        let (kind, message): (EventKind, String) =
            switch liveness {
            case .alive: (.memberAlive, "\(node) is alive")
            case .suspect: (.memberSuspect, "\(node) does not answer")
            case .unreachable: (.memberUnreachable, "\(node) is unreachable; its routes stay")
            case .left: (.memberLeft, "\(node) has stopped; its lease stays")
            }
        record(
            EventInfo(kind: kind, node: node, nodeID: nodeID.description, message: message),
            level: liveness == .unreachable ? .warning : .info, isLeaseHistory: false)
    }

    private func notify(_ event: LeaseEvent) {
        let (info, level) = view.describe(event)
        record(info, level: level, isLeaseHistory: true)
    }

    private func record(_ info: EventInfo, level: Logger.Level, isLeaseHistory: Bool) {
        var details: [String: String] = [:]
        if let subnet = info.subnet { details["subnet"] = subnet }
        if let node = info.node { details["node"] = node }
        if let other = info.other { details["other"] = "\(other.node) \(other.nodeID)" }
        log.log(level, info.message, id: info.kind.rawValue, details)
        context.publish(info)
        guard isLeaseHistory else { return }
        feedStoreKeeper(
            .event(
                JournalEvent(
                    kind: info.kind.rawValue, json: String(decoding: info.json, as: UTF8.self),
                    bootSeconds: UInt64(max(clock.now.nanoseconds, 0) / 1_000_000_000))))
    }

    func publish(_ kind: EventKind, message: String) {
        let node = name(of: gossip.nodeID)
        context.publish(
            EventInfo(kind: kind, node: node, nodeID: gossip.nodeID.description, message: message))
    }

    private func notifyBanned(_ nodeID: NodeID) {
        let event = view.describeBan(of: nodeID)
        log.error(event.message, id: "member-banned", ["nodeID": nodeID.description])
        context.publish(event)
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
        case .command: nil
        case .reportPathEnd: await reportPathEnd(to: peer)
        case .countContainers(let subnet): .count(UInt32(clamping: await countEndpoints(in: subnet)))
        case .sendPacket(let target):
            // Sent from the address of a container on this machine, whether or not one runs there.
            gossip.ledger?.heldClaim.map {
                .count(TestPacket.send(to: target, from: $0.subnet.base.advanced(by: 1)) ? 1 : 0)
            }
        case .path(let node, relayed: false): await tunnelEndpoint(of: node).map { .path($0) }
        case .path(let node, relayed: true): relayEndpoint(for: peer, toReach: node).map { .path($0) }
        }
    }
}

/// Carries out the effects of the `KeyKeeper`.
extension Daemon {
    private func feedKeyKeeper(_ input: KeyKeeper.Input) {
        for effect in keyKeeper.handle(input, at: clock.now) { carryOut(effect) }
        arm()
    }

    private func carryOut(_ effect: KeyKeeper.Effect) {
        switch effect {
        case .save(let ring): Task { [weak self] in try? await self?.save(ring) }
        case .use(let ring):
            context.transport.use(ring.ring)
            let held = ring.ids.map(\.description).joined(separator: ", ")
            let message = "key \(ring.sealingID) seals; this node holds \(held)"
            log.notice(message, id: "keys-changed")
            publish(.keysChanged, message: message)
            showKeys()
        case .pass(let ring, let peer, let key): pass(ring, to: peer, under: key)
        case .notify(.received(let sender)):
            log.notice("\(name(of: sender)) has passed on a change of the cluster's keys", id: "keys-received")
        case .notify(.refused(let sender)):
            log.warning(
                "\(name(of: sender)) sent more keys than a ring can hold; they are ignored", id: "keys-unreadable")
        }
    }

    private func save(_ ring: KeyRingFile) async throws {
        do {
            try await context.store.saveKeyRing(
                ring.encoded, at: KeyRingFile.path(in: context.configuration.stateDirectory))
            feedKeyKeeper(.saved(ring))
        } catch {
            feedKeyKeeper(.saveFailed)
            feedStoreKeeper(.failed(problem: "\(error)"))
            throw error
        }
    }

    private func saveChange(_ ring: KeyRingFile) async throws {
        do {
            try await save(ring)
        } catch {
            keyKeeper.undo(ring)
            throw error
        }
    }

    private func pass(_ ring: KeyRingState, to peer: KeyKeeper.Peer, under key: KeyID) {
        for piece in ring.pieces {
            let (recipient, clusterID) = (peer.security.agreementKey, context.clusterID)
            guard let sealed = KeyRingSealing.seal(piece, to: recipient, clusterID: clusterID) else { return }
            // The endpoint is either the one in the peer's record, or the source of its datagram.
            let isPublished = peer.endpoint == gossip.members[peer.nodeID]?.endpoint
            advance(
                isPublished
                    ? .deliver([.keyRing(sealed)], to: peer.nodeID) : .carry([.keyRing(sealed)], to: peer.endpoint),
                sealingWith: key)
        }
    }

    /// Publishes in the node's record which keys it holds.
    private func showKeys() {
        guard let state = keyKeeper.state, let sealing = context.keySealing else { return }
        feedGossip(.ledger(.secured(sealing.shown(holding: state))))
    }

    // MARK: From peers

    private func admits(_ datagram: OpenedDatagram) -> Bool {
        let isAdmitted = keyKeeper.admits(datagram.key, isKnown: isFromKnownNode(datagram))
        if !isAdmitted {
            log.warning(
                "\(datagram.source) is unknown and seals with key \(datagram.key), which is being retired: ignored. "
                    + "A new node needs a new token", id: "key-outdated-stranger")
        }
        return isAdmitted
    }

    private func isFromKnownNode(_ datagram: OpenedDatagram) -> Bool {
        guard let sender = DatagramHeader.sender(of: datagram.bytes), let table = gossip.ledger?.table else {
            return false
        }
        return table[sender] != nil || table.isBanned(sender)
    }

    /// Sends the ring to a peer that seals with an outdated key.
    private func noteKey(of datagram: OpenedDatagram) {
        guard keyKeeper.state?.isOutdated(datagram.key) == true, let sender = DatagramHeader.sender(of: datagram.bytes),
            !DatagramHeader.isForwarded(datagram.bytes), let peer = keyPeer(sender, at: datagram.source)
        else { return }
        feedKeyKeeper(.heard(peer, key: datagram.key))
    }

    private func mergeKeys(_ sealed: [UInt8], from sender: NodeID) {
        guard keyKeeper.state != nil, let ring = context.keySealing?.open(sealed, clusterID: context.clusterID),
            let theirs = try? KeyRingState(encoded: ring)
        else {
            log.warning("the keys that \(name(of: sender)) sent cannot be read", id: "keys-unreadable")
            return
        }
        feedKeyKeeper(.received(theirs, from: sender))
    }

    /// Nil for this node, for a banned node, and for a node whose release publishes no keys.
    private func keyPeer(_ nodeID: NodeID, at endpoint: Endpoint? = nil) -> KeyKeeper.Peer? {
        guard nodeID != gossip.nodeID, let table = gossip.ledger?.table, !table.isBanned(nodeID),
            let security = table[nodeID]?.record.security,
            let endpoint = endpoint ?? gossip.members[nodeID]?.endpoint
        else { return nil }
        return KeyKeeper.Peer(nodeID: nodeID, endpoint: endpoint, security: security)
    }

    private var liveKeyPeers: [KeyKeeper.Peer] { gossip.ledger?.live.all.keys.compactMap { keyPeer($0) } ?? [] }

    // MARK: From the operator

    /// Changes the ring, and gives the peers a moment to receive it.
    func changeKeys(_ change: @Sendable (inout KeyRingState) throws -> Void) async throws {
        guard let ring = try keyKeeper.change({ try change(&$0.state) }) else { return }
        try await saveChange(ring)
        let deadline = clock.now + .seconds(3)
        while liveKeyPeers.contains(where: keyKeeper.lacksKeys), clock.now < deadline {
            try? await Task.sleep(for: .milliseconds(50))
        }
    }

    /// SIGHUP: applies changes in --key-file, as a start does.
    func rereadKeyFile() async {
        guard let path = context.configuration.keyFile else { return }
        do {
            let list = try KeyFile(path: path).read()
            var removed: [KeyID] = []
            let ring = keyKeeper.change { file in
                let digest = KeyRingFile.digest(of: list)
                guard file.fileDigest != digest else { return }
                file.fileDigest = digest
                removed = file.state.follow(list)
            }
            for id in removed {
                log.warning(
                    "key \(id) of --key-file was removed from the cluster and is not used; take it out of the file",
                    id: "key-file-outdated")
            }
            guard let ring else { return }
            try await saveChange(ring)
            log.notice("read --key-file again", id: "key-file-read")
        } catch {
            log.error("--key-file: \(error); the keys stay as they were", id: "key-file-unreadable")
        }
    }
}

/// Carries out the effects of the `StoreKeeper`.
extension Daemon {
    func feedStoreKeeper(_ input: StoreKeeper.Input) {
        for effect in storeKeeper.handle(input, at: clock.now) { carryOut(effect) }
        arm()
    }

    private func carryOut(_ effect: StoreKeeper.Effect) {
        switch effect {
        case .writeOwn(let own):
            let writer = context.store
            Task { [weak self] in
                do {
                    try await writer.commitOwn(own)
                    await self?.feedStoreKeeper(.ownWritten(own))
                } catch {
                    await self?.feedStoreKeeper(.ownNotWritten(problem: "\(error)"))
                }
            }
        case .write(let batch): Task { [weak self] in await self?.write(batch) }
        case .committed(let version): feedGossip(.ledger(.committed(version)))
        case .fails(let problem):
            log.error("the store fails: \(problem); routing goes on", id: "store-problem")
            publish(.storeProblem, message: problem)
        case .recovered: log.notice("the store works again", id: "store-recovered")
        }
    }

    private func write(_ batch: StoreKeeper.Batch) async {
        let table = gossip.ledger?.table
        let peers = batch.peers.sorted().filter { $0 != gossip.nodeID }
        let rows = peers.compactMap { nodeID in
            (table?[nodeID] ?? table?.bannedRecords[nodeID]).map { record in
                StoredPeer(
                    record: record, incarnation: gossip.members[nodeID]?.incarnation ?? 0,
                    lastHeard: gossip.ledger?.lastHeard(nodeID))
            }
        }
        // Evicted members. Banned ones stay, for their names.
        let gone = peers.filter { table?[$0] == nil && table?.isBanned($0) != true }
        do {
            let wasBehind = try await context.store.catchUp()
            try await context.store.writePeers(rows, removing: gone)
            try await context.store.append(batch.events)
            try await context.store.writeRevocations(
                batch.revocations.map { StoredRevocation($0) }, removing: batch.superseded)
            let absent = rows.lazy.filter { $0.lastHeard != nil }.map(\.record.nodeID)
            feedStoreKeeper(.written(batch, absent: Set(absent), provesDisk: wasBehind || !batch.isEmpty))
        } catch {
            feedStoreKeeper(.notWritten(batch, problem: "\(error)"))
        }
    }
}

/// Starting on a disk that accepts no writes.
extension Daemon {
    /// A node publishes nothing before its sequence numbers are on the disk. Until then it sends nothing, answers the
    /// control socket, leaves the kernel as an earlier instance left it, and retries. Once the disk accepts the
    /// numbers, the node starts again with what the store holds.
    private func awaitStore(_ problem: StoreError) {
        feedStoreKeeper(.failed(problem: "\(problem)"))
        let (writer, nodeID) = (context.store, gossip.nodeID)
        Task { [weak self] in
            while true {
                do { try await Task.sleep(for: .seconds(1)) } catch { return }
                do {
                    let state = try await writer.reserve(for: nodeID)
                    await self?.storeRecovered(state)
                    return
                } catch {
                    guard let self else { return }
                    await self.feedStoreKeeper(.failed(problem: "\(error)"))
                }
            }
        }
    }

    private func storeRecovered(_ state: StoredState) {
        log.notice("the store works again; starting with what it holds", id: "store-recovered")
        finish(.storeRecovered(state))
    }
}

/// Records were verified before they were stored, but the disk may have changed them since. Their signatures are
/// verified again, though only after the start, which must not wait for thousands of them.
extension Daemon {
    private static var recordsAtOnce: Int { 64 }

    nonisolated func verifyRestored() {
        let clusterID = context.clusterID
        Task.detached(priority: .background) { [weak self] in
            var rest = await self?.restoredRecords ?? []
            while !rest.isEmpty {
                let damaged = rest.suffix(Self.recordsAtOnce).filter { !NodeIdentity.verify($0, clusterID: clusterID) }
                rest.removeLast(min(rest.count, Self.recordsAtOnce))
                if !damaged.isEmpty { await self?.discard(damaged) }
                await Task.yield()
            }
        }
    }

    /// Peers' records that are unchanged since they were read from the store. Newer ones were verified on arrival.
    private var restoredRecords: [SignedRecord] {
        guard let table = gossip.ledger?.table else { return [] }
        return context.unverified.compactMap { nodeID, version in
            table[nodeID].flatMap { $0.version == version ? $0 : nil }
        }
    }

    private func discard(_ records: [SignedRecord]) {
        for record in records {
            log.warning(
                "the stored record of \(name(of: record.nodeID)) is damaged and was dropped; peers have an intact copy",
                id: "stored-record-damaged", ["nodeID": "\(record.nodeID)"])
        }
        feedGossip(.ledger(.discarded(records)))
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
