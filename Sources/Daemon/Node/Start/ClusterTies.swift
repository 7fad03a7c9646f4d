package import Keys
internal import LeaseLedger
package import LeaseStore

/// The peers and containers that a machine would lose by following a token into another cluster.
package struct ClusterTies: Sendable {
    /// Whether this machine knows a peer, a flannel machine, or another member in the roster.
    package let knowsOthers: Bool
    private let hasRunContainers: Bool
    package let hasLeft: Bool
    /// Whether the machine has already run as an observer that offers WireGuard.
    let wasWireGuardObserver: Bool

    init(hasPeers: Bool, flannelLeases: [FlannelLease], roster: Roster?, claim: Claim?, own: NodeRecord?) {
        knowsOthers = hasPeers || !flannelLeases.isEmpty || roster?.machines.count ?? 0 > 1
        hasRunContainers = claim?.claimClass == .used
        hasLeft = own?.role == .departed
        wasWireGuardObserver = own?.role == .observer && own?.wireGuard != nil
    }

    package init(_ state: StoredState, keys: KeyRingFile?) {
        self.init(
            hasPeers: !state.peers.isEmpty, flannelLeases: state.flannelLeases, roster: keys?.access?.unverifiedRoster,
            claim: state.own?.claim, own: state.own?.record?.record)
    }

    /// Whether the machine has left its cluster, or has neither a peer nor a container. `systemctl start feltd` on a
    /// fresh machine creates such a cluster.
    package var mayChangeCluster: Bool { hasLeft || !knowsOthers && !hasRunContainers }
}
