internal import Access
internal import Addressing
internal import LeaseLedger
internal import Paths

/// The state behind a `Gossip`. It passes each input, message and effect to the parts concerned, in a fixed order. The
/// parts own the state and the rules:
///
/// - `Inbox` decodes datagrams and decides which to accept, `RecordVerifier` decides which records are merged, and
///   `DatagramWriter` encodes outgoing datagrams.
/// - `FailureDetector` knows the members, `PathTable` finds paths to them, and `Joiner` finds the cluster.
/// - `LeaseLedger` decides who owns which subnet, `Broadcasts` spreads updates, and `TableSync` compares whole tables.
/// - `BanReceipts` finds out which members hold a ban.
/// - `CommandRelay` sends requests to single peers, and `DocumentExchange` spreads signed documents.
/// - `AccessTracker` holds a managed cluster's roster, and `RosterOffers` decides which machines are offered it.
/// - `MeteredLinks` connects a metered node with its contact, and `UplinkBudget` limits the requests that cross its uplink.
///
/// It holds hundreds of references, so the compiler must not copy it implicitly. No property has a default, so that
/// `init(copying:)` cannot miss any.
struct GossipParts: ~Copyable, Sendable {
    private let configuration: GossipConfiguration
    private(set) var ledger: LeaseLedger?
    private(set) var detector: FailureDetector
    private var broadcasts: Broadcasts
    private var sync: TableSync
    private(set) var joiner: Joiner
    private var massStart: MassStart
    private var acknowledgements: Acknowledgements
    private var relay: CommandRelay
    private var inbox: Inbox
    private var verifier: RecordVerifier
    private var writer: DatagramWriter
    private(set) var paths: PathTable
    private var twins: Twins
    private(set) var exchange: DocumentExchange
    private var metered: MeteredLinks
    private(set) var budget: UplinkBudget
    private(set) var access: AccessTracker?
    private var rosterOffers: RosterOffers
    private(set) var banReceipts: BanReceipts

    private var isRunning: Bool
    private var restored: [StoredMember]
    private var restoredRevocations: [SignedRevocation]
    private var random: SplitMix64
    private var counted: [GossipCounter: UInt64]

    /// The cluster time of the input that is being handled.
    private var clusterTime: ClusterTime
    /// The effects of the input that is being handled.
    private var effects: [GossipEffect]
    private(set) var nextDeadline: Instant?

    /// A deadline that is missed by this much means that the process was suspended or starved, not just busy.
    private static let maxStall = Duration.milliseconds(200)

    init(configuration: GossipConfiguration, restored: [StoredMember], revocations: [SignedRevocation]) {
        var random = SplitMix64(seed: configuration.randomSeed)
        self.configuration = configuration
        // Start at 1 or above: in a record's message, incarnation 0 means that the sender does not know it.
        detector = FailureDetector(
            nodeID: configuration.identity.nodeID, incarnation: max(1, configuration.own.version.sequence),
            timing: configuration.timing, seed: random.next())
        broadcasts = Broadcasts(timing: configuration.timing)
        sync = TableSync(timing: configuration.timing)
        joiner = Joiner(configuration)
        massStart = MassStart()
        acknowledgements = Acknowledgements()
        relay = CommandRelay()
        inbox = Inbox(configuration)
        verifier = RecordVerifier(configuration)
        writer = DatagramWriter(configuration.identity)
        paths = PathTable(
            identity: configuration.identity, verify: configuration.verify, seed: Mixing.mix(~configuration.randomSeed),
            movedPorts: configuration.movedPorts)
        twins = Twins(configuration)
        exchange = DocumentExchange(configuration)
        metered = MeteredLinks(nodeID: configuration.identity.nodeID)
        budget = UplinkBudget(nodeID: configuration.identity.nodeID)
        access = configuration.access
        rosterOffers = RosterOffers()
        banReceipts = BanReceipts()
        isRunning = false
        self.restored = restored
        restoredRevocations = revocations
        self.random = random
        counted = [:]
        clusterTime = .zero
        effects = []
    }

    init(copying other: borrowing GossipParts) {
        configuration = other.configuration
        ledger = other.ledger
        detector = other.detector
        broadcasts = other.broadcasts
        sync = other.sync
        joiner = other.joiner
        massStart = other.massStart
        acknowledgements = other.acknowledgements
        relay = other.relay
        inbox = other.inbox
        verifier = other.verifier
        writer = other.writer
        paths = other.paths
        twins = other.twins
        exchange = other.exchange
        metered = other.metered
        budget = other.budget
        access = other.access
        rosterOffers = other.rosterOffers
        banReceipts = other.banReceipts
        isRunning = other.isRunning
        restored = other.restored
        restoredRevocations = other.restoredRevocations
        random = other.random
        counted = other.counted
        clusterTime = other.clusterTime
        effects = other.effects
        nextDeadline = other.nextDeadline
    }

    var nodeID: NodeID { configuration.identity.nodeID }
    var isManaged: Bool { access?.isManaged == true }
    var isSynchronised: Bool { sync.isSynchronised }
    var liveCount: Int { ledger?.live.count ?? 0 }
    var contact: NodeID? { metered.contact }
    var checkInSituation: CheckIns.Situation? {
        guard let table = ledger?.table else { return nil }
        return CheckIns.Situation(of: nodeID, table, detector, paths.peers, joiner)
    }
    var counters: [GossipCounter: UInt64] {
        let parts = [detector.counters, sync.counters, inbox.counters, verifier.counters, writer.counters]
        return parts.reduce(counted) { $0.merging($1, uniquingKeysWith: +) }
    }
    private var members: OverlayDictionary<NodeID, Member> { detector.members }
    private var incarnation: UInt64 { detector.incarnation }
    /// The number of live members that get broadcasts.
    private var audience: Int { max(0, liveCount - detector.unwatchedCount) }
    /// Whether this node exchanges probes and broadcasts with the peer. False if a metered uplink lies between them.
    private func isWatched(_ node: NodeID) -> Bool { members[node]?.isWatched != false }
    private func roundTrip(to node: NodeID) -> RoundTrip { paths.peers.roundTrip(to: node) }

    // MARK: Inputs

    mutating func handle(_ input: GossipInput, at now: Instant) -> [GossipEffect] {
        let delay = nextDeadline.map { now - $0 } ?? .zero
        if delay >= WorkBudget.tolerance { feedPaths(.delayed(delay), now) }
        if delay >= Self.maxStall { stalled(for: delay, now) }
        // Read the time after `stalled`, which excludes the time of a suspension.
        clusterTime = ledger?.time(at: now) ?? .zero
        switch input {
        case .start: start(now)
        case .datagrams(let batch): receive(batch, now)
        case .portUnreachable(let endpoint): feedDetector(.portUnreachable(endpoint), now)
        case .beacon(let beacon, let source): if isRunning { feedPaths(.beacon(beacon, from: source), now) }
        case .answeredAtSparePort(let port, let answer):
            guard isRunning, let sender = try? Datagram(decoding: answer.bytes).header.sender else { break }
            feedPaths(.answeredAtSparePort(port, by: sender, from: answer.source), now)
        case .seeds(let endpoints):
            feedPaths(.seeds(endpoints), now)
            carryOut(joiner.resolved(endpoints, detector, hasStarted: isRunning, now, using: &random), now)
        case .ledger(let input): feedLedger(input, now)
        case .carry(let messages, let endpoint):
            if isRunning { send(messages, to: Destination(endpoint), piggyback: false) }
        case .deliver(let messages, let node): if isRunning { send(messages, to: node, piggyback: false) }
        case .addresses(let addresses): feedPaths(.addresses(addresses), now)
        case .invalidatePath(let node):
            feedPaths(.doubted(node), now)
            feedDetector(.doubted, now)
            metered.notePathInvalidated(about: node, detector, now)
        case .candidates(let endpoints, let node): feedPaths(.named(endpoints, node), now)
        case .avoidPaths(let paths, let node): feedPaths(.avoid(paths, node), now)
        case .activity(let activity, let node):
            feedPaths(.activity(activity, of: node), now)
            feedDetector(.policy(node, paths.peers.policy(for: node)), now)
            if activity == .woken { metered.needContact(now) }
        case .request(let request, let peer, let number): ask(request, number: number, of: peer, now)
        case .confirmBan(let node): confirmBan(of: node)
        case .report(let report): budget.setReport(report)
        case .publish(let kind, let body): feedDocuments(.publish(kind, body), now)
        case .document(let document): feedDocuments(.add(document), now)
        case .access(let input): feedAccess(input, now)
        case .leave: leave(now)
        case .tick: break
        }
        if isRunning { advance(now) }
        offerRoster(now)
        nextDeadline = deadline()
        defer { effects = [] }
        return effects
    }

    private mutating func advance(_ now: Instant) {
        if let deadline = access?.nextDeadline, deadline <= now { feedAccess(.tick, now) }
        carryOut(joiner.checkTimeout(now), now)
        carryOut(joiner.advance(isSyncing: sync.isActive, hasContact: contact != nil, now, using: &random), now)
        guard ledger != nil else { return }
        if let deadline = ledger?.nextDeadline, deadline <= now { feedLedger(.tick, now) }
        if let deadline = detector.nextDeadline, deadline <= now { feedDetector(.tick, now) }
        if let deadline = paths.nextDeadline, deadline <= now { feedPaths(.tick, now) }
        if sync.isActive, let table = ledger?.table {
            carryOut(sync.advance(table, massStartState(now), now, using: &random), now)
        }
        let seedChecks = joiner.checkSeeds(detector, now, using: &random)
        if contact == nil { carryOut(seedChecks, now) }
        if metered.isCheckInDue(now), let situation = checkInSituation {
            carryOut(metered.checkIn(situation, paths.peers, now, using: &random), now)
        }
        for node in relay.failingTargets(now) where !isWatched(node) {
            feedDetector(.unanswered(node), now)
            feedPaths(.doubted(node), now)
        }
        carryOut(relay.advance(now), now)
        resendUnacknowledgedClaim(now)
        introduceNewcomers(now)
        broadcast(now)
        checkForMissedUpdates(now)
        if let deadline = exchange.nextDeadline, deadline <= now { feedDocuments(.tick, now) }
        carryOut(metered.sendUpdates(detector, now, using: &random), now)
        sendReports(now)
    }

    private func deadline() -> Instant? {
        guard isRunning else { return nil }
        guard ledger != nil else { return [joiner.nextDeadline, access?.nextDeadline].compactMap(\.self).min() }
        return [
            joiner.nextDeadline, ledger?.nextDeadline, detector.nextDeadline, paths.nextDeadline,
            sync.nextDeadline(isQuiet: broadcasts.isEmpty), relay.nextDeadline, acknowledgements.nextReminder,
            massStart.nextDeadline, broadcasts.nextDeadline(members: audience), exchange.nextDeadline,
            access?.nextDeadline, metered.nextDeadline,
        ].lazy.compactMap { $0 }.min()
    }

    /// Extends every wait for an answer after a stall. The process was suspended or starved of CPU time, so the peers'
    /// silence proves nothing.
    private mutating func stalled(for span: Duration, _ now: Instant) {
        counted[.oversleeps, default: 0] += 1
        feedPaths(.paused(span), now)
        feedDetector(.paused(span), now)
        feedLedger(.paused(span), now)
        sync.paused(now)
    }

    // MARK: Start and end

    private mutating func start(_ now: Instant) {
        guard !isRunning else { return }
        isRunning = true
        massStart.start(now)
        twins.start(now)
        joiner.restartTimeout(now)
        let isAlone = !configuration.hasSeeds && restored.isEmpty
        if joiner.offer.agreed {
            settle(joiner.offer.settings, now)
        } else if isAlone {
            carryOut([joiner.create()], now)
        }
        carryOut(joiner.start(isAlone: isAlone, now), now)
        if isAlone {
            sync.finish()
            feedDetector(.synchronised, now)
            metered.start(now)
        }
    }

    /// Creates the ledger, once the network settings are known.
    private mutating func settle(_ settings: NetworkSettings, _ now: Instant) {
        joiner.settled(settings)
        let known = restored
        restored = []
        var own = configuration.own
        own.tunnels = configuration.tunnels(settings)
        own.access = access?.shown
        metered.configure(for: own)
        own.contact = contact
        ledger = LeaseLedger(
            identity: configuration.identity, pool: settings.pool, own: own,
            reserved: configuration.reserved, hint: configuration.hint, pinned: configuration.pinned,
            isObserver: configuration.isObserver, reclaimAfter: configuration.reclaimAfter,
            lifetimes: configuration.lifetimes)
        effects.append(.settled(settings))
        feedPaths(.own(own, overlay: settings.pool.network), now)
        if own.isBehindNAT { feedDetector(.behindNAT, now) }
        if contact != nil {
            feedDetector(.hasContact(true), now)
            metered.start(now)
        }
        if !configuration.heldOutside.isEmpty { feedLedger(.heldOutside(configuration.heldOutside), now) }
        for revocation in restoredRevocations where !isManaged || !revocation.revocation.isBan {
            feedLedger(.revocation(revocation), now)
        }
        restoredRevocations = []
        let lastHeard = Dictionary(
            known.compactMap { member in member.lastHeard.map { (member.record.nodeID, $0) } }, uniquingKeysWith: max)
        feedLedger(.restored(known.map(\.record), lastHeard: lastHeard, time: configuration.time), now)
        if let authority = access?.authority { feedLedger(.authority(authority), now) }
        for member in known where ledger?.table[member.record.nodeID] != nil && member.record.nodeID != nodeID {
            feedPaths(.record(member.record.record, stored: configuration.storedPaths[member.record.nodeID]), now)
            feedDetector(.remembered(member.record.record, incarnation: member.incarnation), now)
            passPathToDetector(to: member.record.nodeID, now)
        }
        let peersExpected = configuration.hasSeeds || !known.isEmpty
        feedLedger(.start(peersExpected: peersExpected, joinTimeout: joiner.timeLeft(at: now)), now)
    }

    private var hasNeverHadPeer: Bool {
        !configuration.hasHadPeer && members.all.isEmpty && ledger?.table.revocations.isEmpty != false
    }

    /// Whether this node must learn a node's mode before it takes it as its first peer, which would fix its own mode.
    private var awaitsMode: Bool {
        !joiner.hasComparedSettings && joiner.offer.settings.isEncrypted && hasNeverHadPeer
    }

    private mutating func changeMode(to settings: NetworkSettings, _ now: Instant) {
        joiner.settled(settings)
        effects.append(.settled(settings))
        feedLedger(.tunnels(configuration.tunnels(settings)), now)
        if let own = ledger?.own { feedPaths(.own(own, overlay: settings.pool.network), now) }
    }

    private mutating func stop(with effect: GossipEffect) {
        effects.append(effect)
        isRunning = false
    }

    /// Tells the parts that this node has exchanged its whole table with a peer, or has no peer.
    private mutating func synchronised(_ now: Instant) {
        sync.finish()
        joiner.synchronised(now, using: &random)
        feedLedger(.synchronised, now)
        feedDetector(.synchronised, now)
        effects.append(.ownersChanged)
        if contact == nil { metered.start(now) }
    }

    /// Tells some peers that this node is stopping, so that they do not declare it failed. Its lease stays.
    private mutating func leave(_ now: Instant) {
        for target in detector.randomLive(8) { send([farewell], to: target) }
        for target in metered.partners(detector) { send([farewell], to: target, piggyback: false) }
        isRunning = false
    }

    /// Stops this banned node. Sends the ban to its metered clients first, so that they do not wait for a contact that
    /// has stopped.
    private mutating func stopAsBanned() {
        if let ban = message(of: .revocation(Revocation(banning: nodeID))) {
            for client in detector.clients { send([ban], to: client, piggyback: false) }
        }
        isRunning = false
    }

    private var farewell: GossipMessage {
        .liveness(LivenessUpdate(nodeID: nodeID, incarnation: incarnation, liveness: .left, accuser: nodeID))
    }

    /// Removes a node from all parts. This is the only place that does so.
    private mutating func remove(_ node: NodeID, _ now: Instant) {
        detector.remove(node)
        broadcasts.remove(node)
        sync.remove(node)
        joiner.remove(node)
        massStart.remove(node)
        acknowledgements.remove(node)
        metered.remove(node, now)
        budget.remove(node)
        carryOut(paths.remove(node, at: now), now)
        carryOut(relay.remove(node), now)
        carryOut(exchange.remove(node), now)
    }

    // MARK: Effects of the parts

    /// Passes an input to the ledger and carries out its effects.
    private mutating func feedLedger(_ input: LedgerInput, _ now: Instant) {
        guard let wanted = ledger?.handle(input, at: now) else { return }
        for effect in wanted {
            switch effect {
            case .commit(let commit): effects.append(.commit(commit))
            case .announce(let record):
                if let network = ledger?.pool.network { feedPaths(.own(record.record, overlay: network), now) }
                announce(record, now)
                if detector.isBehindNAT, ledger?.own.isBehindNAT == false { feedDetector(.notBehindNAT, now) }
                metered.post(.update(.record(nodeID)), from: nodeID, detector, now)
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
                // Tell a banned node at once: it cannot read the members' answers after the key has changed.
                if revocation.revocation.isBan {
                    send([.revocation(revocation)], to: revocation.revocation.nodeID, piggyback: false)
                }
                broadcasts.add(.revocation(revocation.revocation), now)
                metered.post(.update(.revocation(revocation.revocation)), from: nodeID, detector, now)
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
    private mutating func feedDetector(_ input: FailureDetector.Input, _ now: Instant) {
        for effect in detector.handle(input, at: now) { carryOut(effect, now) }
    }

    private mutating func carryOut(_ effect: FailureDetector.Effect, _ now: Instant) {
        switch effect {
        case .ping(let target, let sequence, let rumour):
            let ping = GossipMessage.ping(sequence: sequence, target: target, tableHash: tableHash)
            send([ping] + (rumour.map { [.liveness($0)] } ?? []), to: target)
            feedPaths(.pinged(target, sequence: sequence), now)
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
        case .reprobed(let node):
            if node != contact { feedPaths(.reprobed(node), now) }
            guard !isSynchronised, isWatched(node), let destination = paths.peers.destination(of: node) else { break }
            sendJoinRequest(to: destination)
        case .spread(let node):
            broadcasts.add(.liveness(node), now)
            metered.postLiveness(of: node, detector, now)
        case .joined(let node, let liveness): joined(node, liveness, now)
        case .changed(let node, let previous, let liveness, let affectsLeases):
            feedPaths(.liveness(node, isLive: liveness.isLive), now)
            if affectsLeases {
                feedLedger(.liveness(node, isLive: liveness.isLive), now)
                effects.append(.peersChanged([node]))
                resolveTunnelAddress(with: node, now)
            }
            if previous != liveness { effects.append(.event(.liveness(node, liveness))) }
            metered.noteLiveness(of: node, from: previous, to: liveness, now)
            if liveness == .alive, previous != .alive, node == access?.roster?.admin { feedAccess(.adminReturned, now) }
        case .raised(let incarnation):
            writer.beginIncarnation(using: &random)
            if incarnation >= ledger?.reserved ?? .max { feedLedger(.reserve(incarnation + 1), now) }
        }
    }

    /// Passes an input to the table of paths and carries out its effects.
    private mutating func feedPaths(_ input: PathTable.Input, _ now: Instant) {
        carryOut(paths.handle(input, at: now), now)
    }

    private mutating func carryOut(_ wanted: [PathTable.Effect], _ now: Instant) {
        for effect in wanted {
            switch effect {
            case .send(let message, let destination): send([GossipMessage(message)], to: destination, piggyback: false)
            case .ping(let target, let sequence, let destination):
                let ping = GossipMessage.ping(sequence: sequence, target: target, tableHash: tableHash)
                send([ping], to: destination, piggyback: false)
            case .pingFromPort(let port, let target, let sequence, let endpoint):
                let ping = GossipMessage.ping(sequence: sequence, target: target, tableHash: tableHash)
                guard access?.isOutside != true, let plaintext = encodeAlone(ping, to: endpoint) else { break }
                effects.append(.sendFromPort(port, plaintext, to: endpoint))
            case .portMoved(let endpoint, let port): effects.append(.portMoved(endpoint, to: port))
            case .keepalive(let endpoint, let beacon): effects.append(.keepalive(to: endpoint, beacon))
            case .failed(let node):
                feedDetector(.unanswered(node), now)
                metered.needContact(now)
            case .changed(let node):
                effects.append(.pathChanged(node))
                passPathToDetector(to: node, now)
            case .measured(let node, let roundTrip): feedDetector(.roundTrip(node, roundTrip), now)
            case .translated(let endpoint): translated(as: endpoint, now)
            }
        }
    }

    private mutating func passPathToDetector(to node: NodeID, _ now: Instant) {
        feedDetector(
            .path(node, works: paths.peers.works(node), isNear: paths.peers.isNear(node), roundTrip(to: node)), now)
    }

    private mutating func carryOut(_ wanted: [TableSync.Effect], _ now: Instant) {
        for effect in wanted {
            switch effect {
            case .began(let peer): massStart.startedReading(from: peer)
            case .sendBuckets(let hashes, let peer):
                // A joiner adds its record, because peers answer only members and the record may not have arrived yet.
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
            case .search: feedDetector(.search, now)
            case .waiting: effects.append(.event(.clusterSilent))
            case .resolveSeeds: effects.append(.resolveSeeds)
            case .settle(let settings): settle(settings, now)
            case .object(let reason): stop(with: .objected(reason))
            case .synchronised: if !isSynchronised { synchronised(now) }
            }
        }
    }

    private mutating func carryOut(_ wanted: [CommandRelay.Effect], _ now: Instant) {
        for effect in wanted {
            switch effect {
            case .send(let request, let number, let target):
                guard let record = ledger?.table[target] else { continue }
                let signer = isManaged ? configuration.identity : nil
                send([CommandRelay.message(request, number: number, to: record, signedBy: signer)], to: target)
            case .ended(let number, let reply):
                budget.ended(number, reply, now)
                effects.append(.requestEnded(number, reply))
            case .obey(let command, let sender):
                effects.append(.event(.commanded(command, by: sender)))
                feedLedger(.command(command), now)
            case .answer(let answer, let number, let sender): send([.answer(answer, number: number)], to: sender)
            case .askDaemon(let request, let number, let sender):
                effects.append(.requested(request, number: number, by: sender))
            }
        }
    }

    /// Passes an input to the exchange of documents and carries out its effects.
    private mutating func feedDocuments(_ input: DocumentExchange.Input, _ now: Instant) {
        guard isRunning, let table = ledger?.table else { return }
        carryOut(exchange.handle(input, table, incarnation: incarnation, at: now), now)
    }

    private mutating func carryOut(_ wanted: [DocumentExchange.Effect], _ now: Instant) {
        for effect in wanted {
            switch effect {
            case .send(let messages, let peer): sendAll(messages.map { .document($0) }, to: peer)
            case .spread(let messages, let fanout):
                let bodies = DatagramWriter.pack(messages.map { .document($0) })
                for peer in detector.randomLive(fanout) { send(bodies, to: peer) }
            case .changed(let kind): effects.append(.documentsChanged(kind))
            case .stored(let id, let source):
                metered.post(.document(id), from: source ?? nodeID, detector, now)
            case .forged: counted[.recordsForged, default: 0] += 1
            }
        }
    }

    private mutating func carryOut(_ wanted: [MeteredLinks.Effect], _ now: Instant) {
        for effect in wanted {
            switch effect {
            case .call(let call):
                let ping = GossipMessage.ping(sequence: call.sequence, target: call.node, tableHash: tableHash)
                let digests = call.isToContact ? exchange.digests.map(GossipMessage.document) : []
                sendAll([ping] + digests, to: call.destination)
                if isManaged, call.offersRoster { rosterOffers.add(call.destination.endpoint) }
                if call.isToContact { feedPaths(.pinged(call.node, sequence: call.sequence), now) }
            case .send(let parcel): send(parcel, now)
            case .adopt(let contact):
                feedDetector(.hasContact(contact != nil), now)
                feedLedger(.contact(contact), now)
                effects.append(.event(.contact(contact)))
            case .roll(let states): feedDetector(.roll(states), now)
            case .cutOff:
                feedDetector(.cutOff, now)
                if let contact { feedPaths(.reprobed(contact), now) }
            case .askSeeds: if configuration.hasSeeds { effects.append(.resolveSeeds) }
            }
        }
    }

    /// Passes an input to the `AccessTracker` and carries out its effects.
    private mutating func feedAccess(_ input: AccessTracker.Input, _ now: Instant) {
        let (previousKey, situation) = (access?.keys.first, accessSituation)
        for effect in access?.handle(input, situation, at: now) ?? [] {
            switch effect {
            case .send(let message, let endpoint): sendAtDoor(message, to: endpoint)
            case .save(let state): effects.append(.saveAccess(state))
            case .refused(let reason, let endpoint):
                effects.append(.refused(reason, by: endpoint))
                // Tell this node's metered clients that it has left, because nobody else would.
                for client in detector.clients { send([farewell], to: client, piggyback: false) }
            case .report(let reports, let admin): sendAll(reports.map { .knockReport($0) }, to: admin)
            case .waiting(let machine): effects.append(.event(.waiting(machine)))
            case .move(nodeID, let subnet): feedLedger(.command(.pin(subnet)), now)
            case .move(let node, let subnet):
                send(.command(.pin(subnet), dryRun: false), number: random.next(), to: node, now)
            case .show: if let shown = access?.shown { feedLedger(.access(shown), now) }
            case .spread(let toAll): rosterOffers.spread(toAll: toAll, access, ledger, &detector, paths.peers, metered)
            case .applied(let previous, let source):
                effects.append(.rosterChanged(previous: previous))
                if let authority = access?.authority { feedLedger(.authority(authority), now) }
                if let source, access?.keys.first != previousKey { sendJoinRequest(to: Destination(source)) }
            }
        }
    }

    private var accessSituation: AccessTracker.Situation? {
        guard let table = ledger?.table else { return nil }
        let isOnlyMachine = table.count == 1 && access?.roster?.machineIDs.count == 1
        return AccessTracker.Situation(
            table: table, time: clusterTime, isSynchronised: isSynchronised || isOnlyMachine,
            hasMajority: 2 * (detector.aliveCount + 1) > table.count)
    }

    // MARK: Datagrams in

    private mutating func receive(_ incoming: [IncomingDatagram], _ now: Instant) {
        guard isRunning else { return }
        let batch = inbox.decode(incoming, ledger, isManaged: isManaged, now)
        effects += batch.otherVersions.map { .event(.protocolVersion($0.version, $0.source)) }
        if incoming.count > 1 { verifier.expectRecords(in: batch.gossip.map(\.datagram)) }
        for (datagram, incoming) in batch.gossip where isRunning { receive(datagram, incoming, now) }
        verifier.endBatch()
        // Handle the door last, because a new roster may retire the key that decrypted the other datagrams.
        for (datagram, source) in batch.atDoor where isRunning { receiveAtDoor(datagram, from: source, now) }
    }

    /// Handles a datagram that the door key decrypted. If it is plain gossip, its sender is offered the roster: that
    /// machine has missed the start of the roster, or has an old token.
    private mutating func receiveAtDoor(_ datagram: Datagram, from source: Endpoint, _ now: Instant) {
        guard inbox.admitAtDoor(datagram.header, now) else { return }
        guard case .door(let message) = datagram.messages.first else { return rosterOffers.add(source) }
        let sender = datagram.header.sender
        let isPublic = !source.address.isPrivate && !source.address.isLoopback
        let estimate = members[sender] == nil ? RoundTrip(isRemote: isPublic) : roundTrip(to: sender)
        feedAccess(.message(message, from: source, roundTrip: estimate), now)
    }

    private mutating func receive(_ datagram: Datagram, _ incoming: IncomingDatagram, _ now: Instant) {
        let (header, source) = (datagram.header, Destination(incoming.source))
        switch inbox.route(datagram, from: incoming.source, ownNonce: writer.runNonce, detector, now) {
        case .drop: break
        case .handle(let datagram, let source): receive(datagram, from: source, now)
        case .twin: receiveOwn(datagram, from: source, now)
        case .forward(let target, let isFirstHop):
            // A forwarded datagram keeps its header, so the target's replay window covers both paths.
            guard case .accepted = admission(of: header, now) else { return }
            if isFirstHop { feedPaths(.heard(header.sender, from: source), now) }
            guard let endpoint = paths.peers.nextHop(to: target, for: header.sender, at: incoming.source) else {
                return
            }
            counted[.datagramsForwarded, default: 0] += 1
            emit(incoming.bytes, to: endpoint)
        }
    }

    private mutating func receiveOwn(_ datagram: Datagram, from source: Destination, _ now: Instant) {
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
        if case .refuse(let answer) = verdict(on: datagram, now) { return sendAll(answer, to: source) }
        if members[header.sender] != nil, datagram.isRollCall { return answerRollCall(datagram, at: source, now) }
        if let version = Acknowledgements.repeatedClaim(in: datagram, ledger) {
            send([.claimAcknowledged(version)], to: source, piggyback: false)
        }
        answerPreviousPeer(datagram, at: source, now)
        for message in datagram.messages where isRunning && inbox.admit(message, now) {
            receive(message, from: header.sender, at: source, now)
        }
        // A message may have banned this node or the sender.
        guard isRunning, ledger?.table.isBanned(header.sender) != true else { return }
        guard members[header.sender] != nil else {
            return sendAll(inbox.requestRecord(of: header.sender, ledger, now), to: source)
        }
        heard(header, from: source, now)
    }

    private mutating func verdict(on datagram: Datagram, _ now: Instant) -> Inbox.Verdict {
        let header = datagram.header
        let screened = inbox.screen(datagram, ledger, detector, time: clusterTime, isJoining: joiner.awaitsMember, now)
        guard case .accept = screened else { return screened }
        var admission = admission(of: header, now)
        if case .implausibleIncarnation = admission {
            // The sender's latest record may not have arrived yet. If the datagram carries it, merge it and check
            // again: its signature proves the higher sequence number.
            for case .record(let record, let liveness, let incarnation, let lastHeard) in datagram.messages
            where record.nodeID == header.sender {
                merge(
                    ReceivedRecord(
                        record, liveness, incarnation: incarnation, lastHeard: lastHeard, from: header.sender), now)
            }
            admission = self.admission(of: header, now)
        }
        return inbox.verdict(on: header, admission, ledger, detector, now)
    }

    private mutating func admission(of header: DatagramHeader, _ now: Instant) -> FailureDetector.Admission? {
        detector.admit(header, signed: signedSequence(of: header.sender), at: now)
    }

    /// Tells the parts that a member's datagram has arrived.
    private mutating func heard(_ header: DatagramHeader, from source: Destination, _ now: Instant) {
        metered.heard(header.sender, detector, now)
        feedDetector(.heard(header, from: source), now)
        feedPaths(.heard(header.sender, from: source), now)
        // A peer had reported the sender as live, but this node had not heard it until now.
        if ledger?.lastHeard(header.sender) != nil, ledger?.isLive(header.sender) == true {
            feedLedger(.liveness(header.sender, isLive: true), now)
        }
        if header.clusterTime > clusterTime.seconds + 1 {
            feedLedger(.time(ClusterTime(seconds: header.clusterTime)), now)
            clusterTime = ledger?.time(at: now) ?? clusterTime
        }
        if joiner.consumeWelcome(from: header.sender), let table = ledger?.table {
            carryOut(sync.start(with: header.sender, roundTrip(to: header.sender), table, now), now)
        }
    }

    private mutating func receive(
        _ message: GossipMessage, from sender: NodeID, at source: Destination, _ now: Instant
    ) {
        switch message {
        case .joinRequest(let offer, _):
            if source.forwarding == nil { joiner.noteJoinRequest(from: source.endpoint, by: members[sender], now) }
            agree(on: offer, from: sender, at: source, now)
            send(
                [.welcome(joiner.sharedOffer, tableHash: tableHash), ownRecord].compactMap(\.self), to: source,
                piggyback: false)
            if members[sender] == nil { effects.append(.welcomed(sender)) }
            return
        case .welcome(let offer, let theirHash): return welcomed(offer, theirHash, by: sender, at: source, now)
        case .announcement:
            // A node on this network looks for a cluster or offers one.
            if members[sender]?.liveness.isLive != true, inbox.mayAnswer(sender, now) {
                sendJoinRequest(to: source)
            }
            return
        default: break
        }
        // Do not bind the ledger to a constant: that copy would make the ledger copy its table at the next change.
        guard ledger != nil else { return }
        if awaitsMode {
            if inbox.mayAnswer(sender, now) { sendJoinRequest(to: source) }
            return
        }
        if members[sender] == nil, message.isForMembers { return }
        switch message {
        case .ping(let sequence, let target, let theirHash):
            // If an address has changed hands, a ping may be meant for its previous owner.
            guard target == nodeID else { return }
            compare(theirHash, with: sender, now)
            answer(ping: sequence, of: sender, at: source)
        case .acknowledgement(let sequence, let theirHash):
            compare(theirHash, with: sender, now)
            feedDetector(.acknowledgement(sequence: sequence, by: sender), now)
            metered.acknowledged(sequence, by: sender)
            feedPaths(.acknowledged(sequence: sequence, by: sender, from: source), now)
        case .indirectPing(let sequence, let target, _):
            feedDetector(.indirectPing(sequence: sequence, target: target, origin: source), now)
        case .negativeAcknowledgement(let sequence): feedDetector(.negativeAcknowledgement(sequence: sequence), now)
        case .inquiry(let sequence, let subject):
            feedDetector(.inquiry(sequence: sequence, subject: subject, origin: source), now)
        case .roll(let roll): carryOut(metered.receive(roll, from: sender, ledger, detector, now), now)
        case .liveness(let update): mergeRumours([update], now)
        case .record(let record, let liveness, let incarnation, let lastHeard):
            merge(ReceivedRecord(record, liveness, incarnation: incarnation, lastHeard: lastHeard, from: sender), now)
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
            sendAll(wanted.compactMap { self.message(of: Broadcasts.Update($0)) }, to: source)
        case .claimAcknowledged(let version):
            if members[sender] != nil {
                feedLedger(.acknowledged(by: sender, version), now)
            } else {
                acknowledgements.addEarly(version, from: sender)
            }
        case .view(let updates): mergeRumours(updates, now)
        case .stale(let incarnation):
            if let signed = signedSequence(of: nodeID) {
                feedDetector(.higherIncarnationSeen(incarnation, signed: signed), now)
            }
        case .absenceQuestion(let owner):
            guard let ledger, ledger.canVoteOnAbsence(at: now) else { break }
            send([.absenceReport(ledger.absence(of: owner, at: now))], to: source, piggyback: false)
        case .absenceReport(let report): feedLedger(.absence(report, by: sender), now)
        case .keyRing(let bytes): if members[sender] != nil { effects.append(.keyRing(bytes, from: sender)) }
        case .pathProbe, .pathProof:
            guard let message = message.pathMessage else { break }
            feedPaths(.message(message, by: sender, from: source, isSeed: joiner.isSeed(source.endpoint)), now)
        case .request, .signedCommand:
            guard let asked = CommandRelay.request(in: message, from: sender, to: configuration.identity, access) else {
                break
            }
            receive(asked.request, number: asked.number, from: sender, now)
        case .knockReport(let report): feedAccess(.report(report, by: sender), now)
        case .answer(let answer, let number): carryOut(relay.receive(answer, number: number, from: sender), now)
        case .document(let message):
            guard !exchange.agrees(with: message), metered.admit(message, from: sender, detector, now) else { break }
            feedDocuments(.message(message, from: sender, roundTrip(to: sender)), now)
        case .joinRequest, .welcome, .announcement, .forward, .twinChallenge, .twinProof, .door: break
        }
    }

    private mutating func answer(ping sequence: UInt32, of sender: NodeID, at source: Destination) {
        let acknowledgement = GossipMessage.acknowledgement(sequence: sequence, tableHash: tableHash)
        guard let roll = MeteredLinks.roll(for: sender, at: source, ledger, detector, paths.peers) else {
            return send([acknowledgement], to: source, piggyback: members[sender]?.isWatched == true)
        }
        sendAll([acknowledgement, .roll(roll)] + exchange.digests.map(GossipMessage.document), to: source)
    }

    /// Marks this node as behind NAT, because a member sees its datagrams come from an address other than its record's.
    private mutating func translated(as endpoint: Endpoint, _ now: Instant) {
        guard ledger?.own.isBehindNAT == false else { return }
        feedLedger(.behindNAT, now)
        feedDetector(.behindNAT, now)
        effects.append(.translated(endpoint))
    }

    /// Handles a member's request.
    private mutating func receive(_ request: PeerRequest, number: UInt64, from sender: NodeID, _ now: Instant) {
        if let table = ledger?.table, let answer = budget.answer(request, number: number, from: sender, table, now) {
            return send([.answer(answer, number: number)], to: sender)
        }
        carryOut(relay.receive(request, number: number, from: sender, ledger), now)
    }

    private mutating func ask(_ request: PeerRequest, number: UInt64, of peer: NodeID, _ now: Instant) {
        let isMetered = contact != nil
        var route = UplinkBudget.Route.end(.unknown)
        if let table = ledger?.table {
            route = budget.route(request, number: number, to: peer, table, detector, isMetered: isMetered, now)
        }
        switch route {
        case .send(let request, let target): send(request, number: number, to: target, now)
        case .end(let reply): effects.append(.requestEnded(number, reply))
        }
    }

    private mutating func sendReports(_ now: Instant) {
        guard let contact, let table = ledger?.table else { return }
        for (request, keeper, number) in budget.sendReports(contact: contact, table, detector, now, using: &random) {
            send(request, number: number, to: keeper, now)
        }
    }

    private mutating func send(_ request: PeerRequest, number: UInt64, to node: NodeID, _ now: Instant) {
        carryOut(relay.send(request, number: number, to: node, members[node]?.liveness, roundTrip(to: node), now), now)
    }

    // MARK: Joining

    /// Merges the record in a roll call, and tries the sender's addresses. The multicast does not count as a sign of
    /// life, because it also passes between subnets of one switch that have no route to each other.
    private mutating func answerRollCall(_ datagram: Datagram, at source: Destination, _ now: Instant) {
        let sender = datagram.header.sender
        for case .record(let record, let liveness, _, _) in datagram.messages where record.nodeID == sender {
            merge(ReceivedRecord(record, liveness, incarnation: 0, lastHeard: 0, from: sender), now)
        }
        receive(.announcement, from: sender, at: source, now)
        feedPaths(.heard(sender, from: source), now)
    }

    private mutating func answerPreviousPeer(_ datagram: Datagram, at source: Destination, _ now: Instant) {
        guard joiner.awaitsMember || awaitsMode else { return }
        for sign in joiner.evidenceOfEarlierInstance(in: datagram.messages) {
            switch sign {
            case .pinged: if inbox.mayAnswer(datagram.header.sender, now) { sendJoinRequest(to: source) }
            case .incarnation(let seen, let signed):
                let previous = incarnation
                feedDetector(.higherIncarnationSeen(seen, signed: signed), now)
                if incarnation > previous { sendJoinRequest(to: source) }
            }
        }
    }

    private mutating func sendJoinRequest(to destination: Destination) {
        let request = GossipMessage.joinRequest(joiner.request(isAlone: hasNeverHadPeer), tableHash: tableHash)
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
        switch joiner.agree(on: theirs, from: sender, at: source.endpoint, isAlone: hasNeverHadPeer, now) {
        case .same(let isNew):
            if isNew { effects.append(.settled(joiner.offer.settings)) }
            return true
        case .changeMode(let settings):
            changeMode(to: settings, now)
            return true
        case .follow(let settings):
            settle(settings, now)
            return true
        case .lead: return false
        case .foreign:
            effects.append(.event(.foreignSettings(source.endpoint)))
            return false
        case .contradicts(let settings):
            stop(with: .contradicted(settings))
            return false
        case .objects(let reason):
            stop(with: .objected(reason))
            return false
        }
    }

    private func massStartState(_ now: Instant) -> TableSync.MassStartState { massStart.state(now, members: liveCount) }

    private mutating func compare(_ theirHash: UInt64, with peer: NodeID, _ now: Instant) {
        guard let table = ledger?.table, let member = members[peer] else { return }
        guard !isSynchronised || metered.mayCompare(with: peer, member, now) else { return }
        carryOut(sync.compare(theirHash, with: peer, member, table, massStartState(now), now), now)
        if theirHash != tableHash, !sync.isActive { metered.noteDifference(with: peer, now) }
    }

    /// Tells the nodes that have read this node's table which nodes have joined since. Used in a mass start.
    private mutating func introduceNewcomers(_ now: Instant) {
        guard let introduction = massStart.nextIntroduction(now) else { return }
        if introduction.replacesBroadcasts { for node in introduction.newcomers { broadcasts.drop(.record(node)) } }
        let bodies = DatagramWriter.pack(introduction.newcomers.compactMap { message(of: .record($0)) })
        for reader in introduction.readers { send(bodies, to: reader) }
        guard let source = introduction.source else { return }
        sendAll(introduction.forSource.compactMap { message(of: .record($0)) }, to: source)
    }

    // MARK: Records and revocations

    /// Merges a record and the sender's view of its owner.
    private mutating func merge(_ received: ReceivedRecord, _ now: Instant) {
        let node = received.record.nodeID
        let wasFetched = sync.arrived(.record(node, received.record.version), now)
        switch RecordVerifier.novelty(of: received, ledger, now) {
        case .refused: return
        case .newer:
            // Verify first: making room may evict a member.
            guard let record = verifier.newestGenuine(received.record, ledger), makeRoom(for: received, now) else {
                return
            }
            if node != nodeID { notePeerRecord(record.record, received, wasFetched: wasFetched, now) }
            feedLedger(.record(record, lastHeard: received.absentSince), now)
        case .same: broadcasts.heardAgain(.record(node), members: audience)
        case .older: break
        }
        if let rumour = received.rumour { mergeRumours([rumour], now) }
    }

    /// Tells the parts about a peer's new record, before the ledger has it.
    /// - Parameter isRead: whether an exchange of tables has fetched it, which means that the other members have it.
    private mutating func notePeerRecord(
        _ record: NodeRecord, _ received: ReceivedRecord, wasFetched: Bool, _ now: Instant
    ) {
        let node = record.nodeID
        let previous = ledger?.table[node]?.record
        let isNew = previous == nil
        sync.noteChange(now)
        if isNew { massStart.arrived(record, from: received.sender, now) } else { massStart.updated(record) }
        if massStart.spreadsWithoutThisNode(node, isNew: isNew, members: liveCount, now) {
            sync.expectMissedUpdates()
        } else if !wasFetched {
            broadcasts.add(.record(node), now)
        }
        feedPaths(.record(record), now)
        feedDetector(.record(record, received.liveness, incarnation: received.incarnation), now)
        if isNew { passPathToDetector(to: node, now) }
        if isNew, massStart.isUnderWay(now) { feedDetector(.massStart, now) }
        metered.noteRecord(record, after: previous, now)
        metered.post(.update(.record(node)), from: received.sender, detector, now)
    }

    private mutating func merge(_ revocation: SignedRevocation, from sender: NodeID, _ now: Instant) {
        let wasFetched = sync.arrived(.revocation(revocation.revocation), now)
        if members[sender] != nil { banReceipts.note(revocation.revocation, from: sender) }
        guard verifier.admits(revocation, ledger, now) else { return }
        sync.noteChange(now)
        if !wasFetched { broadcasts.add(.revocation(revocation.revocation), now) }
        metered.post(.update(.revocation(revocation.revocation)), from: sender, detector, now)
        feedLedger(.revocation(revocation), now)
    }

    private mutating func confirmBan(of node: NodeID) {
        guard isRunning, let ban = ledger?.table.revocations[Revocation(banning: node)] else { return }
        let live = members.all.filter { $0.value.liveness.isLive }.map(\.key).sorted()
        for member in banReceipts.ask(for: ban.revocation, among: live, using: &random) {
            send([.revocation(ban), .want([.revocation(ban.revocation)])], to: member, piggyback: false)
        }
    }

    private mutating func makeRoom(for received: ReceivedRecord, _ now: Instant) -> Bool {
        let node = received.record.nodeID
        let limit = configuration.memberLimit(subnets: ledger?.pool.count ?? 0)
        switch detector.room(for: node, isFirstHand: received.isFirstHand, limit: limit, at: now) {
        case .free: return true
        case .afterEvicting(let evicted):
            feedLedger(.evicted(evicted), now)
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

    private mutating func mergeRumours(_ updates: [LivenessUpdate], _ now: Instant) {
        feedDetector(.rumours(updates.map { .init(update: $0, signed: signedSequence(of: $0.nodeID)) }), now)
    }

    /// Tells the parts that a node has become a member, if it is live.
    private mutating func joined(_ node: NodeID, _ liveness: Liveness, _ now: Instant) {
        guard liveness.isLive else { return }
        feedPaths(.liveness(node, isLive: true), now)
        feedLedger(.liveness(node, isLive: true), now)
        effects.append(.event(.liveness(node, .alive)))
        resolveTunnelAddress(with: node, now)
        if let version = acknowledgements.removeEarly(from: node) { feedLedger(.acknowledged(by: node, version), now) }
    }

    // MARK: This node's claim

    /// Broadcasts this node's record. A joiner sends its first record with its join request instead.
    private mutating func announce(_ record: SignedRecord, _ now: Instant) {
        if joiner.isSearching, record.claim == nil { return }
        guard massStart.announcesToAll(now, members: liveCount) else {
            return broadcasts.add(.record(record.nodeID), now)
        }
        for node in detector.live where isWatched(node) { send([message(record)], to: node, piggyback: false) }
    }

    private mutating func resendUnacknowledgedClaim(_ now: Instant) {
        let slack = massStart.slack(now, members: liveCount)
        let isWaiting = ledger?.waitsForAcknowledgements == true
        guard acknowledgements.isReminderDue(isWaiting: isWaiting, slack: slack, now) else { return }
        feedLedger(.answerTime(Acknowledgements.answerTime(detector.live.map(paths.peers.roundTrip))), now)
        guard let ledger, let own = ownRecord else { return }
        for node in ledger.unacknowledgedPeers.sorted() where acknowledgements.isOverdue(roundTrip(to: node), now) {
            send([own], to: node, piggyback: false)
        }
    }

    // MARK: Two machines with one VTEP MAC address

    /// Looks for peers with the same address after this node's record has changed.
    private mutating func resolveTunnelAddress(_ now: Instant) {
        let sharing = members.all.keys.filter { ledger?.yieldsTunnelAddress(to: $0) == true }
        for peer in sharing.sorted() { resolveTunnelAddress(with: peer, now) }
    }

    /// Takes a new address if a live peer has the same address and this node has to yield.
    private mutating func resolveTunnelAddress(with peer: NodeID, _ now: Instant) {
        guard detector.isHeardLive(peer), ledger?.yieldsTunnelAddress(to: peer) == true, var own = ledger?.own,
            let address = own.backend.vtepMAC
        else { return }
        let fresh = MACAddress(locallyAdministered: random.next())
        effects.append(.event(.tunnelAddressYielded(address, to: peer, now: fresh)))
        own.backend.vtepMAC = fresh
        feedLedger(.located(endpoint: own.endpoint, publicIP: own.publicIP, backend: own.backend), now)
    }

    // MARK: Datagrams out

    private mutating func broadcast(_ now: Instant) {
        if broadcasts.isFlooded(now) { sync.expectMissedUpdates() }
        let deliveries = broadcasts.takeDue(members: audience, ledger, &detector, now, using: &random)
        for (bodies, target) in deliveries { send(bodies, to: target) }
    }

    /// Compares the table with a random member's, once the broadcasts of a flood are over.
    private mutating func checkForMissedUpdates(_ now: Instant) {
        guard broadcasts.isEmpty, let table = ledger?.table,
            sync.isCheckDue(massStartState(now), now, using: &random), let peer = detector.randomLive(1).first
        else { return }
        carryOut(sync.start(with: peer, roundTrip(to: peer), isCheck: true, table, now), now)
    }

    /// Sends messages that fit one datagram, and fills the remaining space with updates.
    private mutating func send(_ messages: [GossipMessage], to destination: Destination, piggyback: Bool = true) {
        if isManaged { rosterOffers.note(messages.first, to: destination.endpoint, access, ledger, detector) }
        var body = ByteWriter(reserving: 256)
        for message in messages { message.append(to: &body) }
        if piggyback {
            DatagramWriter.fill(&body, with: exchange.digests)
            broadcasts.fill(&body, members: audience, ledger, detector)
        }
        sendDatagram(body, to: destination)
    }

    private mutating func send(_ messages: [GossipMessage], to member: NodeID, piggyback: Bool = true) {
        guard let destination = paths.peers.destination(of: member) else { return }
        send(messages, to: destination, piggyback: piggyback && isWatched(member))
    }

    /// Sends any number of messages in as many datagrams as they need, at most `limit`.
    private mutating func sendAll(_ messages: [GossipMessage], to destination: Destination, limit: Int = .max) {
        for body in DatagramWriter.pack(messages).prefix(limit) { sendDatagram(body, to: destination) }
    }

    private mutating func sendAll(_ messages: [GossipMessage], to member: NodeID, limit: Int = .max) {
        send(DatagramWriter.pack(messages).prefix(limit), to: member)
    }

    private mutating func send(_ bodies: some Sequence<ByteWriter>, to member: NodeID) {
        guard let destination = paths.peers.destination(of: member) else { return }
        for body in bodies { sendDatagram(body, to: destination) }
    }

    private mutating func sendForSync(_ messages: [GossipMessage], to peer: NodeID, _ now: Instant) {
        if let destination = metered.destination(of: peer, paths.peers, now) { sendAll(messages, to: destination) }
    }

    private mutating func send(_ parcel: Outboxes.Parcel, _ now: Instant) {
        guard let destination = paths.peers.destination(of: parcel.receiver) else { return }
        let messages = parcel.items.compactMap { item -> GossipMessage? in
            switch item {
            case .update(let update): message(of: update)
            case .document(let id): exchange.held[id].map { .document(.offer($0.stamp)) }
            }
        }
        let ping = GossipMessage.ping(sequence: parcel.sequence, target: parcel.receiver, tableHash: tableHash)
        sendAll(messages + [ping], to: destination)
        if isManaged { rosterOffers.add(parcel.receiver, at: destination.endpoint, access, ledger, detector) }
        feedPaths(.pinged(parcel.receiver, sequence: parcel.sequence), now)
    }

    private mutating func sendDatagram(_ body: ByteWriter, to destination: Destination) {
        guard let plaintext = writer.encode(body, to: destination, incarnation: incarnation, time: clusterTime) else {
            return
        }
        emit(plaintext, to: destination.endpoint)
    }

    private mutating func emit(_ plaintext: [UInt8], to endpoint: Endpoint) {
        guard access?.isOutside != true else { return }
        writer.countSent(plaintext)
        effects.append(.send(plaintext, to: endpoint))
    }

    private mutating func offerRoster(_ now: Instant) {
        for endpoint in rosterOffers.takeEndpoints() {
            if let firstMessage = access?.firstMessage(for: endpoint, at: now) {
                sendAtDoor(firstMessage, to: endpoint)
            }
        }
    }

    private mutating func sendAtDoor(_ message: DoorMessage, to endpoint: Endpoint) {
        guard let plaintext = encodeAlone(.door(message), to: endpoint) else { return }
        effects.append(.sendAtDoor(plaintext, to: endpoint))
    }

    /// Encodes a datagram with only this message, and counts it as sent.
    private mutating func encodeAlone(_ message: GossipMessage, to endpoint: Endpoint) -> [UInt8]? {
        var body = ByteWriter()
        message.append(to: &body)
        let plaintext = writer.encode(body, to: Destination(endpoint), incarnation: incarnation, time: clusterTime)
        if let plaintext { writer.countSent(plaintext) }
        return plaintext
    }

    private var tableHash: UInt64 { ledger?.table.hash.whole ?? 0 }
    var ownRecord: GossipMessage? { message(of: .record(nodeID)) }
    private func message(of update: Broadcasts.Update) -> GossipMessage? { GossipMessage(update, ledger, detector) }
    private func message(_ record: SignedRecord) -> GossipMessage { GossipMessage(record, ledger, detector) }

    // MARK: For simulations

    mutating func join(_ cluster: SettledCluster, at now: Instant) {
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
