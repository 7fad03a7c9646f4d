import Addressing
import Gossip
import LeaseLedger
import Testing

@testable import DataPath
@testable import Routing

@Suite struct PathJudgeTests {
    /// A judge with one peer. Gossip takes the first path that is not avoided, and else the direct one.
    private final class Bench {
        static let direct = Path.direct(Endpoint(address: .v4(IPv4Address(bits: 0xC612_0001)), port: 8_473))
        let node = NodeID(bits: 1)
        let paths = [direct] + (2...6).map { Path.relayed(by: NodeID(bits: $0)) }
        var judge = PathJudge(seed: 1)
        var now = Instant.zero
        var path = direct
        var changes = 0
        /// Of every ten probes.
        var lost = (direct: 0, relayed: 0)
        private var sent = 0

        init() { feed(.targets([node: PathJudge.Target(path: path, direct: Self.direct, follows: true)])) }

        func feed(_ input: PathJudge.Input) {
            for effect in judge.handle(input, at: now) {
                switch effect {
                case .probe(_, let number):
                    sent += 1
                    guard sent % 10 >= (path == Self.direct ? lost.direct : lost.relayed) else { continue }
                    feed(.answered(Probe(sender: node, number: number).answer(by: node)))
                case .avoid(let avoided, _):
                    let new = paths.first { !avoided.contains($0) } ?? Self.direct
                    if new != path { changes += 1 }
                    path = new
                    feed(.targets([node: PathJudge.Target(path: path, direct: Self.direct, follows: true)]))
                case .tell, .gaveUp: break
                }
            }
        }

        /// The prober tests the path every 20 seconds.
        func run(seconds: Int) {
            for _ in 0..<seconds / 20 {
                let end = now + .seconds(20)
                while let due = judge.nextDeadline, due <= end {
                    now = max(now, due)
                    feed(.tick)
                }
                now = end
                let loss = path == Self.direct ? lost.direct : lost.relayed
                if loss > 0 { feed(loss == 10 ? .blocked(node) : .missed(node)) }
            }
        }
    }

    @Test(arguments: [3, 10]) func `a bad direct path is left, and tried again ever less often`(lost: Int) {
        let bench = Bench()
        bench.lost.direct = lost
        bench.run(seconds: 280)
        #expect(bench.path.relay != nil)
        #expect(bench.changes == 1)
        bench.run(seconds: 86_400)
        #expect(bench.changes < 20)
        bench.lost.direct = 0
        bench.run(seconds: 15_000)
        #expect(bench.path == Bench.direct)
    }

    @Test(arguments: [(1, 0), (4, 4), (4, 3)])
    func `a direct path stays unless it loses much, and a relay much less`(direct: Int, relayed: Int) {
        let bench = Bench()
        bench.lost = (direct, relayed)
        bench.run(seconds: 3_600)
        #expect(bench.path == Bench.direct)
        #expect(bench.changes <= 8)
    }

    @Test func `if no relay carries anything either, the pair returns to the direct path and rests`() {
        let bench = Bench()
        bench.lost = (10, 10)
        bench.run(seconds: 300)
        #expect(bench.path == Bench.direct)
        #expect(bench.changes == 4)
    }

    @Test func `a peer's request holds for its time, or until the peer takes it back`() {
        let bench = Bench()
        for end in [false, true] {
            bench.feed(.asked(by: bench.node, .seconds(50)))
            bench.run(seconds: 40)
            #expect(bench.path.relay != nil)
            if end { bench.feed(.asked(by: bench.node, .zero)) } else { bench.run(seconds: 20) }
            #expect(bench.path == Bench.direct)
        }
    }
}
