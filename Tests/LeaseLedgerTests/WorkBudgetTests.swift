import LeaseLedger
import Testing

@Suite struct WorkBudgetTests {
    private let start = Instant(nanoseconds: 1 << 40)

    /// How many steps a greedy caller takes in a second, if each of its timers is late by `delay`.
    private func steps(_ budget: inout WorkBudget, from start: Instant, delay: Duration = .zero) -> Int {
        var count = 0
        for now in (0..<1_000).map({ start + .milliseconds($0) }) {
            budget.noteDelay(delay, at: now)
            while budget.spend(at: now) { count += 1 }
            #expect(budget.nextStep > now)
        }
        return count
    }

    @Test func `a burst is followed by one step in each interval, and a long rest saves only one burst`() {
        var budget = WorkBudget(burst: 16, interval: .milliseconds(10))
        #expect(steps(&budget, from: start) == 16 + 99)
        #expect(steps(&budget, from: start + .seconds(1)) == 100)
        #expect(steps(&budget, from: start + .seconds(3_600)) == 16 + 99)
    }

    @Test func `a node that is behind does an eighth of the work, and recovers by itself`() {
        var budget = WorkBudget(burst: 16, interval: .milliseconds(10))
        #expect(steps(&budget, from: start, delay: WorkBudget.tolerance) == 2 + 13)
        _ = steps(&budget, from: start + .seconds(1))
        #expect(steps(&budget, from: start + .seconds(2)) >= 92)
    }
}
