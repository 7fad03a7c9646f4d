import Addressing
import Testing

@Suite struct BackoffTests {
    @Test func `delays grow by the factor, and stay at the limit`() {
        let backoff = Backoff(first: .seconds(4), limit: .seconds(100), factor: 4)
        let retries = [Int.min, 0, 1, 2, 3, Int.max]
        #expect(retries.map(backoff.delay) == [4, 4, 16, 64, 100, 100].map { .seconds($0) })
        #expect(Backoff(first: .milliseconds(250), doublings: 7).delay(after: 9) == .seconds(32))
    }

    @Test func `a limit below the first delay holds from the start`() {
        #expect(Backoff(first: .seconds(4), limit: .seconds(1)).delay(after: 0) == .seconds(1))
    }
}
