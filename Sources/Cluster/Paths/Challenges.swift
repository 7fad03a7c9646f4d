internal import Addressing
internal import LeaseLedger

/// Tracks the open questions about paths. Limits how many this node asks, and how many answers it signs.
struct Challenges: Sendable {
    struct Question: Hashable {
        let destination: Destination
        var offersRest = false
    }

    private struct Open {
        let asked: NodeID
        let question: Question
        let sentAt: Instant
    }

    /// The open questions by their numbers, in two generations. Each stays open for at least one generation.
    private var recent: [UInt64: Open] = [:]
    private var earlier: [UInt64: Open] = [:]
    private var recentSince = Instant.zero
    private var signatures = WorkBudget(burst: maxSignatures, interval: .seconds(2) / maxSignatures)

    private static let generation = SentPings.lifetime
    /// The most open questions in one generation. That is enough to search for 250 peers every two seconds.
    static let maxQuestions = 16_384
    static let maxSignatures = 1_024

    /// - Returns: the random number that the answer must repeat. Nil if too many questions were asked.
    mutating func open(
        _ question: Question, to peer: NodeID, _ now: Instant, using random: inout SplitMix64
    ) -> UInt64? {
        age(now)
        guard recent.count < Self.maxQuestions else { return nil }
        let number = random.next()
        recent[number] = Open(asked: peer, question: question, sentAt: now)
        return number
    }

    /// - Returns: the question that `peer` answers. Nil if it was not asked, has answered already, or is too late.
    mutating func close(_ number: UInt64, by peer: NodeID, _ now: Instant) -> (question: Question, sentAt: Instant)? {
        age(now)
        guard let open = recent[number] ?? earlier[number], open.asked == peer else { return nil }
        recent[number] = nil
        earlier[number] = nil
        return now - open.sentAt <= Self.generation ? (open.question, open.sentAt) : nil
    }

    /// - Returns: whether this node may sign one more answer now.
    mutating func spendSignature(_ now: Instant) -> Bool { signatures.spend(at: now) }

    mutating func noteDelay(_ delay: Duration, at now: Instant) { signatures.noteDelay(delay, at: now) }

    private mutating func age(_ now: Instant) {
        guard now - recentSince >= Self.generation else { return }
        earlier = now - recentSince < Self.generation * 2 ? recent : [:]
        recent = [:]
        recentSince = now
    }
}
