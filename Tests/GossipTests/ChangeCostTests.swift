import Addressing
import LeaseLedger
import Testing

@testable import Gossip
@testable import Paths

/// Every node learns of a peer's change, so whatever one node sends in return, the peer gets from all.
@Suite struct ChangeCostTests {
    private let peers = (1...40).map { (number: UInt64) -> NodeRecord in
        var record = NodeRecord.ofTest(number)
        record.relaysPackets = true
        return record
    }

    /// A node whose peers have answered its pings for a minute.
    private func node() throws -> SingleNode {
        var node = SingleNode(try GossipConfiguration(ofTest: .ofTest(99), hasSeeds: false))
        for peer in peers { node.hear([.live(peer)], by: peer) }
        _ = run(&node, seconds: 60, answering: peers)
        return node
    }

    /// - Returns: the path probes that the node has sent.
    private func run(_ node: inout SingleNode, seconds: Int, answering peers: [NodeRecord]) -> [PathChallenge] {
        var probes: [PathChallenge] = []
        for _ in 0..<seconds * 50 {
            node.run(for: .milliseconds(20))
            let sent = node.sent
            node.sent = []
            for (messages, destination) in sent {
                for case .pathProbe(let probe) in messages { probes.append(probe) }
                guard let peer = peers.first(where: { $0.endpoint == destination }) else { continue }
                for case .ping(let sequence, _, let hash) in messages {
                    node.hear([.acknowledgement(sequence: sequence, tableHash: hash)], by: peer)
                }
            }
        }
        return probes
    }

    @Test(arguments: [true, false])
    func `a peer's new address is proven by a ping, and searched for only if that fails`(answers: Bool) throws {
        var node = try node()
        var moved = peers[0]
        moved.version.sequence += 1
        moved.endpoint = NodeRecord.ofTest(200).endpoint
        node.hear([.live(moved)], by: peers[1])
        let probes = run(&node, seconds: 2, answering: (answers ? [moved] : []) + peers.dropFirst())
        let status = try #require(node.gossip.path(to: moved.nodeID, at: node.now))
        #expect(status.path == .direct(moved.endpoint))
        #expect(status.isProven == answers)
        #expect(probes.isEmpty == answers)
    }

    @Test func `a copy of a node is one reference, and keeps the state of its moment`() throws {
        var node = try node()
        let copy = node.gossip
        let newcomer = NodeRecord.ofTest(200)
        node.hear([.live(newcomer)], by: newcomer)
        #expect(MemoryLayout<Gossip>.size == MemoryLayout<AnyObject>.size)
        #expect(node.gossip.isLive(newcomer.nodeID))
        #expect(copy.members[newcomer.nodeID] == nil)
        #expect(copy.ledger?.table[newcomer.nodeID] == nil)
    }

    @Test(arguments: [Liveness.suspect, .unreachable])
    func `a report that a peer is down, and its return, start no search`(liveness: Liveness) throws {
        var node = try node()
        let (subject, accuser) = (peers[0].nodeID, peers[1])
        let report = LivenessUpdate(nodeID: subject, incarnation: 5, liveness: liveness, accuser: accuser.nodeID)
        node.hear([.liveness(report)], by: accuser)
        #expect(node.gossip.members[subject]?.liveness != .alive)
        var probes = run(&node, seconds: 1, answering: Array(peers.dropFirst()))
        node.hear([.liveness(LivenessUpdate(nodeID: subject, incarnation: 6))], by: accuser)
        #expect(node.gossip.members[subject]?.liveness == .alive)
        probes += run(&node, seconds: 5, answering: peers)
        #expect(probes.isEmpty)
    }

    @Test func `a node with a lasting backlog answers every ping, and few other requests until it has caught up`()
        throws
    {
        var node = try node()
        let (peer, own) = (peers[0], NodeRecord.ofTest(99))
        func answers(toBatchOf count: UInt32) -> [Int] {
            let batch = (0..<count).map { number in
                let probe = PathChallenge(
                    number: UInt64(number), target: own.nodeID, sentTo: own.endpoint, candidates: [])
                return node.datagram(
                    [.pathProbe(probe), .ping(sequence: number, target: own.nodeID, tableHash: 0)], by: peer)
            }
            node.take(.datagrams(batch))
            let sent = node.takeSent(to: peer.endpoint)
            return [
                sent.count { if case .acknowledgement = $0 { true } else { false } },
                sent.count { if case .pathProof = $0 { true } else { false } },
            ]
        }
        #expect(answers(toBatchOf: 64) == [64, 64])
        node.run(for: Backlog.timeout)
        #expect(answers(toBatchOf: 64) == [64, 4])
        #expect(answers(toBatchOf: 10) == [10, 10])
    }

    @Test(arguments: [false, true])
    func `a node that stays behind discards what waits, and then reads again`(isFlooded: Bool) throws {
        var node = try node()
        let (peer, own) = (peers[0], NodeRecord.ofTest(99))
        func answers(toBatchOf count: UInt32) -> Int {
            let pings = (0..<count).map {
                node.datagram([.ping(sequence: $0, target: own.nodeID, tableHash: 0)], by: peer)
            }
            node.take(.datagrams(pings))
            return node.takeSent(to: peer.endpoint).count { if case .acknowledgement = $0 { true } else { false } }
        }
        #expect(answers(toBatchOf: 64) == 64)
        node.run(for: Backlog.discardTimeout)
        for _ in 0..<(isFlooded ? Backlog.maxDiscarded / 64 : 3) { #expect(answers(toBatchOf: 64) == 0) }
        if !isFlooded { #expect(answers(toBatchOf: 10) == 10) }
        #expect(answers(toBatchOf: 64) == 64)
    }

    @Test func `a member that is down and answers late gets few views, and one exchange of tables`() throws {
        var node = try node()
        let (slow, accuser) = (peers[0], peers[1])
        let report = LivenessUpdate(
            nodeID: slow.nodeID, incarnation: 5, liveness: .unreachable, accuser: accuser.nodeID)
        node.run(for: .seconds(1))
        node.hear([.liveness(report)], by: accuser)
        var messages: [GossipMessage] = []
        for _ in 0..<20 {
            node.hear([.acknowledgement(sequence: 1, tableHash: 1)], by: slow)
            node.run(for: .milliseconds(250))
            messages += node.takeSent(to: slow.endpoint)
        }
        #expect((1...3).contains(messages.count { if case .view = $0 { true } else { false } }))
        #expect((1...4).contains(messages.count { if case .buckets = $0 { true } else { false } }))
    }

    @Test(arguments: [10, 40])
    func `after a large mass start, a node waits longer before it suspects a peer`(count: Int) throws {
        var node = SingleNode(try GossipConfiguration(ofTest: .ofTest(99), hasSeeds: false))
        for var peer in peers.prefix(count) {
            peer.claim = nil
            node.hear([.live(peer)], by: peer)
        }
        node.run(for: .seconds(2))
        #expect((node.gossip.aliveCount == count) == (count == 40))
        node.run(for: .seconds(3))
        #expect(node.gossip.aliveCount < count)
    }

    @Test(arguments: [true, false])
    func `a node that keeps stalling waits longer before it suspects a peer`(stalls: Bool) throws {
        var node = try node()
        for _ in 0..<2 {
            if stalls { node.starve(for: .milliseconds(1_300)) }
            node.run(for: .seconds(1))
        }
        #expect((node.gossip.aliveCount == peers.count) == stalls)
    }

    @Test(arguments: [true, false])
    func `a node that is behind signs fewer proofs, and answers every ping`(isBehind: Bool) throws {
        var node = try node()
        let (peer, own) = (peers[0], NodeRecord.ofTest(99))
        if isBehind { node.starve(for: .seconds(2)) }
        for number in UInt32(0)..<500 {
            let probe = PathChallenge(number: UInt64(number), target: own.nodeID, sentTo: own.endpoint, candidates: [])
            node.hear([.pathProbe(probe), .ping(sequence: number, target: own.nodeID, tableHash: 0)], by: peer)
        }
        let answers = node.takeSent(to: peer.endpoint)
        #expect(answers.count { if case .acknowledgement = $0 { true } else { false } } == 500)
        #expect(answers.count { if case .pathProof = $0 { true } else { false } } == (isBehind ? 128 : 500))
    }
}
