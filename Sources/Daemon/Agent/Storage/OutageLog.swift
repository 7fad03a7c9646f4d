internal import Addressing
internal import LeaseLedger
internal import LeaseStore

/// Chooses which outages and returns of peers go into the journal.
///
/// Each peer gets a few entries an hour. Beyond that, its latest change waits for the next hour, so the journal always
/// ends with the peer's true state.
struct OutageLog: Sendable {
    /// The peers that are down according to the journal.
    private var down: Set<NodeID>
    /// Each peer's entries in this hour.
    private var counts: [NodeID: Int] = [:]
    private var deferred: [NodeID: JournalEvent] = [:]
    private var hourEndsAt: Instant?

    private static let maxEntriesPerHour = 6

    init(down: Set<NodeID>) { self.down = down }

    /// - Returns: whether to write the event now.
    mutating func admit(_ event: JournalEvent, of peer: NodeID, isDown: Bool) -> Bool {
        deferred[peer] = nil
        guard isDown != down.contains(peer) else { return false }
        guard counts[peer, default: 0] < Self.maxEntriesPerHour else {
            deferred[peer] = event
            return false
        }
        counts[peer, default: 0] += 1
        down.formSymmetricDifference([peer])
        return true
    }

    /// Begins the next hour if it is due.
    /// - Parameter absent: the members that are down. Machines that are no longer members are dropped.
    /// - Returns: the deferred events to write now.
    mutating func advance(to now: Instant, absent: [NodeID]) -> [JournalEvent] {
        if let hourEndsAt, now < hourEndsAt { return [] }
        let events = deferred.values.sorted { $0.bootSeconds < $1.bootSeconds }
        down = down.symmetricDifference(deferred.keys).intersection(absent)
        counts = [:]
        deferred = [:]
        hourEndsAt = now + .seconds(3_600)
        return events
    }
}
