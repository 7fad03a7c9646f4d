internal import Access
internal import Addressing
package import ControlAPI
internal import Formats
internal import Gossip
internal import Inspection
internal import Keys
internal import LeaseLedger
internal import Problems
internal import Settings

/// The roster in the words of the control socket.
extension ClusterView {
    var roster: Roster? { gossip.access?.roster }

    /// The roster's keys in a managed cluster, and otherwise the `KeyTracker`'s. Nil for an insecure cluster.
    var keysInUse: KeyRingState? {
        KeyRingState(keys: gossip.access?.keys) ?? keyTracker.state
    }

    func rosterName(of node: NodeID) -> String? {
        let name =
            roster?.machines[node]?.name ?? roster?.removal(of: node)?.name
            ?? gossip.access?.waiting.last { $0.nodeID == node }?.name
        return name?.isEmpty == false ? name : nil
    }

    var accessStatus: AccessStatus? {
        let refusal =
            gossip.access?.refusal(at: now).map { describe($0.reason, by: $0.by) }
            ?? newIdentity.map { "this machine is no member: \($0)" }
        guard gossip.isManaged || refusal != nil else { return nil }
        var status = AccessStatus(
            admin: roster.map { name(of: $0.admin) }, version: gossip.access?.savedStamp?.version, refusal: refusal)
        if refusal != nil { status.cure = fixOfRefusal }
        if gossip.access?.refusal(at: now)?.reason == .needsApproval { status.approval = approvalAsSuccessor }
        if let rival = gossip.access?.rival(at: now), !gossip.isLive(rival) { status.rival = name(of: rival) }
        status.refusedVersion = gossip.access?.refusedVersion
        status.unmergedVersion = gossip.access?.unmergedVersion
        if let nodes = gossip.access?.restored, !nodes.isEmpty { status.restored = nodes.sorted().map(\.identifier) }
        guard gossip.access?.isAdmin == true else { return status }
        let waiting = waitingMachines.reversed().filter { $0.state != .removed && $0.knock?.ageSeconds ?? 0 < 600 }
        // A disk that was moved again has left an identity behind that no longer runs.
        var seen: Set<[String?]> = []
        let latest = waiting.filter {
            seen.insert([$0.address?.description, $0.node, $0.knock?.claimsToHaveBeen?.nodeID.rawValue]).inserted
        }
        if !latest.isEmpty {
            status.waiting = Array(latest.prefix(8))
            status.waitingCount = latest.count
        }
        if roster?.isRecoveryLineShown == false { status.lacksRecoveryLine = true }
        return status
    }

    /// The machines in the waiting room that are still no members, the latest last.
    private var waitingMachines: [AccessInfo.Machine] {
        (gossip.access?.waiting ?? []).filter { gossip.ledger?.table[$0.nodeID] == nil }.map { machine in
            let isRemoved = roster?.hasRemoved(machine.nodeID) == true
            var row = AccessInfo.Machine(
                node: isRemoved ? name(of: machine.nodeID) : machine.name, nodeID: machine.nodeID.identifier,
                state: isRemoved ? .removed : machine.invitation == nil ? .waiting : .pending)
            row.invitation = machine.invitation?.hexadecimal
            row.address = machine.endpoint
            if !isRemoved { row.groups = roster?.invitation(machine.invitation)?.groups ?? [] }
            row.knock = AccessInfo.Knock(
                reason: "\(isRemoved ? .removed : machine.reason)", heardBy: name(of: machine.witness),
                ageSeconds: Int((now - machine.heardAt).components.seconds))
            row.knock?.claimsToHaveBeen = machine.previous.map {
                EventInfo.Party(node: name(of: $0), nodeID: $0.identifier)
            }
            return row
        }
    }

    package var accessInfo: AccessInfo {
        let (table, own) = (gossip.ledger?.table ?? RecordTable(), gossip.access?.signed?.stamp)
        var info = AccessInfo(
            table, time: gossip.ledger?.time(at: now) ?? .zero,
            liveness: { $0 == gossip.nodeID ? .alive : Self.liveness(gossip.members[$0]) },
            isKnown: { stamp in
                own.map { stamp == $0 || stamp.hasSameAdmin(as: $0) && stamp.version < $0.version } ?? false
            })
        info.managed = accessStatus != nil
        info.refusal = accessStatus?.refusal
        if gossip.access?.awaitsKernel == true { info.applying = true }
        if gossip.access?.isWaitingRoomFull(at: now) == true { info.moreWaiting = true }
        let waiting = waitingMachines
        let knocking = Set(waiting.map(\.nodeID))
        info.machines = info.machines.filter { !knocking.contains($0.nodeID) } + waiting
        return info
    }

    /// The listed machines, and the invited ones that have joined.
    var memberIDs: Set<NodeID> {
        Set(gossip.ledger?.table.all.map(\.nodeID) ?? []).union((roster?.machines ?? [:]).keys)
    }

    /// Throws if receivers would ignore this node's revocations and commands.
    func checkAuthority() throws(ControlError) {
        if gossip.isManaged { try checkAdmin() }
    }

    func checkAdmin() throws(ControlError) {
        // Even if a member refuses it: that member may be the stolen one.
        if gossip.access?.isAdmin == true { return }
        if let refusal = accessStatus?.refusal {
            var error = ControlError(.conflict, refusal)
            error.namesInstances = true
            throw error
        }
        throw describe(roster == nil ? AccessError.notManaged : .notAdmin)
    }

    // MARK: In words

    private var adminInstance: Instance {
        roster.flatMap { gossip.ledger?.table[$0.admin]?.record.instance } ?? .unnamed
    }

    private func commandOnAdmin(_ arguments: String) -> String {
        ("\(.leasectl) \(arguments)" as Wording).text(for: OperatorShell(instance: adminInstance))
    }

    private var approval: String { commandOnAdmin("node approve \(gossip.nodeID)") }

    /// The option that gives this machine the place for which it was invited. Empty after an ordinary invitation, and if
    /// another machine has the place.
    private var replacing: String {
        let isVacant =
            setup.configuration.token?.isReplacement == true && gossip.access?.refusal(at: now)?.reason != .spent
        return isVacant ? " --replace \(setup.firstRecord.name.asShellWord)" : ""
    }

    /// The same as `approval`, in the place of the machine that this disk has belonged to, if there is one.
    private var approvalAsSuccessor: String {
        approval + (gossip.access?.previousSelf.map { " --replace \($0.short)" } ?? "")
    }

    private var recovery: String {
        ("\(.leasectl) access recover" as Wording).text(for: OperatorShell(instance: setup.configuration.instance))
    }

    /// The first of the fixes that the words of the refusal name.
    private var fixOfRefusal: Fix {
        let reason = gossip.access?.refusal(at: now)?.reason
        let previous = newIdentity == nil ? nil : gossip.access?.previousSelf
        let wantsRecovery =
            newIdentity == nil
            ? reason == .notInvited && setup.configuration.token?.isRecoveryLine == true : previous == roster?.admin
        if wantsRecovery, reason != .removed {
            return .run(
                "\(.leasectl) access recover -", note: "only to make this machine the admin; it reads the recovery code"
            )
        }
        let option: String =
            reason == .removed ? " --undo-removal" : previous.map { " --replace \($0.short)" } ?? replacing
        let place = Fix.Peer(node: "the admin", instance: adminInstance.name)
        return Fix.run("\(.leasectl) node approve \(gossip.nodeID.description)\(option)").on(place)
            .noting("if this machine should be a member")
    }

    /// Advice for a machine whose disk has a roster that does not list its current identity. Nil otherwise.
    private var newIdentity: String? {
        guard let access = gossip.access, let roster, access.isOutside, !access.hasNewInvitation else { return nil }
        let cause = "it has a new identity (a restored, copied or moved disk?)"
        guard access.previousSelf != roster.admin else {
            return
                "\(cause), and the disk was the admin's; to make it the admin again, run here: \(recovery) -"
        }
        return "\(cause); run on the admin: \(approvalAsSuccessor)"
    }

    func describe(_ reason: Refusal.Reason, by member: Endpoint) -> String {
        let fix =
            "run on the admin `\(approval)\(replacing)`, or join with a new line from `\(commandOnAdmin("invite"))\(replacing)`"
        let why =
            switch reason {
            case .removed:
                "the admin has removed it; to take that back, run on the admin: \(approval) --undo-removal; "
                    + "if the admin is lost or stolen, see `\(recovery) --help`"
            case .notInvited where setup.configuration.token?.isRecoveryLine == true:
                "it has no invitation; to replace a lost admin, run here: \(recovery) -; otherwise \(fix)"
            case .notInvited:
                "the cluster admits only invited machines, and no longer takes keys or felt1 tokens; \(fix)"
            case .needsApproval where setup.configuration.token?.isReplacement == true:
                "it waits for the admin, which lets it in by itself; if the admin is on, run there: \(approval)"
            case .needsApproval: "it waits for approval; run on the admin: \(approval)"
            case .spent: "its invitation is used up; \(fix)"
            case .expired: "its invitation has expired; \(fix)"
            case .cancelled: "its invitation was cancelled; \(fix)"
            case .overused: "its invitation was used by too many machines; run on the admin: \(approval)"
            default: "its invitation is unknown there or was closed long ago; \(fix)"
            }
        return "\(member) refuses this machine: \((reason == .removed ? nil : newIdentity) ?? why)"
    }

    /// The event of a roster that has just begun to apply.
    func describeRosterChange(from previous: Roster?, to roster: Roster) -> String {
        let (table, dropped) = (gossip.ledger?.table ?? RecordTable(), gossip.access?.unlistedRecords ?? [])
        let effects =
            previous.map { RosterDifference(from: $0, to: roster, table: table, dropped: dropped).words().all } ?? []
        let summary = effects.isEmpty ? "the admin is \(name(of: roster.admin))" : effects.summary
        return "version \(roster.version) of the roster applies: \(summary)"
    }

    /// Says why a removed machine cannot be named, and what to do instead.
    private func describeRemoval(of node: NodeID) -> String {
        let undoing = "if the removal was a mistake, run: leasectl node approve \(node) --undo-removal"
        if let successor = roster?.successor(of: node), roster?.machines[successor] != nil {
            return "\(label(of: node)) is replaced; name \(label(of: successor)) instead, or \(undoing)"
        }
        let replacing = "to put another machine in its place, run `leasectl invite --replace \(node.short)`"
        return "\(label(of: node)) is removed; name a member, or \(replacing)" + (node.isVacancy ? "" : "; \(undoing)")
    }

    func describe(_ error: AccessError) -> ControlError {
        let admin = roster.map { label(of: $0.admin) } ?? "another machine"
        return switch error {
        case .notManaged where gossip.isManaged:
            ControlError(.unhealthy, "this node has not received the roster yet; see: leasectl status")
        case .notManaged:
            ControlError(.conflict, "the cluster is open and has no roster; first run: leasectl access enable")
        case .alreadyManaged: ControlError(.conflict, "access is enabled already; the admin is \(admin)")
        case .notAdmin:
            ControlError(
                .conflict,
                "only the admin may do this: run it on \(admin), or if that is lost, see `leasectl access recover --help`"
            )
        case .wrongRecoveryCode:
            ControlError(.conflict, "this is not the cluster's present recovery code; check it for a typing error")
        case .removesItself:
            ControlError(
                .conflict, "the admin does not remove itself: run this on another machine, with the recovery code")
        case .wasRemoved(let node): ControlError(.conflict, describeRemoval(of: node))
        case .wasReplaced(let node, let successor):
            ControlError(
                .conflict,
                "\(label(of: successor)) has taken the place of \(label(of: node)) already; to pass that on, give "
                    + "--replace \(successor.short)")
        case .notMember(let node): ControlError(.notFound, "\(label(of: node)) is not a member; see: leasectl access")
        case .noSuchInvitation: ControlError(.notFound, "there is no such invitation; see: leasectl access")
        case .noSuchRule: ControlError(.notFound, "there is no such rule; write it as `leasectl access` shows it")
        case .tooManyServices:
            ControlError(
                .badRequest, "a rule takes at most \(AllowRule.maxServices) services; use ranges such as tcp/8000-8100"
            )
        case .tooManyGroups(let node):
            ControlError(.badRequest, "\(label(of: node)) would be in more than \(Roster.maxGroups) groups; use fewer")
        case .full:
            ControlError(.conflict, "the roster is full (64 KiB); cancel invitations, or remove rules or machines")
        }
    }
}
