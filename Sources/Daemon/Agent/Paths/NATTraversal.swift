internal import Addressing
internal import LeaseLedger

/// Finds a way for WireGuard between this node and peers, if routers on both sides translate addresses (NAT). Such a
/// router lets in only answers, so neither node can send the first packet.
///
/// 1. Both nodes ask a member that both can reach where it sees the other one. Then they send there at the same time,
///    and each router takes the other node's packets for answers (hole punching).
/// 2. Some routers use another port for each destination, so that the packets do not match. After a few seconds both
///    nodes send to a member that relays (--relay-ports).
/// 3. Now and then both knock: they send one packet the direct way. If it arrives, the kernels use that way from then
///    on.
///
/// Pure: the daemon carries out the effects and returns the answers as inputs.
struct NATTraversal: Sendable {
    /// A live peer that offers WireGuard and may be behind another router.
    struct Peer {
        var nodeID: NodeID
        /// The endpoint in its record.
        var endpoint: Endpoint
        /// Where the kernel sends the packets for the peer.
        var presentEndpoint: Endpoint?
        /// What the kernel has received from the peer, in bytes.
        var received: UInt64
    }

    enum Input {
        /// The kernel's present state. `relays`: the live members that relay.
        case observed([Peer], relays: [NodeID])
        /// A member has answered where to send the packets for a peer.
        case answered(about: NodeID, relayed: Bool, Endpoint)
        /// A peer whose packets are relayed is about to knock.
        case invited(by: NodeID)
        case tick
    }

    enum Effect: Hashable {
        /// Ask a member where to send the packets for a peer. `relayed`: through that member.
        case ask(NodeID, about: NodeID, relayed: Bool)
        /// Tell a peer that this node is about to knock.
        case invite(NodeID)
        /// Send one packet to the peer at this endpoint. All other packets keep their present path.
        case knock(NodeID, at: Endpoint)
        /// Reconcile the kernel: an endpoint has changed, or it is time to look whether packets arrive.
        case reconcile
    }

    private enum Way: Hashable {
        case direct
        case punched
        case relayed(by: NodeID)
    }

    private struct Search {
        let recordEndpoint: Endpoint
        var way: Way
        /// When this way was first tried, or when a member first answered where.
        var began: Instant
        var isAnswered = false
        var endpoint: Endpoint?
        var received: UInt64
        /// When the last packets on this way arrived. Nil if none did.
        var heard: Instant?
        var asksAt: Instant
        /// When this node knocks next, and how long it waits after that.
        var knocksAt: Instant
        var knockPause = NATTraversal.pause

        var isRelayed: Bool { if case .relayed = way { true } else { false } }
    }

    private let nodeID: NodeID
    private var searches: [NodeID: Search] = [:]
    /// The members that this node reaches directly.
    private var helpers: [NodeID] = []
    private var questions = 0
    /// The latest time for the next `handle(.tick)`. Nil if nothing is pending.
    private(set) var nextDeadline: Instant?

    /// Most peers answer directly within this time.
    private static let directAttempt = Duration.milliseconds(300)
    /// WireGuard repeats a handshake after five seconds.
    private static let punchedAttempt = Duration.milliseconds(5_500)
    private static let relayedAttempt = Duration.seconds(300)
    /// Both nodes send something at least every 25 seconds.
    private static let longestSilence = Duration.seconds(60)
    /// Between two questions about a peer. A relay that was restarted opens its ports again when it is asked.
    private static let pause = Duration.seconds(30)
    /// Between two questions while a member knows where the peer is. The others may not have heard it yet.
    private static let pauseAfterAnswer = Duration.seconds(5)
    /// While a node knocks, a packet can get lost, so it knocks ever less often.
    private static let longestKnockPause = Duration.seconds(600)

    init(nodeID: NodeID) { self.nodeID = nodeID }

    /// Where to send the packets for a peer. Nil: to the endpoint in its record.
    func endpoint(of peer: NodeID) -> Endpoint? { searches[peer]?.endpoint }

    mutating func handle(_ input: Input, at now: Instant) -> [Effect] {
        switch input {
        case .observed(let peers, let relays): return observe(peers, relays, now)
        case .answered(let peer, let relayed, let endpoint):
            guard let search = searches[peer], search.endpoint != endpoint, search.way != .direct else { return [] }
            if search.isRelayed, !relayed { return search.heard == nil ? [] : [.knock(peer, at: endpoint)] }
            guard search.isRelayed == relayed else { return [] }
            searches[peer]?.endpoint = endpoint
            // Each member may see the peer at another port. That must not prolong the attempt forever.
            if relayed || !search.isAnswered { searches[peer]?.began = now }
            searches[peer]?.isAnswered = true
            return [.reconcile]
        case .invited(let peer):
            guard let search = searches[peer], search.isRelayed, search.heard != nil else { return [] }
            return askHelper(about: peer)
        case .tick:
            guard let due = nextDeadline, due <= now else { return [] }
            nextDeadline = nil
            return [.reconcile]
        }
    }

    private mutating func observe(_ peers: [Peer], _ relays: [NodeID], _ now: Instant) -> [Effect] {
        helpers = peers.filter { $0.received > 0 && $0.presentEndpoint == $0.endpoint }.map(\.nodeID)
        var kept: [NodeID: Search] = [:]
        var effects: [Effect] = []
        for peer in peers {
            guard var search = search(for: peer, now) else { continue }
            effects += advance(&search, peer, relays: relays, now)
            kept[peer.nodeID] = search
        }
        searches = kept
        // Both nodes of a relayed pair began at about the same time, so they also knock at about the same time.
        nextDeadline = kept.values.lazy.flatMap { search in
            search.heard == nil ? [Self.end(of: search), search.asksAt] : search.isRelayed ? [search.asksAt] : []
        }.filter { $0 > now }.min()
        return effects
    }

    /// Nil if the peer is reached at the endpoint in its record.
    private func search(for peer: Peer, _ now: Instant) -> Search? {
        let isReached = peer.received > 0
        if isReached, peer.presentEndpoint == peer.endpoint { return nil }
        if var known = searches[peer.nodeID], known.recordEndpoint == peer.endpoint {
            if isReached, peer.received != known.received { known.heard = now }
            known.received = peer.received
            return known
        }
        // An earlier instance of this node may have found the way, or the peer's packets showed it to the kernel.
        return Search(
            recordEndpoint: peer.endpoint, way: isReached ? .punched : .direct, began: now,
            endpoint: isReached ? peer.presentEndpoint : nil, received: peer.received, heard: isReached ? now : nil,
            asksAt: now + Self.pause, knocksAt: now + Self.pause)
    }

    /// When another way is tried, if no packet arrives until then.
    private static func end(of search: Search) -> Instant {
        switch search.way {
        case .direct: search.began + directAttempt
        case .punched: search.began + punchedAttempt
        case .relayed: search.began + relayedAttempt
        }
    }

    private mutating func advance(
        _ search: inout Search, _ peer: Peer, relays: [NodeID], _ now: Instant
    ) -> [Effect] {
        if let next = nextWay(search, peer, relays, now) {
            (search.way, search.began, search.heard, search.asksAt) = (next, now, nil, now)
            search.isAnswered = false
            (search.knocksAt, search.knockPause) = (now + Self.pause, Self.pause)
        }
        guard search.asksAt <= now else { return [] }
        switch search.way {
        case .direct: return []
        case .punched:
            // The kernel follows the packets of a peer that it hears.
            guard search.heard == nil else { return [] }
            guard !helpers.isEmpty else {
                search.asksAt = now + Self.directAttempt
                return []
            }
            let shortest = search.isAnswered ? Self.pauseAfterAnswer : Self.directAttempt
            search.asksAt = now + min(max(now - search.began, shortest), Self.pause)
            return askHelper(about: peer.nodeID)
        case .relayed(let relay):
            // After a successful knock the relay is not used any more.
            guard search.heard == nil || peer.presentEndpoint == search.endpoint else { return [] }
            search.asksAt = now + Self.pause
            return [.ask(relay, about: peer.nodeID, relayed: true)] + knock(&search, peer.nodeID, now)
        }
    }

    private mutating func knock(_ search: inout Search, _ peer: NodeID, _ now: Instant) -> [Effect] {
        guard search.heard != nil, search.knocksAt <= now else { return [] }
        search.knocksAt = now + search.knockPause
        search.knockPause = min(search.knockPause * 2, Self.longestKnockPause)
        return [.invite(peer)] + askHelper(about: peer)
    }

    private mutating func askHelper(about peer: NodeID) -> [Effect] {
        guard !helpers.isEmpty else { return [] }
        questions += 1
        return [.ask(helpers[questions % helpers.count], about: peer, relayed: false)]
    }

    private func nextWay(_ search: Search, _ peer: Peer, _ relays: [NodeID], _ now: Instant) -> Way? {
        if case .relayed(let relay) = search.way, !relays.contains(relay) { return .punched }
        if let heard = search.heard { return now - heard > Self.longestSilence ? .punched : nil }
        guard Self.end(of: search) <= now else { return nil }
        guard search.way == .punched else { return .punched }
        return relay(to: peer.nodeID, among: relays).map { .relayed(by: $0) }
    }

    /// Both nodes choose the same relay. The pairs are spread over all relays.
    private func relay(to peer: NodeID, among relays: [NodeID]) -> NodeID? {
        relays.filter { $0 != peer }.min { rank($0, for: peer) < rank($1, for: peer) }
    }

    private func rank(_ relay: NodeID, for peer: NodeID) -> UInt64 {
        let bits = nodeID.bits ^ peer.bits ^ relay.bits
        var mixed = SplitMix64(seed: UInt64(truncatingIfNeeded: bits) ^ UInt64(truncatingIfNeeded: bits >> 64))
        return mixed.next()
    }
}
