internal import Addressing
package import LeaseLedger

/// The state of all paths: the path to each peer, the evidence for it, and the results of searches.
///
/// Only `PathTable` changes this state. A path and its evidence change in four ways: `prove`, `markLost`, `markFailed`
/// and `reset`. The table's other parts and gossip read it, mostly through the queries in PeerPaths+Queries.swift.
package struct PeerPaths: Sendable {
    typealias Rows = OverlayDictionary<NodeID, PathTableRow>

    /// The action to take on the path by which a peer's datagram has arrived.
    enum SourceTest {
        case ignore
        /// The lost path in use may work again.
        case check
        /// The datagram's path would be better than the path in use.
        case probe
        /// The peer may have moved: check the path in use against the datagram's.
        case compare
    }

    /// The ID of the local node.
    let nodeID: NodeID
    private(set) var surroundings = Surroundings()
    private(set) var rows = Rows()
    private(set) var findings: [NodeID: PathTableRow.Findings] = [:]
    private(set) var relays: Relays
    /// Counts the changes of a `PathStatus` that are not worth a `changed`, such as the first proof of a peer's
    /// published endpoint.
    package private(set) var minorChanges: UInt64 = 0
    /// The value of `minorChanges` after each peer's last minor change.
    private var lastMinorChanges: [NodeID: UInt64] = [:]
    private var detoured: Set<NodeID> = []
    /// When this process last stalled. The answers to earlier questions say nothing about the round trip.
    private var stalledAt = Instant.zero

    private static let sourcePause = Duration.milliseconds(250)
    /// The shortest time from one test of a peer's source to the next that a beacon causes. Anybody on the path can
    /// replay a beacon, and the probes use the metered node's data.
    private static let beaconPause = Duration.seconds(10)

    init(nodeID: NodeID) {
        self.nodeID = nodeID
        relays = Relays(nodeID: nodeID)
    }

    subscript(node: NodeID) -> PathTableRow? { rows[node] }

    // MARK: Paths and their evidence

    /// Makes `path` the path in use. The peer has answered a question that was sent on it at `sentAt`.
    /// - Returns: whether the answer has measured the path's `RoundTrip`, on which all timeouts for the peer depend.
    mutating func prove(_ path: Path, to node: NodeID, sentAt: Instant, _ now: Instant) -> Bool {
        guard var peer = rows[node] else { return false }
        if !peer.works || hasOldProof(peer, now) { noteMinorChange(of: node) }
        let isMeasured = sentAt >= stalledAt
        if isMeasured {
            let sample = now - sentAt
            if path == peer.path { peer.roundTrip.addSample(sample) } else { peer.roundTrip.restart(with: sample) }
        }
        peer.path = path
        peer.evidence = .proven(at: now)
        peer.hasMoved = false
        peer.lastDirect = path.endpoint ?? peer.lastDirect
        // Forgets the endpoint on the LAN, which the two nodes may no longer share.
        if peer.metering == .near, path.relay != nil { peer.lastDirect = nil }
        rows[node] = peer
        return isMeasured
    }

    /// Records that the peer has stopped answering. The path stays in use until another is proven, or the peer's record
    /// withdraws it. A live peer whose search has failed stays failed.
    mutating func markLost(_ node: NodeID) {
        guard let peer = rows[node], !peer.isLost || !peer.isLive else { return }
        rows[node]?.evidence = .lost
    }

    /// Records that a search has found no path.
    /// - Returns: whether it is the first search to fail since the path was lost.
    @discardableResult mutating func markFailed(_ node: NodeID) -> Bool {
        guard let peer = rows[node], peer.evidence != .failed else { return false }
        rows[node]?.evidence = .failed
        return true
    }

    /// Replaces the path without a proof. The new one is untested, or lost from the start.
    mutating func reset(_ node: NodeID, to path: Path, isLost: Bool) {
        rows[node]?.path = path
        rows[node]?.evidence = isLost ? .lost : .untested
    }

    mutating func noteStall(at now: Instant) { stalledAt = now }

    mutating func noteMinorChange(of node: NodeID) {
        minorChanges += 1
        lastMinorChanges[node] = minorChanges
    }

    package func peersWithMinorChanges(since count: UInt64) -> [NodeID] {
        count == minorChanges ? [] : lastMinorChanges.compactMap { $0.value > count ? $0.key : nil }
    }

    // MARK: Peers

    /// - Parameter stored: the endpoint that an earlier instance has proven.
    mutating func add(_ record: NodeRecord, stored: Endpoint?) {
        rows[record.nodeID] = PathTableRow(record, stored: stored)
    }

    /// Applies a known peer's new record.
    /// - Returns: whether the record rules out the path in use. The path is then the record's first endpoint, and lost.
    mutating func update(_ record: NodeRecord) -> Bool {
        let node = record.nodeID
        guard let previous = rows[node] else { return false }
        let published = PathTableRow.Published(record)
        func isWithdrawn(_ endpoint: Endpoint?) -> Bool {
            guard let endpoint, !published.endpoints.contains(endpoint) else { return false }
            return endpoint.port == 0 || previous.published.endpoints.contains(endpoint)
        }
        rows[node]?.published = published
        rows[node]?.roundTrip.isRemote = published.isRemote
        if isWithdrawn(previous.lastDirect) { rows[node]?.lastDirect = nil }
        guard isWithdrawn(previous.path.endpoint) else { return false }
        reset(node, to: .direct(record.endpoint), isLost: true)
        rows[node]?.hasMoved = true
        return true
    }

    /// Removes the peer's row. It stays a relay until `removeRelay`.
    mutating func remove(_ node: NodeID) {
        rows[node] = nil
        findings[node] = nil
        lastMinorChanges[node] = nil
        detoured.remove(node)
    }

    mutating func replaceAll(with rows: Rows) {
        self.rows = rows
        self.rows[nodeID] = nil
    }

    mutating func setLiveness(of node: NodeID, isLive: Bool) { rows[node]?.isLive = isLive }

    mutating func setActivity(_ activity: PathActivity, of node: NodeID) {
        let wasQuiet = rows[node]?.activity == .quiet
        rows[node]?.activity = activity
        // The status changes, because the age of a quiet path's proof does not count.
        if wasQuiet || activity == .quiet { noteMinorChange(of: node) }
    }

    /// Marks the path as resting. Also drops the results of searches, because the routers will forget the pair's ports.
    mutating func beginRest(of node: NodeID) {
        rows[node]?.isResting = true
        findings[node] = nil
    }

    mutating func endRest(of node: NodeID) {
        if rows[node]?.isResting == true { rows[node]?.isResting = false }
    }

    // MARK: Metered uplinks

    /// The peers whose metering depends on this node's record and addresses, in the order of their IDs.
    var meteredPeers: [NodeID] {
        rows.all.filter { _, peer in peer.metering != .off || hasMeteredEnd(peer) }.keys.sorted()
    }

    /// - Returns: whether the pair's metering has changed.
    mutating func updateMetering(of node: NodeID) -> Bool {
        guard let peer = rows[node] else { return false }
        let metering = metering(of: node, peer)
        guard metering != peer.metering else { return false }
        rows[node]?.metering = metering
        return true
    }

    /// Moves the path to the contact or away from it, if the pair's metering and its containers' activity call for
    /// that.
    /// - Returns: whether the path was reset.
    mutating func resetMeteredPath(of node: NodeID, after previous: PathTableRow) -> Bool {
        guard let peer = rows[node] else { return false }
        if let contact = peer.onDemandContact {
            let isIdle = !peer.policy.isKeptUp
            guard isIdle || !peer.worksDirectly else { return false }
            reset(node, to: .relayed(by: contact), isLost: false)
            if isIdle { findings[node] = nil }
            return true
        }
        guard peer.path.relay != nil, previous.onDemandContact != nil || peer.metering == .contact,
            let endpoint = peer.lastDirect ?? peer.published.endpoints.first
        else { return false }
        reset(node, to: .direct(endpoint), isLost: true)
        return true
    }

    /// The metering that the two records and the last direct path call for.
    private func metering(of node: NodeID, _ peer: PathTableRow) -> PathTableRow.Metering {
        guard let contact = surroundings.contact ?? peer.published.contact else { return .off }
        if let last = peer.lastDirect, isOnLAN(.direct(last), to: peer) { return .near }
        if contact == node || contact == nodeID { return .contact }
        return surroundings.pausesPaths && peer.published.pausesPaths ? .onDemand(through: contact) : .off
    }

    // MARK: Relays and detours

    /// - Returns: whether the peer was no relay until now.
    @discardableResult mutating func addRelay(_ node: NodeID) -> Bool { relays.add(node) }

    /// - Returns: whether the peer was a relay until now.
    mutating func removeRelay(_ node: NodeID) -> Bool { relays.remove(node) }

    mutating func setAvoided(_ paths: [Path], to node: NodeID) { rows[node]?.avoided = paths }

    mutating func setDetour(_ relay: NodeID?, to node: NodeID) {
        rows[node]?.detour = relay
        if relay == nil { detoured.remove(node) } else { detoured.insert(node) }
    }

    /// The peers whose containers' packets take a detour through the relay, in the order of their IDs.
    func detoured(through relay: NodeID) -> [NodeID] { detoured.filter { rows[$0]?.detour == relay }.sorted() }

    // MARK: Findings

    /// Records the path of a peer's datagram, and returns how to test it. A path other than the one in use suggests
    /// that the peer has moved, or has found a better path.
    mutating func noteDatagram(of node: NodeID, on path: Path, _ now: Instant) -> SourceTest {
        guard let peer = rows[node], !peer.isResting else { return .ignore }
        let isInUse = path == peer.path && destination(of: node) != nil
        guard !isInUse || peer.isLost, mayTry(path, to: peer) else { return .ignore }
        guard path.endpoint.map(surroundings.mayBePeer) ?? true else { return .ignore }
        let found = findings[node] ?? PathTableRow.Findings()
        let isNeedlessRelay = path.relay != nil && !peer.isLost && hasDefaultPath(peer)
        let isPromising = isBetter(path, for: peer) && !isNeedlessRelay
        guard isPromising || found.source != path else { return .ignore }
        // A direct datagram is not held back by a relayed one that came just before it.
        let isFirstDirect = path.endpoint != nil && found.source?.relay != nil
        if let last = found.sourceTested, now - last < Self.sourcePause, !isFirstDirect { return .ignore }
        noteSourceTest(of: node, at: now)
        if isInUse { return peer.isLive ? .check : .ignore }
        findings[node]?.source = path
        return isPromising ? .probe : .compare
    }

    /// Whether a metered peer's beacon is worth a test of its source.
    func isBeaconDue(of node: NodeID, from source: Endpoint, _ now: Instant) -> Bool {
        guard let peer = rows[node], peer.metering == .contact else { return false }
        if peer.works, peer.path == .direct(source) { return false }
        return findings[node]?.sourceTested.map { now - $0 >= Self.beaconPause } ?? true
    }

    /// Records that this node tests a datagram's source: a path that is not in use, or is lost. The time limits the
    /// rate of further tests.
    mutating func noteSourceTest(of node: NodeID, at now: Instant) {
        findings[node, default: .init()].sourceTested = now
    }

    mutating func forgetSource(of node: NodeID) { findings[node]?.source = nil }

    mutating func noteEndOfSearch(for node: NodeID) {
        guard let peer = rows[node] else { return }
        findings[node]?.source = nil
        findings[node]?.isOnlyRelayed = peer.works && peer.path.relay != nil
    }

    /// Records the endpoints at which other members see the peer.
    /// - Returns: the usable endpoints that the last report did not contain.
    mutating func noteReported(_ endpoints: [Endpoint], of node: NodeID) -> [Endpoint] {
        guard let peer = rows[node] else { return [] }
        let previous = findings[node]?.reported ?? []
        let usable = endpoints.filter { surroundings.mayBePeer($0) && !peer.skips($0, nil, in: surroundings) }
        findings[node, default: .init()].reported = usable
        findings[node]?.wasIntroduced = true
        if usable.first != previous.first, !carriesPackets(peer) { noteMinorChange(of: node) }
        return usable.filter { !previous.contains($0) }
    }

    /// Records that the peer sees this node at `endpoint`.
    /// - Returns: whether this node's router seems to have a new address or mapping.
    mutating func noteSeen(at endpoint: Endpoint, by node: NodeID) -> Bool {
        let previous = findings[node]?.seenAs
        findings[node, default: .init()].seenAs = endpoint
        guard !surroundings.isOwn(endpoint.address) else { return false }
        // A symmetric router shows each peer another port, so a new port alone does not mean that it has changed.
        let isNewAddress = !surroundings.observed.contains { $0.address == endpoint.address }
        let hasChangedForPeer = previous != nil && previous != endpoint
        let isNewEndpoint = surroundings.observe(endpoint, insteadOf: previous)
        return isNewEndpoint && (isNewAddress || hasChangedForPeer)
    }

    // MARK: This node

    mutating func setOwnRecord(_ record: NodeRecord, overlay: IPv4Block) {
        if record.publicName != nil, let last = surroundings.endpoints.first?.address, last != record.endpoint.address {
            surroundings.previousNamedAddress = last
        }
        surroundings.endpoints = record.endpoints
        surroundings.overlay = overlay
        surroundings.isBehindNAT = record.isBehindNAT
        surroundings.offersWireGuard = record.wireGuard != nil
        surroundings.contact = record.contact
        surroundings.pausesPaths = record.pausesPaths
    }

    mutating func setAddresses(_ addresses: [LocalAddress]) {
        // A peer that saw this node at a previous address of its own did not see a router.
        let lost = Set(surroundings.addresses.map(\.address)).subtracting(addresses.map(\.address))
        for (node, found) in findings {
            guard let seenAs = found.seenAs, lost.contains(seenAs.address) else { continue }
            findings[node]?.seenAs = nil
            noteMinorChange(of: node)
        }
        surroundings.addresses = addresses
    }

    mutating func setSeeds(_ endpoints: [Endpoint]) { surroundings.seeds = Set(endpoints) }
}
