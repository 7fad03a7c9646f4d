internal import Addressing
internal import ControlAPI
internal import Gossip
internal import Inspection
internal import LeaseLedger

/// The roster in the words of the control socket.
extension ClusterView {
    var roster: Roster? { gossip.access?.roster }

    /// Nil for an insecure cluster.
    var keysInUse: KeyRingState? {
        KeyRingState(keys: gossip.access?.keys) ?? keyKeeper.state
    }

    func rosterName(of node: NodeID) -> String? {
        let name =
            roster?.machines[node]?.name ?? roster?.removals.last { $0.nodeID == node }?.name
            ?? gossip.access?.pending.last { $0.nodeID == node }?.name
        return name?.isEmpty == false ? name : nil
    }

    var accessStatus: AccessStatus? {
        let refusal = gossip.access?.refusal(at: now).map { describe($0.reason, by: $0.by) }
        guard gossip.isManaged || refusal != nil else { return nil }
        var status = AccessStatus(
            admin: roster.map { name(of: $0.admin) }, version: gossip.access?.savedStamp?.version, refusal: refusal)
        if let rival = gossip.access?.rival(at: now), !gossip.isLive(rival) { status.rival = name(of: rival) }
        if let nodes = gossip.access?.restored, !nodes.isEmpty { status.restored = nodes.sorted().map(\.description) }
        return status
    }

    var accessInfo: AccessInfo {
        let (table, own) = (gossip.ledger?.table ?? RecordTable(), gossip.access?.signed?.stamp)
        var info = AccessInfo(
            table, time: gossip.ledger?.time(at: now) ?? .zero,
            liveness: { $0 == gossip.nodeID ? .alive : Self.liveness(gossip.members[$0]) },
            isKnown: { stamp in
                own.map { stamp == $0 || stamp.hasSameAdmin(as: $0) && stamp.version < $0.version } ?? false
            })
        (info.managed, info.refusal) = (accessStatus != nil, accessStatus?.refusal)
        if gossip.access?.awaitsKernel == true { info.applying = true }
        for machine in gossip.access?.pending ?? [] where table[machine.nodeID] == nil {
            var row = AccessInfo.Machine(node: machine.name, nodeID: "\(machine.nodeID)", state: "pending")
            (row.invitation, row.address) = (machine.invitation.hexadecimal, "\(machine.endpoint)")
            info.machines.append(row)
        }
        return info
    }

    /// The listed machines, and the invited ones that have joined.
    var memberIDs: Set<NodeID> {
        Set(gossip.ledger?.table.all.map(\.nodeID) ?? []).union((roster?.machines ?? [:]).keys)
    }

    // MARK: What a request means

    /// Finds a machine by its listed or its present name. A nodeID precedes all names, which the machines choose.
    func machine(_ text: String, prefersPending: Bool = false) throws(ControlError) -> NodeID {
        if text.trimmed == NodeChoice.own { return gossip.nodeID }
        if let node = NodeID(hexadecimal: text.trimmed.lowercased()) { return node }
        let (members, pending) = (Array(memberIDs), gossip.access?.pending.map(\.nodeID) ?? [])
        let word = text.trimmed.lowercased()
        let byDigits = word.utf8.count >= 8 ? members.filter { $0.description.hasPrefix(word) } : []
        if byDigits.count == 1 { return byDigits[0] }
        let tiers = [prefersPending ? pending : [], members, roster?.removals.map(\.nodeID) ?? [], pending]
        for nodes in tiers {
            let choices = nodes.map { node in
                let listed = rosterName(of: node).flatMap { $0.lowercased() == word ? $0 : nil }
                return NodeChoice(name: listed ?? name(of: node), nodeID: "\(node)", isLive: gossip.isLive(node))
            }
            if let found = try NodeChoice.pick(text, from: choices, prefersLive: nil),
                let node = NodeID(hexadecimal: found.nodeID)
            {
                return node
            }
        }
        throw ControlError(.notFound, "there is no machine \(quoted(text)); see: leasectl access")
    }

    /// The parties that a word may mean, a group before a machine of the same name. Never empty.
    func parties(_ text: String) throws(ControlError) -> [AllowRule.Party] {
        let word = text.trimmed.lowercased()
        if word == "all" { return [.all] }
        if groupNames.contains(word) {
            return [.group(word)] + [try? machine(text)].compactMap { $0.map { .machine($0) } }
        }
        do throws(ControlError) {
            return [.machine(try machine(text))]
        } catch {
            guard error.code == .notFound else { throw error }
            throw ControlError(
                .notFound,
                "there is no group or machine \(quoted(text)); a group begins with `leasectl node groups` or `leasectl invite --group`"
            )
        }
    }

    private var groupNames: Set<String> {
        guard let roster else { return [] }
        var names = Set(
            roster.machines.values.flatMap(\.groups) + roster.invitations.filter { $0.state == .open }.flatMap(\.groups)
        )
        for case .group(let name) in roster.rules.flatMap({ [$0.from, $0.to] }) { names.insert(name) }
        return names
    }

    /// Throws if receivers would ignore this node's revocations and commands.
    func checkAuthority() throws(ControlError) {
        if gossip.isManaged { try checkAdmin() }
    }

    func checkAdmin() throws(ControlError) {
        // Even if a member refuses it: that member may be the stolen one.
        if gossip.access?.isAdmin == true { return }
        if let refusal = accessStatus?.refusal { throw ControlError(.conflict, refusal) }
        throw describe(roster == nil ? AccessError.notManaged : .notAdmin)
    }

    // MARK: In words

    func describe(_ reason: Refusal.Reason, by member: Endpoint) -> String {
        let invite = "join with a new line from `leasectl invite` on the admin"
        let orApprove = "\(invite), or run there `leasectl node approve \(gossip.nodeID)` and try again"
        let why =
            switch reason {
            case .removed:
                "the admin has removed it; if the admin is stolen, see `leasectl access recover --help`; "
                    + "otherwise, to join as a new machine, stop feltd, delete "
                    + "\(shownPath(context.configuration.stateDirectory)), and \(invite)"
            case .notInvited where roster != nil && gossip.access?.isOutside == true:
                "it has a new identity (a copied or moved disk?); run on the admin: leasectl node approve \(gossip.nodeID); "
                    + "or if the disk was the admin's, here: leasectl access recover --force -"
            case .notInvited:
                "the cluster admits only invited machines, and no longer takes keys or felt1 tokens; \(invite)"
            case .spent: "its invitation is used up; \(orApprove)"
            case .expired: "its invitation has expired; \(orApprove)"
            case .cancelled: "its invitation was cancelled; \(orApprove)"
            case .overused:
                "its invitation was used by too many machines; run on the admin: leasectl node approve \(gossip.nodeID)"
            default: "its invitation is unknown there or was closed long ago; \(invite)"
            }
        return "\(member) refuses this machine: \(why)"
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
            ControlError(.conflict, "this is not the cluster's recovery code; check it for a typing error")
        case .removesItself:
            ControlError(
                .conflict, "the admin does not remove itself: run this on another machine, with the recovery code")
        case .wasRemoved(let node):
            ControlError(
                .conflict,
                "\(label(of: node)) was removed for good; delete its state directory, and invite it as a new machine")
        case .notMember(let node): ControlError(.notFound, "\(label(of: node)) is not a member; see: leasectl access")
        case .noSuchInvitation: ControlError(.notFound, "there is no such invitation; see: leasectl access")
        case .noSuchRule: ControlError(.notFound, "there is no such rule; write it as `leasectl access` shows it")
        case .tooManyServices:
            ControlError(
                .badRequest, "a rule takes at most \(AllowRule.mostServices) services; use ranges such as tcp/8000-8100"
            )
        case .full:
            ControlError(.conflict, "the roster is full (64 KiB); cancel invitations, or remove rules or machines")
        }
    }
}
