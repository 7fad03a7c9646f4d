import LeaseLedger
import TestSeed
import Testing

@testable import Gossip

@Suite struct ProbeOrderTests {
    @Test(arguments: [testSeed])
    func `each member is probed once a round, and removed members are not`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        var order = ProbeOrder()
        for number in 0..<100 { order.insert(NodeID(bits: UInt128(number)), using: &random) }
        var turns: Set<NodeID> = []
        for _ in 0..<60 { turns.formUnion([order.nextMember(using: &random)].compactMap(\.self)) }
        // Some of them have been probed in this round, others have not.
        let leaving = order.members.shuffled(using: &random).prefix(40)
        for nodeID in leaving { order.remove(nodeID) }
        order.remove(NodeID(bits: 1_000))
        #expect(order.members.count == 60, "seed \(seed)")
        let rest = Set(order.members).subtracting(turns)
        for _ in rest {
            let next = order.nextMember(using: &random)
            #expect(next.map { turns.insert($0).inserted } == true, "seed \(seed)")
        }
        #expect(turns.isSuperset(of: order.members), "seed \(seed)")
        let round = (0..<60).compactMap { _ in order.nextMember(using: &random) }
        #expect(Set(round) == Set(order.members), "seed \(seed)")
    }

    @Test(arguments: [testSeed])
    func `updates go to the same number of live members even if most members are gone`(seed: UInt64) {
        let timing = GossipTiming()
        var detector = FailureDetector(nodeID: NodeID(bits: 0), incarnation: 1, timing: timing, seed: seed)
        for number in 1...300 as ClosedRange<UInt64> {
            let liveness = number <= 10 ? Liveness.alive : .unreachable
            _ = detector.handle(.record(.ofTest(number), liveness, incarnation: 5), at: .zero)
        }
        for _ in 0..<20 { #expect(Set(detector.randomLive(4)).count == 4, "seed \(seed)") }
    }

    /// This matters after a power cut. In the same order, all nodes would find a dead member within the same second.
    @Test func `nodes that start from the same store probe its members in different orders`() {
        let stored = (1...20 as ClosedRange<UInt64>).map { number in
            StoredMember(record: SignedRecord(ofTest: NodeRecord.ofTest(number)), incarnation: 5)
        }
        let now = Instant(nanoseconds: 1 << 40)
        let orders = (0..<8 as Range<UInt64>).map { seed in
            var detector = FailureDetector(
                nodeID: NodeRecord.ofTest(0).nodeID, incarnation: 1, timing: GossipTiming(), seed: seed)
            for member in stored { _ = detector.handle(.remembered(member.record.record, incarnation: 5), at: now) }
            for member in stored {
                let update = LivenessUpdate(nodeID: member.record.nodeID, incarnation: 5)
                _ = detector.handle(.rumours([.init(update: update, signed: 5)]), at: now)
            }
            #expect(Set(detector.live) == Set(stored.map(\.record.nodeID)))
            return detector.live
        }
        #expect(Set(orders).count == orders.count)
    }
}
