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
        // Across a metered uplink, a list takes up to a minute, and a failure is noticed after five.
        list = .seconds(isMetered || isHereMetered ? 90 : isSlow ? 10 : 1)
        failure = .seconds(isMetered ? 360 : 30)
    }
}
