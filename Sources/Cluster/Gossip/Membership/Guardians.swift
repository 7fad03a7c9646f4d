internal import LeaseLedger

/// Decides which members to probe when the failure detector skips members whose paths are quiet.
///
/// A node behind NAT has up to three *guardians*: the first of its fixed helpers that are not behind NAT. It probes
/// them in turn, and a guardian probes the node if the node has missed its turn. All other members rely on the
/// guardians' verdict. A node without a guardian probes the skipped members in these turns instead.
struct Guardians: Sendable {
    typealias Members = OverlayDictionary<NodeID, Member>

    private let nodeID: NodeID
    private var isBehindNAT = false
    private var turn = 0
    private var turnedAt = Instant.zero
    private var isExpedited = false
    /// When this guardian last probed each node. An answer through a helper does not count as hearing it.
    private var probedAt: [NodeID: Instant] = [:]
    private(set) var nextDeadline: Instant?

    private static let count = 3
    private static let turnInterval = Duration.seconds(8)
    /// The extra time that a guardian allows for a late probe and its repetitions.
    private static let grace = Duration.seconds(6)
    private static let reviewInterval = Duration.seconds(2)
    private static let minPause = Duration.seconds(1)

    init(nodeID: NodeID) { self.nodeID = nodeID }

    /// Whether this node is behind NAT, and leaves some members to their guardians.
    func isGuarded(_ members: Members) -> Bool { isBehindNAT && leavesAny(of: members) }

    private func leavesAny(of members: Members) -> Bool { members.all.values.contains(where: \.isLeftToGuardians) }

    mutating func setBehindNAT(_ new: Bool, _ now: Instant) {
        isBehindNAT = new
        nextDeadline = now
    }

    mutating func follow(_ record: NodeRecord, _ now: Instant) {
        if record.isBehindNAT, record.allowsQuiet { nextDeadline = nextDeadline ?? now + Self.reviewInterval }
    }

    /// Starts the turns, because a member is left to its guardians from now on.
    mutating func start(_ now: Instant) { nextDeadline = nextDeadline ?? now }

    mutating func remove(_ node: NodeID) { probedAt[node] = nil }

    /// Brings the next turn forward, because packets do not arrive. If this node's router has a new address, a guardian's
    /// answer reveals that.
    mutating func expediteTurn(_ members: Members, _ now: Instant) {
        guard isGuarded(members) else { return }
        isExpedited = true
        nextDeadline = max(now, turnedAt + Self.minPause)
    }

    /// - Parameter live: the live members that this node watches.
    /// - Returns: the members to probe now.
    mutating func advance(_ members: Members, live: [NodeID], _ now: Instant) -> [NodeID] {
        guard let due = nextDeadline, due <= now else { return [] }
        let candidates = live.filter { members[$0]?.isBehindNAT == false }
        if isBehindNAT { return takeTurn(members, candidates, among: live, now) }
        let hasMembersToGuard = members.all.values.contains(where: \.needsGuardians)
        nextDeadline = hasMembersToGuard ? now + Self.reviewInterval : nil
        let maxSilence = Self.turnInterval * min(Self.count, candidates.count + 1) + Self.grace
        return live.filter { node in
            guard let member = members[node], member.needsGuardians else { return false }
            let last = max(member.since, member.lastHeard ?? .zero, probedAt[node] ?? .zero)
            return now - last >= maxSilence && guards(node, besides: candidates)
        }
    }

    mutating func noteProbe(of node: NodeID, _ now: Instant) { probedAt[node] = now }

    private mutating func takeTurn(_ members: Members, _ candidates: [NodeID], among live: [NodeID], _ now: Instant)
        -> [NodeID]
    {
        defer { isExpedited = false }
        nextDeadline = leavesAny(of: members) ? now + Self.turnInterval : nil
        let ranked = candidates.map { (rank: FailureDetector.rank(of: $0, asHelperOf: nodeID), node: $0) }
        var guardians = ranked.sorted { $0.rank < $1.rank }.prefix(Self.count).map(\.node)
        if guardians.isEmpty { guardians = live.filter { members[$0]?.isLeftToGuardians == true }.sorted() }
        guard isGuarded(members), !guardians.isEmpty else { return [] }
        turn = (turn + 1) % guardians.count
        turnedAt = now
        let wasHeard = members[guardians[turn]]?.lastHeard.map { now - $0 < Self.turnInterval / 2 } ?? false
        return wasHeard && !isExpedited ? [] : [guardians[turn]]
    }

    private func guards(_ node: NodeID, besides candidates: [NodeID]) -> Bool {
        let own = FailureDetector.rank(of: nodeID, asHelperOf: node)
        return candidates.count { FailureDetector.rank(of: $0, asHelperOf: node) < own } < Self.count
    }
}
