/// How late this machine may learn what has happened on another one. A move or a failover then looks like an overlap,
/// and must not be taken for one.
package struct NewsDelay: Equatable, Sendable {
    /// For a new list.
    let list: Duration
    /// For a failure. Over a quiet path, that takes ten seconds and more.
    let failure: Duration

    /// A machine that is heard again sends its list within this time.
    static let afterReturn = Duration.seconds(5)
    /// From this round trip on, one lost packet delays a list by seconds.
    private static let slowRoundTrip = Duration.milliseconds(200)

    /// - Parameter isHereMetered: whether this machine's own uplink is metered.
    package init(roundTrip: Duration? = nil, isMetered: Bool = false, isHereMetered: Bool = false) {
        let isSlow = roundTrip ?? .zero >= Self.slowRoundTrip
        let crossesMeteredUplink = isMetered || isHereMetered
        // Across a metered uplink, a list waits five seconds. One that keeps changing waits longer, but allowing for that
        // would hand the name over after a real overlap.
        list = .seconds(crossesMeteredUplink ? 15 : isSlow ? 10 : 1)
        // The two ends of that uplink exchange liveness only at a check-in.
        failure = .seconds(crossesMeteredUplink ? 360 : 30)
    }
}
