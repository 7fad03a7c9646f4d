package import Addressing
package import LeaseLedger

/// A peer as this node's failure detector sees it.
package struct Member: Sendable {
    /// The first endpoint in the member's record.
    package internal(set) var endpoint: Endpoint
    package internal(set) var liveness: Liveness
    package internal(set) var incarnation: UInt64
    /// When `liveness` took its current value.
    package internal(set) var since: Instant
    package internal(set) var lastHeard: Instant?

    var hasPath = false
    var isBehindNAT = false
    /// The member's contact. Nil unless the member is metered and has a contact.
    package internal(set) var contact: NodeID?
    /// Whether this node exchanges probes and broadcasts with the member. False if a metered uplink lies between them.
    package internal(set) var isWatched = true
    var isNear = false
    /// Whether this node skips the member's probes and relies on its guardians. Copied from the path's policy.
    private(set) var isLeftToGuardians = false
    /// When `isLeftToGuardians` was last true.
    private var guardedUntil: Instant?
    var needsGuardians = false
    /// When the member was last heard or its contact was last seen live. Matters only if it is metered.
    var vouchedAt = Instant.zero
    /// When this metered member began to leave its contact's searches or requests unanswered.
    var unansweredSince: Instant?

    /// Whether the liveness is only assumed, for example because the peer comes from the store and was not heard yet.
    var isAssumed: Bool
    /// A copy of the estimate in the `PathTable`.
    var roundTrip = RoundTrip()
    var window: ReplayWindow?
    /// The run nonce of the member's instance that has answered a ping of this node.
    var answeredInstance: UInt32?
    var lastReprobe: Instant?
    var lastView: Instant?
    /// When the member was last told that its incarnation is outdated. It is separate from `lastReprobe`: a node that
    /// lost its state answers this node's re-probes, so they must not delay the correction.
    var lastCorrection: Instant?

    package var roundTripTime: Duration? { roundTrip.smoothed }

    /// Returns how long ago the member was last heard. The time in which it is left to its guardians counts as heard.
    package func silence(at now: Instant) -> Duration? {
        isLeftToGuardians ? .zero : [lastHeard, guardedUntil].compactMap(\.self).max().map { now - $0 }
    }

    mutating func follow(_ policy: PathPolicy, _ now: Instant) {
        if isLeftToGuardians { guardedUntil = now }
        isLeftToGuardians = policy.isLeftToGuardians
    }

    init(endpoint: Endpoint, liveness: Liveness, incarnation: UInt64, since: Instant, isAssumed: Bool = false) {
        self.endpoint = endpoint
        self.liveness = liveness
        self.incarnation = incarnation
        self.since = since
        self.isAssumed = isAssumed
    }

    /// Whether the member's current instance has answered a ping. Otherwise its datagrams may be a replay, which a node
    /// that has just started cannot detect, because it has no replay window yet.
    var hasAnswered: Bool { window != nil && answeredInstance == window?.runNonce }

    mutating func noteAnswer() { answeredInstance = window?.runNonce }

    /// Whether the member's router, if it has one, admits datagrams from this node.
    var isReachable: Bool { !isBehindNAT || hasPath }

    mutating func follow(_ record: NodeRecord, _ now: Instant) {
        endpoint = record.endpoint
        isBehindNAT = record.isBehindNAT
        contact = record.contact
        needsGuardians = record.allowsQuiet && record.isBehindNAT
        vouchedAt = now
    }

    /// Extends the member's deadline by a time in which this node had stalled, and so could not hear it.
    mutating func extendDeadline(_ span: Duration) { vouchedAt = vouchedAt + span }

    /// Whether an update that says the member is alive at `incarnation` replaces what this node knows.
    func isOverridden(byLifeAt incarnation: UInt64) -> Bool {
        incarnation > self.incarnation || (isAssumed && incarnation >= self.incarnation)
    }
}
