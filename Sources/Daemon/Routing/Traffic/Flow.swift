internal import LeaseLedger

/// The traffic on one path that containers use, and the signs of trouble in its counters.
///
/// The counters stand in for gossip's pings: WireGuard answers any data within ten seconds. Most traffic is answered
/// much sooner, so a short silence is worth one ping.
struct Flow: Sendable {
    enum Sign: Equatable {
        /// Packets have stopped arriving, although they were expected.
        case stalled
        /// Packets leave and not even a keepalive returns, or the handshakes of both ends keep crossing.
        case unanswered
        /// The peer's initiation has arrived in place of an answer. `received`: the counter before it arrived.
        case crossed(received: UInt64)
        /// The path has carried so much since the last test that another test costs little in comparison.
        case busy
    }

    private(set) var receivedAt: Instant
    private var counters: TrafficCounters?
    /// The time since which sent data have gone unanswered.
    private var unansweredSince: Instant?
    /// When data last left without an answer.
    private var sentAt: Instant?
    /// The start of the run of incoming data that ended with the last packet. Nil if that packet carried no data.
    private var streamSince: Instant?
    /// The time between the stream's last two packets.
    private var gap = Duration.zero
    private var stalledAt: Instant?
    private var lastTest: (bytes: UInt64, at: Instant)?

    private static let readInterval = Duration.seconds(1)
    /// The interval between readings while data arrive. A stall shows up to two intervals late.
    private static let streamReadInterval = Duration.milliseconds(500)
    private static let minStream = Duration.seconds(2)
    private static let maxStreamGap = Duration.milliseconds(2_500)
    private static let minSilence = Duration.milliseconds(1_400)
    /// The margin by which a stream's next packet must be late to count as a stall: about one reading.
    private static let gapMargin = Duration.milliseconds(400)
    /// The shortest pause between two stalls. A stream in one direction seems to stall all the time.
    private static let stallInterval = Duration.seconds(20)
    private static let minAnswerTime = Duration.seconds(12)
    private static let keepaliveDelay = Duration.seconds(10)
    private static let testInterval = Duration.seconds(18)
    /// The traffic that justifies another test. It is far more than the tests of both ends add, so that they cannot
    /// keep each other going.
    private static let bytesPerTest: UInt64 = 4_096

    /// - Parameter counters: the reading before the first packet.
    init(since counters: TrafficCounters? = nil, at now: Instant) {
        self.counters = counters
        receivedAt = now
    }

    /// How soon the counters should be read again.
    func readInterval(at now: Instant) -> Duration {
        isReceiving(at: now) ? Self.streamReadInterval : Self.readInterval
    }

    /// Whether data have arrived in the last few seconds.
    func isReceiving(at now: Instant) -> Bool { streamSince != nil && now - receivedAt < Self.maxStreamGap }

    mutating func notePacket(at now: Instant) { receivedAt = now }

    /// Counts the peer's test as this node's. It covers both directions, and the peer asks this node if it fails.
    mutating func notePeersTest() { lastTest = nil }

    mutating func read(_ new: TrafficCounters, _ roundTrip: RoundTrip, at now: Instant) -> [Sign] {
        var signs: [Sign] = []
        var hasCrossed = false
        if let previous = counters {
            hasCrossed = showsCrossing(from: previous, to: new)
            if hasCrossed { signs.append(.crossed(received: previous.received)) }
            count(from: previous, to: new, now)
        }
        counters = new
        if hasStalled(roundTrip, now) {
            stalledAt = now
            signs.append(.stalled)
        }
        let answerTime = max(Self.minAnswerTime, Self.keepaliveDelay + roundTrip.timeout)
        if let since = unansweredSince, now - since >= answerTime {
            unansweredSince = nil
            signs.append(.unanswered)
        }
        let bytes = new.sent &+ new.received
        let last = lastTest ?? (bytes: bytes, at: now)
        lastTest = last
        let isWorthTesting = hasCrossed || bytes &- last.bytes >= Self.bytesPerTest
        if isWorthTesting, now - last.at >= Self.testInterval {
            lastTest = (bytes, now)
            signs.append(hasCrossed ? .unanswered : .busy)
        }
        return signs
    }

    private mutating func count(from previous: TrafficCounters, to new: TrafficCounters, _ now: Instant) {
        if new.received != previous.received {
            let isData = new.received > previous.received &+ TrafficCounters.keepalive
            if !isData || now - receivedAt >= Self.maxStreamGap { streamSince = nil }
            gap = streamSince == nil ? .zero : now - receivedAt
            if isData { streamSince = streamSince ?? now }
            receivedAt = now
            unansweredSince = nil
        } else if new.sent > previous.sent &+ TrafficCounters.keepalive {
            unansweredSince = unansweredSince ?? now
            sentAt = now
        }
    }

    /// Whether the peer's initiation has arrived in place of an answer. That looks like traffic, but may go on for minutes.
    private func showsCrossing(from previous: TrafficCounters, to new: TrafficCounters) -> Bool {
        guard new.received == previous.received &+ TrafficCounters.initiation else { return false }
        return unansweredSince != nil || new.sent > previous.sent &+ TrafficCounters.response
    }

    private func hasStalled(_ roundTrip: RoundTrip, _ now: Instant) -> Bool {
        if let stalledAt, stalledAt > receivedAt || now - stalledAt < Self.stallInterval { return false }
        return expectsPackets && now - receivedAt >= max(Self.minSilence, gap + Self.gapMargin, roundTrip.timeout)
    }

    /// Whether a stream was arriving, or repeated data await an answer. The last packet of a connection gets none.
    private var expectsPackets: Bool {
        if let streamSince, receivedAt - streamSince >= Self.minStream { return true }
        guard let unansweredSince, let sentAt else { return false }
        return sentAt - unansweredSince >= Self.readInterval
    }
}
