internal import Addressing
internal import LeaseLedger

/// The paths that no container uses, and which of them *rest*: they lead through a relay, so that the two routers need
/// no mapping for the pair.
///
/// Each node offers that with a probe through the relay. The peer answers only if it agrees, and makes the same offer.
struct QuietPaths: Sendable {
    private struct Peer {
        var isResting = false
        var offers = 0
        var offeredAt: Instant?
    }

    private var peers: [NodeID: Peer] = [:]

    /// Up to so many machines behind NAT, a mapping to each costs little. It keeps their paths direct, also while feltd
    /// is stopped.
    static let maxMappings = 12
    /// So that one relay's failure stops no new call.
    static let minRelays = 2
    private static let offerPauses = Backoff(first: .seconds(10), limit: .seconds(3_600))
    private static let offersAtOnce = 16
    /// An offer that arrives within this time after the own one may be the answer to that.
    private static let crossingTime = RoundTrip.limit * 2

    func isQuiet(_ node: NodeID) -> Bool { peers[node] != nil }
    func isResting(_ node: NodeID) -> Bool { peers[node]?.isResting == true }
    var resting: [NodeID] { peers.filter(\.value.isResting).keys.sorted() }

    mutating func add(_ node: NodeID) { peers[node] = peers[node] ?? Peer() }
    mutating func remove(_ node: NodeID) { peers[node] = nil }
    mutating func rest(_ node: NodeID) { peers[node]?.isResting = true }
    mutating func wake(_ node: NodeID) { peers[node]?.isResting = false }

    /// The peers whose turn it is for an offer. One that declines gets it ever less often.
    func awaitingOffer(at now: Instant, where mayRest: (NodeID) -> Bool) -> [NodeID] {
        let due = peers.filter { _, peer in
            !peer.isResting
                && peer.offeredAt.map { now - $0 >= Self.offerPauses.delay(after: peer.offers - 1) } ?? true
        }
        return Array(due.keys.sorted().filter(mayRest).prefix(Self.offersAtOnce))
    }

    /// Whether the peer's offer calls for one in return.
    func owesOffer(to node: NodeID, at now: Instant) -> Bool {
        guard let peer = peers[node], !peer.isResting else { return false }
        return peer.offeredAt.map { now - $0 >= Self.crossingTime } ?? true
    }

    /// - Returns: how many offers came before this one.
    mutating func countOffer(to node: NodeID, at now: Instant) -> Int {
        let earlier = peers[node]?.offers ?? 0
        peers[node]?.offers = earlier + 1
        peers[node]?.offeredAt = now
        return earlier
    }
}
