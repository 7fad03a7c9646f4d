import Addressing
import LeaseLedger
import Testing

@testable import DataPath
@testable import Routing

@Suite struct LaneChooserTests {
    /// Two neighbours with auto, on virtual time. Their tunnel always works.
    private final class Pair {
        /// Whether the plain route from a node drops this packet.
        var drops: (KernelProbe, _ from: Int) -> Bool = { _, _ in false }
        var hasSockets = true
        private var choosers: [LaneChooser]
        private var now = Instant.zero

        init(hasIPv6: Bool) throws {
            choosers = (0..<2).map { LaneChooser(nodeID: NodeID(bits: UInt128($0)), states: [:], seed: UInt64($0)) }
            for node in 0..<2 {
                let peer = 1 - node
                let subnet = try IPv4Block(parsing: "10.244.\(peer).0/24")
                var trial = RouteTrial.Target(subnet: subnet, endpoint: Endpoint(address: .v4(subnet.base), port: 1))
                if hasIPv6 { trial.ipv6 = IPv6Trial(in: try AnyIPBlock(parsing: "fd00:0:0:\(peer)::/64")) }
                let target = LaneChooser.Target(
                    trial: trial, needsProof: true, isRunning: true)
                feed(node, .targets([NodeID(bits: UInt128(peer)): target], initial: .unproven))
            }
        }

        /// - Returns: whether each end uses the plain route afterwards.
        func run(seconds: Int) -> [Bool] {
            let end = now + .seconds(seconds)
            while let due = choosers.compactMap(\.nextDeadline).min(), due <= end {
                now = max(now, due)
                for node in 0..<2 where choosers[node].nextDeadline == due { feed(node, .tick) }
            }
            now = end
            return choosers.map { $0.states.values.contains(where: \.isInUse) }
        }

        private func feed(_ node: Int, _ input: LaneChooser.Input) {
            for effect in choosers[node].handle(input, at: now) {
                switch effect {
                case .send(let probe, _, let endpoint): feed(1 - node, .received(probe, from: endpoint))
                case .sendToKernel(let probe) where !hasSockets: feed(node, .notSent(probe))
                case .sendToKernel(let probe): if !drops(probe, node) { feed(node, .answered(probe, lane: nil)) }
                case .changed: break
                }
            }
        }
    }

    @Test(arguments: IPFamily.allCases, [KernelProbe.Kind.tcp, .udp])
    func `both ends take the plain route only while it carries both families both ways`(
        family: IPFamily, kind: KernelProbe.Kind
    ) throws {
        let pair = try Pair(hasIPv6: true)
        for isFiltered in [true, false, true, false] {
            pair.drops = { probe, sender in
                isFiltered && sender == 1 && probe.kind == kind && probe.destination.address.family == family
            }
            #expect(pair.run(seconds: 20) == [!isFiltered, !isFiltered])
        }
    }

    @Test func `probes that cannot be sent neither end a plain route nor prove one`() throws {
        let pair = try Pair(hasIPv6: false)
        pair.hasSockets = false
        #expect(pair.run(seconds: 60) == [false, false])
        pair.hasSockets = true
        #expect(pair.run(seconds: 20) == [true, true])
        pair.hasSockets = false
        #expect(pair.run(seconds: 60) == [true, true])
    }

    @Test func `a pair that sends no IPv6 on the plain route needs no proof for it`() throws {
        let pair = try Pair(hasIPv6: false)
        pair.drops = { probe, _ in probe.destination.address.family == .v6 }
        #expect(pair.run(seconds: 1) == [true, true])
    }
}
