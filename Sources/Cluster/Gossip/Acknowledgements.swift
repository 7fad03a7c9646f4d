internal import LeaseLedger

/// Peers' acknowledgements of this node's claim: the early ones, and when to send the claim again to peers that have
/// not answered.
struct Acknowledgements: Sendable {
    /// From nodes whose records have not arrived yet. This happens if many start at once.
    private var early: [NodeID: RecordVersion] = [:]
    private(set) var nextReminder: Instant?
    private var reminders = 0
    private var waitingSince = Instant.zero

    private static let maxEarly = 256
    private static let reminder = Duration.milliseconds(150)

    /// Stores an acknowledgement until the sender's record arrives.
    mutating func addEarly(_ version: RecordVersion, from sender: NodeID) {
        // Most are from nodes whose records never arrived. Nodes that are starting send theirs again soon.
        if early.count >= Self.maxEarly { early = [:] }
        early[sender] = version
    }

    /// The acknowledgement that a node has sent before its record arrived.
    mutating func removeEarly(from node: NodeID) -> RecordVersion? { early.removeValue(forKey: node) }

    /// Whether to send the claim again to peers that have not acknowledged it. Either the claim or the answer may be
    /// lost.
    /// - Parameters:
    ///   - isWaiting: whether an acknowledgement is missing.
    ///   - slack: more time for the first answers, if many nodes claim at once.
    mutating func isReminderDue(isWaiting: Bool, slack: Duration, _ now: Instant) -> Bool {
        guard isWaiting else {
            reminders = 0
            nextReminder = nil
            return false
        }
        guard let due = nextReminder else {
            waitingSince = now
            nextReminder = now + Self.reminder + slack
            return false
        }
        guard due <= now else { return false }
        reminders = min(reminders + 1, 8)
        nextReminder = now + Self.reminder * (1 << (reminders - 1))
        return true
    }

    /// Whether a peer gets the reminder that is due. The pauses double, so later ones are at least a time-out apart, too.
    func isOverdue(_ roundTrip: RoundTrip, _ now: Instant) -> Bool {
        roundTrip.smoothed == nil || now - waitingSince >= roundTrip.timeout
    }

    /// How long a claim waits at least. A slow uplink of this node makes that longer, and one slow peer does not.
    static func answerTime(_ roundTrips: [RoundTrip]) -> Duration {
        let times = roundTrips.filter { $0.smoothed != nil }.map { $0.isDistant ? $0.failureTimeout : .zero }.sorted()
        return times.isEmpty ? .zero : times[times.count / 2]
    }

    /// A datagram that contains only the sender's known record repeats a claim, because the acknowledgement was lost.
    /// - Returns: the version to acknowledge again.
    static func repeatedClaim(in datagram: Datagram, _ ledger: LeaseLedger?) -> RecordVersion? {
        guard datagram.messages.count == 1, case .record(let record, _, _, _) = datagram.messages[0],
            record.nodeID == datagram.header.sender, ledger?.table[record.nodeID]?.version == record.version,
            ledger?.agrees(to: record) == true
        else { return nil }
        return record.version
    }

    /// Removes all state of a node.
    mutating func remove(_ node: NodeID) { early[node] = nil }
}
