internal import Glibc

/// Lets tests of real programs shorten long timers: with FELT_TIME_SCALE=0.2, a minute takes 12 seconds.
package enum TimeScale {
    /// Between 0.01 and 1. It is 1 unless the variable holds such a number.
    package static let factor: Double = {
        let given = getenv("FELT_TIME_SCALE").flatMap { Double(String(cString: $0)) } ?? 1
        return (0.01...1).contains(given) ? given : 1
    }()
}
