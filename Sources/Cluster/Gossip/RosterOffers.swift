internal import Access
internal import Addressing
internal import LeaseLedger
internal import Paths

/// Collects the addresses to which the roster is offered after an input. A machine with another roster may be unable to
/// open gossip, so the door follows gossip to every address at which it looks for such a machine.
struct RosterOffers: Sendable {
    private var endpoints: [Endpoint] = []

    /// How many members a new roster is offered to.
    static func fanout(members: Int) -> Int { 4 + Int.bitWidth - members.leadingZeroBitCount }

    mutating func add(_ endpoint: Endpoint) { endpoints.append(endpoint) }

    /// Adds a member's endpoint, unless the member is alive and its record shows this node's roster.
    mutating func add(
        _ node: NodeID, at endpoint: Endpoint, _ access: AccessKeeper?, _ ledger: LeaseLedger?,
        _ detector: FailureDetector
    ) {
        let isHeardAlive = detector.members[node].map { $0.liveness == .alive && !$0.isAssumed } ?? false
        if !isHeardAlive || ledger?.table[node]?.record.access?.stamp != access?.signed?.stamp { add(endpoint) }
    }

    /// A datagram that begins with this message is being sent.
    mutating func note(
        _ message: GossipMessage?, to endpoint: Endpoint, _ access: AccessKeeper?, _ ledger: LeaseLedger?,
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
