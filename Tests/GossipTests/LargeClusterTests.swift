import LeaseLedger
import Simulation
import TestSeed
import Testing

@testable import Gossip

@Suite struct LargeClusterTests {
    private static let seeds = [1, testSeed]

    private func settledCluster(nodes: Int, seed: UInt64) throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.0.0.0/8"))
        for _ in 0..<nodes { cluster.addNode() }
        cluster.startSettled()
        return cluster
    }

    @Test(arguments: seeds)
    func `a cluster that starts settled is at rest and stays so`(seed: UInt64) throws {
        var cluster = try settledCluster(nodes: 50, seed: seed)
        #expect(cluster.isConverged, "seed \(seed)")
        cluster.run(for: .seconds(60))
        #expect(cluster.isConverged && cluster.overlaps.isEmpty, "seed \(seed)")
        #expect(cluster.nodes.allSatisfy { $0.gossip?.members.count == 49 }, "seed \(seed)")
        #expect(cluster.nodes.allSatisfy { $0.events.isEmpty == ($0.claim != nil) }, "seed \(seed)")
        // One probe and one answer each second.
        #expect(cluster.datagrams / 50 < 140, "seed \(seed)")
    }

    @Test(arguments: seeds)
    func `a restarted node soon knows that all others are alive, even if datagrams are lost`(
        seed: UInt64
    ) throws {
        var cluster = try settledCluster(nodes: 200, seed: seed)
        cluster.run(for: .seconds(2))
        cluster.kill(7, power: true)
        cluster.run(for: .seconds(10))
        cluster.network.loss = 0.1
        let before = cluster.datagrams
        cluster.start(7, seeds: [])
        #expect(cluster.run(for: .seconds(20)) { $0.seesAllAlive && $0.haveEqualTables }, "seed \(seed)")
        #expect(cluster.datagrams - before < 200 * 100, "seed \(seed)")
    }
}
