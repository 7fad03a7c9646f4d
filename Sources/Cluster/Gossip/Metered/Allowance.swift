internal import LeaseLedger

/// The bytes that work which can wait may put on a metered uplink: a token bucket.
struct Allowance: Sendable {
    /// How much of the bucket a kind of work has to leave to more important work.
    enum Priority: Int {
        case high = 0
        case normal = 8_000
        case low = 50_000
    }

    private let bytesPerDay: Int
    /// When the bucket is full again.
    private var fullAt = Instant.zero

    static let capacity = 80_000
    /// Enough for one report, so that a problem which comes and goes pays for both.
    private static let maxDebt = 2_000

    init(bytesPerDay: Int) { self.bytesPerDay = bytesPerDay }

    /// The time in which so many bytes are earned.
    func time(for bytes: Int) -> Duration { .seconds(86_400) * bytes / bytesPerDay }

    /// - Returns: whether the work may be done now.
    mutating func spend(_ bytes: Int, _ priority: Priority, at now: Instant) -> Bool {
        let later = max(fullAt, now) + time(for: bytes)
        guard later - now <= time(for: Self.capacity - priority.rawValue) else { return false }
        fullAt = later
        return true
    }

    /// For work that cannot wait.
    mutating func charge(_ bytes: Int, at now: Instant) {
        fullAt = min(max(fullAt, now) + time(for: bytes), now + time(for: Self.capacity + Self.maxDebt))
    }
}
