internal import Addressing
internal import LeaseLedger

/// A running ledger with its clock, and facts about it that the search needs often. Two that differ only in their
/// clocks count as one.
struct Process {
    /// The next transition that a deadline causes.
    enum Time {
        case nothing
        /// The join times out or a claim is confirmed.
        case deadline
        /// An inherited claim begins to yield.
        case inheritance
        case tenure
    }

    var ledger: LeaseLedger
    var now: Instant
    let identity: UInt8
    /// The run nonce of the instance that made the present claim.
    var creator: UInt64
    private(set) var records: [UInt32] = []
    private(set) var revocations: [UInt32] = []
    private(set) var time = Time.nothing
    private(set) var heldSlot: UInt32?
    /// A bit for each identity with a record in the table, and for each live one.
    private(set) var known: UInt32 = 0
    private(set) var live: UInt32 = 0
    /// A bit for each live peer that has not answered yet about an absent owner.
    private(set) var unasked: UInt32 = 0

    init(ledger: LeaseLedger, now: Instant, identity: UInt8, creator: UInt64) {
        self.ledger = ledger
        self.now = now
        self.identity = identity
        self.creator = creator
    }

    /// Updates the facts.
    /// - Returns: the state's key: everything that decides what the process will do. Times are reduced to the
    ///   differences that can change a decision, so that equivalent states get the same key.
    mutating func summarise(_ cast: Cast, _ vocabulary: inout Vocabulary) -> [UInt64] {
        records = ledger.table.all.map { vocabulary.records.number(of: $0) }.sorted()
        revocations = ledger.table.revocations.values.map { vocabulary.revocations.number(of: $0) }.sorted()
        heldSlot = ledger.heldClaim.map { cast.slot(of: $0.subnet) }
        known = cast.bits(of: ledger.table.all.map(\.nodeID))
        live = cast.bits(of: ledger.live.all.keys)
        let hasTransition = ledger.nextTransition != nil
        let (phase, since, next): (UInt64, Instant?, Time) =
            switch ledger.phase {
            case .stopped: (0, nil, .nothing)
            case .listening(let until): (1, until, .deadline)
            case .claiming(let since): (2, since, .deadline)
            case .holding: (3, nil, .tenure)
            case .exhausted: (4, nil, .nothing)
            case .idle: (5, nil, .nothing)
            }
        time = hasTransition ? next : .nothing
        if ledger.preparationEnds != nil { time = .deadline }
        if ledger.inheritedSince != nil, hasTransition { time = .inheritance }

        let ages = [since, ledger.inheritedSince, ledger.preparingSince].map { instant in
            instant.map { UInt64(bitPattern: (now - $0).wholeNanoseconds) } ?? 1
        }
        let slots = [ledger.hint, ledger.avoided, ledger.vacating].map { $0.map { UInt64(cast.slot(of: $0)) } ?? 99 }
        let seconds = ledger.tenureSeconds(at: now)
        var key = [UInt64(identity), creator, UInt64(vocabulary.records.number(of: cast.signed(ledger.own))), phase]
        key += ages + slots
        key += [
            seconds < 256 ? 0 : UInt64(63 - seconds.leadingZeroBitCount), ledger.reserved,
            ledger.uncommitted?.version.sequence ?? 0, UInt64(live), UInt64(cast.bits(of: ledger.acknowledgements)),
        ]
        if ledger.reclaimAfter != nil { key += summariseAbsences(cast) }
        for (nonce, count) in ledger.overtakes.sorted(by: { $0.key < $1.key }) { key += [nonce, UInt64(count)] }
        return key + [.max] + records.map { UInt64($0) } + [.max] + revocations.map { UInt64($0) }
    }

    /// Returns the key's part for absent nodes. It lists them, the longest absent first, each with its rounded time of
    /// absence. Then come the node whose subnet may be reclaimed, and the nodes that agree.
    private mutating func summariseAbsences(_ cast: Cast) -> [UInt64] {
        let absent = cast.nodeIDs.compactMap { nodeID in ledger.lastHeard(nodeID).map { (nodeID, $0) } }
            .sorted { ($0.1, $0.0) < ($1.1, $1.0) }
        let agreeing = cast.bits(of: ledger.agreeing)
        unasked = ledger.absentOwner == nil ? 0 : live & ~agreeing
        return absent.map { UInt64(cast.index(of: $0.0)) << 8 | UInt64(span(since: $0.1).rawValue) }
            + [.max, ledger.absentOwner.map { UInt64(cast.index(of: $0)) } ?? 99, UInt64(agreeing), .max]
    }

    /// Returns the time since a node was last heard, rounded down to a day, a minute or zero.
    func span(since lastHeard: ClusterTime) -> AbsenceAnswer.Span {
        let span = ledger.time(at: now) - lastHeard
        return span >= Lifetimes().day ? .day : span >= Processes.minute ? .minute : .heard
    }
}

/// A peer's answer about an absent owner, packed into a few bits. It contains a span, because processes share no clock.
struct AbsenceAnswer {
    enum Span: UInt32 { case heard, minute, day }

    var voter: UInt8
    var owner: UInt8
    var span: Span
    var voters: UInt32

    var packed: UInt32 { UInt32(voter) << 12 | UInt32(owner) << 8 | span.rawValue << 6 | min(voters, 63) }
}

extension AbsenceAnswer {
    init?(packed: UInt32) {
        guard let span = Span(rawValue: packed >> 6 & 3) else { return nil }
        self.init(voter: UInt8(packed >> 12 & 15), owner: UInt8(packed >> 8 & 15), span: span, voters: packed & 63)
    }
}

/// The result of one step of a process.
struct Outcome {
    var process: UInt32 = 0
    /// Records that the process announces.
    var published: [UInt32] = []
    var commits: [UInt32] = []
    /// Records that it acknowledges.
    var acknowledged: [UInt32] = []
    /// Revocations that it issues.
    var revocations: [UInt32] = []
    var yields: [Yield] = []
    var reclaims: [Reclaim] = []
    var takesNewIdentity = false
    /// Violations that do not depend on other machines.
    var faults: [String] = []
    var events: [LeaseEvent] = []
}

/// The claim of an absent owner that a process takes back.
struct Reclaim {
    var claimant: Claimant
    /// How many nodes do not hear the owner, this one included.
    var confirmations: Int
}

struct Yield {
    var loser: Claimant
    var winner: Claimant
    /// The numbers of the two claims.
    var loserKey: UInt32
    var winnerKey: UInt32
}
