import Addressing
import LeaseLedger
import TestSeed
import Testing

@testable import Gossip
@testable import Paths
@testable import Simulation

/// A provider that blocks each flow to one server soon after it begins, while another server can relay.
@Suite struct BlockedFlowTests {
    private let server = 0
    private let relay = 1
    private let shop = 2

    private func sites(seed: UInt64) throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.244.0.0/16"))
        cluster.network.latency = .milliseconds(5) ... .milliseconds(25)
        cluster.addServer()
        cluster.addServer()
        cluster.addSite([cluster.addNode()], behind: .filtering)
        cluster.routers[0].lifetime = .seconds(120)
        for index in cluster.nodes.indices { cluster.start(index, seeds: index == server ? [] : [server]) }
        cluster.run(for: .seconds(60))
        return cluster
    }

    private func block(_ cluster: inout SimulatedCluster, after packets: Int) {
        cluster.routers[0].flowLimits[cluster.nodes[server].endpoint.address] = packets
    }

    private func isDirect(_ cluster: SimulatedCluster) -> Bool {
        cluster.nodes[shop].gossip?.worksDirectly(cluster.nodes[server].identity.nodeID) == true
    }

    /// A site whose first move has failed.
    private func heldDownSite() throws -> SimulatedCluster {
        var cluster = try sites(seed: testSeed)
        block(&cluster, after: 25)
        cluster.run(for: .seconds(120))
        try #require(cluster.nodes[shop].disk.movedPorts.count == 1)
        try #require(!isDirect(cluster))
        return cluster
    }

    /// After one packet, a flow dies before it is proven.
    @Test(arguments: [1, 8, 25], (0..<10).map { testSeed &+ $0 })
    func `the site keeps its relay, and tries a new flow after 5 and 15 minutes`(packets: Int, seed: UInt64) throws {
        var cluster = try sites(seed: seed)
        block(&cluster, after: packets)
        var moves: [Int] = []
        var deadSeconds = 0
        for second in 0..<1_800 {
            let before = cluster.nodes[shop].disk.movedPorts
            cluster.run(for: .seconds(1))
            if cluster.nodes[shop].disk.movedPorts != before { moves.append(second) }
            if !cluster.deliversAll { deadSeconds += 1 }
        }
        try #require(moves.count == 3, "at \(moves)")
        #expect((300...450).contains(moves[1] - moves[0]))
        #expect((900...1_050).contains(moves[2] - moves[1]))
        // Four flows die, and each loss is noticed within ten seconds.
        #expect(deadSeconds <= 40)
    }

    @Test func `no ping leaves from another port during the hold-down`() throws {
        var cluster = try heldDownSite()
        let before = cluster.nodes[shop].pingsFromOtherPorts
        cluster.run(for: .seconds(180))
        #expect(cluster.nodes[shop].pingsFromOtherPorts == before)
    }

    @Test func `the usual probes find the direct path when the block ends`() throws {
        var cluster = try heldDownSite()
        let before = cluster.nodes[shop].disk.movedPorts
        cluster.routers[0].flowLimits = [:]
        let isBack = cluster.run(for: .seconds(70), grain: .seconds(1), until: isDirect)
        #expect(isBack)
        #expect(cluster.nodes[shop].disk.movedPorts == before)
    }

    @Test func `the loss of the relay ends the hold-down`() throws {
        var cluster = try heldDownSite()
        cluster.kill(relay, power: true)
        let isBack = cluster.run(for: .seconds(25), grain: .milliseconds(200), until: isDirect)
        #expect(isBack)
    }

    /// The neighbour relays between the machine and the server, but only the server can relay to the mobile site.
    @Test(arguments: [false, true], (0..<3).map { testSeed &+ $0 })
    func `a second stale flow moves at once if a peer needs the server as its relay`(
        startsLater: Bool, seed: UInt64
    ) throws {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.244.0.0/16"))
        cluster.network.latency = .milliseconds(5) ... .milliseconds(25)
        cluster.addServer()
        let machine = cluster.addNode()
        let neighbour = cluster.addNode()
        let mobile = cluster.addNode()
        cluster.addSite([machine, neighbour], behind: .filtering)
        cluster.addSite([mobile], behind: .symmetric, firstHost: 20)
        cluster.routers[0].lifetime = .seconds(120)
        for index in cluster.nodes.indices { cluster.start(index, seeds: index == server ? [] : [server]) }
        cluster.run(for: .seconds(60))
        if startsLater { cluster.stop(mobile) }

        let target = cluster.nodes[server].endpoint
        var source = cluster.nodes[machine].endpoint
        cluster.routers[0].addStaleFlow(from: source, to: target, at: cluster.now)
        cluster.run(for: .seconds(40))
        source.port = try #require(cluster.nodes[machine].disk.movedPorts[target])
        cluster.routers[0].addStaleFlow(from: source, to: target, at: cluster.now)
        if startsLater {
            cluster.run(for: .seconds(130))
            try #require(cluster.nodes[machine].disk.movedPorts[target] == source.port)
            cluster.start(mobile, seeds: [server])
        }
        let hasHealed = cluster.run(for: .seconds(25), grain: .milliseconds(200)) { $0.deliversAll }
        #expect(hasHealed)
    }

    @Test func `a server that restarts just after a move is reached directly, and the flow returns in time`() throws {
        var cluster = try sites(seed: testSeed)
        cluster.routers[0].addStaleFlow(
            from: cluster.nodes[shop].endpoint, to: cluster.nodes[server].endpoint, at: cluster.now)
        cluster.run(for: .seconds(40))
        try #require(cluster.nodes[shop].disk.movedPorts.count == 1)
        cluster.kill(server, power: true)
        cluster.run(for: .seconds(20))
        cluster.start(server, seeds: [])
        let isBack = cluster.run(for: .seconds(10), grain: .milliseconds(200), until: isDirect)
        #expect(isBack)
        cluster.run(for: .seconds(200))
        #expect(cluster.nodes[shop].disk.movedPorts == [:])
    }
}
