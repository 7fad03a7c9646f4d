import Addressing
import LeaseLedger
import Testing

@testable import Gossip
@testable import Paths
@testable import Simulation

/// Routers that keep stale NAT entries, and healthy sites that look as if theirs did.
@Suite struct StaleFlowTests {
    private let shop = 1

    /// Node 0 is the seed. The shop is behind router 0, and node 2 behind router 1.
    private func sites(
        _ kind: Router.Kind = .filtering, seed: UInt64 = 1, _ prepare: (inout SimulatedCluster) -> Void = { _ in }
    ) throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.244.0.0/16"))
        cluster.network.latency = .milliseconds(5) ... .milliseconds(25)
        cluster.addNode()
        cluster.addSite([cluster.addNode()], behind: kind)
        cluster.addSite([cluster.addNode()], behind: .filtering, firstHost: 11)
        prepare(&cluster)
        for index in cluster.nodes.indices { cluster.start(index, seeds: index == 0 ? [] : [0]) }
        cluster.run(for: .seconds(60))
        return cluster
    }

    private func bootRouter(_ cluster: inout SimulatedCluster, seconds: Int = 20) {
        cluster.restartRouter(0)
        cluster.routers[0].lacksNAT = true
        cluster.run(for: .seconds(seconds))
        cluster.routers[0].lacksNAT = false
    }

    private func heals(_ cluster: inout SimulatedCluster, within seconds: Int) -> Bool {
        cluster.run(for: .seconds(seconds), grain: .milliseconds(200)) { $0.deliversAll }
    }

    private func movedPorts(_ cluster: SimulatedCluster) -> [UInt16] {
        cluster.nodes[shop].gossip?.movedPorts.values.sorted() ?? []
    }

    /// Where the shop sends a peer's packets. Nil if they are relayed.
    private func endpoint(of peer: Int, in cluster: SimulatedCluster) -> Endpoint? {
        cluster.nodes[shop].gossip?.path(to: cluster.nodes[peer].identity.nodeID, at: cluster.now)?.path.endpoint
    }

    /// A site whose flow to the seed has just moved.
    private func movedSite() throws -> SimulatedCluster {
        var cluster = try sites()
        bootRouter(&cluster)
        let hasHealed = heals(&cluster, within: 25)
        try #require(hasHealed)
        try #require(movedPorts(cluster).count == 1)
        return cluster
    }

    @Test(arguments: [Router.Kind.filtering, .symmetric], [20, 95, 400])
    func `a site is back within 25 seconds after its router has booted without NAT`(
        kind: Router.Kind, seconds: Int
    ) throws {
        var cluster = try sites(kind, seed: UInt64(seconds))
        bootRouter(&cluster, seconds: seconds)
        let hasHealed = heals(&cluster, within: 25)
        #expect(hasHealed)
        #expect(movedPorts(cluster).count == 1)
    }

    @Test(arguments: [20, 95, 400]) func `a metered site is back within three minutes`(seconds: Int) throws {
        var cluster = try sites { $0.meter(shop) }
        bootRouter(&cluster, seconds: seconds)
        let hasHealed = heals(&cluster, within: 170)
        #expect(hasHealed)
        #expect(movedPorts(cluster).count == 1)
    }

    @Test func `a site without seeds finds the member behind a cloud's NAT`() throws {
        var cluster = try sites { $0.addSite([0], behind: .oneToOne) }
        cluster.kill(shop, power: false)
        cluster.start(shop, seeds: [])
        cluster.run(for: .seconds(30))
        bootRouter(&cluster)
        let hasHealed = heals(&cluster, within: 25)
        #expect(hasHealed)
        #expect(movedPorts(cluster).count == 1)
    }

    /// The shop reaches node 3 throughout, on a flow that began after its router had booted.
    @Test func `a site that reaches one public peer moves its flow to another`() throws {
        var cluster = try sites { $0.addNode() }
        cluster.routers[0].lifetime = .seconds(120)
        cluster.restartRouter(0)
        cluster.routers[0].addStaleFlow(
            from: cluster.nodes[shop].endpoint, to: cluster.nodes[0].endpoint, at: cluster.now)
        let hasMoved = cluster.run(for: .seconds(60), grain: .seconds(1)) { !movedPorts($0).isEmpty }
        #expect(hasMoved)
        cluster.run(for: .seconds(400))
        #expect(movedPorts(cluster) == [])
        #expect(cluster.pathFaults == [])
    }

    /// Nodes 2 and 3 are behind a router that admits any source. The shop's is symmetric, so only the shop can call.
    private func siteWithTwoMachines() throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: 1, settings: try testSettings("10.244.0.0/16"))
        cluster.addNode()
        cluster.addSite([cluster.addNode()], behind: .symmetric)
        cluster.addSite([cluster.addNode(), cluster.addNode()], behind: .open, firstHost: 20)
        cluster.routers[0].lifetime = .seconds(120)
        for index in cluster.nodes.indices { cluster.start(index, seeds: index == 0 ? [] : [0]) }
        cluster.run(for: .seconds(60))
        try #require(cluster.pathFaults == [])
        return cluster
    }

    /// Nodes 2 and 3 are off until their router has forgotten them. The first to return gets the other one's port.
    private func swapPorts(_ cluster: inout SimulatedCluster, endpoints: [Endpoint]) {
        for index in [2, 3] { cluster.kill(index, power: true) }
        cluster.run(for: .seconds(40))
        for index in endpoints[0] < endpoints[1] ? [3, 2] : [2, 3] {
            cluster.start(index, seeds: [0])
            cluster.run(for: .seconds(1))
        }
    }

    @Test(arguments: [true, false])
    func `two peers that have swapped ports are reached directly again`(hasStaleEntries: Bool) throws {
        var cluster = try siteWithTwoMachines()
        let before = try [2, 3].map { try #require(endpoint(of: $0, in: cluster)) }
        if hasStaleEntries {
            for endpoint in before {
                cluster.routers[0].addStaleFlow(from: cluster.nodes[shop].endpoint, to: endpoint, at: cluster.now)
            }
        }
        swapPorts(&cluster, endpoints: before)
        let hasMoved = cluster.run(for: .seconds(90), grain: .seconds(1)) { !movedPorts($0).isEmpty }
        #expect(hasMoved == hasStaleEntries)
        cluster.run(for: .seconds(60))
        #expect([3, 2].map { endpoint(of: $0, in: cluster) } == before)
        #expect(cluster.deliversAll)

        cluster.run(for: .seconds(400))
        #expect(movedPorts(cluster) == [])
        #expect(cluster.pathFaults == [])
    }

    /// Node 0 is behind a port forward. Its neighbour has called the shop from the same port, and now gets its packets.
    @Test(arguments: [true, false])
    func `two machines at one endpoint do not take the path from each other`(neighbourRelays: Bool) throws {
        var cluster = SimulatedCluster(seed: 1, settings: try testSettings("10.244.0.0/16"))
        let (server, _, neighbour) = (cluster.addNode(), cluster.addNode(), cluster.addNode())
        cluster.addSite([shop], behind: .filtering)
        cluster.addSite([server, neighbour], behind: .oneToOne, firstHost: 20)
        cluster.nodes[neighbour].relaysPackets = neighbourRelays
        for index in cluster.nodes.indices { cluster.start(index, seeds: index == server ? [] : [server]) }
        cluster.run(for: .seconds(60))
        let source = Endpoint(address: cluster.routers[0].address, port: 40_000)
        cluster.routers[1].diverted[source] = cluster.nodes[neighbour].endpoint
        var history = [movedPorts(cluster)]
        for _ in 0..<400 {
            cluster.run(for: .seconds(1))
            if movedPorts(cluster) != history.last { history.append(movedPorts(cluster)) }
        }
        #expect(history == [[]])
        #expect(cluster.deliversAll == neighbourRelays)

        cluster.kill(neighbour, power: true)
        let hasHealed = heals(&cluster, within: 25)
        #expect(hasHealed)
    }

    @Test func `a firewall between a site and one public peer moves nothing, also when it opens`() throws {
        var cluster = try sites { $0.addNode() }
        cluster.network.isConnected = { min($0, $1) != 0 || max($0, $1) != 1 }
        let hasMovedEarly = cluster.run(for: .seconds(200), grain: .seconds(1)) { !movedPorts($0).isEmpty }
        #expect(cluster.deliversAll)
        cluster.network.mend()
        let hasMovedLate = cluster.run(for: .seconds(120), grain: .seconds(1)) { !movedPorts($0).isEmpty }
        #expect(!hasMovedEarly)
        #expect(!hasMovedLate)
        #expect(cluster.pathFaults == [])
    }

    @Test func `the flow returns to the usual port, and hole punching works again`() throws {
        var cluster = try movedSite()
        cluster.run(for: .seconds(300))
        #expect(movedPorts(cluster) == [])
        #expect(cluster.pathFaults == [])
    }

    @Test func `a moved flow can move again`() throws {
        var cluster = try movedSite()
        let first = movedPorts(cluster)
        bootRouter(&cluster)
        let hasHealed = heals(&cluster, within: 25)
        #expect(hasHealed)
        #expect(movedPorts(cluster).count == 1)
        #expect(movedPorts(cluster) != first)
    }

    @Test func `a moved flow survives a restart of feltd`() throws {
        var cluster = try movedSite()
        let before = movedPorts(cluster)
        cluster.kill(shop, power: false)
        cluster.start(shop, seeds: [0])
        cluster.run(for: .seconds(3))
        #expect(cluster.deliversAll)
        #expect(movedPorts(cluster) == before)
    }

    @Test func `a moved flow returns at once on a network that lets only the usual port out`() throws {
        var cluster = try movedSite()
        cluster.restartRouter(0)
        cluster.routers[0].blocksSparePorts = true
        let hasHealed = heals(&cluster, within: 20)
        #expect(hasHealed)
        #expect(movedPorts(cluster) == [])
    }

    @Test(arguments: [false, true], [10, 47, 200, 413])
    func `an ordinary outage moves nothing`(blocksSparePorts: Bool, seconds: Int) throws {
        var cluster = try sites(seed: UInt64(seconds))
        cluster.routers[0].blocksSparePorts = blocksSparePorts
        cluster.routers[0].hasUplink = false
        cluster.run(for: .seconds(seconds))
        cluster.routers[0].hasUplink = true
        let hasHealed = heals(&cluster, within: 10)
        let hasMoved = cluster.run(for: .seconds(60), grain: .seconds(1)) { !movedPorts($0).isEmpty }
        #expect(hasHealed)
        #expect(!hasMoved)
    }

    /// The path to the other public node is idle, so nothing proves it until the check-in.
    @Test func `a metered site whose contact is off moves nothing when its uplink returns`() throws {
        var cluster = try sites {
            $0.addNode()
            $0.meter(shop)
        }
        let contact = cluster.nodes[shop].gossip?.contact
        let index = try #require(cluster.nodes.firstIndex { $0.identity.nodeID == contact })
        cluster.kill(index, power: true)
        cluster.routers[0].hasUplink = false
        cluster.run(for: .seconds(300))
        cluster.routers[0].hasUplink = true
        let hasMoved = cluster.run(for: .seconds(125), grain: .seconds(1)) { !movedPorts($0).isEmpty }
        #expect(!hasMoved)
        #expect(cluster.nodes[shop].gossip?.contact == cluster.nodes[3 - index].identity.nodeID)
    }
}
