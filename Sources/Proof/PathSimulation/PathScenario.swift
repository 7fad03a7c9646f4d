/// The network conditions and faults that a cluster with --backend auto is put through.
package enum PathScenario: String, CaseIterable, Sendable {
    /// A firewall within a LAN passes only Felt's ports, from the start or later.
    case portFilter = "port-filter"
    /// A machine is behind a wifi repeater.
    case repeater
    /// A machine is carried to another LAN, where a stranger has its neighbour's address.
    case carried
    /// A stranger has the address of another site's member, and later that of a neighbour which is off.
    case sameRange = "same-range"
    /// A provider drops WireGuard between two sites.
    case dropsWireGuard = "drops-wireguard"
    /// A provider loses 30 % of the WireGuard packets between two sites.
    case losesWireGuard = "loses-wireguard"
    /// A machine boots while its neighbour's feltd is stopped, and reverse path filters are strict.
    case stoppedNeighbour = "stopped-neighbour"
    /// Another program flushes the routes.
    case flush
    /// The only reachable machine gets another public address.
    case newAddress = "new-address"
    /// Ten machines on random sites, with random faults.
    case mixed
    /// Metered machines fall silent, are called, and lose their contact.
    case metered
    /// A metered machine is called once, on a path whose tests keep failing.
    case meteredBroken = "metered-broken"
    /// A metered site in use fails over to a narrower uplink with another address.
    case meteredFailover = "metered-failover"
    /// A metered site on a slow link is called once a minute.
    case meteredSlow = "metered-slow"
    /// A site's round trip changes between 60 ms and 3 s.
    case slowLink = "slow-link"
    /// Three machines whose containers are silent lose paths, addresses and power.
    case quiet
    /// The same with so many machines that their paths rest on two relays, of which one fails.
    case resting
    /// A silent site's uplink loses 15 % of its packets, and no relay can take over.
    case quietLossy = "quiet-lossy"
    /// 64 slow machines start at once, with VXLAN.
    case massStart = "mass-start"
    /// Ten of them change their addresses in 3.5 s.
    case changes
    /// Power cuts and bad disks meet commands, key rotations, new addresses and containers that swap theirs.
    case powerCuts = "power-cuts"
    /// The same in a managed cluster, with edits of the roster.
    case managedPowerCuts = "managed-power-cuts"
}

/// A fault in what the simulator carries out. The scenario that each names must find it.
package enum PathMutant: String, CaseIterable, Sendable {
    /// The kernel's changes of carriers and neighbours are not passed on once the cluster runs.
    case keepsLinkProofs = "keeps-link-proofs"
    /// The firewall does not hold back containers' packets that follow the default route.
    case guardsWithRoute = "guards-with-route"
    /// The filter admits every address that a member has published.
    case admitsByAddress = "admits-by-address"
    /// Plain routes are tried with UDP to Felt's port.
    case probesWithFeltPort = "probes-with-felt-port"
    /// Probes pass where the tunnel's other packets are lost.
    case probesBesideTunnel = "probes-beside-tunnel"
    /// Every event costs as much as starting a process, and triggers a test of all paths.
    case lacksBudgets = "lacks-budgets"
    /// The disks report writes as synced while they are only in the kernel's cache.
    case ignoresSyncs = "ignores-syncs"
    /// A machine publishes no list of names once the cluster runs.
    case keepsOldNames = "keeps-old-names"

    package var scenario: PathScenario {
        switch self {
        case .keepsLinkProofs: .carried
        case .guardsWithRoute: .flush
        case .admitsByAddress: .sameRange
        case .probesWithFeltPort: .portFilter
        case .probesBesideTunnel: .dropsWireGuard
        case .lacksBudgets: .massStart
        case .ignoresSyncs, .keepsOldNames: .powerCuts
        }
    }
}
