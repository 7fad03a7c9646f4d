import Addressing
import LeaseLedger
import Simulation
import Testing

@testable import Gossip
@testable import Paths

/// Outages at sites behind routers. The simulated routers decide whether a packet arrives on the chosen path.
@Suite struct SiteOutageTests {
    private static let pairs: [[Router.Kind]] = [
        [.filtering, .filtering], [.filtering, .symmetric], [.symmetric, .symmetric], [.open, .symmetric],
    ]

    /// Node 0 is the seed. Router N has the nodes after those of the routers before it.
    private func sites(
        _ kinds: [Router.Kind], hosts: Int = 1, seed: UInt64 = 1, _ prepare: (inout SimulatedCluster) -> Void = { _ in }
    ) throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.244.0.0/16"))
        cluster.network.latency = .milliseconds(5) ... .milliseconds(25)
        cluster.addNode()
        for (site, kind) in kinds.enumerated() {
            cluster.addSite((0..<hosts).map { _ in cluster.addNode() }, behind: kind, firstHost: 10 + UInt32(site))
        }
        prepare(&cluster)
        for index in cluster.nodes.indices { cluster.start(index, seeds: index == 0 ? [] : [0]) }
        cluster.run(for: .seconds(15))
        return cluster
    }

    private func expectPackets(
        _ cluster: inout SimulatedCluster, within seconds: Int, at place: SourceLocation = #_sourceLocation
    ) {
        let arrives = cluster.run(for: .seconds(seconds), grain: .milliseconds(100)) { $0.deliversAll }
        #expect(arrives, "seed \(cluster.seed): \(cluster.pathFaults)", sourceLocation: place)
        cluster.run(for: .seconds(90), grain: .seconds(1)) { $0.pathFaults.isEmpty && $0.isConverged }
        #expect(cluster.pathFaults == [] && cluster.isConverged, "seed \(cluster.seed)", sourceLocation: place)
    }

    @Test(arguments: [false, true]) func `any two routers get the best path`(seedIsInCloud: Bool) throws {
        for one in Router.Kind.allCases {
            for other in Router.Kind.allCases {
                let cluster = try sites([one, other]) { if seedIsInCloud { $0.addSite([0], behind: .oneToOne) } }
                #expect(cluster.pathFaults == [] && cluster.isConverged, "\(one) and \(other)")
            }
        }
    }

    @Test(arguments: pairs, [10, 80, 400]) func `packets arrive within five seconds after an uplink returns`(
        kinds: [Router.Kind], outage: Int
    ) throws {
        var cluster = try sites(kinds, hosts: 2, seed: UInt64(outage))
        cluster.routers[1].hasUplink = false
        cluster.run(for: .seconds(outage))
        cluster.routers[1].hasUplink = true
        expectPackets(&cluster, within: 5)
    }

    @Test(arguments: pairs) func `packets arrive within fifteen seconds after a router's new address`(
        kinds: [Router.Kind]
    ) throws {
        var cluster = try sites(kinds, hosts: 2)
        for router in [0, 1, 0] {
            cluster.restartRouter(router, renumbered: true)
            expectPackets(&cluster, within: 15)
        }
    }

    /// The sites declare each other unreachable, and the seed never hears of that.
    @Test(arguments: [10, 200], [2, 5])
    func `a seed behind NAT reunites the sites that have lost each other while it was off`(
        outage: Int, count: Int
    ) throws {
        var cluster = try sites(Array(repeating: .filtering, count: count)) { $0.addSite([0], behind: .oneToOne) }
        cluster.kill(0, power: true)
        cluster.restartRouter(1, renumbered: true)
        cluster.run(for: .seconds(outage))
        cluster.start(0, seeds: [])
        expectPackets(&cluster, within: 30)
    }

    @Test func `a direct pair needs no third member, even after both have lost power`() throws {
        var cluster = try sites([.filtering, .filtering])
        cluster.kill(0, power: true)
        #expect(!cluster.run(for: .seconds(3_600), grain: .seconds(1)) { !$0.deliversAll })
        for index in [1, 2] { cluster.kill(index, power: true) }
        cluster.run(for: .seconds(300))
        for index in [1, 2] { cluster.start(index, seeds: [0]) }
        expectPackets(&cluster, within: 5)
    }

    @Test func `neighbours that lose their first datagrams return to the LAN`() throws {
        var cluster = try sites([.filtering], hosts: 2) { $0.network.isConnected = { $0 == 0 || $1 == 0 } }
        #expect(cluster.deliversAll)
        cluster.run(for: .seconds(300))
        cluster.network.mend()
        expectPackets(&cluster, within: 1)
    }

    @Test func `another member relays when the first one fails, and commands pass`() throws {
        var cluster = try sites([.symmetric, .symmetric, .open])
        let target = cluster.nodes[2].identity.nodeID
        let relay = cluster.nodes[1].gossip?.path(to: target, at: cluster.now)?.path.relay
        cluster.kill(try #require(cluster.nodes.first { $0.identity.nodeID == relay }).index, power: true)
        expectPackets(&cluster, within: 10)
        cluster.give(.request(.command(.release, dryRun: false), to: target, number: 1), to: 1)
        cluster.run(for: .seconds(1))
        #expect(cluster.nodes[2].claim == nil && cluster.nodes[1].replies[1] != nil)
    }

    @Test func `a member that does not relay still introduces the others`() throws {
        let cluster = try sites([.filtering, .filtering, .symmetric]) { $0.refuseRelaying(0) }
        #expect(cluster.isConverged && cluster.delivers(from: 1, to: 2) && !cluster.delivers(from: 1, to: 3))
        #expect(
            cluster.nodes[1].gossip?.path(to: cluster.nodes[3].identity.nodeID, at: cluster.now)?.rank == .gossipOnly)
    }

    @Test(arguments: [false, true]) func `a copy of the seed's disk joins the original, which keeps its subnet`(
        copyStartsFirst: Bool
    ) throws {
        var cluster = try sites([])
        let (subnet, nodeID) = (cluster.nodes[0].claim?.subnet, cluster.nodes[0].identity.nodeID)
        let copy = cluster.clone(0)
        if copyStartsFirst { cluster.kill(0, power: true) }
        cluster.start(copy, seeds: [0])
        cluster.run(for: .seconds(20))
        if copyStartsFirst { cluster.start(0, seeds: []) }
        cluster.run(for: .seconds(20))
        #expect(cluster.isConverged && cluster.overlaps == [] && cluster.nodes[copy].identity.nodeID != nodeID)
        #expect(cluster.nodes[0].claim?.subnet == subnet && cluster.nodes[0].identity.nodeID == nodeID)
    }
}
