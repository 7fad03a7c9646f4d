package import Addressing
package import LeaseLedger

/// Keeps a machine's roster and cluster keys current, and on the admin writes new versions. It is a pure state machine.
///
/// The cluster key that was in use when access was enabled stays as the *door key*. It is used only for `DoorMessage`s,
/// so any two machines can compare their rosters, however many rotations one of them has missed. The machine that is
/// behind knocks, and the other's `Door` checks it against the newer roster. A roster counts if the pinned recovery key
/// has appointed its signer, its stamp is higher, and it undoes no removal or edit of the same generation.
///
/// The admin saves a version before it publishes it. Other machines apply it at once, so that a failing disk cannot
/// keep a removed machine in the cluster. A record shows a version once it is saved and in force, which `--wait` relies
/// on.
package struct AccessTracker: Sendable {
    /// The node's view of the cluster when an input arrives.
    package struct Situation {
        package var table: RecordTable
        package var time: ClusterTime
        package var isSynchronised: Bool
        /// Whether more than half of the members are alive.
        package var hasMajority: Bool

        package init(table: RecordTable, time: ClusterTime, isSynchronised: Bool, hasMajority: Bool) {
            self.table = table
            self.time = time
            self.isSynchronised = isSynchronised
            self.hasMajority = hasMajority
        }

        static var unknown: Situation {
            Situation(table: RecordTable(), time: .zero, isSynchronised: false, hasMajority: false)
        }
    }

    package enum Input: Sendable {
        case message(DoorMessage, from: Endpoint, roundTrip: RoundTrip = RoundTrip())
        case report(KnockReport, by: NodeID)
        /// The admin is reachable again.
        case adminReturned
        /// Ask the members for their rosters, for a recovery with this seed.
        case survey([UInt8])

        /// Publish the result of `draft`. Ignored while `isSaving`.
        case propose(Edition)
        case saved(succeeded: Bool)
        /// The kernel enforces the current roster, or has refused its rules. The caller owes this input while
        /// `awaitsKernel` is true, and when `isUnenforced` changes.
        case inForce(isUnenforced: Bool)
        case tick
    }

    package enum Effect: Sendable {
        /// Send a message, encrypted with the door key.
        case send(DoorMessage, to: Endpoint)
        /// Offer the roster to the live members whose records show another version: to a few, or to all.
        case spread(toAll: Bool)
        /// Write this state to disk, then pass in `saved`.
        case save(AccessState)
        /// Another roster applies. `source`: nil if this machine wrote it.
        case applied(previous: Roster?, source: Endpoint?)
        /// `shown` has changed.
        case show
        case refused(Refusal.Reason, by: Endpoint)
        case report([KnockReport], to: NodeID)
        /// A machine has entered the admin's waiting room.
        case waiting(WaitingMachine)
        /// Command a machine to hold the subnet that it has inherited. Only the admin emits this.
        case move(NodeID, to: IPv4Block)
    }

    private let identity: LeaseLedger.Identity
    private let crypto: any AccessCryptography
    /// Whether the machine was started with an invitation that differs from its stored invitation.
    package let hasNewInvitation: Bool
    /// Whether the machine serves container names. False with --no-names.
    package var hasNames = true
    /// The hash of the recovery key. Nil in an open cluster.
    package private(set) var anchor: NodeID?
    package private(set) var signed: SignedRoster?
    /// The cluster keys. The first key encrypts. Empty in an open cluster, and until a member has let this machine in.
    package private(set) var keys: [[UInt8]] = []

    /// The machines that were known here as removed, and that a recovery has listed again.
    package private(set) var restored: Set<NodeID> = []

    /// A later version of the admin that this machine does not apply, because it lacks a removal or an edit.
    package private(set) var refusedVersion: UInt64?

    /// The records that the roster did not list when it began to apply. The table may have dropped them since.
    package private(set) var unlistedRecords: [NodeRecord] = []

    package private(set) var savedStamp: RosterStamp?
    package private(set) var isUnenforced = false
    private var shownStamp: RosterStamp?
    private var saving: (edition: Edition, isProposal: Bool)?
    private var savesAt: Instant?

    private var door: Door
    private var fetcher = RosterFetcher()
    private var budget = DoorBudget()
    private var knocker: Knocker
    private var room = WaitingRoom()
    private var survey = RosterSurvey()
    private var lastAnnouncement: Instant?
    private var lastRival: (node: NodeID, at: Instant)?
    private var spreadsAt: Instant?

    /// The versions of this generation from which the admin has nothing to merge. Only the admin fills it.
    private var examined: Set<RosterStamp> = []
    /// A version that the admin's restored disk had lost, and that is too large to merge with its own.
    private var unmerged: Edition?
    /// The roster's edits that were made since the start. No version that a restored disk has lost can contain them.
    private var recentEdits: Set<RosterEdit> = []
    private var backup: BackupRoster?
    /// Whether the admin has found, since it started, versions that its disk had lost.
    private var isRestored = false
    private var reviewsAt: Instant?
    private var offersToReturningAt: Instant?
    /// A cluster time since which the admin has had a majority, and when that was.
    private var connected: (time: ClusterTime, at: Instant)?
    private var effects: [Effect] = []

    /// The minimum time between an invitation's expiry and its closing, so that its last users' records arrive first.
    package static let grace = Duration.seconds(10)
    private static let maxExamined = 1_024
    /// A vacancy goes only to a machine that still knocks.
    private static let maxKnockAgeSeconds = 600

    /// - Parameters:
    ///   - stored: nil in an open cluster.
    ///   - invited: the voucher of the token that the machine was started with.
    package init(
        identity: LeaseLedger.Identity, name: String, crypto: any AccessCryptography, stored: AccessState?,
        invited: Voucher? = nil, previous: PreviousSelf? = nil
    ) {
        self.identity = identity
        self.crypto = crypto
        anchor = stored?.anchor
        hasNewInvitation = invited != nil && invited?.invitation != stored?.voucher?.invitation
        knocker = Knocker(identity, crypto, name: name, voucher: invited ?? stored?.voucher, previous: previous)
        door = Door(identity: identity, crypto: crypto)
        guard let stored, let found = SignedRoster(verifying: stored.signedRoster, crypto), found.stamp.anchor == anchor
        else { return }
        signed = found
        savedStamp = found.stamp
        shownStamp = found.stamp
        backup = BackupRoster(encoded: stored.backupRoster, crypto).flatMap { $0.precedes(found.stamp) ? $0 : nil }
        // Use the stored keys only if the roster admits this machine. A copied disk has another identity, and a new
        // invitation has yet to be counted, so both must knock first.
        if isUsable(Edition(found, keys: stored.keys), with: hasNewInvitation ? nil : stored.voucher) {
            keys = stored.keys
        }
        if !returning.isEmpty { offersToReturningAt = .zero }
    }

    package var roster: Roster? { signed?.roster }
    package var isManaged: Bool { anchor != nil }
    /// Whether the machine holds no key to gossip with.
    package var isOutside: Bool { isManaged && keys.isEmpty }
    package var isAdmin: Bool { signed?.roster.admin == identity.nodeID }
    package var isSaving: Bool { saving != nil }
    package var awaitsKernel: Bool { shownStamp != savedStamp }
    package var unmergedVersion: UInt64? { unmerged?.stamp.version }
    /// The refused machines, the latest last. Only the admin knows the machines that other members have refused.
    package var waiting: [WaitingMachine] { room.machines }
    /// The machine that the local disk previously belonged to.
    package var previousSelf: NodeID? { knocker.previous?.nodeID }
    /// Whether any machine has answered the current survey.
    package var hasWitnesses: Bool { !survey.witnesses.isEmpty }
    /// Whether a member has handed its roster to the current survey.
    package var hasSurveyedRoster: Bool { !survey.rosters.isEmpty }
    /// The unlisted newcomers that members have reported to the survey.
    package var surveyedNewcomers: [RosterDifference.Newcomer] { Array(survey.newcomers.values) }
    package var authority: Authority? {
        isManaged ? Authority(roster, isMember: !isOutside, verify: crypto.check) : nil
    }

    /// The access state to publish in the node's record.
    package var shown: NodeAccess {
        var shown = NodeAccess(
            stamp: shownStamp ?? anchor.map(RosterStamp.init),
            voucher: roster?.machines[identity.nodeID] == nil ? knocker.voucher : nil)
        shown.lacksNames = isManaged && !hasNames
        shown.isUnenforced = isUnenforced
        return shown
    }

    package var nextDeadline: Instant? {
        [
            fetcher.nextDeadline, survey.nextDeadline, room.nextReport, spreadsAt, reviewsAt, offersToReturningAt,
            isSaving ? nil : savesAt,
        ].lazy.compactMap(\.self).min()
    }

    /// Returns the latest refusal of this machine, if it came within the last five minutes.
    package func refusal(at now: Instant) -> (reason: Refusal.Reason, by: Endpoint)? {
        knocker.refusal(at: now)
    }

    /// Whether more machines wait than the waiting room shows.
    package func isWaitingRoomFull(at now: Instant) -> Bool { room.isOverflowing(at: now) }

    /// Returns the member that has recently offered an unrelated roster, because access was enabled twice.
    package func rival(at now: Instant) -> NodeID? { lastRival.flatMap { now - $0.at < .seconds(300) ? $0.node : nil } }

    package func isFromAdmin(_ bytes: [UInt8], signature: [UInt8], sender: NodeID) -> Bool {
        guard let appointment = roster?.appointment, appointment.admin == sender else { return false }
        return crypto.verify(signature, bytes, appointment.adminKey)
    }

    private var edition: Edition? { keys.isEmpty ? nil : signed.map { Edition($0, keys: keys) } }

    /// Schedules the admin's review after a record has changed. Changes within one second are batched.
    package mutating func noteChange(_ now: Instant) {
        if isAdmin { reviewsAt = min(now + .seconds(1), reviewsAt ?? now + .seconds(1)) }
    }

    /// Returns the first message for a machine that may have another roster, or none: an offer, or a knock if this
    /// machine has no keys. Nil in an open cluster, or if the `DoorBudget` is spent.
    package mutating func firstMessage(for endpoint: Endpoint, at now: Instant) -> DoorMessage? {
        guard isManaged, budget.spend(1, for: endpoint, at: now) else { return nil }
        return edition.map { .offer($0.stamp) } ?? knocker.knock(for: endpoint)
    }

    /// - Parameter situation: nil until the node knows the cluster's settings.
    package mutating func handle(_ input: Input, _ situation: Situation?, at now: Instant) -> [Effect] {
        switch input {
        case .message(let message, let source, let roundTrip): receive(message, from: source, roundTrip, situation, now)
        case .report(let report, let member): if let situation { receive(report, by: member, situation, now) }
        case .adminReturned: room.reportAgain(now)
        case .survey(let seed): survey.begin(with: knocker.knocks(recoveringWith: seed), now)
        case .propose(let edition):
            recentEdits.formUnion(roster?.missingEdits(of: edition.roster) ?? [])
            save(edition, isProposal: true)
        case .saved(let succeeded): saved(succeeded, situation, now)
        case .inForce(let isUnenforced):
            self.isUnenforced = isUnenforced
            shownStamp = savedStamp
            effects.append(.show)
        case .tick: break
        }
        advance(situation, now)
        defer { effects = [] }
        return effects
    }

    private mutating func advance(_ situation: Situation?, _ now: Instant) {
        for (request, source) in fetcher.advance(now) { send(request, to: source) }
        for member in survey.advance(now) { send(knocker.knock(for: member), to: member) }
        if let due = room.nextReport, due <= now {
            let reports = room.reports(now)
            if !isAdmin, let admin = roster?.admin { effects.append(.report(reports, to: admin)) }
        }
        if let due = offersToReturningAt, due <= now { offerToReturningMachines(situation, now) }
        if let due = savesAt, due <= now, !isSaving {
            savesAt = nil
            if let edition { save(edition, isProposal: false) }
        }
        if let due = spreadsAt, due <= now {
            spreadsAt = nil
            // Machines behind NAT may have a direct path to this member only.
            effects.append(.spread(toAll: true))
        }
        if let due = reviewsAt, due <= now {
            reviewsAt = nil
            if let situation { review(situation, now) }
        }
    }

    // MARK: Messages

    private mutating func receive(
        _ message: DoorMessage, from source: Endpoint, _ roundTrip: RoundTrip, _ situation: Situation?, _ now: Instant
    ) {
        switch message {
        case .offer(let theirs):
            guard budget.spend(1, for: source, at: now) else { return }
            guard theirs.anchor == anchor ?? theirs.anchor else { return noteRival(at: source, situation, now) }
            if isOutside || refusal(at: now) != nil { survey.noteSender(source) }
            if wants(theirs) || survey.isRunning(now) { send(knocker.knock(for: source), to: source) }
            if let edition, theirs < edition.stamp { send(.offer(edition.stamp), to: source) }
        case .knock(let knock):
            guard let edition, budget.spend(4, for: source, at: now) else { return }
            // A rebuilt admin learns the cluster's settings from the first listed machine that it lets in.
            guard situation != nil || edition.roster.machines[crypto.nodeID(of: knock.publicKey)] != nil else { return }
            let (answer, refused) = door.answer(knock, from: source, edition, situation ?? .unknown, now)
            if let answer { send(answer, to: source) }
            if let refused { addToWaitingRoom(refused, now) }
        case .grant(let stamp, let length, let ticket, let sealedKeys):
            guard knocker.hasKnocked, wants(stamp) || survey.wants(stamp, now), budget.spend(4, for: source, at: now)
            else { return }
            if survey.isRunning(now), let newcomers = crypto.open(sealedKeys).flatMap(NewcomerList.decode) {
                survey.add(newcomers)
            }
            let fetch = RosterFetcher.Fetch(
                source: source, stamp: stamp, length: length, ticket: ticket, sealedKeys: sealedKeys,
                roundTrip: roundTrip)
            fetcher.begin(fetch, now)
        case .want(let ticket, let wanted):
            guard let edition, budget.spend(1, for: source, at: now) else { return }
            for page in door.pages(wanted, ticket: ticket, for: source, edition)
            where budget.spend(1, for: source, at: now) {
                send(page, to: source)
            }
        case .page(let ticket, let number, let bytes):
            guard let whole = fetcher.receive(page: number, bytes, ticket: ticket, from: source),
                let theirs = SignedRoster(verifying: whole.roster, crypto), let secret = crypto.open(whole.sealedKeys)
            else { return }
            let keys = stride(from: 0, to: secret.count - 31, by: 32).map { Array(secret[$0..<$0 + 32]) }
            if theirs.stamp.anchor == anchor { survey.add(theirs, now) }
            consider(Edition(theirs, keys: keys), from: source, situation, now)
        case .refusal(let refusal):
            if knocker.hasKnocked, budget.spend(4, for: source, at: now) { receive(refusal, from: source, now) }
        }
    }

    private mutating func receive(_ refusal: Refusal, from source: Endpoint, _ now: Instant) {
        guard crypto.verify(refusal.signature, refusal.signedBytes(for: identity.nodeID), refusal.memberKey) else {
            return
        }
        let member = crypto.nodeID(of: refusal.memberKey)
        survey.noteSender(source)
        for knock in survey.note(member, with: refusal.stamp, own: roster, now) { send(.knock(knock), to: source) }
        if let edition, refusal.stamp <= edition.stamp || edition.roster.machines[member] == nil { return }
        if knocker.storeCookie(refusal.cookie, from: source) { send(knocker.knock(for: source), to: source) }
        if knocker.noteRefusal(refusal.reason, by: source, now) { effects.append(.refused(refusal.reason, by: source)) }
    }

    private mutating func receive(_ report: KnockReport, by member: NodeID, _ situation: Situation, _ now: Instant) {
        guard isAdmin, let roster, let source = situation.table[member]?.record.endpoint,
            budget.spend(4, for: source, at: now),
            let machine = door.refused(report, by: member, roster, situation, now)
        else { return }
        addToWaitingRoom(machine, now)
    }

    private mutating func addToWaitingRoom(_ machine: WaitingMachine, _ now: Instant) {
        let isNew = room.add(machine, at: now)
        if machine.reason == .needsApproval, machine.invitation.flatMap({ roster?.vacancy(of: $0) }) != nil {
            noteChange(now)
            return
        }
        // A thief must not flood the log.
        guard isNew, isAdmin, lastAnnouncement.map({ now - $0 >= Self.grace }) ?? true else { return }
        lastAnnouncement = now
        effects.append(.waiting(machine))
    }

    /// Records the member that has offered an unrelated roster. An offer is not signed, so the member is identified by
    /// its address, and the result is only displayed.
    private mutating func noteRival(at source: Endpoint, _ situation: Situation?, _ now: Instant) {
        guard let member = situation?.table.all.first(where: { $0.record.endpoints.contains(source) }) else { return }
        lastRival = (member.nodeID, now)
    }

    private mutating func send(_ message: DoorMessage, to endpoint: Endpoint) {
        effects.append(.send(message, to: endpoint))
    }

    // MARK: Rosters of others

    private func wants(_ theirs: RosterStamp) -> Bool {
        guard theirs.anchor == anchor ?? theirs.anchor else { return false }
        guard let own = signed?.stamp else { return true }
        if theirs == own { return keys.isEmpty }
        return theirs > own || isAdmin && theirs.hasSameAdmin(as: own) && !examined.contains(theirs)
    }

    private func isUsable(_ edition: Edition, with voucher: Voucher?) -> Bool {
        edition.roster.keyDigests == crypto.digests(ofKeys: edition.keys)
            && edition.roster.admits(identity.nodeID, voucher: voucher, verify: crypto.check)
    }

    private mutating func consider(_ theirs: Edition, from source: Endpoint, _ situation: Situation?, _ now: Instant) {
        guard wants(theirs.stamp), isUsable(theirs, with: knocker.voucher), saving?.isProposal != true,
            roster.map(theirs.roster.hasCodes) != false
        else { return }
        if let own = signed, own.stamp.hasSameAdmin(as: theirs.stamp) {
            if merge(theirs) { return }
            markExamined(theirs.stamp)
            guard theirs.stamp >= own.stamp else { return }
            guard theirs.roster.covers(own.roster) else {
                if !isAdmin { refusedVersion = theirs.stamp.version }
                return
            }
            if isAdmin, theirs.stamp > own.stamp { keepBackup(own) }
        }
        var theirs = theirs
        if let own = signed, !own.stamp.hasSameAdmin(as: theirs.stamp), theirs.roster.admin == identity.nodeID {
            // The disk is older than this machine's own recovery.
            keepBackup(own)
            theirs.backup = backup
        }
        apply(theirs, from: source, situation, now)
        savesAt = now
    }

    private mutating func keepBackup(_ own: SignedRoster) {
        guard !isRestored || backup == nil else { return }
        isRestored = true
        backup = BackupRoster(own)
    }

    /// Returns the backup to keep with the next edition. A backup ends with its generation, unless this machine has
    /// started the next generation.
    private func backupToKeep(with next: Edition) -> BackupRoster? {
        let kept = signed?.stamp.hasSameAdmin(as: next.stamp) == true ? backup : next.backup
        return kept?.precedes(next.stamp) == true ? kept : nil
    }

    private mutating func apply(_ new: Edition, from source: Endpoint?, _ situation: Situation?, _ now: Instant) {
        let previous = roster
        backup = backupToKeep(with: new)
        if let signed { markExamined(signed.stamp) }
        anchor = new.stamp.anchor
        signed = new.signed
        keys = new.keys
        recentEdits.formIntersection(new.roster.edits)
        knocker.forgetRefusal()
        refusedVersion = nil
        if source != nil || previous?.appointment != new.roster.appointment { unmerged = nil }
        unlistedRecords = situation?.table.all.filter { new.roster.machines[$0.nodeID] == nil }.map(\.record) ?? []
        restored = restored.union(previous.map(new.roster.undoneRemovals) ?? []).filter {
            new.roster.machines[$0] != nil
        }
        fetcher.cancel(upTo: new.stamp)
        for machine in door.update(new.roster, situation?.table ?? RecordTable(), now) { room.add(machine, at: now) }
        // Offer the roster to these endpoints directly, because gossip knows no path to them.
        for endpoint in room.release(listedIn: new.roster) + survey.senders { send(.offer(new.stamp), to: endpoint) }
        survey = RosterSurvey()
        offersToReturningAt = returning.isEmpty ? nil : now
        effects += [.applied(previous: previous, source: source), .spread(toAll: false)]
        spreadsAt = now + .milliseconds(500)
        noteChange(now)
    }

    // MARK: The disk

    private mutating func save(_ edition: Edition, isProposal: Bool) {
        guard !isSaving else { return }
        saving = (edition, isProposal)
        var state = AccessState(anchor: edition.stamp.anchor, voucher: knocker.voucher)
        state.keys = edition.keys
        state.signedRoster = edition.signed.bytes
        state.backupRoster = backupToKeep(with: edition)?.encoded ?? []
        effects.append(.save(state))
    }

    private mutating func saved(_ succeeded: Bool, _ situation: Situation?, _ now: Instant) {
        guard let (edition, isProposal) = saving.take() else { return }
        guard succeeded else {
            savesAt = now + .seconds(2)
            return noteChange(now)
        }
        savedStamp = edition.stamp
        if isProposal { apply(edition, from: nil, situation, now) }
    }

    // MARK: The admin

    /// Returns the version that a change leads to. Nil if it changes nothing.
    package func draft(_ change: AccessChange, _ table: RecordTable) throws(AccessError) -> Edition? {
        var draft: RosterDraft
        var unusedCopy: BackupRoster?
        switch change {
        case .enable(let seed):
            guard !isManaged else { throw .alreadyManaged }
            let appointment = Roster.Appointment(of: identity, generation: 1, seed: seed, crypto)
            draft = RosterDraft(Roster(appointment), keys: nil, table: table, waiting: [])
        case .recover(let seed, let removed, let options):
            let plan = try recoveryPlan(seed, usesLocalCopy: options.usesLocalCopy, at: options.time)
            let roster = plan.roster(appointing: identity, newSeed: options.newSeed)
            draft = RosterDraft(roster, keys: nil, table: table, waiting: waiting)
            // Going back would let the removed admin in again.
            if removed == nil { unusedCopy = plan.unusedCopy }
        default:
            guard let roster else { throw .notManaged }
            guard isAdmin else { throw .notAdmin }
            draft = RosterDraft(roster, keys: edition?.keys, table: table, waiting: waiting)
        }
        try draft.apply(change)
        draft.name(identity.nodeID, knocker.name)
        if draft.roster == roster, draft.keys == keys { return nil }
        var next = try draft.sign(as: identity, crypto)
        next.backup = unusedCopy
        return next
    }

    package func recoveryPlan(
        _ seed: [UInt8], usesLocalCopy: Bool, at time: ClusterTime = .zero
    ) throws(AccessError) -> RecoveryPlan {
        let kept = isAdmin && backup?.hasExpired(at: time) == false ? backup : nil
        return try RecoveryPlan(seed: seed, own: signed, backup: kept, survey, usesLocalCopy: usesLocalCopy, crypto)
    }

    /// The machines that are expected where a removed machine was: the machine itself if its removal was undone, or
    /// the successor at its public address. Empty unless this machine is the admin.
    private var returning: [(node: NodeID, endpoints: [Endpoint])] {
        guard isAdmin, let roster else { return [] }
        let invited = roster.replacements.map(\.vacancy)
        return roster.removals.compactMap { removal in
            let endpoints = removal.machine.endpoints
            if roster.machines[removal.nodeID] != nil { return (removal.nodeID, endpoints) }
            guard !invited.isEmpty, let vacancy = roster.successor(of: removal.nodeID), invited.contains(vacancy)
            else { return nil }
            return (vacancy, endpoints.filter { !$0.address.isPrivate })
        }
    }

    /// Offers the roster to the returning machines whose records are still missing. Such a machine cannot reach an
    /// admin behind NAT, and may have been the admin's only relay.
    private mutating func offerToReturningMachines(_ situation: Situation?, _ now: Instant) {
        let missing = returning.filter { situation?.table[$0.node] == nil && !$0.endpoints.isEmpty }
        // A successor may take days to come, and `feltd up` waits for a minute.
        let pause = missing.allSatisfy(\.node.isVacancy) ? Duration.seconds(30) : Self.grace
        offersToReturningAt = missing.isEmpty ? nil : now + pause
        guard let stamp = edition?.stamp else { return }
        for endpoint in missing.flatMap(\.endpoints) { send(.offer(stamp), to: endpoint) }
    }

    /// Updates the admin's roster from the table of records. An admin that is cut off closes no expired invitation:
    /// machines may have used it in time on the other side.
    private mutating func review(_ situation: Situation, _ now: Instant) {
        guard isAdmin, let edition else { return }
        guard situation.isSynchronised, !isSaving else { return noteChange(now) }
        if let unmerged, merge(unmerged) { return }
        reviewBackup(at: situation.time, now)
        let expiredBy = connected.flatMap { situation.hasMajority && now - $0.at >= Self.grace ? $0.time : nil }
        if !situation.hasMajority {
            connected = nil
        } else if connected == nil || expiredBy != nil {
            connected = (situation.time, now)
        }
        var draft = RosterDraft(edition.roster, keys: keys, table: situation.table, waiting: waiting)
        draft.fillVacancies(at: situation.time, heardSince: now + .seconds(-Self.maxKnockAgeSeconds))
        draft.review(expiredBy: expiredBy)
        if draft.roster != edition.roster, let next = try? draft.sign(as: identity, crypto) {
            save(next, isProposal: true)
        }
        if edition.roster.invitations.contains(where: \.willExpire) {
            reviewsAt = now + Self.grace
        }
        for (node, machine) in draft.roster.machines.sorted(by: { $0.key < $1.key }) where machine.isMoving {
            // A machine without a claim takes its listed subnet by itself.
            guard let subnet = machine.subnet, let record = situation.table[node]?.record, record.claim != nil,
                record.pin != subnet
            else { continue }
            effects.append(.move(node, to: subnet))
            reviewsAt = now + Self.grace
        }
    }

    private mutating func reviewBackup(at time: ClusterTime, _ now: Instant) {
        guard let kept = backup, kept.expires == nil || kept.hasExpired(at: time) else { return }
        if kept.expires == nil { backup?.expires = time + BackupRoster.lifetime } else { backup = nil }
        savesAt = now
    }

    /// Merges another version of this admin with its own.
    /// - Returns: whether a new version is being saved. False if the lower version adds nothing, or the result is too large.
    private mutating func merge(_ theirs: Edition) -> Bool {
        guard isAdmin, let own = edition else { return false }
        let higher = own.stamp < theirs.stamp ? theirs : own
        var draft = RosterDraft(higher.roster, keys: higher.keys, table: RecordTable(), waiting: [])
        draft.merge(own: own.roster, theirs: theirs.roster, recent: recentEdits)
        guard draft.roster != higher.roster else {
            if unmerged?.stamp == theirs.stamp { unmerged = nil }
            return false
        }
        guard let merged = try? draft.sign(as: identity, crypto) else {
            unmerged = theirs
            return false
        }
        keepBackup(own.signed)
        save(merged, isProposal: true)
        return true
    }

    private mutating func markExamined(_ stamp: RosterStamp) {
        guard isAdmin else { return }
        if examined.count >= Self.maxExamined { examined = [] }
        examined.insert(stamp)
    }
}
