internal import Addressing
package import ControlAPI
package import Dataplane
package import LeaseLedger

/// Decides from the `ConnectionCounts` whether another firewall cuts this machine's containers off.
///
/// A flow is in doubt once packets that Felt allows were tried, and none has passed since. That may be a narrow rule and
/// the owner's choice, so a peer sends test packets to an arbitrary port. If those are dropped too, the flow is cut, until
/// one of its packets or a later test passes. Queries have only one port, and so need no test.
package struct ConnectionWatch: Sendable {
    package enum Transport: CaseIterable, Sendable {
        case tcp, udp

        fileprivate var flows: [Flow] {
            switch self {
            case .tcp: [.callsIn, .callsOut, .answersIn, .answersOut]
            case .udp: [.datagramsIn, .datagramsOut, .newDatagramsIn]
            }
        }

        fileprivate var test: Flow { self == .tcp ? .testCalls : .testDatagrams }
    }

    fileprivate typealias Flow = ConnectionCounters.Flow

    private var previous: ConnectionCounts?
    private var inDoubtSince: [Flow: Instant] = [:]
    private var cut: Set<Flow> = []
    /// The transports of the test that runs.
    private var tested: Set<Transport> = []
    /// The flows whose test packets were dropped since it began.
    private var dropped: Set<Flow> = []
    private var lastTest: (end: Instant, isMetered: Bool)?
    private var repeats = 0

    /// How long no packet of a flow must have passed.
    private static let minDoubt = Duration.seconds(30)
    private static let pauses = Backoff(first: .seconds(15), doublings: 5)
    private static let meteredPauses = Backoff(first: .seconds(60), doublings: 8)
    /// The pause while an operator waits for the result of a cure.
    private static let shortPause = Duration.seconds(5)
    private static let day = Duration.seconds(86_400)

    package init() {}

    package func problems(at now: Instant) -> [Problem] {
        (cut.isEmpty ? [] : [.forwardDrop]) + (isDue(.queries, now) ? [.namesNotDiverted] : [])
    }

    /// Whether the test that runs needs more packets of this transport.
    package func needsTest(_ transport: Transport) -> Bool {
        tested.contains(transport) && transport.flows.contains { inDoubtSince[$0] != nil }
    }

    package mutating func note(_ counts: ConnectionCounts, at now: Instant) {
        defer { previous = counts }
        guard let previous else { return }
        let growth = counts.growth(since: previous)
        func isLost(_ flow: Flow) -> Bool { growth[flow, .passed] == 0 && growth[flow, .tried] > growth[flow, .denied] }

        for flow in Transport.allCases.flatMap(\.flows) + [.queries] {
            if growth[flow, .passed] > 0 { clear([flow]) }
            if isLost(flow), inDoubtSince[flow] == nil { inDoubtSince[flow] = now }
        }
        // doctor's test packets count, too.
        for transport in Transport.allCases {
            if isLost(transport.test) {
                dropped.formUnion(transport.flows)
            } else if growth[transport.test, .passed] > 0 {
                // Only TCP has a test of the way out, which follows that of the way in.
                let closed: [Flow] = transport == .tcp && isLost(.testCallsOut) ? [.callsOut, .answersOut] : []
                dropped.formUnion(closed)
                clear(transport.flows.filter { !closed.contains($0) })
            }
        }
    }

    /// feltd has changed rules. Its counters may have begun again, and it may have mended what dropped the packets.
    package mutating func restart(with counts: ConnectionCounts) {
        previous = counts
        clear([.queries])
        if lastTest?.isMetered == false { repeats = 0 }
    }

    /// - Parameter isAwaited: whether somebody has asked for the status.
    /// - Returns: whether the caller has to run a test now, and then to call `endTest`.
    package mutating func beginTest(at now: Instant, isAwaited: Bool) -> Bool {
        guard tested.isEmpty else { return false }
        if let lastTest {
            if now - lastTest.end > Self.day { repeats = 0 }
            let pause = (lastTest.isMetered ? Self.meteredPauses : Self.pauses).delay(after: repeats - 1)
            let mayHurry = isAwaited && !lastTest.isMetered && !cut.isEmpty
            guard now - lastTest.end >= (mayHurry ? Self.shortPause : pause) else { return false }
        }
        tested = Set(Transport.allCases.filter { $0.flows.contains { isDue($0, now) } })
        dropped = []
        return !tested.isEmpty
    }

    /// A test whose packets have not arrived changes nothing.
    /// - Parameters:
    ///   - hasTargets: false if no container runs that a firewall could cut off.
    ///   - isMetered: whether the test has used a metered uplink.
    package mutating func endTest(hasTargets: Bool, isMetered: Bool, at now: Instant) {
        if !hasTargets { clear(tested.flatMap(\.flows)) }
        let open = tested.filter(needsTest)
        cut.formUnion(dropped.filter { isDue($0, now) })
        repeats = open.isEmpty && !isMetered ? 0 : repeats + 1
        lastTest = (now, isMetered)
        tested = []
    }

    private func isDue(_ flow: Flow, _ now: Instant) -> Bool {
        inDoubtSince[flow].map { now - $0 >= Self.minDoubt } ?? false
    }

    private mutating func clear(_ flows: [Flow]) {
        for flow in flows { inDoubtSince[flow] = nil }
        cut.subtract(flows)
    }
}
