internal import Access
internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import LeaseLedger

/// Operator commands for the roster. Each is one version and one write, so an interrupted command has happened as a
/// whole or not at all. The checks here only give the operator an answer: the receivers make their own.
struct AccessOperations: Sendable {
    let view: ClusterView

    private static let maxUses = 1_000
    private static let longestValidity = Duration.seconds(3_650 * 86_400)

    // MARK: The admin

    /// - Parameter generated: the recovery code if the request has none.
    func enable(_ request: RecoveryRequest, generated: RecoveryCode) throws -> Decision<AccessResult> {
        let code = try request.recoveryCode.map { try RecoveryCode(foundIn: $0) } ?? generated
        let seed = try seed(of: code)
        try view.checkEnabling()
        return try change(.enable(recoverySeed: seed), dryRun: request.dryRun).amended { result, view in
            result.message = "\(view.label(of: view.nodeID)) becomes the admin; old tokens and key files admit nobody"
            if !result.dryRun { (result.recoveryCode, result.recoveryLine) = (code.text, view.recoveryLine) }
            if !result.behind.isEmpty {
                result.notes.append("a machine that has not heard of it still trusts the old key")
            }
        }
    }

    func seed(of code: RecoveryCode) throws(ControlError) -> [UInt8] {
        try crypto.digest(AccessPurpose.recovery.message(Array(code.digits.utf8)))
    }

    private var crypto: any AccessCryptography {
        get throws(ControlError) {
            guard let crypto = view.setup.cryptography else {
                throw ControlError(.conflict, "the cluster is not sealed (--insecure), so it cannot keep a machine out")
            }
            return crypto
        }
    }

    // MARK: Invitations

    /// - Parameter seed: random, and the secret of the invitation.
    func invite(_ request: InvitationRequest, seed: [UInt8]) throws -> Decision<AccessResult> {
        let (groups, uses) = (try Self.groups(request.groups ?? []), request.uses ?? 1)
        guard (1...Self.maxUses).contains(uses) else {
            throw ControlError(.badRequest, "--uses \(uses) is out of range; give 1 to \(Self.maxUses)")
        }
        let expires = (request.expires ?? "24h").trimmed
        let validity = try Self.validity(expires)
        let key = try crypto.publicKey(ofSeed: seed)
        try view.checkAdmin()
        let time = try view.ledger.time(at: view.now)
        let invitation = Roster.Invitation(
            key: key, groups: groups, uses: UInt16(uses), expires: validity.map { time + $0 })
        let id = invitation.id.hexadecimal
        return try change(.invite(invitation, at: time), dryRun: request.dryRun).amended { result, view in
            result.message =
                "invitation \(id) admits \(uses) machine\(uses == 1 ? "" : "s")"
                + (groups.isEmpty ? "" : " into \(groups.joined(separator: ","))")
                + (validity == nil ? " until it is cancelled" : " within \(expires)")
            result.notes += view.notes(onGroups: groups)
            guard !result.dryRun, let token = view.token(withSeed: seed) else { return }
            (result.invitation, result.token, result.command) = (id, token.text, view.joinCommand(token))
        }
    }

    /// Nil: never.
    private static func validity(_ text: String) throws(ControlError) -> Duration? {
        if text.lowercased() == "never" { return nil }
        guard text.last?.isLetter == true, let span = try? Duration.parse(text), span >= .seconds(1),
            span <= longestValidity
        else {
            throw ControlError(
                .badRequest, "--expires \(quoted(text)) is no duration from 1s to 3650d; write 15m, 24h, 7d or never")
        }
        return span
    }

    func cancel(_ choice: InvitationChoice) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        guard choice.id.trimmed.utf8.count == 8, let id = UInt32(choice.id.trimmed, radix: 16) else {
            // The message must not contain a token.
            throw ControlError(.badRequest, "an invitation's id has eight hexadecimal digits; see: leasectl access")
        }
        return try change(.cancel(id), dryRun: choice.dryRun).amended { result, view in
            result.message = "invitation \(id.hexadecimal) is \(result.changed ? "cancelled" : "closed already")"
            result.notes += view.notes(onUsersOf: id, besides: nil)
        }
    }

    // MARK: Machines

    func approve(_ request: MachineRequest) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        let node = try view.machineToApprove(request.node)
        let replaced = try view.machine(replacedBy: node, request)
        let label = view.label(of: node)
        let claimed = view.gossip.access?.waiting.last { $0.nodeID == node }?.former
        let approval = AccessChange.approve(node, replacing: replaced, undoingRemoval: request.undoRemoval == true)
        return try change(approval, dryRun: request.dryRun).amended { result, view in
            result.message = "\(label) is listed\(result.changed ? "" : " already")"
            if let replaced {
                result.message += " in place of \(view.label(of: replaced)), which is removed"
            } else if let claimed, view.roster?.machines[claimed] != nil {
                result.notes.append(
                    "it claims to have been \(view.label(of: claimed)); to pass on that machine's subnet, groups and rules, "
                        + "run this with --replace \(claimed.short)")
            }
            if result.changed, !result.dryRun, let roster = view.roster, !roster.rules.contains(.everything),
                roster.machines[node]?.groups == [], !roster.rules.contains(where: { $0.names(node) })
            {
                result.notes.append("it is in no group, and no rule names it; see `leasectl node groups`")
            }
        }
    }

    func remove(_ request: MachineRequest) throws -> Decision<AccessResult> {
        let node = try view.machineToRemove(request)
        let label = view.label(of: node)
        var loss: String?
        if request.force != true, let claim = try view.claim(of: node) {
            loss = try view.loss(of: claim, by: node)
            if request.dryRun != true { try Consent.sparingContainers.check(loss) }
        }
        let notes = view.notes(onRemoving: node) + [loss].compactMap(\.self) + view.notes(onUndoingRemovalOf: node)
        guard view.roster?.admin == node else {
            return try change(.remove(node), dryRun: request.dryRun).amended { result, _ in
                result.message =
                    "\(label) is removed\(result.changed ? ", and the cluster gets a new key" : " already")"
                result.notes += notes
            }
        }
        var recovery = RecoveryRequest(recoveryCode: request.recoveryCode, force: request.force, dryRun: request.dryRun)
        recovery.local = request.local
        return try RecoveryOperations(view: view).recover(recovery, removing: node).amended { result, _ in
            result.message = "\(label) is removed, and \(result.message)"
            result.notes += notes
        }
    }

    /// `node ban` in a managed cluster.
    func ban(_ request: LeaseRequest) throws -> Decision<BanInfo> {
        try view.checkAdmin()
        let node = try view.machineToShutOut(request.node ?? "")
        let plain = try view.ban(LeaseRequest(node: "\(node)", dryRun: request.dryRun)).2
        let removal = MachineRequest(node: "\(node)", force: request.force, dryRun: request.dryRun)
        return try remove(removal).map { result, view in
            let behind =
                result.behind.isEmpty ? [] : ["not heard yet by \(result.behind.map(\.node).joined(separator: ", "))"]
            let traffic = result.dryRun ? Array((result.traffic ?? []).prefix(8)) : []
            var info = plain
            (info.node, info.alreadyBanned) = (view.name(of: node), !result.changed)
            info.advice = ([result.message] + traffic + result.notes + behind).joined(separator: "; ").shown
            return info
        }
    }

    func setGroups(_ request: MachineRequest) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        guard let given = request.groups else { throw ControlError(.badRequest, "name the groups, or none with []") }
        let (node, groups) = (try view.machine(request.node), try Self.groups(given))
        let lost = (view.gossip.ledger?.table.policy?.groups[node] ?? []).filter { !groups.contains($0) }
        return try change(.groups(node, groups), dryRun: request.dryRun).amended { result, view in
            if !lost.isEmpty { result.notes.append("it leaves \(lost.joined(separator: ","))") }
            result.notes += view.notes(onGroups: groups)
            let list = groups.isEmpty ? "no group" : groups.joined(separator: ",")
            result.message = "\(view.label(of: node)) is in \(list)"
        }
    }

    private static func groups(_ texts: [String]) throws(ControlError) -> [String] {
        let names = Set(texts.map { $0.trimmed.lowercased() }).sorted()
        if let wrong = names.first(where: { !Roster.isGroupName($0) }) {
            throw ControlError(
                .badRequest,
                "\(quoted(wrong)) cannot name a group; use up to \(Roster.longestGroup) letters, digits, - and _, and not all or self"
            )
        }
        guard names.count <= Roster.maxGroups else {
            throw ControlError(
                .badRequest, "\(names.count) groups are too many; a machine has at most \(Roster.maxGroups)")
        }
        return names
    }

    // MARK: Rules and keys

    func allow(_ request: RuleRequest) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        let (rule, isRemoval) = (try view.rule(request), request.remove == true)
        return try change(isRemoval ? .disallow(rule) : .allow(rule), dryRun: request.dryRun).amended { result, view in
            var policy = AccessPolicy()
            for case .machine(let node) in [rule.from, rule.to] {
                policy.names[node] = view.rosterName(of: node) ?? view.name(of: node)
            }
            let verb = isRemoval ? "is removed" : result.changed ? "is added" : "stands already"
            result.message = "`\(policy.words(of: rule))` \(verb)"
            for word in Set([request.from, request.to].map { $0.trimmed.lowercased() }).sorted()
            where !isRemoval && (try? view.meanings(of: word).count) ?? 0 > 1 {
                result.notes.append("\(word) means the group here; \(view.disambiguation(word))")
            }
            if view.gossip.settings?.backend.carriesPackets == false {
                result.notes.append("this cluster's backend carries no packets, so no machine enforces the rules")
            }
            if isRemoval, let others = view.rulesThatOverlap(rule, isDryRun: result.dryRun) {
                result.notes.append("some of that traffic is still allowed by \(others)")
            }
            if rule != .everything, view.roster?.rules.contains(.everything) == true {
                result.notes.append(
                    "`allow all all` still lets everything through; end that with: leasectl allow all all --remove")
            } else if isRemoval, view.roster?.rules.allSatisfy({ $0 == rule }) == true {
                result.notes.append("no rule is left, so no container reaches another machine's")
            }
        }
    }

    func changeKeys(dryRun: Bool?, _ edit: (inout KeyRingState) throws -> Void) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        guard view.gossip.access?.isOutside == false, var ring = view.keysInUse else {
            throw view.describe(AccessError.notManaged)
        }
        try edit(&ring)
        return try change(.keys(ring.ring.keys.map(\.bytes)), dryRun: dryRun)
    }

    /// Makes a change, and gives this node's kernel and the live members a moment to follow.
    /// - Parameter given: the roster that the result is compared with. By default this node's.
    func change(_ change: AccessChange, dryRun: Bool?, from given: Roster? = nil) throws -> Decision<AccessResult> {
        let edition = try view.draft(change)
        let new = edition?.roster
        let version = (new ?? view.roster)?.version ?? 0
        var result = AccessResult(dryRun: dryRun == true, changed: new != nil, version: version)
        if let new, new.version == 1 {
            result.listed = new.machines.map { "\($0.value.name) (\($0.key.short))" }.sorted()
        }
        if let old = given ?? view.roster, let new {
            let difference = RosterDifference(from: old, to: new, table: view.gossip.ledger?.table ?? RecordTable())
            (result.changes, result.traffic) = (difference.changes, difference.traffic)
        }
        if let refusal = view.accessStatus?.refusal, new?.version != 1 {
            result.notes.append("others may ignore this, since \(refusal)")
        }
        guard !result.dryRun else { return Decision(result) }
        let publishing = edition.map { [CommandEffect.publishRoster($0)] } ?? []
        return Decision(result, effects: publishing + [.awaitRoster(version: version)]).amended { result, view in
            result.behind = view.accessInfo.machines(behind: version)
        }
    }
}

extension Decision where Reply == AccessResult {
    /// Completes the reply, once the effects have happened.
    func amended(_ edit: @escaping @Sendable (inout AccessResult, ClusterView) -> Void) -> Decision {
        map { reply, view in
            var result = reply
            edit(&result, view)
            return result
        }
    }
}

extension ClusterView {
    /// The version that a change leads to. Nil if it changes nothing.
    func draft(_ change: AccessChange) throws -> Edition? {
        guard let access = gossip.access else { return nil }
        guard !access.isSaving else { throw Question.rosterSaved }
        do {
            return try access.draft(change, gossip.ledger?.table ?? RecordTable())
        } catch {
            throw describe(error)
        }
    }

    /// Whether this node's kernel and all live members apply that version or a later one.
    func isRosterInForce(_ version: UInt64) -> Bool {
        let info = accessInfo
        return info.applying != true && !info.machines(behind: version).contains { $0.liveness?.isLive == true }
    }
}
