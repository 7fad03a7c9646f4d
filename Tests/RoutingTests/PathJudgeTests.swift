import Addressing
import Gossip
import LeaseLedger
import Paths
import Testing

@testable import DataPath
@testable import Routing

@Suite struct PathJudgeTests {
    /// A judge with one peer. Gossip takes the first path that is not avoided, and else the direct one.
    private final class Bench {
        static let direct = Path.direct(Endpoint(address: .v4(IPv4Address(bits: 0xC612_0001)), port: 8_473))
        let node = NodeID(bits: 1)
        let paths: [Path]
        var judge = PathJudge(seed: 1)
        var now = Instant.zero
        var path = direct
        var changes = 0
        /// Of every ten probes.
        var lost = (direct: 0, relayed: 0)
        /// How many of the next probes are lost in a row.
        var outage = 0
        /// Of the peer's feltd.
        var instance: UInt64 = 0
        var use: PathUse
        private(set) var sent = 0

        init(relays: Int = 5, isMetered: Bool = false) {
            use = isMetered ? .active : .steady
            paths = [Self.direct] + (0..<relays).map { Path.relayed(by: NodeID(bits: UInt128(2 + $0))) }
            showTarget()
        }

        func showTarget() {
            let target = PathJudge.Target(
                path: path, direct: Self.direct, instance: instance)
            feed(.targets([node: target]))
        }

        /// No test of the prober misses a probe meanwhile.
        func wait(_ span: Duration) {
            let end = now + span
            while let due = judge.nextDeadline, due <= end {
                now = max(now, due)
                feed(.tick)
            }
            now = end
        }

        func feed(_ input: PathJudge.Input) {
            let policy = use.policy
            for effect in judge.handle(input, at: now, policy: { _ in policy }) {
                switch effect {
                case .probe(_, let number):
                    sent += 1
                    outage -= 1
                    guard outage < 0 else { continue }
                    guard sent % 10 >= (path == Self.direct ? lost.direct : lost.relayed) else { continue }
                    feed(.answered(Probe(sender: node, number: number).answer(by: node)))
                case .avoid(let avoided, _):
                    let new = paths.first { !avoided.contains($0) } ?? Self.direct
                    if new != path { changes += 1 }
                    path = new
                    showTarget()
                case .tell, .gaveUp: break
                }
            }
        }

        /// The prober tests the path every 20 seconds.
        func run(seconds: Int) {
            for _ in 0..<seconds / 20 {
                wait(.seconds(20))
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

    @Test(arguments: [0, 5])
    func `a lossy path is not measured while it is quiet, but at once when it wakes`(relays: Int) {
        let bench = Bench(relays: relays)
        bench.lost = (4, 4)
        bench.feed(.missed(bench.node))
        bench.wait(.seconds(180))
        bench.use = .quiet
        bench.feed(.policyChanged)
        bench.wait(.seconds(30))
        let sent = bench.sent
        bench.wait(.seconds(86_400))
        #expect(bench.sent == sent)
        bench.use = .steady
        bench.feed(.policyChanged)
        bench.wait(.seconds(1))
        #expect(bench.sent > sent)
    }

    @Test func `if no relay carries anything either, the pair returns to the direct path and rests`() {
        let bench = Bench()
        bench.lost = (10, 10)
        bench.run(seconds: 300)
        #expect(bench.path == Bench.direct)
        #expect(bench.changes == 4)
    }

    @Test(arguments: [false, true])
    func `the only relay gets another chance long before the direct path does`(isMetered: Bool) {
        let bench = Bench(relays: 1, isMetered: isMetered)
        bench.lost = (10, 10)
        bench.run(seconds: 40)
        #expect(bench.path == Bench.direct)
        bench.lost.relayed = 0
        bench.run(seconds: 20)
        #expect(bench.path.relay != nil)
    }

    @Test func `a relay that stays dead is tried ever less often`() {
        let bench = Bench(relays: 1)
        bench.lost = (10, 10)
        bench.run(seconds: 3_600)
        #expect(bench.changes <= 50)
    }

    @Test func `a metered pair tries a dead relay twice more, and then only if the peer asks`() {
        let bench = Bench(relays: 1, isMetered: true)
        bench.lost = (10, 10)
        bench.run(seconds: 280)
        #expect(bench.changes == 6)
        bench.feed(.asked(by: bench.node, .seconds(300)))
        #expect(bench.path.relay != nil)
    }

    @Test(arguments: [0, 10])
    func `a metered path that was dead is measured when it wakes, and left at once if it still is`(lost: Int) {
        let bench = Bench(isMetered: true)
        bench.lost.direct = 10
        bench.run(seconds: 20)
        bench.lost.direct = lost
        for _ in 0..<3 {
            _ = bench.judge.handle(.targets([:]), at: bench.now)
            bench.path = Bench.direct
            bench.wait(.seconds(86_400))
            bench.showTarget()
            bench.wait(.seconds(2))
            #expect((bench.path == Bench.direct) == (lost == 0))
        }
    }

    @Test func `a relay is not blamed for answers that the peer sent on the direct path`() {
        let bench = Bench(relays: 1)
        bench.lost.direct = 10
        bench.run(seconds: 40)
        bench.feed(.asked(by: bench.node, .seconds(300)))
        bench.feed(.blocked(bench.node))
        #expect(bench.path.relay != nil, "the request came before the test ended")
        bench.run(seconds: 20)
        bench.feed(.blocked(bench.node))
        #expect(bench.path == Bench.direct)
        bench.feed(.asked(by: bench.node, .seconds(300)))
        #expect(bench.path.relay != nil, "the request came after it")
    }

    @Test(arguments: [20, 61]) func `a short outage does not make a path lossy`(probes: Int) {
        let bench = Bench()
        bench.outage = probes
        bench.feed(.missed(bench.node))
        bench.run(seconds: 60)
        #expect(bench.changes == 0)
    }

    @Test func `an outage during its trial does not rule a relay out`() {
        let bench = Bench()
        bench.lost.direct = 5
        bench.feed(.missed(bench.node))
        bench.wait(.seconds(5))
        #expect(bench.path.relay != nil)
        bench.outage = 30
        bench.wait(.seconds(60))
        #expect(bench.path.relay != nil)
        #expect(bench.changes == 1)
    }

    @Test(arguments: [false, true], [0, 5])
    func `an avoided path is measured at once after the peer's restart`(wasAsked: Bool, lost: Int) {
        let bench = Bench()
        bench.lost.direct = 5
        bench.feed(wasAsked ? .asked(by: bench.node, .seconds(300)) : .missed(bench.node))
        bench.wait(.seconds(30))
        bench.lost.direct = lost
        bench.instance += 1
        bench.showTarget()
        #expect(bench.path == Bench.direct)
        bench.wait(.seconds(5))
        #expect((bench.path == Bench.direct) == (lost == 0))
    }

    @Test(arguments: [0, 5]) func `an avoided path is measured at once after the peer's outage`(lost: Int) {
        let bench = Bench()
        bench.lost.direct = 5
        bench.feed(.missed(bench.node))
        bench.wait(.seconds(30))
        bench.lost.direct = lost
        bench.feed(.targets([:]))
        bench.showTarget()
        #expect(bench.path == Bench.direct)
        bench.wait(.seconds(5))
        #expect((bench.path == Bench.direct) == (lost == 0))
    }

    @Test func `a peer's new address is measured anew, and its request moves along`() {
        let node = NodeID(bits: 1)
        let moved = Path.direct(Endpoint(address: .v4(IPv4Address(bits: 0xC612_0002)), port: 8_473))
        let after = PathJudge.Input.targets([
            node: PathJudge.Target(path: moved, direct: moved)
        ])
        let later = Instant.zero + .seconds(10)

        var judge = Bench().judge
        _ = judge.handle(.blocked(node), at: later)
        #expect(judge.handle(after, at: later + .seconds(1)).contains(.avoid([], to: node)))
        #expect(judge.nextDeadline == later + .seconds(1))

        judge = Bench().judge
        _ = judge.handle(.asked(by: node, .seconds(300)), at: later)
        #expect(judge.handle(after, at: later + .seconds(1)) == [.avoid([moved], to: node)])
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
