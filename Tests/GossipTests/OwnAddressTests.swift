import Addressing
import LeaseLedger
import Testing

@testable import Gossip
@testable import Paths

/// A node whose public address has changed is probed at the previous one.
@Suite struct OwnAddressTests {
    @Test(arguments: ["hq.example.org", nil])
    func `a previous address is a router's, unless the node's name has led there`(name: String?) throws {
        var own = NodeRecord.ofTest(0)
        own.publicName = name
        let (peer, previous) = (NodeRecord.ofTest(1), own.endpoint)
        let overlay = try IPv4Block(parsing: "10.244.0.0/16")
        var paths = PathTable(
            identity: try GossipConfiguration(ofTest: own, hasSeeds: false).identity, verify: { _, _, _ in true },
            seed: 1)
        _ = paths.handle(.own(own, overlay: overlay), at: .zero)
        _ = paths.handle(.record(peer), at: .zero)
        own.endpoints = [NodeRecord.ofTest(2).endpoint]
        _ = paths.handle(.own(own, overlay: overlay), at: .zero)
        let probe = PathChallenge(number: 1, target: own.nodeID, sentTo: previous, candidates: [])
        let effects = paths.handle(
            .message(.probe(probe), by: peer.nodeID, from: Destination(peer.endpoint), isSeed: false),
            at: .zero + .seconds(3_600))
        #expect(effects.contains(.translated(previous)) == (name == nil))
    }
}
