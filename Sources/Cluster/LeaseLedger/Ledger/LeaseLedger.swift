package import Addressing

/// The leases as one node sees them, and the node's own claim: a pure value driven by `handle(_:at:)`.
///
/// A node writes only its own record. It first listens, until it has synchronised with a peer or the join times out.
/// Then it claims the free subnet that it prefers most, as TENTATIVE. The claim becomes CONFIRMED once every live peer
/// has acknowledged it, or two flooding times have passed; without peers it becomes ISOLATED. If another claim precedes
/// its own, the node withdraws and claims another subnet. Conflicts are derived from the records and never stored.
///
/// To move to another subnet, a node publishes a second claim alongside its current claim, and switches over once that
/// is confirmed.
package struct LeaseLedger: Sendable {
    /// The IDs, public key and signing function of this instance of the node.
    package struct Identity: Sendable {
        package var clusterID: UInt64
        package var nodeID: NodeID
        package var publicKey: [UInt8]
        /// A random number that the node picks at each start.
        package var runNonce: UInt64
        package var sign: @Sendable ([UInt8]) -> [UInt8]

        package init(
            clusterID: UInt64, nodeID: NodeID, publicKey: [UInt8], runNonce: UInt64,
            sign: @escaping @Sendable ([UInt8]) -> [UInt8]
        ) {
            self.clusterID = clusterID
            self.nodeID = nodeID
            self.publicKey = publicKey
            self.runNonce = runNonce
            self.sign = sign
        }
    }

    package enum Phase: Hashable, Sendable {
        /// `handle(.start)` has not been called.
        case stopped
        /// The node waits for its peers' records before it claims.
        case listening(until: Instant)
        /// The claim is published and not confirmed yet.
        case claiming(since: Instant)
        case holding
        /// The node wants a subnet, but none is free.
        case exhausted
        /// The node neither holds nor wants a subnet.
        case idle
    }

    let identity: Identity
    package let pool: SubnetPool
    /// The known records and revocations. Outside the ledger, only the state search sets it, to inject a fault.
    package var table = RecordTable()
    package internal(set) var phase = Phase.stopped
    /// The node's own record as it should be. Peers know the version in the table.
    package internal(set) var own: NodeRecord
    var presence = Presence()
    /// The time since which this node has had at least one live peer.
    var hasPeersSince = Instant.zero
    /// The vote on the claim of an absent owner, if this node needs a subnet.
    var vote: AbsenceVote?
    /// When to continue the vote or begin the next one.
    var nextReclaim: Instant?
    var clock = ClusterClock(reading: .zero, at: .zero)
    var lastSweep = ClusterTime.zero
    /// Whether the claim is from before a restart or a long suspension. The cluster may have ended it in the meantime.
    var mayBeOutdated = false
    let lifetimes: Lifetimes

    /// The first sequence number that is not reserved on disk.
    package internal(set) var reserved: UInt64
    package internal(set) var uncommitted: SignedRecord?
    package internal(set) var hint: IPv4Block?
    /// The subnet whose claim was revoked. It is claimed again only if no other is free.
    package internal(set) var avoided: IPv4Block?
    /// Subnets that machines outside the cluster use.
    package internal(set) var heldOutside: Set<IPv4Block> = []
    private var answerTime = Duration.zero
    /// The subnet that an operator wants this node to leave.
    package internal(set) var vacating: IPv4Block?
    /// When the claim on the new subnet was made.
    package internal(set) var preparingSince: Instant?
    /// The `DurableFields` of the last record that the ledger asked to commit.
    var durable: DurableFields
    let configuredPin: IPv4Block?
    /// Whether the node is configured to hold no subnet.
    let isObserver: Bool
    /// How long an owner must be absent before a node without a subnet may revoke its claim. Nil if claims are never
    /// reclaimed.
    package let reclaimAfter: Duration?
    /// When this instance took over the claim of an earlier instance. Nil if the claim is its own, or if every peer has
    /// had time to object. See `yieldIfPreceded`.
    package internal(set) var inheritedSince: Instant?
    /// When the current claim began, including the time before a restart.
    var heldSince = Instant.zero
    package internal(set) var acknowledgements: Set<NodeID> = []
    package internal(set) var overtakes: [UInt64: Int] = [:]
    /// The hash of the table in which no subnet was free.
    var exhaustedTable: UInt64?
    /// Whether this instance has read a peer's table, or expects no peer.
    var hasReadPeers = false
    /// Whether all members have been live at the same time since `hasReadPeers` became true. Departed and banned nodes
    /// do not count.
    var hasMetAll = false
    var guests = GuestEdition()

    /// How many sequence numbers are reserved at once: one write at each start, and one for every 65,536 records.
    static let reservation: UInt64 = 1 << 16
    /// How far the sequence jumps when the claim changes. Even sixteen restarts from an old copy of the disk reserve
    /// fewer numbers, so peers ignore what a restored copy publishes.
    package static let leap: UInt64 = 1 << 20
    /// The highest epoch that is also recorded in the sequence.
    static let maxKeptEpoch: UInt64 = 1 << 26
    /// The first tenure that is published (1,024 s). After that it is published at every second step, each four times
    /// as long as the last. Each change costs a disk write and a broadcast, and the epoch already orders young claims.
    static let minTenure: UInt8 = 10
    static let tenureStep: UInt8 = 2
    /// The number of live peers up to which all of them acknowledge a claim. In a larger cluster only some do, so that
    /// they do not flood the claimant.
    package static let maxAcknowledgers = 128

    /// - Parameters:
    ///   - own: the record of the last instance, or a new one without a claim. Its sequence must be at or above every
    ///     number that was ever published. Its run nonce is replaced.
    ///   - reserved: the end of the committed reservation of sequence numbers; at least `own.version.sequence`.
    ///   - hint: the subnet to try first.
    ///   - pinned: the configured subnet. If nil, the pin in the record applies.
    ///   - isObserver: whether the node is configured to hold no subnet.
    ///   - reclaimAfter: how long an owner must be absent before a node without a subnet may revoke its claim. Nil to
    ///     never reclaim a subnet.
    package init(
        identity: Identity, pool: SubnetPool, own: NodeRecord, reserved: UInt64, hint: IPv4Block? = nil,
        pinned: IPv4Block? = nil, isObserver: Bool = false, reclaimAfter: Duration? = nil,
        lifetimes: Lifetimes = Lifetimes()
    ) {
        self.identity = identity
        self.pool = pool
        self.own = own
        self.own.nodeID = identity.nodeID
        self.own.publicKey = identity.publicKey
        self.own.version.runNonce = identity.runNonce
        self.reserved = reserved
        durable = DurableFields(own)
        self.hint = hint
        self.isObserver = isObserver
        self.reclaimAfter = reclaimAfter
        self.lifetimes = lifetimes
        configuredPin = pinned
        if let pinned { self.own.pin = pinned }
    }

    package mutating func handle(_ input: LedgerInput, at now: Instant) -> [LedgerEffect] {
        var effects: [LedgerEffect] = []
        switch input {
        case .start(let peersExpected, let joinTimeout):
            if !peersExpected { hasReadPeers = true }
            start(peersExpected: peersExpected, joinTimeout: joinTimeout, now, &effects)
        case .synchronised:
            hasReadPeers = true
            if case .listening = phase { endListening(now, &effects) }
        case .restored(let records, let lastHeard, let time):
            clock = ClusterClock(reading: time, at: now)
            for record in records where record.nodeID != own.nodeID {
                _ = table.merge(record)
                presence.markAbsent(record.nodeID, at: lastHeard[record.nodeID] ?? time)
            }
        case .discarded(let records):
            for record in records where table[record.nodeID] == record && record.nodeID != own.nodeID {
                table.remove(record.nodeID)
                effects += [.peerChanged(record.nodeID), .ownersChanged]
            }
        case .record(let record, let lastHeard):
            merge(record, lastHeard: lastHeard, now, &effects)
        case .revocation(let revocation):
            merge(revocation, now, &effects)
        case .liveness(let nodeID, let isLive):
            // An isolated claim has met its first peer: its confirmation begins now.
            if isLive, live.isEmpty, case .claiming = phase { phase = .claiming(since: now) }
            if isLive, live.isEmpty { hasPeersSince = now }
            if isLive { presence.markLive(nodeID) } else { presence.markAbsent(nodeID, at: clock.time(at: now)) }
        case .acknowledged(let nodeID, let version):
            if version == table[own.nodeID]?.version, isLive(nodeID) { acknowledgements.insert(nodeID) }
        case .committed(let version):
            committed(version, &effects)
        case .linkLocal(let address):
            if phase == .stopped { own.linkLocal = address }
            if own.linkLocal != address { changeOwn(&effects) { $0.linkLocal = address } }
        case .link(let link):
            if phase == .stopped { own.link = link }
            if own.link != link { changeOwn(&effects) { $0.link = link } }
        case .tunnels(let tunnels): if own.tunnels != tunnels { changeOwn(&effects) { $0.tunnels = tunnels } }
        case .located(let endpoint, let publicIP, let backend, let others):
            let others = (others ?? Array(own.endpoints.dropFirst())).filter { $0 != endpoint }
            updateAddresses([endpoint] + others.prefix(NodeRecord.maxEndpoints - 1), publicIP, backend, &effects)
        case .behindNAT:
            guard !own.isBehindNAT else { break }
            changeOwn(&effects) { $0.isBehindNAT = true }
        case .contact(let contact): if own.contact != contact { changeOwn(&effects) { $0.contact = contact } }
        case .guests(let edition): guests = edition
        case .secured(let security):
            guard own.security != security else { break }
            if phase == .stopped {
                own.security = security
            } else {
                changeOwn(&effects) { $0.security = security }
            }
        case .authority(let authority): submit(to: authority, &effects)
        case .access(let access): if own.access != access { changeOwn(&effects) { $0.access = access } }
        case .absence(let report, let peer): count(report, by: peer, now)
        case .time(let time): catchUp(time, now, &effects)
        case .paused(let span):
            clock.exclude(span)
            if span >= lifetimes.claim { mayBeOutdated = true }
        case .answerTime(let time): answerTime = time
        case .evicted(let nodeID): remove(nodeID, &effects)
        case .endpointAttached:
            if let claim = own.claim, claim.claimClass < .used, claim.claimClass >= .isolated {
                changeOwn(&effects) { $0.claim?.claimClass = .used }
            }
        case .command(let command):
            carryOut(command, now, &effects)
        case .revoke(let nodeID, let forget):
            revoke(nodeID, forget ? .forgotten : .operatorRequest, now, &effects)
        case .ban(let nodeID): ban(nodeID, now, &effects)
        case .reserve(let number):
            guard number >= reserved, number <= NodeRecord.maxCounter else { break }
            reserved = number
            own.version.sequence = max(own.version.sequence, number)
            if phase != .stopped { changeOwn(&effects) { _ in } }
        case .heldOutside(let subnets):
            heldOutside = subnets
            exhaustedTable = nil
        case .tick:
            break
        }
        if phase != .stopped { publishGuestMark(&effects) }
        advance(now, &effects)
        return effects
    }

    /// Takes over the table and the live nodes of a settled cluster, this node included. For simulations.
    package mutating func join(_ table: RecordTable, live nodes: OverlayDictionary<NodeID, Void>) {
        self.table = table
        presence = Presence(live: nodes)
        presence.remove(own.nodeID)
    }

    package var live: OverlayDictionary<NodeID, Void> { presence.live }

    package func isLive(_ nodeID: NodeID) -> Bool { live[nodeID] != nil }

    /// Returns when any node last heard from `nodeID`. Nil if it is unknown, or if it is live and no peer has since
    /// reported it absent.
    package func lastHeard(_ nodeID: NodeID) -> ClusterTime? { presence.lastHeard(nodeID) }

    /// Returns how long no node has heard from `nodeID`, in cluster time. Nil while it is live.
    package func silence(of nodeID: NodeID, at now: Instant) -> Duration? {
        guard !isLive(nodeID), let lastHeard = presence.lastHeard(nodeID) else { return nil }
        return max(clock.time(at: now) - lastHeard, .zero)
    }

    /// The latest time for the next `handle(.tick)`. Nil if only another input can change anything.
    package var nextDeadline: Instant? {
        guard phase != .stopped, let sweep = nextSweep else { return nextTransition }
        return min(sweep, nextTransition ?? sweep)
    }

    /// When the node's own claim changes without another input.
    package var nextTransition: Instant? {
        guard phase != .stopped else { return nil }
        return [phaseDeadline, inheritanceEnds, preparationEnds].lazy.compactMap(\.self).min()
    }

    /// When an inherited claim begins to yield like any other.
    var inheritanceEnds: Instant? { inheritedSince.map { $0 + confirmationTime } }

    /// When the claim on the new subnet is confirmed, even without acknowledgements.
    package var preparationEnds: Instant? {
        guard own.next != nil, uncommitted == nil, !live.isEmpty else { return nil }
        return preparingSince.map { $0 + confirmationTime }
    }

    private var phaseDeadline: Instant? {
        switch phase {
        case .listening(let until): until
        case .claiming(let since): uncommitted == nil && !live.isEmpty ? since + confirmationTime : nil
        case .holding: nextTenureChange
        case .exhausted: nextReclaim
        case .stopped, .idle: nil
        }
    }

    /// The time in which a record reaches every node, on a network that loses a few datagrams. Each round of gossip
    /// takes 150 ms and multiplies the nodes that have the record by four; two more rounds make up for losses.
    package var floodingTime: Duration {
        var rounds = 2
        var reached = 1
        while reached <= live.count {
            reached *= 4
            rounds += 1
        }
        return .milliseconds(150 * rounds)
    }

    /// The time after which all nodes are assumed to know a new claim, and any competing claims that precede it.
    var confirmationTime: Duration { max(floodingTime * 2, answerTime) }

    /// The claim that this node holds and may configure in the kernel: published, past TENTATIVE, and not about to be
    /// given up.
    package var heldClaim: Claim? {
        guard let claim = table[own.nodeID]?.claim, claim.claimClass > .tentative, claim.subnet == own.claim?.subnet
        else { return nil }
        return claim
    }

    /// Returns how long the current claim has been held, in seconds.
    package func tenureSeconds(at now: Instant) -> Int64 {
        own.claim == nil ? 0 : max(0, (now - heldSince).wholeNanoseconds / 1_000_000_000)
    }
}
