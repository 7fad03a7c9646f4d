import Addressing
import LeaseLedger
import Simulation
import Testing

@testable import Gossip

/// Who decides that a cluster is encrypted, and that nothing changes the decision later.
@Suite struct EncryptedClusterTests {
    private static let seeds: ClosedRange<UInt64> = 1...20

    /// - Parameter lacking: the machines without WireGuard.
    private func cluster(of count: Int, lacking: Set<Int> = [], seed: UInt64 = 1) throws -> SimulatedCluster {
        var cluster = SimulatedCluster(seed: seed, settings: try testSettings())
        for index in 0..<count {
            cluster.addNode()
            if !lacking.contains(index) { cluster.addWireGuard(to: index) }
        }
        return cluster
    }

    @Test func `the first machine creates an encrypted cluster, and each newcomer requires encryption`() throws {
        var cluster = try cluster(of: 3)
        for index in 0..<3 {
            cluster.start(index, seeds: index == 0 ? [] : [index - 1])
            cluster.run(for: .seconds(10))
        }
        #expect(cluster.storedSettings == Array(repeating: try testSettings().encrypted, count: 3))
        #expect(cluster.peerCounts == [2, 2, 2])
    }

    @Test(arguments: [true, false])
    func `newcomers with WireGuard do not convert a VXLAN cluster`(isNamed: Bool) throws {
        var cluster = try cluster(of: 3, lacking: isNamed ? [] : [0])
        cluster.start(0, seeds: [], settings: isNamed ? try testSettings() : nil)
        cluster.start(1, seeds: [0, 2])
        cluster.run(for: .seconds(10))
        cluster.start(2, seeds: [1])
        cluster.run(for: .seconds(10))
        #expect(cluster.storedSettings == Array(repeating: try testSettings(), count: 3))
    }

    @Test(arguments: seeds, [true, false])
    func `machines that start together encrypt unless one names a backend`(seed: UInt64, isNamed: Bool) throws {
        var cluster = try cluster(of: 2, seed: seed)
        cluster.start(0, seeds: [1], settings: isNamed ? try testSettings() : nil)
        cluster.start(1, seeds: [0])
        cluster.run(for: .seconds(20))
        let expected = isNamed ? try testSettings() : try testSettings().encrypted
        #expect(cluster.storedSettings == [expected, expected])
        #expect(cluster.peerCounts == [1, 1])
    }

    @Test func `a newcomer without WireGuard is refused, and leaves no record`() throws {
        var cluster = try cluster(of: 2, lacking: [1])
        cluster.start(0, seeds: [])
        cluster.start(1, seeds: [0])
        cluster.run(for: .seconds(20))
        #expect(cluster.nodes[1].contradictions == ["no WireGuard"])
        #expect(cluster.storedSettings == [try testSettings().encrypted, nil])
        #expect(cluster.peerCounts[0] == 0)
    }

    @Test(arguments: seeds, [true, false])
    func `a machine that started alone adopts VXLAN, even if datagrams are lost`(seed: UInt64, isCaller: Bool) throws {
        var cluster = try cluster(of: 3, seed: seed)
        cluster.start(2, seeds: isCaller ? [0] : [])
        cluster.run(for: .seconds(10))
        #expect(cluster.storedSettings[2]?.encryption == .required)

        cluster.network.loss = 0.3
        cluster.start(0, seeds: [], settings: try testSettings())
        if !isCaller {
            cluster.kill(0)
            cluster.start(0, seeds: [2])
        }
        cluster.start(1, seeds: [0])
        cluster.run(for: .seconds(60))
        cluster.network.loss = 0
        cluster.run(for: .seconds(60))
        #expect(cluster.storedSettings == Array(repeating: try testSettings(), count: 3))
        #expect(cluster.peerCounts == [2, 2, 2])
        #expect(!cluster.hasRecordThatRequiresEncryption)
    }

    @Test func `a VXLAN machine that has never had a peer adopts encryption`() throws {
        var cluster = try cluster(of: 3, lacking: [2])
        cluster.start(2, seeds: [])
        cluster.start(0, seeds: [])
        cluster.start(1, seeds: [0])
        cluster.run(for: .seconds(10))
        cluster.kill(2)
        cluster.addWireGuard(to: 2)
        cluster.start(2, seeds: [0])
        cluster.run(for: .seconds(20))
        #expect(cluster.storedSettings == Array(repeating: try testSettings().encrypted, count: 3))
    }

    @Test(arguments: seeds)
    func `two newcomers that hear each other first still join the VXLAN cluster of a slower seed`(seed: UInt64) throws {
        var cluster = try cluster(of: 4, seed: seed)
        cluster.start(0, seeds: [], settings: try testSettings())
        cluster.start(1, seeds: [0])
        cluster.run(for: .seconds(10))
        cluster.network.isConnected = { ($0 < 2) == ($1 < 2) }
        for index in [2, 3] { cluster.start(index, seeds: [0, 1, 2, 3]) }
        cluster.run(for: .milliseconds(200))
        cluster.network.mend()
        cluster.run(for: .seconds(20))
        #expect(cluster.peerCounts == [3, 3, 3, 3])
        #expect(cluster.storedSettings == Array(repeating: try testSettings(), count: 4))
    }

    @Test func `machines that have had a peer keep their mode when two clusters meet`() throws {
        var cluster = try cluster(of: 4)
        cluster.start(0, seeds: [])
        cluster.start(2, seeds: [], settings: try testSettings())
        cluster.start(1, seeds: [0])
        cluster.start(3, seeds: [2])
        cluster.run(for: .seconds(10))
        let before = cluster.storedSettings
        cluster.kill(3)
        cluster.start(3, seeds: [0, 1])
        cluster.run(for: .seconds(60))
        #expect(cluster.peerCounts == [3, 3, 3, 3])
        #expect(before.map { $0?.encryption } == [.required, .required, .optional, .optional])
        #expect(cluster.storedSettings == before)
    }

    @Test func `a lone machine's join requests carry no mark, and its welcomes not its own decision`() throws {
        var configuration = try GossipConfiguration(ofTest: .ofTest(0), hasSeeds: true)
        configuration.offer.settings = try testSettings().encrypted
        let peer = NodeRecord.ofTest(1)
        var node = SingleNode(configuration, seeds: [peer.endpoint])
        node.run(for: .seconds(1))
        let proposal = SettingsOffer(settings: try testSettings(), agreed: false, named: 1)
        node.hear([.joinRequest(proposal, tableHash: 0)], by: peer)
        var requests: Set<SettingsOffer> = []
        var welcomes: [NetworkSettings.Encryption] = []
        for message in node.sent.flatMap(\.messages) {
            if case .joinRequest(let offer, _) = message { requests.insert(offer) }
            if case .welcome(let offer, _) = message { welcomes.append(offer.settings.encryption) }
        }
        #expect(requests == [proposal])
        #expect(welcomes == [.marked])
    }

    @Test func `the mark survives the store, and means nothing without auto's`() throws {
        let encrypted = try testSettings().encrypted
        #expect(try NetworkSettings(encoded: encrypted.encoded) == encrypted)
        #expect(try NetworkSettings(encoded: testSettings().encoded + [6, 0, 0, 8, 0, 1, 0]).encryption == .marked)
        #expect(try NetworkSettings(encoded: testSettings().encoded + [8, 0, 1, 1]) == testSettings())
    }
}

extension SimulatedCluster {
    fileprivate var storedSettings: [NetworkSettings?] { nodes.map(\.disk.settings) }
    fileprivate var peerCounts: [Int] { nodes.map { $0.process?.gossip.members.all.count ?? 0 } }

    fileprivate var hasRecordThatRequiresEncryption: Bool {
        let records = nodes.flatMap { $0.process?.gossip.ledger?.table.all.map(\.record) ?? [] }
        return records.contains { $0.tunnels.contains(.automatic(requiresEncryption: true)) }
    }
}
