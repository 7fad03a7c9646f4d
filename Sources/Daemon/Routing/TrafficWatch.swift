internal import DataPath
internal import LeaseLedger

/// What WireGuard has counted for one peer, in bytes.
package struct TrafficCounters: Hashable, Sendable {
    package var sent: UInt64 = 0
    package var received: UInt64 = 0

    package init(sent: UInt64 = 0, received: UInt64 = 0) {
        self.sent = sent
        self.received = received
    }

    /// The sizes of WireGuard's own messages (WireGuard paper, §5.4 and §6.5). A keepalive gets no answer.
    static let keepalive: UInt64 = 32
    static let response: UInt64 = 92
    static let initiation: UInt64 = 148
}

/// Watches the paths in use that are otherwise idle or quiet.
///
/// The first packet on an idle path passes through feltd. Later ones do not, so their end shows only in WireGuard's
/// counters. These also stand in for gossip's pings: WireGuard answers any data within ten seconds. Most
/// traffic is answered much sooner, so a short silence is worth one ping.
struct TrafficWatch: Sendable {
    enum Effect: Equatable {
        case readCounters
        case began(NodeID)
        case ended(NodeID)
        /// Packets have stopped arriving, although they were expected.
        case stalled(NodeID)
        /// Packets leave, and not even a keepalive returns. Or the handshakes of both ends have crossed.
        case invalidate(NodeID)
        /// The peer's initiation has arrived in place of an answer, after so many bytes.
        case crossed(NodeID, received: UInt64)
        /// So much has passed since the last test that another one costs little beside it.
        case test(NodeID)
    }

    private struct Use {
        var counters: TrafficCounters?
        var receivedAt: Instant
        /// Since when sent data have been without an answer.
        var unansweredSince: Instant?
        /// When data last left after that.
        var sentAt: Instant?
        /// Since when data had arrived without a gap, until the last packet did.
        var streamSince: Instant?
        /// Between the stream's last two packets.
        var gap = Duration.zero
        var stalledAt: Instant?
        var lastTest: (bytes: UInt64, at: Instant)?

        /// The last packet of a call gets no answer, and a single packet is no stream.
        var expectsPackets: Bool {
            if let streamSince, receivedAt - streamSince >= TrafficWatch.minStream { return true }
            guard let unansweredSince, let sentAt else { return false }
            return sentAt - unansweredSince >= TrafficWatch.readInterval
        }

        /// Whether the peer's initiation has arrived in place of an answer. That looks like traffic, but may go on for
        /// minutes.
        func hasCrossed(_ new: TrafficCounters) -> Bool {
            guard let counters, new.received == counters.received &+ TrafficCounters.initiation else { return false }
            return unansweredSince != nil || new.sent > counters.sent &+ TrafficCounters.response
        }
    }

    /// The kernel may still have an idle path's direct endpoint, after a restart or because the peer has sent from there.
    /// Such packets do not pass through feltd.
    private struct Idleness {
        let since: Instant
        var received: UInt64?
    }

    private var uses: [NodeID: Use] = [:]
    private var idle: [NodeID: Idleness] = [:]
    /// Whether the counters are read while no path is in use, for the `QuietWatch`.
    private var keepsReading = false
    private(set) var nextDeadline: Instant?

    private static let idleTime = Duration.seconds(180)
    private static let readInterval = Duration.seconds(1)
    /// While data arrive. A stall shows up to two intervals late.
    private static let streamReadInterval = Duration.milliseconds(500)
    private static let quietReadInterval = Duration.seconds(2)
    private static let minStream = Duration.seconds(2)
    private static let maxStreamGap = Duration.milliseconds(2_500)
    private static let minSilence = Duration.milliseconds(1_400)
    /// A stream has stalled if its next packet is late by one reading.
    private static let gapMargin = Duration.milliseconds(400)
    /// A stream in one direction seems to stall all the time.
    private static let stallInterval = Duration.seconds(20)
    private static let timeout = Duration.seconds(12)
    private static let testInterval = Duration.seconds(18)
    /// Far more than the tests of both ends add, so that they cannot keep each other going.
    private static let bytesPerTest: UInt64 = 4_096
    private static let keepaliveDelay = Duration.seconds(10)

    mutating func notePacket(of node: NodeID, at now: Instant) -> [Effect] {
        uses[node, default: Use(receivedAt: now)].receivedAt = now
        nextDeadline = nextDeadline ?? now + Self.readInterval
        return [.began(node)]
    }

    /// - Parameter nodes: the peers in the scope whose paths are idle.
    mutating func noteIdle(_ nodes: Set<NodeID>, among scope: PeerScope = .all, at now: Instant) {
        for node in scope.nodes ?? Set(idle.keys) where !nodes.contains(node) { idle[node] = nil }
        for node in nodes where idle[node] == nil {
            idle[node] = Idleness(since: now)
            nextDeadline = nextDeadline ?? now
        }
    }

    mutating func keepReading(_ isNeeded: Bool, at now: Instant) {
        keepsReading = isNeeded
        if isNeeded { nextDeadline = nextDeadline ?? now }
    }

    /// The counters have shown containers' packets on a path that is not on demand.
    /// - Parameter counters: the reading before those packets.
    mutating func noteUse(of node: NodeID, since counters: TrafficCounters? = nil, at now: Instant) {
        if uses[node] == nil { uses[node] = Use(counters: counters, receivedAt: now) }
    }

    /// The peer tests the path in both directions, and asks this node if that fails. So one end's tests are enough.
    mutating func noteTest(by node: NodeID) { uses[node]?.lastTest = nil }

    mutating func advance(_ now: Instant) -> [Effect] {
        if uses.values.contains(where: { $0.streamSince != nil && now - $0.receivedAt < Self.maxStreamGap }) {
            nextDeadline = now + Self.streamReadInterval
        } else if !uses.isEmpty {
            nextDeadline = now + Self.readInterval
        } else {
            // By then the peer has either sent something, or has let the path become idle too.
            let mayBeUsed = idle.values.contains { now - $0.since < Self.idleTime }
            nextDeadline = keepsReading || mayBeUsed ? now + Self.quietReadInterval : nil
        }
        return nextDeadline == nil ? [] : [.readCounters]
    }

    /// Only what arrives keeps a path in use. Otherwise the probes of a dead path would.
    /// - Parameter isHeld: whether a path must not become idle, because nothing could wake it again.
    mutating func follow(
        _ countersOf: (NodeID) -> TrafficCounters?, at now: Instant,
        roundTrip: (NodeID) -> RoundTrip = { _ in RoundTrip() }, isHeld: (NodeID) -> Bool = { _ in false }
    ) -> [Effect] {
        var effects = wakeUsedPaths(countersOf, now)
        for (node, var use) in uses.sorted(by: { $0.key < $1.key }) {
            let counters = countersOf(node) ?? TrafficCounters()
            let hasCrossed = use.hasCrossed(counters)
            if hasCrossed, let previous = use.counters { effects.append(.crossed(node, received: previous.received)) }
            if let previous = use.counters, counters.received != previous.received {
                let isData = counters.received > previous.received &+ TrafficCounters.keepalive
                if !isData || now - use.receivedAt >= Self.maxStreamGap { use.streamSince = nil }
                use.gap = use.streamSince == nil ? .zero : now - use.receivedAt
                if isData { use.streamSince = use.streamSince ?? now }
                use.receivedAt = now
                use.unansweredSince = nil
            } else if let previous = use.counters, counters.sent > previous.sent &+ TrafficCounters.keepalive {
                use.unansweredSince = use.unansweredSince ?? now
                use.sentAt = now
            }
            use.counters = counters
            let timeout = roundTrip(node).timeout
            let isSilent = now - use.receivedAt >= max(Self.minSilence, use.gap + Self.gapMargin, timeout)
            let hasStalledLately = use.stalledAt.map { $0 > use.receivedAt || now - $0 < Self.stallInterval } ?? false
            if isSilent, use.expectsPackets, !hasStalledLately {
                use.stalledAt = now
                effects.append(.stalled(node))
            }
            if let since = use.unansweredSince, now - since >= max(Self.timeout, Self.keepaliveDelay + timeout) {
                use.unansweredSince = nil
                effects.append(.invalidate(node))
            }
            let bytes = counters.sent &+ counters.received
            let lastTest = use.lastTest ?? (bytes, now)
            let isBusy = bytes &- lastTest.bytes >= Self.bytesPerTest
            let isTestDue = (isBusy || hasCrossed) && now - lastTest.at >= Self.testInterval
            use.lastTest = isTestDue ? (bytes, now) : lastTest
            if isTestDue { effects.append(hasCrossed ? .invalidate(node) : .test(node)) }
            let hasEnded = now - use.receivedAt >= Self.idleTime && !isHeld(node)
            uses[node] = hasEnded ? nil : use
            if hasEnded { effects.append(.ended(node)) }
        }
        return effects
    }

    private mutating func wakeUsedPaths(_ countersOf: (NodeID) -> TrafficCounters?, _ now: Instant) -> [Effect] {
        var used: [NodeID] = []
        for (node, idleness) in idle where uses[node] == nil && now - idleness.since < Self.idleTime {
            guard let received = countersOf(node)?.received else { continue }
            if let previous = idleness.received, received > previous &+ TrafficCounters.keepalive { used.append(node) }
            idle[node]?.received = received
        }
        for node in used { idle[node] = nil }
        return used.sorted().flatMap { notePacket(of: $0, at: now) }
    }
}
