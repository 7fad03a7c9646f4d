import Addressing
import LeaseLedger
import Testing

@testable import Gossip

/// A node in a cluster of two. Its seed is an address that the peer's record does not contain, because the peer has
/// several addresses, or a name resolves to it.
@Suite struct SeedTests {
    private static let seed = Endpoint(address: .v4(IPv4Address(bits: 0xC0A8_0900)), port: 8473)

    @Test(arguments: [true, false])
    func `a seed that belongs to a live member gets a join request once a minute`(answersFromSeed: Bool) throws {
        var node = try Node(answersFrom: answersFromSeed ? Self.seed : Node.peer.endpoint)
        node.run(for: .seconds(600))
        #expect(node.isPeerLive)
        #expect((9...12).contains(node.greetings), "\(node.greetings) greetings")
    }

    @Test func `a seed that does not answer gets a join request every few seconds, and later every minute`() throws {
        var node = try Node(answersFrom: nil)
        node.run(for: .seconds(180))
        #expect(node.greetings > 25, "\(node.greetings) greetings")
        let before = node.greetings
        node.run(for: .seconds(1_200))
        #expect(node.isPeerLive)
        #expect((14...30).contains(node.greetings - before), "\(node.greetings - before) greetings")
    }

    @Test func `once the member that answered is dead, its seed address gets a join request every few seconds`() throws
    {
        var node = try Node(answersFrom: Self.seed)
        node.run(for: .seconds(120))
        node.isPeerUp = false
        let before = node.greetings
        node.run(for: .seconds(60))
        #expect(!node.isPeerLive)
        #expect(node.greetings > before + 5, "\(node.greetings - before) greetings")
    }

    /// The node, and its peer, which answers as configured.
    private struct Node {
        static let peer = NodeRecord.ofTest(1)

        private var node: SingleNode
        private let answersFrom: Endpoint?
        var isPeerUp = true
        /// How often the node sent its seed a join request.
        private(set) var greetings = 0

        init(answersFrom: Endpoint?) throws {
            self.answersFrom = answersFrom
            let configuration = try GossipConfiguration(ofTest: .ofTest(0), hasSeeds: true)
            node = SingleNode(configuration, restored: [Self.peer], seeds: [SeedTests.seed])
            node.hear([.joinRequest(configuration.offer, tableHash: 0)], by: Self.peer)
            // The peer has the same table.
            let hash = node.gossip.ledger?.table.hash.whole ?? 0
            node.hear([.acknowledgement(sequence: 0, tableHash: hash)], by: Self.peer)
            node.sent = []
        }

        var isPeerLive: Bool { node.gossip.members[Self.peer.nodeID]?.liveness.isLive == true }

        mutating func run(for span: Duration) {
            let end = node.now + span
            while node.now < end {
                node.run(for: .milliseconds(20))
                for case .joinRequest(let offer, let tableHash) in node.takeSent(to: SeedTests.seed) {
                    greetings += 1
                    guard isPeerUp, let answersFrom else { continue }
                    node.hear([.welcome(offer, tableHash: tableHash)], by: Self.peer, from: answersFrom)
                }
                for case .ping(let sequence, _, let tableHash) in node.takeSent(to: Self.peer.endpoint) where isPeerUp {
                    node.hear([.acknowledgement(sequence: sequence, tableHash: tableHash)], by: Self.peer)
                }
            }
        }
    }
}
