internal import LeaseLedger

/// Keeps reports and doctor's tests within a metered uplink's budget of 1 MB a day, whoever asks and however often.
///
/// Staying in touch with the contact takes less than half of the budget. The rest is split into two allowances. The
/// metered node keeps the first, for its reports and for the requests made on that machine. Its contact keeps the
/// second, for the tests of all other members. The contact also holds the node's report, so a member that asks for the
/// report costs the uplink nothing.
///
/// This type sees only requests. Keepalives, updates and the repair of paths never pass through it.
struct UplinkBudget: Sendable {
    enum Route: Equatable {
        case send(PeerRequest, to: NodeID)
        case end(PeerReply)
    }

    private struct Kept {
        /// The encoded report. Nil if the node has not answered.
        var bytes: [UInt8]?
        /// When the node sent the report, or when the request for it failed.
        var at: Instant
        /// The numbers of the latest requests that brought a report. A repetition may arrive after the next report.
        var numbers: [UInt64] = []
    }

    private let nodeID: NodeID
    private var own = Allowance(bytesPerDay: 200_000)
    /// The allowance for testing each metered peer.
    private var allowances: [NodeID: Allowance] = [:]
    private var sender = ReportSender()
    /// The last report of each peer across a metered uplink.
    private var kept: [NodeID: Kept] = [:]
    /// The nodes whose reports are awaited, by the request's number.
    private var awaited: [UInt64: NodeID] = [:]

    /// The bytes of a request and its answer on the wire, without a report.
    static let requestCost = 300
    /// The bytes of a request and its answer with a usual report, through a contact.
    private static let reportCost = 450
    /// The bytes of one test: doctor wakes a path, measures it in both directions, and sends its own packets.
    private static let testCost = 20_000
    private static let testBytesPerDay = 250_000
    /// The age at which a stored report is stale. A node renews its report more often, so it has stopped sending here.
    private static let reportLifetime = Duration.seconds(1_800)

    init(nodeID: NodeID) { self.nodeID = nodeID }

    func reportAge(of node: NodeID, at now: Instant) -> Duration? {
        kept[node].flatMap { $0.bytes == nil ? nil : now - $0.at }
    }

    mutating func remove(_ node: NodeID) {
        allowances[node] = nil
        kept[node] = nil
    }

    // MARK: Requests of this node

    /// Decides who answers a request for a peer.
    mutating func route(
        _ request: PeerRequest, number: UInt64, to peer: NodeID, _ table: RecordTable, _ detector: FailureDetector,
        isMetered: Bool, _ now: Instant
    ) -> Route {
        guard let member = detector.members[peer], member.liveness.isLive else { return .send(request, to: peer) }
        // The peer's contact. Nil unless the peer is metered, and its contact is known.
        let contact = member.contact.flatMap { table[$0] == nil ? nil : $0 }
        let liveContact = contact.flatMap { detector.members[$0]?.liveness.isLive == true ? $0 : nil }
        switch request {
        case .permitTest:
            if member.isWatched { return .end(.answered(.permit(true))) }
            if isMetered, !own.spend(Self.testCost, .normal, at: now) { return .end(.answered(.permit(false))) }
            if let liveContact { return .send(request, to: liveContact) }
            return .end(.answered(.permit(member.contact == nil || spendTest(of: peer, now))))
        case .reportStatus where !member.isWatched:
            if isMetered {
                if !mayRenewReport(of: peer, among: table.count, now) {
                    return .end(answer(about: peer, now).map(PeerReply.answered) ?? .unanswered)
                }
            } else if contact != nil, liveContact == nil, let age = reportAge(of: peer, at: now),
                contact == nodeID || age < Self.reportLifetime, let answer = answer(about: peer, now)
            {
                return .end(.answered(answer))
            }
            awaited[number] = peer
            return liveContact.map { .send(.keptReport(of: peer), to: $0) } ?? .send(request, to: peer)
        default: return .send(request, to: peer)
        }
    }

    /// Spends the allowance for a new report from the peer, if possible. A report that has waited for its turn has
    /// priority, so that an open web page renews the reports of all members.
    private mutating func mayRenewReport(of peer: NodeID, among members: Int, _ now: Instant) -> Bool {
        guard let last = kept[peer] else {
            own.charge(Self.reportCost, at: now)
            return true
        }
        let cost = Self.reportCost + (last.bytes?.count ?? 0)
        let hasWaited = now - last.at >= own.time(for: 2 * members * cost)
        return own.spend(cost, hasWaited ? .normal : .low, at: now)
    }

    mutating func ended(_ number: UInt64, _ reply: PeerReply, _ now: Instant) {
        sender.ended(number, isAnswered: reply == .answered(.count(0)))
        guard let node = awaited.removeValue(forKey: number), reply != .unknown else { return }
        switch reply {
        case .answered(.status(let bytes, let ageSeconds)):
            let sentAt = now + .seconds(-Int64(ageSeconds ?? 0))
            // The node's own delivery may have overtaken the answer.
            if let last = kept[node], last.bytes != nil, last.at > sentAt + .seconds(1) { return }
            kept[node] = Kept(bytes: bytes, at: sentAt, numbers: kept[node]?.numbers ?? [])
        default: if kept[node]?.numbers.isEmpty != false { kept[node] = Kept(at: now) }
        }
    }

    // MARK: The report of this metered node

    mutating func setReport(_ report: OwnReport) { sender.report = report }

    /// Returns the requests that deliver this node's report. The contact keeps the report. While the contact is down,
    /// the members with a working path keep it.
    mutating func sendReports(
        contact: NodeID, _ table: RecordTable, _ detector: FailureDetector, _ now: Instant,
        using random: inout SplitMix64
    ) -> [(request: PeerRequest, keeper: NodeID, number: UInt64)] {
        var nodes = [contact]
        if detector.members[contact]?.liveness.isLive != true {
            nodes = detector.live.sorted().filter { node in
                detector.members[node].map { $0.hasPath && !$0.isWatched && $0.contact == nil } ?? false
            }
        }
        let keepers = nodes.compactMap { table[$0]?.record }.map {
            ReportSender.Keeper(node: $0.nodeID, runNonce: $0.version.runNonce)
        }
        return sender.advance(keepers: keepers, &own, now, using: &random)
    }

    // MARK: Requests of peers

    /// Answers a peer's request about reports or tests. Nil for any other request, or if there is no answer yet.
    mutating func answer(
        _ request: PeerRequest, number: UInt64, from sender: NodeID, _ table: RecordTable, _ now: Instant
    ) -> PeerAnswer? {
        switch request {
        case .keepReport(let bytes) where table[sender]?.record.isMetered == true:
            let numbers = kept[sender]?.numbers ?? []
            if !numbers.contains(number) {
                kept[sender] = Kept(bytes: bytes, at: now, numbers: numbers.suffix(1) + [number])
            }
            return .count(0)
        case .keptReport(let node): return answer(about: node, now)
        case .permitTest(let node) where table[node]?.record.contact == nodeID: return .permit(spendTest(of: node, now))
        default: return nil
        }
    }

    private func answer(about node: NodeID, _ now: Instant) -> PeerAnswer? {
        guard let last = kept[node], let bytes = last.bytes else { return nil }
        return .status(bytes, ageSeconds: UInt32(clamping: (now - last.at).components.seconds))
    }

    private mutating func spendTest(of node: NodeID, _ now: Instant) -> Bool {
        allowances[node, default: Allowance(bytesPerDay: Self.testBytesPerDay)].spend(Self.testCost, .high, at: now)
    }
}
