internal import Access
internal import Addressing
internal import ControlAPI
internal import DataPath
package import Dataplane
package import Gossip
internal import Keys
package import LeaseLedger
package import LeaseStore
internal import Logging
internal import Paths
package import Routing
internal import Settings

/// A whole node as one state machine. It uses no socket, clock, file or thread: the daemon and the path simulator carry
/// out its effects, and return their results as inputs.
///
/// Each state has one owner among the parts, and this type connects them. It does so depth-first: if a part's effect is
/// another part's input, all that follows from it happens before the next effect.
///
/// A copy of `Gossip` that outlives a change makes that change copy the tables. So no `ClusterView` may be alive while a
/// part gets an input.
package struct Node: Sendable {
    /// What a clean stop does, in this order. Each step begins when the one before it has ended.
    private enum StopStep: CaseIterable { case batch, clusterTime, keepalives, keyFile, end }

    package private(set) var gossip: Gossip
    @Indirect package private(set) var routing: Routing
    @Indirect private var setup: NodeSetup
    @Indirect private var storeScheduler: StoreScheduler
    @Indirect private var keyTracker: KeyTracker
    @Indirect private var addresses: AddressTracker
    @Indirect private var namePlanner: NamePlanner
    @Indirect private var connections: ConnectionTester
    @Indirect private var reports: ReportTracker
    private var commands: CommandRunner
    private var seeds = Seeds()
    private var claimAges = ClaimAges()
    /// Limits the events of paths in the journal, so that a path that comes and goes does not wear out the disk.
    private var pathEventBudget = WorkBudget(burst: 32, interval: .seconds(600))

    /// Why the node sends nothing: its sequence numbers cannot be made durable.
    private let writeProblem: String?
    /// Peers' records from the store whose signatures have not been verified since they were read.
    private var unverified: [NodeID: RecordVersion]
    /// The ticket of the operator's change of the roster that waits for the disk.
    private var rosterProposal: UInt64?
    /// Whether the node had its cluster's settings at the start.
    private let wasMember: Bool
    private var auditsAt: Instant?
    private var reservesAt: Instant?
    /// The steps that a stop has yet to begin. Nil while the node runs.
    private var stopSteps: ArraySlice<StopStep>?
    /// Datagrams that gossip has answered, and their effects that the other parts have yet to follow.
    private var answered: (datagrams: [OpenedDatagram], effects: [GossipEffect])?

    /// The times of the input that is being handled, and its effects.
    private var now: Instant
    private var unixTime = 0.0
    private var effects: [Effect] = []

    private static let auditInterval = Duration.seconds(30)
    private static let reservationRetry = Duration.seconds(1)

    /// - Parameter left: what an earlier instance has left in the kernel and in the smaller files.
    package init(
        _ setup: NodeSetup, from start: NodeStart, offer: SettingsOffer, signer: Signer, attachment: NetworkAttachment,
        inheriting left: Routing.Inheritance, seed: UInt64, at now: Instant
    ) {
        var random = SplitMix64(seed: seed)
        let own = start.ownState(of: setup.firstRecord.nodeID, vtepMAC: setup.vtepMAC)
        let routing = Routing(
            setup.routingOptions, attachment: attachment, inheriting: left, seed: random.next(), at: now)
        let unverified = start.unverifiedRecords
        self.now = now
        self.unverified = unverified
        writeProblem = start.writeProblem
        wasMember = offer.agreed
        gossip = start.makeGossip(setup, offer: offer, paths: left.paths, signer: signer, seed: random.next())
        commands = CommandRunner(seed: random.next())
        self.setup = setup
        self.routing = routing
        storeScheduler = StoreScheduler(
            own: own, revocations: start.revocations, absent: start.absentPeers, hasPeers: !unverified.isEmpty)
        keyTracker = KeyTracker(file: start.keyRing, randomSeed: random.next())
        addresses = AddressTracker(
            attachment, setup.configuration, clusterID: setup.clusterID, publicAddress: setup.publicAddress,
            knownAs: own.record?.record.endpoint, devices: routing.guests.links, hasIPv6: setup.hasKernelIPv6,
            seed: random.next())
        namePlanner = NamePlanner(storedAbsences: start.absentPeers, at: now)
        connections = ConnectionTester(isMetered: setup.firstRecord.isMetered, seed: random.next())
        reports = ReportTracker(seed: random.next(), at: now)
    }

    /// - Parameter unixTime: the wall clock, which only dates the journal's events.
    package mutating func handle(_ input: Input, at now: Instant, unixTime: Double = 0) -> [Effect] {
        self.now = now
        self.unixTime = unixTime
        if let (datagrams, caused) = answered.take() { follow(caused, of: datagrams) }
        switch input {
        case .resume: break
        case .start: start()
        case .stop: stop()
        case .tick: tick()
        case .command(let step, let number): commands.add(step, number: number)
        case .jobEnded(let ticket, let result):
            if case .success(.guests(let file, _)) = result { feedRouting(.guests(file)) }
            commands.note(result, for: ticket)
        case .datagrams(let datagrams): receive(datagrams)
        case .portUnreachable(let endpoint, let isFromTarget):
            feedGossip(.portUnreachable(endpoint))
            if isFromTarget { feedNames(.refused(endpoint)) }
        case .gossip(let input): feedGossip(input)
        case .seedsResolved(let results): seedsResolved(results)
        case .written(let write, let problem, let wasBehind): written(write, problem: problem, wasBehind: wasBehind)
        case .numbersNotReserved(let problem): awaitStore(problem)
        case .damaged(let records):
            report { $0.messages(aboutDamaged: records) }
            feedGossip(.ledger(.discarded(records)))
        case .keyFile(let keys): storeDigest(ofKeyFile: keys)
        case .routing(let input): receive(input)
        case .settingsFit(let settings):
            feedStoreScheduler(.mayPublish)
            feedRouting(.kernelIsFree)
            write(.settings(settings))
        case .containersSearched(let subnet, let found): containersSearched(in: subnet, found: found)
        case .listeners(let listeners, let containers): feedConnections(.listeners(listeners, containers: containers))
        case .connections(let counts, let occasion): feedConnections(.counts(counts, occasion))
        case .packetCounters(let counters): reports.note(packetCounters: counters, at: now)
        case .audit(let hasSilentFirewall): audit(hasSilentFirewall: hasSilentFirewall)
        case .handedOver(let problem):
            if let problem { report { $0.messages(aboutFailedHandOver: problem) } }
            continueStop()
        case .namesRestored(let hasLists, let archived): feedNames(.restored(hasLists: hasLists, archived: archived))
        case .namesAdded: feedNames(.added)
        }
        if answered == nil { runCommands() }
        defer { effects = [] }
        return effects
    }

    /// When `handle(.tick)` is due. Nil if nothing is pending.
    package var nextDeadline: Instant? {
        guard !isStopping else { return commands.nextDeadline }
        return [
            gossip.nextDeadline, routing.nextDeadline, keyTracker.nextDeadline, storeScheduler.nextDeadline,
            addresses.nextDeadline, namePlanner.nextDeadline, connections.nextDeadline, reports.nextSelfCheck,
            commands.nextDeadline, auditsAt, reservesAt,
        ].lazy.compactMap(\.self).min()
    }

    // MARK: Queries

    /// A snapshot of the node's state.
    package func view(with readings: ClusterView.Readings = .init(), at now: Instant) -> ClusterView {
        ClusterView(
            setup: setup, gossip: gossip, keyTracker: keyTracker, storeScheduler: storeScheduler, routing: routing,
            connections: connections.watch, reports: reports, readings: readings, claimAges: claimAges,
            isStopping: isStopping, now: now)
    }

    /// The keys in use. Each change comes as `useKeys`.
    package var keys: GossipKeys {
        guard gossip.isManaged, let open = keyTracker.state, let keys = gossip.access?.keys else {
            return GossipKeys(ring: keyTracker.state?.ring, door: nil)
        }
        return GossipKeys(roster: keys, open: open)
    }

    package var attachment: NetworkAttachment { addresses.attachment }
    /// The journal's events that are not on the disk yet, oldest first.
    package var unwrittenEvents: [JournalEvent] { storeScheduler.events }

    private var isStopping: Bool { stopSteps != nil }

    // MARK: Start, timers and stop

    private mutating func start() {
        if let writeProblem {
            awaitStore(writeProblem)
        } else {
            effects.append(.useAddresses(setup.firstRecord.endpoints.map(\.address), lans: nil))
            feedGossip(.addresses(addresses.firstAddresses(overlay: gossip.settings?.pool.network)))
            feedGossip(.start)
            feedAddresses(.publish)
            auditsAt = now + Self.auditInterval
            if setup.firstRecord.isMetered { reports.scheduleSelfCheck(at: now) }
        }
        // Covers changes between the first read of the network and the start of the watch.
        feedRouting(.kernel(.networkChanged))
    }

    /// A node publishes nothing before its sequence numbers are on the disk. Until then it sends nothing, answers
    /// commands, leaves the kernel as an earlier instance left it, and retries.
    private mutating func awaitStore(_ problem: String) {
        feedStoreScheduler(.failed(problem: problem))
        reservesAt = now + Self.reservationRetry
    }

    private mutating func tick() {
        guard !isStopping else { return }
        let now = now
        func isDue(_ deadline: Instant?) -> Bool { deadline.map { $0 <= now } ?? false }
        if isDue(routing.nextDeadline) { feedRouting(.tick) }
        if isDue(keyTracker.nextDeadline) {
            feedKeyTracker(.tick(live: gossip.liveKeyPeers, down: gossip.downKeyPeers))
        }
        if isDue(storeScheduler.nextDeadline) { feedStoreScheduler(.tick) }
        if isDue(addresses.nextDeadline) { feedAddresses(.tick) }
        if isDue(namePlanner.nextDeadline) { feedNames(.tick) }
        if isDue(connections.nextDeadline) { feedConnections(.tick) }
        feedGossip(.tick)
        if isDue(reports.nextSelfCheck) {
            reports.scheduleSelfCheck(at: now)
            commands.add { StatusOperations(view: $0).status().erased }
        }
        if isDue(auditsAt) {
            auditsAt = now + Self.auditInterval
            effects.append(.beginAudit)
        }
        if isDue(reservesAt) {
            reservesAt = nil
            effects.append(.reserveNumbers)
        }
    }

    /// Checks for changes that make no notification, or whose notification was lost.
    private mutating func audit(hasSilentFirewall: Bool) {
        feedRouting(.audit(hasSilentFirewall: hasSilentFirewall))
        readConnections(for: .audit)
        // Repeats a review that has failed.
        if routing.reconciler.firewall != nil { effects.append(.reviewFlows) }
        effects.append(.readPacketCounters)
        if !routing.guests.isEmpty || routing.guestProblem != nil { effects.append(.readGuests) }
        guard let ledger = gossip.ledger else { return }
        // For a node that does not become ready.
        feedNames(.start)
        let absent = ledger.table.all.map(\.nodeID).filter { ledger.lastHeard($0) != nil }
        feedStoreScheduler(.audit(absent: absent, time: ledger.time(at: now)))
    }

    private mutating func stop() {
        guard !isStopping else { return }
        stopSteps = StopStep.allCases[...]
        effects.append(.log(.info, "stopping; the lease and the data plane stay", id: "stopping"))
        feedRouting(.stop)
        feedGossip(.leave)
        continueStop()
    }

    private mutating func continueStop() {
        switch stopSteps?.popFirst() {
        case .batch: write(storeScheduler.batch, for: .stop)
        case .clusterTime:
            // An invitation that has expired must stay expired.
            guard let time = gossip.ledger?.time(at: now),
                gossip.access?.roster?.invitations.contains(where: \.willExpire) == true
            else { return continueStop() }
            var own = storeScheduler.own
            own.clusterTime = time
            write(.own(own), for: .stop)
        case .keepalives:
            guard let last = reconciliation(.changes), routing.reconciler.report != nil,
                last.goal.input.configuration.wireGuard?.isAttended == false
            else { return continueStop() }
            effects.append(.handOver(last))
        case .keyFile: if gossip.isManaged { continueStop() } else { effects.append(.readKeyFile) }
        case .end: effects.append(.end(.stopped))
        case nil: break
        }
    }

    /// Marks a member's key file as seen. Release 0.5.1 would apply an edit at its next start, and remove the cluster's
    /// keys.
    private mutating func storeDigest(ofKeyFile keys: KeyRing?) {
        guard let keys, !gossip.isManaged, !gossip.members.all.isEmpty,
            let ring = keyTracker.change({ $0.fileDigest = KeyRingFile.digest(of: keys) }), save(ring, for: .stop)
        else { return continueStop() }
    }

    // MARK: Gossip

    private mutating func receive(_ datagrams: [OpenedDatagram]) {
        let admitted = datagrams.filter { admits($0) }
        let door = keyTracker.state?.sealingID
        // In a managed cluster, a key older than the door key only earns a member the door key.
        let current = admitted.filter { !gossip.isManaged || keyTracker.state?.isOutdated($0.key) != true }
        for datagram in current where !gossip.isManaged || datagram.key != door { noteAddresses(of: datagram) }
        let incoming = current.map { IncomingDatagram(bytes: $0.bytes, source: $0.source, isAtDoor: $0.key == door) }
        guard writeProblem == nil else { return }
        // `Routing` takes as long as gossip does, and peers would wait for it at every hop.
        answered = (admitted, sendDatagrams(for: .datagrams(incoming)))
        effects.append(.resume)
    }

    private mutating func follow(_ caused: [GossipEffect], of datagrams: [OpenedDatagram]) {
        follow(caused)
        for datagram in datagrams { noteKey(of: datagram) }
    }

    private mutating func feedGossip(
        _ input: GossipInput, sealingWith key: KeyID? = nil, multicast: (group: Endpoint, lan: Underlay)? = nil
    ) {
        guard writeProblem == nil else { return }
        follow(sendDatagrams(for: input, sealingWith: key, multicast: multicast))
    }

    /// Passes an input to gossip. Its datagrams go first because peers wait for them. The log and watchers can wait.
    /// - Parameters:
    ///   - key: seals the datagrams instead of the ring's first key.
    ///   - multicast: the LAN into which the datagrams for this group go.
    /// - Returns: all of gossip's effects, for `follow`.
    private mutating func sendDatagrams(
        for input: GossipInput, sealingWith key: KeyID? = nil, multicast: (group: Endpoint, lan: Underlay)? = nil
    ) -> [GossipEffect] {
        let caused = gossip.handle(input, at: now)
        for case .rosterChanged in caused { useRosterKeys() }
        for case .send(let plaintext, let destination) in caused {
            if let multicast, multicast.group == destination {
                effects.append(.multicast(plaintext, to: destination, into: multicast.lan))
            } else {
                effects.append(.send(plaintext, to: destination, key: key))
            }
        }
        return caused
    }

    private mutating func follow(_ caused: [GossipEffect]) {
        // Before the other effects, so that whatever they cause meets the new goal.
        let routed = routing.handle(.gossip(caused), gossip, at: now)
        for effect in caused { carryOut(effect) }
        for effect in routed { carryOut(effect) }
        for input in caused.nameInputs { feedNames(input) }
    }

    private mutating func carryOut(_ effect: GossipEffect) {
        switch effect {
        case .send, .ownersChanged, .documentsChanged: break
        case .sendAtDoor(let plaintext, let endpoint):
            effects.append(.send(plaintext, to: endpoint, key: keyTracker.state?.sealingID))
        case .sendFromPort(let port, let plaintext, let endpoint):
            effects.append(.sendFromPort(port, plaintext, to: endpoint))
        case .keepalive(let endpoint, let beacon): effects.append(.keepalive(beacon, to: endpoint))
        case .portMoved(let endpoint, let port): report { $0.messages(aboutPort: port, for: endpoint) }
        case .translated(let endpoint): report { $0.messages(aboutTranslationAs: endpoint) }
        case .pathChanged: feedAddresses(.tick)
        case .resolveSeeds: effects.append(.resolveSeeds(setup.configuration.seeds))
        case .commit(let commit):
            // An earlier effect of the same input may have led to a later commit already.
            guard let ledger = gossip.ledger, ledger.uncommitted?.version == commit.record.version else { break }
            feedStoreScheduler(
                .commit(commit, tenureSeconds: ledger.tenureSeconds(at: now), time: ledger.time(at: now)))
        case .peersChanged(let peers):
            for peer in peers { claimAges.note(gossip.ledger?.table[peer]?.claim, of: peer, at: now) }
            feedKeyTracker(.peersChanged(peers.compactMap { gossip.keyPeer($0) }))
            feedStoreScheduler(.peersChanged(peers))
        case .revocationsChanged: feedStoreScheduler(.revocationsChanged(gossip.ledger?.table.revocations ?? [:]))
        case .settled(let settings): settled(settings)
        case .contradicted(let settings):
            effects.append(.end(.failed(.contradiction(setup.configuration.request.differences(from: settings)))))
        case .objected(let reason): effects.append(.end(.failed(StartFailure(reason, status: StartFailure.usage))))
        case .takeNewIdentity:
            report { $0.messagesAboutContestedIdentity }
            effects.append(.end(.newIdentity))
        case .saveAccess(let state):
            guard var file = keyTracker.file else { break }
            file.access = state
            write(.roster(file))
        case .rosterChanged(let previous): report { $0.messages(aboutRosterAfter: previous) }
        case .refused(let reason, let member): refused(reason, by: member)
        case .keyRing(let sealed, let sender): mergeKeys(sealed, from: sender)
        case .welcomed(let node): if let peer = gossip.keyPeer(node) { feedKeyTracker(.welcomed(peer)) }
        case .requested(let request, let number, let peer):
            guard let command = PeerOperations.command(answering: request, number: number, of: peer) else { break }
            commands.add { try command($0).erased }
        case .requestEnded(let number, let reply):
            commands.note(reply, for: number)
            feedConnections(.requestEnded(number, reply))
            for request in reports.requestEnded(number, reply, at: now) { feedGossip(request) }
        case .event(let event):
            report { $0.messages(about: event) }
            if case .liveness = event { feedAddresses(.tick) }
            if case .tunnelAddressYielded(_, _, let fresh) = event { feedStoreScheduler(.vtepMAC(fresh)) }
        }
    }

    private mutating func settled(_ settings: NetworkSettings) {
        // Records restored from the store are in the table by now, and are not new.
        if let records = gossip.ledger?.table.all {
            for record in records { claimAges.note(record.claim, of: record.nodeID, at: now) }
        }
        if let failure = setup.configuration.objection(to: settings) {
            effects.append(.end(.failed(failure)))
        } else {
            effects.append(.checkConflicts(settings, routing.reconciler.underlay, isMember: wasMember))
        }
        showKeys()
        // Stored peers that stay silent never change, but may lack a key.
        feedKeyTracker(.peersChanged(gossip.liveKeyPeers + gossip.downKeyPeers))
        feedAddresses(.publish)
    }

    private mutating func seedsResolved(_ results: [(seed: HostPort, found: [Endpoint])]) {
        let (endpoints, lost) = seeds.accept(results, own: (gossip.ledger?.own ?? setup.firstRecord).endpoints)
        report { $0.messages(aboutUnresolved: lost) }
        feedGossip(.seeds(endpoints))
    }

    private mutating func refused(_ reason: Refusal.Reason, by member: Endpoint) {
        // A retired machine has nothing to lose, and its operator has given it a new invitation.
        guard reason == .removed, gossip.ledger?.own.role == .departed, gossip.access?.hasNewInvitation == true else {
            return report { [.log(.error, $0.describe(reason, by: member), id: "access-refused")] }
        }
        report { $0.messagesAboutRenewedIdentity }
        effects.append(.end(.newIdentity))
    }

    // MARK: Keys

    private mutating func feedKeyTracker(_ input: KeyTracker.Input) {
        guard let input = gossip.isManaged ? keyTracker.narrowedToDoor(input) : input else { return }
        for effect in keyTracker.handle(input, at: now) { carryOut(effect) }
    }

    private mutating func carryOut(_ effect: KeyTracker.Effect) {
        switch effect {
        case .save(let ring): _ = save(ring, for: nil)
        case .use(let ring):
            effects.append(.useKeys(keys))
            report { $0.messages(aboutKeys: ring) }
            showKeys()
        case .pass(let ring, let peer, let key):
            for piece in ring.pieces {
                guard let sealed = setup.cryptography?.seal(piece, to: peer.security.agreementKey) else { return }
                // The endpoint is either the one in the peer's record, or the source of its datagram.
                let isPublished = peer.endpoint == gossip.members[peer.nodeID]?.endpoint
                feedGossip(
                    isPublished
                        ? .deliver([.keyRing(sealed)], to: peer.nodeID) : .carry([.keyRing(sealed)], to: peer.endpoint),
                    sealingWith: key)
            }
        case .notify(let notice): report { $0.messages(about: notice) }
        }
    }

    /// - Parameter waiter: nil unless the ring is the result of `KeyTracker.change`.
    /// - Returns: false if the file would replace the roster.
    private mutating func save(_ ring: KeyRingFile, for waiter: Write.Waiter?) -> Bool {
        guard !gossip.isManaged, gossip.access?.isSaving != true else {
            feedKeyTracker(.saveFailed)
            if waiter != nil { keyTracker.undo(ring) }
            return false
        }
        write(.keys(ring), for: waiter)
        return true
    }

    /// Switches to the roster's keys. From then on, the `KeyTracker` only holds the door key, and passes it to members
    /// that have missed the open cluster's last rotation.
    private mutating func useRosterKeys() {
        guard let file = keyTracker.file else { return }
        keyTracker = KeyTracker(file: file, randomSeed: 0)
        effects.append(.useKeys(keys))
        feedKeyTracker(.peersChanged(gossip.liveKeyPeers + gossip.downKeyPeers))
    }

    /// Publishes in the node's record which keys it holds.
    private mutating func showKeys() {
        guard let state = KeyRingState(keys: gossip.access?.keys) ?? keyTracker.state,
            let cryptography = setup.cryptography
        else { return }
        feedGossip(.ledger(.secured(cryptography.security(holding: state))))
    }

    private mutating func admits(_ datagram: OpenedDatagram) -> Bool {
        let gossip = gossip
        if keyTracker.admits(datagram.key, isKnown: gossip.knowsSender(of: datagram)) { return true }
        report { $0.messages(aboutOutdatedStranger: datagram) }
        return false
    }

    /// Sends the ring to a peer that seals with an outdated key. In a managed cluster, that gives it the door key.
    private mutating func noteKey(of datagram: OpenedDatagram) {
        guard keyTracker.state?.isOutdated(datagram.key) == true,
            let sender = DatagramHeader.sender(of: datagram.bytes),
            !DatagramHeader.isForwarded(datagram.bytes), let peer = gossip.keyPeer(sender, at: datagram.source)
        else { return }
        let answers = keyTracker.handle(.heard(peer, key: datagram.key), at: now)
        // A managed cluster keeps its outdated keys for good, and a banned machine can write any sender into a header.
        let mayBeMember = !gossip.isManaged || peer.security.keyIDs.contains(datagram.key.bits)
        // The peer may need this node's record to accept its incarnation. It is a roll call's last message.
        if !answers.isEmpty, mayBeMember, let record = gossip.rollCall.last {
            feedGossip(.carry([record], to: datagram.source), sealingWith: datagram.key)
        }
        for effect in answers { carryOut(effect) }
    }

    private mutating func mergeKeys(_ sealed: [UInt8], from sender: NodeID) {
        guard !gossip.isManaged else { return }
        guard let ring = setup.cryptography?.open(sealed), let theirs = try? KeyRingState(encoded: ring) else {
            // The ring may be meant for a member that is down, and whose address this machine has now.
            let hasSameKeys = gossip.keyPeer(sender).map(keyTracker.lacksKeys) == false
            if !hasSameKeys { report { $0.messages(aboutUnreadableKeysOf: sender) } }
            return
        }
        feedKeyTracker(.received(theirs, from: sender))
    }

    // MARK: The disk

    private mutating func feedStoreScheduler(_ input: StoreScheduler.Input) {
        for effect in storeScheduler.handle(input, at: now) {
            switch effect {
            case .writeOwn(let own): write(.own(own))
            case .write(let batch): write(batch, for: nil)
            case .committed(let version): feedGossip(.ledger(.committed(version)))
            case .fails(let problem):
                report { [isRouting = writeProblem == nil] in $0.messages(aboutStore: problem, isRouting: isRouting) }
            case .recovered: effects.append(.log(.notice, "the store works again", id: "store-recovered"))
            }
        }
    }

    /// Passes the node's record to the `StoreScheduler`, because some changes are published without a commit.
    private mutating func storeOwnRecord() {
        if let record = gossip.ledger?.table[gossip.nodeID] { feedStoreScheduler(.published(record)) }
    }

    private mutating func write(_ batch: StoreScheduler.Batch, for waiter: Write.Waiter?) {
        let (rows, gone) = batch.rows(in: gossip)
        write(.batch(batch, rows: rows, gone: gone), for: waiter)
    }

    private mutating func write(_ content: Write.Content, for waiter: Write.Waiter? = nil) {
        effects.append(.write(Write(content: content, waiter: waiter)))
    }

    private mutating func written(_ write: Write, problem: String?, wasBehind: Bool) {
        switch (write.content, problem) {
        case (.own, _) where write.waiter != nil: break
        case (.own(let own), nil): feedStoreScheduler(.ownWritten(own))
        case (.own, let problem?): feedStoreScheduler(.ownNotWritten(problem: problem))
        case (.batch(let batch, let rows, _), nil):
            let absent = rows.lazy.filter { $0.lastHeard != nil }.map(\.record.nodeID)
            feedStoreScheduler(.written(batch, absent: Set(absent), provesDisk: wasBehind || !batch.isEmpty))
        case (.batch(let batch, _, _), let problem?): feedStoreScheduler(.notWritten(batch, problem: problem))
        case (.settings, let problem?), (.flannelLeases, let problem?): feedStoreScheduler(.failed(problem: problem))
        case (.keys(let ring), nil): feedKeyTracker(.saved(ring))
        case (.keys(let ring), let problem?):
            feedKeyTracker(.saveFailed)
            feedStoreScheduler(.failed(problem: problem))
            if write.waiter != nil { keyTracker.undo(ring) }
        case (.roster, _): rosterWritten(problem: problem)
        case (.settings, nil), (.flannelLeases, nil), (.paths, _), (.devices, _): break
        }
        switch write.waiter {
        case .command(let ticket): commands.finish(ticket, error: problem.map { ControlError(.failed, $0) })
        case .stop: continueStop()
        case nil: break
        }
    }

    private mutating func rosterWritten(problem: String?) {
        if let ticket = rosterProposal.take() {
            commands.finish(ticket, error: problem.map { ControlError(.failed, "nothing has changed: \($0)") })
        }
        feedGossip(.access(.saved(succeeded: problem == nil)))
        if let problem { return feedStoreScheduler(.failed(problem: problem)) }
        feedStoreScheduler(.keysWritten)
        showKeys()
        // `feltd up` has given up long ago if the first boot had no uplink, or the machine has waited for approval.
        if let token = setup.configuration.token, token.invitation?.seed != nil {
            effects.append(.eraseInvitation(token))
        }
    }

    /// Records were verified before they were stored, but the disk may have changed them since. They are verified again,
    /// though only after the start, which must not wait for thousands of them. Newer ones were verified on arrival.
    private mutating func verifyRestored() {
        let unchanged = unverified.compactMap { node, version in
            gossip.ledger?.table[node].flatMap { $0.version == version ? $0 : nil }
        }
        unverified = [:]
        if !unchanged.isEmpty { effects.append(.verify(unchanged)) }
    }

    // MARK: Addresses

    private mutating func feedAddresses(_ input: AddressTracker.Input) {
        for effect in addresses.handle(input, gossip, at: now) { carryOut(effect) }
    }

    private mutating func carryOut(_ effect: AddressTracker.Effect) {
        switch effect {
        case .use(let sources, let lans): effects.append(.useAddresses(sources, lans: lans))
        case .gossip(let input): feedGossip(input)
        case .sideInterfaces(let names): feedRouting(.sideInterfaces(names))
        case .storeRecord: storeOwnRecord()
        case .listen(let groups): effects.append(.listen(groups))
        case .announce(let group, let lans): multicast([.announcement], to: group, into: lans)
        case .callRoll(let group, let lans): multicast(gossip.rollCall, to: group, into: lans)
        }
    }

    /// Call this before gossip gets the datagram.
    private mutating func noteAddresses(of datagram: OpenedDatagram) {
        if let effect = addresses.noteArrival(of: datagram, at: now) { carryOut(effect) }
        if routing.isTryingUnderlay, let sender = DatagramHeader.sender(of: datagram.bytes) {
            feedRouting(.heard(sender, from: datagram.source))
        }
    }

    private mutating func multicast(_ messages: [GossipMessage], to group: IPv4Address, into lans: [Underlay]) {
        for lan in lans where !messages.isEmpty {
            let endpoint = Endpoint(
                address: MulticastMembership(group, in: lan).group, port: setup.configuration.bindPort)
            feedGossip(.carry(messages, to: endpoint), multicast: (endpoint, lan))
        }
    }

    // MARK: Routing

    /// Passes an input from the machine to `Routing`, and to the other parts that it concerns.
    private mutating func receive(_ input: Routing.Input) {
        switch input {
        case .attachment(.success(let attachment), _) where !isStopping: feedAddresses(.attached(attachment))
        case .kernel(.reconciled(.success, _)) where routing.reconciler.report == nil: verifyRestored()
        case .probe(let probe, _): countOnUplink(probe)
        default: break
        }
        feedRouting(input)
        if case .kernel(.rulesKept(let report)) = input {
            // This reading tells the packets before a change of the rules from those after it.
            readConnections(for: report.outcome == .success(true) ? .rulesChanged : .rulesChecked)
            effects.append(.reviewFlows)
        }
    }

    private mutating func feedRouting(_ input: Routing.Input) {
        for effect in routing.handle(input, gossip, at: now) { carryOut(effect) }
    }

    private mutating func carryOut(_ effect: Routing.Effect) {
        switch effect {
        case .gossip(let input): feedGossip(input)
        case .kernel(let effect): carryOut(effect)
        case .machine(let effect): effects.append(.machine(effect))
        case .checkInterfaces: effects.append(.checkInterfaces(reviewsFlows: routing.reconciler.firewall != nil))
        case .readPathEnd(let query):
            placeProbeSocket(checksAddress: query.mayLackAddress)
            effects.append(.readPathEnd(query))
        case .placeProbeSocket: placeProbeSocket(checksAddress: false)
        case .routeFrames(let route, let node, let metering):
            let port = gossip.settings.flatMap(setup.wireGuard(in:))?.port
            effects.append(.routeFrames(route, to: node, metering: metering, devicePort: port))
        case .publishAddress(let address): feedAddresses(.resolved(address))
        case .guestsChanged:
            feedNames(.changed)
            feedAddresses(.devices(routing.guests.links))
        case .rosterInForce:
            feedGossip(.access(.inForce(isUnenforced: routing.reconciler.isUnenforced)))
            storeOwnRecord()
        case .storeDevices(let memories): write(.devices(memories))
        case .storePaths(let paths): write(.paths(paths))
        case .storeFlannelLeases(let leases): write(.flannelLeases(leases))
        case .notify(let notice): report { $0.messages(about: notice) }
        }
    }

    private mutating func carryOut(_ effect: Reconciler.Effect) {
        switch effect {
        // `Routing` turns these into effects of its own.
        case .selectUnderlay, .useUnderlay: break
        case .reconcile(let depth):
            guard let reconciliation = reconciliation(depth) else { break }
            effects.append(.watchDevices(isStopping ? [] : routing.guestPlan(gossip)?.links ?? []))
            effects.append(.reconcile(reconciliation))
        case .keepRules(let plan):
            effects.append(
                .keepRules(plan, members: routing.reconciler.report == nil ? routing.goal?.input.ingress : nil))
        case .searchContainers:
            guard let subnet = gossip.ledger?.heldClaim?.subnet else {
                return feedRouting(.kernel(.containersSearched(hasFound: false)))
            }
            effects.append(.searchContainers(in: subnet, besidesDevice: setup.overlayDevice(in: gossip.settings)))
        case .publishLease(let subnet, let mtu):
            let masquerades = setup.configuration.masquerades
            guard let lease = LeaseForRuntimes(subnet, mtu: mtu, masquerades: masquerades, routing, gossip) else {
                break
            }
            effects.append(.publishLease(lease))
        case .withdrawLease: effects.append(.withdrawLease)
        case .ready:
            feedNames(.start)
            report { $0.messagesAboutReadiness }
            effects.append(.ready(gossip.ledger?.heldClaim?.subnet))
        case .notify(let notice): report { $0.messages(about: notice) }
        }
    }

    private func reconciliation(_ depth: Reconciler.Depth) -> Reconciliation? {
        routing.goal.map { Reconciliation(goal: $0, depth: depth, disconnects: routing.reconciler.mustDisconnect) }
    }

    /// Once something is attached to the node's own subnet, the claim is USED for as long as it stands. That is written
    /// to the disk before it is published, and neither a restart nor a container's end undoes it.
    private mutating func containersSearched(in subnet: IPv4Block, found: String?) {
        feedRouting(.kernel(.containersSearched(hasFound: found != nil)))
        guard let found, gossip.ledger?.heldClaim?.subnet == subnet else { return }
        report { $0.messages(aboutAttached: found, to: subnet) }
        feedGossip(.ledger(.endpointAttached))
    }

    /// Keeps the socket at this machine's address in the overlay, if it has one.
    private mutating func placeProbeSocket(checksAddress: Bool) {
        guard !isStopping, let wanted = routing.probeEndpoint else { return }
        // The underlay's address is gossip's.
        let isTaken = wanted.address == routing.reconciler.underlay.address
        effects.append(.placeProbeSocket(at: isTaken ? nil : wanted, checksAddress: checksAddress))
    }

    /// Each probe that arrives stands for a question and its answer, both with WireGuard's 32 bytes.
    private mutating func countOnUplink(_ probe: Probe) {
        let firstHop = gossip.path(to: probe.sender, at: now)?.path.relay ?? probe.sender
        guard let address = gossip.path(to: firstHop, at: now)?.path.endpoint?.address else { return }
        for size in [probe.size, Probe.minSize] { effects.append(.countOnUplink(size + 32, at: address)) }
    }

    // MARK: Containers' connections and names

    private mutating func readConnections(for occasion: ConnectionTester.Occasion) {
        effects.append(.readConnections(routing.reconciler.firewall?.countingTables, occasion))
    }

    private mutating func feedConnections(_ input: ConnectionTester.Input) {
        for effect in connections.handle(input, gossip, routing, at: now) {
            switch effect {
            case .readCounts: readConnections(for: .testRound)
            case .findListeners(let subnet):
                let guests = routing.guestPlan(gossip)?.addresses ?? []
                effects.append(.findListeners(in: subnet, guests: guests, underlay: routing.reconciler.underlay.name))
            case .gossip(let input): feedGossip(input)
            case .foundCut: report { $0.messagesAboutDroppedConnections }
            }
        }
    }

    private mutating func feedNames(_ input: NamePlanner.Input) {
        switch namePlanner.handle(input, gossip, routing, at: now) {
        case .restore: effects.append(.restoreNames)
        case .update(let situation): effects.append(.updateNames(situation))
        case .add(let lists): effects.append(.addNames(lists))
        case nil: break
        }
    }

    // MARK: Commands

    private mutating func runCommands() {
        while commands.hasWork(at: now) {
            let actions = commands.advance(view(at: now))
            for action in actions { carryOut(action) }
        }
    }

    private mutating func carryOut(_ action: CommandRunner.Action) {
        switch action {
        case .effect(let effect): effects.append(effect)
        case .gossip(let input): feedGossip(input)
        case .endFlannelLease(let lease, let ticket):
            feedRouting(.endLease(lease))
            write(.flannelLeases(routing.flannel.leases), for: .command(ticket: ticket))
        case .publishRoster(let edition, let ticket):
            if let writeProblem {
                return commands.finish(ticket, error: ControlError(.failed, "nothing has changed: \(writeProblem)"))
            }
            rosterProposal = ticket
            feedGossip(.access(.propose(edition)))
        case .changeKeys(let edit, let ticket):
            do {
                guard let ring = try keyTracker.change({ try edit(&$0.state) }) else { return commands.finish(ticket) }
                guard save(ring, for: .command(ticket: ticket)) else {
                    throw ControlError(.conflict, "access has just been enabled; see `leasectl access`")
                }
            } catch {
                commands.finish(ticket, error: error)
            }
        case .readCounters:
            readConnections(for: .status)
            effects.append(.readPacketCounters)
        case .askForReports(let nodes): for request in reports.want(nodes, at: now) { feedGossip(request) }
        case .keepReport(let bytes): reports.keep(ownReport: bytes, at: now)
        }
    }

    // MARK: Messages for the operator

    private mutating func report(_ describe: (ClusterView) -> [Message]) {
        let messages = describe(view(at: now))
        for message in messages {
            switch message {
            case .log(let level, let text, let id, let details): effects.append(.log(level, text, id: id, details))
            case .event(let event): effects.append(.publish(event))
            case .history(let event):
                effects.append(.publish(event))
                feedStoreScheduler(.event(journalEvent(event)))
            case .pathHistory(let event):
                effects.append(.publish(event))
                if pathEventBudget.spend(at: now) { feedStoreScheduler(.event(journalEvent(event))) }
            case .outage(let event, let peer, let isDown):
                feedStoreScheduler(.liveness(journalEvent(event), peer: peer, isDown: isDown))
            }
        }
    }

    private func journalEvent(_ event: EventInfo) -> JournalEvent {
        var event = event
        event.unixTime = unixTime
        return JournalEvent(
            kind: event.kind.rawValue, json: String(decoding: event.json, as: UTF8.self),
            bootSeconds: UInt64(max(now.nanoseconds, 0) / 1_000_000_000))
    }
}
