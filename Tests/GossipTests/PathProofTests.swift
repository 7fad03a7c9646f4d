import Addressing
import LeaseLedger
import Testing

@testable import Gossip
@testable import Paths

/// What it takes to change a path. Here a signature is a hash of the signed bytes.
@Suite struct PathProofTests {
    private static func sign(_ bytes: [UInt8]) -> [UInt8] {
        var random = SplitMix64(seed: bytes.reduce(0) { Mixing.mix($0 ^ UInt64($1)) })
        return (0..<64).map { _ in UInt8(truncatingIfNeeded: random.next()) }
    }

    private static func record(_ number: UInt64) -> NodeRecord {
        var record = NodeRecord.ofTest(number)
        record.relaysPackets = true
        return record
    }

    private let own = record(9)
    private let peer = record(1)
    private let router = Endpoint(address: .v4(IPv4Address(bits: 0xC633_6401)), port: 40_000)
    private let elsewhere = Endpoint(address: .v4(IPv4Address(bits: 0xC633_6402)), port: 40_000)

    private func node(knowing peers: NodeRecord...) throws -> SingleNode {
        var configuration = try GossipConfiguration(ofTest: own, hasSeeds: false)
        configuration.verify = { signature, bytes, _ in signature == Self.sign(bytes) }
        var node = SingleNode(configuration)
        for peer in peers { node.hear([.live(peer)], by: peer) }
        return node
    }

    private func path(_ node: SingleNode) -> Path? { node.gossip.path(to: peer.nodeID, at: node.now)?.path }

    enum Flaw: CaseIterable { case none, otherSource, otherNumber, otherMember, otherSignature, late }

    @Test(arguments: Flaw.allCases)
    func `only a member that was asked at an endpoint, and signs from there, is reached there`(flaw: Flaw) throws {
        let other = Self.record(2)
        var node = try node(knowing: peer, other)
        for _ in 0..<10 { node.hear([], by: peer, from: router) }
        let asked = node.takeSent(to: router)
        #expect(asked.count == 1, "not for each datagram")
        let offset: UInt64 = flaw == .otherNumber ? 1 : 0
        var answers: [GossipMessage] = []
        for case .pathProbe(let probe) in asked {
            var proof = PathProof(number: probe.number &+ offset, seenAt: own.endpoint, candidates: [])
            let challenger = flaw == .otherSignature ? other : own
            proof.signature = Self.sign(
                proof.signedBytes(prover: peer.nodeID, challenger: challenger.nodeID, sentTo: router))
            answers.append(.pathProof(proof))
        }
        if flaw == .late { node.run(for: .seconds(10)) }
        node.hear(answers, by: flaw == .otherMember ? other : peer, from: flaw == .otherSource ? elsewhere : router)
        #expect(path(node) == .direct(flaw == .none ? router : peer.endpoint))
    }

    @Test func `a working path stays, and its proof ends with the answers`() throws {
        var node = try node(knowing: peer)
        for step in 0..<50 {
            if step > 15 { node.hear([], by: peer, from: router) }
            node.run(for: .milliseconds(100))
            for case .ping(let sequence, _, let hash) in node.takeSent(to: peer.endpoint) {
                node.hear([.acknowledgement(sequence: sequence, tableHash: hash)], by: peer)
            }
        }
        #expect(node.takeSent(to: router) == [] && node.gossip.path(to: peer.nodeID, at: node.now)?.isProven == true)
        node.run(for: .seconds(4))
        #expect(
            path(node) == .direct(peer.endpoint) && node.gossip.path(to: peer.nodeID, at: node.now)?.isProven == false)
    }

    /// The link has a round trip of 700 ms, and a copy of the peer's datagram comes from another router.
    @Test(arguments: [true, false])
    func `another path replaces the one in use within a second, but only if that is silent`(isSilent: Bool) throws {
        var peer = peer
        peer.isBehindNAT = true
        var node = try node(knowing: peer)
        var answers: [(due: Instant, message: GossipMessage, source: Endpoint)] = []
        func run(for span: Duration, answeringAt endpoints: [Endpoint]) {
            let end = node.now + span
            while node.now < end {
                for endpoint in endpoints {
                    for message in node.sent.filter({ $0.destination == endpoint }).flatMap(\.messages) {
                        guard let answer = answer(to: message, of: peer) else { continue }
                        answers.append((node.now + .milliseconds(700), answer, endpoint))
                    }
                }
                node.sent = []
                node.run(for: .milliseconds(10))
                while let next = answers.first, next.due <= node.now {
                    node.hear([answers.removeFirst().message], by: peer, from: next.source)
                }
            }
        }
        node.hear([], by: peer, from: router)
        run(for: .seconds(40), answeringAt: [router])
        try #require(path(node) == .direct(router))
        if isSilent { answers = [] }
        node.hear([], by: peer, from: elsewhere)
        run(for: .seconds(1), answeringAt: isSilent ? [elsewhere] : [router, elsewhere])
        #expect(path(node) == .direct(isSilent ? elsewhere : router))
    }

    private func answer(to message: GossipMessage, of peer: NodeRecord) -> GossipMessage? {
        if case .ping(let sequence, _, let hash) = message {
            return .acknowledgement(sequence: sequence, tableHash: hash)
        }
        guard case .pathProbe(let probe) = message else { return nil }
        var proof = PathProof(number: probe.number, seenAt: own.endpoint, candidates: [])
        proof.signature = Self.sign(
            proof.signedBytes(prover: peer.nodeID, challenger: own.nodeID, sentTo: probe.sentTo))
        return .pathProof(proof)
    }

    @Test func `a member that passes on the probe of a public peer does not get the proof`() throws {
        var node = try node(knowing: peer)
        let probe = PathChallenge(number: 1, target: own.nodeID, sentTo: own.endpoint, candidates: [])
        node.hear([.pathProbe(probe)], by: peer, from: elsewhere)
        let proofs = node.sent.filter { if case .pathProof = $0.messages.first { true } else { false } }
        #expect(proofs.map(\.destination) == [peer.endpoint])
    }

    @Test func `a datagram is forwarded once, between members, and only from its sender's address`() throws {
        let target = Self.record(2)
        var node = try node(knowing: peer, target)
        let forward = GossipMessage.forward(Forwarding(relay: own.nodeID, target: target.nodeID))
        node.hear([forward], by: peer, from: elsewhere)
        node.hear([forward], by: Self.record(3))
        node.hear([.forward(Forwarding(relay: own.nodeID, target: Self.record(4).nodeID))], by: peer)
        node.hear([.forward(Forwarding(relay: peer.nodeID, target: target.nodeID))], by: peer)
        #expect(node.gossip.counters[.datagramsForwarded] == nil)
        let datagram = node.datagram([forward], by: peer)
        node.take(.datagrams([datagram, datagram]))
        #expect(node.takeSent(to: target.endpoint).count { $0 == forward } == 1)
    }

    @Test func `a datagram in this node's name costs it nothing without a fresh signature`() throws {
        var configuration = try GossipConfiguration(ofTest: own, hasSeeds: true)
        configuration.verify = { signature, bytes, _ in signature == Self.sign(bytes) }
        var (twins, random) = (Twins(configuration), SplitMix64(seed: 1))
        guard
            case .answer(.twinChallenge(let number)) = twins.receive(
                [.announcement], isSeed: true, .zero, using: &random
            ).first
        else { throw DecodingFailure.truncated }
        let forged = TwinProof(
            number: number, instance: 77, isJoining: false, uptimeMilliseconds: .max, signature: Self.sign([]))
        #expect(twins.receive([.twinProof(forged)], isSeed: true, .zero, using: &random).isEmpty)
    }
}
