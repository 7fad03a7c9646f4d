import LeaseLedger
import Testing

@testable import Routing

@Suite struct TrafficWatchTests {
    private let node = NodeID(bits: 1)

    /// Reads the counters every second for ten minutes.
    /// - Returns: the effects, by the second.
    private func watch(_ counters: (_ second: UInt64) -> TrafficCounters) -> [(UInt64, TrafficWatch.Effect)] {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        _ = watch.notePacket(of: node, at: .zero)
        return (UInt64(1)...600).flatMap { second in
            watch.read({ _ in counters(second) }, at: .zero + .seconds(second)).map { (second, $0) }
        }
    }

    @Test(arguments: [false, true])
    func `the path to a peer that is down dies only if its tunnel is silent, too`(isOnlyStopped: Bool) {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        _ = watch.watch([node: TrafficWatch.Target(isDown: true)], at: .zero)
        let effects = (UInt64(1)...600).flatMap { second in
            // A machine without feltd still answers a handshake every two minutes.
            let counters = TrafficCounters(sent: second * 30, received: isOnlyStopped ? second / 125 * 92 : 0)
            return watch.read({ _ in counters }, at: .zero + .seconds(second))
        }
        #expect(effects == (isOnlyStopped ? [] : [.activity(.unanswered, of: node)]))
        let onReturn = watch.watch([node: TrafficWatch.Target()], at: .zero + .seconds(601))
        #expect(onReturn == (isOnlyStopped ? [] : [.activity(.ordinary, of: node)]))
    }

    @Test func `a path that is held becomes idle only afterwards`() {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        _ = watch.notePacket(of: node, at: .zero)
        #expect(watch.read({ _ in nil }, at: .zero + .seconds(600), isHeld: { _ in true }) == [])
        #expect(watch.read({ _ in nil }, at: .zero + .seconds(601)) == [.activity(.ordinary, of: node)])
    }

    @Test func `data that bypass feltd wake an idle path, and a keepalive does not`() {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        _ = watch.watch([node: TrafficWatch.Target(use: .idle)], at: .zero)
        let effects = [UInt64(5_000), 5_032, 5_200].enumerated().map { second, received in
            let now = Instant.zero + .seconds(second)
            return watch.advance(now) + watch.read({ _ in TrafficCounters(received: received) }, at: now)
        }
        #expect(effects == [[.readCounters], [.readCounters], [.readCounters, .activity(.woken, of: node)]])
    }

    @Test func `the counters of an idle path are read for only three minutes`() {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        _ = watch.watch([node: TrafficWatch.Target(use: .idle)], at: .zero)
        _ = watch.watch([node: TrafficWatch.Target(use: .idle)], at: .zero + .seconds(100))
        #expect(watch.advance(.zero + .seconds(179)) == [.readCounters])
        #expect(watch.advance(.zero + .seconds(181)) == [])
        #expect(watch.nextDeadline == nil)
    }

    @Test(arguments: [false, true]) func `a busy path is tested by only one of its ends`(peerTests: Bool) {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        _ = watch.notePacket(of: node, at: .zero)
        let effects = (UInt64(1)...60).flatMap { second in
            if peerTests, second.isMultiple(of: 18) { watch.noteTest(by: node) }
            let counters = TrafficCounters(sent: 1_000 * second, received: 1_000 * second)
            return watch.read({ _ in counters }, at: .zero + .seconds(second))
        }
        #expect(effects == Array(repeating: .sign(.busy, on: node), count: peerTests ? 0 : 3))
    }

    @Test func `a path is idle three minutes after the last packet has arrived`() {
        let effects = watch { TrafficCounters(sent: min($0, 200), received: min($0, 200)) }
        #expect(effects.map(\.0) == [380])
        #expect(effects.map(\.1) == [.activity(.ordinary, of: node)])
    }

    @Test func `data without an answer cast doubt on the path, and do not keep it in use`() {
        let effects = watch { TrafficCounters(sent: 40 * $0, received: 0) }
        #expect(effects.prefix(2).map(\.0) == [3, 14])
        #expect(effects.prefix(2).map(\.1) == [.sign(.stalled, on: node), .sign(.unanswered, on: node)])
        #expect(effects.last?.1 == .activity(.ordinary, of: node))
    }

    @Test(arguments: [UInt64(0), 1]) func `handshakes that cross cast doubt on the path`(delay: UInt64) {
        let effects = watch { second in
            let starts: [UInt64] = [30, 40, 50]
            let own = UInt64(starts.count { $0 <= second })
            let theirs = UInt64(starts.count { $0 + delay <= second })
            return TrafficCounters(sent: 148 * own + 92 * theirs, received: 148 * theirs)
        }
        #expect(effects.filter { $0.1 == .sign(.unanswered, on: node) }.prefix(2).map(\.0) == [30 + delay, 50 + delay])
    }

    @Test func `the peer's handshake alone casts no doubt`() {
        let effects = watch { TrafficCounters(sent: $0 < 30 ? 0 : 92, received: $0 < 30 ? 0 : $0 < 31 ? 148 : 180) }
        #expect(effects.map(\.1) == [.activity(.ordinary, of: node)])
    }

    @Test func `a stream that stops is checked once, after two seconds`() {
        let effects = watch { TrafficCounters(sent: 0, received: 100 * min($0, 10)) }
        #expect(effects.map(\.0) == [12, 190])
        #expect(effects.map(\.1) == [.sign(.stalled, on: node), .activity(.ordinary, of: node)])
    }

    @Test(arguments: [Int64(1_000), 1_500, 2_000])
    func `a steady stream draws no ping, and its end one within a reading of the next packet`(period: Int64) {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        _ = watch.notePacket(of: node, at: .zero)
        var stalls: [Int64] = []
        while let now = watch.nextDeadline, now < .zero + .seconds(70) {
            _ = watch.advance(now)
            let milliseconds = now.nanoseconds / 1_000_000
            let bytes = UInt64(100 * (min(milliseconds, 60_000) / period))
            let effects = watch.read({ _ in TrafficCounters(sent: bytes, received: bytes) }, at: now)
            if effects.contains(.sign(.stalled, on: node)) { stalls.append(milliseconds) }
        }
        #expect(stalls == [60_000 + period + 500])
    }

    @Test func `a short call each minute draws no ping`() {
        let effects = watch { second in
            // The call's last packet leaves a second later, and only WireGuard's keepalive answers it.
            let (calls, lastPackets, keepalives) = ((second + 1) / 60, second / 60, (second + 50) / 60)
            return TrafficCounters(sent: 100 * (calls + lastPackets), received: 100 * calls + 32 * keepalives)
        }
        #expect(effects.isEmpty)
    }

    @Test func `only a busy path is tested often`() {
        #expect(watch { TrafficCounters(sent: 1_000 * $0, received: 1_000 * $0) }.count == 33)
        #expect(watch { TrafficCounters(sent: 5 * $0, received: 5 * $0) }.map(\.1) == [.sign(.busy, on: node)])
    }

    @Test func `the keepalive that answers the last data casts no doubt`() {
        let effects = watch { TrafficCounters(sent: $0 < 12 ? 0 : 32, received: 500) }
        #expect(effects.map(\.1) == [.activity(.ordinary, of: node)])
    }
}
