import Addressing
import DataPath
import LeaseLedger
import Testing

@testable import Routing

@Suite struct QuietPathTests {
    private let node = NodeID(bits: 1)
    private let target = TrafficWatch.Target(probeAddress: .unspecified)

    /// Reads the counters every two seconds for ten minutes.
    /// - Parameters:
    ///   - bytes: what WireGuard sends and receives before the reading at each second.
    ///   - probes: the seconds at which a probe passes.
    ///   - sent: the seconds at which this node sends a probe, which may have to wait.
    ///   - test: the seconds in which a probe awaits its answer.
    /// - Returns: the seconds at which the path becomes quiet, or stops being so.
    private func changes(
        _ bytes: [Int: (sent: UInt64, received: UInt64)], probes: Set<Int> = [], sent: Set<Int> = [],
        test: Range<Int> = 0..<0,
        outcome: (_ second: Int) -> ProbeOutcome? = { _ in .passed(at: .zero) }
    ) -> [Int] {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        _ = watch.watch([node: target], at: .zero)
        var counters = TrafficCounters()
        return stride(from: 0, through: 600, by: 2).filter { second in
            let now = Instant.zero + .seconds(second)
            if probes.contains(second) { watch.noteProbe(of: node, at: now) }
            if sent.contains(second) { watch.noteProbe(to: .unspecified, at: now) }
            counters.sent += bytes[second]?.sent ?? 0
            counters.received += bytes[second]?.received ?? 0
            let effects = watch.read(
                { _ in counters }, at: now, isTesting: { _ in test.contains(second) },
                outcome: { _ in outcome(second) })
            return effects.contains { if case .activity = $0 { true } else { false } }
        }
    }

    @Test func `a path is quiet 20 seconds after its last packet, and one packet in either direction ends that`() {
        #expect(changes([170: (96, 0), 300: (0, 80)]) == [190, 300, 320])
    }

    @Test func `a stream that probes hide keeps its path from becoming quiet`() {
        let stream = Dictionary(uniqueKeysWithValues: (0...600).map { ($0, (sent: UInt64(96), received: UInt64(96))) })
        #expect(changes(stream, probes: Set(300...360)) == [])
        #expect(changes(stream, test: 300..<360) == [])
    }

    @Test func `the session of the last call is renewed once`() {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        _ = watch.watch([node: target], at: .zero)
        let renewals = stride(from: 0, through: 900, by: 2).filter { second in
            let counters = TrafficCounters(sent: second < 300 ? 0 : 96)
            return watch.read({ _ in counters }, at: .zero + .seconds(second), outcome: { _ in .passed(at: .zero) })
                .contains(.sessionAging(node))
        }
        #expect(renewals == [460])
    }

    @Test func `a path is known to be unused only if its counters are watched, and not just after a packet`() {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        #expect(!watch.isUnused(node, at: .zero))
        _ = watch.watch([node: target], at: .zero)
        _ = watch.read({ _ in TrafficCounters() }, at: .zero)
        #expect(watch.isUnused(node, at: .zero))
        _ = watch.read({ _ in TrafficCounters(sent: 148) }, at: .zero + .seconds(2))
        #expect(!watch.isUnused(node, at: .zero + .seconds(21)))
        #expect(watch.isUnused(node, at: .zero + .seconds(22)))
    }

    @Test func `probes, and the handshakes and keepalives that they draw, are no use`() {
        let theirs: [Int: (sent: UInt64, received: UInt64)] = [298: (92, 148), 300: (128, 128), 310: (0, 32)]
        #expect(changes(theirs, probes: [300]) == [180])
        #expect(changes([300: (128, 128), 310: (180, 92)], probes: [300]) == [180])
    }

    @Test func `a probe that has waited for a slow handshake is no use`() {
        let bytes: [Int: (sent: UInt64, received: UInt64)] = [300: (148, 0), 304: (96, 92), 306: (0, 96), 400: (96, 0)]
        #expect(changes(bytes, probes: [300, 306], test: 300..<306) == [180, 400, 420])
    }

    @Test func `a witness's probe may wait for a handshake, but excuses only itself`() {
        var bytes: [Int: (sent: UInt64, received: UInt64)] = [302: (148, 0), 306: (148, 0), 308: (96, 92)]
        #expect(changes(bytes, sent: [300]) == [180])
        bytes[312] = (96, 0)
        #expect(changes(bytes, sent: [300]) == [180, 312, 332])
    }

    @Test func `the handshakes after a lost keepalive are no use, even if they cross`() {
        #expect(changes([300: (96, 96), 316: (148, 0), 322: (240, 148), 324: (32, 92)], probes: [300]) == [180])
    }

    @Test func `a handshake that no probe has caused shows a container's call on a dead path`() {
        #expect(changes([300: (148, 0)]) == [180, 300, 320])
    }

    @Test func `only a path that has passed its test is quiet`() {
        #expect(changes([:]) { _ in nil } == [])
        #expect(changes([:]) { (200..<300).contains($0) ? .blocked(nil) : .passed(at: .zero) } == [180, 200, 478])
    }

    @Test func `a quiet path that is no longer watched is no longer quiet`() {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        _ = watch.watch([node: target], at: .zero)
        let later = Instant.zero + .seconds(180)
        let effects = watch.read({ _ in nil }, at: later, outcome: { _ in .passed(at: later) })
        #expect(effects == [.activity(.quiet, of: node)])
        #expect(watch.policy(for: node).isLeftToGuardians)
        #expect(watch.watch([:], at: later) == [.activity(.ordinary, of: node), .quietEnded(node)])
        #expect(!watch.policy(for: node).isLeftToGuardians)
    }

    @Test func `a crossing shows in the reading that ends a path's quiet`() {
        var watch = TrafficWatch(nodeID: NodeID(bits: 0))
        _ = watch.watch([node: target], at: .zero)
        let later = Instant.zero + .seconds(180)
        _ = watch.read(
            { _ in TrafficCounters(sent: 5_000, received: 9_000) }, at: later, outcome: { _ in .passed(at: later) })
        let effects = watch.read({ _ in TrafficCounters(sent: 5_240, received: 9_148) }, at: later + .seconds(2))
        #expect(
            effects == [.activity(.ordinary, of: node), .quietEnded(node), .sign(.crossed(received: 9_000), on: node)])
    }

    @Test func `the end of a flow leaves a quiet path quiet`() {
        // The probe at second 100 keeps the flow going until the path is quiet.
        #expect(changes([20: (96, 96), 100: (96, 96)], probes: [100]) == [180])
    }
}
