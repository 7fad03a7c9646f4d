internal import Addressing
internal import LeaseLedger

/// Asks peers to prove paths, verifies their answers, and signs this node's.
struct ProofExchange: Sendable {
    /// A peer's valid answer to a question that was sent on `path`.
    struct Answer: Equatable {
        let path: Path
        let sentAt: Instant
        /// Whether the question was the offer of a rest, to which the peer has now agreed.
        var agreesToRest = false
    }

    private let identity: LeaseLedger.Identity
    private let verify: SignatureCheck
    private var challenges = Challenges()

    init(identity: LeaseLedger.Identity, verify: @escaping SignatureCheck) {
        self.identity = identity
        self.verify = verify
    }

    mutating func noteDelay(_ delay: Duration, at now: Instant) { challenges.noteDelay(delay, at: now) }

    // MARK: This node's questions

    /// Probes the peer on `path`. Sends nothing if the peer's policy forbids the path, or too many questions are open.
    mutating func probe(
        _ node: NodeID, on path: Path, offersRest: Bool = false, among peers: PeerPaths, _ now: Instant,
        using random: inout SplitMix64
    ) -> [PathTable.Effect] {
        guard let peer = peers[node], peers.mayTry(path, to: peer),
            let destination = peers.destination(of: node, on: path)
        else { return [] }
        let question = Challenges.Question(destination: destination, offersRest: offersRest)
        guard let number = challenges.open(question, to: node, now, using: &random) else { return [] }
        let candidates = path.relay == nil || offersRest ? [] : peers.observedEndpoints
        let probe = PathChallenge(
            number: number, target: node, sentTo: destination.endpoint, candidates: candidates, offersRest: offersRest)
        return [.send(.probe(probe), to: destination)]
    }

    // MARK: The peers' answers

    /// Verifies a proof. Returns nil unless the peer has signed the answer to an open probe, and sent it on the probed
    /// path.
    mutating func acceptProof(
        _ proof: PathProof, by node: NodeID, from source: Destination, among peers: PeerPaths, _ now: Instant
    ) -> Answer? {
        guard let peer = peers[node], let open = challenges.close(proof.number, by: node, now) else { return nil }
        let probed = open.question.destination
        // A machine with several addresses may answer from another one.
        let isPublished = probed.path.endpoint.map(peer.published.endpoints.contains) == true
        let signed = proof.signedBytes(prover: node, challenger: identity.nodeID, sentTo: probed.endpoint)
        guard source.path == probed.path || isPublished && source.forwarding == nil,
            verify(proof.signature, signed, peer.published.publicKey)
        else { return nil }
        return Answer(path: probed.path, sentAt: open.sentAt, agreesToRest: open.question.offersRest)
    }

    // MARK: The peers' questions

    /// Spends one signature of the budget. Call this before `answer`, and before acting on the probe.
    /// - Returns: whether this node may sign one more answer now.
    mutating func spendSignature(_ now: Instant) -> Bool { challenges.spendSignature(now) }

    /// Answers a probe with a signed proof.
    /// - Parameter isSeed: whether the source is a seed, an endpoint that the operator has named.
    func answer(
        _ probe: PathChallenge, by node: NodeID, from source: Destination, isSeed: Bool, among peers: PeerPaths
    ) -> [PathTable.Effect] {
        guard let peer = peers[node] else { return [] }
        let isRelayed = source.forwarding != nil
        // Another member may have forwarded the probe in order to pose as this node. A peer with a public address
        // therefore gets the proof only at that address.
        let isPlausible = isRelayed || isSeed || peer.published.isBehindNAT || peer.isKnown(at: source.endpoint)
        guard let target = isPlausible ? source : peers.destination(of: node) else { return [] }
        var proof = PathProof(
            number: probe.number, seenAt: source.endpoint, candidates: isRelayed ? peers.observedEndpoints : [])
        proof.signature = identity.sign(
            proof.signedBytes(prover: identity.nodeID, challenger: node, sentTo: probe.sentTo))
        return [.send(.proof(proof), to: target)]
    }
}
