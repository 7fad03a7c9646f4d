internal import Addressing
package import LeaseLedger

/// The names in a managed cluster that would lead to one machine while lists show them for another: the machine that is
/// listed with the name calls itself something else, and a member that is listed otherwise calls itself so. Nobody can
/// tell which of the two a client means, so such a name has no answer until the admin decides.
package struct DisputedNames: Equatable, Sendable {
    package private(set) var labels: Set<NameLabel> = []
    /// The machines that have given up or taken one of these names.
    package private(set) var machines: Set<NodeID> = []

    private var leasectl = ""

    package init() {}

    package init(_ table: RecordTable) {
        guard let roster = table.authority?.roster else { return }
        let records = table.all.map(\.record).filter { !roster.hasRemoved($0.nodeID) }
        var givenUp: [NameLabel: Set<NodeID>] = [:]
        for record in records {
            guard let listed = roster.machines[record.nodeID]?.name, listed != record.name,
                let label = NameLabel(machine: listed), label != NameLabel(machine: record.name)
            else { continue }
            givenUp[label, default: []].insert(record.nodeID)
        }
        guard !givenUp.isEmpty else { return }
        leasectl = table.adminsCommand
        for record in records where record.role != .departed {
            guard let label = NameLabel(machine: record.name), let former = givenUp[label],
                roster.machines[record.nodeID].flatMap({ NameLabel(machine: $0.name) }) != label
            else { continue }
            labels.insert(label)
            machines.formUnion(former.union([record.nodeID]))
        }
    }

    /// The fault and its cure in one sentence. Nil without a dispute.
    package func words(suffix: String) -> String? {
        guard !labels.isEmpty else { return nil }
        let names = labels.map { "\($0).\(suffix)" }.sorted().joined(separator: ", ")
        let ids = machines.sorted().map(\.description).joined(separator: " ")
        return "there is no answer for \(names) and the names below, because machines have taken each other's names. "
            + "Undo that, or accept it on the admin: sudo \(leasectl) node accept-names \(ids)"
    }
}

extension RecordTable {
    /// How leasectl is called on the admin.
    package var adminsCommand: String {
        let admin = authority?.roster.flatMap { self[$0.admin] }
        return "leasectl" + (admin?.record.instance.name.map { " --instance \($0)" } ?? "")
    }
}
