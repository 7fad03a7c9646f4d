package import Access
package import Addressing
package import LeaseLedger

/// The configuration of a node.
package struct GossipConfiguration: Sendable {
    package var identity: LeaseLedger.Identity
    /// The record of the last instance. Its sequence is at or above every number that was ever published. The
    /// incarnation starts there, too.
    package var own: NodeRecord
    package var reserved: UInt64
    package var hint: IPv4Block?
    package var pinned: IPv4Block?
    /// Whether the node is configured to hold no subnet.
    package var isObserver = false
    /// Subnets that machines outside the cluster use.
    package var heldOutside: Set<IPv4Block> = []
    /// How long an owner must be absent before a node without a subnet may reclaim the owner's subnet. Nil means never.
    package var reclaimAfter: Duration? = .seconds(60)
    /// The endpoints at which the last instance reached its peers: its `Gossip.pathsToStore`.
    package var storedPaths: [NodeID: Endpoint] = [:]
    /// The last instance's `Gossip.movedPorts`.
    package var movedPorts: [Endpoint: UInt16] = [:]
    package var lifetimes = Lifetimes()
    /// The cluster time when the last instance stopped.
    package var time = ClusterTime.zero
    package var offer: SettingsOffer
    /// Whether the given settings contradict the operator's choice.
    package var contradicts: @Sendable (NetworkSettings) -> Bool
    /// Returns why this machine cannot use the settings. Nil if it can.
    package var objection: @Sendable (NetworkSettings, _ isCreating: Bool) -> String? = { _, _ in nil }
    /// Whether the kernel has WireGuard. Then a cluster that this node creates is encrypted, unless a backend is named.
    package var canEncrypt = false
    /// Whether the node has had a peer of which the store has no record.
    package var hasHadPeer = false
    /// Returns whether the record's owner has signed it for this cluster.
    package var verifyRecord: @Sendable (SignedRecord) -> Bool
    package var verifyRevocation: @Sendable (SignedRevocation) -> Bool
    package var verify: SignatureCheck = { _, _, _ in false }
    /// The holder of the roster and the keys. Nil in a cluster without keys.
    package var access: AccessTracker?
    /// The tunnels that this node offers with these settings.
    package var tunnels: @Sendable (NetworkSettings) -> [BackendData]
    package var hasSeeds: Bool
    /// The seeds from a token. They belong to one cluster, so it is enough to find one of them.
    package var tokenSeeds: [Endpoint] = []
    package var founding = Founding.freely
    package var joinTimeout: Duration
    package var randomSeed: UInt64
    package var timing = GossipTiming()
    /// The maximum number of members. Nil means twice the number of subnets, but at least 4,096.
    package var maxMembers: Int?

    package init(
        identity: LeaseLedger.Identity, own: NodeRecord, reserved: UInt64, hint: IPv4Block? = nil,
        pinned: IPv4Block? = nil, offer: SettingsOffer,
        contradicts: @escaping @Sendable (NetworkSettings) -> Bool = { _ in false },
        verifyRecord: @escaping @Sendable (SignedRecord) -> Bool,
        verifyRevocation: @escaping @Sendable (SignedRevocation) -> Bool,
        tunnels: @escaping @Sendable (NetworkSettings) -> [BackendData], hasSeeds: Bool,
        joinTimeout: Duration = .seconds(3), randomSeed: UInt64
    ) {
        self.identity = identity
        self.own = own
        self.reserved = reserved
        self.hint = hint
        self.pinned = pinned
        self.offer = offer
        self.contradicts = contradicts
        self.verifyRecord = verifyRecord
        self.verifyRevocation = verifyRevocation
        self.tunnels = tunnels
        self.hasSeeds = hasSeeds
        self.joinTimeout = joinTimeout
        self.randomSeed = randomSeed
    }

    func memberLimit(subnets: Int) -> Int { maxMembers ?? RecordTable.maxPeers(subnets: subnets) }
}

/// When a node without stored network settings may choose them, and so create a cluster.
package enum Founding: Sendable {
    /// The node may create a cluster together with other new nodes, or alone after the join timeout.
    case freely
    /// The node may create a cluster only alone, after the join timeout. It has lost its database, so its cluster's
    /// settings may differ from the settings that new nodes propose.
    case afterTimeout
    /// The node waits for a member. It holds a token, so the cluster exists already.
    case never
}

/// The protocol's intervals, timeouts and fanouts.
package struct GossipTiming: Hashable, Sendable {
    /// The period in which one member is probed (SWIM §4.1).
    package var probeInterval = Duration.seconds(1)
    /// The usual time from a probe's first ping to its failure.
    package var probeTimeout = Duration.milliseconds(600)
    package var indirectProbes = 3
    /// The minimum suspicion timeout in a cluster of up to ten peers.
    package var suspicion = Duration.milliseconds(800)
    /// How many members get a new update at once in a small cluster. Each later round goes to one member fewer.
    package var fanout = 4
    /// The minimum interval between two broadcasts of new updates. It limits the cost of a flood without delaying a
    /// lone update.
    package var eagerPace = Duration.milliseconds(5)
    /// The delay before the first round that repeats updates, and the interval between the later rounds.
    package var firstRound = Duration.milliseconds(25)
    package var laterRound = Duration.milliseconds(150)
    /// How long tables may differ because an update is still under way.
    package var settling = Duration.milliseconds(300)
    /// The upper limit of that wait, for a cluster that never stops changing.
    package var maxSettling = Duration.milliseconds(800)
    /// The first pause between join requests. It doubles with every attempt, usually up to 6.4 s. Seeds that start at
    /// the same time may not be listening yet.
    package var joinRetry = Duration.milliseconds(50)
    /// The interval at which one random down member is pinged.
    package var reconnect = Duration.seconds(5)

    package init() {}
}

/// A peer from the store.
package struct StoredMember: Hashable, Sendable {
    package var record: SignedRecord
    package var incarnation: UInt64
    /// When any node last heard the peer. Nil if it was live when the last instance stopped.
    package var lastHeard: ClusterTime?

    package init(record: SignedRecord, incarnation: UInt64, lastHeard: ClusterTime? = nil) {
        self.record = record
        self.incarnation = incarnation
        self.lastHeard = lastHeard
    }
}
