import Testing

/// Holds a suite back until Swift's shared threads run a task promptly.
///
/// Plain `swift test` starts the tests of all modules at once, and the simulations keep those threads busy for minutes.
/// A server's tasks would wait behind them, and its clients would time out.
struct FreeThreadTrait: SuiteTrait, TestScoping {
    func provideScope(
        for test: Test, testCase: Test.Case?, performing function: @Sendable () async throws -> Void
    ) async throws {
        let deadline = ContinuousClock.now + .seconds(1_800)
        var promptWakeups = 0
        while promptWakeups < 20, .now < deadline {
            let start = ContinuousClock.now
            try await Task.sleep(for: .milliseconds(50))
            promptWakeups = .now - start < .seconds(1) ? promptWakeups + 1 : 0
        }
        try await function()
    }
}

extension SuiteTrait where Self == FreeThreadTrait {
    static var waitsForFreeThread: Self { FreeThreadTrait() }
}
