import LeaseLedger
import TestSeed
import Testing

@testable import Gossip

@Suite struct UpdateQueueTests {
    private func update(_ number: Int) -> Broadcasts.Update { .liveness(NodeID(bits: UInt128(number))) }

    @Test(arguments: [testSeed])
    func `updates that were sent least come first, and each is sent a fixed number of times`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        var queue = UpdateQueue()
        var times: [Int: Int] = [:]
        for _ in 0..<3_000 {
            let number = Int.random(in: 0..<40, using: &random)
            if Int.random(in: 0..<4, using: &random) == 0 {
                queue.add(update(number))
                times[number] = 0
            } else if let sent = times[number] {
                queue.countSent(update(number), limit: 5)
                times[number] = sent + 1 < 5 ? sent + 1 : nil
            }
            #expect(queue.count == times.count, "seed \(seed)")
            let order = queue.leastSent(.max).map { first in times.first { update($0.key) == first }?.value ?? -1 }
            #expect(order == times.values.sorted(), "seed \(seed)")
            let fewest = queue.fewestTimes
            #expect(fewest == times.values.min() ?? 0, "seed \(seed)")
        }
    }

    @Test func `new updates are taken once, in the order of their arrival`() {
        var queue = UpdateQueue()
        for number in [3, 1, 3, 2] { queue.add(update(number)) }
        let (first, rest) = (queue.removeFresh(2), queue.removeFresh(9))
        #expect(first == [update(3), update(1)])
        #expect(rest == [update(2)])
        #expect(!queue.hasFresh && queue.count == 3)
    }

    @Test func `updates that do not fit are left to the comparison of tables`() {
        var queue = UpdateQueue()
        for number in 0..<UpdateQueue.capacity + 10 { queue.add(update(number)) }
        #expect(queue.count == UpdateQueue.capacity)
    }
}
