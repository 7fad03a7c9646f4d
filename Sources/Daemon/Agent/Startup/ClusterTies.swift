internal import Keys
internal import LeaseLedger
internal import LeaseStore

/// The peers and containers that a machine would lose by following a token into another cluster.
struct ClusterTies: Sendable {
    /// Whether this machine knows a peer, a flannel machine, or another member in the roster.
    let knowsOthers: Bool
    private let hasRunContainers: Bool
    let hasLeft: Bool
    /// Whether the machine has already run as an observer that offers WireGuard.
    let wasWireGuardObserver: Bool

    init(hasPeers: Bool, flannelLeases: [FlannelLease], roster: Roster?, claim: Claim?, own: NodeRecord?) {
        knowsOthers = hasPeers || !flannelLeases.isEmpty || roster?.machines.count ?? 0 > 1
        hasRunContainers = claim?.claimClass == .used
        hasLeft = own?.role == .departed
        wasWireGuardObserver = own?.role == .observer && own?.wireGuard != nil
    }

    init(_ state: StoredState, keys: KeyRingFile?) {
        self.init(
            hasPeers: !state.peers.isEmpty, flannelLeases: state.flannelLeases, roster: keys?.access?.unverifiedRoster,
            claim: state.own?.claim, own: state.own?.record?.record)
    }

    /// Whether the machine has left its cluster, or has neither a peer nor a container. `systemctl start feltd` on a
    /// fresh machine creates such a cluster.
    var mayChangeCluster: Bool { hasLeft || !knowsOthers && !hasRunContainers }
}
