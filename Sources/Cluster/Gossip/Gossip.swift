package import Access
package import Addressing
package import LeaseLedger
package import Paths

/// A node of the cluster as a pure state machine: `handle(_:at:)` takes an input and returns the effects to carry out.
/// It uses no socket, clock or disk, and encrypts nothing. `GossipParts` does the work.
///
/// It is a copy-on-write value, like an array: copies share the state until one of them handles an input.
package struct Gossip: Sendable {
    /// The copy-on-write box. It is safe to send, because its owner copies it before a change unless it holds the only
    /// reference.
    private final class Storage: @unchecked Sendable {
        var parts: GossipParts

        init(_ parts: consuming GossipParts) { self.parts = parts }
    }

    private var storage: Storage

    package init(
        configuration: GossipConfiguration, restored: [StoredMember] = [], revocations: [SignedRevocation] = []
    ) {
        storage = Storage(GossipParts(configuration: configuration, restored: restored, revocations: revocations))
    }

    package mutating func handle(_ input: GossipInput, at now: Instant) -> [GossipEffect] {
        unshare()
        return storage.parts.handle(input, at: now)
    }

    /// Joins a cluster that has been running for a long time: all peers are alive, and all have each other's records.
    /// For simulations only. The node must have started alone and published the record that `cluster` holds for it.
    package mutating func join(_ cluster: SettledCluster, at now: Instant) {
        unshare()
        storage.parts.join(cluster, at: now)
    }

    private mutating func unshare() {
        if !isKnownUniquelyReferenced(&storage) { storage = Storage(GossipParts(copying: storage.parts)) }
    }

    // MARK: This node

    /// The latest time for the next `handle(.tick)`. Nil if only another input can change anything.
    package var nextDeadline: Instant? { storage.parts.nextDeadline }
    package var nodeID: NodeID { storage.parts.nodeID }
    package var incarnation: UInt64 { storage.parts.detector.incarnation }
    package var counters: [GossipCounter: UInt64] { storage.parts.counters }
    package var isSynchronised: Bool { storage.parts.isSynchronised }
    /// The contact of this metered node. Nil if it has none, or is not metered.
    package var contact: NodeID? { storage.parts.contact }
    package var hasContactCandidate: Bool { storage.parts.checkInSituation?.candidates.isEmpty == false }
    /// The address at which peers reach this node although its record says that it is behind NAT. Nil unless a machine
    /// beyond the LAN has sent an unsolicited join request, and no member publishes a public address.
    package var unpublishedAddress: AnyIPAddress? {
        guard storage.parts.joiner.hasUnsolicitedJoinRequest, let ledger, ledger.own.isBehindNAT else { return nil }
        let records = ledger.table.all.map(\.record).filter { $0.role != .departed }
        let hasPublicMember = records.contains { !$0.isBehindNAT && !$0.endpoint.address.isPrivate }
        return hasPublicMember ? nil : observedEndpoints.first?.address
    }
    /// The multicast with which this node looks for missing members. It tells them this node's current addresses. Nodes
    /// that do not know this node ignore it, so two clusters with the same key stay apart.
    package var rollCall: [GossipMessage] { storage.parts.ownRecord.map { [.announcement, $0] } ?? [] }

    // MARK: The cluster

    package var settings: NetworkSettings? {
        let offer = storage.parts.joiner.offer
        return offer.agreed ? offer.settings : nil
    }
    /// The lease ledger, borrowed rather than copied. Nil until the network settings are known.
    package var ledger: LeaseLedger? { _read { yield storage.parts.ledger } }
    /// The holder of the roster and the keys. Nil in a cluster without keys.
    package var access: AccessTracker? { _read { yield storage.parts.access } }
    package var isManaged: Bool { storage.parts.isManaged }
    package func documents(of kind: DocumentKind) -> [SignedDocument] {
        storage.parts.exchange.held.values.filter { $0.stamp.id.kind == kind }
    }

    // MARK: Members

    package var members: OverlayDictionary<NodeID, Member> { storage.parts.detector.members }
    /// Whether a node is this one or a live member.
    package func isLive(_ node: NodeID) -> Bool { node == nodeID || members[node]?.liveness.isLive == true }
    /// Whether a member's liveness is only a guess, for example because the member is known only from the store.
    package func isAssumed(_ node: NodeID) -> Bool { members[node]?.isAssumed == true }
    /// The number of live members, not counting this node.
    package var liveCount: Int { storage.parts.liveCount }
    /// The number of live members that are not suspected.
    package var aliveCount: Int { storage.parts.detector.aliveCount }
    /// Returns the members that have answered `confirmBan` for this node.
    package func holders(ofBanOf node: NodeID) -> Set<NodeID> { storage.parts.banReceipts.holders(ofBanOf: node) }
    /// Returns the age of the last report that this node holds from a peer across a metered uplink.
    package func reportAge(of node: NodeID, at now: Instant) -> Duration? {
        storage.parts.budget.reportAge(of: node, at: now)
    }

    // MARK: Paths

    /// Returns how a peer is reached. Nil if it is not a member.
    package func path(to node: NodeID, at now: Instant) -> PathStatus? {
        storage.parts.paths.peers.status(of: node, at: now)
    }
    /// A counter that grows when the result of `path(to:)` changes without a `pathChanged` effect. The ageing of a
    /// proof does not count.
    package var minorPathChanges: UInt64 { storage.parts.paths.peers.minorChanges }
    /// Returns the peers whose paths have had a minor change since `minorPathChanges` was `count`.
    package func peersWithMinorChanges(since count: UInt64) -> [NodeID] {
        storage.parts.paths.peers.peersWithMinorChanges(since: count)
    }
    package func worksDirectly(_ node: NodeID) -> Bool {
        storage.parts.paths.peers.works(node) && storage.parts.paths.peers.destination(of: node)?.forwarding == nil
    }
    package func sharesLAN(with node: NodeID) -> Bool { storage.parts.paths.peers.sharesLAN(with: node) }
    /// See `PeerPaths.directEndpoint`.
    package func directEndpoint(of node: NodeID) -> Endpoint? { storage.parts.paths.peers.directEndpoint(of: node) }
    package func roundTrip(to node: NodeID) -> RoundTrip { storage.parts.paths.peers.roundTrip(to: node) }
    /// The translated endpoints at which peers see this node, the latest first.
    package var observedEndpoints: [Endpoint] { storage.parts.paths.peers.observedEndpoints }
    /// The endpoints that path searches have found. With them, a restarted node needs no third member to find its
    /// peers.
    package var pathsToStore: [NodeID: Endpoint] { storage.parts.paths.peers.foundEndpoints }
    /// The source port for each endpoint that does not get gossip's usual port. The kernel has to swap the two ports.
    package var movedPorts: [Endpoint: UInt16] { storage.parts.paths.movedPorts }
}
