internal import Access
internal import Addressing
package import ControlAPI
internal import Dataplane
internal import Formats
internal import Gossip
internal import Keys
internal import LeaseLedger

/// Operator commands for the roster. Each is one version and one write, so an interrupted command has happened as a
/// whole or not at all. The checks here only give the operator an answer: the receivers make their own.
package struct AccessOperations: Sendable {
    let view: ClusterView

    private static let maxUses = 1_000
    private static let maxValidity = Duration.seconds(3_650 * 86_400)

    package init(view: ClusterView) { self.view = view }

    // MARK: The admin

    /// - Parameter generated: the recovery code if the request has none.
    package func enable(_ request: RecoveryRequest, generated: RecoveryCode) throws -> Decision<AccessResult> {
        let code = try request.recoveryCode.map { try RecoveryCode(foundIn: $0) } ?? generated
        let seed = try seed(of: code)
        try view.checkEnabling()
        let proposal = try RosterProposal(.enable(recoverySeed: seed), in: view, dryRun: request.dryRun)
        return proposal.decision.amended { result, view in
            result.message = "\(view.label(of: view.nodeID)) becomes the admin; old tokens and key files admit nobody"
            if !result.dryRun {
                result.recoveryCode = code.text
                result.recoveryLine = view.recoveryLine
            }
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
    package func invite(_ request: InvitationRequest, seed: [UInt8]) throws -> Decision<AccessResult> {
        if let word = request.replace { return try invite(replacing: word, request, random: seed) }
        if request.needsApproval == true { return try inviteForApproval(request, seed: seed) }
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
        var proposal = try RosterProposal(.invite(invitation, at: time), in: view, dryRun: request.dryRun)
        proposal.result.message =
            "invitation \(id) admits \(uses) machine\(uses == 1 ? "" : "s")"
            + (groups.isEmpty ? "" : " into \(groups.joined(separator: ","))")
            + (validity == nil ? " until it is cancelled" : " within \(expires)")
        return announce(invitation, seed: seed, proposal)
    }

    private func inviteForApproval(_ request: InvitationRequest, seed: [UInt8]) throws -> Decision<AccessResult> {
        guard request.uses == nil, request.expires == nil else {
            throw ControlError(
                .badRequest, "--needs-approval admits nobody and never expires; leave --uses and --expires out")
        }
        var invitation = Roster.Invitation(
            key: try crypto.publicKey(ofSeed: seed), groups: try Self.groups(request.groups ?? []), uses: 0)
        invitation.state = .needsApproval
        try view.checkAdmin()
        var proposal = try RosterProposal(.invite(invitation, at: .zero), in: view, dryRun: request.dryRun)
        proposal.result.message =
            "invitation \(invitation.id.hexadecimal) admits nobody: each machine waits for `leasectl node approve`"
            + (invitation.groups.isEmpty ? "" : ", and then joins \(invitation.groups.joined(separator: ","))")
        return announce(invitation, seed: seed, proposal)
    }

    private func invite(replacing word: String, _ request: InvitationRequest, random: [UInt8]) throws
        -> Decision<AccessResult>
    {
        guard request.groups ?? [] == [], request.uses == nil, request.needsApproval != true else {
            throw ControlError(
                .badRequest,
                "--replace admits one machine into the former one's groups; leave --group, --uses and --needs-approval out"
            )
        }
        let expires = (request.expires ?? "24h").trimmed
        let validity = try Self.validity(expires)
        let seed = Array(random.dropLast(JoinToken.replacementMark.count)) + JoinToken.replacementMark
        let key = try crypto.publicKey(ofSeed: seed)
        let node = try view.machine(toVacate: word)
        let time = try view.ledger.time(at: view.now)
        var invitation = Roster.Invitation(key: key, uses: 0, expires: validity.map { time + $0 })
        invitation.state = .needsApproval
        var proposal = try RosterProposal(
            .vacate(node, for: invitation, name: word.trimmed), in: view, dryRun: request.dryRun)
        guard let roster = proposal.roster, let vacancy = roster.vacancy(of: invitation.id),
            let name = roster.machines[vacancy]?.name
        else { throw view.describe(AccessError.notMember(node)) }
        let relaying = view.notes(onLosingRelay: node, isReplaced: true)
        if view.gossip.isLive(node), request.force != true {
            let warning = "\(view.label(of: node)) is alive, and would be cut off at once"
            if request.dryRun != true { try Consent.sparingContainers.check(([warning] + relaying).summary) }
            proposal.result.notes.append("this needs --force, because the machine is alive")
        }
        // The place keeps its traffic, but the machine does not.
        if proposal.result.traffic == [] { proposal.result.traffic = nil }
        proposal.result.message =
            "invitation \(invitation.id.hexadecimal) admits one machine in place of \(name)"
            + (validity == nil ? ", until it is cancelled" : ", within \(expires)")
        if !node.isVacancy, view.roster?.hasRemoved(node) == false {
            proposal.result.notes += view.notes(onRemoving: node, in: roster) + relaying
            proposal.result.notes += view.notes(onUndoingRemovalOf: node)
        }
        proposal.result.notes.append("the new machine joins as soon as this admin is reachable")
        return announce(invitation, seed: seed, proposal, name: name)
    }

    /// - Parameter name: the name that the join command gives to the machine.
    private func announce(
        _ invitation: Roster.Invitation, seed: [UInt8], _ proposal: RosterProposal, name: String = ""
    ) -> Decision<AccessResult> {
        var proposal = proposal
        proposal.result.notes += view.notes(onGroups: invitation.groups)
        return proposal.decision.amended { result, view in
            guard !result.dryRun, let token = view.token(withSeed: seed) else { return }
            result.invitation = invitation.id.hexadecimal
            result.token = token.text
            result.command = view.joinCommand(token, name: name)
        }
    }

    /// Parses the value of --expires. Returns nil for "never".
    private static func validity(_ text: String) throws(ControlError) -> Duration? {
        if text.lowercased() == "never" { return nil }
        guard text.last?.isLetter == true, let span = try? Duration.parse(text), span >= .seconds(1),
            span <= maxValidity
        else {
            throw ControlError(
                .badRequest, "--expires \(quoted(text)) is no duration from 1s to 3650d; write 15m, 24h, 7d or never")
        }
        return span
    }

    package func cancel(_ choice: InvitationChoice) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        guard choice.id.trimmed.utf8.count == 8, let id = UInt32(choice.id.trimmed, radix: 16) else {
            // The message must not contain a token.
            throw ControlError(.badRequest, "an invitation's id has eight hexadecimal digits; see: leasectl access")
        }
        var proposal = try RosterProposal(.cancel(id), in: view, dryRun: choice.dryRun)
        let state = proposal.result.changed ? "cancelled" : "closed already"
        proposal.result.message = "invitation \(id.hexadecimal) is \(state)"
        if let roster = proposal.roster { proposal.result.notes += view.notes(onUsersOf: id, in: roster) }
        return proposal.decision
    }

    // MARK: Machines

    package func approve(_ request: MachineRequest) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        let node = try view.machineToApprove(request.node)
        let replaced = try view.machine(replacedBy: node, request)
        var proposal = try RosterProposal(
            .approve(node, replacing: replaced, undoingRemoval: request.undoRemoval == true), in: view,
            dryRun: request.dryRun, sparesContainers: request.force != true)
        let claimed = view.gossip.access?.waiting.last { $0.nodeID == node }?.previous
        var result = proposal.result
        result.message = "\(view.label(of: node)) is listed\(result.changed ? "" : " already")"
        if let replaced, !replaced.isVacancy {
            result.message += " in place of \(view.label(of: replaced)), which is removed"
        } else if let claimed, view.roster?.machines[claimed] != nil {
            result.notes.append(
                "it claims to have been \(view.label(of: claimed)); to pass on that machine's subnet, groups and rules, "
                    + "run this with --replace \(claimed.short)")
        }
        if let roster = proposal.roster { result.notes += view.notes(onNameOf: node, in: roster) }
        if result.changed, let roster = proposal.roster, !roster.rules.contains(.everything),
            roster.machines[node]?.groups == [], !roster.rules.contains(where: { $0.names(node) })
        {
            result.notes.append("it is in no group, and no rule names it; see `leasectl node groups`")
        }
        proposal.result = result
        return proposal.decision
    }

    package func remove(_ request: MachineRequest) throws -> Decision<AccessResult> {
        try remove(view.machine(request.node, for: .removal), request)
    }

    private func remove(_ node: NodeID, _ request: MachineRequest) throws -> Decision<AccessResult> {
        try view.checkRemoval(of: node, request)
        let label = view.label(of: node)
        var proposal: RosterProposal
        if view.roster?.admin == node {
            var recovery = RecoveryRequest(
                recoveryCode: request.recoveryCode, force: request.force, dryRun: request.dryRun)
            recovery.local = request.local
            proposal = try RecoveryOperations(view: view).propose(recovery, removing: node)
            proposal.result.message = "\(label) is removed, and \(proposal.result.message)"
        } else {
            proposal = try RosterProposal(
                .remove(node), in: view, dryRun: request.dryRun, sparesContainers: request.force != true)
            let rotation = node.isVacancy ? "" : ", and the cluster gets a new key"
            let ending = proposal.result.changed ? rotation : " already"
            proposal.result.message = "\(label) is removed\(ending)"
        }
        if let roster = proposal.roster { proposal.result.notes += view.notes(onRemoving: node, in: roster) }
        proposal.result.notes += view.notes(onLosingRelay: node)
        proposal.result.notes += view.notes(onUndoingRemovalOf: node)
        return proposal.decision
    }

    /// `node ban` in a managed cluster.
    func ban(_ request: LeaseRequest) throws -> Decision<BanInfo> {
        try view.checkAdmin()
        let node = try view.machine(request.node ?? "", for: .removal)
        let (plain, name) = (try view.ban(node, dryRun: request.dryRun).info, view.name(of: node))
        let removal = MachineRequest(node: "\(node)", force: request.force, dryRun: request.dryRun)
        return try remove(node, removal).map { result, _ in
            var phrases = [result.message] + (result.effects ?? []) + result.notes
            if !result.behind.isEmpty {
                phrases.append("not heard yet by \(result.behind.map(\.node).joined(separator: ", "))")
            }
            var info = plain
            info.node = name
            info.alreadyBanned = !result.changed
            info.advice = phrases.joined(separator: "; ").shown
            return info
        }
    }

    package func setGroups(_ request: MachineRequest) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        guard let given = request.groups else { throw ControlError(.badRequest, "name the groups, or none with []") }
        let (node, groups) = (try view.machine(request.node), try Self.groups(given))
        let lost = (view.gossip.ledger?.table.policy?.groups[node] ?? []).filter { !groups.contains($0) }
        var proposal = try RosterProposal(.groups(node, groups), in: view, dryRun: request.dryRun)
        if !lost.isEmpty { proposal.result.notes.append("it leaves \(lost.joined(separator: ","))") }
        proposal.result.notes += view.notes(onGroups: groups)
        let list = groups.isEmpty ? "no group" : groups.joined(separator: ",")
        proposal.result.message = "\(view.label(of: node)) is in \(list)"
        return proposal.decision
    }

    private static func groups(_ texts: [String]) throws(ControlError) -> [String] {
        let names = Set(texts.map { $0.trimmed.lowercased() }).sorted()
        if let wrong = names.first(where: { !Roster.isGroupName($0) }) {
            throw ControlError(
                .badRequest,
                "\(quoted(wrong)) cannot name a group; use up to \(Roster.maxGroupNameLength) letters, digits, - and _, and not all or self"
            )
        }
        guard names.count <= Roster.maxGroups else {
            throw ControlError(
                .badRequest, "\(names.count) groups are too many; a machine has at most \(Roster.maxGroups)")
        }
        return names
    }

    // MARK: Rules and keys

    package func allow(_ request: RuleRequest) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        let (rule, isRemoval) = (try view.rule(request), request.remove == true)
        var proposal = try RosterProposal(isRemoval ? .disallow(rule) : .allow(rule), in: view, dryRun: request.dryRun)
        var policy = AccessPolicy()
        for case .machine(let node) in rule.hosts {
            policy.names[node] = view.rosterName(of: node) ?? view.name(of: node)
        }
        var result = proposal.result
        let verb = isRemoval ? "is removed" : result.changed ? "is added" : "stands already"
        result.message = "`\(policy.words(of: rule))` \(verb)"
        for whole in rule.services.map(\.description) where !isRemoval && ["tcp", "udp"].contains(whole) {
            result.notes.append("it opens every \(whole.uppercased()) port")
        }
        for word in Set([request.from, request.to].map { $0.trimmed.lowercased() }).sorted()
        where !isRemoval && (try? view.meanings(of: word).count) ?? 0 > 1 {
            result.notes.append("\(word) means the group here; \(view.disambiguation(word))")
        }
        if view.gossip.settings?.backend.carriesPackets == false {
            result.notes.append("this cluster's backend carries no packets, so no machine enforces the rules")
        }
        if !isRemoval, let roster = proposal.roster {
            result.notes += view.notes(onContainerIn: rule, view.policy(of: roster))
        }
        if isRemoval, let roster = proposal.roster, let others = view.rulesThatOverlap(rule, in: roster) {
            result.notes.append("some of that traffic is still allowed by \(others)")
        }
        if rule != .everything, proposal.roster?.rules.contains(.everything) == true {
            result.notes.append(
                "`allow all all` still lets everything through; end that with: leasectl allow all all --remove")
            if !isRemoval, rule.to.container == nil {
                result.notes.append("on a machine with firewalld, this rule also opens the machine's own ports")
            }
        }
        proposal.result = result
        return proposal.decision
    }

    func changeKeys(dryRun: Bool?, _ edit: (inout KeyRingState) throws -> Void) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        guard view.gossip.access?.isOutside == false, var ring = view.keysInUse else {
            throw view.describe(AccessError.notManaged)
        }
        try edit(&ring)
        return try RosterProposal(.keys(ring.ring.keys.map(\.bytes)), in: view, dryRun: dryRun).decision
    }
}
