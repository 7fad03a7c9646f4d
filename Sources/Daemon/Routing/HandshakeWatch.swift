internal import LeaseLedger

/// The state of WireGuard's session with one peer.
package struct TunnelSession: Hashable, Sendable {
    package enum State: Hashable, Sendable {
        /// No handshake has ever been completed.
        case none
        case expired
        case current
    }

    package var state: State
    /// The bytes received from the peer. Without a current session, only the peer's handshakes add to them.
    package var receivedBytes: UInt64

    package init(_ state: State, receivedBytes: UInt64) {
        self.state = state
        self.receivedBytes = receivedBytes
    }
}

/// Decides when WireGuard has to start a handshake again, because one was lost or two have crossed.
///
/// A device that answers an initiation forgets its own, so two initiations that cross both fail. Both ends retry five
/// seconds later, with a jitter of a third of a second (WireGuard paper, §6.4). On a slow link they cross again, for
/// minutes. Adding the peer to the device again sends an initiation at once, while the other end still has to wait.
///
/// Such a restart drops the packets that wait for the handshake. Therefore a lost handshake is restarted only by an end
/// at which nothing but probes wait. The new session also carries the packets that wait at the other end.
struct HandshakeWatch: Sendable {
    private struct Reading {
        let receivedBytes: UInt64
        let crossings: Int
        let at: Instant
    }

    private let nodeID: NodeID
    /// The last reading of each peer that has no session.
    private var readings: [NodeID: Reading] = [:]

    /// The number of early retries (restarts without a crossing) for each peer, and the time of the first.
    private var earlyRetries: [NodeID: (count: Int, since: Instant)] = [:]

    /// The longest path timeout that permits early retries. On a slower path, a handshake may still be under way when
    /// the next one would start.
    static let maxTimeoutForEarlyRetry = Duration.milliseconds(500)
    /// The most early retries per peer and minute. After that, WireGuard's own retries are enough.
    private static let maxEarlyRetries = 6
    private static let earlyRetryWindow = Duration.seconds(60)
    /// How long a reading is valid. A session may have come and gone since an older reading.
    private static let readingLifetime = Duration.seconds(30)

    init(nodeID: NodeID) { self.nodeID = nodeID }

    /// Records a baseline for `note`. Without an earlier reading, only the next crossing would show, five seconds
    /// later.
    mutating func noteBytesBeforeCrossing(_ receivedBytes: UInt64, from node: NodeID, at now: Instant) {
        if let reading = readings[node], now - reading.at < Self.readingLifetime { return }
        readings[node] = Reading(receivedBytes: receivedBytes, crossings: 0, at: now)
    }

    /// Notes the session with a peer whose probes are overdue, or whose counters look like a crossing.
    /// - Parameter mayHurry: whether an early retry is allowed: only probes wait, and the path is fast.
    /// - Returns: whether this node should restart the handshake.
    mutating func note(_ session: TunnelSession, with node: NodeID, mayRetryEarly: Bool = false, at now: Instant)
        -> Bool
    {
        readings = readings.filter { now - $0.value.at < Self.readingLifetime }
        let previous = readings.removeValue(forKey: node)
        guard session.state != .current else { return false }
        let baseline = previous?.receivedBytes ?? (session.state == .none ? 0 : session.receivedBytes)
        let hasCrossed = session.receivedBytes > baseline
        let crossings = (previous?.crossings ?? 0) + (hasCrossed ? 1 : 0)
        // Two restarts would cross, too. The node with the higher ID restarts only at every second crossing, in case
        // its peer's feltd is stopped.
        let hasTurn = hasCrossed && (nodeID < node || crossings.isMultiple(of: 2))
        // After a crossing, only the turn counts. Two ends that both retry early do so in step, and cross every time.
        let restarts = hasCrossed ? hasTurn : mayRetryEarly && spendEarlyRetry(on: node, now)
        readings[node] = Reading(receivedBytes: restarts ? 0 : session.receivedBytes, crossings: crossings, at: now)
        return restarts
    }

    private mutating func spendEarlyRetry(on node: NodeID, _ now: Instant) -> Bool {
        earlyRetries = earlyRetries.filter { now - $0.value.since < Self.earlyRetryWindow }
        let earlier = earlyRetries[node] ?? (count: 0, since: now)
        guard earlier.count < Self.maxEarlyRetries else { return false }
        earlyRetries[node] = (count: earlier.count + 1, since: earlier.since)
        return true
    }
}
