import Addressing
import LeaseLedger
import Simulation
import Testing

@testable import Gossip

/// Many machines start at once, or contact one node at once.
@Suite struct MassStartTests {
    @Test(arguments: [1, 2, 3] as [UInt64])
    func `in a mass start nodes know each other before they claim subnets, except for the first few`(seed: UInt64)
        throws
    {
        var cluster = makeCluster(nodes: 32, seed: seed, settings: try testSettings())
        let complete = cluster.run(for: .seconds(10)) { $0.nodes.allSatisfy { $0.gossip?.liveCount == 31 } }
        #expect(complete, "seed \(seed)")
        let early = cluster.nodes.count { $0.gossip?.ledger?.own.claim != nil }
        print("seed \(seed): \(early) had claimed when all knew all, after \(cluster.now)")
        // Two seeds that have met only each other count as synchronised.
        #expect(early <= 3, "seed \(seed)")
    }

    @Test(arguments: [0, 0.1])
    func `a mass start costs each node a few datagrams for each other node, whatever is lost`(loss: Double) throws {
        let seed: UInt64 = 1
        var cluster = makeCluster(nodes: 100, seed: seed, settings: try testSettings())
        cluster.network.loss = loss
        let converged = cluster.run(for: .seconds(20)) { $0.isConverged }
        print("seed \(seed), loss \(loss): \(cluster.datagrams / 100) datagrams a node, converged at \(cluster.now)")
        #expect(converged, "seed \(seed), loss \(loss)")
        #expect(cluster.datagrams / 100 < (loss == 0 ? 450 : 900), "seed \(seed), loss \(loss)")
    }

    /// Long delays stand in for busy processors. The claims are confirmed more than three seconds after the start.
    @Test func `slow machines do not broadcast each other's claims`() throws {
        var cluster = makeCluster(nodes: 64, seed: 1, settings: try testSettings())
        cluster.network.latency = .milliseconds(100) ... .milliseconds(400)
        let converged = cluster.run(for: .seconds(20)) { $0.isConverged }
        #expect(converged)
        #expect(cluster.datagrams / 64 < 700)
    }

    @Test func `a newcomer that never claims a subnet prolongs the mass start by 15 seconds at most`() {
        var massStart = MassStart()
        for comer in 1...8 as ClosedRange<UInt64> {
            var record = NodeRecord.ofTest(comer)
            record.claim = nil
            massStart.arrived(record, from: record.nodeID, .zero)
        }
        #expect(massStart.announcesToAll(.zero + .seconds(14), members: 8))
        #expect(!massStart.announcesToAll(.zero + .seconds(15), members: 8))
    }

    @Test
    func `newcomers of a mass start are introduced once, and only to nodes that read the table here`()
        throws
    {
        var hub = try Hub()
        hub.hearReader(1)
        for comer in 2...5 as ClosedRange<UInt64> { hub.hearHello(comer) }
        #expect(hub.told(to: 1) == [], "not at once: more may come")
        hub.run(for: .milliseconds(25))
        #expect(hub.told(to: 1).isSuperset(of: [2, 3, 4, 5]))
        // The first few newcomers were sent to random members as usual. The fifth makes it a mass start.
        #expect(!hub.told(to: 2).contains(5), "it has not read here")
        hub.hearHello(6)
        hub.run(for: .milliseconds(25))
        #expect(hub.lastTold(to: 1) == [6])
    }

    @Test func `a node that read the table here gets introductions for three seconds`() throws {
        var hub = try Hub()
        hub.hearReader(1)
        hub.run(for: .milliseconds(3_100))
        for comer in 2...8 as ClosedRange<UInt64> { hub.hearHello(comer) }
        hub.run(for: .milliseconds(25))
        #expect(hub.told(to: 1).isDisjoint(with: 2...8))
    }

    @Test func `a node that has long been running introduces newcomers to its readers, and also broadcasts them`()
        throws
    {
        var hub = try Hub()
        hub.run(for: .seconds(10))
        hub.hearReader(1)
        hub.run(for: .milliseconds(500))
        for comer in 2...8 as ClosedRange<UInt64> { hub.hearHello(comer) }
        hub.run(for: .milliseconds(25))
        #expect(hub.told(to: 1).isSuperset(of: 3...8))
        hub.run(for: .milliseconds(500))
        let hearers = (2...8).count { !hub.told(to: UInt64($0)).isEmpty }
        #expect(hearers >= 4, "\(hearers)")
    }

    @Test func `a node that has just started sends newcomers only to nodes that read the table here`() throws {
        var hub = try Hub()
        for comer in 1...40 as ClosedRange<UInt64> { hub.hearHello(comer) }
        hub.run(for: .milliseconds(500))
        // The first few newcomers came before it was a mass start.
        for late in 10...40 {
            let hearers = (1...40).count { hub.told(to: UInt64($0)).contains(UInt64(late)) }
            #expect(hearers == 0, "node \(late)")
        }
    }

    @Test func `many readers that come and go leave room for new ones`() {
        var massStart = MassStart()
        var now = Instant.zero
        for reader in 0..<1_000 {
            now = now + .milliseconds(20)
            massStart.addReader(NodeRecord.ofTest(UInt64(reader)).nodeID, now)
        }
        let comers = (2_000..<2_010).map { NodeRecord.ofTest($0) }
        for comer in comers { massStart.arrived(comer, from: comer.nodeID, now) }
        let telling = massStart.nextIntroduction(now + .milliseconds(20))
        #expect(telling?.readers.contains(NodeRecord.ofTest(999).nodeID) == true)
        #expect(telling?.readers.contains(NodeRecord.ofTest(1).nodeID) == false)
        #expect(telling?.newcomers == comers.map(\.nodeID))
    }

    @Test
    func `newcomers learned from a node are not sent back to it, and a thousand are introduced in parts`() {
        var massStart = MassStart()
        let source = NodeRecord.ofTest(0).nodeID
        massStart.startedReading(from: source)
        for number in 1...1_000 {
            let comer = NodeRecord.ofTest(UInt64(number))
            massStart.arrived(comer, from: number > 500 ? source : comer.nodeID, .zero)
        }
        var told: [NodeID] = []
        var toldAtSource: [NodeID] = []
        var tellings = 0
        while let due = massStart.nextDeadline, let telling = massStart.nextIntroduction(due) {
            #expect(telling.newcomers.count <= 128)
            told += telling.newcomers
            toldAtSource += telling.forSource
            tellings += 1
        }
        #expect(Set(told).count == 1_000 && told.count == 1_000)
        #expect(toldAtSource == Array(told.prefix(500)))
        #expect(tellings == 8)
    }
}

/// A node that is the seed of all others, and messages of made-up peers.
private struct Hub {
    private var node: SingleNode
    private let offer: SettingsOffer

    init() throws {
        let configuration = try GossipConfiguration(ofTest: .ofTest(0), hasSeeds: false)
        offer = configuration.offer
        node = SingleNode(configuration)
    }

    mutating func run(for span: Duration) { node.run(for: span) }

    /// The numbers of the nodes whose records the peer was sent, by datagram.
    private func records(to peer: UInt64) -> [Set<UInt64>] {
        node.sent.filter { $0.destination == NodeRecord.ofTest(peer).endpoint }.map { datagram in
            Set(
                datagram.messages.compactMap {
                    if case .record(let record, _, _, _) = $0 { record.record.fingerprint } else { nil }
                })
        }
    }

    func told(to peer: UInt64) -> Set<UInt64> { Set(records(to: peer).joined()).subtracting([0, peer]) }

    func lastTold(to peer: UInt64) -> Set<UInt64>? { records(to: peer).last { !$0.subtracting([0]).isEmpty } }

    mutating func hearHello(_ peer: UInt64) {
        let record = NodeRecord.ofTest(peer)
        node.hear([.joinRequest(offer, tableHash: 0), .live(record)], by: record)
    }

    /// A peer sends a join request and reads the table.
    mutating func hearReader(_ peer: UInt64) {
        hearHello(peer)
        let record = NodeRecord.ofTest(peer)
        node.hear([.buckets(Array(repeating: 0, count: TableHash.bucketCount))], by: record)
        // The answer to this contains no introduction.
        _ = node.takeSent(to: record.endpoint)
    }
}
