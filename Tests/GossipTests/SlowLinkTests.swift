import Addressing
import Gossip
import LeaseLedger
import Simulation
import TestSeed
import Testing

/// Five nodes share a fast network, and the last one is behind a router with a slow uplink.
@Suite struct SlowLinkTests {
    private let slow = 5

    private func cluster(roundTrip: Int, seed: UInt64 = testSeed) throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.244.0.0/16"))
        for _ in 0...slow { cluster.addNode() }
        cluster.addSite([slow], behind: .filtering)
        cluster.network.links[slow] = SlowLink(roundTrip: .milliseconds(roundTrip))
        for index in 0..<slow { cluster.start(index, seeds: index == 0 ? [] : [0]) }
        cluster.run(for: .seconds(10))
        // The five may have chosen the same subnet at once.
        let yields = cluster.invariants.yields
        cluster.start(slow, seeds: [0])
        cluster.run(for: .seconds(90))
        #expect(cluster.invariants.yields == yields, "the slow joiner has taken a subnet that is held")
        try #require(cluster.isConverged)
        return cluster
    }

    @Test(arguments: [260, 700, 2_000, 2_700])
    func `a slow link causes no suspicion, and no more bytes than a fast one`(roundTrip: Int) throws {
        func bytes(roundTrip: Int) throws -> Int {
            var cluster = try cluster(roundTrip: roundTrip)
            let (before, suspicions) = (cluster.nodes.map(\.bytesSent), cluster.invariants.suspicionsOfHealthy)
            cluster.run(for: .seconds(600))
            #expect(cluster.invariants.suspicionsOfHealthy == suspicions)
            #expect(cluster.invariants.falseVerdicts == 0)
            return cluster.nodes.map(\.bytesSent).reduce(0, +) - before.reduce(0, +)
        }
        #expect(try 10 * bytes(roundTrip: roundTrip) <= 11 * bytes(roundTrip: 60))
    }

    @Test(arguments: 1...5 as ClosedRange<UInt64>) func `a queue that fills at once takes no node down`(seed: UInt64)
        throws
    {
        var cluster = try cluster(roundTrip: 60, seed: seed)
        for backlog in [2_800, 0, 1_000, 2_800] {
            cluster.network.links[slow]?.backlog = .milliseconds(backlog)
            cluster.run(for: .seconds(120))
            #expect(cluster.seesAllAlive)
        }
        #expect(cluster.invariants.falseVerdicts == 0)
    }

    @Test func `the fast nodes find each other's failure as soon as ever`() throws {
        var cluster = try cluster(roundTrip: 2_700)
        let victim = cluster.nodes[1].identity.nodeID
        cluster.kill(1, power: true)
        let isNoticed = cluster.run(for: .seconds(7)) { cluster in
            [0, 2, 3, 4].allSatisfy { cluster.nodes[$0].gossip?.isLive(victim) == false }
        }
        #expect(isNoticed)
    }

    @Test func `a slow joiner holds its subnet only when its peers have acknowledged it`() throws {
        var cluster = SimulatedCluster(seed: testSeed, settings: try testSettings("10.244.0.0/16"))
        for _ in 0..<3 { cluster.addNode() }
        cluster.addSite([2], behind: .filtering)
        cluster.network.links[2] = SlowLink(roundTrip: .milliseconds(2_000))
        for index in 0..<2 { cluster.start(index, seeds: index == 0 ? [] : [0]) }
        cluster.run(for: .seconds(10))
        cluster.start(2, seeds: [0])
        try #require(cluster.run(for: .seconds(60)) { $0.nodes[2].gossip?.ledger?.heldClaim != nil })
        #expect(cluster.nodes[2].gossip?.ledger?.heldClaim?.claimClass == .confirmed)
    }

    @Test func `a request waits for a slow node`() throws {
        var cluster = try cluster(roundTrip: 2_700)
        cluster.network.links[slow]?.backlog = .milliseconds(600)
        cluster.run(for: .seconds(30))
        let request = PeerRequest.command(.release, dryRun: true)
        cluster.give(.request(request, to: cluster.nodes[slow].identity.nodeID, number: 1), to: 0)
        cluster.run(for: .seconds(10))
        let isAnswered = if case .answered = cluster.nodes[0].replies[1] { true } else { false }
        #expect(isAnswered)
    }
}
