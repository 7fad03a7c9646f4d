/// Polls until a condition holds. The limit ends a broken test. It measures nothing.
/// - Parameter missing: returns nil when the condition holds, otherwise what is still missing. An error counts as
///   missing.
/// - Throws: `LabError` with what was missing last.
func waitUntil(
    _ what: String, within limit: Duration = .seconds(60), _ missing: () throws -> String?
) async throws {
    let first = ContinuousClock.now
    let deadline = first + limit
    while true {
        let start = ContinuousClock.now
        let still: String?
        do { still = try missing() } catch { still = "\(error)" }
        guard let still else { return }
        try Task.checkCancellation()
        guard ContinuousClock.now < deadline else {
            throw LabError("waited \(limit) until \(what); still missing: \(still)")
        }
        // A check that starts processes must not take the processor from what it waits for, or from other suites.
        let pause = min((start - first) / 6, .seconds(1))
        try await Task.sleep(for: max(.milliseconds(50), pause, ContinuousClock.now - start))
    }
}

/// Polls a value until it is right.
/// - Throws: `LabError` with the last value.
func waitUntil<Value>(
    _ what: String, _ value: @autoclosure () throws -> Value, _ isRight: (Value) throws -> Bool
) async throws {
    try await waitUntil(what) {
        let value = try value()
        return try isRight(value) ? nil : "\(value)"
    }
}

/// The difference between two sets of lines, as a message. Nil if they are equal.
func difference(_ name: String, expected: some Collection<String>, observed: some Collection<String>) -> String? {
    guard expected.sorted() != observed.sorted() else { return nil }
    let (wanted, seen) = (Set(expected), Set(observed))
    return """
        \(name):
        missing \(wanted.subtracting(seen).sorted())
        unexpected \(seen.subtracting(wanted).sorted())
        """
}
