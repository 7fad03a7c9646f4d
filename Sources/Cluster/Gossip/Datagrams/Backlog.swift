internal import LeaseLedger
internal import Paths

/// Notices that datagrams arrive faster than this node handles them, and then skips most requests that cost work.
///
/// Their senders have timed out by then, and repeat them. Serving every copy would keep the queue long, so pings would
/// be answered too late, and a node that counts as down gets even more datagrams.
struct Backlog: Sendable {
    /// Since when every batch has been large. Nil if the last one was not.
    private var since: Instant?
    private var requests = WorkBudget(burst: 4, interval: .milliseconds(50))

    /// The daemon reads up to 64 datagrams at once. So many wait only while the node is behind.
    static let largeBatch = 48
    /// A burst is over sooner.
    static let timeout = Duration.seconds(1)

    mutating func noteBatch(of count: Int, at now: Instant) { since = count < Self.largeBatch ? nil : since ?? now }

    /// - Returns: whether to handle the message.
    mutating func admit(_ message: GossipMessage, at now: Instant) -> Bool {
        guard let since, now - since >= Self.timeout else { return true }
        switch message {
        case .joinRequest, .buckets, .want, .indirectPing, .pathProbe, .pathChallenge, .request(.reportPathEnd, _, _):
            return requests.spend(at: now)
        default: return true
        }
    }
}
