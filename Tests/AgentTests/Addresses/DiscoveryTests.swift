import LeaseLedger
import Testing

@testable import Agent
@testable import Node

@Suite struct DiscoveryTests {
    private struct Bench {
        var discovery = Discovery(searches: true, announces: false, seed: 1)
        var now = Instant(nanoseconds: 1 << 40)

        /// How many multicasts follow the input within this time.
        mutating func count(_ input: Discovery.Input = .tick, alive: Int, misses: Bool, seconds: Double) -> Int {
            let situation = Discovery.Situation(alivePeers: alive, missesPeers: misses)
            let end = now + .seconds(seconds)
            var count = discovery.handle(input, situation, at: now).count
            while let next = discovery.nextDeadline, next < end {
                count += discovery.handle(.tick, situation, at: next).count
            }
            now = end
            return count
        }
    }

    @Test func `a healthy cluster sends nothing, also after a restart or with a further address`() {
        var bench = Bench()
        #expect(bench.count(alive: 0, misses: true, seconds: 0.5) == 0)
        #expect(bench.count(.addressesChanged(hasLostOne: false), alive: 3, misses: false, seconds: 600) == 0)
        #expect(bench.discovery.nextDeadline == nil)
    }

    @Test func `a node that has lost its address searches before it misses a peer`() {
        var bench = Bench()
        #expect(bench.count(.addressesChanged(hasLostOne: true), alive: 50, misses: false, seconds: 0.2) == 1)
        #expect(bench.count(alive: 50, misses: false, seconds: 600) <= 2)
    }

    @Test func `a node that hears no peer searches every few seconds, and rarely after ten minutes`() {
        var bench = Bench()
        for _ in 0..<150 { #expect(bench.count(alive: 0, misses: true, seconds: 4) >= 1) }
        #expect(bench.count(alive: 0, misses: true, seconds: 600) < 30)
    }

    @Test func `all members together search for a dead one less than once a second`() {
        var bench = Bench()
        #expect(bench.count(alive: 200, misses: true, seconds: 3_600) * 200 < 3_600)
    }

    @Test func `with --discover a node announces itself ever more rarely, and often again after its peers have gone`() {
        var bench = Bench(discovery: Discovery(searches: false, announces: true, seed: 1))
        #expect(bench.count(alive: 0, misses: false, seconds: 10) == 4)
        #expect(bench.count(alive: 1, misses: false, seconds: 600) <= 7)
        #expect(bench.count(alive: 0, misses: true, seconds: 200) >= 7)
    }
}
