internal import Gossip
internal import LeaseLedger
internal import Routing

/// Remembers what the status and the machines' reports need between two requests. Pure.
struct ReportTracker: Sendable {
    private(set) var fleet = FleetSurvey()
    private(set) var checksums = ChecksumWatch()
    let startedAt: Instant
    /// Nobody asks a metered node for its report, so it has to look for its problems by itself.
    private(set) var nextSelfCheck: Instant?

    /// The machines that have been asked for their reports, by the request's number.
    private var asked: [UInt64: NodeID] = [:]
    private var ownReport: (bytes: [UInt8], at: Instant)?
    private var selfChecks = 0
    private var random: SplitMix64

    private static let checkInterval = Duration.seconds(10)
    /// How many of the first self-checks run a second apart. After a start, much changes within seconds.
    private static let quickChecks = 20

    init(seed: UInt64, at now: Instant) {
        startedAt = now
        random = SplitMix64(seed: seed)
    }

    // MARK: This machine

    mutating func scheduleSelfCheck(at now: Instant) {
        nextSelfCheck = now + (selfChecks < Self.quickChecks ? .seconds(1) : Self.checkInterval)
        selfChecks += 1
    }

    mutating func note(packetCounters: [String: UInt64], at now: Instant) { checksums.update(packetCounters, at: now) }

    mutating func keep(ownReport bytes: [UInt8], at now: Instant) { ownReport = (bytes, now) }

    /// This node's report, if it is fresh enough for a peer.
    func recentReport(at now: Instant) -> [UInt8]? {
        ownReport.flatMap { now - $0.at < FleetSurvey.freshness ? $0.bytes : nil }
    }

    // MARK: Other machines

    /// - Returns: the requests to send now.
    mutating func want(_ nodes: [NodeID], at now: Instant) -> [GossipInput] { ask(fleet.want(nodes, at: now)) }

    /// Ignores the requests of other parts.
    /// - Returns: the requests to send now.
    mutating func requestEnded(_ number: UInt64, _ reply: PeerReply, at now: Instant) -> [GossipInput] {
        guard let node = asked.removeValue(forKey: number) else { return [] }
        var report: FleetSurvey.Answer?
        if case .answered(.status(let bytes, let age)) = reply {
            report = FleetSurvey.Answer(bytes: bytes, ageSeconds: age)
        }
        return ask(fleet.ended(node, report: report, at: now))
    }

    private mutating func ask(_ nodes: [NodeID]) -> [GossipInput] {
        nodes.map { node in
            let number = random.next()
            asked[number] = node
            return .request(.reportStatus, to: node, number: number)
        }
    }
}
