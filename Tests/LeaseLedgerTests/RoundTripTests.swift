import LeaseLedger
import Testing

@Suite struct RoundTripTests {
    private func estimate(_ milliseconds: [Int]) -> RoundTrip {
        milliseconds.reduce(into: RoundTrip()) { $0.addSample(.milliseconds($1)) }
    }

    @Test(arguments: [60, 260, 700, 3_000]) func `the time-out of a steady link is a quarter above its round trip`(
        ms: Int
    ) {
        #expect(estimate(Array(repeating: ms, count: 40)).timeout == .milliseconds(ms) * 5 / 4)
    }

    @Test func `one late answer is enough for the time-out to cover the next`() {
        #expect(estimate(Array(repeating: 60, count: 40) + [3_000]).timeout > .seconds(3))
    }

    @Test func `a neighbour's stall is forgotten with its next prompt answer`() {
        #expect(estimate([1, 1, 5_000]).isDistant)
        #expect(estimate([1, 1, 5_000, 1]) == estimate([1]))
    }

    @Test func `a remote peer may be slow until it is measured`() {
        #expect(RoundTrip(isRemote: true).failureTimeout > RoundTrip.limit)
        #expect(RoundTrip().failureTimeout < .milliseconds(600))
    }
}
