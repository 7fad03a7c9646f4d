internal import LeaseLedger
internal import Names

/// The ambiguous names for which clients on this machine have recently asked.
struct RefusedQueries {
    private let suffix: String
    /// When each name is forgotten.
    private var expiry: [ScopedName: Instant] = [:]

    private static let memory = Duration.seconds(600)
    private static let maxNames = 20

    init(suffix: String) { self.suffix = suffix }

    var nextDeadline: Instant? { expiry.values.min() }

    /// - Parameter directory: the directory as it was when the queries got no answer.
    mutating func note(_ names: Set<ScopedName>, answeredBy directory: NameDirectory, at now: Instant) {
        for name in names where expiry.count < Self.maxNames || expiry[name] != nil {
            if directory.refusal(of: name, suffix: suffix) != nil { expiry[name] = now + Self.memory }
        }
    }

    /// Forgets the names that have an answer again, or that nobody asks for any more.
    /// - Returns: why the others have none.
    mutating func reasons(in directory: NameDirectory, at now: Instant) -> [String] {
        expiry = expiry.filter { [suffix] in now < $0.value && directory.refusal(of: $0.key, suffix: suffix) != nil }
        return expiry.keys.compactMap { directory.refusal(of: $0, suffix: suffix) }.sorted()
    }
}
