import LeaseLedger
import Simulation
import TestSeed
import Testing

@testable import Gossip

/// Small clusters in every scenario. `make sim` runs larger ones.
@Suite struct SimulationTests {
    private func configuration(_ scenario: Scenario, nodes: Int, seed: UInt64) -> Experiment.Configuration {
        var configuration = Experiment.Configuration()
        configuration.scenario = scenario
        configuration.nodes = nodes
        configuration.seed = seed
        configuration.span = .seconds(20)
        return configuration
    }

    @Test(arguments: Scenario.allCases)
    func `the invariants hold in every scenario, with loss and duplication`(scenario: Scenario) throws {
        var configuration = configuration(scenario, nodes: 8, seed: testSeed)
        configuration.loss = 0.05
        configuration.duplication = 0.02
        var experiment = try Experiment(configuration)
        let report = experiment.run()
        #expect(report.violations == [], "\(report.command)")
    }

    @Test func `the same seed gives the same trace, and another seed a different one`() throws {
        let traces = try ([7, 7, 8] as [UInt64]).map { seed in
            var experiment = try Experiment(configuration(.churn, nodes: 6, seed: seed))
            return experiment.run().trace
        }
        #expect(traces[0] == traces[1])
        #expect(traces[0] != traces[2])
    }

    @Test func `a change reaches all nodes, and its times are measured`() throws {
        var experiment = try Experiment(configuration(.change, nodes: 16, seed: 3))
        let report = experiment.run()
        #expect(report.violations == [])
        #expect(try #require(report.changeToAll).count >= 150)
        #expect(try #require(report.changeToAll).p99 < 2)
    }

    @Test(arguments: [1, testSeed])
    func `a process that was paused accuses no node when it continues`(seed: UInt64) throws {
        var cluster = makeCluster(nodes: 12, seed: seed, settings: try testSettings())
        #expect(cluster.run(for: .seconds(60)) { $0.isConverged }, "seed \(seed)")
        cluster.run(for: .seconds(5))
        for _ in 0..<5 {
            let before = cluster.nodes[4].events.count
            cluster.pause(4, for: .seconds(6))
            cluster.run(for: .seconds(16))
            let verdicts = cluster.nodes[4].events[before...].filter {
                if case .liveness(_, .unreachable) = $0.event { true } else { false }
            }
            #expect(verdicts.isEmpty, "seed \(seed)")
        }
        #expect(cluster.nodes[4].gossip?.counters[.oversleeps] == 5, "seed \(seed)")
    }

    @Test(arguments: [1, testSeed])
    func `a joiner reads the table without flooding other nodes`(seed: UInt64) throws {
        var cluster = makeCluster(nodes: 40, seed: seed, settings: try testSettings())
        #expect(cluster.run(for: .seconds(60)) { $0.isConverged }, "seed \(seed)")
        for number in 1...200 { cluster.give(.ledger(.ban(NodeID(bits: UInt128(number) << 96))), to: 0) }
        cluster.run(for: .seconds(10))
        let joiner = cluster.addNode()
        cluster.start(joiner, seeds: [0, 1, 2])
        #expect(cluster.run(for: .seconds(20)) { $0.isConverged }, "seed \(seed)")
        // It broadcasts three versions of its own record, but not the records and revocations of others.
        #expect(cluster.nodes[joiner].datagramsSent < 200, "seed \(seed): \(cluster.nodes[joiner].datagramsSent)")
        #expect(cluster.nodes[joiner].bytesSent < 60_000, "seed \(seed): \(cluster.nodes[joiner].bytesSent)")
    }

    @Test(arguments: [1, testSeed])
    func `tables that cannot become equal are not compared without a pause`(seed: UInt64) throws {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings())
        cluster.maxMembers = 8
        for _ in 0..<12 { cluster.addNode() }
        for index in 0..<12 { cluster.start(index, seeds: [0, 1]) }
        cluster.run(for: .seconds(10))
        let before = cluster.datagrams
        cluster.run(for: .seconds(10))
        let perSecond = (cluster.datagrams - before) / 12 / 10
        #expect(perSecond < 100, "seed \(seed): \(perSecond) datagrams a second and node")
    }
}
