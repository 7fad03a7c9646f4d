import Addressing
import LeaseLedger
import Simulation
import Testing

@testable import Gossip

@Suite struct CrowdTests {
    @Test(arguments: [1, 2, 3] as [UInt64])
    func `in a mass start each update is sent only a few times and still reaches all nodes`(seed: UInt64)
        throws
    {
        var cluster = makeCluster(nodes: 48, seed: seed, settings: try testSettings())
        let converged = cluster.run(for: .seconds(10)) { $0.isConverged }
        print("seed \(seed): \(cluster.datagrams / 48) datagrams a node, converged at \(cluster.now)")
        #expect(converged, "seed \(seed)")
        // Sending both records of each node to four peers and repeating them eight times would take about 290.
        #expect(cluster.datagrams / 48 < 200, "seed \(seed)")
    }

    @Test(arguments: [1, 2, 3] as [UInt64])
    func `a claim whose acknowledgements are lost is sent again, and confirmed before its time is over`(seed: UInt64)
        throws
    {
        var cluster = makeCluster(nodes: 5, seed: seed, settings: try testSettings())
        #expect(cluster.run(for: .seconds(20)) { $0.isConverged }, "seed \(seed)")
        let joiner = cluster.addNode()
        cluster.start(joiner, seeds: [0])
        // The step is shorter than the network's latency, and any node may learn of the claim first. So no
        // acknowledgement has arrived yet.
        let claimed = cluster.run(for: .seconds(5), grain: .microseconds(50)) { cluster in
            cluster.nodes[..<joiner].contains {
                $0.gossip?.ledger?.table[cluster.nodes[joiner].identity.nodeID]?.claim != nil
            }
        }
        #expect(claimed, "seed \(seed)")
        cluster.network.isConnected = { _, destination in destination != joiner }
        cluster.run(for: .milliseconds(100))
        cluster.network.mend()
        #expect(cluster.nodes[joiner].claim?.claimClass ?? .tentative == .tentative, "seed \(seed)")
        let timeout = try #require(cluster.nodes[joiner].gossip?.ledger?.floodingTime) * 2 - .milliseconds(200)
        #expect(cluster.run(for: timeout) { $0.nodes[joiner].claim?.claimClass == .confirmed }, "seed \(seed)")
    }

    @Test(arguments: [(UInt64(8), Liveness.unreachable), (40, .suspect)])
    func `a seed that was suspected before a crowd arrived gets more time`(members: UInt64, expected: Liveness) {
        var detector = FailureDetector(nodeID: NodeID(bits: 0), incarnation: 1, timing: GossipTiming(), seed: 1)
        let seed = NodeRecord.ofTest(1)
        _ = detector.handle(.record(seed, .alive, incarnation: 5), at: .zero)
        let update = LivenessUpdate(nodeID: seed.nodeID, incarnation: 5, liveness: .suspect, accuser: NodeID(bits: 99))
        _ = detector.handle(.rumours([.init(update: update, signed: 5)]), at: .zero)
        for number in 2...members {
            _ = detector.handle(.record(.ofTest(number), .alive, incarnation: 5), at: .zero)
            _ = detector.handle(.massStart, at: .zero)
        }
        func liveness(during seconds: ClosedRange<Int>) -> Liveness? {
            for second in seconds { _ = detector.handle(.tick, at: .zero + .seconds(second)) }
            return detector.members[seed.nodeID]?.liveness
        }
        #expect(liveness(during: 1...8) == expected)
        #expect(liveness(during: 9...20) == .unreachable)
    }

    @Test func `slow updates are no flood, and many at once are one until they have drained`() {
        var rate = UpdateRate()
        var now = Instant.zero
        for _ in 0..<100 {
            now = now + .milliseconds(50)
            rate.count(now)
        }
        #expect(!rate.isFlood)
        #expect(rate.share == 1)
        for _ in 0..<96 { rate.count(now) }
        #expect(rate.isFlood)
        #expect(rate.share <= 0.25)
        rate.pass(now + .seconds(4))
        #expect(!rate.isFlood)
    }
}
