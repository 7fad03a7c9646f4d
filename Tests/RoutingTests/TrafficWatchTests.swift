import ControlAPI
import LeaseLedger
import Testing

@testable import Routing

@Suite struct TrafficWatchTests {
    private let node = NodeID(bits: 1)

    /// Reads the counters every second for ten minutes.
    /// - Returns: the effects, by the second.
    private func watch(_ counters: (_ second: UInt64) -> TrafficCounters) -> [(UInt64, TrafficWatch.Effect)] {
        var watch = TrafficWatch()
        _ = watch.notePacket(of: node, at: .zero)
        return (UInt64(1)...600).flatMap { second in
            watch.follow({ _ in counters(second) }, at: .zero + .seconds(second)).map { (second, $0) }
        }
    }

    @Test func `a path is idle three minutes after the last packet has arrived`() {
        let effects = watch { TrafficCounters(sent: min($0, 200), received: min($0, 200)) }
        #expect(effects.map(\.0) == [380])
        #expect(effects.map(\.1) == [.ended(node)])
    }

    @Test func `data without an answer cast doubt on the path, and do not keep it in use`() {
        let effects = watch { TrafficCounters(sent: 40 * $0, received: 0) }
        #expect(effects.prefix(2).map(\.0) == [3, 14])
        #expect(effects.prefix(2).map(\.1) == [.stalled(node), .invalidate(node)])
        #expect(effects.last?.1 == .ended(node))
    }

    @Test func `a stream that stops is checked once, after two seconds`() {
        let effects = watch { TrafficCounters(sent: 0, received: 100 * min($0, 10)) }
        #expect(effects.map(\.0) == [12, 190])
        #expect(effects.map(\.1) == [.stalled(node), .ended(node)])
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
        #expect(watch { TrafficCounters(sent: 5 * $0, received: 5 * $0) }.map(\.1) == [.test(node)])
    }

    @Test func `the keepalive that answers the last data casts no doubt`() {
        let effects = watch { TrafficCounters(sent: $0 < 12 ? 0 : 32, received: 500) }
        #expect(effects.map(\.1) == [.ended(node)])
    }
}

@Suite struct UplinkMeterTests {
    @Test func `the figure is the last day's, without the start`() {
        var meter = UplinkMeter(at: .zero)
        meter.count(1_000_000, at: .zero + .seconds(1))
        #expect(meter.usage(at: .zero + .seconds(100)) == nil)
        for minute in 1...(3 * 1_440) {
            let now = Instant.zero + .seconds(60 * minute)
            meter.count(minute <= 1_440 ? 10_000 : 100, at: now)
            if minute == 60 { #expect(meter.usage(at: now + .seconds(60))?.bytesPerDay == 14_400_000) }
        }
        #expect(meter.usage(at: .zero + .seconds(3 * 86_400 + 60))?.bytesPerDay == 144_000)
    }
}
