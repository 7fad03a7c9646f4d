import Dataplane
import LeaseLedger
import Problems
import Testing

@testable import Routing

@Suite struct ConnectionWatchTests {
    typealias Flow = ConnectionCounters.Flow

    private struct Bench {
        var watch = ConnectionWatch()
        var counts = ConnectionCounts()
        var now = Instant(nanoseconds: 1 << 40)

        init() { watch.note(counts, at: now) }

        var problems: Set<Problem> { watch.problems(at: now) }

        mutating func count(_ flow: Flow, _ stages: ConnectionCounters.Stage..., way: ConnectionCounters.Way = .tunnel)
        {
            for stage in stages { counts[flow, stage, way] += 1 }
            watch.note(counts, at: now)
        }

        mutating func wait(_ seconds: Int) { now = now + .seconds(seconds) }

        mutating func keepLosing(_ flow: Flow, way: ConnectionCounters.Way = .tunnel) {
            count(flow, .tried, way: way)
            wait(30)
            count(flow, .tried, way: way)
        }

        /// - Returns: whether a test was due.
        @discardableResult mutating func test(
            on way: ConnectionCounters.Way = .tunnel, triesAllPorts: Bool = true, isAwaited: Bool = false,
            isMetered: Bool = false, _ packets: (inout Bench) -> Void
        ) -> Bool {
            let subjects = watch.beginTest(at: now, isAwaited: isAwaited)
            guard !subjects.isEmpty else { return false }
            packets(&self)
            for subject in subjects {
                if subject.way == way {
                    watch.conclude(subject, triedAllPorts: triesAllPorts)
                } else {
                    watch.dismiss(subject)
                }
            }
            watch.endTest(isMetered: isMetered, at: now)
            return true
        }

        mutating func cut() {
            keepLosing(.callsIn)
            test { $0.count(.testCalls, .tried) }
        }

        mutating func connect(way: ConnectionCounters.Way = .tunnel) {
            count(.callsIn, .tried, .passed, way: way)
            count(.answersOut, .tried, .passed, way: way)
        }
    }

    @Test(arguments: [Flow.callsIn, .newDatagramsIn, .queries, .testCalls])
    func `one loss raises nothing`(flow: Flow) {
        var bench = Bench()
        bench.count(flow, .tried)
        bench.wait(600)
        let wasDue = bench.test { _ in }
        #expect(!wasDue)
        #expect(bench.problems == [])
    }

    @Test(arguments: [
        (Flow.callsIn, Flow.testCalls), (.callsOut, .testCalls), (.answersIn, .testCalls), (.answersOut, .testCalls),
        (.datagramsIn, .testDatagrams), (.datagramsOut, .testDatagrams), (.newDatagramsIn, .testDatagrams),
    ])
    func `a flow is cut if its test is dropped too, until one of its packets passes`(flow: Flow, test: Flow) {
        var bench = Bench()
        bench.keepLosing(flow)
        #expect(bench.problems == [])
        bench.test { $0.count(test, .tried) }
        #expect(bench.problems == [.forwardDrop])
        bench.count(flow, .tried, .passed)
        #expect(bench.problems == [])
    }

    @Test(arguments: [Flow.testCalls, .testDatagrams, .testAnswers])
    func `test packets neither begin nor prolong a doubt`(flow: Flow) {
        var bench = Bench()
        bench.keepLosing(flow)
        let wasDue = bench.test { _ in }
        #expect(!wasDue)
        bench.cut()
        for _ in 0..<30 { bench.keepLosing(flow) }
        #expect(bench.problems == [])
    }

    @Test(arguments: [false, true]) func `the answers to a test decide whether answers are cut`(isAnswered: Bool) {
        var bench = Bench()
        bench.keepLosing(.answersOut)
        bench.test {
            $0.count(.testCalls, .tried, .passed)
            $0.count(.testAnswers, .tried)
            if isAnswered { $0.count(.testAnswers, .tried, .passed) }
        }
        #expect(bench.problems == (isAnswered ? [] : [.forwardDrop]))
    }

    @Test func `only a protocol that fails the status is cut`() {
        var bench = Bench()
        bench.keepLosing(.newDatagramsIn)
        bench.test(triesAllPorts: false) { $0.count(.testDatagrams, .tried) }
        #expect(bench.watch.cutProtocols(at: bench.now) == [])
        bench.cut()
        #expect(bench.watch.cutProtocols(at: bench.now) == ["tcp"])
        bench.wait(900)
        #expect(bench.watch.cutProtocols(at: bench.now) == [])
    }

    @Test(arguments: [Flow.callsIn, .queries])
    func `an alarm ends a quarter of an hour after the last loss, whatever the tests lose`(flow: Flow) {
        var bench = Bench()
        bench.keepLosing(flow)
        for _ in 0..<29 {
            bench.test {
                $0.count(.testCalls, .tried)
                $0.count(.callsIn, .tried)
            }
            bench.wait(30)
            #expect(bench.problems == [flow == .queries ? .namesNotDiverted : .forwardDrop])
        }
        bench.wait(30)
        #expect(bench.problems == [])
    }

    @Test func `a list of ports is the owner's choice`() {
        var bench = Bench()
        bench.keepLosing(.callsIn)
        bench.test {
            $0.count(.testCalls, .tried)
            $0.connect()
        }
        #expect(bench.problems == [])
    }

    @Test func `without known ports a list and a wall look alike, which is only a warning`() {
        var bench = Bench()
        bench.keepLosing(.callsIn)
        bench.test(triesAllPorts: false) { $0.count(.testCalls, .tried) }
        #expect(bench.problems == [.connectionsRefused])
        #expect(!Problem.connectionsRefused.failsStatus)
    }

    @Test func `the containers' own calls may meet a list, unless the answers to peers are dropped too`() {
        for isAnswered in [true, false] {
            var bench = Bench()
            bench.keepLosing(.callsOut)
            bench.test {
                $0.count(.testCalls, .tried, .passed)
                if isAnswered { $0.count(.answersOut, .tried, .passed) } else { $0.count(.answersOut, .tried) }
            }
            #expect(bench.problems == [isAnswered ? .connectionsRefused : .forwardDrop])
        }
    }

    @Test func `calls through a tunnel do not hide that plain routes are cut`() {
        var bench = Bench()
        bench.keepLosing(.callsIn, way: .plain)
        bench.connect(way: .tunnel)
        bench.test(on: .plain) { $0.count(.testCalls, .tried, way: .plain) }
        bench.connect(way: .tunnel)
        #expect(bench.problems == [.forwardDrop])
    }

    @Test func `a packet that is counted on the other way has passed all the same`() {
        var bench = Bench()
        for _ in 0..<3 {
            bench.counts[.callsIn, .tried, .tunnel] += 1
            bench.count(.callsIn, .passed, way: .plain)
            bench.wait(30)
        }
        let wasDue = bench.test { _ in }
        #expect(!wasDue)
    }

    @Test func `answers to the containers' datagrams do not hide that all new ones are dropped`() {
        var bench = Bench()
        bench.keepLosing(.newDatagramsIn)
        bench.count(.datagramsIn, .tried, .passed)
        bench.test { $0.count(.testDatagrams, .tried) }
        bench.count(.datagramsIn, .tried, .passed)
        #expect(bench.problems == [.forwardDrop])
    }

    @Test func `packets that the allow rules deny were not Felt's to pass`() {
        var bench = Bench()
        for _ in 0..<3 {
            bench.count(.callsIn, .tried, .denied)
            bench.wait(30)
        }
        let wasDue = bench.test { _ in }
        #expect(!wasDue)
    }

    @Test func `a test whose packets do not arrive neither raises nor ends an alarm`() {
        var bench = Bench()
        bench.keepLosing(.callsIn)
        bench.test { _ in }
        #expect(bench.problems == [.connectionsRefused])
        bench.cut()
        bench.wait(600)
        bench.test { _ in }
        #expect(bench.problems == [.forwardDrop])
    }

    @Test func `a test of one protocol says nothing about the other`() {
        var bench = Bench()
        bench.cut()
        bench.count(.testDatagrams, .tried, .passed)
        #expect(bench.problems == [.forwardDrop])
        bench.count(.testCalls, .tried, .passed)
        #expect(bench.problems == [])
    }

    @Test func `a machine without containers has none cut off`() {
        var bench = Bench()
        bench.cut()
        bench.wait(30)
        bench.test(on: .plain) { _ in }
        #expect(bench.problems == [])
    }

    @Test func `a wall does not wait for the backoff of an earlier warning`() {
        var bench = Bench()
        for _ in 0..<60 {
            bench.keepLosing(.callsOut)
            bench.test { $0.connect() }
        }
        bench.cut()
        #expect(bench.problems.contains(.forwardDrop))
    }

    @Test(arguments: [(false, false, 150...200), (false, true, 2_800...2_900), (true, true, 6...14)])
    func `tests back off, and a metered uplink's do not hurry for an operator`(
        isMetered: Bool, isAwaited: Bool, testsADay: ClosedRange<Int>
    ) {
        var bench = Bench()
        var tests = 0
        for _ in 0..<2_880 {
            bench.wait(30)
            bench.count(.callsIn, .tried)
            let wasDue = bench.test(isAwaited: isAwaited, isMetered: isMetered) { $0.count(.testCalls, .tried) }
            if wasDue { tests += 1 }
        }
        #expect(testsADay.contains(tests))
    }

    @Test(arguments: [false, true])
    func `dropped queries fail until one passes, or feltd has repaired its rules`(isRepaired: Bool) {
        var bench = Bench()
        bench.keepLosing(.queries)
        #expect(bench.problems == [.namesNotDiverted])
        if isRepaired { bench.watch.restart(with: bench.counts) } else { bench.count(.queries, .tried, .passed) }
        #expect(bench.problems == [])
    }

    @Test func `a counter that begins again has counted all that it holds`() {
        var (earlier, later) = (ConnectionCounts(), ConnectionCounts())
        earlier[.callsIn, .passed, .tunnel] = 9
        later[.callsIn, .passed, .tunnel] = 2
        #expect(later.growth(since: earlier)[.callsIn, .passed, .tunnel] == 2)
    }
}
