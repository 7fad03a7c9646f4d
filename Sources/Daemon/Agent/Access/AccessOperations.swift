internal import Access
internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import LeaseLedger

/// Operator commands for the roster. Each is one version and one write, so an interrupted command has happened as a
/// whole or not at all. The checks here only give the operator an answer: the receivers make their own.
struct AccessOperations: Sendable {
    let daemon: Daemon

    private static let maxUses = 1_000
    private static let longestValidity = Duration.seconds(3_650 * 86_400)

    // MARK: The admin

    func enable(_ request: RecoveryRequest) async throws -> AccessResult {
        let code = try request.recoveryCode.map { try RecoveryCode(foundIn: $0) } ?? RecoveryCode()
        let seed = try seed(of: code)
        var result = try await change(dryRun: request.dryRun) { view in
            try view.checkEnabling()
            return .enable(recoverySeed: seed)
        }
        result.message = "\(await ownLabel) becomes the admin; old tokens and key files admit nobody"
        if !result.dryRun { (result.recoveryCode, result.recoveryLine) = (code.text, await daemon.view.recoveryLine) }
        if !result.behind.isEmpty { result.notes.append("a machine that has not heard of it still trusts the old key") }
        return result
    }

    func seed(of code: RecoveryCode) throws(ControlError) -> [UInt8] {
        try crypto.digest(AccessPurpose.recovery.message(Array(code.digits.utf8)))
    }

    private var crypto: NodeCryptography {
        get throws(ControlError) {
            guard let crypto = daemon.context.cryptography else {
                throw ControlError(.conflict, "the cluster is not sealed (--insecure), so it cannot keep a machine out")
            }
            return crypto
        }
    }

    private var ownLabel: String { get async { await daemon.view.label(of: daemon.nodeID) } }

    // MARK: Invitations

    func invite(_ request: InvitationRequest) async throws -> AccessResult {
        let (groups, uses) = (try Self.groups(request.groups ?? []), request.uses ?? 1)
        guard (1...Self.maxUses).contains(uses) else {
            throw ControlError(.badRequest, "--uses \(uses) is out of range; give 1 to \(Self.maxUses)")
        }
        let expires = (request.expires ?? "24h").trimmed
        let validity = try Self.validity(expires)
        let seed = ClusterKey().bytes
        let key = try crypto.publicKey(ofSeed: seed)
        var result = try await change(dryRun: request.dryRun) { view in
            try view.checkAdmin()
            let time = try view.ledger.time(at: view.now)
            let expires = validity.map { time + $0 }
            return .invite(Roster.Invitation(key: key, groups: groups, uses: UInt16(uses), expires: expires), at: time)
        }
        let id = Roster.Invitation.id(ofKey: key).hexadecimal
        result.message =
            "invitation \(id) admits \(uses) machine\(uses == 1 ? "" : "s")"
            + (groups.isEmpty ? "" : " into \(groups.joined(separator: ","))")
            + (validity == nil ? " until it is cancelled" : " within \(expires)")
        let view = await daemon.view
        result.notes += view.notes(onGroups: groups)
        guard !result.dryRun, let token = view.token(withSeed: seed) else { return result }
        (result.invitation, result.token, result.command) = (id, token.text, view.joinCommand(token))
        return result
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

    func cancel(_ choice: InvitationChoice) async throws -> AccessResult {
        try await daemon.view.checkAdmin()
        guard choice.id.trimmed.utf8.count == 8, let id = UInt32(choice.id.trimmed, radix: 16) else {
            // The message must not contain a token.
            throw ControlError(.badRequest, "an invitation's id has eight hexadecimal digits; see: leasectl access")
        }
        var result = try await change(dryRun: choice.dryRun) { _ in .cancel(id) }
        let notes = await daemon.view.notes(onUsersOf: id, besides: nil)
        result.message = "invitation \(id.hexadecimal) is \(result.changed ? "cancelled" : "closed already")"
        result.notes += notes
        return result
    }

    // MARK: Machines

    func approve(_ request: MachineRequest) async throws -> AccessResult {
        try await daemon.view.checkAdmin()
        let node = try await daemon.view.machineToApprove(request.node)
        let former = try await daemon.view.machine(replacedBy: node, request)
        let label = await daemon.view.label(of: node)
        let claimed = await daemon.view.gossip.access?.waiting.last { $0.nodeID == node }?.former
        var result = try await change(dryRun: request.dryRun) { _ in
            .approve(node, replacing: former, undoingRemoval: request.undoRemoval == true)
        }
        result.message = "\(label) is listed\(result.changed ? "" : " already")"
        let view = await daemon.view
        if let former {
            result.message += " in place of \(view.label(of: former)), which is removed"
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
        return result
    }

    func remove(_ request: MachineRequest) async throws -> AccessResult {
        let node = try await daemon.view.machineToRemove(request)
        let (label, notes) = (await daemon.view.label(of: node), await daemon.view.notes(onRemoving: node))
        let undoing = await daemon.view.notes(onUndoingRemovalOf: node)
        var loss: String?
        if request.force != true, let claim = try await daemon.view.claim(of: node) {
            loss = await LeaseOperations(daemon: daemon).loss(of: claim, by: node)
            if request.dryRun != true { try Consent.sparingContainers.check(loss) }
        }
        var result: AccessResult
        if await daemon.view.roster?.admin == node {
            var recovery = RecoveryRequest(
                recoveryCode: request.recoveryCode, force: request.force, dryRun: request.dryRun)
            recovery.local = request.local
            result = try await RecoveryOperations(daemon: daemon).recover(recovery, removing: node)
            result.message = "\(label) is removed, and \(result.message)"
        } else {
            result = try await change(dryRun: request.dryRun) { _ in .remove(node) }
            result.message = "\(label) is removed\(result.changed ? ", and the cluster gets a new key" : " already")"
        }
        result.notes += notes + [loss].compactMap(\.self) + undoing
        return result
    }

    /// `node ban` in a managed cluster.
    func ban(_ request: LeaseRequest) async throws -> BanInfo {
        try await daemon.view.checkAdmin()
        let node = try await daemon.view.machineToShutOut(request.node ?? "")
        var info = try await daemon.view.ban(LeaseRequest(node: "\(node)", dryRun: request.dryRun)).2
        let result = try await remove(MachineRequest(node: "\(node)", force: request.force, dryRun: request.dryRun))
        let behind =
            result.behind.isEmpty ? [] : ["not heard yet by \(result.behind.map(\.node).joined(separator: ", "))"]
        (info.node, info.alreadyBanned) = (await daemon.name(of: node), !result.changed)
        let traffic = result.dryRun ? Array((result.traffic ?? []).prefix(8)) : []
        info.advice = ([result.message] + traffic + result.notes + behind).joined(separator: "; ").shown
        return info
    }

    func setGroups(_ request: MachineRequest) async throws -> AccessResult {
        try await daemon.view.checkAdmin()
        guard let given = request.groups else { throw ControlError(.badRequest, "name the groups, or none with []") }
        let (node, groups) = (try await daemon.view.machine(request.node), try Self.groups(given))
        let former = await daemon.view.gossip.ledger?.table.policy?.groups[node] ?? []
        var result = try await change(dryRun: request.dryRun) { _ in .groups(node, groups) }
        if case let lost = former.filter({ !groups.contains($0) }), !lost.isEmpty {
            result.notes.append("it leaves \(lost.joined(separator: ","))")
        }
        result.notes += await daemon.view.notes(onGroups: groups)
        let list = groups.isEmpty ? "no group" : groups.joined(separator: ",")
        result.message = "\(await daemon.view.label(of: node)) is in \(list)"
        return result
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

    func allow(_ request: RuleRequest) async throws -> AccessResult {
        try await daemon.view.checkAdmin()
        let (rule, isRemoval) = (try await daemon.view.rule(request), request.remove == true)
        var result = try await change(dryRun: request.dryRun) { _ in isRemoval ? .disallow(rule) : .allow(rule) }
        let view = await daemon.view
        var policy = AccessPolicy()
        for case .machine(let node) in [rule.from, rule.to] {
            policy.names[node] = view.rosterName(of: node) ?? view.name(of: node)
        }
        result.message =
            "`\(policy.words(of: rule))` \(isRemoval ? "is removed" : result.changed ? "is added" : "stands already")"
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
        return result
    }

    func changeKeys(dryRun: Bool?, _ edit: @Sendable (inout KeyRingState) throws -> Void) async throws {
        _ = try await change(dryRun: dryRun) { view in
            try view.checkAdmin()
            guard view.gossip.access?.isOutside == false, var ring = view.keysInUse else {
                throw AccessError.notManaged
            }
            try edit(&ring)
            return .keys(ring.ring.keys.map(\.bytes))
        }
    }

    /// Makes a change, and gives this node's kernel and the live members a moment to follow.
    /// - Parameter given: the roster that the result is compared with. By default this node's.
    func change(
        dryRun: Bool?, from given: Roster? = nil, _ make: @Sendable (ClusterView) throws -> AccessChange
    ) async throws -> AccessResult {
        let refusal = await daemon.view.accessStatus?.refusal
        let (own, table) = (await daemon.view.roster, await daemon.gossip.ledger?.table ?? RecordTable())
        let new = try await daemon.changeRoster(dryRun: dryRun == true, make)?.roster
        let current = await daemon.view.roster
        var result = AccessResult(dryRun: dryRun == true, changed: new != nil, version: (new ?? current)?.version ?? 0)
        if let new, new.version == 1 {
            result.listed = new.machines.map { "\($0.value.name) (\($0.key.short))" }.sorted()
        }
        if let old = given ?? own, let new {
            let difference = RosterDifference(from: old, to: new, table: table)
            (result.changes, result.traffic) = (difference.changes, difference.traffic)
        }
        if let refusal, new?.version != 1 { result.notes.append("others may ignore this, since \(refusal)") }
        guard !result.dryRun else { return result }
        let deadline = ContinuousClock.now + .milliseconds(1_500)
        var isDone = false
        repeat {
            try await Task.sleep(for: .milliseconds(20))
            let info = await daemon.view.accessInfo
            result.behind = info.machines(behind: result.version)
            isDone = info.applying != true && !result.behind.contains { $0.liveness?.isLive == true }
        } while !isDone && ContinuousClock.now < deadline
        return result
    }
}
