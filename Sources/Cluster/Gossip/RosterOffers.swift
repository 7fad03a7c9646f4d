internal import Access
internal import Addressing
internal import LeaseLedger
internal import Paths

/// Collects the addresses to which the roster is offered after an input. A machine with another roster may be unable to
/// decrypt gossip, so every address at which gossip looks for such a machine also gets a message at the door.
struct RosterOffers: Sendable {
    private var endpoints: [Endpoint] = []

    mutating func add(_ endpoint: Endpoint) { endpoints.append(endpoint) }

    /// Adds a member's endpoint, unless the member is alive and its record shows this node's roster.
    mutating func add(
        _ node: NodeID, at endpoint: Endpoint, _ access: AccessTracker?, _ ledger: LeaseLedger?,
        _ detector: FailureDetector
    ) {
        let isHeardAlive = detector.members[node].map { $0.liveness == .alive && !$0.isAssumed } ?? false
        if !isHeardAlive || ledger?.table[node]?.record.access?.stamp != access?.signed?.stamp { add(endpoint) }
    }

    /// Adds the members that are offered a new roster: all live members, or a few random members and this node's
    /// partners across a metered uplink.
    mutating func spread(
        toAll: Bool, _ access: AccessTracker?, _ ledger: LeaseLedger?, _ detector: inout FailureDetector,
        _ paths: PeerPaths, _ metered: MeteredLinks
    ) {
        let fanout = 4 + Int.bitWidth - (ledger?.live.count ?? 0).leadingZeroBitCount
        let nodes = toAll ? detector.live : detector.randomLive(fanout) + metered.partners(detector)
        for node in nodes {
            guard let endpoint = paths.destination(of: node)?.endpoint else { continue }
            add(node, at: endpoint, access, ledger, detector)
        }
    }

    /// Adds the destination of an outgoing datagram if its first message looks for a machine that may have another
    /// roster.
    mutating func note(
        _ message: GossipMessage?, to endpoint: Endpoint, _ access: AccessTracker?, _ ledger: LeaseLedger?,
        _ detector: FailureDetector
    ) {
        switch message {
        case .joinRequest, .announcement: add(endpoint)
        case .ping(_, let target, _): add(target, at: endpoint, access, ledger, detector)
        case .pathProbe(let probe): add(probe.target, at: endpoint, access, ledger, detector)
        default: break
        }
    }

    /// - Returns: each endpoint once.
    mutating func takeEndpoints() -> [Endpoint] {
        guard !endpoints.isEmpty else { return [] }
        defer { endpoints = [] }
        var seen: Set<Endpoint> = []
        return endpoints.filter { seen.insert($0).inserted }
    }
}
