import Addressing
import LeaseLedger
import Testing

@testable import Paths

/// Node 1 asks, and node 2 answers.
@Suite struct ProofExchangeTests {
    enum Flaw: CaseIterable { case none, otherSigner, otherMember, otherSource, changed, late }

    private let peer = NodeID.node(2)
    private var asker = ProofExchange(of: 1)
    private var random = SplitMix64(seed: 1)

    private mutating func probe(on path: Path, among peers: PeerPaths) -> [PathTable.Effect] {
        asker.probe(peer, on: path, among: peers, start, using: &random)
    }

    private func message(_ effects: [PathTable.Effect]) -> PathMessage? {
        if effects.count == 1, case .send(let message, _) = effects[0] { message } else { nil }
    }

    @Test(arguments: Flaw.allCases)
    mutating func `only the peer's signed answer on the probed path proves it, and only once`(flaw: Flaw) throws {
        let peers = try PeerPaths(of: .server(1), .site(2), .site(3))
        guard case .probe(let probe) = message(probe(on: .direct(.router(2)), among: peers)) else {
            throw Unexpected()
        }
        let answer = ProofExchange(of: flaw == .otherSigner ? 3 : 2).answer(
            probe, by: .node(1), from: Destination(.open(1)), isSeed: false,
            among: try PeerPaths(of: .site(2), .server(1)))
        guard case .proof(var proof) = message(answer) else { throw Unexpected() }
        if flaw == .changed { proof.seenAt = .open(9) }
        let sender = flaw == .otherMember ? .node(3) : peer
        let source = Destination(flaw == .otherSource ? .router(3) : .router(2))
        let now = start + .seconds(flaw == .late ? 9 : 1)
        let expected = flaw == .none ? ProofExchange.Answer(path: .direct(.router(2)), sentAt: start) : nil
        #expect(asker.acceptProof(proof, by: sender, from: source, among: peers, now) == expected)
        #expect(asker.acceptProof(proof, by: sender, from: source, among: peers, now) == nil)
    }

    @Test(arguments: [false, true])
    func `a public peer's probe from elsewhere is answered at its own address, unless that is a seed`(
        isSeed: Bool
    ) throws {
        let probe = PathChallenge(number: 1, target: peer, sentTo: .open(2), candidates: [])
        let answer = ProofExchange(of: 2).answer(
            probe, by: .node(1), from: Destination(.open(9)), isSeed: isSeed,
            among: try PeerPaths(of: .server(2), .server(1)))
        guard case .send(_, let target) = answer.first else { throw Unexpected() }
        #expect(target == Destination(.open(isSeed ? 9 : 1)))
    }

    @Test mutating func `a resting path is probed only through relays`() throws {
        var peers = try PeerPaths(of: .site(1), .site(2), .server(3))
        peers.setActivity(.quiet, of: peer)
        peers.beginRest(of: peer)
        #expect(probe(on: .direct(.router(2)), among: peers).count == 0)
        #expect(probe(on: .relayed(by: .node(3)), among: peers).count == 1)
    }

    @Test mutating func `a flood of questions gets a limited number of signatures`() {
        #expect((0..<5_000).count { _ in asker.spendSignature(start) } == Challenges.maxSignatures)
    }

    private struct Unexpected: Error {}
}
