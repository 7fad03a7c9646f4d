internal import LeaseLedger

/// Keeps two WireGuard handshakes from crossing, where feltd carries them.
///
/// A device that answers an initiation forgets its own, and so would the peer's. One of the two nodes therefore drops the
/// peer's initiation while its own is under way. The peer answers that one, and no waiting packet is lost.
struct HandshakeTurn: Sendable {
    private var initiatedAt: Instant?
    /// How many initiations in a row have left.
    private var attempts = 0

    private static let initiationType: UInt8 = 1
    /// WireGuard repeats an initiation after five seconds, or with the first packet after that.
    private static let seriesGap = Duration.seconds(15)
    /// After more, the peer was probably away. Its initiation says that it is back.
    private static let maxAttempts = 2

    mutating func noteSent(_ packet: [UInt8], at now: Instant) {
        guard Self.isInitiation(packet) else { return }
        attempts = initiatedAt.map { now - $0 < Self.seriesGap } == true ? attempts + 1 : 1
        initiatedAt = now
    }

    func wouldCross(_ packet: [UInt8], at now: Instant) -> Bool {
        guard Self.isInitiation(packet), let initiatedAt else { return false }
        return attempts <= Self.maxAttempts && now - initiatedAt < RoundTrip.limit
    }

    private static func isInitiation(_ packet: [UInt8]) -> Bool {
        packet.count == TrafficCounters.initiation && packet.first == initiationType
    }
}
