internal import LeaseLedger

/// Tracks which members can relay for this node, and in which order a pair tries them.
struct Relays: Sendable {
    private let nodeID: NodeID
    /// The peers with a working direct path. Only these are asked to relay.
    private(set) var reached: Set<NodeID> = []

    init(nodeID: NodeID) { self.nodeID = nodeID }

    /// - Returns: whether the peer was not in `reached` yet.
    @discardableResult mutating func add(_ node: NodeID) -> Bool { reached.insert(node).inserted }

    /// - Returns: whether the peer was reached until now.
    mutating func remove(_ node: NodeID) -> Bool { reached.remove(node) != nil }

    /// The members with a public address that relay packets.
    func publicRelays(among peers: PeerPaths.Rows) -> [NodeID] {
        reached.filter { member in
            guard let published = peers[member]?.published else { return false }
            return published.relaysPackets && !published.isBehindNAT
        }
    }

    /// Ranks the possible relays to `node`. A relay that has worked for this pair comes first, then a member with a
    /// public address, then a member that also relays containers' packets. A metered member never relays.
    func ranked(for node: NodeID, known: [NodeID?], except tried: Set<NodeID>, among peers: PeerPaths.Rows) -> [NodeID]
    {
        let ranked = reached.compactMap { member -> (order: (Int, UInt64), member: NodeID)? in
            guard member != node, !tried.contains(member), let published = peers[member]?.published,
                published.contact == nil
            else { return nil }
            let flaws = [!known.contains(member), published.isBehindNAT, !published.relaysPackets]
            return ((flaws.reduce(0) { 2 * $0 + ($1 ? 1 : 0) }, spread(member, for: node)), member)
        }
        return ranked.sorted { $0.order < $1.order }.map(\.member)
    }

    /// The members in an order on which both nodes of the pair agree.
    func sorted(_ members: [NodeID], for node: NodeID) -> [NodeID] {
        members.sorted { spread($0, for: node) < spread($1, for: node) }
    }

    /// Spreads the pairs over the relays. Both nodes of a pair get the same number.
    private func spread(_ relay: NodeID, for node: NodeID) -> UInt64 {
        let bits = nodeID.bits ^ node.bits ^ relay.bits
        var mixed = SplitMix64(seed: UInt64(truncatingIfNeeded: bits) ^ UInt64(truncatingIfNeeded: bits >> 64))
        return mixed.next()
    }
}
