import Addressing
import LeaseLedger
import Testing

@testable import Paths

@Suite struct FlowRenewalTests {
    private let target = FlowRenewal.Target(node: NodeID(bits: 1), endpoint: NodeRecord.ofTest(1).endpoint)

    /// Plays ten minutes without a path.
    /// - Returns: the seconds at which the node falls silent or ends its silence, and its number of pings.
    private func play(answeredFrom start: Int?) -> (changes: [Int], pings: Int) {
        var renewal = FlowRenewal()
        renewal.noteDoubt(.zero)
        var (changes, pings) = ([Int](), 0)
        for second in 0..<600 {
            let now = Instant.zero + .seconds(second)
            guard let due = renewal.nextDeadline, due <= now else { continue }
            for effect in renewal.advance(among: [target], now) {
                if effect == .changed(target.node) { changes.append(second) }
                guard effect == .pingFromSparePort(target) else { continue }
                pings += 1
                if let start, second >= start { renewal.noteAnswerAtSparePort(from: target, now) }
            }
        }
        return (changes, pings)
    }

    @Test func `a node without an uplink never falls silent, and pings about once a minute`() {
        let (changes, pings) = play(answeredFrom: nil)
        #expect(changes == [])
        #expect((9...12).contains(pings))
    }

    @Test(arguments: [0, 16, 46, 106, 200])
    func `a spoilt flow gets 200 seconds of silence within five minutes`(start: Int) throws {
        let changes = play(answeredFrom: start).changes
        try #require(changes.count >= 2)
        #expect(changes[1] - changes[0] == 200)
        #expect(changes[1] - start < 290)
    }

    @Test func `an answer at the usual port prevents the silence`() {
        var renewal = FlowRenewal()
        renewal.noteDoubt(.zero)
        renewal.noteAnswerAtSparePort(from: target, .zero)
        #expect(renewal.advance(among: [target], .zero) == [.probe(target)])
        #expect(renewal.noteContact() == [])
        #expect(renewal.nextDeadline == nil)
        #expect(renewal.silenced == nil)
    }
}
