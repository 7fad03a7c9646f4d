internal import Addressing

/// What changes from one roster to another, in an operator's words.
package struct RosterDifference {
    private let old: Roster
    private let new: Roster
    private let table: RecordTable

    /// - Parameter table: has the invited machines that are not listed yet.
    package init(from old: Roster, to new: Roster, table: RecordTable) {
        (self.old, self.new, self.table) = (old, new, table)
    }

    /// One phrase for each change, the gravest first.
    package var changes: [String] {
        let key = old.keyDigests == new.keyDigests ? [] : ["the cluster's keys change"]
        return appointment + membership + details + rules + invitations + key
    }

    private func name(of node: NodeID) -> String {
        let names = [new, old].map { $0.machines[node]?.name ?? $0.removal(of: node)?.name }
        return (names + [table[node]?.record.name]).compactMap(\.self).first { !$0.isEmpty } ?? node.short
    }

    private func label(of node: NodeID) -> String { "\(name(of: node)) (\(node.short))" }

    private var appointment: [String] {
        var changes = old.admin == new.admin ? [] : ["\(label(of: new.admin)) becomes the admin"]
        if old.recoveryKey != new.recoveryKey { changes.append("the recovery code is replaced") }
        if !old.isRecoveryLineShown, new.isRecoveryLineShown { changes.append("the recovery line was shown") }
        return changes
    }

    private var membership: [String] {
        let removed = new.standingRemovals.map(\.nodeID).filter { !old.hasRemoved($0) }
        let dropped = old.machines.keys.filter { new.machines[$0] == nil && !new.hasRemoved($0) }
        let added = new.machines.keys.filter { old.machines[$0] == nil }.sorted()
        return added.filter(old.hasRemoved).map { "\(label(of: $0)) was removed, and is a member again" }
            + removed.map { "\(label(of: $0)) is removed" }
            + dropped.sorted().map { "\(label(of: $0)) is no longer listed, and waits for approval" }
            + added.filter { !old.hasRemoved($0) }.map { "\(label(of: $0)) is listed" }
    }

    private var details: [String] {
        new.machines.sorted { $0.key < $1.key }.flatMap { node, machine in
            let (previous, name) = (old.machines[node], name(of: node))
            var changes: [String] = []
            if let previous, !previous.name.isEmpty, previous.name != machine.name {
                changes.append("\(previous.name) is now called \(name)")
            }
            if previous?.groups ?? [] != machine.groups {
                let groups = machine.groups.isEmpty ? "no group" : machine.groups.joined(separator: ",")
                changes.append("\(name) is in \(groups)")
            }
            if previous?.subnet != machine.subnet || previous?.isMoving == true && !machine.isMoving {
                let verb = machine.isMoving ? "gets" : "has"
                changes.append("\(name) \(verb) \(machine.subnet?.description ?? "no subnet")")
            }
            return changes
        }
    }

    private var rules: [String] {
        var policy = AccessPolicy()
        for case .machine(let node) in (old.rules + new.rules).flatMap({ [$0.from, $0.to] }) {
            policy.names[node] = name(of: node)
        }
        let (before, after) = (Set(old.rules), Set(new.rules))
        return old.rules.filter { !after.contains($0) }.map { "`\(policy.words(of: $0))` is removed" }
            + new.rules.filter { !before.contains($0) }.map { "`\(policy.words(of: $0))` is added" }
    }

    private var invitations: [String] {
        func open(in roster: Roster) -> Set<Roster.Invitation.ID> {
            Set(roster.invitations.filter { $0.state == .open }.map(\.id))
        }
        let (before, after) = (open(in: old), open(in: new))
        return after.subtracting(before).sorted().map { "invitation \($0.hexadecimal) is open" }
            + before.subtracting(after).sorted().map { id in
                "invitation \(id.hexadecimal) is \(new.invitation(id).map { "\($0.state)" } ?? "closed")"
            }
    }

    // MARK: Who reaches whom

    /// The rules of one roster that apply to a machine, as indexes.
    private struct Role: Hashable {
        var sends: Set<Int> = []
        var receives: Set<Int> = []
    }

    /// Who gains and loses which traffic. Machines to which the same rules apply share a line.
    package var traffic: [String] {
        let nodes = Set(old.machines.keys).union(new.machines.keys).union(table.all.map(\.nodeID))
        let counts = Dictionary(nodes.map { (name(of: $0), 1) }, uniquingKeysWith: +)
        func word(_ node: NodeID) -> String { counts[name(of: node)] == 1 ? name(of: node) : label(of: node) }
        var machines = nodes.map { (name: word($0), roles: [role(of: $0, in: old), role(of: $0, in: new)]) }
        for invitation in new.invitations where invitation.state == .open && old.invitation(invitation.id) == nil {
            machines.append(("an invited machine", [Role(), role(of: NodeID(bits: 0), invitation.groups, in: new)]))
        }
        let classes = Dictionary(grouping: machines, by: \.roles)
            .map { (roles: $0.key, names: $0.value.map(\.name).sorted()) }
            .sorted { $0.names.lexicographicallyPrecedes($1.names) }
        var lines: [String] = []
        for (place, sender) in classes.enumerated() {
            var receivers: [String: [String]] = [:]
            for (other, receiver) in classes.enumerated() where other != place || sender.names.count > 1 {
                let before = sender.roles[0].sends.intersection(receiver.roles[0].receives).map { old.rules[$0] }
                let after = sender.roles[1].sends.intersection(receiver.roles[1].receives).map { new.rules[$0] }
                let ending = sender.names.count == 1 ? "s" : ""
                for (verb, services) in [
                    ("gain", after.traffic(beyond: before)), ("lose", before.traffic(beyond: after)),
                ] {
                    if let services { receivers["\(verb)\(ending) \(services)", default: []] += receiver.names }
                }
            }
            lines += receivers.sorted { $0.key < $1.key }.map {
                "\(Self.list(sender.names)) \($0.key) to \(Self.list($0.value.sorted()))"
            }
        }
        return lines
    }

    private func role(of node: NodeID, in roster: Roster) -> Role {
        let record = table[node]?.record
        let invitation = roster.invitation(record?.access?.voucher?.invitation)
        let isInvited = invitation?.state == .open && !roster.hasRemoved(node)
        let groups = roster.machines[node]?.groups ?? (isInvited ? invitation?.groups : nil)
        return groups.map { role(of: node, $0, in: roster) } ?? Role()
    }

    private func role(of node: NodeID, _ groups: [String], in roster: Roster) -> Role {
        let policy = AccessPolicy(groups: [node: groups])
        return Role(
            sends: Set(roster.rules.indices.filter { policy.includes(roster.rules[$0].from, node) }),
            receives: Set(roster.rules.indices.filter { policy.includes(roster.rules[$0].to, node) }))
    }

    private static func list(_ names: [String]) -> String {
        names.prefix(12).joined(separator: ", ") + (names.count > 12 ? " and \(names.count - 12) more" : "")
    }
}

extension [AllowRule] {
    /// The traffic that these rules allow and the others do not. Nil if there is none.
    fileprivate func traffic(beyond others: [AllowRule]) -> String? {
        let (own, theirs) = (Grant(self), Grant(others))
        guard case .only(let otherTCP, let otherUDP, let otherICMP) = theirs else { return nil }
        guard case .only(let tcp, let udp, let icmp) = own else {
            return theirs.words.map { "all traffic but \($0)" } ?? "all traffic"
        }
        return Grant.only(tcp: tcp.subtracting(otherTCP), udp: udp.subtracting(otherUDP), icmp: icmp && !otherICMP)
            .words
    }
}

extension Grant {
    /// The services as a rule lists them. Nil for everything and for nothing.
    fileprivate var words: String? {
        guard case .only(let tcp, let udp, let icmp) = self else { return nil }
        func ranges(_ ports: RangeSet<Int>) -> [ClosedRange<UInt16>] {
            ports.ranges.map { UInt16($0.lowerBound)...UInt16($0.upperBound - 1) }
        }
        let services = ranges(tcp).map(AllowRule.Service.tcp) + ranges(udp).map { .udp($0) } + (icmp ? [.icmp] : [])
        return services.isEmpty ? nil : services.map(\.description).joined(separator: ",")
    }
}
