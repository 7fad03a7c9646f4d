import Addressing
import LeaseLedger
import Simulation
import TestSeed
import Testing

@testable import Gossip

/// Nodes behind routers that translate addresses, and let in only answers.
@Suite struct PathTests {
    /// Node 0 has a public address, and the given ones are each behind a router of their own.
    private func cluster(nodes: Int, translated: Range<Int>, seed: UInt64) throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.244.0.0/16"))
        for _ in 0..<nodes { _ = cluster.addNode() }
        for index in translated { cluster.addSite([index], behind: .filtering, firstHost: 10 + UInt32(index % 4)) }
        for index in 0..<nodes { cluster.start(index, seeds: index == 0 ? [] : [0]) }
        return cluster
    }

    @Test(arguments: [(2, 1..<2), (5, 4..<5), (12, 8..<12), (24, 20..<24)], [1, testSeed])
    func `nodes behind NAT join with one public seed and stay alive`(size: (Int, Range<Int>), seed: UInt64) throws {
        var cluster = try cluster(nodes: size.0, translated: size.1, seed: seed)
        #expect(cluster.run(for: .seconds(60)) { $0.isConverged }, "seed \(seed)")
        let start = cluster.now
        cluster.run(for: .seconds(600))
        #expect(cluster.isConverged && cluster.falseFailures(since: start) == 0, "seed \(seed)")
    }

    @Test func `a node that has lost its database learns again that it is behind NAT`() throws {
        var cluster = try cluster(nodes: 2, translated: 1..<2, seed: testSeed)
        cluster.run(for: .seconds(60))
        cluster.kill(1)
        cluster.loseDatabase(of: 1)
        cluster.start(1, seeds: [0])
        cluster.run(for: .seconds(10))
        #expect(cluster.nodes[1].gossip?.ledger?.own.isBehindNAT == true)
    }

    /// Their routers have long forgotten most of the others when these ping them.
    @Test(arguments: [1, testSeed])
    func `in a large cluster, no node is suspected for being behind NAT, and probes stay cheap`(seed: UInt64) throws {
        var cluster = try cluster(nodes: 80, translated: 30..<80, seed: seed)
        #expect(cluster.run(for: .seconds(60)) { $0.isConverged }, "seed \(seed)")
        cluster.run(for: .seconds(30))
        let (start, suspicions, datagrams) = (cluster.now, cluster.invariants.suspicionsOfHealthy, cluster.datagrams)
        cluster.run(for: .seconds(300))
        #expect(cluster.isConverged && cluster.falseFailures(since: start) == 0, "seed \(seed)")
        #expect(cluster.invariants.suspicionsOfHealthy == suspicions, "seed \(seed)")
        #expect(cluster.datagrams - datagrams < 4 * 80 * 300, "seed \(seed)")
    }

    @Test(arguments: [1, testSeed])
    func `a node behind NAT is found dead, and found again after its router has given it another port`(seed: UInt64)
        throws
    {
        var cluster = try cluster(nodes: 6, translated: 4..<6, seed: seed)
        #expect(cluster.run(for: .seconds(60)) { $0.isConverged }, "seed \(seed)")
        let victim = cluster.nodes[5].identity.nodeID
        cluster.restartRouter(1)
        #expect(cluster.run(for: .seconds(30)) { $0.isConverged }, "seed \(seed)")
        cluster.kill(5)
        let found = cluster.run(for: .seconds(15)) { cluster in
            cluster.running.allSatisfy { $0.gossip?.members[victim]?.liveness == .unreachable }
        }
        #expect(found, "seed \(seed)")
        cluster.start(5, seeds: [0])
        #expect(cluster.run(for: .seconds(30)) { $0.isConverged }, "seed \(seed)")
    }
}
