internal import LeaseLedger

/// What WireGuard knows of its session with one peer.
package struct TunnelSession: Hashable, Sendable {
    package enum State: Hashable, Sendable {
        /// No handshake has ever been completed.
        case none
        case expired
        case current
    }

    package var state: State
    /// Without a current session, only the peer's handshakes add to this.
    package var receivedBytes: UInt64

    package init(_ state: State, receivedBytes: UInt64) {
        self.state = state
        self.receivedBytes = receivedBytes
    }
}

/// Decides when WireGuard has to start a handshake again, because one was lost or two have crossed.
///
/// A device that answers an initiation forgets its own, so two that cross both fail. Both ends repeat theirs five seconds
/// later, with a jitter of a third of a second (WireGuard paper, §6.4). On a slow link they cross again, for minutes.
/// A peer that is added to the device anew sends at once, while the other end still has to wait.
///
/// That drops the packets which wait for the handshake. So a lost one is started again by an end where only probes wait.
/// The new session also carries the packets that wait at the other end.
struct HandshakeWatch: Sendable {
    private struct Reading {
        let receivedBytes: UInt64
        let crossings: Int
        let at: Instant
    }

    private let nodeID: NodeID
    /// The last one of each peer without a session.
    private var readings: [NodeID: Reading] = [:]

    /// How often each peer's handshake was started again without a crossing, and when that began.
    private var hurries: [NodeID: (count: Int, since: Instant)] = [:]

    /// On a slower path, a handshake may still be under way when the next one would start.
    static let maxTimeoutForHurry = Duration.milliseconds(500)
    /// After so many in a minute, WireGuard's own pace is enough.
    private static let maxHurries = 6
    private static let hurryLifetime = Duration.seconds(60)
    /// A session may have come and gone since an older reading.
    private static let readingLifetime = Duration.seconds(30)

    init(nodeID: NodeID) { self.nodeID = nodeID }

    /// Without an earlier reading, only the next crossing would show, five seconds later.
    mutating func noteBytesBeforeCrossing(_ receivedBytes: UInt64, from node: NodeID, at now: Instant) {
        if let reading = readings[node], now - reading.at < Self.readingLifetime { return }
        readings[node] = Reading(receivedBytes: receivedBytes, crossings: 0, at: now)
    }

    /// Notes the session with a peer whose probes are overdue, or whose counters look like a crossing.
    /// - Parameter mayHurry: whether only probes wait, and the path is fast.
    /// - Returns: whether this node is to start the handshake again.
    mutating func note(_ session: TunnelSession, with node: NodeID, mayHurry: Bool = false, at now: Instant) -> Bool {
        readings = readings.filter { now - $0.value.at < Self.readingLifetime }
        let previous = readings.removeValue(forKey: node)
        guard session.state != .current else { return false }
        let baseline = previous?.receivedBytes ?? (session.state == .none ? 0 : session.receivedBytes)
        let hasCrossed = session.receivedBytes > baseline
        let crossings = (previous?.crossings ?? 0) + (hasCrossed ? 1 : 0)
        // Two restarts would cross, too. The higher node takes every second turn, because earlier releases take none.
        let hasTurn = hasCrossed && (nodeID < node || crossings.isMultiple(of: 2))
        // After a crossing, only the turn counts. Ends that both hurry do so in step, and cross every time.
        let restarts = hasCrossed ? hasTurn : mayHurry && spendHurry(on: node, now)
        readings[node] = Reading(receivedBytes: restarts ? 0 : session.receivedBytes, crossings: crossings, at: now)
        return restarts
    }

    private mutating func spendHurry(on node: NodeID, _ now: Instant) -> Bool {
        hurries = hurries.filter { now - $0.value.since < Self.hurryLifetime }
        let earlier = hurries[node] ?? (count: 0, since: now)
        guard earlier.count < Self.maxHurries else { return false }
        hurries[node] = (count: earlier.count + 1, since: earlier.since)
        return true
    }
}
