package import Addressing

/// The table of all records and revocations that a node knows, its own included, with their hash.
///
/// If two records describe one node, the higher version wins. Merging is commutative, associative and idempotent, and
/// never rejects a record because its claim conflicts with another.
package struct RecordTable: Sendable {
    package enum MergeResult: Equatable, Sendable {
        case added
        case replaced(SignedRecord)
        /// The table has this version or a newer one.
        case known
    }

    /// How many other members a node keeps, in a pool of this size.
    package static func maxPeers(subnets: Int) -> Int { max(4_096, 2 * subnets) }

    private var records = OverlayDictionary<NodeID, SignedRecord>()
    private var buckets: [[NodeID]] = Array(repeating: [], count: TableHash.bucketCount)
    /// The nodes that claim each subnet.
    private var claimants = OverlayDictionary<IPv4Block, [NodeID]>()
    private var names = OverlayDictionary<String, [NodeID]>()
    /// Revocations that are not superseded (see `isSuperseded`).
    package private(set) var revocations: [Revocation: SignedRevocation] = [:]
    private var revocationsOfNode: [NodeID: Set<Revocation>] = [:]
    /// The names of the banned nodes, empty if unknown. The table holds no record of a banned node and accepts none.
    package private(set) var banned: [NodeID: String] = [:]
    /// The last records of the banned nodes. The store keeps them so that the names survive a restart.
    package private(set) var bannedRecords: [NodeID: SignedRecord] = [:]
    package private(set) var hash = TableHash()
    /// The roster that governs this table. Nil in an open cluster.
    package private(set) var authority: Authority?
    /// The highest claim epoch in any record, ignoring implausibly high ones (`maxEpochJump`).
    package private(set) var highestEpoch: UInt64 = 0

    /// The most by which one claim can raise `highestEpoch`. A claim that is further ahead is merged but does not raise
    /// it: otherwise one node could use up all epochs. Such a claim gains nothing, because the lower epoch precedes.
    static let maxEpochJump: UInt64 = 1 << 24

    package init() {}

    package var count: Int { records.count }
    /// The records, in no particular order.
    package var all: some Collection<SignedRecord> { records.all.values }

    package subscript(nodeID: NodeID) -> SignedRecord? { records[nodeID] }

    package mutating func merge(_ record: SignedRecord) -> MergeResult {
        let nodeID = record.nodeID
        if let name = banned[nodeID] {
            if name.isEmpty {
                banned[nodeID] = record.record.name
                bannedRecords[nodeID] = record
            }
            return .known
        }
        guard !isForgotten(nodeID, despite: record.record) else { return .known }
        let previous = records[nodeID]
        if let previous {
            guard previous.version < record.version else { return .known }
            hash.toggle(nodeID, previous.version)
        }
        hash.toggle(nodeID, record.version)
        if previous.map({ !Self.haveSameIndex($0.record, record.record) }) ?? true {
            if let previous { unindex(previous.record) }
            index(record.record)
        }
        for claimant in record.record.claimants where claimant.claim.epoch <= highestEpoch + Self.maxEpochJump {
            highestEpoch = max(highestEpoch, claimant.claim.epoch)
        }
        records[nodeID] = record
        authority?.noteGroups(of: record.record)
        for revocation in revocationsOfNode[nodeID] ?? [] where isSuperseded(revocation) { drop(revocation) }
        return previous.map { .replaced($0) } ?? .added
    }

    private static func haveSameIndex(_ one: NodeRecord, _ other: NodeRecord) -> Bool {
        one.name == other.name && one.claimants.map(\.claim.subnet) == other.claimants.map(\.claim.subnet)
    }

    private mutating func index(_ record: NodeRecord) {
        buckets[TableHash.bucket(of: record.nodeID)].append(record.nodeID)
        names[record.name] = (names[record.name] ?? []) + [record.nodeID]
        for subnet in record.claimants.map(\.claim.subnet) {
            claimants[subnet] = (claimants[subnet] ?? []) + [record.nodeID]
        }
    }

    private mutating func unindex(_ record: NodeRecord) {
        let without = { (nodes: [NodeID]?) -> [NodeID]? in
            let others = (nodes ?? []).filter { $0 != record.nodeID }
            return others.isEmpty ? nil : others
        }
        buckets[TableHash.bucket(of: record.nodeID)].removeAll { $0 == record.nodeID }
        names[record.name] = without(names[record.name])
        for subnet in record.claimants.map(\.claim.subnet) { claimants[subnet] = without(claimants[subnet]) }
    }

    /// Returns the records of the nodes with this name. Names need not be unique.
    package func records(named name: String) -> [SignedRecord] { (names[name] ?? []).compactMap { records[$0] } }

    @discardableResult
    package mutating func remove(_ nodeID: NodeID) -> SignedRecord? {
        guard let record = records[nodeID] else { return nil }
        records[nodeID] = nil
        authority?.forgetNewcomer(nodeID)
        hash.toggle(nodeID, record.version)
        unindex(record.record)
        return record
    }

    /// Lets copies share the current records. For simulations.
    package mutating func shareRecords() {
        records.rebase()
        claimants.rebase()
        names.rebase()
    }

    // MARK: The roster

    /// The roster's groups and allow rules. Nil in an open cluster, where all members reach each other.
    package var policy: AccessPolicy? { authority?.policy }

    /// Installs a new roster, without removing any record or revocation.
    package mutating func setAuthority(_ new: Authority) {
        authority = new
        for record in all { authority?.noteGroups(of: record.record) }
    }

    func ranked(_ claimant: Claimant) -> Claimant {
        var ranked = claimant
        ranked.isListed = authority?.lists(claimant) == true
        return ranked
    }

    // MARK: Revocations

    package func isBanned(_ nodeID: NodeID) -> Bool { banned[nodeID] != nil }

    /// - Returns: whether the revocation was new and has an effect.
    package mutating func merge(_ revocation: SignedRevocation) -> Bool {
        let key = revocation.revocation
        guard revocations[key] == nil, !isSuperseded(key) else { return false }
        revocations[key] = revocation
        revocationsOfNode[key.nodeID, default: []].insert(key)
        hash.toggle(key)
        if key.isBan {
            let record = remove(key.nodeID)
            banned[key.nodeID] = record?.record.name ?? ""
            bannedRecords[key.nodeID] = record
        } else if key.scope == .node {
            remove(key.nodeID)
        }
        return true
    }

    /// Whether the owner's own record shows that the revoked claim has ended. The revocation can then be dropped.
    ///
    /// This is safe because the epochs of a node's claims only grow, and its sequence numbers grow with them: the epoch
    /// of a new claim is above the sequence divided by `LeaseLedger.leap`, and the sequence of the record that
    /// publishes the claim, so divided, is above the epoch. A record with a quotient above the revoked epoch was
    /// therefore written after that claim was made. If it does not carry the claim, the claim has ended.
    ///
    /// A table with such a record accepts no older record of the node, so the claim cannot come back there. A table
    /// with neither the record nor the revocation gets the record from a peer. If the revocation arrives first, it
    /// stands until the record comes. A node that was restored from an old disk publishes lower sequences than the end
    /// of the claim, and adopts the later record. So equal records and revocations leave equal sets in any order, and
    /// the hashes agree.
    ///
    /// If the owner never publishes again, the revocation stands for as long as a node may remember the claim
    /// (`Lifetimes`).
    package func isSuperseded(_ revocation: Revocation) -> Bool {
        self[revocation.nodeID].map { Self.supersedes($0.record, revocation) } ?? false
    }

    private static func supersedes(_ record: NodeRecord, _ revocation: Revocation) -> Bool {
        record.version.sequence / LeaseLedger.leap > revocation.claimEpoch
            && !record.claimants.contains { $0.claim.epoch == revocation.claimEpoch }
    }

    /// Removes a revocation, whether or not that is safe.
    package mutating func drop(_ revocation: Revocation) {
        guard revocations.removeValue(forKey: revocation) != nil else { return }
        hash.toggle(revocation)
        if revocation.isBan {
            banned[revocation.nodeID] = nil
            bannedRecords[revocation.nodeID] = nil
        }
        revocationsOfNode[revocation.nodeID]?.remove(revocation)
        if revocationsOfNode[revocation.nodeID]?.isEmpty == true { revocationsOfNode[revocation.nodeID] = nil }
    }

    /// Returns the epochs of a node's revoked claims.
    func revokedEpochs(of nodeID: NodeID) -> Set<UInt64> { Set((revocationsOfNode[nodeID] ?? []).map(\.claimEpoch)) }

    /// Whether an operator has forgotten this node, and it has published nothing since.
    /// - Parameter record: a record that is to be merged. If the node wrote it after it was forgotten, it is back.
    package func isForgotten(_ nodeID: NodeID, despite record: NodeRecord? = nil) -> Bool {
        (revocationsOfNode[nodeID] ?? []).contains { revocation in
            revocation.scope == .node && !(record.map { Self.supersedes($0, revocation) } ?? false)
        }
    }

    /// Returns the revocation by which an operator has forgotten this node.
    package func forgetting(_ nodeID: NodeID) -> SignedRevocation? {
        revocationsOfNode[nodeID]?.first { $0.scope == .node }.flatMap { revocations[$0] }
    }

    /// Returns the epoch that a revocation must name to forget a node: the epoch of its claim. If it has no claim,
    /// returns an epoch that none of its claims has and that its next record supersedes.
    func epochToForget(_ nodeID: NodeID) -> UInt64? {
        self[nodeID].map { $0.claim?.epoch ?? $0.version.sequence / LeaseLedger.leap }
    }

    package func isRevoked(_ claimant: Claimant) -> Bool { revocation(of: claimant) != nil }

    /// Returns the revocation that voids this claim, if any.
    func revocation(of claimant: Claimant) -> SignedRevocation? {
        guard !revocations.isEmpty, let ofNode = revocationsOfNode[claimant.nodeID] else { return nil }
        return ofNode.filter { revocation in
            revocation.claimEpoch == claimant.claim.epoch
                && (revocation.scope != .unusedClaim || claimant.claim.claimClass < .used)
        }.min().flatMap { revocations[$0] }
    }

    // MARK: Claims

    /// Returns a node's current claim. Nil if it has none, or if that is revoked.
    package func standingClaim(of nodeID: NodeID) -> Claimant? {
        self[nodeID]?.record.claimant.flatMap { isRevoked($0) ? nil : ranked($0) }
    }

    /// Returns the unrevoked claims on exactly this subnet, including the claims of nodes that are preparing to move
    /// there. Subnets of one pool are equal or disjoint. A claim that the roster lists voids the others.
    package func claims(on subnet: IPv4Block) -> [Claimant] {
        let claims = (claimants[subnet] ?? []).compactMap { self[$0]?.record.claimant(on: subnet) }.filter {
            !isRevoked($0)
        }
        return claims.first { authority?.lists($0) == true }.map { [ranked($0)] } ?? claims
    }

    /// Returns the owner of a subnet: the claim that precedes all others on it. TENTATIVE claims do not count. All
    /// nodes derive the same owner from equal tables.
    package func owner(of subnet: IPv4Block) -> Claimant? {
        claims(on: subnet).filter { $0.claim.claimClass > .tentative }.max { $1.precedes($0).wins }
    }

    /// Returns the node that gets the packets for a subnet: the owner, or the only node that claims it. Peers route to
    /// a sole claimant before its claim is confirmed. That does no harm: no other node has containers in the subnet,
    /// and as soon as a second node claims it, only an owner gets packets.
    package func destination(of subnet: IPv4Block) -> Claimant? {
        if let owner = owner(of: subnet) { return owner }
        let claims = claims(on: subnet)
        return claims.count == 1 ? claims[0] : nil
    }

    /// The subnets that any record claims.
    package var claimedSubnets: some Collection<IPv4Block> { claimants.all.keys }

    /// Returns the summary of one bucket, which nodes exchange to compare their tables.
    package func entries(inBucket bucket: Int) -> [TableEntry] {
        guard buckets.indices.contains(bucket) else { return [] }
        let known = buckets[bucket].compactMap { records[$0] }.map { TableEntry.record($0.nodeID, $0.version) }
        guard !revocations.isEmpty else { return known }
        let revoked = revocations.keys.filter { TableHash.bucket(of: $0.nodeID) == bucket }.sorted()
        return known + revoked.map { TableEntry.revocation($0) }
    }
}

/// An entry of a table's summary.
package enum TableEntry: Hashable, Sendable {
    case record(NodeID, RecordVersion)
    case revocation(Revocation)
}
