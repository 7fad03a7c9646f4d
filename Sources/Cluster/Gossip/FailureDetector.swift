internal import Addressing
internal import LeaseLedger
internal import Paths

/// Tracks the members and their liveness: SWIM's failure detector (Das, Gupta and Motivala, 2002) with Lifeguard (arXiv
/// 1707.00788).
///
/// In each period it pings one member, and each member once a round (SWIM §4.1, §4.3). A member that does not answer is
/// pinged again, also by other members, and then suspected. If it does not refute the suspicion, it is declared
/// `unreachable`. Pings are repeated within the period, because there is no TCP to fall back on. A node that is slow
/// itself waits longer (Lifeguard). The probe of a member on a slow link waits longer too, while other probes go on.
///
/// Down members are pinged every few seconds for as long as their records exist. That heals partitions.
///
/// The `PathTable` knows how members are reached. If it has no path to a member behind NAT, that member is pinged
/// through its *fixed helpers*: three members to which a node behind NAT sends regularly.
///
/// If a path's policy says so, the member is not probed in its turn, and its `Guardians` judge its liveness.
///
/// A metered node and its peers beyond the LAN do not *watch* each other: they exchange no probes or broadcasts. Its
/// contact judges its liveness for the whole cluster, and tells it the liveness of the other members.
struct FailureDetector: Sendable {
    enum Input {
        /// A record adds a member or changes its address. `incarnation` 0: the sending peer does not know whether the
        /// node is alive.
        case record(NodeRecord, Liveness, incarnation: UInt64)
        /// A peer from the store. It is not known yet whether it answers.
        case remembered(NodeRecord, incarnation: UInt64)
        /// A datagram from a member, after `admit` has accepted it.
        case heard(DatagramHeader, from: Destination)
        case rumours([Rumour])
        case acknowledgement(sequence: UInt32, by: NodeID)
        /// The state of the path to a member. `isNear`: the two nodes share a LAN, and one of them is metered.
        case path(NodeID, works: Bool, isNear: Bool, RoundTrip)
        case roundTrip(NodeID, RoundTrip)
        case policy(NodeID, PathPolicy)
        /// The containers' packets do not arrive on some path.
        case doubted
        case negativeAcknowledgement(sequence: UInt32)
        /// The node at `origin` asks this node, as a metered node's contact, whether that metered node is live.
        case inquiry(sequence: UInt32, subject: NodeID, origin: Destination)
        /// Whether this node is metered and has a contact.
        case hasContact(Bool)
        /// The members' liveness, as this node's contact reports it.
        case roll([(node: NodeID, state: Roll.State)])
        /// A member that this node does not watch has left a search or a request unanswered.
        case unanswered(NodeID)
        /// This metered node cannot reach any contact.
        case cutOff
        /// The node at `origin` wants this node to ping a member.
        case indirectPing(sequence: UInt32, target: NodeID, origin: Destination)
        /// Nothing listens at this endpoint (ICMP port unreachable).
        case portUnreachable(Endpoint)
        /// A peer has seen a higher incarnation of this node than its current incarnation. `signed`: the last sequence
        /// number that this node has signed.
        case higherIncarnationSeen(UInt64, signed: UInt64)
        /// A router translates this node's address.
        case behindNAT
        /// This node's public name resolves to the address at which peers see it.
        case notBehindNAT
        /// This node has exchanged its table with a peer, or has no peer.
        case synchronised
        /// This node is looking for its cluster: ping some members that are down or were not heard yet.
        case search
        /// The process was suspended or starved of CPU time for this long, so the members' silence proves nothing.
        case paused(Duration)
        /// This node is one of many that have just started, and all are busy with each other's records.
        case massStart
        case tick
    }

    enum Effect {
        /// Ping a member. `rumour`: its liveness as this node knows it, if it is suspected or down (Lifeguard, "buddy
        /// system").
        case ping(NodeID, sequence: UInt32, rumour: LivenessUpdate?)
        case askHelper(NodeID, sequence: UInt32, target: NodeID, at: Endpoint)
        case inquire(of: NodeID, sequence: UInt32, subject: NodeID)
        case acknowledge(sequence: UInt32, to: Destination)
        case acknowledgeNegatively(sequence: UInt32, to: Destination)
        /// Tell a member the rumour about itself.
        case inform(LivenessUpdate, to: Destination)
        case show([LivenessUpdate], to: Destination)
        /// This member is being re-probed, because it may be back.
        case reprobed(NodeID)
        /// Broadcast the liveness of this member or of the node itself.
        case spread(NodeID)
        case joined(NodeID, Liveness)
        /// `affectsLeases`: whether the member has become live or gone down, or an assumption about that has ended.
        case changed(NodeID, from: Liveness, to: Liveness, affectsLeases: Bool)
        /// This node has a new incarnation.
        case raised(UInt64)
    }

    /// A peer's statement about the liveness of a member or of this node.
    struct Rumour {
        var update: LivenessUpdate
        /// The sequence number that the subject has signed last. Nil if this node has no record of it.
        var signed: UInt64?

        /// The maximum gap between the incarnation in a rumour and the last sequence number that its subject has
        /// signed. An incarnation starts at the sequence number, and a node signs a new record before it exceeds its
        /// reserved numbers. A forged high incarnation therefore gains nothing: the accused node can always go higher.
        fileprivate static let maxIncarnationGap: UInt64 = 1 << 21

        fileprivate var isPlausible: Bool { signed.map { update.incarnation <= $0 + Self.maxIncarnationGap } ?? false }
    }

    /// The result of checking a datagram's incarnation and counter.
    enum Admission {
        case accepted
        /// The incarnation is far above the sender's signed sequence number. A newer record may explain that.
        case implausibleIncarnation
        /// The datagram was received before, or comes from an earlier instance of the member.
        case replayed
        /// The datagram is from an earlier incarnation. The member may have lost its state, and must be told the
        /// current incarnation.
        case outdated(UInt64)
    }

    let nodeID: NodeID
    private let timing: GossipTiming
    private(set) var incarnation: UInt64
    private(set) var members = OverlayDictionary<NodeID, Member>()
    private(set) var counters: [GossipCounter: UInt64] = [:]
    private var random: SplitMix64
    /// How reliably this node hears others: 0 is healthy, 8 the worst. Probe interval and timeouts are multiplied by it
    /// plus one (Lifeguard's "local health multiplier", §3.A).
    private var healthScore = 0
    /// The time until which the health score counts as at least `starvedScore`. Nil unless the process has just
    /// stalled, or is part of a mass start.
    private var starvedUntil: Instant?
    private var hasSeenMassStart = false
    private var isSynchronised = false
    /// When this node next pings its fixed helpers. Nil if it is not behind NAT.
    private var nextKeepalive: Instant?

    /// The live members that this node watches, in probing order.
    private var order = ProbeOrder()
    /// The live members that this node does not watch.
    private var unwatched: [NodeID] = []
    private var guardians: Guardians
    private var hasContact = false
    /// When to look for metered members that nobody vouches for. Nil if there are none.
    private var nextReview: Instant?
    private var nextProbe: Instant?
    /// The running probes, at most one for each member. On a LAN, each probe ends before the next begins.
    private var probes: [Probe] = []
    private var pings: [UInt32: OutstandingPing] = [:]
    private var suspicions: [NodeID: Suspicion] = [:]
    /// The node that last reported each member as unresponsive, first hand.
    private var accusers: [NodeID: NodeID] = [:]

    /// The members that are not live, in no particular order.
    private var down: [NodeID] = []
    private var nextReconnect: Instant?
    private var reprobes = ReprobeQueue()

    /// The effects of the input that is being handled.
    private var effects: [Effect] = []

    /// The minimum suspicion timeout for a distant member. A modem's queue can fill at any moment, and the refutation
    /// has to pass through it.
    private static let minDistantSuspicion = RoundTrip.limit + .seconds(1)
    /// The limit on outstanding pings, such as pings for other nodes or to check a rumour. The node's own probes are
    /// few, and may exceed it.
    static let maxPings = 1_024
    private static let maxProbes = 16
    /// The maximum number of metered clients to which each update is sent. Further clients get it with their next
    /// check-in.
    private static let maxClients = 512
    /// The interval between pings of the fixed helpers. Routers remember a connection for at least 30 seconds.
    private static let keepaliveInterval = Duration.seconds(20)
    /// A node behind NAT re-probes a long-absent member in only one of this many turns, because a member that returns
    /// makes contact by itself.
    private static let absentContactShare = 12
    private static let longAbsence = Duration.seconds(180)
    private static let viewLength = 48
    private static let viewPause = Duration.seconds(2)
    /// The largest factor by which poor health extends a suspicion timeout. Every suspicion must end.
    private static let maxSuspicionFactor = 3
    /// The minimum health score after a stall. A node that is starved of CPU time reads its answers late, and
    /// accusations would add to the load. Unlike a raised score, this minimum ends soon after the last stall.
    private static let starvedScore = 3
    private static let starvedTime = Duration.seconds(2)
    /// The cluster size from which a mass start keeps each member busy for seconds, even after this node has caught up.
    private static let minMassStartMembers = 32
    private static let massStartGrace = Duration.seconds(8)
    /// A member that was heard within this time is not declared unreachable because of another member's report.
    private static let recentlyHeardSpan = Duration.seconds(1)
    /// How long a metered member stays live while nobody vouches for it. In this time it misses two check-ins, or finds
    /// another contact.
    private static let maxTimeUnvouched = Duration.seconds(290)
    private static let reviewInterval = Duration.seconds(10)
    /// How long a metered client may leave searches and requests unanswered. Mobile networks have gaps of some seconds.
    private static let maxTimeUnanswered = Duration.seconds(15)
    /// The largest accepted gap between a datagram's incarnation and the sequence number that its sender has signed
    /// last. It is larger than that of a rumour, because a refutation exceeds the rumour.
    private static let maxDatagramIncarnationGap: UInt64 = 1 << 22

    init(nodeID: NodeID, incarnation: UInt64, timing: GossipTiming, seed: UInt64) {
        self.nodeID = nodeID
        self.incarnation = incarnation
        self.timing = timing
        guardians = Guardians(nodeID: nodeID)
        random = SplitMix64(seed: seed)
    }

    mutating func handle(_ input: Input, at now: Instant) -> [Effect] {
        if let end = starvedUntil, end <= now { starvedUntil = nil }
        switch input {
        case .record(let record, let liveness, let incarnation): add(record, liveness, incarnation, now)
        case .remembered(let record, let incarnation): remember(record, incarnation, now)
        case .heard(let header, let source): heard(header, from: source, now)
        case .rumours(let rumours): for rumour in rumours where rumour.isPlausible { merge(rumour.update, now) }
        case .acknowledgement(let sequence, let sender): acknowledged(sequence, by: sender, now)
        case .path(let subject, let works, let isNear, let roundTrip):
            members[subject]?.roundTrip = roundTrip
            members[subject]?.hasPath = works
            members[subject]?.isNear = isNear
            updateWatching(subject, now)
        case .roundTrip(let subject, let roundTrip): members[subject]?.roundTrip = roundTrip
        case .policy(let subject, let policy):
            members[subject]?.follow(policy, now)
            if policy.isLeftToGuardians { guardians.start(now) }
        case .doubted: guardians.expediteTurn(members, now)
        case .negativeAcknowledgement(let sequence): negativelyAcknowledged(sequence, now)
        case .inquiry(let sequence, let subject, let origin): vouch(for: subject, sequence, to: origin)
        case .hasContact(let hasContact): setHasContact(hasContact, now)
        case .roll(let states): for (subject, state) in states { follow(state, of: subject, now) }
        case .unanswered(let subject): unanswered(subject, now)
        case .cutOff: cutOff(now)
        case .indirectPing(let sequence, let target, let origin): relay(sequence, target, for: origin, now)
        case .portUnreachable(let endpoint): portUnreachable(endpoint, now)
        case .higherIncarnationSeen(let seen, let signed):
            if seen > incarnation, seen <= signed + Rumour.maxIncarnationGap { raiseIncarnation(above: seen) }
        case .behindNAT:
            nextKeepalive = now
            guardians.setBehindNAT(true, now)
            for subject in members.all.keys { members[subject]?.roundTrip.isRemote = true }
        case .notBehindNAT:
            nextKeepalive = nil
            guardians.setBehindNAT(false, now)
        case .synchronised:
            isSynchronised = true
            if nextKeepalive != nil { nextKeepalive = now }
            planReprobes(now)
        case .search: search(now)
        case .paused(let span): paused(for: span, now)
        case .massStart: if liveCount >= Self.minMassStartMembers { noteMassStart(now) }
        case .tick: break
        }
        advance(now)
        assert(pings.count <= Self.maxPings + Self.maxProbes)
        defer { effects = [] }
        return effects
    }

    private mutating func advance(_ now: Instant) {
        expireSuspicions(now)
        expirePings(now)
        advanceProbe(now)
        for subject in guardians.advance(members, live: order.members, now) where beginProbe(of: subject, now) {
            guardians.noteProbe(of: subject, now)
        }
        advanceReprobes(now)
        pingFixedHelpers(now)
        reviewMeteredMembers(now)
    }

    /// The latest time for the next `handle(.tick)`. Nil if only another input can change anything.
    var nextDeadline: Instant? {
        [
            nextProbe, probes.lazy.map(\.nextStep).min(), nextReconnect, reprobes.nextDeadline, nextKeepalive,
            suspicions.earliestDeadline, pings.earliestDeadline, nextReview, guardians.nextDeadline,
        ].lazy.compactMap { $0 }.min()
    }

    /// Removes all state of a member.
    mutating func remove(_ subject: NodeID) {
        guard let member = members[subject] else { return }
        if member.liveness.isLive { removeFromLive(subject) } else { down.removeAll { $0 == subject } }
        members[subject] = nil
        suspicions[subject] = nil
        accusers[subject] = nil
        guardians.remove(subject)
        reprobes.remove(subject)
        pings = pings.filter { $0.value.target != subject }
        probes.removeAll { $0.target == subject }
    }

    // MARK: Queries

    var isBehindNAT: Bool { nextKeepalive != nil }

    var liveCount: Int { order.members.count + unwatched.count }

    /// The number of live members that get no probes or broadcasts.
    var unwatchedCount: Int { unwatched.count }

    /// The live metered members that have this node as their contact, and that it has heard.
    var clients: [NodeID] {
        let all = unwatched.lazy.filter { members[$0]?.contact == nodeID && members[$0]?.lastHeard != nil }
        return Array(all.prefix(Self.maxClients))
    }

    /// Returns a member's entry for a `Roll`.
    func state(of subject: NodeID) -> Roll.State {
        guard let member = members[subject], !member.liveness.isLive else { return .live }
        if member.isAssumed { return .unknown }
        return member.liveness == .left ? .left : .unreachable
    }

    /// The number of live members that are not suspected.
    var aliveCount: Int { liveCount - suspicions.count }

    /// Returns the current liveness of a member or of this node, for a broadcast. Nil if the member is unknown, or its
    /// liveness is only assumed.
    func update(of subject: NodeID) -> LivenessUpdate? {
        guard subject != nodeID else { return LivenessUpdate(nodeID: nodeID, incarnation: incarnation) }
        guard let member = members[subject], !member.isAssumed else { return nil }
        return LivenessUpdate(
            nodeID: subject, incarnation: member.incarnation, liveness: member.liveness,
            accuser: accusers[subject] ?? nodeID)
    }

    /// Whether the member is live, and that is not just an assumption.
    func isHeardLive(_ subject: NodeID) -> Bool {
        members[subject].map { $0.liveness.isLive && !$0.isAssumed } ?? false
    }

    /// Returns the first endpoint in a member's record. Nil if the member is not live.
    func endpoint(ofLive subject: NodeID) -> Endpoint? {
        members[subject].flatMap { $0.liveness.isLive ? $0.endpoint : nil }
    }

    func liveMember(at endpoint: Endpoint) -> NodeID? { live.first { members[$0]?.endpoint == endpoint } }

    var live: [NodeID] { unwatched.isEmpty ? order.members : order.members + unwatched }

    /// Returns up to `count` different live members that this node watches and reaches, chosen at random.
    mutating func randomLive(_ count: Int, except excluded: NodeID? = nil) -> [NodeID] {
        let live = order.members
        guard !live.isEmpty, count > 0 else { return [] }
        var chosen: [NodeID] = []
        var attempts = 0
        let isSmall = live.count <= 4 * count
        let most = isSmall ? live.count : 8 * count
        let offset = Int.random(in: 0..<live.count, using: &random)
        while chosen.count < count, attempts < most {
            let index = isSmall ? (offset + attempts) % live.count : Int.random(in: 0..<live.count, using: &random)
            attempts += 1
            let candidate = live[index]
            guard candidate != excluded, !chosen.contains(candidate), members[candidate]?.isReachable == true else {
                continue
            }
            chosen.append(candidate)
        }
        return chosen
    }

    // MARK: Room for members

    /// The answer to whether the table has room for one more member.
    enum Room {
        case free
        case afterEvicting(NodeID)
        /// The table is full. `shouldReport`: whether to tell the operator.
        case none(shouldReport: Bool)
    }

    /// Decides whether a node fits into the table. A node with the cluster key can invent any number of members, so
    /// their number is limited. A full table admits only a node that contacts this node itself, in place of a member
    /// that has never answered a ping. Second-hand records may be invented, and an evicted member must not return with
    /// the next exchange.
    mutating func room(for subject: NodeID, isFirstHand: Bool, limit: Int, at now: Instant) -> Room {
        guard subject != nodeID, members[subject] == nil, members.count >= limit else { return .free }
        if isFirstHand, let evicted = evictionCandidate(at: now) {
            counters[.membersEvicted, default: 0] += 1
            return .afterEvicting(evicted)
        }
        counters[.membersRefused, default: 0] += 1
        return .none(shouldReport: counters[.membersRefused]?.nonzeroBitCount == 1)
    }

    /// Returns the member to evict. Invented members never answer a ping, but among many of them, a real member may not
    /// have been pinged yet. So members that never sent anything go first. Within each group, the member that went down
    /// last goes first, then the oldest member that has been silent for ten seconds.
    func evictionCandidate(at now: Instant) -> NodeID? {
        let unproven = members.all.lazy.filter { $0.value.answeredInstance == nil && !$0.value.isAssumed }
        for hasSent in [false, true] {
            let candidates = unproven.filter { ($0.value.lastHeard != nil) == hasSent }
            let down = candidates.filter { !$0.value.liveness.isLive }
            let unheard = candidates.filter { now - ($0.value.lastHeard ?? $0.value.since) > .seconds(10) }
            let isOlder = { (one: (key: NodeID, value: Member), other: (key: NodeID, value: Member)) in
                (one.value.since, one.key) < (other.value.since, other.key)
            }
            if let least = down.max(by: isOlder) ?? unheard.min(by: isOlder) { return least.key }
        }
        return nil
    }

    // MARK: Members

    private mutating func add(
        _ record: NodeRecord, _ liveness: Liveness, _ incarnation: UInt64, _ now: Instant
    ) {
        let subject = record.nodeID
        guard members[subject] == nil else {
            return follow(record, now)
        }
        let incarnation = incarnation <= record.version.sequence + Rumour.maxIncarnationGap ? incarnation : 0
        let reported: Liveness = liveness == .suspect ? .alive : liveness
        let first: Liveness = record.role == .departed ? .left : reported
        members[subject] = Member(
            endpoint: record.endpoint, liveness: first, incarnation: incarnation, since: now,
            isAssumed: incarnation == 0)
        if first.isLive { addToLive(subject, now) } else { addToDown(subject, now) }
        follow(record, now)
        effects.append(.joined(subject, first))
    }

    private mutating func remember(_ record: NodeRecord, _ incarnation: UInt64, _ now: Instant) {
        let subject = record.nodeID
        guard subject != nodeID, members[subject] == nil else { return }
        members[subject] = Member(
            endpoint: record.endpoint, liveness: record.role == .departed ? .left : .unreachable,
            incarnation: incarnation, since: now, isAssumed: true)
        follow(record, now)
        addToDown(subject, now)
    }

    private mutating func follow(_ record: NodeRecord, _ now: Instant) {
        members[record.nodeID]?.follow(record, now)
        guardians.follow(record, now)
        if record.contact != nil { nextReview = nextReview ?? now + Self.reviewInterval }
        updateWatching(record.nodeID, now)
    }

    private mutating func removeFromLive(_ subject: NodeID) {
        order.remove(subject)
        unwatched.removeAll { $0 == subject }
    }

    private mutating func addToLive(_ subject: NodeID, _ now: Instant) {
        guard members[subject]?.isWatched != false else { return unwatched.append(subject) }
        order.insert(subject, using: &random)
        if nextProbe == nil { nextProbe = now + timing.probeInterval * Double.random(in: 0..<1, using: &random) }
    }

    private mutating func addToDown(_ subject: NodeID, _ now: Instant) {
        down.append(subject)
        if nextReconnect == nil { nextReconnect = now + random.jittered(timing.reconnect) }
    }

    /// Accepts each datagram of a member once, and none of an earlier incarnation. Nil if the sender is not a member.
    /// - Parameter signed: the sequence number that the sender has signed last. Nil if this node has no record of it.
    mutating func admit(_ header: DatagramHeader, signed: UInt64?, at now: Instant) -> Admission? {
        guard let member = members[header.sender] else { return nil }
        guard let signed, header.incarnation <= signed + Self.maxDatagramIncarnationGap else {
            return .implausibleIncarnation
        }
        if member.window?.isOf(header) == true {
            return members[header.sender]?.window?.admit(header.counter) == true ? .accepted : .replayed
        }
        guard header.incarnation >= member.incarnation, member.window?.runNonce != header.runNonce else {
            if let last = member.lastCorrection, now - last <= .milliseconds(500) { return .replayed }
            members[header.sender]?.lastCorrection = now
            return .outdated(member.incarnation)
        }
        members[header.sender]?.window = ReplayWindow(header)
        return .accepted
    }

    /// Takes a datagram as proof that its sender is alive at its incarnation. If the member still counts as suspect or
    /// down, sends it that state, so that the member refutes it.
    private mutating func heard(_ header: DatagramHeader, from source: Destination, _ now: Instant) {
        guard var member = members[header.sender] else { return }
        if member.window == nil { member.window = ReplayWindow(header) }
        member.lastHeard = now
        member.unansweredSince = nil
        member.vouchedAt = now
        members[header.sender] = member
        if member.isOverridden(byLifeAt: header.incarnation) {
            let wasLive = member.liveness.isLive
            change(header.sender, to: .alive, header.incarnation, accuser: nil, now)
            if !wasLive { sendView(to: header.sender, at: source, now) }
        } else if member.liveness != .alive, now - (member.lastReprobe ?? .zero) > .milliseconds(200) {
            members[header.sender]?.lastReprobe = now
            if let rumour = update(of: header.sender) { effects.append(.inform(rumour, to: source)) }
            // An overloaded member sends many datagrams before it reads the first view.
            let isViewDue = member.lastView.map { now - $0 >= Self.viewPause } ?? true
            if !member.liveness.isLive, isViewDue { sendView(to: header.sender, at: source, now) }
        }
    }

    /// Tells a member that is back which others are alive. After a partition, it learns of many at once.
    private mutating func sendView(to receiver: NodeID, at destination: Destination, _ now: Instant) {
        let live = live
        guard !live.isEmpty, members[receiver]?.isWatched == true else { return }
        members[receiver]?.lastView = now
        let start = Int.random(in: 0..<live.count, using: &random)
        // The order is random, so any part of it will do.
        let seen = (live[start...] + live[..<start]).lazy.compactMap { [members] subject -> LivenessUpdate? in
            guard let member = members[subject], member.liveness == .alive, !member.isAssumed else { return nil }
            return LivenessUpdate(nodeID: subject, incarnation: member.incarnation)
        }.prefix(Self.viewLength)
        let updates = Array(seen)
        if !updates.isEmpty { effects.append(.show(updates, to: destination)) }
    }

    // MARK: Rumours and suspicions

    private mutating func merge(_ update: LivenessUpdate, _ now: Instant) {
        guard update.nodeID != nodeID else { return refute(update, now) }
        guard let member = members[update.nodeID] else { return }
        switch update.liveness {
        case .alive:
            if member.isOverridden(byLifeAt: update.incarnation) {
                change(update.nodeID, to: .alive, update.incarnation, accuser: nil, now)
            } else if !member.liveness.isLive, update.incarnation == member.incarnation {
                reprobes.add(update.nodeID, now)
            }
        case .suspect: suspect(update, now)
        case .unreachable, .left:
            let counts = update.incarnation >= member.incarnation && member.liveness < update.liveness
            guard counts, member.liveness.isLive || update.liveness == .left else { return }
            if update.liveness == .unreachable, ignoresDownReports(member) { return }
            let freshness = max(Self.recentlyHeardSpan, member.roundTrip.smoothed ?? .zero)
            if update.liveness == .unreachable, let heard = member.lastHeard, now - heard < freshness {
                // This node has just heard the member, but the accuser has not. A suspicion is enough, because the
                // member can refute it.
                return suspect(update, now)
            }
            change(update.nodeID, to: update.liveness, update.incarnation, accuser: update.accuser, now)
        }
    }

    private mutating func refute(_ update: LivenessUpdate, _ now: Instant) {
        guard update.liveness != .alive, update.incarnation >= incarnation else { return }
        if update.liveness == .suspect { adjustHealth(by: 1) }
        if update.liveness == .unreachable { reprobeDownMembers(now) }
        counters[.refutations, default: 0] += 1
        raiseIncarnation(above: update.incarnation)
    }

    private mutating func raiseIncarnation(above seen: UInt64) {
        guard seen < NodeRecord.maxCounter else { return }
        incarnation = max(incarnation, seen) + 1
        effects += [.raised(incarnation), .spread(nodeID)]
    }

    private mutating func suspect(_ update: LivenessUpdate, _ now: Instant) {
        guard let member = members[update.nodeID], member.liveness.isLive, update.incarnation >= member.incarnation
        else { return }
        if member.liveness == .suspect, update.incarnation == member.incarnation {
            if suspicions[update.nodeID]?.confirm(by: update.accuser) == true {
                accusers[update.nodeID] = update.accuser
                effects.append(.spread(update.nodeID))
            }
            return
        }
        change(update.nodeID, to: .suspect, update.incarnation, accuser: update.accuser, now)
        if update.accuser != nodeID { check(update.nodeID, now) }
    }

    /// Suspects a member that has not answered this node's ping, which was sent when the member had this incarnation.
    /// If it has refuted a suspicion since then, it is not accused again. Otherwise, with late answers on a busy
    /// cluster, every refutation would be met by the next accusation.
    private mutating func accuse(_ subject: NodeID, at incarnation: UInt64, _ now: Instant) {
        guard let member = members[subject], member.liveness.isLive, member.isWatched,
            member.incarnation <= incarnation
        else { return }
        suspect(
            LivenessUpdate(nodeID: subject, incarnation: member.incarnation, liveness: .suspect, accuser: nodeID), now)
    }

    private mutating func change(
        _ subject: NodeID, to liveness: Liveness, _ incarnation: UInt64, accuser: NodeID?, spreads: Bool = true,
        _ now: Instant
    ) {
        guard var member = members[subject] else { return }
        let (previous, wasAssumed) = (member.liveness, member.isAssumed)
        member.incarnation = max(member.incarnation, incarnation)
        member.isAssumed = false
        member.liveness = liveness
        if previous != liveness { member.since = now }
        if liveness == .alive { member.vouchedAt = now }
        members[subject] = member
        accusers[subject] = accuser
        suspicions[subject] =
            liveness == .suspect
            ? Suspicion(
                accuser: accuser ?? nodeID, at: now, peers: member.isWatched ? order.members.count : liveCount,
                interval: suspicionTime(of: member)) : nil
        if previous.isLive, !liveness.isLive {
            removeFromLive(subject)
            addToDown(subject, now)
        } else if !previous.isLive, liveness.isLive {
            down.removeAll { $0 == subject }
            addToLive(subject, now)
        }
        if spreads { effects.append(.spread(subject)) }
        if liveness == .suspect { counters[.suspicions, default: 0] += 1 }
        guard previous != liveness || wasAssumed else { return }
        // A member that was only assumed to be live and is now suspected stays live.
        let endsAssumption = wasAssumed && liveness != .suspect
        let affectsLeases = previous.isLive != liveness.isLive || endsAssumption
        effects.append(.changed(subject, from: previous, to: liveness, affectsLeases: affectsLeases))
        if liveness.isLive, !previous.isLive, !wasAssumed { reprobeDownMembers(now) }
    }

    private func suspicionTime(of member: Member) -> Duration {
        let usual = timing.suspicion * min(healthFactor, Self.maxSuspicionFactor)
        return member.roundTrip.isDistant ? max(Self.minDistantSuspicion, member.roundTrip.failureTimeout) : usual
    }

    private mutating func expireSuspicions(_ now: Instant) {
        for (subject, suspicion) in suspicions.due(now) {
            guard let member = members[subject] else { continue }
            let timeout = probeTimeout(of: subject)
            let wasHeard = member.lastHeard.map { $0 > suspicion.started } ?? false
            if wasHeard, member.hasAnswered {
                // The member is alive, whatever others report. It has received the suspicion and will refute it.
                suspicions[subject]?.delay(by: (now - suspicion.started) / 2)
            } else if !member.isWatched {
                change(subject, to: .unreachable, member.incarnation, accuser: accusers[subject], now)
            } else if wasHeard || !suspicion.isConfirmed, !suspicion.isChecked, pings.count < Self.maxPings {
                // Ping the member first: few members share the suspicion, or the datagram that was heard from it may be
                // a replay.
                suspicions[subject]?.noteCheck()
                suspicions[subject]?.delay(by: timeout)
                ping(subject, newSequence(), .check, deadline: now + timeout, now)
            } else {
                change(subject, to: .unreachable, member.incarnation, accuser: nodeID, now)
            }
        }
    }

    private mutating func paused(for span: Duration, _ now: Instant) {
        starvedUntil = max(starvedUntil ?? now, now + Self.starvedTime)
        for (index, probe) in probes.enumerated() { probes[index].deadline = now + probeTimeout(of: probe.target) }
        pings.delayAll(by: span)
        suspicions.delayAll(by: span)
        for subject in unwatched { members[subject]?.extendDeadline(span) }
    }

    /// Lengthens the timeouts for a mass start, and extends the running suspicions once. The seeds are the busiest
    /// nodes, and may be suspected while this node knows only them. The timeout of such a suspicion is far too short.
    private mutating func noteMassStart(_ now: Instant) {
        if !hasSeenMassStart { suspicions.delayAll(by: Self.massStartGrace) }
        hasSeenMassStart = true
        starvedUntil = now + Self.massStartGrace
    }

    // MARK: Probes

    private mutating func advanceProbe(_ now: Instant) {
        for index in probes.indices.reversed() where probes[index].nextStep <= now {
            if probes[index].deadline <= now {
                failProbe(probes.remove(at: index), now)
            } else {
                repeatProbe(index, now)
            }
        }
        guard let due = nextProbe, due <= now else { return }
        nextProbe = order.members.isEmpty ? nil : now + scaled(timing.probeInterval)
        guard probes.count < Self.maxProbes, let target = order.nextMember(using: &random) else { return }
        if members[target]?.isLeftToGuardians != true { _ = beginProbe(of: target, now) }
    }

    /// - Returns: false if the member is being probed already, or too many others are.
    private mutating func beginProbe(of target: NodeID, _ now: Instant) -> Bool {
        guard probes.count < Self.maxProbes, let member = members[target],
            !probes.contains(where: { $0.target == target })
        else { return false }
        counters[.probes, default: 0] += 1
        let sequence = newSequence()
        let deadline = now + probeTimeout(of: target)
        probes.append(
            Probe(
                target: target, incarnation: member.incarnation, sequence: sequence, deadline: deadline,
                nextStep: min(now + member.roundTrip.timeout, deadline)))
        ping(target, sequence, .probe, deadline: deadline, now)
        return true
    }

    private func probeTimeout(of subject: NodeID) -> Duration {
        wait(for: subject, atLeast: scaled(timing.probeTimeout))
    }

    /// Returns how long a ping of a member may go unanswered.
    private func wait(for subject: NodeID, atLeast least: Duration) -> Duration {
        max(least, members[subject]?.roundTrip.failureTimeout ?? .zero)
    }

    private mutating func repeatProbe(_ index: Int, _ now: Instant) {
        var running = probes[index]
        guard let member = members[running.target] else { return }
        running.repetitions += 1
        let wait = Backoff(first: member.roundTrip.timeout, doublings: 3).delay(after: running.repetitions)
        running.nextStep = min(now + wait, running.deadline)
        effects.append(.ping(running.target, sequence: running.sequence &+ UInt32(running.repetitions), rumour: nil))
        if running.repetitions <= 2 {
            var helpers = member.isBehindNAT ? fixedHelpers(of: running.target) : []
            let others = randomLive(timing.indirectProbes - helpers.count, except: running.target)
            helpers += others.filter { [helpers] in !helpers.contains($0) }
            for helper in helpers { ask(helper, toPing: running.target, running.sequence) }
            running.helpers = max(running.helpers, helpers.count)
        }
        probes[index] = running
    }

    private mutating func failProbe(_ failed: Probe, _ now: Instant) {
        pings[failed.sequence] = nil
        counters[.probesFailed, default: 0] += 1
        // If helpers do not answer either, this node is more likely at fault than the target.
        let missing = failed.helpers - failed.negatives
        if failed.helpers > 0, missing >= failed.helpers { adjustHealth(by: 1) }
        accuse(failed.target, at: failed.incarnation, now)
    }

    private mutating func adjustHealth(by difference: Int) { healthScore = min(max(healthScore + difference, 0), 8) }

    private var healthFactor: Int { max(healthScore, starvedUntil == nil ? 0 : Self.starvedScore) + 1 }

    private func scaled(_ span: Duration) -> Duration { span * healthFactor }

    private mutating func ping(
        _ target: NodeID, _ sequence: UInt32, _ purpose: OutstandingPing.Purpose, deadline: Instant, _ now: Instant
    ) {
        guard let member = members[target] else { return }
        pings[sequence] = OutstandingPing(
            target: target, incarnation: member.incarnation, purpose: purpose, deadline: deadline)
        if !member.isReachable, !purpose.isForOthers {
            var helper = fixedHelpers(of: target).randomElement(using: &random)
            // Only a node behind NAT needs another helper: the member can reach a public node itself.
            if helper == nil, isBehindNAT { helper = randomLive(1, except: target).first }
            if let helper { return ask(helper, toPing: target, sequence) }
        }
        let rumour = member.liveness == .alive ? nil : update(of: target)
        effects.append(.ping(target, sequence: sequence, rumour: rumour))
    }

    private mutating func ask(_ helper: NodeID, toPing target: NodeID, _ sequence: UInt32) {
        guard let member = members[target] else { return }
        effects.append(.askHelper(helper, sequence: sequence, target: target, at: member.endpoint))
    }

    /// Returns the members that ping a node behind NAT for others. All nodes that know the same members choose the same
    /// three.
    private func fixedHelpers(of subject: NodeID) -> [NodeID] {
        let candidates = order.members.filter { $0 != subject && members[$0]?.isBehindNAT == false }
        let ranked = candidates.map { (rank: Self.rank(of: $0, asHelperOf: subject), nodeID: $0) }
        return ranked.sorted { $0.rank < $1.rank }.prefix(timing.indirectProbes).map(\.nodeID)
    }

    /// Returns a helper's rank for a node, as a hash of both nodeIDs. The lowest rank is the first choice.
    static func rank(of helper: NodeID, asHelperOf subject: NodeID) -> UInt64 {
        Mixing.combine(UInt64(truncatingIfNeeded: subject.bits), UInt64(truncatingIfNeeded: helper.bits))
    }

    /// Pings the fixed helpers to which this node has no path. The `PathTable` keeps a working path open by itself.
    private mutating func pingFixedHelpers(_ now: Instant) {
        guard let due = nextKeepalive, due <= now else { return }
        nextKeepalive = now + Self.keepaliveInterval
        for helper in fixedHelpers(of: nodeID) where members[helper]?.hasPath == false && pings.count < Self.maxPings {
            ping(helper, newSequence(), .reprobe, deadline: now + wait(for: helper, atLeast: .seconds(1)), now)
        }
    }

    private mutating func newSequence() -> UInt32 {
        var sequence = UInt32.random(in: .min ... .max, using: &random)
        while pings[sequence] != nil { sequence &+= 1 }
        return sequence
    }

    private mutating func acknowledged(_ answered: UInt32, by sender: NodeID, _ now: Instant) {
        let probe = probes.first { answered &- $0.sequence <= $0.repetitions }
        let sequence = probe?.sequence ?? answered
        guard let ping = pings[sequence] else { return }
        if ping.target == sender { members[sender]?.noteAnswer() }
        if let member = members[ping.target], !member.liveness.isLive, ping.target != sender {
            // The member has just answered a helper. Without a direct path, it may never learn that it must refute.
            change(ping.target, to: .alive, member.incarnation, accuser: nil, now)
        }
        switch ping.purpose {
        case .probe:
            if let running = probe {
                adjustHealth(by: -1)
                if sender != running.target, members[running.target]?.liveness == .suspect {
                    reprobes.add(running.target, now)
                }
                probes.removeAll { $0.sequence == sequence }
            }
        case .relay(let origin, let theirSequence): effects.append(.acknowledge(sequence: theirSequence, to: origin))
        case .check, .reprobe, .inquiry: break
        }
        pings[sequence] = nil
    }

    private mutating func relay(_ sequence: UInt32, _ target: NodeID, for origin: Destination, _ now: Instant) {
        guard let member = members[target], pings.count < Self.maxPings else { return }
        guard !hasContact || member.isWatched else {
            return effects.append(.acknowledgeNegatively(sequence: sequence, to: origin))
        }
        let timeout = max(scaled(timing.probeTimeout) / 2, member.roundTrip.timeout)
        ping(target, newSequence(), .relay(origin: origin, sequence: sequence), deadline: now + timeout, now)
    }

    /// Pings a suspect with a probability such that about four members of the cluster do so at once. A suspicion needs
    /// independent confirmation.
    private mutating func check(_ subject: NodeID, _ now: Instant) {
        guard members[subject]?.isWatched == true, !order.members.isEmpty,
            Int.random(in: 0..<order.members.count, using: &random) < 4, pings.count < Self.maxPings
        else { return }
        ping(subject, newSequence(), .check, deadline: now + probeTimeout(of: subject), now)
    }

    private mutating func expirePings(_ now: Instant) {
        for (sequence, ping) in pings.due(now) {
            pings[sequence] = nil
            switch ping.purpose {
            case .relay(let origin, let theirSequence):
                effects.append(.acknowledgeNegatively(sequence: theirSequence, to: origin))
            case .check: accuse(ping.target, at: ping.incarnation, now)
            case .probe, .reprobe, .inquiry: break
            }
        }
    }

    /// Asks the helpers at once and shortens the probe of the member at this endpoint, because it is probably dead.
    private mutating func portUnreachable(_ endpoint: Endpoint, _ now: Instant) {
        for (index, probe) in probes.enumerated() where probe.repetitions == 0 {
            guard let member = members[probe.target], member.endpoint == endpoint else { continue }
            probes[index].nextStep = now
            probes[index].deadline = min(probe.deadline, now + member.roundTrip.timeout * 4)
        }
    }

    // MARK: Members that do not answer

    private mutating func search(_ now: Instant) {
        let unheard = down + live.filter { members[$0]?.isAssumed == true }
        var shuffled = unheard.shuffled(using: &random)
        _ = shuffled.partition { members[$0]?.isWatched != true }
        for subject in shuffled.prefix(ReprobeQueue.batch) { reprobes.add(subject, now) }
    }

    private mutating func advanceReprobes(_ now: Instant) {
        if let due = nextReconnect, due <= now {
            nextReconnect = down.isEmpty ? nil : now + random.jittered(timing.reconnect)
            if isSynchronised, let subject = down.randomElement(using: &random), isWorthReprobing(subject, now) {
                reprobe(subject, now)
            }
        }
        guard let due = reprobes.nextDeadline, due <= now else { return }
        for subject in reprobes.takeBatch(members, now) { reprobe(subject, now) }
        // The next series leaves time for the answers to this one.
        planReprobes(now + .seconds(1))
        reprobes.planNextBatch(now)
    }

    private mutating func isWorthReprobing(_ subject: NodeID, _ now: Instant) -> Bool {
        guard let member = members[subject], now - member.since >= Self.longAbsence, isBehindNAT else { return true }
        return Int.random(in: 0..<Self.absentContactShare, using: &random) == 0
    }

    /// Plans pings of all suspect and down members. A member has recovered, or peers had declared this node down, so
    /// this node may have been cut off. The member that is back reports many of the others, but not all.
    private mutating func reprobeDownMembers(_ now: Instant) {
        if reprobes.doubt(now) { planReprobes(now) }
    }

    private mutating func planReprobes(_ due: Instant) {
        guard let series = reprobes.takeSeries(mayHaveUnheard: isSynchronised && !down.isEmpty) else { return }
        var subjects: [NodeID] =
            switch series {
            case .doubted: down + suspicions.keys.sorted()
            case .unheard: down.filter { members[$0]?.isAssumed == true }
            }
        subjects.shuffle(using: &random)
        reprobes.planSeries(subjects, at: due)
    }

    private mutating func reprobe(_ subject: NodeID, _ now: Instant) {
        guard pings.count < Self.maxPings, var member = members[subject] else { return }
        if let last = member.lastReprobe, now - last < .milliseconds(200) { return }
        member.lastReprobe = now
        members[subject] = member
        // A metered member normally checks in by itself. Only a restarted contact pings it, because the member cannot
        // know of the restart.
        let isStoredClient = member.contact == nodeID && member.isAssumed
        if member.isWatched || isStoredClient {
            ping(subject, newSequence(), .reprobe, deadline: now + wait(for: subject, atLeast: .seconds(1)), now)
        } else {
            inquire(about: subject, now)
        }
        effects.append(.reprobed(subject))
    }

    // MARK: Metered members

    /// Starts or stops watching a member, depending on whether a metered uplink lies between the two nodes.
    private mutating func updateWatching(_ subject: NodeID, _ now: Instant) {
        guard let member = members[subject] else { return }
        let hasMeteredEnd = hasContact || member.contact != nil
        let isWatched = member.isNear || !hasMeteredEnd
        guard isWatched != member.isWatched else { return }
        members[subject]?.isWatched = isWatched
        members[subject]?.vouchedAt = now
        guard member.liveness.isLive else { return }
        removeFromLive(subject)
        addToLive(subject, now)
    }

    /// Declares a metered member down if nobody has vouched for it for too long: it has not checked in with this node,
    /// or its contact is down.
    private mutating func reviewMeteredMembers(_ now: Instant) {
        guard let due = nextReview, due <= now else { return }
        let metered = members.all.filter { $0.value.contact != nil }.sorted { $0.key < $1.key }
        nextReview = metered.isEmpty ? nil : now + Self.reviewInterval
        guard !hasContact else { return }
        for (subject, member) in metered where !member.isWatched {
            let isStoredClient = member.contact == nodeID && member.isAssumed
            guard let contact = member.contact, member.liveness.isLive || isStoredClient else { continue }
            if members[contact]?.liveness.isLive == true {
                members[subject]?.vouchedAt = now
            } else if now - member.vouchedAt >= Self.maxTimeUnvouched {
                change(subject, to: .unreachable, member.incarnation, accuser: nodeID, now)
            }
        }
        // Ask about one random member, in case this node has missed the broadcast that it is down.
        if let subject = unwatched.randomElement(using: &random) { inquire(about: subject, now) }
    }

    /// Whether this node ignores reports that a metered member is down. While the member's contact is down, nodes
    /// without a path to the member make such reports, and a node with a path knows better.
    private func ignoresDownReports(_ member: Member) -> Bool {
        guard !member.isWatched, member.hasPath, let contact = member.contact, contact != nodeID else { return false }
        return members[contact]?.liveness.isLive != true
    }

    /// Speeds up the verdict on a metered member that is needed and does not answer. Otherwise it would take five
    /// minutes.
    private mutating func unanswered(_ subject: NodeID, _ now: Instant) {
        guard let member = members[subject], !member.isWatched, member.liveness.isLive, let contact = member.contact
        else { return }
        guard contact == nodeID else { return ask(contact, toPing: subject, newSequence()) }
        let since = member.unansweredSince ?? now
        members[subject]?.unansweredSince = since
        guard now - since >= Self.maxTimeUnanswered else { return }
        members[subject]?.unansweredSince = nil
        change(subject, to: .unreachable, member.incarnation, accuser: nodeID, now)
    }

    private mutating func inquire(about subject: NodeID, _ now: Instant) {
        guard !hasContact, pings.count < Self.maxPings, let member = members[subject], let contact = member.contact,
            members[contact]?.liveness.isLive == true
        else { return }
        let sequence = newSequence()
        pings[sequence] = OutstandingPing(
            target: subject, incarnation: member.incarnation, purpose: .inquiry,
            deadline: now + wait(for: contact, atLeast: .seconds(1)))
        effects.append(.inquire(of: contact, sequence: sequence, subject: subject))
    }

    private mutating func vouch(for subject: NodeID, _ sequence: UInt32, to origin: Destination) {
        guard let member = members[subject], member.contact == nodeID, !member.isAssumed else { return }
        effects.append(
            member.liveness.isLive
                ? .acknowledge(sequence: sequence, to: origin) : .acknowledgeNegatively(sequence: sequence, to: origin))
    }

    /// Handles a negative acknowledgement: a helper has not reached the target of a ping, or a contact says that a
    /// metered member is down.
    private mutating func negativelyAcknowledged(_ sequence: UInt32, _ now: Instant) {
        if let index = probes.firstIndex(where: { $0.sequence == sequence }) { probes[index].negatives += 1 }
        guard let ping = pings[sequence], case .inquiry = ping.purpose else { return }
        pings[sequence] = nil
        guard let member = members[ping.target], member.liveness.isLive || member.isAssumed,
            member.incarnation == ping.incarnation
        else { return }
        change(ping.target, to: .unreachable, member.incarnation, accuser: member.contact, spreads: false, now)
    }

    // MARK: As a metered node

    private mutating func setHasContact(_ new: Bool, _ now: Instant) {
        guard new != hasContact else { return }
        hasContact = new
        for subject in members.all.keys.sorted() { updateWatching(subject, now) }
        if !new { reprobeDownMembers(now) }
    }

    /// Applies the contact's report about a member, without broadcasting it. A member that it reports as down counts as
    /// assumed, so any datagram revives it.
    private mutating func follow(_ state: Roll.State, of subject: NodeID, _ now: Instant) {
        guard let member = members[subject], !member.isWatched || !member.liveness.isLive else { return }
        switch state {
        case .live where !member.liveness.isLive || member.isAssumed:
            change(subject, to: .alive, member.incarnation, accuser: nil, spreads: false, now)
        case .unreachable where member.liveness.isLive, .left where member.liveness.isLive:
            let liveness: Liveness = state == .left ? .left : .unreachable
            change(subject, to: liveness, member.incarnation, accuser: nil, spreads: false, now)
            members[subject]?.isAssumed = true
        default: break
        }
    }

    private mutating func cutOff(_ now: Instant) {
        for subject in unwatched {
            guard let member = members[subject], !member.hasPath else { continue }
            let wasHeard = member.lastHeard.map { now - $0 < Self.reviewInterval } == true
            if !wasHeard { follow(.unreachable, of: subject, now) }
        }
    }

    // MARK: For simulations

    /// Takes over the members of a cluster that has been running for a long time. For simulations.
    mutating func join(_ members: OverlayDictionary<NodeID, Member>, order: [NodeID], at now: Instant) {
        self.members = members
        self.members[nodeID] = nil
        self.order = ProbeOrder(order, from: Int.random(in: 0..<max(order.count, 1), using: &random))
        self.order.remove(nodeID)
        nextProbe = now + timing.probeInterval * Double.random(in: 0..<1, using: &random)
        isSynchronised = true
    }
}

/// The probe of one member.
private struct Probe: Sendable {
    let target: NodeID
    /// The target's incarnation when the probe began.
    let incarnation: UInt64
    /// The sequence number of the first ping. Each repetition adds one.
    let sequence: UInt32
    /// When the probe fails.
    var deadline: Instant
    /// When to repeat the ping, at the latest when the probe fails.
    var nextStep: Instant
    var repetitions = 0
    /// How many members were asked to ping the target, too, and how many of them could not reach it.
    var helpers = 0
    var negatives = 0
}
