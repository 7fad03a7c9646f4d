package import Access
package import Addressing
package import LeaseLedger
package import Paths

/// One node of the cluster as a pure state machine: `handle(_:at:)` takes what has happened and returns what to do. It
/// uses no socket, clock or disk, and encrypts nothing.
///
/// Each part owns its own state: `FailureDetector` knows the members, `Broadcasts` spreads updates, `TableSync`
/// compares whole tables, `Joiner` finds the cluster, `PathTable` finds paths to members, `CommandRelay` asks single
/// peers, `DocumentExchange` spreads signed documents, `AccessKeeper` holds a managed cluster's roster,
/// `CheckIns` and `Outboxes` connect a metered node with its contact, and `LeaseLedger` decides who owns which subnet.
/// This type encodes and decodes datagrams, and routes messages and effects between the parts.
package struct Gossip: Sendable {
    private let configuration: GossipConfiguration
    /// Nil until the network settings are known.
    package private(set) var ledger: LeaseLedger?
    private var detector: FailureDetector
    private var broadcasts: Broadcasts
    private var sync: TableSync
    private var joiner: Joiner
    private var massStart = MassStart()
    private var acknowledgements = Acknowledgements()
    private var relay = CommandRelay()
    private var unknownPeers = UnknownPeers()
    private var backlog = Backlog()
    private var paths: PathTable
    private var twins: Twins
    private var exchange: DocumentExchange
    /// Nil unless this node is metered.
    private var checkIns: CheckIns?
    private var outboxes = Outboxes()
    /// Nil in a cluster without keys.
    package private(set) var access: AccessKeeper?
    /// Apart from `unknownPeers`, so that a flood at the door does not clear that.
    private var doorReplays = UnknownPeers()

    private var isRunning = false
    private var joinDeadline = Instant.zero
    private var restored: [StoredMember]
    private var restoredRevocations: [SignedRevocation]
    private var random: SplitMix64
    private var counted: [GossipCounter: UInt64] = [:]

    /// Counts the datagrams sent with the present incarnation.
    private var datagramCounter: UInt64 = 0
    /// Changes with each incarnation. So peers that took this node's datagrams for replays accept them again after it
    /// has refuted.
    private var runNonce: UInt32
    /// The newest record of each node in the datagrams that are being handled.
    private var newestComing: [NodeID: SignedRecord] = [:]
    /// The cluster time of the present input.
    private var clusterTime = ClusterTime.zero
    /// Where the present input has sent gossip that the receiver may be unable to open.
    private var doubted: [Endpoint] = []
    /// Collected while an input is handled.
    private var effects: [GossipEffect] = []
    /// The latest time for the next `handle(.tick)`. Nil if only another input can change anything.
    package private(set) var nextDeadline: Instant?

    /// A deadline that is missed by this much means that the process was suspended or starved, not just busy.
    private static let longestStall = Duration.milliseconds(200)

    package init(
        configuration: GossipConfiguration, restored: [StoredMember] = [], revocations: [SignedRevocation] = []
    ) {
        self.configuration = configuration
        self.restored = restored
        restoredRevocations = revocations
        random = SplitMix64(seed: configuration.randomSeed)
        runNonce = UInt32(truncatingIfNeeded: configuration.identity.runNonce)
        // An incarnation of zero in a record's message means that the sender knows none.
        detector = FailureDetector(
            nodeID: configuration.identity.nodeID, incarnation: max(1, configuration.own.version.sequence),
            timing: configuration.timing, seed: random.next())
        broadcasts = Broadcasts(timing: configuration.timing)
        sync = TableSync(timing: configuration.timing)
        joiner = Joiner(configuration)
        paths = PathTable(
            identity: configuration.identity, verify: configuration.verify, seed: Mixing.mix(~configuration.randomSeed))
        twins = Twins(configuration)
        exchange = DocumentExchange(configuration)
        access = configuration.access
    }

    package var nodeID: NodeID { configuration.identity.nodeID }
    package var settings: NetworkSettings? { joiner.offer.agreed ? joiner.offer.settings : nil }
    package var members: OverlayDictionary<NodeID, Member> { detector.members }
    /// Whether a node is this one or a live member.
    package func isLive(_ node: NodeID) -> Bool { node == nodeID || members[node]?.liveness.isLive == true }
    /// Whether a member is known only from the store, so that its liveness is a guess.
    package func isAssumed(_ node: NodeID) -> Bool { members[node]?.isAssumed == true }
    package func documents(of kind: DocumentKind) -> [SignedDocument] {
        exchange.held.values.filter { $0.stamp.id.kind == kind }
    }
    package var incarnation: UInt64 { detector.incarnation }
    package var isManaged: Bool { access?.isManaged == true }
    package var counters: [GossipCounter: UInt64] {
        counted.merging(detector.counters) { $1 }.merging(sync.counters) { $1 }
    }
    package var isSynchronised: Bool { sync.isSynchronised }
    /// The live members, without the node itself.
    package var liveCount: Int { ledger?.live.count ?? 0 }
    /// The live members that are not suspected.
    package var aliveCount: Int { detector.aliveCount }
    /// The contact of this metered node. Nil if it has none, or is not metered.
    package var contact: NodeID? { checkIns?.contact }
    package var hasContactCandidate: Bool { !checkInSituation.candidates.isEmpty }
    /// The live members that get broadcasts.
    private var audience: Int { max(0, liveCount - detector.unwatchedCount) }
    /// How a peer is reached. Nil if it is not a member.
    package func path(to node: NodeID, at now: Instant) -> PathStatus? { paths.status(of: node, at: now) }
    /// The translated endpoints at which peers see this node, the latest first.
    package var observedEndpoints: [Endpoint] { paths.observedEndpoints }
    /// The endpoints that searches have found. With them, a restart needs no third member to find its peers.
    package var pathsToStore: [NodeID: Endpoint] { paths.foundEndpoints }

    // MARK: Inputs

    package mutating func handle(_ input: GossipInput, at now: Instant) -> [GossipEffect] {
        let delay = nextDeadline.map { now - $0 } ?? .zero
        if delay >= WorkBudget.tolerance { route(.delayed(delay), now) }
        if delay >= Self.longestStall { stalled(for: delay, now) }
        // After `stalled`, which excludes the time of a suspension.
        clusterTime = ledger?.time(at: now) ?? .zero
        switch input {
        case .start: start(now)
        case .datagrams(let batch): receive(batch, now)
        case .portUnreachable(let endpoint): detect(.portUnreachable(endpoint), now)
        case .beacon(let beacon, let source): if isRunning { route(.beacon(beacon, from: source), now) }
        case .seeds(let endpoints):
            carryOut(joiner.resolved(endpoints, detector, hasStarted: isRunning, now, using: &random), now)
        case .ledger(let input): feed(input, now)
        case .carry(let messages, let endpoint):
            if isRunning { send(messages, to: Destination(endpoint), piggyback: false) }
        case .deliver(let messages, let node): if isRunning { send(messages, to: node, piggyback: false) }
        case .addresses(let addresses): route(.addresses(addresses), now)
        case .invalidatePath(let node): route(.doubted(node), now)
        case .candidates(let endpoints, let node): route(.named(endpoints, node), now)
        case .avoidPaths(let paths, let node): route(.avoid(paths, node), now)
        case .traffic(let node, let isActive):
            route(.traffic(node, isActive: isActive), now)
            if isActive { checkIns?.reschedule(now) }
        case .request(let request, let peer, let number):
            let liveness = members[peer]?.liveness
            carryOut(relay.send(request, number: number, to: peer, liveness: liveness, now))
        case .publish(let kind, let body): share(.publish(kind, body), now)
        case .document(let document): share(.add(document), now)
        case .access(let input): keep(input, now)
        case .leave: leave(now)
        case .tick: break
        }
        if isRunning { advance(now) }
        compareRosters(now)
        nextDeadline = deadline()
        defer { effects = [] }
        return effects
    }

    private mutating func advance(_ now: Instant) {
        if let deadline = access?.nextDeadline, deadline <= now { keep(.tick, now) }
        carryOut(joiner.checkTimeout(now), now)
        carryOut(joiner.advance(isSyncing: sync.isActive, now, using: &random), now)
        guard ledger != nil else { return }
        if let deadline = ledger?.nextDeadline, deadline <= now { feed(.tick, now) }
        if let deadline = detector.nextDeadline, deadline <= now { detect(.tick, now) }
        if let deadline = paths.nextDeadline, deadline <= now { route(.tick, now) }
        if sync.isActive, let table = ledger?.table {
            carryOut(sync.advance(table, massStartState(now), now, using: &random), now)
        }
        let seedChecks = joiner.checkSeeds(detector, now, using: &random)
        if contact == nil { carryOut(seedChecks, now) }
        if let deadline = checkIns?.nextDeadline, deadline <= now { checkIn(now) }
        for node in relay.failingTargets(now) where !isWatched(node) {
            detect(.unanswered(node), now)
            route(.doubted(node), now)
        }
        carryOut(relay.advance(now))
        resendUnacknowledgedClaim(now)
        introduceNewcomers(now)
        broadcast(now)
        if let deadline = exchange.nextDeadline, deadline <= now { share(.tick, now) }
        for parcel in outboxes.takeDue(now, using: &random) { send(parcel, now) }
    }

    private func deadline() -> Instant? {
        guard isRunning else { return nil }
        guard ledger != nil else { return [joiner.nextDeadline, access?.nextDeadline].compactMap(\.self).min() }
        return [
            joiner.nextDeadline, ledger?.nextDeadline, detector.nextDeadline, paths.nextDeadline,
            sync.nextDeadline(isQuiet: broadcasts.isEmpty), relay.nextDeadline, acknowledgements.nextReminder,
            massStart.nextDeadline, broadcasts.nextDeadline(members: audience), exchange.nextDeadline,
            access?.nextDeadline, checkIns?.nextDeadline, outboxes.nextDeadline,
        ].lazy.compactMap { $0 }.min()
    }

    /// The process was suspended or starved of CPU time, so it could not hear peers that seem down. Everything that
    /// waits for an answer waits longer by that time.
    private mutating func stalled(for span: Duration, _ now: Instant) {
        counted[.oversleeps, default: 0] += 1
        route(.paused(span), now)
        detect(.paused(span), now)
        feed(.paused(span), now)
        sync.paused(now)
    }

    // MARK: Start and end

    private mutating func start(_ now: Instant) {
        guard !isRunning else { return }
        isRunning = true
        massStart.start(now)
        twins.start(now)
        joinDeadline = now + configuration.joinTimeout
        let isAlone = !configuration.hasSeeds && restored.isEmpty
        if isAlone || joiner.offer.agreed { settle(joiner.offer.settings, now) }
        carryOut(joiner.start(isAlone: isAlone, until: joinDeadline, now), now)
        if isAlone {
            sync.finish()
            detect(.synchronised, now)
            checkIns?.start(now)
        }
    }

    /// The network settings are known: creates the ledger.
    private mutating func settle(_ settings: NetworkSettings, _ now: Instant) {
        joiner.settled(settings)
        let known = restored
        restored = []
        var own = configuration.own
        own.tunnels = configuration.tunnels(settings)
        own.access = access?.shown
        if own.isMetered, own.pausesPaths { checkIns = CheckIns(contact: own.contact) }
        own.contact = contact
        ledger = LeaseLedger(
            identity: configuration.identity, pool: settings.pool, own: own,
            reserved: configuration.reserved, hint: configuration.hint, pinned: configuration.pinned,
            isObserver: configuration.isObserver, reclaimAfter: configuration.reclaimAfter,
            lifetimes: configuration.lifetimes)
        effects.append(.settled(settings))
        route(.own(own, overlay: settings.pool.network), now)
        if own.isBehindNAT { detect(.behindNAT, now) }
        if contact != nil {
            detect(.hasContact(true), now)
            checkIns?.start(now)
        }
        if !configuration.heldOutside.isEmpty { feed(.heldOutside(configuration.heldOutside), now) }
        for revocation in restoredRevocations where !isManaged || !revocation.revocation.isBan {
            feed(.revocation(revocation), now)
        }
        restoredRevocations = []
        let lastHeard = Dictionary(
            known.compactMap { member in member.lastHeard.map { (member.record.nodeID, $0) } }, uniquingKeysWith: max)
        feed(.restored(known.map(\.record), lastHeard: lastHeard, time: configuration.time), now)
        if let authority = access?.authority { feed(.authority(authority), now) }
        for member in known where ledger?.table[member.record.nodeID] != nil && member.record.nodeID != nodeID {
            route(.record(member.record.record, stored: configuration.storedPaths[member.record.nodeID]), now)
            detect(.remembered(member.record.record, incarnation: member.incarnation), now)
            showPath(to: member.record.nodeID, now)
        }
        let peersExpected = configuration.hasSeeds || !known.isEmpty
        feed(.start(peersExpected: peersExpected, joinTimeout: max(joinDeadline - now, .zero)), now)
    }

    /// The node has exchanged its whole table with a peer, or has none to exchange it with.
    private mutating func synchronised(_ now: Instant) {
        sync.finish()
        joiner.synchronised(now, using: &random)
        feed(.synchronised, now)
        detect(.synchronised, now)
        effects.append(.ownersChanged)
        if contact == nil { checkIns?.start(now) }
    }

    /// Tells some peers that this node stops, so that they do not take it for failed. Its lease stays.
    private mutating func leave(_ now: Instant) {
        for target in detector.randomLive(8) { send([farewell], to: target) }
        for target in meteredPartners { send([farewell], to: target, piggyback: false) }
        isRunning = false
    }

    private var farewell: GossipMessage {
        .liveness(LivenessUpdate(nodeID: nodeID, incarnation: incarnation, liveness: .left, accuser: nodeID))
    }

    /// Removes a node from all parts. Nothing else removes one.
    private mutating func remove(_ node: NodeID, _ now: Instant) {
        detector.remove(node)
        broadcasts.remove(node)
        sync.remove(node)
        joiner.remove(node)
        massStart.remove(node)
        acknowledgements.remove(node)
        outboxes.remove(node)
        if node == contact { checkIns?.callCandidates(now) }
        carryOut(paths.remove(node, at: now), now)
        carryOut(relay.remove(node))
        carryOut(exchange.remove(node), now)
    }

    // MARK: Effects of the parts

    /// Passes an input to the ledger and carries out its effects.
    private mutating func feed(_ input: LedgerInput, _ now: Instant) {
        guard let wanted = ledger?.handle(input, at: now) else { return }
        for effect in wanted {
            switch effect {
            case .commit(let commit): effects.append(.commit(commit))
            case .announce(let record):
                if let network = ledger?.pool.network { route(.own(record.record, overlay: network), now) }
                announce(record, now)
                post(.update(.record(nodeID)), from: nodeID, now)
                sync.noteChange(now)
                resolveTunnelAddress(now)
            case .acknowledge(let node, let version): send([.claimAcknowledged(version)], to: node)
            case .peerChanged(let node):
                access?.noteChange(now)
                effects.append(.peersChanged([node]))
                resolveTunnelAddress(with: node, now)
            case .peerGone(let node):
                remove(node, now)
                effects.append(.peersChanged([node]))
            case .askAbsence(let owner):
                for node in detector.live { send([.absenceQuestion(owner)], to: node, piggyback: false) }
            case .ownersChanged:
                access?.noteChange(now)
                effects.append(.ownersChanged)
            case .event(let event): effects.append(.event(.lease(event)))
            case .revoke(let revocation):
                broadcasts.add(.revocation(revocation.revocation), now)
                post(.update(.revocation(revocation.revocation)), from: nodeID, now)
                sync.noteChange(now)
            case .banned(let node):
                effects.append(.event(.banned(node)))
                if node == nodeID { stopAsBanned() } else { remove(node, now) }
            case .revocationsChanged: effects.append(.revocationsChanged)
            case .takeNewIdentity: effects.append(.takeNewIdentity)
            }
        }
    }

    /// Passes an input to the failure detector and carries out its effects.
    private mutating func detect(_ input: FailureDetector.Input, _ now: Instant) {
        for effect in detector.handle(input, at: now) { carryOut(effect, now) }
    }

    private mutating func carryOut(_ effect: FailureDetector.Effect, _ now: Instant) {
        switch effect {
        case .ping(let target, let sequence, let rumour):
            let ping = GossipMessage.ping(sequence: sequence, target: target, tableHash: tableHash)
            send([ping] + (rumour.map { [.liveness($0)] } ?? []), to: target)
            route(.pinged(target, sequence: sequence), now)
        case .askHelper(let helper, let sequence, let target, let endpoint):
            send([.indirectPing(sequence: sequence, target: target, endpoint: endpoint)], to: helper)
        case .inquire(let contact, let sequence, let subject):
            send([.inquiry(sequence: sequence, subject: subject)], to: contact)
        case .acknowledge(let sequence, let endpoint):
            send([.acknowledgement(sequence: sequence, tableHash: tableHash)], to: endpoint)
        case .acknowledgeNegatively(let sequence, let endpoint):
            send([.negativeAcknowledgement(sequence: sequence)], to: endpoint)
        case .inform(let rumour, let endpoint): send([.liveness(rumour)], to: endpoint)
        case .show(let entries, let endpoint): send([.view(entries)], to: endpoint, piggyback: false)
        case .contacted(let node):
            if node != contact { route(.contacted(node), now) }
            guard !isSynchronised, isWatched(node), let destination = paths.destination(of: node) else { break }
            sendJoinRequest(to: destination)
        case .spread(let node):
            broadcasts.add(.liveness(node), now)
            postLiveness(of: node, now)
        case .joined(let node, let liveness): joined(node, liveness, now)
        case .changed(let node, let former, let liveness, let wasAssumed):
            route(.liveness(node, isLive: liveness.isLive), now)
            // A node that was only assumed to be live and is now suspected stays live.
            if former.isLive != liveness.isLive || wasAssumed && liveness != .suspect {
                feed(.liveness(node, isLive: liveness.isLive), now)
                effects.append(.peersChanged([node]))
                resolveTunnelAddress(with: node, now)
            }
            if former != liveness { effects.append(.event(.liveness(node, liveness))) }
            if node == contact, liveness == .left { checkIns?.callCandidates(now) }
            if liveness.isLive, !former.isLive { outboxes.expectDifferences(with: node) }
            if liveness == .alive, former != .alive, node == access?.roster?.admin { keep(.adminReturned, now) }
        case .raised(let incarnation):
            runNonce = UInt32(truncatingIfNeeded: random.next())
            datagramCounter = 0
            if incarnation >= ledger?.reserved ?? .max { feed(.reserve(incarnation + 1), now) }
        }
    }

    /// Passes an input to the table of paths and carries out its effects.
    private mutating func route(_ input: PathTable.Input, _ now: Instant) {
        carryOut(paths.handle(input, at: now), now)
    }

    private mutating func carryOut(_ wanted: [PathTable.Effect], _ now: Instant) {
        for effect in wanted {
            switch effect {
            case .send(let message, let destination): send([GossipMessage(message)], to: destination, piggyback: false)
            case .ping(let target, let sequence, let destination):
                let ping = GossipMessage.ping(sequence: sequence, target: target, tableHash: tableHash)
                send([ping], to: destination, piggyback: false)
            case .ask(let member, let peer, let relayed, let number):
                carryOut([.send(.path(to: peer, relayed: relayed), number: number, to: member)])
            case .keepalive(let endpoint, let beacon): effects.append(.keepalive(to: endpoint, beacon))
            case .failed(let node):
                detect(.unanswered(node), now)
                checkIns?.reschedule(now)
            case .changed(let node):
                effects.append(.pathChanged(node))
                showPath(to: node, now)
            case .translated(let endpoint): translated(as: endpoint, now)
            }
        }
    }

    private mutating func showPath(to node: NodeID, _ now: Instant) {
        detect(.path(node, works: paths.works(node), isNear: paths.isNear(node)), now)
    }

    private mutating func carryOut(_ wanted: [TableSync.Effect], _ now: Instant) {
        for effect in wanted {
            switch effect {
            case .began(let peer): massStart.startedReading(from: peer)
            case .sendBuckets(let hashes, let peer):
                // Peers answer members only, and a joiner's record may still be under way.
                let own = isSynchronised ? nil : ownRecord
                sendForSync([own, .buckets(hashes)].compactMap(\.self), to: peer, now)
            case .request(let entries, let peer): sendForSync([.want(entries)], to: peer, now)
            case .push(let records, let peer): sendForSync(records.map { message($0) }, to: peer, now)
            case .pushRevocations(let revocations, let peer):
                sendForSync(revocations.map { .revocation($0) }, to: peer, now)
            case .synchronised: synchronised(now)
            }
        }
    }

    private mutating func carryOut(_ wanted: [Joiner.Effect], _ now: Instant) {
        for effect in wanted {
            switch effect {
            case .joinRequest(let endpoint): sendJoinRequest(to: Destination(endpoint))
            case .search: detect(.search, now)
            case .waiting: effects.append(.event(.clusterSilent))
            case .resolveSeeds: effects.append(.resolveSeeds)
            case .settle(let settings): settle(settings, now)
            case .synchronised: if !isSynchronised { synchronised(now) }
            }
        }
    }

    private mutating func carryOut(_ wanted: [CommandRelay.Effect]) {
        for effect in wanted {
            switch effect {
            case .send(let request, let number, let target):
                guard let instance = ledger?.table[target]?.version.runNonce else { continue }
                guard isManaged, case .command(let command, let dryRun) = request else {
                    send([.request(request, number: number, instance: instance)], to: target)
                    continue
                }
                var signed = SignedCommand(command: command, dryRun: dryRun, number: number, instance: instance)
                signed.signature = configuration.identity.sign(signed.signedBytes(for: target))
                send([.signedCommand(signed)], to: target)
            case .ended(let number, let reply): effects.append(.requestEnded(number, reply))
            }
        }
    }

    /// Passes an input to the exchange of documents and carries out its effects.
    private mutating func share(_ input: DocumentExchange.Input, _ now: Instant) {
        guard isRunning, let table = ledger?.table else { return }
        carryOut(exchange.handle(input, table, incarnation: incarnation, at: now), now)
    }

    private mutating func carryOut(_ wanted: [DocumentExchange.Effect], _ now: Instant) {
        for effect in wanted {
            switch effect {
            case .send(let messages, let peer): sendAll(messages.map { .document($0) }, to: peer)
            case .spread(let messages, let fanout):
                let bodies = Self.packed(messages.map { .document($0) })
                for peer in detector.randomLive(fanout) { send(bodies, to: peer) }
            case .changed(let kind): effects.append(.documentsChanged(kind))
            case .stored(let id, let source):
                if contact == nil || id.author == nodeID { post(.document(id), from: source ?? nodeID, now) }
            case .forged: counted[.recordsForged, default: 0] += 1
            }
        }
    }

    // MARK: Metered nodes and their contacts

    /// False if a metered uplink lies between the two nodes.
    private func isWatched(_ node: NodeID) -> Bool { members[node]?.isWatched != false }

    /// This node's contact, or the nodes whose contact it is.
    private var meteredPartners: [NodeID] { contact.map { [$0] } ?? detector.clients }

    /// Passes an update on across metered uplinks. A metered node passes on only its own.
    private mutating func post(_ item: Outboxes.Item, from source: NodeID, _ now: Instant) {
        guard contact == nil || source == nodeID else { return }
        let receivers = meteredPartners.filter { $0 != source }
        if !receivers.isEmpty { outboxes.add(item, for: receivers, now) }
    }

    /// A metered node must refute rumours about itself, and it is the first to miss a neighbour. It gets the liveness
    /// of all other members with the roll.
    private mutating func postLiveness(of node: NodeID, _ now: Instant) {
        guard contact != nil || members[node]?.contact == nodeID, let update = detector.update(of: node) else { return }
        let isOwnVerdict = update.liveness == .unreachable && update.accuser == nodeID
        if contact != nil {
            if node == nodeID || isOwnVerdict && isWatched(node) { post(.update(.liveness(node)), from: nodeID, now) }
        } else if update.liveness == .suspect || update.liveness == .unreachable && !isOwnVerdict {
            outboxes.add(.update(.liveness(node)), for: [node], now)
        }
    }

    private mutating func send(_ parcel: Outboxes.Parcel, _ now: Instant) {
        let messages = parcel.items.compactMap { item -> GossipMessage? in
            switch item {
            case .update(let update): message(of: update)
            case .document(let id): exchange.held[id].map { .document(.offer($0.stamp)) }
            }
        }
        guard let destination = paths.destination(of: parcel.receiver) else { return }
        let ping = GossipMessage.ping(sequence: parcel.sequence, target: parcel.receiver, tableHash: tableHash)
        sendAll(messages + [ping], to: destination)
        if isManaged, mayHaveOtherRoster(parcel.receiver) { doubted.append(destination.endpoint) }
        route(.pinged(parcel.receiver, sequence: parcel.sequence), now)
    }

    /// Otherwise the metered nodes would wait for a contact that has stopped.
    private mutating func stopAsBanned() {
        if let ban = message(of: TableEntry.revocation(Revocation(banning: nodeID))) {
            for client in detector.clients { send([ban], to: client, piggyback: false) }
        }
        isRunning = false
    }

    private mutating func checkIn(_ now: Instant) {
        let situation = checkInSituation
        let hasMissed = checkIns?.hasMissed == true
        for effect in checkIns?.advance(situation, now) ?? [] {
            switch effect {
            case .call(let node): call(node, mayHaveOtherRoster: hasMissed || node != contact, now)
            case .adopt(let contact): adopt(contact, now)
            case .cutOff:
                detect(.cutOff, now)
                if let contact { route(.contacted(contact), now) }
            case .askSeeds: if configuration.hasSeeds, !joiner.isSearching { effects.append(.resolveSeeds) }
            }
        }
    }

    private var checkInSituation: CheckIns.Situation {
        ledger.map { CheckIns.Situation(of: nodeID, $0.table, detector, paths) } ?? CheckIns.Situation()
    }

    private mutating func call(_ node: NodeID, mayHaveOtherRoster: Bool, _ now: Instant) {
        guard let destination = callDestination(of: node, now) else { return }
        let sequence = UInt32(truncatingIfNeeded: random.next())
        let digests = node == contact ? exchange.digests.map(GossipMessage.document) : []
        sendAll([.ping(sequence: sequence, target: node, tableHash: tableHash)] + digests, to: destination)
        if isManaged, mayHaveOtherRoster { doubted.append(destination.endpoint) }
        if node == contact { route(.pinged(node, sequence: sequence), now) }
    }

    /// A member that is called in place of the contact must not be reached through it.
    private func callDestination(of node: NodeID, _ now: Instant) -> Destination? {
        guard node != contact, checkIns?.isCalling(node, at: now) == true, let endpoint = paths.directEndpoint(of: node)
        else { return paths.destination(of: node) }
        return Destination(endpoint)
    }

    private mutating func sendForSync(_ messages: [GossipMessage], to peer: NodeID, _ now: Instant) {
        if let destination = callDestination(of: peer, now) { sendAll(messages, to: destination) }
    }

    private mutating func adopt(_ contact: NodeID?, _ now: Instant) {
        detect(.hasContact(contact != nil), now)
        feed(.contact(contact), now)
        effects.append(.event(.contact(contact)))
    }

    private mutating func answer(ping sequence: UInt32, of sender: NodeID, at source: Destination) {
        let acknowledgement = GossipMessage.acknowledgement(sequence: sequence, tableHash: tableHash)
        let isCaller = ledger?.table[sender]?.record.isMetered == true && source.forwarding == nil
        guard isCaller, let ledger, ledger.own.canBeContact, !paths.isNear(sender) else {
            return send([acknowledgement], to: source, piggyback: members[sender] != nil && isWatched(sender))
        }
        let roll = Roll(ledger.table, liveCount: liveCount) { $0 == sender ? .live : detector.state(of: $0) }
        sendAll([acknowledgement, .roll(roll)] + exchange.digests.map(GossipMessage.document), to: source)
    }

    private mutating func receive(_ roll: Roll, from sender: NodeID, _ now: Instant) {
        guard checkIns != nil, ledger?.table[sender]?.record.canBeContact == true else { return }
        let wasDown = !isLive(sender)
        let isAdopted = checkIns?.adopts(sender, roll, wasDown: wasDown, now) == true
        guard sender == contact else { return }
        let states = (ledger?.table).flatMap(roll.states)
        if isAdopted { adopt(sender, now) }
        if let states { detect(.roll(states), now) }
        let isComplete = states?.allSatisfy { $0.state != .unknown } ?? false
        checkIns?.answered(roll, isComplete: isComplete, members: detector.members.count, now)
    }

    /// A record may make a member a candidate, or end the contact's service.
    private mutating func reviewContact(_ record: NodeRecord, after former: NodeRecord?, _ now: Instant) {
        let isNewCandidate = contact == nil && record.canBeContact && former?.canBeContact != true
        if isNewCandidate || record.nodeID == contact && !record.canBeContact { checkIns?.callCandidates(now) }
    }

    // MARK: The roster

    /// Passes an input to the keeper of the roster and carries out its effects.
    private mutating func keep(_ input: AccessKeeper.Input, _ now: Instant) {
        let (formerKey, situation) = (access?.keys.first, accessSituation)
        for effect in access?.handle(input, situation, at: now) ?? [] {
            switch effect {
            case .send(let message, let endpoint): sendAtDoor(message, to: endpoint)
            case .save(let state): effects.append(.saveAccess(state))
            case .refused(let reason, let endpoint):
                effects.append(.refused(reason, by: endpoint))
                // The metered nodes have no other way to hear of their contact's removal.
                for client in detector.clients { send([farewell], to: client, piggyback: false) }
            case .report(let reports, let admin): sendAll(reports.map { .knockReport($0) }, to: admin)
            case .waiting(let machine): effects.append(.event(.waiting(machine)))
            case .move(nodeID, let subnet): feed(.command(.pin(subnet)), now)
            case .move(let node, let subnet):
                let request = PeerRequest.command(.pin(subnet), dryRun: false)
                carryOut(relay.send(request, number: random.next(), to: node, liveness: members[node]?.liveness, now))
            case .show: if let shown = access?.shown { feed(.access(shown), now) }
            case .spread(let toAll):
                let fanout = 4 + Int.bitWidth - liveCount.leadingZeroBitCount
                let nodes = toAll ? detector.live : detector.randomLive(fanout) + meteredPartners
                for node in nodes where mayHaveOtherRoster(node) {
                    if let path = paths.destination(of: node) { doubted.append(path.endpoint) }
                }
            case .applied(let former, let source):
                effects.append(.rosterChanged(former: former))
                if let authority = access?.authority { feed(.authority(authority), now) }
                if let source, access?.keys.first != formerKey { sendJoinRequest(to: Destination(source)) }
            }
        }
    }

    private var accessSituation: AccessKeeper.Situation? {
        ledger.map {
            AccessKeeper.Situation(
                table: $0.table, time: clusterTime,
                isSynchronised: isSynchronised || $0.table.count == 1 && access?.roster?.machines.count == 1,
                hasMajority: 2 * (aliveCount + 1) > $0.table.count)
        }
    }

    private func mayHaveOtherRoster(_ node: NodeID) -> Bool {
        members[node]?.liveness != .alive || isAssumed(node)
            || ledger?.table[node]?.record.access?.stamp != access?.signed?.stamp
    }

    /// Whether a message looks for a machine that may hold another key. The door uses every address that gossip tries.
    private func isDoubtful(_ message: GossipMessage?) -> Bool {
        switch message {
        case .joinRequest, .announcement: true
        case .ping(_, let target, _): mayHaveOtherRoster(target)
        case .pathProbe(let probe): mayHaveOtherRoster(probe.target)
        default: false
        }
    }

    private mutating func compareRosters(_ now: Instant) {
        guard !doubted.isEmpty else { return }
        var done: Set<Endpoint> = []
        for endpoint in doubted where done.insert(endpoint).inserted {
            if let opener = access?.opener(for: endpoint, at: now) { sendAtDoor(opener, to: endpoint) }
        }
        doubted = []
    }

    /// Gossip under the door key comes from a machine that has missed the start of the roster, or has an old token.
    private mutating func receiveAtDoor(_ datagram: Datagram, from source: Endpoint, _ now: Instant) {
        guard datagram.header.clusterID == configuration.identity.clusterID, datagram.header.sender != nodeID,
            doorReplays.admit(datagram.header, at: now)
        else { return }
        guard case .door(let message) = datagram.messages.first else { return doubted.append(source) }
        keep(.message(message, from: source), now)
    }

    private mutating func sendAtDoor(_ message: DoorMessage, to endpoint: Endpoint) {
        guard endpoint.port != 0 else { return }
        let plaintext = Datagram(header: nextHeader(), messages: [.door(message)]).encoded()
        countSent(plaintext)
        effects.append(.sendAtDoor(plaintext, to: endpoint))
    }

    // MARK: Datagrams in

    private mutating func receive(_ batch: [IncomingDatagram], _ now: Instant) {
        guard isRunning else { return }
        backlog.noteBatch(of: batch.count, at: now)
        var decoded: [(datagram: Datagram, incoming: IncomingDatagram)] = []
        var atDoor: [(datagram: Datagram, source: Endpoint)] = []
        for incoming in batch {
            guard let datagram = decode(incoming) else { continue }
            let isForDoor = if case .door = datagram.messages.first { true } else { isManaged }
            if incoming.isAtDoor, isForDoor {
                atDoor.append((datagram, incoming.source))
            } else {
                decoded.append((datagram, incoming))
            }
        }
        if batch.count > 1 { newestComing = Self.newestRecords(in: decoded.map(\.datagram)) }
        for (datagram, incoming) in decoded {
            guard isRunning else { break }
            receive(datagram, incoming, now)
        }
        newestComing = [:]
        // Last, because a new roster may retire the key that has opened the others.
        for (datagram, source) in atDoor where isRunning { receiveAtDoor(datagram, from: source, now) }
    }

    private mutating func decode(_ incoming: IncomingDatagram) -> Datagram? {
        counted[.datagramsReceived, default: 0] += 1
        do throws(DecodingFailure) {
            let datagram = try Datagram(decoding: incoming.bytes) { ledger?.table[$0] }
            counted[.messagesSkipped, default: 0] += UInt64(datagram.skipped)
            return datagram
        } catch .unknownFormat(let version)
            where incoming.bytes.first == version && version != DatagramHeader.protocolVersion
        {
            counted[.datagramsOtherVersion, default: 0] += 1
            effects.append(.event(.protocolVersion(version, incoming.source)))
        } catch {
            counted[.datagramsMalformed, default: 0] += 1
        }
        return nil
    }

    private static func newestRecords(in datagrams: [Datagram]) -> [NodeID: SignedRecord] {
        var newest: [NodeID: SignedRecord] = [:]
        for message in datagrams.lazy.flatMap(\.messages) {
            guard case .record(let record, _, _, _) = message else { continue }
            if newest[record.nodeID].map({ $0.version < record.version }) ?? true { newest[record.nodeID] = record }
        }
        return newest
    }

    private mutating func receive(_ datagram: Datagram, _ incoming: IncomingDatagram, _ now: Instant) {
        let header = datagram.header
        guard header.clusterID == configuration.identity.clusterID else {
            counted[.datagramsOtherCluster, default: 0] += 1
            return
        }
        guard header.sender != nodeID else { return receiveOwn(datagram, from: Destination(incoming.source), now) }
        guard case .forward(let forwarding) = datagram.messages.first else {
            return receive(datagram, from: Destination(incoming.source), now)
        }
        if forwarding.target == nodeID, members[forwarding.relay] != nil {
            let back = Destination(incoming.source, Forwarding(relay: forwarding.relay, target: header.sender))
            receive(Datagram(header: header, messages: Array(datagram.messages.dropFirst())), from: back, now)
        } else if isRelay(forwarding, from: header.sender), case .accepted = admission(of: header, now) {
            forward(incoming, from: header.sender, to: forwarding.target, now)
        }
    }

    /// A datagram from or to a metered node may pass further members besides the relay that it names.
    private func isRelay(_ forwarding: Forwarding, from sender: NodeID) -> Bool {
        forwarding.relay == nodeID || members[sender]?.contact != nil || members[forwarding.target]?.contact != nil
    }

    /// Passes a member's datagram on, with its header. So the target's replay window covers both paths.
    private mutating func forward(
        _ incoming: IncomingDatagram, from sender: NodeID, to target: NodeID, _ now: Instant
    ) {
        // On a later hop, the source is another member's.
        let contact = members[sender]?.contact ?? members[target]?.contact
        if contact == nil || members[sender]?.contact == nodeID {
            route(.heard(sender, from: Destination(incoming.source)), now)
        }
        guard let endpoint = paths.nextHop(to: target, for: sender, at: incoming.source) else { return }
        counted[.datagramsForwarded, default: 0] += 1
        emit(incoming.bytes, to: endpoint)
    }

    /// A datagram in this node's name is its own, a replay, or from a copy of its disk.
    private mutating func receiveOwn(_ datagram: Datagram, from source: Destination, _ now: Instant) {
        counted[.datagramsOwn, default: 0] += 1
        guard datagram.header.runNonce != runNonce, unknownPeers.admit(datagram.header, at: now) else { return }
        for effect in twins.receive(datagram.messages, isSeed: joiner.isSeed(source.endpoint), now, using: &random) {
            switch effect {
            case .answer(let message): send([message], to: source, piggyback: false)
            case .takeNewIdentity:
                effects.append(.takeNewIdentity)
                isRunning = false
            }
        }
    }

    private mutating func receive(_ datagram: Datagram, from source: Destination, _ now: Instant) {
        let header = datagram.header
        guard ledger?.table.isBanned(header.sender) != true else { return refuseBanned(header.sender, at: source, now) }
        if members[header.sender] == nil, !joiner.awaitsMember, Self.isRollCall(datagram.messages) { return }
        guard !isOutdated(header, at: source, now), admits(datagram, from: source, now) else { return }
        if members[header.sender] != nil, Self.isRollCall(datagram.messages) {
            return answerRollCall(datagram, at: source, now)
        }
        acknowledgeAgain(datagram, at: source)
        if joiner.awaitsMember { answerFormerPeer(datagram, at: source, now) }
        for message in datagram.messages where backlog.admit(message, at: now) {
            receive(message, from: header.sender, at: source, now)
        }
        // A message may have banned this node or the sender.
        guard isRunning, ledger?.table.isBanned(header.sender) != true else { return }
        guard members[header.sender] != nil else { return requestRecord(header, at: source, now) }
        if header.sender == contact, !isLive(header.sender) { checkIns?.callNow(now) }
        detect(.heard(header, from: source), now)
        route(.heard(header.sender, from: source), now)
        // Until now a peer had reported it live, but this node had not heard it.
        if ledger?.lastHeard(header.sender) != nil, ledger?.isLive(header.sender) == true {
            feed(.liveness(header.sender, isLive: true), now)
        }
        if header.clusterTime > clusterTime.seconds + 1 {
            feed(.time(ClusterTime(seconds: header.clusterTime)), now)
            clusterTime = ledger?.time(at: now) ?? clusterTime
        }
        if joiner.consumeWelcome(from: header.sender), let table = ledger?.table {
            carryOut(sync.start(with: header.sender, table, now), now)
        }
    }

    /// Tells a banned node that it is banned, at a limited rate. Its operator should learn of a mistake.
    private mutating func refuseBanned(_ sender: NodeID, at source: Destination, _ now: Instant) {
        counted[.datagramsBanned, default: 0] += 1
        guard let ban = ledger?.table.revocations[Revocation(banning: sender)], unknownPeers.mayAnswer(sender, at: now)
        else { return }
        send([.revocation(ban)], to: source, piggyback: false)
    }

    /// A sender that was away for longer than the cluster keeps revocations may still know revoked claims. Its messages
    /// are ignored. The answer tells it the cluster time, by which it drops those claims.
    private mutating func isOutdated(_ header: DatagramHeader, at source: Destination, _ now: Instant) -> Bool {
        let time = ClusterTime(seconds: header.clusterTime)
        guard time > .zero, clusterTime - time >= configuration.lifetimes.claim else { return false }
        if unknownPeers.mayAnswer(header.sender, at: now), let own = ownRecord {
            send([own], to: source, piggyback: false)
        }
        return true
    }

    /// Accepts each datagram once, and none of an earlier instance of its sender.
    private mutating func admits(_ datagram: Datagram, from source: Destination, _ now: Instant) -> Bool {
        let header = datagram.header
        var admission = admission(of: header, now)
        if case .incredible = admission {
            // Its latest record may not have arrived yet. If the datagram carries that, its signature proves it.
            for case .record(let record, let liveness, let incarnation, let lastHeard) in datagram.messages
            where record.nodeID == header.sender {
                merge(record, liveness, incarnation, lastHeard: lastHeard, from: header.sender, now)
            }
            admission = self.admission(of: header, now)
        }
        switch admission {
        case .accepted: return true
        case .incredible: requestRecord(header, at: source, now)
        case nil where unknownPeers.admit(header, at: now): return true
        case nil, .replayed: counted[.datagramsReplayed, default: 0] += 1
        case .outdated(let incarnation):
            counted[.datagramsReplayed, default: 0] += 1
            // The sender's own record proves to it that the incarnation is its own. It may have lost its database, and
            // believes only members.
            let record = ledger?.table[header.sender].map { message($0) }
            sendAll([ownRecord, record, .stale(incarnation: incarnation)].compactMap(\.self), to: source)
        }
        return false
    }

    private mutating func admission(of header: DatagramHeader, _ now: Instant) -> FailureDetector.Admission? {
        detector.admit(header, signed: signedSequence(of: header.sender), at: now)
    }

    /// Asks an unknown sender for its record. A sender that was forgotten gets the revocation, and answers with a new
    /// record.
    private mutating func requestRecord(_ header: DatagramHeader, at source: Destination, _ now: Instant) {
        guard let table = ledger?.table, unknownPeers.mayAnswer(header.sender, at: now) else { return }
        if let revocation = table.forgetting(header.sender) {
            return send([.revocation(revocation)], to: source, piggyback: false)
        }
        let unknown = RecordVersion(sequence: 0, runNonce: 0)
        send([.want([.record(header.sender, unknown)])], to: source, piggyback: false)
    }

    private mutating func receive(
        _ message: GossipMessage, from sender: NodeID, at source: Destination, _ now: Instant
    ) {
        switch message {
        case .joinRequest(let offer, _):
            agree(on: offer, from: sender, at: source, now)
            send(
                [.welcome(joiner.offer, tableHash: tableHash), ownRecord].compactMap(\.self), to: source,
                piggyback: false)
            return
        case .welcome(let offer, let theirHash): return welcomed(offer, theirHash, by: sender, at: source, now)
        case .announcement:
            // A node on this network looks for a cluster or offers one.
            if members[sender]?.liveness.isLive != true, unknownPeers.mayAnswer(sender, at: now) {
                sendJoinRequest(to: source)
            }
            return
        default: break
        }
        // Not bound to a constant: a copy here would make the ledger copy its table when that changes.
        guard ledger != nil else { return }
        if members[sender] == nil, message.isForMembers { return }
        switch message {
        case .ping(let sequence, let target, let theirHash):
            // If an address has changed hands, a ping may be meant for its former owner.
            guard target == nodeID else { return }
            compare(theirHash, with: sender, now)
            answer(ping: sequence, of: sender, at: source)
        case .acknowledgement(let sequence, let theirHash):
            compare(theirHash, with: sender, now)
            detect(.acknowledgement(sequence: sequence, by: sender), now)
            outboxes.acknowledged(sequence, by: sender)
            route(.acknowledged(sequence: sequence, by: sender, from: source), now)
        case .indirectPing(let sequence, let target, _):
            detect(.indirectPing(sequence: sequence, target: target, origin: source), now)
        case .negativeAcknowledgement(let sequence): detect(.negativeAcknowledgement(sequence: sequence), now)
        case .inquiry(let sequence, let subject):
            detect(.inquiry(sequence: sequence, subject: subject, origin: source), now)
        case .roll(let roll): receive(roll, from: sender, now)
        case .liveness(let update): hear([update], now)
        case .record(let record, let liveness, let incarnation, let lastHeard):
            merge(record, liveness, incarnation, lastHeard: lastHeard, from: sender, now)
        case .revocation(let revocation): merge(revocation, from: sender, now)
        case .buckets(let hashes):
            massStart.addReader(sender, now)
            guard let table = ledger?.table else { break }
            let summaries = TableSync.summaries(for: hashes, table, using: &random)
            sendAll(summaries, to: source, limit: 2 * TableSync.maxSummaries)
        case .summary(let bucket, let last, let entries):
            guard let table = ledger?.table else { break }
            carryOut(sync.receive(summaryOf: Int(bucket), isLast: last, entries, from: sender, table, now), now)
        case .summarised(let differing):
            let state = massStartState(now)
            carryOut(sync.receive(summariesEnd: Int(differing), from: sender, state, now, using: &random), now)
        case .want(let entries):
            let wanted = TableSync.answer(entries, isMember: members[sender] != nil, nodeID: nodeID)
            sendAll(wanted.compactMap { self.message(of: $0) }, to: source)
        case .claimAcknowledged(let version):
            if members[sender] != nil {
                feed(.acknowledged(by: sender, version), now)
            } else {
                acknowledgements.addEarly(version, from: sender)
            }
        case .view(let updates): hear(updates, now)
        case .stale(let incarnation):
            if let signed = signedSequence(of: nodeID) {
                detect(.higherIncarnationSeen(incarnation, signed: signed), now)
            }
        case .absenceQuestion(let owner):
            guard let ledger, ledger.knowsWhoIsAbsent(at: now) else { break }
            send([.absenceReport(ledger.absence(of: owner, at: now))], to: source, piggyback: false)
        case .absenceReport(let report): feed(.absence(report, by: sender), now)
        case .keyRing(let bytes): if members[sender] != nil { effects.append(.keyRing(bytes, from: sender)) }
        case .pathProbe, .pathProof, .pathChallenge, .pathResponse:
            guard let message = message.pathMessage else { break }
            route(.message(message, by: sender, from: source, isSeed: joiner.isSeed(source.endpoint)), now)
        case .answer(.path(let endpoint), let number): route(.answered(endpoint, number: number, by: sender), now)
        case .request(.command, _, _) where isManaged: break
        case .signedCommand(let signed):
            let bytes = signed.signedBytes(for: nodeID)
            guard access?.isFromAdmin(bytes, signature: signed.signature, sender: sender) == true else { break }
            let request = PeerRequest.command(signed.command, dryRun: signed.dryRun)
            receive(request, number: signed.number, instance: signed.instance, from: sender, now)
        case .knockReport(let report): keep(.report(report, by: sender), now)
        case .request(let request, let number, let instance):
            receive(request, number: number, instance: instance, from: sender, now)
        case .answer(let answer, let number): carryOut(relay.receive(answer, number: number, from: sender))
        case .document(let message):
            if case .digest = message, !isWatched(sender) {
                let isPartner = sender == contact || members[sender]?.contact == nodeID
                guard isPartner, outboxes.admitDigest(of: sender, now) else { break }
            }
            share(.message(message, from: sender), now)
        case .joinRequest, .welcome, .announcement, .forward, .twinChallenge, .twinProof, .door: break
        }
    }

    /// A member sees this node's datagrams come from another address than that in its record.
    private mutating func translated(as endpoint: Endpoint, _ now: Instant) {
        guard ledger?.own.isBehindNAT == false else { return }
        feed(.behindNAT, now)
        detect(.behindNAT, now)
        effects.append(.translated(endpoint))
    }

    /// A member asks this node to do something.
    private mutating func receive(
        _ request: PeerRequest, number: UInt64, instance: UInt64, from sender: NodeID, _ now: Instant
    ) {
        guard instance == configuration.identity.runNonce, let ledger else { return }
        switch request {
        case .command(let command, let dryRun):
            let (outcome, isDue) = relay.receive(
                number: number, from: sender, dryRun: dryRun, outcome: ledger.outcome(of: command))
            if isDue {
                effects.append(.event(.commanded(command, by: sender)))
                feed(.command(command), now)
            }
            send([.answer(.outcome(outcome), number: number)], to: sender)
        case .countContainers, .reportPathEnd, .avoidPath, .reportStatus:
            effects.append(.requested(request, number: number, by: sender))
        case .path(let node, _):
            guard ledger.table[node] != nil, node != nodeID, node != sender else { return }
            effects.append(.requested(request, number: number, by: sender))
        case .sendPacket(let address):
            // Only to an address in the sender's own subnet, so that no member can make this node send to others.
            guard ledger.table.standingClaim(of: sender)?.claim.subnet.contains(address) == true else { return }
            effects.append(.requested(request, number: number, by: sender))
        }
    }

    // MARK: Joining

    /// The multicast with which this node looks for members that it misses. It tells them its present addresses. Nodes
    /// that do not know this one ignore it, so two clusters with one key stay apart.
    package var rollCall: [GossipMessage] { ownRecord.map { [.announcement, $0] } ?? [] }

    private static func isRollCall(_ messages: [GossipMessage]) -> Bool {
        messages.count > 1 && messages[0] == .announcement
    }

    /// Takes the sender's addresses, and tries them. The multicast is no sign of life: it also passes between subnets
    /// of one switch that have no route to each other.
    private mutating func answerRollCall(_ datagram: Datagram, at source: Destination, _ now: Instant) {
        let sender = datagram.header.sender
        for case .record(let record, let liveness, _, _) in datagram.messages where record.nodeID == sender {
            merge(record, liveness, 0, lastHeard: 0, from: sender, now)
        }
        receive(.announcement, from: sender, at: source, now)
        route(.heard(sender, from: source), now)
    }

    /// A node that lost its database asks a peer that remembers it for the settings. The peer takes the request for a
    /// replay until it carries a higher incarnation.
    private mutating func answerFormerPeer(_ datagram: Datagram, at source: Destination, _ now: Instant) {
        var signed: UInt64?
        for message in datagram.messages {
            switch message {
            case .ping(_, nodeID, _):
                if unknownPeers.mayAnswer(datagram.header.sender, at: now) { sendJoinRequest(to: source) }
            case .record(let record, _, _, _) where record.nodeID == nodeID && configuration.verifyRecord(record):
                signed = record.version.sequence
            case .stale(let seen):
                guard let signed, case let former = incarnation else { break }
                detect(.higherIncarnationSeen(seen, signed: signed), now)
                if incarnation > former { sendJoinRequest(to: source) }
            default: break
            }
        }
    }

    private mutating func sendJoinRequest(to destination: Destination) {
        let request = GossipMessage.joinRequest(joiner.offer, tableHash: tableHash)
        send([request, ownRecord].compactMap(\.self), to: destination, piggyback: false)
    }

    private mutating func welcomed(
        _ theirs: SettingsOffer, _ theirHash: UInt64, by sender: NodeID, at source: Destination, _ now: Instant
    ) {
        let wasSettled = ledger != nil
        guard agree(on: theirs, from: sender, at: source, now), ledger != nil else { return }
        let isKnown = wasSettled && members[sender] != nil
        joiner.welcomed(by: sender, at: source.endpoint, isKnown: isKnown, now)
        if isKnown {
            compare(theirHash, with: sender, now)
        } else if !wasSettled {
            // Only now does this node have a record to send.
            sendJoinRequest(to: source)
        }
    }

    /// - Returns: whether both nodes now use the same settings.
    @discardableResult
    private mutating func agree(
        on theirs: SettingsOffer, from sender: NodeID, at source: Destination, _ now: Instant
    ) -> Bool {
        switch joiner.agree(on: theirs, from: sender, nodeID: nodeID) {
        case .same(let isNew):
            if ledger == nil {
                settle(joiner.offer.settings, now)
            } else if isNew {
                effects.append(.settled(joiner.offer.settings))
            }
            return true
        case .follow(let settings):
            // However late the member answers, the node reads its table before it claims a subnet.
            if joiner.awaitsMember { joinDeadline = now + configuration.joinTimeout }
            settle(settings, now)
            return true
        case .lead: return false
        case .foreign:
            effects.append(.event(.foreignSettings(source.endpoint)))
            return false
        case .contradicts(let differences):
            effects.append(.contradicted(differences))
            isRunning = false
            return false
        }
    }

    private func massStartState(_ now: Instant) -> TableSync.MassStartState {
        TableSync.MassStartState(
            isMassStart: massStart.isUnderWay(now), expectsMore: massStart.expectsMore(now, members: liveCount),
            end: massStart.end(members: liveCount))
    }

    private mutating func compare(_ theirHash: UInt64, with peer: NodeID, _ now: Instant) {
        guard let table = ledger?.table, let member = members[peer] else { return }
        // Across a metered uplink, only the metered node begins an exchange, and only when it has called.
        guard member.isWatched || !isSynchronised || checkIns?.isCalling(peer, at: now) == true else { return }
        carryOut(sync.compare(theirHash, with: peer, member, table, massStartState(now), now), now)
    }

    /// In a mass start, tells the nodes that have read this node's table which nodes have joined since.
    private mutating func introduceNewcomers(_ now: Instant) {
        guard let introduction = massStart.nextIntroduction(now) else { return }
        if massStart.hasJustStarted(now) { for node in introduction.newcomers { broadcasts.drop(.record(node)) } }
        let bodies = Self.packed(introduction.newcomers.compactMap { message(of: .record($0)) })
        for reader in introduction.readers { send(bodies, to: reader) }
        guard let source = introduction.source else { return }
        sendAll(introduction.forSource.compactMap { message(of: .record($0)) }, to: source)
    }

    // MARK: Records and revocations

    /// Merges a record and the sender's view of its owner. The signature is verified only if the record is new.
    private mutating func merge(
        _ record: SignedRecord, _ liveness: Liveness, _ incarnation: UInt64, lastHeard: UInt32, from sender: NodeID,
        _ now: Instant
    ) {
        let node = record.nodeID
        let isRead = sync.arrived(.record(node, record.version), now)
        let known = ledger?.table[node]?.version
        guard ledger?.table.isBanned(node) != true else { return }
        if known.map({ $0 < record.version }) ?? true {
            let heard = lastHeard > 0 ? ClusterTime(seconds: lastHeard) : nil
            let isWanted = ledger?.accepts(record, lastHeard: node == sender ? nil : heard, at: now) ?? false
            guard isWanted, makeRoom(for: node, from: sender, now) else { return }
            guard let record = newestGenuine(record) else { return counted[.recordsForged, default: 0] += 1 }
            if node != nodeID {
                sync.noteChange(now)
                if known == nil { massStart.arrived(record.record, from: sender, now) }
                if massStart.spreadsWithoutThisNode(node, isNew: known == nil, members: liveCount, now) {
                    sync.expectMissedUpdates()
                } else if !isRead {
                    broadcasts.add(.record(node), now)
                }
                route(.record(record.record), now)
                detect(.record(record.record, liveness, incarnation: incarnation), now)
                if known == nil { showPath(to: node, now) }
                reviewContact(record.record, after: ledger?.table[node]?.record, now)
                post(.update(.record(node)), from: sender, now)
            }
            feed(.record(record, lastHeard: incarnation == 0 || !liveness.isLive ? heard : nil), now)
        } else if known == record.version {
            broadcasts.heardAgain(.record(node), members: audience)
        }
        if incarnation > 0 {
            hear([LivenessUpdate(nodeID: node, incarnation: incarnation, liveness: liveness, accuser: sender)], now)
        }
    }

    /// Verifies the record, or a newer one of the same node that has arrived with it. Nil if the signature is wrong.
    private mutating func newestGenuine(_ record: SignedRecord) -> SignedRecord? {
        if let newer = newestComing.removeValue(forKey: record.nodeID), newer.version > record.version,
            ledger?.table.authority?.admits(newer.record) != false, configuration.verifyRecord(newer)
        {
            return newer
        }
        return configuration.verifyRecord(record) ? record : nil
    }

    private mutating func merge(_ revocation: SignedRevocation, from sender: NodeID, _ now: Instant) {
        let isRead = sync.arrived(.revocation(revocation.revocation), now)
        guard ledger?.accepts(revocation, at: now) == true else { return }
        guard configuration.verifyRevocation(revocation) else { return counted[.recordsForged, default: 0] += 1 }
        sync.noteChange(now)
        if !isRead { broadcasts.add(.revocation(revocation.revocation), now) }
        post(.update(.revocation(revocation.revocation)), from: sender, now)
        feed(.revocation(revocation), now)
    }

    private var maxMembers: Int {
        configuration.maxMembers ?? max(4_096, 2 * (ledger?.pool.count ?? 0))
    }

    private mutating func makeRoom(for node: NodeID, from sender: NodeID, _ now: Instant) -> Bool {
        switch detector.room(for: node, isFirstHand: node == sender, limit: maxMembers, at: now) {
        case .free: return true
        case .afterEvicting(let evicted):
            feed(.evicted(evicted), now)
            return true
        case .none(let shouldReport):
            if shouldReport { effects.append(.event(.membersFull(node))) }
            return false
        }
    }

    // MARK: Liveness

    private func signedSequence(of node: NodeID) -> UInt64? {
        node == nodeID ? ledger?.own.version.sequence : ledger?.table[node]?.version.sequence
    }

    private mutating func hear(_ updates: [LivenessUpdate], _ now: Instant) {
        detect(.rumours(updates.map { .init(update: $0, signed: signedSequence(of: $0.nodeID)) }), now)
    }

    /// A node has become a member.
    private mutating func joined(_ node: NodeID, _ liveness: Liveness, _ now: Instant) {
        guard liveness.isLive else { return }
        route(.liveness(node, isLive: true), now)
        feed(.liveness(node, isLive: true), now)
        effects.append(.event(.liveness(node, .alive)))
        resolveTunnelAddress(with: node, now)
        if let version = acknowledgements.removeEarly(from: node) { feed(.acknowledged(by: node, version), now) }
    }

    // MARK: This node's claim

    /// Broadcasts the record. A joiner sends its first one with its join request. In a mass start, each node sends its
    /// record to all others itself.
    private mutating func announce(_ record: SignedRecord, _ now: Instant) {
        if joiner.isSearching, record.claim == nil { return }
        guard massStart.isUnderWay(now), liveCount <= LeaseLedger.maxAcknowledgers else {
            return broadcasts.add(.record(record.nodeID), now)
        }
        for node in detector.live where isWatched(node) { send([message(record)], to: node, piggyback: false) }
    }

    private mutating func resendUnacknowledgedClaim(_ now: Instant) {
        let slack = Duration.milliseconds(5) * (massStart.isUnderWay(now) ? liveCount : 0)
        let isWaiting = ledger?.waitsForAcknowledgements == true
        guard acknowledgements.isReminderDue(isWaiting: isWaiting, slack: slack, now), let ledger, let own = ownRecord
        else { return }
        for node in ledger.unacknowledgedPeers.sorted() { send([own], to: node, piggyback: false) }
    }

    /// A datagram that contains only the sender's known record repeats a claim, because our acknowledgement was lost.
    private mutating func acknowledgeAgain(_ datagram: Datagram, at source: Destination) {
        guard datagram.messages.count == 1, case .record(let record, _, _, _) = datagram.messages[0],
            record.nodeID == datagram.header.sender, ledger?.table[record.nodeID]?.version == record.version,
            ledger?.agrees(to: record) == true
        else { return }
        send([.claimAcknowledged(record.version)], to: source, piggyback: false)
    }

    // MARK: Two machines with one VTEP MAC address

    /// This node's record has changed, so another node may now have the same address.
    private mutating func resolveTunnelAddress(_ now: Instant) {
        let sharing = members.all.keys.filter { ledger?.yieldsTunnelAddress(to: $0) == true }
        for peer in sharing.sorted() { resolveTunnelAddress(with: peer, now) }
    }

    /// If a live peer has the same address, and it is for this node to change, this node takes a new one.
    private mutating func resolveTunnelAddress(with peer: NodeID, _ now: Instant) {
        guard detector.isHeardLive(peer), ledger?.yieldsTunnelAddress(to: peer) == true, var own = ledger?.own,
            let address = own.backend.vtepMAC
        else { return }
        let fresh = MACAddress(locallyAdministered: random.next())
        effects.append(.event(.tunnelAddressYielded(address, to: peer, now: fresh)))
        own.backend.vtepMAC = fresh
        feed(.located(endpoint: own.endpoint, publicIP: own.publicIP, backend: own.backend), now)
    }

    // MARK: Datagrams out

    /// Sends new updates to a few members at once, or in batches during a flood. Repeats the others in rounds until
    /// each was sent often enough.
    private mutating func broadcast(_ now: Instant) {
        if broadcasts.isFlooded(now) { sync.expectMissedUpdates() }
        if let new = broadcasts.nextNew(now, members: audience, using: &random) {
            let bodies = Self.packed(new.updates.compactMap { message(of: $0) }).prefix(4)
            for target in detector.randomLive(new.fanout) {
                send(bodies, to: target)
                for update in new.updates { broadcasts.countSent(update, members: audience) }
            }
        }
        if broadcasts.isRoundDue(now) {
            let targets = audience > 0 ? detector.randomLive(configuration.timing.fanout - 1) : []
            for target in targets {
                let updates = broadcasts.nextForRound(members: audience)
                sendAll(updates.compactMap { message(of: $0) }, to: target, limit: 4)
            }
            broadcasts.planRound(now, members: audience, using: &random)
        }
        guard broadcasts.isEmpty, let table = ledger?.table,
            sync.isCheckDue(massStartState(now), now, using: &random), let peer = detector.randomLive(1).first
        else { return }
        carryOut(sync.start(with: peer, isCheck: true, table, now), now)
    }

    /// Sends messages that fit one datagram, and fills the remaining space with updates.
    private mutating func send(_ messages: [GossipMessage], to destination: Destination, piggyback: Bool = true) {
        if isManaged, isDoubtful(messages.first) { doubted.append(destination.endpoint) }
        var body = ByteWriter(reserving: 256)
        for message in messages { message.append(to: &body) }
        if piggyback { addUpdates(to: &body) }
        sendDatagram(body, to: destination)
    }

    private mutating func send(_ messages: [GossipMessage], to member: NodeID, piggyback: Bool = true) {
        guard let destination = paths.destination(of: member) else { return }
        send(messages, to: destination, piggyback: piggyback && isWatched(member))
    }

    private mutating func addUpdates(to body: inout ByteWriter) {
        for digest in exchange.digests where DatagramHeader.messageCapacity - body.count > 64 {
            GossipMessage.document(digest).append(to: &body)
        }
        for update in broadcasts.forFreeSpace() {
            let length = body.count
            guard DatagramHeader.messageCapacity - length > 64 else { return }
            guard let message = message(of: update) else { continue }
            message.append(to: &body)
            if body.count <= DatagramHeader.messageCapacity {
                broadcasts.countSent(update, members: audience)
            } else {
                body.truncate(to: length)
            }
        }
    }

    /// Sends any number of messages in as many datagrams as they need, at most `limit`.
    private mutating func sendAll(_ messages: [GossipMessage], to destination: Destination, limit: Int = .max) {
        for body in Self.packed(messages).prefix(limit) { sendDatagram(body, to: destination) }
    }

    private mutating func sendAll(_ messages: [GossipMessage], to member: NodeID, limit: Int = .max) {
        send(Self.packed(messages).prefix(limit), to: member)
    }

    private mutating func send(_ bodies: some Sequence<ByteWriter>, to member: NodeID) {
        guard let destination = paths.destination(of: member) else { return }
        for body in bodies { sendDatagram(body, to: destination) }
    }

    private static func packed(_ messages: [GossipMessage]) -> [ByteWriter] {
        var full: [ByteWriter] = []
        var body = ByteWriter(reserving: 512)
        for message in messages {
            let length = body.count
            message.append(to: &body)
            guard body.count > DatagramHeader.messageCapacity else { continue }
            var next = ByteWriter(reserving: DatagramHeader.messageCapacity)
            next.raw(body.bytes[length...])
            body.truncate(to: length)
            // Drops a message that fits no datagram.
            guard next.count <= DatagramHeader.messageCapacity else { continue }
            full.append(body)
            body = next
        }
        return body.count > 0 ? full + [body] : full
    }

    private mutating func sendDatagram(_ body: ByteWriter, to destination: Destination) {
        // A node of a later release may have no address that this release understands.
        guard destination.endpoint.port != 0 else { return }
        var writer = ByteWriter(reserving: DatagramHeader.length + body.count)
        nextHeader().write(to: &writer)
        if let forwarding = destination.forwarding { GossipMessage.forward(forwarding).append(to: &writer) }
        writer.raw(body.bytes)
        emit(writer.bytes, to: destination.endpoint)
    }

    private mutating func nextHeader() -> DatagramHeader {
        datagramCounter += 1
        return DatagramHeader(
            clusterID: configuration.identity.clusterID, sender: nodeID, incarnation: incarnation, runNonce: runNonce,
            counter: datagramCounter, clusterTime: clusterTime.seconds)
    }

    private mutating func emit(_ plaintext: [UInt8], to endpoint: Endpoint) {
        guard access?.isOutside != true else { return }
        countSent(plaintext)
        effects.append(.send(plaintext, to: endpoint))
    }

    private mutating func countSent(_ plaintext: [UInt8]) {
        counted[.datagramsSent, default: 0] += 1
        counted[.bytesSent, default: 0] += UInt64(plaintext.count + DatagramHeader.sealingOverhead)
    }

    private var tableHash: UInt64 { ledger?.table.hash.whole ?? 0 }

    private var ownRecord: GossipMessage? { ledger?.table[nodeID].map { message($0) } }

    /// The message that carries the present state of an update.
    private func message(of update: Broadcasts.Update) -> GossipMessage? {
        switch update {
        case .record(let node): ledger?.table[node].map { message($0) }
        case .liveness(let node): detector.update(of: node).map { .liveness($0) }
        case .revocation(let revocation): ledger?.table.revocations[revocation].map { .revocation($0) }
        }
    }

    private func message(of entry: TableEntry) -> GossipMessage? {
        switch entry {
        case .record(let node, _): ledger?.table[node].map { message($0) }
        case .revocation(let revocation): ledger?.table.revocations[revocation].map { .revocation($0) }
        }
    }

    private func message(_ record: SignedRecord) -> GossipMessage {
        if record.nodeID == nodeID { return .record(record, liveness: .alive, incarnation: incarnation) }
        // For a peer that is down, the message says when it was last heard.
        let lastHeard = ledger?.lastHeard(record.nodeID)?.seconds ?? 0
        guard let member = members[record.nodeID] else {
            return .record(record, liveness: .unreachable, incarnation: 0, lastHeard: lastHeard)
        }
        return .record(
            record, liveness: member.isAssumed ? .alive : member.liveness,
            incarnation: member.isAssumed ? 0 : member.incarnation, lastHeard: lastHeard)
    }

    // MARK: For simulations

    /// Joins a cluster that has been running for a long time: all peers are alive, and all have each other's records.
    /// For simulations, and only for a node that has started alone and published the record that the cluster has of it.
    package mutating func join(_ cluster: SettledCluster, at now: Instant) {
        detector.join(cluster.members, order: cluster.order, at: now)
        paths.join(cluster.paths)
        ledger?.join(cluster.table, live: cluster.live)
        joiner.finish()
        sync.finish()
        broadcasts.removeAll()
        effects = []
        nextDeadline = deadline()
    }
}

/// What all nodes of a simulated cluster have in common after a long time. It is in memory once.
package struct SettledCluster: Sendable {
    fileprivate var table = RecordTable()
    fileprivate var members = OverlayDictionary<NodeID, Member>()
    fileprivate var live = OverlayDictionary<NodeID, Void>()
    fileprivate var paths = OverlayDictionary<NodeID, PathTableRow>()
    fileprivate let order: [NodeID]

    /// - Parameter nodes: all nodes, each with the record that it has published.
    package init(_ nodes: [StoredMember], at now: Instant, seed: UInt64) {
        for node in nodes {
            let nodeID = node.record.nodeID
            _ = table.merge(node.record)
            members[nodeID] = Member(
                endpoint: node.record.record.endpoint, liveness: .alive, incarnation: node.incarnation, since: now)
            live[nodeID] = ()
            paths[nodeID] = PathTableRow(node.record.record, isLive: true)
        }
        table.shareRecords()
        members.rebase()
        live.rebase()
        paths.rebase()
        var random = SplitMix64(seed: seed)
        order = nodes.map(\.record.nodeID).shuffled(using: &random)
    }
}
