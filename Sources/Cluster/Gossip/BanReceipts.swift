internal import LeaseLedger

/// Finds out which members hold a ban. A member that lacks it would pass a new key on to the banned node.
///
/// A member is sent the ban and a request for it, so its answer is the receipt. Only the latest ban is tracked.
struct BanReceipts: Sendable {
    private var ban: Revocation?
    private var holders: Set<NodeID> = []

    /// How many members are asked at once. A larger burst would overrun the network's buffers.
    private static let batch = 128

    func holders(ofBanOf node: NodeID) -> Set<NodeID> { ban == Revocation(banning: node) ? holders : [] }

    /// Starts to track the ban, and returns the members to ask next.
    mutating func ask(for ban: Revocation, among live: [NodeID], using random: inout SplitMix64) -> [NodeID] {
        if ban != self.ban { holders = [] }
        self.ban = ban
        return Array(live.filter { !holders.contains($0) }.shuffled(using: &random).prefix(Self.batch))
    }

    mutating func note(_ revocation: Revocation, from member: NodeID) {
        if revocation == ban { holders.insert(member) }
    }
}
