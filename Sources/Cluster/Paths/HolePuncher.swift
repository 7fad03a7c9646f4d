internal import Addressing
internal import LeaseLedger

/// Searches for a better path to a peer: rounds of probes to all candidates, and through other members.
///
/// A relayed probe makes the peer search at the same time, which opens both routers (RFC 5128 §3.3). Searches are
/// repeated, ever less often, while a better path may exist.
struct HolePuncher: Sendable {
    enum Step: Equatable {
        /// A round: probe these paths, and have these members introduce the two nodes.
        case probe([Path], through: [NodeID])
        /// The only round for an idle path: probe these, and then `pause`. The peer may be on this machine's LAN, or on
        /// another site that uses the same addresses.
        case probeLAN([Path])
        /// The searches for this peer have ended, because no better path can exist.
        case done
        /// The last round is over. `pause` plans the next search.
        case exhausted
    }

    /// A lower bound for the time at which the next search is due.
    private(set) var nextDeadline: Instant?
    private var searches: [NodeID: HolePunchSchedule] = [:]
    private var rounds = WorkBudget(burst: 16, interval: .microseconds(1_250))

    static let relaysPerRound = 2
    /// How long due searches wait if the budget for rounds is spent.
    private static let roundPause = Duration.milliseconds(20)
    /// The number of rounds in a search while a relay carries the packets and the peer probes too.
    private static let introducedRounds = 3

    /// The peers whose search is running or pausing, in no particular order.
    var targets: some Collection<NodeID> { searches.keys }

    func contains(_ node: NodeID) -> Bool { searches[node] != nil }

    func isPausing(_ node: NodeID) -> Bool { searches[node]?.round == 0 }

    /// Begins a search at once, and with the shortest pause after it.
    mutating func restart(_ node: NodeID, _ now: Instant) {
        searches[node, default: HolePunchSchedule(at: now)].restart(now)
        nextDeadline = now
    }

    /// Brings one search forward. Nothing has changed, so the pauses stay long.
    mutating func bringForward(_ node: NodeID, among peers: PeerPaths, _ now: Instant) {
        if let peer = peers[node] { searches[node]?.join(peer.roundTrip, now) }
        nextDeadline = searches.isEmpty ? nil : now
    }

    mutating func end(_ node: NodeID) { searches[node] = nil }

    mutating func delayAll(by span: Duration) { searches.delayAll(by: span) }

    mutating func noteDelay(_ delay: Duration, at now: Instant) { rounds.noteDelay(delay, at: now) }

    /// Records that the peer has answered through a relay, so it is probing too. If that relay suffices, no others are
    /// tried.
    mutating func noteIntroduction(to node: NodeID, relaySuffices: Bool) {
        searches[node]?.isIntroduced = true
        if relaySuffices { searches[node]?.triedRelays = [] }
    }

    // MARK: Rounds

    /// The peers that get a `step` now, the most overdue first. Call `reschedule` after their steps.
    mutating func takeDue(_ now: Instant) -> [NodeID] {
        let due = searches.due(now).sorted { $0.value.deadline < $1.value.deadline }
        return due.map(\.key).filter { _ in rounds.spend(at: now) }
    }

    mutating func reschedule(_ now: Instant) {
        nextDeadline = searches.earliestDeadline.map { $0 <= now ? now + Self.roundPause : $0 }
    }

    mutating func step(for node: NodeID, among peers: PeerPaths, _ now: Instant) -> Step {
        guard let search = searches[node], let peer = peers[node], !Self.isDone(node, peer, among: peers) else {
            end(node)
            return .done
        }
        guard peer.policy.isKeptUp else {
            searches[node]?.finishRound(peer.roundTrip, now)
            return .probeLAN(Self.lanPaths(to: peer, among: peers))
        }
        // The peer must open its router, unless the only better candidates are the endpoints in its record.
        let needsPeer = !peer.works || peers.rank(of: peer.path, to: peer) > .translated
        let hasRelay = search.isIntroduced && peers.carriesPackets(peer)
        guard search.round < Self.roundCount(for: peer, needsPeer: needsPeer, hasRelay: hasRelay) else {
            return .exhausted
        }
        searches[node]?.finishRound(peer.roundTrip, now)
        let needsIntroduction = needsPeer && !hasRelay
        let members = needsIntroduction || peer.lacksDetour ? takeRelays(for: node, among: peers) : []
        return .probe(Self.directPaths(to: node, peer, among: peers), through: members)
    }

    /// Plans the next search. The pause doubles each time, up to the policy's limit.
    mutating func pause(_ node: NodeID, among peers: PeerPaths, _ now: Instant, using random: inout SplitMix64) {
        guard let peer = peers[node] else { return }
        // An idle path counts as lost, because nothing renews its proof.
        let works = peer.works && peer.policy.isKeptUp
        // In a large cluster, all searches together send a few datagrams a second.
        let share = Duration.seconds(searches.count * (works && peer.worksDirectly ? 2 : 6))
        let limit = max(share, works ? peer.policy.searchPause.working : peer.policy.searchPause.lost)
        searches[node]?.finish(longestPause: limit, now, using: &random)
    }

    /// The members to try in this round. Later rounds and searches try all others.
    mutating func takeRelays(for node: NodeID, among peers: PeerPaths) -> [NodeID] {
        guard let peer = peers[node] else { return [] }
        guard !peer.policy.isOnDemand else { return peer.onDemandContact.map { [$0] } ?? [] }
        if let contact = peers.surroundings.contact { return [contact] }
        let known = [peer.path.relay, peers.findings[node]?.source?.relay, peer.published.contact]
        let tried = searches[node]?.triedRelays ?? []
        let ranked = peers.relays.ranked(for: node, known: known, except: tried, among: peers.rows)
        let count = peers.carriesPackets(peer) && tried.isEmpty ? 1 : Self.relaysPerRound
        let chosen = Array(ranked.prefix(count))
        searches[node]?.triedRelays = ranked.count > count ? tried.union(chosen) : []
        return chosen
    }

    /// - Parameter hasRelay: whether a relay carries the packets, and has introduced the two nodes in this search.
    private static func roundCount(for peer: PathTableRow, needsPeer: Bool, hasRelay: Bool) -> Int {
        if peer.lacksDetour { return HolePunchSchedule.maxRounds }
        if !needsPeer { return 1 }
        return hasRelay ? introducedRounds : HolePunchSchedule.maxRounds
    }

    private static func isDone(_ node: NodeID, _ peer: PathTableRow, among peers: PeerPaths) -> Bool {
        guard peer.policy.isKeptUp else { return lanPaths(to: peer, among: peers).isEmpty }
        let hasBestPath = peer.works && peers.isBest(peer)
        return hasBestPath && !peer.lacksDetour && !lacksOwnAddress(node, among: peers)
    }

    /// Whether this node does not know yet where the peer sees it. Only a proof tells it.
    private static func lacksOwnAddress(_ node: NodeID, among peers: PeerPaths) -> Bool {
        peers.surroundings.isBehindNAT && peers.findings[node]?.seenAs == nil
    }

    /// The candidates that would replace the path in use. That path is probed too while either node has yet to learn
    /// its router's address. A peer forgets that it is behind NAT when it loses its database.
    private static func directPaths(to node: NodeID, _ peer: PathTableRow, among peers: PeerPaths) -> [Path] {
        let isTranslated = peers.rank(of: peer.path, to: peer) == .translated
        let isPeerUnaware = isTranslated && !peer.published.isBehindNAT
        let probesPathInUse = isPeerUnaware || lacksOwnAddress(node, among: peers)
        return peer.candidates(peers.findings[node], in: peers.surroundings).map(Path.direct).filter { path in
            let isWanted = probesPathInUse && path == peer.path
            return isWanted || peers.isBetter(path, for: peer)
        }
    }

    private static func lanPaths(to peer: PathTableRow, among peers: PeerPaths) -> [Path] {
        peer.candidates(nil, in: peers.surroundings).map(Path.direct).filter { peers.isOnLAN($0, to: peer) }
    }
}

/// The schedule of the searches for one peer. A search has several rounds, and the pause between searches doubles.
private struct HolePunchSchedule: Sendable, Expiring {
    var deadline: Instant
    /// How many rounds of the current search were sent. 0 between two searches.
    private(set) var round = 0
    private var began: Instant?
    private var pause = firstPause
    /// The members that were asked to relay since the peer last answered through one.
    var triedRelays: Set<NodeID> = []
    /// Whether the peer has answered through a relay in this search. Then it probes, too.
    var isIntroduced = false

    /// The wait after each round.
    private static let waits: [Duration] = [100, 200, 400, 800, 1_000].map { .milliseconds($0) }
    private static let firstPause = Duration.seconds(1)
    /// The shortest time from the start of a search until `join` may start the next. It is longer than the rounds of
    /// two searches, so that two nodes cannot keep starting each other's.
    private static let minJoinPause = Duration.seconds(4)

    init(at now: Instant) { deadline = now }

    static var maxRounds: Int { waits.count }

    /// Counts a round and plans the next step. A round waits at least for the previous path's round-trip time. Only the
    /// last round allows for an unknown slow link.
    mutating func finishRound(_ roundTrip: RoundTrip, _ now: Instant) {
        if round == 0 { began = now }
        round = min(round + 1, Self.maxRounds)
        let answerTime = round == Self.maxRounds ? roundTrip.timeout : roundTrip.smoothed ?? .zero
        deadline = now + max(Self.waits[round - 1], answerTime)
    }

    mutating func finish(longestPause: Duration, _ now: Instant, using random: inout SplitMix64) {
        pause = min(pause, longestPause)
        deadline = now + pause * Double.random(in: 0.75..<1, using: &random)
        round = 0
        isIntroduced = false
        // The next search may have a higher limit.
        pause = Backoff(first: Self.firstPause, limit: longestPause * 2).next(after: pause)
    }

    /// Restarts the search after a change, at most ten times a second.
    mutating func restart(_ now: Instant) {
        deadline = max(now, began.map { $0 + Self.waits[0] } ?? now)
        round = 0
        isIntroduced = false
        pause = Self.firstPause
        triedRelays = []
    }

    /// Starts the next search now, to coincide with the peer's. Does nothing if a search is running or began recently.
    mutating func join(_ roundTrip: RoundTrip, _ now: Instant) {
        let joinPause = max(Self.minJoinPause, (roundTrip.smoothed ?? .zero) * 2 * Self.maxRounds)
        if round == 0, began.map({ now - $0 >= joinPause }) ?? true { deadline = now }
    }

    mutating func delay(by span: Duration) { if round > 0 { deadline = deadline + span } }
}
