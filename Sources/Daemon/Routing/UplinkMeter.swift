package import ControlAPI
package import LeaseLedger

/// Adds up the bytes that feltd exchanges beyond this machine's LANs, over the last day.
package struct UplinkMeter: Sendable {
    private let start: Instant
    /// By the hour since `start`.
    private var bytes: [Int: UInt64] = [:]

    /// A start costs more than a day's average, so it does not count.
    private static let warmUp = Duration.seconds(60)
    private static let hour = Duration.seconds(3_600)

    package init(at now: Instant) { start = now + Self.warmUp }

    package mutating func count(_ length: Int, at now: Instant) {
        guard now >= start else { return }
        let hour = Int((now - start) / Self.hour)
        if bytes[hour] == nil { bytes = bytes.filter { $0.key >= hour - 24 } }
        bytes[hour, default: 0] += UInt64(clamping: length)
    }

    /// Nil until a minute has been measured.
    package func usage(at now: Instant) -> UplinkInfo.Usage? {
        guard now - start >= Self.warmUp else { return nil }
        let firstHour = max(0, Int((now - start) / Self.hour) - 24)
        let seconds = (now - start - Self.hour * firstHour).inSeconds
        let sum = bytes.filter { $0.key >= firstHour }.values.reduce(0, +)
        return UplinkInfo.Usage(bytesPerDay: UInt64(Double(sum) / seconds * 86_400), measuredSeconds: Int(seconds))
    }
}
