internal import Addressing
internal import ControlAPI
internal import Gossip
internal import LeaseLedger
internal import Names

/// Explains why a machine's DNS name differs from its name in lists. In a managed cluster, lists show the name that a
/// machine gives itself, but DNS uses its name in the roster.
extension ClusterView {
    /// A machine that has a group's name takes the group's names in DNS.
    private func hiddenGroupNote(on record: NodeRecord) -> String? {
        guard let suffix = readings.names?.suffix, let group = NameLabel(machine: record.name)?.description,
            gossip.ledger?.table.policy?.groups.contains(where: { $0.key != record.nodeID && $0.value.contains(group) })
                == true
        else { return nil }
        return
            "\(label(of: record.nodeID)) has the name of the group \(group), so NAME.\(group).\(suffix) leads to its "
            + "containers, not to the group's. If that is not intended, rename it with `sudo feltd up --name NAME`."
    }

    /// See `MemberInfo.dnsNote`.
    func dnsNote(on record: NodeRecord) -> String? {
        guard let suffix = readings.names?.suffix, let roster, let listed = roster.machines[record.nodeID]?.name,
            NameLabel(machine: listed) != NameLabel(machine: record.name)
        else { return hiddenGroupNote(on: record) }
        if let table = gossip.ledger?.table, case let disputes = DisputedNames(table),
            NameLabel(machine: listed).map(disputes.labels.contains) == true
        {
            return "\(label(of: record.nodeID)) has no DNS name: \(disputes.words(suffix: suffix) ?? "")"
        }
        let dnsName = NameLabel(machine: listed).map { "still has the DNS name \($0).\(suffix)" } ?? "has no DNS name"
        let names = RosterNames(roster)
        let rival = names.collidingMachines(for: record.name, of: record.nodeID).min()
        let newLabel = names.isTaken(record.name, for: record.nodeID) ? nil : NameLabel(machine: record.name)
        let containers = newLabel.map { " (its containers are now NAME.\($0).\(suffix))" }
        let fact = "\(label(of: record.nodeID)) \(dnsName)\(containers ?? "")"
        if names.isFree(record.name, for: record.nodeID) {
            // A running admin lists the name in a moment.
            guard roster.admin != nodeID, !gossip.isLive(roster.admin) else { return nil }
            return
                "\(fact), because only the admin can confirm a new name. Bring \(label(of: roster.admin)) back online."
        }
        let rename = "Give it an unused name with `sudo feltd up --name NAME`."
        guard let holder = names.listed(record.name).min() ?? names.removed(record.name).min() else {
            let cause = rival.map { "is that of \(label(of: $0)) in DNS" } ?? "has a meaning in allow rules"
            return "\(fact), because its new name \(cause). \(rename)"
        }
        let leasectl = gossip.ledger?.table.adminsCommand ?? "leasectl"
        var note = "\(fact), because its new name is reserved for \(label(of: holder)). \(rename)"
        if rival == nil, !names.isReserved(record.name) {
            note +=
                " Or pass on only the name, with `sudo \(leasectl) node accept-names \(record.nodeID)` on the admin."
        }
        let mayReplace = holder != roster.admin && roster.removal(of: holder)?.successor == nil
        guard mayReplace else { return note }
        return """
            \(note) Or, to remove that machine and take over its name, subnet and rules, shut it down and run on the \
            admin: sudo \(leasectl) node approve \(record.nodeID) --replace \(holder.short)
            """
    }
}
