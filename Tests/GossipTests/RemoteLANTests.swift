import Addressing
import LeaseLedger
import TestSeed
import Testing

@testable import Gossip
@testable import Paths
@testable import Simulation

/// A public server sends nothing to the private addresses of remote sites, but finds those to which it has a route.
@Suite struct RemoteLANTests {
    private let server = 0

    private func emptyCluster(seed: UInt64) throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings("10.244.0.0/16"))
        cluster.network.latency = .milliseconds(5) ... .milliseconds(25)
        return cluster
    }

    @Test(arguments: [false, true], [1, testSeed])
    func `a server with ten sites sends nothing to their LANs after its restart, or while they are off`(
        hasPrivateNetwork: Bool, seed: UInt64
    ) throws {
        var cluster = try emptyCluster(seed: seed)
        let second = LocalAddress(try AnyIPAddress(parsing: "10.0.0.2"), prefixLength: 16)
        cluster.addServer(privateAddress: hasPrivateNetwork ? second : nil)
        cluster.start(server, seeds: [])
        for site in 1...10 {
            cluster.addSite([cluster.addNode()], behind: site < 8 ? .filtering : .symmetric, firstHost: UInt32(site))
            cluster.start(site, seeds: [server])
            cluster.run(for: .seconds(1))
        }
        cluster.run(for: .seconds(10))
        let whileJoining = cluster.nodes[server].packetsSentToLANs
        cluster.run(for: .seconds(300))
        let whileIdle = cluster.nodes[server].packetsSentToLANs - whileJoining

        for keepsPaths in [true, false] {
            cluster.stop(server)
            if !keepsPaths { cluster.nodes[server].disk.paths = [:] }
            cluster.start(server, seeds: [])
            let hasHealed = cluster.run(for: .seconds(20), grain: .milliseconds(200)) { $0.deliversAll }
            #expect(hasHealed)
            cluster.run(for: .seconds(120))
        }
        let afterRestarts = cluster.nodes[server].packetsSentToLANs - whileJoining - whileIdle

        for site in 1...10 { cluster.kill(site, power: true) }
        cluster.run(for: .seconds(600))
        let whileOff = cluster.nodes[server].packetsSentToLANs - whileJoining - whileIdle - afterRestarts
        print(
            "packets to LANs, seed \(seed): \(whileJoining) while the sites join, \(whileIdle) while they idle,",
            "\(afterRestarts) after two restarts, \(whileOff) while they are off")
        #expect(whileJoining <= 90)
        #expect(whileIdle == 0)
        #expect(afterRestarts == 0)
        #expect(whileOff == 0)
    }

    /// How the server reaches a LAN whose machines are behind NAT for all others.
    enum Route: CaseIterable {
        case campus, cloudNetwork, routersVPN, ownLAN

        var serverAddress: LocalAddress? {
            get throws {
                switch self {
                case .campus: nil
                case .cloudNetwork: LocalAddress(try AnyIPAddress(parsing: "172.31.0.2"), prefixLength: 32)
                case .routersVPN: LocalAddress(try AnyIPAddress(parsing: "192.168.7.1"), prefixLength: 24)
                case .ownLAN: LocalAddress(try AnyIPAddress(parsing: "172.31.1.1"), prefixLength: 24)
                }
            }
        }
    }

    /// Both join a distant server, which is off during the restarts.
    @Test(arguments: Route.allCases, [1, testSeed])
    func `a server finds the private path to a routed machine, also after both have restarted`(
        route: Route, seed: UInt64
    ) throws {
        var cluster = try emptyCluster(seed: seed)
        cluster.addServer(privateAddress: try route.serverAddress)
        let distant = cluster.addServer()
        let machine = cluster.addNode()
        cluster.addSite([machine], behind: .filtering)
        cluster.routers[0].routedNodes = [server]
        func usesPrivatePath(_ cluster: SimulatedCluster) -> Bool {
            let status = cluster.nodes[server].gossip?.path(to: cluster.nodes[machine].identity.nodeID, at: cluster.now)
            return status?.isProven == true && status?.path == .direct(cluster.nodes[machine].endpoint)
                && cluster.deliversAll
        }
        cluster.start(distant, seeds: [])
        cluster.start(machine, seeds: [distant])
        cluster.run(for: .seconds(30))
        try #require(cluster.nodes[machine].gossip?.ledger?.own.isBehindNAT == true)
        cluster.start(server, seeds: [distant])
        let isFound = cluster.run(for: .seconds(5), grain: .milliseconds(100), until: usesPrivatePath)
        #expect(isFound)

        cluster.kill(distant, power: true)
        for restarted in [[server, machine], [machine, server], [server], [machine]] {
            cluster.run(for: .seconds(30))
            for index in restarted { cluster.kill(index, power: true) }
            for index in restarted {
                cluster.run(for: .seconds(60))
                cluster.start(index, seeds: [distant])
            }
            let isFoundAgain = cluster.run(for: .seconds(10), grain: .milliseconds(100), until: usesPrivatePath)
            #expect(isFoundAgain, "after the restart of \(restarted)")
        }
    }

    @Test func `a server that boots with a new address calls a routed machine that it has reached before`() throws {
        var cluster = try emptyCluster(seed: testSeed)
        cluster.addServer()
        let distant = cluster.addServer()
        let machine = cluster.addNode()
        cluster.addSite([machine], behind: .filtering)
        cluster.routers[0].routedNodes = [server]
        for index in [distant, machine, server] {
            cluster.start(index, seeds: index == distant ? [] : [distant])
            cluster.run(for: .seconds(30))
        }
        for index in [distant, server] { cluster.kill(index, power: true) }
        cluster.run(for: .seconds(60))
        cluster.move(server, to: Endpoint(address: try AnyIPAddress(parsing: "198.18.9.9"), port: 8473))
        cluster.start(server, seeds: [distant])
        let isFound = cluster.run(for: .seconds(10), grain: .milliseconds(100)) { $0.deliversAll }
        #expect(isFound)
    }

    @Test func `a private endpoint is tried once a search has ended on a relay, and only while that works`() throws {
        var record = NodeRecord.ofTest(1)
        record.endpoint.address = try AnyIPAddress(parsing: "10.1.0.10")
        record.isBehindNAT = true
        var surroundings = Surroundings()
        surroundings.addresses = [LocalAddress(try AnyIPAddress(parsing: "203.0.113.9"), prefixLength: 24)]
        var peer = PathTableRow(record)
        peer.path = .relayed(by: NodeID(bits: 2))
        peer.evidence = .proven(at: .zero)
        var findings = PathTableRow.Findings()
        #expect(peer.candidates(findings, in: surroundings) == [])
        findings.isOnlyRelayed = true
        #expect(peer.candidates(findings, in: surroundings) == [record.endpoint])
        peer.evidence = .lost
        #expect(peer.candidates(findings, in: surroundings) == [])
    }

    enum Difference: CaseIterable {
        case none, proven, seed, source, onLink, meshVPN, sameRange, privateUplink, serverBehindNAT
        case peerWithoutNAT
    }

    @Test(arguments: Difference.allCases)
    func `a private endpoint is skipped only while nothing suggests a route to it`(difference: Difference) throws {
        var record = NodeRecord.ofTest(1)
        record.endpoint.address = try AnyIPAddress(parsing: "100.64.1.1")
        record.isBehindNAT = difference != .peerWithoutNAT
        let endpoint = record.endpoint
        let peer = PathTableRow(record, stored: difference == .proven ? endpoint : nil)
        var findings = PathTableRow.Findings()
        if difference == .source { findings.source = .direct(endpoint) }

        var surroundings = Surroundings()
        let uplink = try AnyIPAddress(parsing: difference == .privateUplink ? "10.0.0.9" : "203.0.113.9")
        surroundings.addresses = [LocalAddress(uplink, prefixLength: 24)]
        surroundings.isBehindNAT = difference == .serverBehindNAT
        let second = endpoint.address.advanced(by: 1)
        if difference == .onLink { surroundings.addresses.append(LocalAddress(second, prefixLength: 24)) }
        if difference == .meshVPN {
            surroundings.addresses.append(LocalAddress(second, prefixLength: 32, isTunnel: true))
        }
        let published = try AnyIPAddress(parsing: difference == .sameRange ? "100.64.200.2" : "100.65.1.2")
        surroundings.endpoints = [uplink, published].map { Endpoint(address: $0, port: endpoint.port) }
        if difference == .seed { surroundings.seeds = [endpoint] }
        #expect(peer.candidates(findings, in: surroundings) == (difference == .none ? [] : [endpoint]))
    }
}
