internal import Addressing
internal import LeaseLedger
internal import Paths

/// Finds the cluster, agrees on its network settings, and keeps looking for parts of it that were cut off.
///
/// Until the node has exchanged its table with a peer, it sends join requests to its seeds and to stored members. Later
/// it sends them only to seeds at whose address it knows no live member: another part of a split cluster may be there,
/// or the name may now resolve to another machine.
struct Joiner: Sendable {
    enum Effect {
        case joinRequest(to: Endpoint)
        /// Ping some members that are down or were not heard yet.
        case search
        case resolveSeeds
        /// This node creates a cluster with these settings.
        case settle(NetworkSettings)
        /// This machine may not create a cluster, for this reason.
        case object(String)
        case synchronised
        /// The join has timed out without an answer from a member, and this node keeps waiting.
        case waiting
    }

    /// The result of comparing another node's network settings with this node's.
    enum Agreement {
        /// Both nodes have the same settings. `isNew`: the offer has added to them, such as fields of a later release.
        case same(isNew: Bool)
        /// This node adopts the other node's settings.
        case follow(NetworkSettings)
        /// This node has never had a peer, and adopts the mode of the cluster that it has met.
        case changeMode(NetworkSettings)
        /// This node keeps its settings. The other node may adopt them.
        case lead
        /// The other node belongs to another cluster.
        case foreign
        /// This node's operator asked for different settings.
        case contradicts(NetworkSettings)
        /// This machine cannot use the settings, for this reason.
        case objects(String)
    }

    /// Evidence that a peer remembers an earlier instance of this node, which has lost its database.
    enum EarlierInstanceEvidence {
        case pinged
        /// The peer has seen this incarnation. `signed`: the sequence number of the record that proves it.
        case incarnation(UInt64, signed: UInt64)
    }

    /// The member that was last seen at a seed's address.
    private struct SeedMember {
        let nodeID: NodeID
        /// When the member sent a welcome from that address, although its record names another. Nil if its record names
        /// that address.
        var welcomed: Instant?
    }

    private struct Search {
        var nextAttempt: Instant?
        /// When this node settles on its own settings without an answer. Nil once the settings are known.
        var until: Instant?
        var attempts = 0
    }

    private let nodeID: NodeID
    private let own: Endpoint
    private let timeout: Duration
    private let verifyRecord: @Sendable (SignedRecord) -> Bool
    /// When the join times out.
    private var deadline = Instant.zero
    private var startedAt = Instant.zero
    private let hasSeeds: Bool
    private let founding: Founding
    private let tokenSeeds: [Endpoint]
    /// Whether a member of the token's cluster has answered.
    private var hasUsedToken = false
    private let timing: GossipTiming
    private let contradicts: @Sendable (NetworkSettings) -> Bool
    private let objection: @Sendable (NetworkSettings, _ isCreating: Bool) -> String?
    private let canEncrypt: Bool
    private(set) var offer: SettingsOffer
    /// Whether this node has compared its settings with those of another node of its cluster.
    private(set) var hasComparedSettings = false
    private var isSettled = false
    private var search: Search?
    private var seeds: [Endpoint] = []
    private var seedMembers: [Endpoint: SeedMember] = [:]
    /// The seeds that have turned out to be new machines too.
    private var newSeeds: Set<Endpoint> = []
    private var nextSeedCheck: Instant?
    /// When the checks began to find a seed without a live member. Nil if the last check found none.
    private var seedsMissedSince: Instant?
    /// The seed that got the last join request and has not answered yet.
    private var askedSeed: Endpoint?
    /// The peer that has sent a welcome before its record arrived.
    private var welcomedBy: NodeID?

    /// Whether a machine beyond the LAN has asked to join before this node had sent anything to it. A machine that took
    /// the address from a token does not ask again.
    private(set) var hasUnsolicitedJoinRequest = false

    /// How long after its start or return a member's join requests do not count as unsolicited. It sends them on the
    /// paths that it had before.
    private static let settlingTime = Duration.seconds(30)
    /// The number of round trips from a welcome until the table of a small cluster has been read.
    private static let roundTripsForTable = 6
    /// How long new machines leave to their other seeds before they create an encrypted cluster together.
    private static let headStart = Duration.seconds(1)
    /// How long a seed gets no join request after a live member has answered for it.
    private static let seedPause = Duration.seconds(60)

    init(_ configuration: GossipConfiguration) {
        nodeID = configuration.identity.nodeID
        own = configuration.own.endpoint
        timeout = configuration.joinTimeout
        verifyRecord = configuration.verifyRecord
        hasSeeds = configuration.hasSeeds
        timing = configuration.timing
        contradicts = configuration.contradicts
        objection = configuration.objection
        canEncrypt = configuration.canEncrypt
        founding = configuration.founding
        tokenSeeds = configuration.tokenSeeds
        offer = configuration.offer
    }

    var isSearching: Bool { search != nil }
    /// Whether this node lacks the settings, and accepts them only from a member.
    var awaitsMember: Bool { !isSettled && founding != .freely }
    private var mustWait: Bool { !isSettled && founding == .never }

    var nextDeadline: Instant? { [search?.nextAttempt, search?.until, nextSeedCheck].lazy.compactMap(\.self).min() }

    // MARK: Start and end

    mutating func restartTimeout(_ now: Instant) { deadline = now + timeout }

    func timeLeft(at now: Instant) -> Duration { max(deadline - now, .zero) }

    /// - Parameter isAlone: the node has neither seeds nor stored members.
    mutating func start(isAlone: Bool, _ now: Instant) -> [Effect] {
        startedAt = now
        if !isAlone { search = Search(nextAttempt: now, until: isSettled ? nil : deadline) }
        return hasSeeds ? [.resolveSeeds] : []
    }

    /// Notes that the cluster uses these settings.
    mutating func settled(_ settings: NetworkSettings) {
        offer.settings = settings
        offer.agreed = true
        isSettled = true
        search?.until = nil
    }

    /// Returns the effect by which this node creates a cluster alone.
    func create() -> Effect {
        let settings = withDefaultBackend(offer.settings)
        return objection(settings, true).map(Effect.object) ?? .settle(settings)
    }

    private func withDefaultBackend(_ settings: NetworkSettings) -> NetworkSettings {
        // 0.5.1 does not say whether it names a backend.
        let isNamed = offer.namesBackend || settings.backend != .vxlan || settings.directRouting || settings.isAutomatic
        return canEncrypt && !isNamed ? settings.encrypted : settings
    }

    mutating func synchronised(_ now: Instant, using random: inout SplitMix64) {
        search = nil
        if hasSeeds { nextSeedCheck = now + random.jittered(timing.reconnect) }
    }

    /// Ends the search for the cluster.
    mutating func finish() { search = nil }

    /// Forgets a node.
    mutating func remove(_ node: NodeID) {
        seedMembers = seedMembers.filter { $0.value.nodeID != node }
        if welcomedBy == node { welcomedBy = nil }
    }

    // MARK: Looking for others

    func isSeed(_ endpoint: Endpoint) -> Bool { seeds.contains(endpoint) }

    /// Creates a cluster if no node has answered in time. A node that may not create one reports that it is waiting.
    mutating func checkTimeout(_ now: Instant) -> [Effect] {
        guard let until = search?.until, until <= now else { return [] }
        search?.until = nil
        return [mustWait ? .waiting : create()]
    }

    /// - Parameter isSyncing: this node is reading a peer's table, so seeds that have answered get no further request.
    /// - Parameter hasContact: this node is metered, and `CheckIns` looks for the cluster, too.
    mutating func advance(
        isSyncing: Bool, hasContact: Bool, _ now: Instant, using random: inout SplitMix64
    ) -> [Effect] {
        guard var search, let next = search.nextAttempt, next <= now else { return [] }
        search.attempts += 1
        let backoff = Backoff(first: timing.joinRetry, doublings: hasContact ? 14 : mustWait ? 6 : 7)
        let wait = backoff.delay(after: search.attempts - 1)
        search.nextAttempt = now + random.jittered(wait)
        self.search = search
        var effects = seeds.shuffled(using: &random).filter { seed in
            (seed != own || mustWait) && (!isSyncing || seedMembers[seed] == nil)
        }.map { Effect.joinRequest(to: $0) }
        if hasSeeds, search.attempts.isMultiple(of: 4) { effects.append(.resolveSeeds) }
        return effects + [.search]
    }

    /// Checks periodically for seeds at whose addresses no live member is known.
    mutating func checkSeeds(_ detector: FailureDetector, _ now: Instant, using random: inout SplitMix64) -> [Effect] {
        guard let due = nextSeedCheck, due <= now else { return [] }
        nextSeedCheck = now + random.jittered(timing.reconnect)
        guard search == nil else { return [] }
        let isMissing = seeds.isEmpty || unknownSeed(detector, now, using: &random) != nil
        seedsMissedSince = isMissing ? seedsMissedSince ?? now : nil
        guard let since = seedsMissedSince else { return [] }
        if let pause = Reconnection.slowPauseForSeed(after: now - since) {
            nextSeedCheck = now + random.jittered(pause)
        }
        return [.resolveSeeds]
    }

    /// Handles the addresses that the seeds' names have resolved to.
    mutating func resolved(
        _ endpoints: [Endpoint], _ detector: FailureDetector, hasStarted: Bool, _ now: Instant,
        using random: inout SplitMix64
    ) -> [Effect] {
        // Attempts count only from the first resolved address on.
        if seeds.isEmpty, !endpoints.isEmpty { search?.attempts = 0 }
        seeds = endpoints
        seedMembers = seedMembers.filter { endpoints.contains($0.key) }
        guard hasStarted else { return [] }
        if !mustWait, !endpoints.isEmpty, endpoints.allSatisfy({ $0 == own }), detector.members.isEmpty {
            // This node is the only seed, so it is the first of its cluster.
            return (isSettled ? [] : [create()]) + [.synchronised]
        }
        if search != nil {
            // Without an address, the next attempt comes as planned.
            if !endpoints.isEmpty { search?.nextAttempt = now }
        } else if let seed = unknownSeed(detector, now, using: &random) {
            askedSeed = seed
            return [.joinRequest(to: seed)]
        }
        return []
    }

    /// Returns a random seed at whose address no live member is known.
    private mutating func unknownSeed(
        _ detector: FailureDetector, _ now: Instant, using random: inout SplitMix64
    ) -> Endpoint? {
        if tokenSeeds.contains(where: { isLiveMember(at: $0, detector, now) }) { hasUsedToken = true }
        let spent = hasUsedToken && detector.aliveCount > 0 ? tokenSeeds : []
        return seeds.filter { $0 != own && !spent.contains($0) && !isLiveMember(at: $0, detector, now) }
            .randomElement(using: &random)
    }

    private mutating func isLiveMember(at endpoint: Endpoint, _ detector: FailureDetector, _ now: Instant) -> Bool {
        if let known = seedMembers[endpoint], let current = detector.endpoint(ofLive: known.nodeID) {
            if current == endpoint { return true }
            if let welcomed = known.welcomed, now - welcomed < Self.seedPause { return true }
        }
        guard let node = detector.liveMember(at: endpoint) else { return false }
        seedMembers[endpoint] = SeedMember(nodeID: node)
        return true
    }

    // MARK: Being found

    /// - Parameter member: nil if the sender is unknown.
    mutating func noteJoinRequest(from source: Endpoint, by member: Member?, _ now: Instant) {
        func isDistant(_ endpoint: Endpoint) -> Bool { !endpoint.address.isPrivate && !endpoint.address.isLoopback }
        // Ignore requests if this node joins through a distant member. They then arrive on paths that it has opened
        // itself, as when a reinstalled machine answers the pings for its former self.
        guard isDistant(source), !seedMembers.keys.contains(where: isDistant) else { return }
        if let member {
            guard member.liveness == .alive, member.hasAnswered, now - member.since >= Self.settlingTime else { return }
        }
        hasUnsolicitedJoinRequest = true
    }

    /// The offer in a welcome.
    var sharedOffer: SettingsOffer {
        var shared = offer
        if shared.settings.isEncrypted { shared.settings.encryption = .marked }
        return shared
    }

    /// The offer in a join request. An encrypted node that has never had a peer asks as a new node does, because 0.5.1
    /// would spread its mark through the cluster that it meets.
    func request(isAlone: Bool) -> SettingsOffer {
        guard isAlone, offer.settings.isEncrypted else { return sharedOffer }
        return SettingsOffer(settings: offer.settings.unmarked, agreed: false, named: offer.named)
    }

    /// Decides between the offers of two nodes. Settings that are in use win, then the offer with more explicitly
    /// chosen values, then the offer of the lower nodeID.
    /// - Parameter isAlone: whether this node has never had a peer.
    mutating func agree(
        on theirs: SettingsOffer, from sender: NodeID, at source: Endpoint, isAlone: Bool, _ now: Instant
    ) -> Agreement {
        let isForeign = isSettled && theirs.agreed && !theirs.settings.agrees(with: offer.settings)
        if isForeign { return .foreign }
        hasComparedSettings = true
        if !isSettled, theirs.agreed {
            // However late the member answers, the node reads its table before it claims a subnet. The round trip is
            // at most as long as the answer has taken.
            if awaitsMember { restartTimeout(now) }
            deadline = max(deadline, now + min(now - startedAt, RoundTrip.limit) * Self.roundTripsForTable)
        }
        if awaitsMember {
            guard theirs.agreed else { return .lead }
            hasUsedToken = true
            return follow(theirs)
        }
        if !isSettled, !theirs.agreed {
            if isSeed(source) { newSeeds.insert(source) }
            if !theirs.namesBackend, awaitsOtherSeeds(now) { return .lead }
        }
        if theirs.settings.agrees(with: offer.settings) {
            let known = offer.settings
            if theirs.agreed || !offer.agreed { offer.settings.merge(unknownOf: theirs.settings) }
            let settings = adoptingMode(of: theirs, in: offer.settings)
            guard isSettled else {
                return objection(settings, !theirs.agreed).map(Agreement.objects) ?? .follow(settings)
            }
            guard isAlone, theirs.agreed, settings.isEncrypted != known.isEncrypted else {
                return .same(isNew: offer.settings != known)
            }
            return objection(settings, false).map(Agreement.objects) ?? .changeMode(settings)
        }
        if isSettled { return .lead }
        guard theirs.agreed || (theirs.named, nodeID) > (offer.named, sender) else { return .lead }
        return follow(theirs)
    }

    /// Whether a member of a VXLAN cluster may still answer. Once two machines have chosen encryption, they keep it, and
    /// would reach none of that cluster's containers.
    private func awaitsOtherSeeds(_ now: Instant) -> Bool {
        guard now - startedAt < Self.headStart, withDefaultBackend(offer.settings).isEncrypted else { return false }
        // There are no addresses with --discover, or until the seeds' names have resolved.
        return seeds.isEmpty ? hasSeeds : seeds.contains { $0 != own && !newSeeds.contains($0) }
    }

    private func follow(_ theirs: SettingsOffer) -> Agreement {
        guard !contradicts(theirs.settings) else { return .contradicts(theirs.settings) }
        let settings = adoptingMode(of: theirs, in: theirs.settings)
        return objection(settings, !theirs.agreed).map(Agreement.objects) ?? .follow(settings)
    }

    /// Returns the settings with the marks that this node takes when it joins the other node, or creates a cluster with it.
    private func adoptingMode(of theirs: SettingsOffer, in settings: NetworkSettings) -> NetworkSettings {
        if theirs.settings.isEncrypted { return settings.encrypted }
        let namesAuto = offer.settings.isAutomatic && (offer.namesBackend || !offer.settings.isEncrypted)
        var settings = settings.unmarked
        settings.isAutomatic = theirs.settings.isAutomatic || namesAuto
        return theirs.agreed || theirs.namesBackend ? settings : withDefaultBackend(settings)
    }

    /// Returns the evidence in these messages that a peer remembers this node. A node that lost its database asks such
    /// a peer for the settings. The peer treats the request as a replay until it carries a higher incarnation.
    func evidenceOfEarlierInstance(in messages: [GossipMessage]) -> [EarlierInstanceEvidence] {
        var signs: [EarlierInstanceEvidence] = []
        var signed: UInt64?
        for message in messages {
            switch message {
            case .ping(_, nodeID, _): signs.append(.pinged)
            case .record(let record, _, _, _) where record.nodeID == nodeID && verifyRecord(record):
                signed = record.version.sequence
            case .stale(let seen): if let signed { signs.append(.incarnation(seen, signed: signed)) }
            default: break
            }
        }
        return signs
    }

    /// Notes a peer's answer to a join request, which may come from the seed's address or from another address.
    /// - Parameter isKnown: whether the peer's record has arrived, so that its table can be read now.
    mutating func welcomed(by sender: NodeID, at source: Endpoint, isKnown: Bool, _ now: Instant) {
        if let seed = seeds.contains(source) ? source : askedSeed {
            if seed == askedSeed { askedSeed = nil }
            seedMembers[seed] = SeedMember(nodeID: sender, welcomed: now)
        }
        if !isKnown { welcomedBy = sender }
    }

    /// Returns true, once, if the peer welcomed this node before its record arrived. The exchange of tables can begin
    /// now.
    mutating func consumeWelcome(from node: NodeID) -> Bool {
        guard welcomedBy == node else { return false }
        welcomedBy = nil
        return true
    }
}
