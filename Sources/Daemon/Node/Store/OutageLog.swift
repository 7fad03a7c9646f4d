internal import Addressing
internal import ControlAPI
internal import LeaseLedger
internal import LeaseStore

/// Chooses which outages and returns of peers go into the journal.
///
/// Each peer gets a few outages an hour, and as many clean stops, each with its return. Beyond that, its latest absence
/// waits for the next hour, so the journal always ends with the peer's true state.
struct OutageLog: Sendable {
    /// The peers that are down according to the journal.
    private var down: Set<NodeID>
    /// The number of outages of each peer in this hour.
    private var outages: [NodeID: Int] = [:]
    /// The number of clean stops of each peer. They count separately, so that restarts hide no outage.
    private var stops: [NodeID: Int] = [:]
    private var deferred: [NodeID: JournalEvent] = [:]
    private var hourEndsAt: Instant?

    private static let maxPerHour = 3

    init(down: Set<NodeID>) { self.down = down }

    /// - Returns: whether to write the event now.
    mutating func admit(_ event: JournalEvent, of peer: NodeID, isDown: Bool) -> Bool {
        deferred[peer] = nil
        guard isDown != down.contains(peer) else { return false }
        guard isDown else {
            down.remove(peer)
            return true
        }
        let counts: WritableKeyPath<Self, [NodeID: Int]> =
            event.kind == EventKind.memberLeft.rawValue ? \.stops : \.outages
        guard self[keyPath: counts][peer, default: 0] < Self.maxPerHour else {
            deferred[peer] = event
            return false
        }
        self[keyPath: counts][peer, default: 0] += 1
        down.insert(peer)
        return true
    }

    /// Begins the next hour if it is due.
    /// - Parameter absent: the members that are down. Machines that are no longer members are dropped.
    /// - Returns: the deferred events to write now.
    mutating func advance(to now: Instant, absent: [NodeID]) -> [JournalEvent] {
        if let hourEndsAt, now < hourEndsAt { return [] }
        let events = deferred.values.sorted { $0.bootSeconds < $1.bootSeconds }
        down = down.union(deferred.keys).intersection(absent)
        outages = [:]
        stops = [:]
        deferred = [:]
        hourEndsAt = now + .seconds(3_600)
        return events
    }
}
