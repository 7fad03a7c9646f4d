import Addressing
import LeaseLedger
import Simulation
import TestSeed
import Testing

@testable import Gossip

/// What expires, and when. All lifetimes are a thousand times shorter: a day takes 86 seconds.
@Suite struct LifetimeTests {
    private static let seeds = [1, testSeed]

    private func cluster(_ nodes: Int, seed: UInt64, network: String = "10.244.0.0/16") throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings(network))
        cluster.lifetimes = .shortened(by: 1_000)
        for _ in 0..<nodes { cluster.addNode() }
        for index in 0..<nodes { cluster.start(index, seeds: [0, 1]) }
        #expect(cluster.run(for: .seconds(60)) { $0.isConverged }, "seed \(seed)")
        cluster.run(for: .seconds(5))
        return cluster
    }

    /// How many running nodes have a record of this node.
    private func witnesses(of nodeID: NodeID, in cluster: SimulatedCluster) -> Int {
        cluster.running.count { $0.gossip?.ledger?.table[nodeID] != nil || $0.gossip?.members[nodeID] != nil }
    }

    private static let day = 86.4

    @Test(arguments: seeds)
    func `a machine that was away for 30 days keeps its subnet, and after 40 days it is forgotten`(seed: UInt64) throws
    {
        var cluster = try cluster(6, seed: seed)
        let (subnet, other) = (cluster.nodes[4].claim?.subnet, cluster.nodes[5].identity.nodeID)
        cluster.kill(4, power: true)
        cluster.kill(5, power: true)
        cluster.run(for: .seconds(30 * Self.day))
        cluster.start(4, seeds: [])
        #expect(cluster.run(for: .seconds(10)) { $0.nodes[4].claim?.subnet == subnet && $0.haveEqualTables })
        #expect(witnesses(of: other, in: cluster) == 5, "seed \(seed)")
        cluster.run(for: .seconds(11 * Self.day))
        #expect(witnesses(of: other, in: cluster) == 0, "seed \(seed)")
        #expect(cluster.haveEqualTables, "seed \(seed)")
    }

    @Test(arguments: seeds)
    func `one datagram with a forged time changes no clock and takes no claim`(seed: UInt64) throws {
        var cluster = makeCluster(nodes: 3, seed: seed, settings: try testSettings())
        cluster.run(for: .seconds(30))
        let (before, began) = (cluster.nodes.map(\.claim), cluster.now)
        let forged = ClusterTime(seconds: 100 * 86_400)
        cluster.give(.ledger(.time(forged)), to: 0)
        cluster.run(for: .seconds(30))
        #expect(cluster.nodes.map(\.claim) == before, "seed \(seed)")
        let times = cluster.nodes.compactMap { $0.gossip?.ledger?.time(at: cluster.now) }
        #expect(times.allSatisfy { $0 < .zero + (cluster.now - began) + .seconds(60) }, "seed \(seed)")
    }

    @Test(arguments: seeds)
    func `a new machine joins a cluster that has run for five years`(seed: UInt64) throws {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.244.0.0/16"))
        for index in 0..<4 {
            cluster.addNode()
            var disk = cluster.disk(of: index)
            if index < 3 { disk.time = ClusterTime(seconds: 5 * 366 * 86_400) }
            cluster.setDisk(index, disk)
        }
        for index in 0..<3 { cluster.start(index, seeds: [0, 1]) }
        #expect(cluster.run(for: .seconds(60)) { $0.isConverged }, "seed \(seed)")
        cluster.start(3, seeds: [0, 1])
        #expect(cluster.run(for: .seconds(10)) { $0.isConverged && $0.seesAllAlive }, "seed \(seed)")
    }

    @Test(arguments: seeds)
    func `revocations expire on all nodes, even if their clocks differ by a second`(seed: UInt64) throws {
        var cluster = try cluster(8, seed: seed)
        for index in 6...7 { cluster.kill(index, power: true) }
        cluster.run(for: .seconds(30))
        for index in 6...7 { cluster.give(.ledger(.revoke(cluster.nodes[index].identity.nodeID, forget: true)), to: 0) }
        cluster.run(for: .seconds(41 * Self.day))
        for _ in 0..<60 {
            cluster.run(for: .seconds(1))
            let left = cluster.running.map { $0.gossip?.ledger?.table.revocations.count ?? 0 }
            #expect(left.allSatisfy { $0 == 0 }, "seed \(seed): \(left)")
        }
    }

    @Test(arguments: seeds)
    func `a machine that left permanently is forgotten after three days`(seed: UInt64) throws {
        var cluster = try cluster(4, seed: seed)
        let nodeID = cluster.nodes[3].identity.nodeID
        cluster.give(.ledger(.command(.leave)), to: 3)
        cluster.run(for: .seconds(2))
        cluster.stop(3)
        cluster.run(for: .seconds(2 * Self.day))
        #expect(witnesses(of: nodeID, in: cluster) == 3, "seed \(seed)")
        cluster.run(for: .seconds(2 * Self.day))
        #expect(witnesses(of: nodeID, in: cluster) == 0, "seed \(seed)")
    }

    @Test(arguments: seeds)
    func `a machine that returns after more than 40 days does not disturb the new owner of its subnet`(seed: UInt64)
        throws
    {
        var cluster = try cluster(3, seed: seed, network: "10.244.0.0/22")
        let subnet = try #require(cluster.nodes[2].claim?.subnet)
        cluster.give(.ledger(.endpointAttached), to: 2)
        cluster.run(for: .seconds(2))
        cluster.kill(2, power: true)
        cluster.run(for: .seconds(3 * Self.day))
        let heir = cluster.addNode()
        cluster.start(heir, seeds: [0, 1])
        #expect(cluster.run(for: .seconds(10)) { $0.nodes[heir].claim?.subnet == subnet }, "seed \(seed)")
        cluster.run(for: .seconds(45 * Self.day))
        #expect(cluster.nodes[0].gossip?.ledger?.table.revocations.isEmpty == true, "seed \(seed)")
        cluster.start(2, seeds: [0, 1])
        cluster.run(for: .seconds(20))
        #expect(cluster.nodes[heir].claim?.subnet == subnet && cluster.nodes[2].claim == nil, "seed \(seed)")
        #expect(cluster.nodes[heir].events.allSatisfy { if case .lease(.lost) = $0.event { false } else { true } })
    }

    @Test(arguments: seeds)
    func `a machine that was away for days is forgotten as soon as its claim is revoked`(seed: UInt64) throws {
        var cluster = try cluster(4, seed: seed)
        let nodeID = cluster.nodes[3].identity.nodeID
        cluster.kill(3, power: true)
        cluster.run(for: .seconds(4 * Self.day))
        #expect(witnesses(of: nodeID, in: cluster) == 3, "seed \(seed)")
        // Down members are re-probed every 4 s.
        cluster.run(for: .seconds(1))
        for _ in 0..<4 where (cluster.nodes[0].gossip?.ledger?.time(at: cluster.now).seconds ?? 0) % 4 != 1 {
            cluster.run(for: .seconds(1))
        }
        cluster.give(.ledger(.revoke(nodeID, forget: false)), to: 0)
        cluster.run(for: .seconds(1))
        #expect(witnesses(of: nodeID, in: cluster) == 0, "seed \(seed)")
    }

    @Test(arguments: seeds)
    func `a partition heals as fast after an operator has forgotten hundreds of machines`(seed: UInt64) throws {
        var cluster = try cluster(8, seed: seed)
        for _ in 0..<200 {
            let index = cluster.addNode()
            cluster.start(index, seeds: [0, 1])
        }
        cluster.run(for: .seconds(10))
        let gone = cluster.nodes.dropFirst(8).map(\.identity.nodeID)
        for index in 8..<208 { cluster.kill(index, power: true) }
        cluster.run(for: .seconds(60))
        for nodeID in gone { cluster.give(.ledger(.revoke(nodeID, forget: true)), to: 0) }
        // A node that missed a few of the two hundred gets them when tables are compared.
        let areForgotten = cluster.run(for: .seconds(60)) { cluster in
            cluster.running.allSatisfy { $0.gossip?.members.count == 7 }
        }
        #expect(areForgotten, "seed \(seed)")
        cluster.network.isConnected = { ($0 < 4) == ($1 < 4) }
        cluster.run(for: .seconds(60))
        cluster.network.mend()
        #expect(cluster.run(for: .seconds(15)) { $0.seesAllAlive }, "seed \(seed)")
        cluster.run(for: .seconds(30))
        for ledger in cluster.running.compactMap({ $0.gossip?.ledger }) {
            let areHeard = ledger.live.all.keys.allSatisfy { ledger.lastHeard($0) == nil }
            #expect(areHeard, "seed \(seed): who is heard has no age")
        }
    }
}
