internal import LeaseLedger

/// When this node first saw each peer's current claim. A young claim's tenure is not published, so this is more exact.
struct ClaimAges: Sendable {
    private var claims: [NodeID: (epoch: UInt64, since: Instant)] = [:]

    /// - Parameter claim: nil if the node has none, or is gone.
    mutating func note(_ claim: Claim?, of node: NodeID, at now: Instant) {
        if claims[node]?.epoch != claim?.epoch { claims[node] = claim.map { ($0.epoch, now) } }
    }

    func firstSeen(_ claimant: Claimant) -> Instant? {
        claims[claimant.nodeID].flatMap { $0.epoch == claimant.claim.epoch ? $0.since : nil }
    }
}
