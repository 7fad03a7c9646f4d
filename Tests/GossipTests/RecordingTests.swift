import Addressing
import LeaseLedger
import Testing

@testable import Gossip

/// A node that has just started knows its peers from its store, but has no replay window yet. An attacker replays what
/// one of the peers sent before it died.
@Suite struct RecordingTests {
    private func restarted() throws -> SingleNode {
        SingleNode(try GossipConfiguration(ofTest: .ofTest(0), hasSeeds: false), restored: [peer])
    }

    @Test func `replayed datagrams make a dead peer look alive for the time of one probe, however long they continue`()
        throws
    {
        var node = try restarted()
        node.play(60)
        #expect(node.thought == [.alive, .suspect, .unreachable])
        #expect(node.gossip.members[peer.nodeID]?.liveness == .unreachable)
    }

    @Test func `a peer that has answered once counts as live while it sends, even if its answers are lost`() throws {
        var node = try restarted()
        node.play(3, answering: true)
        node.play(60)
        #expect(!node.thought.contains(.unreachable) && node.thought.first == .alive)
        node.run(for: .seconds(30))
        #expect(node.thought.last == .unreachable)
    }

    @Test func `datagrams that were meant for others do not revive a peer that was declared unreachable`() throws {
        var node = try restarted()
        node.play(3, answering: true)
        node.run(for: .seconds(30))
        node.play(10)
        #expect(node.thought == [.alive, .suspect, .unreachable])
    }
}

private let peer = NodeRecord.ofTest(1)

extension SingleNode {
    /// The liveness that the node gave the peer, in order.
    fileprivate var thought: [Liveness] {
        events.compactMap { if case .liveness(peer.nodeID, let liveness) = $0 { liveness } else { nil } }
    }

    /// Replays a ping that was meant for another node, ten times a second.
    fileprivate mutating func play(_ seconds: Int, answering: Bool = false) {
        for index in 0..<seconds * 10 {
            hear([.ping(sequence: UInt32(index), target: NodeID(bits: 99), tableHash: 1)], by: peer)
            for case .ping(let sequence, _, _) in answering ? takeSent(to: peer.endpoint) : [] {
                hear([.acknowledgement(sequence: sequence, tableHash: 1)], by: peer)
            }
            run(for: .milliseconds(100))
        }
    }
}
