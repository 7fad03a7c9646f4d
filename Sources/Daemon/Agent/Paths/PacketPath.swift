internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger

/// What gossip's path to a peer means for the containers' packets.
struct PacketPath {
    enum Kind: Equatable {
        /// To the address in the peer's record, or to where WireGuard last heard the peer.
        case published
        /// To the machine whose gossip port is this endpoint.
        case direct(Endpoint)
        /// Through the `FrameRelay`.
        case framed
        /// To an endpoint that another member has named.
        case guessed(Endpoint)
    }

    let kind: Kind
    let frameRoute: FrameRouter.Route

    init(_ status: PathStatus, from own: NodeRecord, to peer: NodeRecord) {
        let isShared = own.sharesPort && peer.sharesPort
        let canRoam = own.canRoam(with: peer)
        let relay = status.rank == .relayed ? status.path.relay : nil
        let direct = status.lastDirect ?? (peer.isBehindNAT ? nil : peer.endpoints.first)
        frameRoute = relay.map { .relayed(by: $0) } ?? direct.map { .direct($0, isShared: isShared) } ?? .unknown
        let mayGuess = status.lastDirect == nil && relay == nil || status.evidence == .failed || status.isProven
        if canRoam, mayGuess, let fallback = status.fallback {
            kind = .guessed(fallback)
        } else if canRoam, relay != nil {
            kind = .framed
        } else if let endpoint = status.lastDirect, isShared || !canRoam || peer.endpoints.contains(endpoint) {
            kind = .direct(endpoint)
        } else {
            // A router passes on only gossip's port. A peer that reaches this node's own address can send first.
            let isHidden = status.seenAs.map { !own.endpoints.contains($0) } ?? false
            kind = status.lastDirect != nil && isHidden && peer.provesPaths ? .framed : .published
        }
    }
}
