import Addressing
import Gossip
import LeaseLedger
import Simulation
import TestSeed
import Testing

/// The pool is full, and a node has no subnet. Which owner may lose its subnet, and which may not?
@Suite struct PoolPressureTests {
    private static let seeds = [1, 2, testSeed]

    /// A cluster in which all subnets are held and the last node has none.
    private func fullCluster(
        owners: Int, network: String, seed: UInt64, lifetimes: Lifetimes = Lifetimes(), inUse: Bool = true
    ) throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings(network))
        cluster.lifetimes = lifetimes
        for _ in 0...owners { cluster.addNode() }
        for index in 0..<owners { cluster.start(index, seeds: [0, 1]) }
        #expect(cluster.run(for: .seconds(30)) { $0.isConverged }, "seed \(seed)")
        cluster.start(owners, seeds: [0, 1])
        cluster.run(for: .seconds(10))
        #expect(cluster.nodes[owners].gossip?.ledger?.phase == .exhausted, "seed \(seed)")
        if inUse { for index in 0..<owners { cluster.give(.ledger(.endpointAttached), to: index) } }
        cluster.run(for: .seconds(5))
        return cluster
    }

    private func held(_ cluster: SimulatedCluster) -> [IPv4Block?] { cluster.nodes.map { $0.claim?.subnet } }

    private func expectNothingLost(_ cluster: SimulatedCluster, since before: [IPv4Block?], seed: UInt64) {
        #expect(held(cluster) == before, "seed \(seed)")
        #expect(cluster.invariants.violations.isEmpty, "seed \(seed)")
    }

    @Test(arguments: seeds, [(3, "10.244.0.0/22"), (15, "10.244.0.0/20")])
    func `a node without a subnet that was cut off takes none from running owners`(
        seed: UInt64, size: (owners: Int, network: String)
    ) throws {
        var cluster = try fullCluster(owners: size.owners, network: size.network, seed: seed)
        let before = held(cluster)
        let lone = size.owners
        cluster.network.isConnected = { ($0 == lone) == ($1 == lone) }
        cluster.run(for: .seconds(600))
        cluster.network.mend()
        cluster.run(for: .seconds(30))
        expectNothingLost(cluster, since: before, seed: seed)
    }

    @Test(arguments: seeds)
    func `it takes none either if it was cut off for days, or restarts meanwhile`(seed: UInt64) throws {
        for (lifetimes, inUse) in [(Lifetimes.shortened(by: 1_000), true), (Lifetimes(), false)] {
            var cluster = try fullCluster(
                owners: 3, network: "10.244.0.0/22", seed: seed, lifetimes: lifetimes, inUse: inUse)
            let before = held(cluster)
            cluster.network.isConnected = { ($0 == 3) == ($1 == 3) }
            cluster.run(for: .seconds(10))
            cluster.kill(3)
            cluster.start(3, seeds: [])
            cluster.run(for: .seconds(500))
            cluster.network.mend()
            cluster.run(for: .seconds(30))
            expectNothingLost(cluster, since: before, seed: seed)
        }
    }

    @Test(arguments: seeds)
    func `after a failure of the switch or the power all machines keep their subnets`(seed: UInt64) throws {
        for losesPower in [false, true] {
            var cluster = try fullCluster(owners: 7, network: "10.244.0.0/21", seed: seed, inUse: false)
            let before = held(cluster)
            cluster.network.isConnected = { $0 == $1 }
            cluster.run(for: .seconds(300))
            if losesPower {
                for index in 0...7 { cluster.kill(index, power: true) }
                cluster.network.mend()
                for index in (0...7).reversed() {
                    cluster.start(index, seeds: [0, 1])
                    cluster.run(for: .seconds(5))
                }
            }
            cluster.network.mend()
            cluster.run(for: .seconds(120))
            expectNothingLost(cluster, since: before, seed: seed)
        }
    }

    @Test(arguments: seeds)
    func `a node without a subnet that was suspended for days takes none from running owners`(seed: UInt64) throws {
        // A day takes 86 seconds.
        var cluster = try fullCluster(
            owners: 3, network: "10.244.0.0/22", seed: seed, lifetimes: .shortened(by: 1_000))
        let before = held(cluster)
        cluster.pause(3, for: .seconds(500))
        cluster.run(for: .seconds(530))
        expectNothingLost(cluster, since: before, seed: seed)
    }

    @Test(arguments: seeds)
    func `an owner that was cut off and began to use its subnet meanwhile keeps it`(seed: UInt64) throws {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.244.0.0/22"))
        for _ in 0..<4 { cluster.addNode() }
        for index in 0..<3 { cluster.start(index, seeds: [0, 1]) }
        #expect(cluster.run(for: .seconds(30)) { $0.isConverged }, "seed \(seed)")
        let subnet = try #require(cluster.nodes[0].claim?.subnet)
        cluster.start(3, seeds: [1, 2])
        cluster.run(for: .seconds(5))
        cluster.network.isConnected = { ($0 == 0) == ($1 == 0) }
        cluster.run(for: .seconds(10))
        cluster.give(.ledger(.endpointAttached), to: 0)
        // The others are a majority that cannot reach the owner. When they last did, its claim was not in use.
        #expect(cluster.run(for: .seconds(90)) { $0.nodes[3].claim?.subnet == subnet }, "seed \(seed)")
        cluster.network.mend()
        cluster.run(for: .seconds(30))
        #expect(cluster.nodes[0].claim?.subnet == subnet, "seed \(seed)")
        #expect(cluster.overlaps == [], "seed \(seed)")
    }

    @Test(arguments: seeds)
    func `machines that all slept for days and wake one by one keep their subnets`(seed: UInt64) throws {
        // A day takes 86 seconds.
        var cluster = try fullCluster(
            owners: 3, network: "10.244.0.0/22", seed: seed, lifetimes: .shortened(by: 1_000))
        let before = held(cluster)
        for (order, index) in [3, 2, 1, 0].enumerated() { cluster.pause(index, for: .seconds(300 + 20 * order)) }
        cluster.run(for: .seconds(420))
        expectNothingLost(cluster, since: before, seed: seed)
    }

    @Test(arguments: seeds)
    func `a newcomer that joins through a restarted peer learns which nodes have been dead for days`(seed: UInt64)
        throws
    {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.244.0.0/21"))
        cluster.lifetimes = .shortened(by: 1_000)
        for _ in 0..<8 { cluster.addNode() }
        for index in 0..<7 { cluster.start(index, seeds: [0, 1]) }
        #expect(cluster.run(for: .seconds(30)) { $0.isConverged }, "seed \(seed)")
        for index in 0..<7 { cluster.give(.ledger(.endpointAttached), to: index) }
        cluster.run(for: .seconds(5))
        cluster.kill(6, power: true)
        cluster.run(for: .seconds(200))
        cluster.kill(0)
        cluster.start(0, seeds: [])
        cluster.start(7, seeds: [0])
        #expect(cluster.run(for: .seconds(20)) { $0.nodes[7].claim != nil }, "seed \(seed)")
        #expect(cluster.invariants.violations.isEmpty, "seed \(seed)")
    }

    @Test(arguments: seeds + [15_767_894_406_620_306_930, 4_871_185_612_343_710_265])
    func `nodes that are cut off together take no subnet in use for two days`(seed: UInt64) throws {
        // A day takes 216 seconds, and an hour 9. Finding five dead nodes takes 4 seconds, which must be less than an
        // hour.
        var cluster = try fullCluster(
            owners: 7, network: "10.244.0.0/21", seed: seed, lifetimes: .shortened(by: 400))
        let before = held(cluster)
        cluster.network.isConnected = { ($0 >= 5) == ($1 >= 5) }
        cluster.run(for: .seconds(412))
        cluster.network.mend()
        cluster.run(for: .seconds(30))
        expectNothingLost(cluster, since: before, seed: seed)
    }

    /// A cluster in which 10 of 31 owners are alive. The others have been gone for longer than their claims are
    /// protected.
    private func clusterOfTheDead(inUse: Bool, seed: UInt64, waiting: Bool) throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.244.0.0/19"))
        cluster.lifetimes = .shortened(by: 1_000)
        for _ in 0..<32 { cluster.addNode() }
        for index in 0..<31 { cluster.start(index, seeds: [0, 1]) }
        #expect(cluster.run(for: .seconds(30)) { $0.isConverged }, "seed \(seed)")
        if inUse { for index in 0..<31 { cluster.give(.ledger(.endpointAttached), to: index) } }
        if waiting { cluster.start(31, seeds: [0, 1]) }
        cluster.run(for: .seconds(5))
        for index in 10..<31 { cluster.kill(index, power: true) }
        // A day takes 86 seconds, and an hour, after which a vote starts again, 4. All dead nodes are found within 7.
        cluster.run(for: .seconds(inUse ? 190 : 105))
        return cluster
    }

    @Test(arguments: seeds, [false, true])
    func `a new machine gets a dead owner's subnet within seconds if such owners fill the pool`(
        seed: UInt64, inUse: Bool
    ) throws {
        var cluster = try clusterOfTheDead(inUse: inUse, seed: seed, waiting: false)
        cluster.start(31, seeds: [0, 1])
        #expect(cluster.run(for: .seconds(5)) { $0.nodes[31].claim != nil }, "seed \(seed)")
        #expect(cluster.invariants.violations.isEmpty, "seed \(seed)")
    }

    @Test(arguments: seeds + [3_843_007_688_884_211_704], [false, true])
    func `a machine that was waiting before the owners died gets one as soon`(seed: UInt64, inUse: Bool) throws {
        let cluster = try clusterOfTheDead(inUse: inUse, seed: seed, waiting: true)
        #expect(cluster.nodes[31].claim != nil, "seed \(seed)")
        #expect(cluster.invariants.violations.isEmpty, "seed \(seed)")
    }
}
