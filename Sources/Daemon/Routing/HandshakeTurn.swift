internal import LeaseLedger

/// Keeps two WireGuard handshakes from crossing on a path that leads through feltd.
///
/// A device that answers an initiation forgets its own, and so would the peer's device. One of the two nodes therefore
/// drops the peer's initiation while its own is under way. The peer answers the remaining initiation, and no waiting
/// packet is lost.
struct HandshakeTurn: Sendable {
    private var initiatedAt: Instant?
    /// The number of initiations that this node has sent in a row.
    private var attempts = 0

    private static let initiationType: UInt8 = 1
    /// The pause that ends a series of attempts. WireGuard repeats an initiation after five seconds, or with the first
    /// packet after that.
    private static let seriesGap = Duration.seconds(15)
    /// The most attempts during which the peer's initiation is dropped. After more, the peer was probably down, and its
    /// initiation shows that it is back.
    private static let maxAttempts = 2

    /// Call this for each initiation that this node's device sends.
    mutating func noteSent(at now: Instant) {
        attempts = initiatedAt.map { now - $0 < Self.seriesGap } == true ? attempts + 1 : 1
        initiatedAt = now
    }

    /// Whether an initiation of the peer's would cross this node's own.
    func wouldCross(at now: Instant) -> Bool {
        guard let initiatedAt else { return false }
        return attempts <= Self.maxAttempts && now - initiatedAt < RoundTrip.limit
    }

    static func isInitiation(_ packet: RawSpan) -> Bool {
        packet.byteCount == TrafficCounters.initiation && packet.unsafeLoad(as: UInt8.self) == initiationType
    }
}
