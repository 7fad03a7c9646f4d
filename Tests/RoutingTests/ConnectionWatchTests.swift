import ControlAPI
import Dataplane
import LeaseLedger
import Testing

@testable import Routing

@Suite struct ConnectionWatchTests {
    private struct Bench {
        var watch = ConnectionWatch()
        var counts = ConnectionCounts()
        var now = Instant(nanoseconds: 1 << 40)

        init() { watch.note(counts, at: now) }

        var problems: [Problem] { watch.problems(at: now) }

        mutating func count(_ flow: ConnectionCounters.Flow, _ stages: ConnectionCounters.Stage...) {
            for stage in stages { counts[flow, stage] += 1 }
            watch.note(counts, at: now)
        }

        mutating func wait(_ seconds: Int) { now = now + .seconds(seconds) }

        /// - Returns: whether a test was due.
        @discardableResult mutating func test(
            isAwaited: Bool = false, isMetered: Bool = false, _ packets: (inout Bench) -> Void
        ) -> Bool {
            guard watch.beginTest(at: now, isAwaited: isAwaited) else { return false }
            packets(&self)
            watch.endTest(hasTargets: true, isMetered: isMetered, at: now)
            return true
        }

        mutating func cut() {
            count(.callsIn, .tried)
            wait(30)
            test { $0.count(.testCalls, .tried) }
        }
    }

    @Test func `an idle machine tests nothing, whatever its counters held at the start`() {
        var bench = Bench()
        bench.watch = ConnectionWatch()
        bench.count(.callsIn, .tried)
        bench.wait(3_600)
        let wasDue = bench.test { _ in }
        #expect(!wasDue)
    }

    @Test(arguments: [
        (ConnectionCounters.Flow.callsIn, ConnectionCounters.Flow.testCalls), (.callsOut, .testCalls),
        (.answersIn, .testCalls), (.answersOut, .testCalls), (.datagramsIn, .testDatagrams),
        (.datagramsOut, .testDatagrams), (.newDatagramsIn, .testDatagrams),
    ])
    func `a flow is cut if its test is dropped too, until one of its packets passes`(
        flow: ConnectionCounters.Flow, test: ConnectionCounters.Flow
    ) {
        var bench = Bench()
        bench.count(flow, .tried)
        bench.wait(30)
        #expect(bench.problems == [])
        bench.test { $0.count(test, .tried) }
        #expect(bench.problems == [.forwardDrop])
        bench.wait(86_400)
        #expect(bench.problems == [.forwardDrop])
        bench.count(flow, .tried, .passed)
        #expect(bench.problems == [])
    }

    @Test(arguments: [(ConnectionCounters.Flow.callsOut, true), (.callsIn, false)])
    func `a closed way out cuts only the containers' own calls`(flow: ConnectionCounters.Flow, isCut: Bool) {
        var bench = Bench()
        bench.count(flow, .tried)
        bench.wait(30)
        bench.test {
            $0.counts[.testCallsOut, .tried] += 1
            $0.count(.testCalls, .tried, .passed)
        }
        #expect(bench.problems == (isCut ? [.forwardDrop] : []))
    }

    @Test func `answers to the containers' datagrams do not hide that all new ones are dropped`() {
        var bench = Bench()
        bench.count(.newDatagramsIn, .tried)
        bench.count(.datagramsIn, .tried, .passed)
        bench.wait(30)
        bench.test { $0.count(.testDatagrams, .tried) }
        bench.count(.datagramsIn, .tried, .passed)
        #expect(bench.problems == [.forwardDrop])
    }

    @Test func `a narrower rule is the owner's choice`() {
        var bench = Bench()
        bench.count(.callsIn, .tried)
        bench.wait(30)
        bench.test { $0.count(.testCalls, .tried, .passed) }
        #expect(bench.problems == [])

        bench.count(.callsIn, .tried)
        bench.wait(20)
        bench.count(.callsIn, .tried, .passed)
        bench.wait(20)
        let wasDue = bench.test { _ in }
        #expect(!wasDue)
    }

    @Test func `packets that the allow rules deny were not Felt's to pass`() {
        var bench = Bench()
        bench.count(.callsIn, .tried, .denied)
        bench.wait(60)
        let wasDue = bench.test { _ in }
        #expect(!wasDue)
    }

    @Test func `a test whose packets do not arrive proves nothing either way`() {
        var bench = Bench()
        bench.count(.callsIn, .tried)
        bench.wait(30)
        bench.test { _ in }
        #expect(bench.problems == [])
        bench.cut()
        bench.wait(600)
        bench.test { _ in }
        #expect(bench.problems == [.forwardDrop])
    }

    @Test func `a test of one transport says nothing about the other`() {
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
        let wasDue = bench.watch.beginTest(at: bench.now, isAwaited: false)
        #expect(wasDue)
        bench.watch.endTest(hasTargets: false, isMetered: false, at: bench.now)
        #expect(bench.problems == [])
    }

    @Test(arguments: [(false, false, 150...200), (false, true, 2_800...2_900), (true, true, 6...14)])
    func `tests back off, and a metered uplink's do not hurry for an operator`(
        isMetered: Bool, isAwaited: Bool, testsADay: ClosedRange<Int>
    ) {
        var bench = Bench()
        bench.count(.callsIn, .tried)
        var tests = 0
        for _ in 0..<2_880 {
            bench.wait(30)
            let wasDue = bench.test(isAwaited: isAwaited, isMetered: isMetered) { $0.count(.testCalls, .tried) }
            if wasDue { tests += 1 }
        }
        #expect(testsADay.contains(tests))
    }

    @Test func `dropped queries fail until one passes, or feltd has repaired its rules`() {
        var bench = Bench()
        for isRepaired in [false, true] {
            bench.count(.queries, .tried)
            #expect(bench.problems == [])
            bench.wait(30)
            #expect(bench.problems == [.namesNotDiverted])
            if isRepaired { bench.watch.restart(with: bench.counts) } else { bench.count(.queries, .tried, .passed) }
            #expect(bench.problems == [])
        }
    }

    @Test func `a counter that begins again has counted all that it holds`() {
        var (earlier, later) = (ConnectionCounts(), ConnectionCounts())
        earlier[.callsIn, .passed] = 9
        later[.callsIn, .passed] = 2
        #expect(later.growth(since: earlier)[.callsIn, .passed] == 2)
    }
}
