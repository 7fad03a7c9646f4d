internal import ControlAPI
internal import Inspection
internal import Synchronization

/// Runs a `MachineSurvey` on a thread of its own, which exists only meanwhile. All who ask share its result.
final class SurveyWorker: Sendable {
    private struct State {
        var facts = MachineFacts()
        /// Nil unless a survey runs.
        var start: ContinuousClock.Instant?
        var freshUntil = ContinuousClock.now
    }

    /// After this time, the previous result is used. A dnsmasq that hangs takes a second.
    private static let timeout = Duration.milliseconds(1_300)
    /// A result without problems serves ten times as long as it took, within these limits.
    private static let minFreshness = Duration.milliseconds(250)
    private static let maxFreshness = Duration.seconds(10)

    private let state = Mutex(State())

    var isDue: Bool { state.withLock { $0.start == nil && $0.freshUntil <= .now } }

    /// - Parameter known: the facts that the survey does not read itself.
    func start(_ survey: MachineSurvey, known: MachineFacts) {
        let start = ContinuousClock.now
        state.withLock { $0.start = start }
        let hasStarted = Threads.startIfPossible { [self] in
            var facts = known
            survey.read(into: &facts)
            let freshness = min(max((ContinuousClock.now - start) * 10, Self.minFreshness), Self.maxFreshness)
            // A result with problems is never reused, since the operator may just have fixed them.
            let result = State(facts: facts, freshUntil: facts.problems.isEmpty ? .now + freshness : start)
            state.withLock { $0 = result }
        }
        if !hasStarted { state.withLock { $0.start = nil } }
    }

    /// Waits for the survey that runs.
    func facts() async -> MachineFacts {
        while let start = state.withLock({ $0.start }), .now < start + Self.timeout, !Task.isCancelled {
            try? await Task.sleep(for: .milliseconds(2))
        }
        return state.withLock { $0.facts }
    }
}
