package import Addressing

/// The effects of a roster change on the cluster. Every command, its dry run and the event print this value.
package struct RosterDifference: Sendable {
    /// A member's forced move out of its subnet.
    package struct Move: Hashable, Sendable {
        package let node: NodeID
        package let from: IPv4Block
        /// The new subnet. Nil if the member chooses it itself.
        package let to: IPv4Block?
    }

    /// The change in words: one phrase for each consequence, the most serious first.
    package struct Words: Hashable, Sendable {
        package let all: [String]
        /// The phrases that say who gains and loses which traffic.
        package let traffic: [String]
        /// `all`, with many losses of traffic summed up in one phrase. Nil if there are few.
        package let brief: [String]?

        package var withoutTraffic: [String] {
            let traffic = Set(traffic)
            return all.filter { !traffic.contains($0) }
        }
    }

    /// An invited member that no roster lists, known from its record or from another member's report.
    package struct Newcomer: Hashable, Sendable {
        package let node: NodeID
        package let name: String
        package let invitation: Roster.Invitation.ID

        package init(node: NodeID, name: String, invitation: Roster.Invitation.ID) {
            self.node = node
            self.name = name
            self.invitation = invitation
        }
    }

    private let old: Roster
    private let new: Roster
    private let table: RecordTable
    private let recordNames: [NodeID: String]
    /// The members with their groups, including invited members that only the records know.
    private let before: [NodeID: [String]]
    private let after: [NodeID: [String]]
    /// The members that the change replaces, with their successors.
    private let successors: [NodeID: NodeID]

    /// - Parameter dropped: the records that the table has lost, if the new roster has already been applied to it.
    package init(
        from old: Roster, to new: Roster, table: RecordTable, dropped: [NodeRecord] = [], heardOf: [Newcomer] = []
    ) {
        let records = table.all.map(\.record)
        // The table holds this machine's own record, even if its voucher belongs to a previous identity.
        let admitted = dropped + records.filter { table.authority?.admits($0) != false }
        let invited = heardOf + admitted.compactMap(Newcomer.init)
        let (before, after) = (old.members(with: invited), new.members(with: invited))
        var successors: [NodeID: NodeID] = [:]
        for node in before.keys where after[node] == nil {
            if let successor = new.successor(of: node), after[successor] != nil { successors[node] = successor }
        }
        self.old = old
        self.new = new
        self.table = table
        self.before = before
        self.after = after
        self.successors = successors
        let names = heardOf.map { ($0.node, $0.name) } + (dropped + records).map { ($0.nodeID, $0.name) }
        recordNames = Dictionary(names, uniquingKeysWith: { $1 })
    }

    /// The members that the change shuts out.
    package var cutOff: [NodeID] { before.keys.filter { after[$0] == nil }.sorted() }

    /// A phrase that names the members that lose the last of their traffic. Empty if there are none.
    package var isolation: [String] { traffic.isolation }

    /// Whether a machine joins, or gains any traffic.
    package var grantsAccess: Bool { !arrivals.isEmpty || !traffic.gains.isEmpty }

    package var moves: [Move] {
        var moves: [NodeID: Move] = [:]
        // A machine that is pinned to a subnet moves there as soon as its holder has left, and so frees its own.
        var waitingFor: [NodeID: [Move]] = [:]
        for (node, machine) in new.machines {
            guard let held = heldSubnet(of: node) else { continue }
            moves[node] = move(of: node, from: held, listedAs: machine)
            if !machine.isMoving, let pin = table[node]?.record.pin, pin != held,
                let holder = table.owner(of: pin)?.nodeID ?? table.reservation(of: pin)
            {
                waitingFor[holder, default: []].append(Move(node: node, from: held, to: pin))
            }
        }
        var leaving = waitingFor.keys.filter { after[$0] == nil || moves[$0] != nil }
        while let holder = leaving.popLast() {
            for move in waitingFor.removeValue(forKey: holder) ?? [] {
                let isTaken = new.machines.contains { $1.subnet == move.to && moves[$0]?.from != move.to }
                guard !isTaken else { continue }
                moves[move.node] = move
                leaving.append(move.node)
            }
        }
        return moves.values.sorted { $0.node < $1.node }
    }

    private func heldSubnet(of node: NodeID) -> IPv4Block? {
        let listed = old.machines[node]?.subnet ?? (old.hasRemoved(node) ? old.removal(of: node)?.machine.subnet : nil)
        return table.standingClaim(of: node)?.claim.subnet ?? listed
    }

    /// Returns the move that the new roster itself asks of a machine.
    private func move(of node: NodeID, from held: IPv4Block, listedAs machine: Roster.Machine) -> Move? {
        guard held != machine.subnet else { return nil }
        if machine.isMoving {
            let previous = old.machines[node]
            let wasAlreadyMoving = previous?.isMoving == true && previous?.subnet == machine.subnet
            return wasAlreadyMoving ? nil : Move(node: node, from: held, to: machine.subnet)
        }
        let returnsTooLate = before[node] == nil && new.machines.values.contains { $0.subnet == held }
        return returnsTooLate ? Move(node: node, from: held, to: nil) : nil
    }

    /// - Parameter losses: what the running containers lose, for machines that are cut off or move.
    package func words(losses: [NodeID: String] = [:]) -> Words {
        func loss(of node: NodeID) -> String { losses[node].map { "; \($0)" } ?? "" }
        let (traffic, moves) = (traffic, moves)
        let departures = cutOff.map { departure(of: $0) + loss(of: $0) }
        let moving = moves.map {
            "\(label(of: $0.node)) moves from \($0.from) to \($0.to?.description ?? "another subnet")\(loss(of: $0.node))"
        }
        let keys = old.keyDigests == new.keyDigests ? [] : ["the cluster's keys change"]
        let graver = [appointment, arrivals, traffic.gains, departures, moving, traffic.isolation, endedInvitations]
        let milder = [rules, details(moving: Set(moves.map(\.node))), bookkeeping, keys]
        func phrases(_ losses: [String]) -> [String] { (graver + [losses] + milder).flatMap(\.self) }
        return Words(
            all: phrases(traffic.losses), traffic: traffic.gains + traffic.losses,
            brief: traffic.lossSummary.map { phrases([$0]) })
    }

    // MARK: Names

    private func rosterName(of node: NodeID) -> String? {
        let names = [new, old].compactMap { $0.machines[node]?.name ?? $0.removal(of: node)?.name }
        return names.first { !$0.isEmpty }
    }

    /// Returns the name in the node's record, which lists show, unless the roster knows a later name.
    private func name(of node: NodeID) -> String {
        if let name = recordNames[node], new.machines[node]?.formerNames.contains(name) != true { return name }
        return rosterName(of: node) ?? node.short
    }

    private func label(of node: NodeID) -> String { "\(name(of: node)) (\(node.short))" }

    // MARK: Machines

    private var appointment: [String] {
        var changes = old.admin == new.admin ? [] : ["\(label(of: new.admin)) becomes the admin"]
        if old.recoveryKey != new.recoveryKey { changes.append("the recovery code is replaced") }
        return changes
    }

    private var arrivals: [String] {
        let all = after.keys.filter { before[$0] == nil }.sorted()
        let (added, vacancies) = (all.filter { !$0.isVacancy }, all.filter(\.isVacancy))
        let heirs = Set(successors.values)
        return vacancies.map(arrival(ofVacancy:))
            + added.filter(old.hasRemoved).map { "\(label(of: $0)) was removed, and is a member again" }
            + added.filter { !old.hasRemoved($0) && !heirs.contains($0) }.map { "\(label(of: $0)) joins" }
    }

    private func arrival(ofVacancy node: NodeID) -> String {
        let (machine, rules) = (new.machines[node], new.rules.count { $0.names(node) })
        let groups = machine?.groups ?? []
        let kept = [
            machine?.subnet?.description ?? "no subnet", groups.isEmpty ? "no group" : groups.joined(separator: ","),
            rules == 1 ? "1 rule of its own" : "\(rules) rules of its own",
        ]
        return "the place of \(name(of: node)) is kept for its successor: \(kept.joined(separator: "; "))"
    }

    private func departure(of node: NodeID) -> String {
        if node.isVacancy {
            let place = "the place of \(name(of: node))"
            return successors[node].map { "\(label(of: $0)) takes \(place)" } ?? "\(place) is given up"
        }
        if let successor = successors[node], !successor.isVacancy {
            return "\(label(of: node)) is removed, and \(label(of: successor)) takes its place"
        }
        guard !new.hasRemoved(node) else { return "\(label(of: node)) is removed" }
        return "\(label(of: node)) is cut off, and waits for approval; if it is yours: leasectl node approve \(node)"
    }

    /// Returns the member whose place a newcomer takes. The other members see the two as one machine.
    private func predecessor(of node: NodeID) -> NodeID? {
        before[node] == nil ? successors.filter { $0.value == node }.keys.min() : nil
    }

    private func details(moving: Set<NodeID>) -> [String] {
        new.machines.sorted { $0.key < $1.key }.flatMap { node, machine in
            let (name, previous) = (name(of: node), old.machines[node])
            let earlier = predecessor(of: node) ?? node
            var changes: [String] = []
            if before[earlier] ?? [] != machine.groups {
                let groups = machine.groups.isEmpty ? "no group" : machine.groups.joined(separator: ",")
                changes.append("\(name) is in \(groups)")
            }
            if let previous, !previous.name.isEmpty, previous.name != machine.name {
                changes.append("\(previous.name) is now called \(machine.name)")
            }
            let hasArrived = previous?.isMoving == true && !machine.isMoving
            if !moving.contains(node), old.machines[earlier]?.subnet != machine.subnet || hasArrived {
                let verb = machine.isMoving ? "gets" : "has"
                changes.append("\(name) \(verb) \(machine.subnet?.description ?? "no subnet")")
            }
            return changes
        }
    }

    /// The phrases for changes that affect no existing traffic.
    private var bookkeeping: [String] {
        let barred = new.standingRemovals.map(\.nodeID).filter { before[$0] == nil && !old.hasRemoved($0) }
        let listed = new.machines.keys.filter { old.machines[$0] == nil && before[$0] != nil }.sorted()
        var changes = barred.map { "\(label(of: $0)) is removed" } + listed.map { "\(label(of: $0)) is listed" }
        changes += newInvitations.map { "invitation \($0.id.hexadecimal) is open" }
        for invitation in new.invitations
        where invitation.state == .needsApproval && old.invitation(invitation.id) == nil {
            let purpose = new.vacancy(of: invitation.id).map { "admits the successor of \(name(of: $0))" }
            changes.append("invitation \(invitation.id.hexadecimal) \(purpose ?? "lets machines wait for approval")")
        }
        if !old.isRecoveryLineShown, new.isRecoveryLineShown { changes.append("the recovery line was shown") }
        return changes
    }

    // MARK: Invitations and rules

    private var newInvitations: [Roster.Invitation] {
        new.invitations.filter { $0.state == .open && old.invitation($0.id)?.state != .open }
    }

    private var endedInvitations: [String] {
        old.invitations.filter(\.state.isStanding).compactMap { invitation in
            let subject = "invitation \(invitation.id.hexadecimal)"
            switch new.invitation(invitation.id)?.state {
            case .open?, .needsApproval?: return nil
            case .cancelled?, nil: return "\(subject) is cancelled, so further machines need a new one"
            case let state?: return "\(subject) is \(state)"
            }
        }
    }

    /// The phrases for added and removed rules. They leave out rules that pass to a successor, and services that a rule
    /// keeps.
    private var rules: [String] {
        func passed(_ party: AllowRule.Party) -> AllowRule.Party {
            guard case .machine(let node) = party.host else { return party }
            return party.moved(from: node, to: successors[node] ?? node)
        }
        let previous = old.rules.map { AllowRule(from: passed($0.from), to: passed($0.to), services: $0.services) }
        let (removed, added) = (previous.subtracting(new.rules), new.rules.subtracting(previous))
        var policy = AccessPolicy()
        for case .machine(let node) in (removed + added).flatMap(\.hosts) {
            policy.names[node] = rosterName(of: node)
        }
        return added.map { "`\(policy.words(of: $0))` is added" }
            + removed.map { "`\(policy.words(of: $0))` is removed" }
    }

    private var traffic: TrafficDifference {
        let merged = Set(successors.values.compactMap(predecessor))
        let nodes = Set(before.keys).union(after.keys).subtracting(merged)
        let counts = Dictionary(nodes.map { (name(of: $0), 1) }, uniquingKeysWith: +)
        var machines = nodes.map { node in
            let earlier = predecessor(of: node) ?? node
            return TrafficDifference.Machine(
                name: counts[name(of: node)] == 1 ? name(of: node) : label(of: node),
                before: before[earlier].map { old.rules.role(of: earlier, in: $0) },
                after: after[node].map { new.rules.role(of: node, in: $0) })
        }
        machines += newInvitations.map {
            TrafficDifference.Machine(
                name: "an invited machine", before: nil, after: new.rules.role(of: NodeID(bits: 0), in: $0.groups))
        }
        return TrafficDifference(machines, from: old.rules, to: new.rules)
    }
}

extension Roster {
    /// Returns the groups of each member.
    /// - Parameter newcomers: the invited members. Their vouchers are not checked here.
    fileprivate func members(with newcomers: [RosterDifference.Newcomer]) -> [NodeID: [String]] {
        var members = machines.mapValues(\.groups)
        for newcomer in newcomers where members[newcomer.node] == nil && !hasRemoved(newcomer.node) {
            guard let invitation = invitation(newcomer.invitation), invitation.state == .open else { continue }
            members[newcomer.node] = invitation.groups
        }
        return members
    }
}

extension RosterDifference.Newcomer {
    /// Creates a newcomer from its record. Nil if the record has no voucher.
    package init?(_ record: NodeRecord) {
        guard let voucher = record.access?.voucher else { return nil }
        self.init(node: record.nodeID, name: record.name, invitation: voucher.invitation)
    }
}

extension [AllowRule] {
    /// Returns these rules without the services that the other rules name for the same two parties.
    package func subtracting(_ others: [AllowRule]) -> [AllowRule] {
        var known = Set(others)
        for rule in others {
            known.formUnion(rule.services.map { AllowRule(from: rule.from, to: rule.to, services: [$0]) })
        }
        return filter { !known.contains($0) }.compactMap { rule in
            var rest = rule
            rest.services.removeAll { known.contains(AllowRule(from: rule.from, to: rule.to, services: [$0])) }
            return rest.services.isEmpty && !rule.services.isEmpty ? nil : rest
        }
    }
}
