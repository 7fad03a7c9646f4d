internal import LeaseLedger
internal import Paths

/// Notices that datagrams arrive faster than this node handles them, and then skips most requests that cost work.
///
/// The senders of those requests have timed out by then, and repeat them. Serving every copy would keep the queue long,
/// so pings would be answered too late, and a node that counts as down gets even more datagrams.
///
/// If that does not help, it discards all waiting datagrams. Otherwise the socket would stay full, and every answer
/// would be seconds late for as long as the overload lasts.
struct Backlog: Sendable {
    /// When the current series of large batches began. Nil if the last batch was not large.
    private var since: Instant?
    /// How many datagrams have been discarded since then.
    private var discarded = 0
    private var requests = WorkBudget(burst: 4, interval: .milliseconds(50))

    /// The batch size that shows that the node is behind. The daemon reads up to 64 datagrams at once.
    static let largeBatch = 48
    /// How long batches must be large before requests are skipped. A burst is over sooner.
    static let timeout = Duration.seconds(1)
    /// How long batches must be large before they are discarded. The backlog of an ordinary mass start ends sooner, and
    /// discarding it would lose answers and cause false failures.
    static let discardTimeout = Duration.seconds(6)
    /// The number of discarded datagrams after which the node reads again, so that a flood cannot make it deaf. It is
    /// more than the socket holds.
    static let maxDiscarded = 4_096

    /// - Returns: whether to read the batch.
    mutating func admitBatch(of count: Int, at now: Instant) -> Bool {
        if count < Self.largeBatch || discarded >= Self.maxDiscarded {
            since = nil
            discarded = 0
        }
        guard count >= Self.largeBatch else { return true }
        let start = since ?? now
        since = start
        guard now - start >= Self.discardTimeout else { return true }
        discarded += count
        return false
    }

    /// - Returns: whether to handle the message.
    mutating func admit(_ message: GossipMessage, at now: Instant) -> Bool {
        guard let since, now - since >= Self.timeout else { return true }
        switch message {
        case .joinRequest, .buckets, .want, .indirectPing, .pathProbe, .request(.reportPathEnd, _, _):
            return requests.spend(at: now)
        default: return true
        }
    }
}
