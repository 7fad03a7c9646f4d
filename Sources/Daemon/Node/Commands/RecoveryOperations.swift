internal import Access
internal import Addressing
package import ControlAPI
internal import Formats
internal import Gossip
internal import LeaseLedger

/// Makes this machine the admin with the recovery code, on a member or on a machine that replaces a lost admin.
package struct RecoveryOperations: Sendable {
    let view: ClusterView

    package init(view: ClusterView) { self.view = view }

    package func recover(_ request: RecoveryRequest) throws -> Decision<AccessResult> {
        try propose(request, removing: nil).decision
    }

    func propose(_ request: RecoveryRequest, removing removed: NodeID?) throws -> RosterProposal {
        let access = AccessOperations(view: view)
        let seed = try access.seed(of: RecoveryCode(foundIn: request.recoveryCode ?? ""))
        let newCode = try request.newRecoveryCode.map { text throws(ControlError) in try RecoveryCode(foundIn: text) }
        let plan = try plan(seed, usesLocalCopy: request.local == true)
        try view.checkRecovery(plan, request)
        var options = RecoveryOptions()
        options.replacing = try view.machineToReplace(in: plan, request)
        options.usesLocalCopy = request.local == true
        options.newSeed = try newCode.map(access.seed)
        options.time = view.clusterTime
        func draft(_ options: RecoveryOptions, sparesContainers: Bool) throws -> RosterProposal {
            try RosterProposal(
                .recover(recoverySeed: seed, removing: removed, options: options), in: view, dryRun: request.dryRun,
                sparesContainers: sparesContainers, from: plan.newest)
        }
        // Here --force answers a doubt about the roster, so it cannot also give up this machine's containers.
        let move = try draft(options, sparesContainers: false).displaced.first { $0.node == view.nodeID }
        options.keepsSubnet = move?.to != nil
        var proposal = try draft(options, sparesContainers: removed != nil && request.force != true)

        var result = proposal.result
        result.message =
            "\(view.label(of: view.nodeID)) becomes the admin, with a new key; "
            + "all invitations are closed, except those that need approval"
        let since = plan.local.map { RosterDifference(from: $0, to: plan.newest, table: RecordTable()) }
        if let changes = since?.words().all, !changes.isEmpty { result.changesSinceLocalCopy = changes }
        if since?.grantsAccess == true, !options.usesLocalCopy, removed == nil {
            result.notes.append(
                "the changes since this machine's copy stay in force; if an intruder made them, undo them within seven "
                    + "days of the restore: `leasectl access recover --local -`")
        }
        if let doubt = view.doubt(about: plan, request) { result.notes.append(doubt.text) }
        if options.usesLocalCopy { result.notes += notes(onLocalCopyIn: plan) }
        result.notes += notes(
            on: plan, replacing: options.replacing, removing: removed, keepsSubnet: options.keepsSubnet)
        if let move, let subnet = move.to, !proposal.displaced.contains(where: { $0.node == move.node }) {
            result.notes.append(
                "this machine stays in \(move.from), where containers run; to move it to \(subnet), run `leasectl reserve "
                    + "self \(subnet) --force`, and restart them")
        }
        if let newCode, !result.dryRun { result.recoveryCode = newCode.text }
        result.notes.append(
            "check the machines, groups and rules with `leasectl access`: a thief may have changed them")
        proposal.result = result
        return proposal
    }

    private func notes(onLocalCopyIn plan: RecoveryPlan) -> [String] {
        guard plan.base != plan.newest else {
            return [
                "this machine's copy is the newest roster that it knows, so --local undoes nothing; to go back to a "
                    + "backup, restore it without /etc/machine-id"
            ]
        }
        guard plan.newest.admin == view.nodeID else { return [] }
        let origin = "--local goes back to version \(plan.base.version), which the restored disk had"
        guard plan.base.admin == view.nodeID else { return [origin] }
        return [
            origin,
            "this machine has the same identity as before, so an intruder who has copied it can still sign rosters; to end "
                + "that, reinstall the machine, restore the backup without /etc/machine-id, and run `leasectl access "
                + "recover --local -` again",
        ]
    }

    /// Returns notes on what happens to the previous admin, and to the groups and rules that this machine might expect.
    private func notes(on plan: RecoveryPlan, replacing replaced: NodeID?, removing removed: NodeID?, keepsSubnet: Bool)
        -> [String]
    {
        var notes: [String] = []
        if plan.base.hasRemoved(view.nodeID) {
            notes.append("this machine was removed, and does not get the groups and rules back that it had then")
        }
        if let replaced, plan.base.hasRemoved(replaced) {
            let heir = plan.base.successor(of: replaced)
            let fix =
                heir == nil ? "; to take them over, run: leasectl node approve self --replace \(replaced.short)" : ""
            notes.append(
                "\(view.label(of: replaced, in: plan.base)) was removed earlier, so its groups and rules do not pass on\(fix)"
            )
        } else if let replaced {
            let inheritance = keepsSubnet ? "groups and rules" : "subnet, groups and rules"
            notes.append("it replaces \(view.label(of: replaced, in: plan.base)), whose \(inheritance) pass on")
        }
        if case let previous = plan.base.admin, ![view.nodeID, removed, replaced].contains(previous) {
            notes.append(
                "\(view.label(of: previous, in: plan.base)) is still a member; if it is lost or stolen, take over its subnet, "
                    + "groups and rules with `leasectl access recover --replace \(previous.short) -`, or drop them with "
                    + "`leasectl node remove \(previous.short) --force`")
        }
        return notes
    }

    /// Fetches the members' rosters first, unless this node hears them and so has the newest.
    private func plan(_ seed: [UInt8], usesLocalCopy: Bool) throws -> RecoveryPlan {
        if !view.isInTouch, !view.answers.hasSurveyed {
            guard view.gossip.isManaged else { throw view.describe(AccessError.notManaged) }
            throw Question.survey(seed: seed, usesLocalCopy: usesLocalCopy)
        }
        return try view.recoveryPlan(seed, usesLocalCopy: usesLocalCopy)
    }

    /// The line with which a fresh machine reaches the members. On the admin, doctor stops asking for it.
    package func showLine(_ request: RecoveryRequest) throws -> Decision<AccessResult> {
        guard let roster = view.roster else { throw view.describe(AccessError.notManaged) }
        let decision =
            roster.admin == view.nodeID
            ? try RosterProposal(.showRecoveryLine, in: view, dryRun: request.dryRun).decision
            : Decision(AccessResult(dryRun: request.dryRun == true, changed: false, version: roster.version))
        return decision.amended { result, view in
            result.message = "the line admits no machine, and stays valid when the admin or the key changes"
            if !result.dryRun { result.recoveryLine = view.recoveryLine }
        }
    }
}

extension ClusterView {
    /// Whether every member has answered the survey.
    func isSurveyComplete(_ seed: [UInt8], usesLocalCopy: Bool) -> Bool {
        guard let plan = try? recoveryPlan(seed, usesLocalCopy: usesLocalCopy) else { return false }
        // A member's answer comes before its roster, and its newcomers only with that.
        let awaitsRoster = gossip.access?.hasWitnesses == true && gossip.access?.hasSurveyedRoster == false
        return doubt(about: plan) == nil && !awaitsRoster
    }

    fileprivate var clusterTime: ClusterTime { gossip.ledger?.time(at: now) ?? .zero }

    /// Whether this node gossips with the cluster as a member, or is all of it.
    fileprivate var isInTouch: Bool {
        guard roster != nil, accessStatus?.refusal == nil, gossip.access?.isOutside == false else { return false }
        return gossip.isSynchronised || memberIDs.count { !$0.isVacancy } == 1
    }

    fileprivate func recoveryPlan(_ seed: [UInt8], usesLocalCopy: Bool) throws(ControlError) -> RecoveryPlan {
        guard let access = gossip.access else { throw describe(AccessError.notManaged) }
        do {
            return try access.recoveryPlan(seed, usesLocalCopy: usesLocalCopy, at: clusterTime)
        } catch .notManaged where access.isManaged {
            let problem =
                if usesLocalCopy {
                    "--local: this machine has no copy of the roster; restore the admin's /var/lib/felt, or leave --local out"
                } else if access.hasWitnesses {
                    "members answer, but none hands over the roster: check the recovery code for a typing error"
                } else {
                    "no member has answered; give this machine the former admin's address and open its UDP port, or add "
                        + "a member's address with `feltd up --join`, and try again"
                }
            throw ControlError(.conflict, problem)
        } catch {
            throw describe(error)
        }
    }

    private func hasHeard(_ node: NodeID, _ plan: RecoveryPlan) -> Bool {
        plan.witnesses.contains(node) || gossip.members[node]?.liveness == .alive && !gossip.isAssumed(node)
    }

    /// The other members, without the admin.
    private func others(in plan: RecoveryPlan) -> Set<NodeID> {
        let nodes = isInTouch ? gossip.ledger?.table.all.map(\.nodeID) ?? [] : plan.newest.machineIDs
        return Set(nodes).subtracting([plan.newest.admin, gossip.nodeID])
    }

    /// A new generation replaces all that the old admin has signed, so it must begin from a current roster.
    /// - Returns: `isGrave` unless the node hears most of the other members. One of them may be the removed machine.
    fileprivate func doubt(about plan: RecoveryPlan, _ request: RecoveryRequest? = nil) -> (
        text: String, isGrave: Bool
    )? {
        func names(_ nodes: Set<NodeID>) -> String { nodes.map { name(of: $0, in: plan.newest) }.sorted().listed(8) }
        let risk = "so it may have missed a removal, which a recovery undoes"
        guard plan.ahead.isEmpty else {
            return ("this node could not fetch the later roster of \(names(plan.ahead)), \(risk)", true)
        }
        // The admin does not wait for a lost machine whose place it takes.
        let isAdmin = gossip.access?.isAdmin == true
        var lost: NodeID?
        if isAdmin, let request, request.replace != nil { lost = try? machineToReplace(in: plan, request) }
        let others = others(in: plan).filter { $0 != lost }
        let absent = others.filter { !hasHeard($0, plan) }
        guard !absent.isEmpty else { return nil }
        return ("this node does not hear \(names(absent)), \(risk)", 2 * absent.count >= others.count)
    }

    fileprivate func checkRecovery(_ plan: RecoveryPlan, _ request: RecoveryRequest) throws(ControlError) {
        guard request.local != true else { return }
        let useCopy = "to go on with this machine's copy, check `leasectl access` and add --local"
        if let doubt = doubt(about: plan, request), doubt.isGrave {
            guard isInTouch || plan.newest.machines.keys.contains(where: { hasHeard($0, plan) }) else {
                throw ControlError(.conflict, "\(doubt.text); try again when members are on, or \(useCopy)")
            }
            guard request.force == true else {
                throw ControlError(
                    .conflict,
                    "\(doubt.text); run it on a machine that hears the others, or check `leasectl access` and add --force"
                )
            }
        }
        if plan.newest.hasRemoved(gossip.nodeID), request.force != true {
            throw ControlError(
                .conflict,
                "the members' roster has removed this machine; if a thief did that, add --local to go on with this "
                    + "machine's copy, otherwise add --force")
        }
    }

    /// Returns the machine whose place this machine takes, if any. Without --replace, that is the machine whose disk it
    /// has, and for a fresh machine the admin. A machine that still answers keeps its place, except after a theft.
    fileprivate func machineToReplace(in plan: RecoveryPlan, _ request: RecoveryRequest) throws(ControlError) -> NodeID?
    {
        if let word = request.replace {
            let node = try machine(word, for: .replacement(by: nodeID), in: WordIndex(self, plan.base))
            return node == nodeID ? nil : node
        }
        // The copy may be older than this machine's own recovery, whose replacement must stand.
        let hasRecovered = plan.newest.admin == nodeID && plan.base.admin != nodeID
        let predecessors = plan.base.machines.keys.filter { plan.newest.successor(of: $0) == nodeID }
        if hasRecovered, let replaced = predecessors.min() { return replaced }
        let isFresh = (gossip.access?.isOutside == true || hasRecovered) && plan.base.machines[nodeID] == nil
        // A backup from before the admin was rebuilt takes the place of the rebuilt one.
        let rebuilt = plan.base.successor(of: nodeID) == plan.base.admin
        let candidates = [gossip.access?.previousSelf, isFresh || rebuilt ? plan.base.admin : nil].compactMap(\.self)
        guard let previous = candidates.first(where: { plan.base.machines[$0] != nil }) else { return nil }
        return hasHeard(previous, plan) && request.local != true ? nil : previous
    }

    private func name(of node: NodeID, in roster: Roster) -> String { roster.machines[node]?.name ?? name(of: node) }

    fileprivate func label(of node: NodeID, in roster: Roster) -> String {
        "\(quoted(name(of: node, in: roster))) (\(node.short))"
    }

    var recoveryLine: String? { token(withSeed: nil).map { joinCommand($0) } }
}
