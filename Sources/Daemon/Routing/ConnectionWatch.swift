internal import Addressing
package import Dataplane
package import LeaseLedger
package import Problems

/// Decides from the `ConnectionCounts` whether another firewall cuts this machine's containers off.
///
/// A flow is in doubt while packets that Felt allows are lost repeatedly, and none passes. The machine's owner may have
/// closed just their port, so peers send a `ConnectionTest` to the ports on which containers listen. The flow is cut if
/// none of those packets passes. If the test cannot tell, the doubt is only a warning. DNS queries use a single port,
/// so they need no test.
package struct ConnectionWatch: Sendable {
    /// The traffic that one test examines: TCP or UDP, through a tunnel or on plain routes.
    package struct Subject: Hashable, Sendable {
        package let isTCP: Bool
        package let way: ConnectionCounters.Way

        fileprivate static let all = Way.allCases.flatMap { way in [true, false].map { Self(isTCP: $0, way: way) } }

        fileprivate var opening: Key { Key(flow: isTCP ? .callsIn : .newDatagramsIn, way: way) }
        fileprivate var test: Key { Key(flow: isTCP ? .testCalls : .testDatagrams, way: way) }
        fileprivate var answer: Key { Key(flow: .answersOut, way: way) }
        fileprivate var testAnswer: Key { Key(flow: .testAnswers, way: way) }
        /// The packets that the containers send. feltd cannot send these itself, so no test covers them.
        fileprivate var outgoing: Key { Key(flow: isTCP ? .callsOut : .datagramsOut, way: way) }
        fileprivate var incoming: [Key] {
            isTCP ? [opening, answer, Key(flow: .answersIn, way: way)] : [opening, Key(flow: .datagramsIn, way: way)]
        }
        fileprivate var keys: [Key] { incoming + [outgoing] }

        /// Whether these packets show that a peer can connect.
        fileprivate func isOpen(after passed: Set<Key>) -> Bool {
            !passed.isDisjoint(with: isTCP ? [answer, testAnswer] : [opening, test])
        }
    }

    fileprivate typealias Way = ConnectionCounters.Way

    fileprivate struct Key: Hashable {
        let flow: ConnectionCounters.Flow
        let way: Way

        static let queries = Key(flow: .queries, way: .tunnel)
    }

    private struct Doubt {
        let firstLoss: Instant
        var lastLoss: Instant
        /// The diagnosis. Nil until the flow has been tested.
        var problem: Problem?

        var isRepeated: Bool { lastLoss - firstLoss >= .seconds(20) }

        func isCurrent(at now: Instant) -> Bool { now - lastLoss < .seconds(900) }
    }

    private var previous: ConnectionCounts?
    private var doubts: [Key: Doubt] = [:]
    /// The flows that have lost or passed packets since the test began. Nil between tests.
    private var test: (lost: Set<Key>, passed: Set<Key>)?
    private var lastTest: (end: Instant, isMetered: Bool)?
    private var repeats = 0

    private static let pauses = Backoff(first: .seconds(15), doublings: 5)
    private static let meteredPauses = Backoff(first: .seconds(60), doublings: 8)
    /// The pause before a new doubt's test, and while an operator waits for the result of a fix.
    private static let shortPause = Duration.seconds(5)
    private static let day = Duration.seconds(86_400)

    package init() {}

    package func problems(at now: Instant) -> Set<Problem> {
        let current = doubts.filter { $0.value.isCurrent(at: now) && $0.value.isRepeated }
        return Set(current.compactMap { $0.key == .queries ? .namesNotDiverted : $0.value.problem })
    }

    /// The protocols for which `problems` has `forwardDrop`: "tcp", "udp".
    package func cutProtocols(at now: Instant) -> [String] {
        let cut = doubts.filter { $0.value.isCurrent(at: now) && $0.value.problem == .forwardDrop }
        let subjects = Subject.all.filter { $0.keys.contains { cut[$0] != nil } }
        return Set(subjects.map { $0.isTCP ? "tcp" : "udp" }).sorted()
    }

    /// Whether the running test needs more packets.
    package func needsPackets(for subject: Subject) -> Bool {
        test.map { !subject.isOpen(after: $0.passed) } == true && subject.keys.contains { doubts[$0] != nil }
    }

    package mutating func note(_ counts: ConnectionCounts, at now: Instant) {
        defer { previous = counts }
        guard let growth = previous.map(counts.growth) else { return }
        let tests = Subject.all.flatMap { [$0.test, $0.testAnswer] }
        let keys = Subject.all.flatMap(\.keys) + tests + [.queries]
        // Before Linux 5.5, a packet from a tunnel counts as passed on the plain way.
        let passed = Set(
            keys.filter { key in
                growth[key.flow, .passed, key.way] > 0
                    || growth[key.flow, .passed, key.way.other] > growth[key.flow, .tried, key.way.other]
            })
        let lost = Set(keys.filter { growth[$0.flow, .tried, $0.way] > growth[$0.flow, .denied, $0.way] })
            .subtracting(passed)

        doubts = doubts.filter { $0.value.isCurrent(at: now) && !passed.contains($0.key) }
        // Test packets neither begin nor prolong a doubt. If a peer masquerades them, they look like any other packets.
        for key in test == nil ? lost.subtracting(tests) : [] {
            doubts[key, default: Doubt(firstLoss: now, lastLoss: now)].lastLoss = now
        }
        test?.lost.formUnion(lost)
        test?.passed.formUnion(passed)
        // doctor's test packets count, too.
        for subject in Subject.all {
            if passed.contains(subject.test) { doubts[subject.opening] = nil }
            guard subject.isOpen(after: passed) else { continue }
            for key in subject.incoming { doubts[key] = nil }
            if doubts[subject.outgoing]?.problem == .forwardDrop { doubts[subject.outgoing] = nil }
        }
    }

    /// Takes a new baseline after feltd has changed rules. The change may have reset the counters, and may have fixed
    /// whatever dropped the packets.
    package mutating func restart(with counts: ConnectionCounts) {
        previous = counts
        doubts[.queries] = nil
        if lastTest?.isMetered == false { repeats = 0 }
    }

    /// - Parameter isAwaited: whether somebody has asked for the status.
    /// - Returns: the subjects to test now. The caller concludes each of them, and then calls `endTest`.
    package mutating func beginTest(at now: Instant, isAwaited: Bool) -> [Subject] {
        let due = doubts.filter { $0.key != .queries && $0.value.isRepeated && $0.value.isCurrent(at: now) }
        guard test == nil, !due.isEmpty else { return [] }
        if let lastTest {
            let isNew = !lastTest.isMetered && due.contains { $0.value.problem == nil }
            if isNew || now - lastTest.end > Self.day { repeats = 0 }
            let isUrgent = isNew || isAwaited && !lastTest.isMetered && problems(at: now).contains(.forwardDrop)
            let pause = (lastTest.isMetered ? Self.meteredPauses : Self.pauses).delay(after: repeats - 1)
            guard now - lastTest.end >= (isUrgent ? Self.shortPause : pause) else { return [] }
        }
        test = ([], [])
        return Subject.all.filter { $0.keys.contains { due[$0] != nil } }
    }

    /// Drops a subject's doubts. Call this if no container runs or no peer's packets travel this way, because then
    /// nothing is cut off.
    package mutating func dismiss(_ subject: Subject) { for key in subject.keys { doubts[key] = nil } }

    /// - Parameter triedAllPorts: whether containers listen, and the test has gone to each of their ports.
    package mutating func conclude(_ subject: Subject, triedAllPorts: Bool) {
        guard let (lost, passed) = test else { return }
        let dropsTests = lost.contains(subject.test) && passed.isDisjoint(with: [subject.test, subject.opening])
        let answers = subject.isTCP ? [subject.answer, subject.testAnswer] : []
        let dropsAnswers = !lost.isDisjoint(with: answers) && passed.isDisjoint(with: answers)
        let isClosed = dropsTests || dropsAnswers
        let hasArrived = lost.contains(subject.test) || passed.contains(subject.test)
        for key in subject.keys {
            guard let doubt = doubts[key], doubt.isRepeated, hasArrived || doubt.problem == nil else { continue }
            // A filter by port never drops the answer to a connection that it has let through.
            let isCertain = triedAllPorts || key.flow == .answersIn
            doubts[key]?.problem = isClosed && isCertain ? .forwardDrop : .connectionsRefused
        }
    }

    /// - Parameter isMetered: whether the test has used a metered uplink.
    package mutating func endTest(isMetered: Bool, at now: Instant) {
        repeats += 1
        lastTest = (now, isMetered)
        test = nil
    }
}
