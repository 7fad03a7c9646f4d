import Addressing
import LeaseLedger
import Testing

@testable import Paths

/// The rules that connect the parts. GossipTests runs whole clusters.
@Suite struct PathTableTests {
    private let peer = NodeID.node(2)
    private let overlay: IPv4Block
    private var table = PathTable(identity: .node(1), verify: verifySignature, seed: 1)
    private var now = start

    init() throws { overlay = try IPv4Block(parsing: "10.244.0.0/16") }

    private mutating func publish(_ own: NodeRecord) {
        _ = table.handle(.addresses([LocalAddress(own.endpoint.address, prefixLength: 32)]), at: now)
        _ = table.handle(.own(own, overlay: overlay), at: now)
    }

    private mutating func join(as own: NodeRecord, _ others: NodeRecord...) {
        publish(own)
        for record in others {
            _ = table.handle(.record(record), at: now)
            _ = table.handle(.liveness(record.nodeID, isLive: true), at: now)
        }
    }

    /// The failure detector pings a server.
    private mutating func ping(_ number: UInt8, isAnswered: Bool) {
        _ = table.handle(.pinged(.node(number), sequence: 7), at: now)
        guard isAnswered else { return }
        _ = table.handle(.acknowledged(sequence: 7, by: .node(number), from: Destination(.open(number))), at: now)
    }

    /// Lets time pass, in which server 2 answers only the probes that come through a relay.
    private mutating func run(for span: Duration) throws {
        let end = now + span
        let view = try PeerPaths(of: .server(2), .server(1))
        while let due = table.nextDeadline, due <= end {
            now = max(now, due)
            for case .send(.probe(let probe), let destination) in table.handle(.tick, at: now) {
                guard destination.forwarding?.target == peer else { continue }
                let answer = ProofExchange(of: 2).answer(
                    probe, by: .node(1), from: destination, isSeed: false, among: view)
                for case .send(let proof, _) in answer {
                    _ = table.handle(.message(proof, by: peer, from: destination, isSeed: false), at: now)
                }
            }
        }
        now = end
    }

    @Test mutating func `a cluster without NAT or faults needs no timer`() {
        join(as: .server(1), .server(2))
        ping(2, isAnswered: true)
        #expect(table.peers.works(peer))
        #expect(table.nextDeadline == nil)
    }

    @Test mutating func `a relay takes over after a failed check, and its loss is the loss of that path`() throws {
        join(as: .server(1), .server(2), .server(3))
        ping(2, isAnswered: true)
        ping(3, isAnswered: true)
        ping(2, isAnswered: false)
        try run(for: .milliseconds(1_799))
        #expect(table.peers[peer]?.path == .direct(.open(2)))
        try run(for: .milliseconds(1))
        #expect(table.peers[peer]?.path == .relayed(by: .node(3)))
        #expect(table.peers.works(peer))

        #expect(table.remove(.node(3), at: now) == [.changed(peer)])
        #expect(table.peers[peer]?.evidence == .lost)
        try run(for: .seconds(5))
        #expect(table.peers[peer]?.evidence == .failed)
    }

    @Test(arguments: ["hq.example.org", nil])
    mutating func `a previous address is a router's, unless the node's name has led there`(name: String?) {
        var own = NodeRecord.server(1)
        own.publicName = name
        join(as: own, .server(2))
        own.endpoints = [.open(9)]
        publish(own)
        let probe = PathChallenge(number: 1, target: own.nodeID, sentTo: .open(1), candidates: [])
        let effects = table.handle(
            .message(.probe(probe), by: peer, from: Destination(.open(2)), isSeed: false), at: now + .seconds(3_600))
        #expect(effects.contains(.translated(.open(1))) == (name == nil))
    }
}
