internal import Access
internal import Addressing
package import ControlAPI
internal import Formats
internal import Gossip
internal import LeaseLedger

extension AccessOperations {
    /// Lists machines under the names that they give themselves, although other machines have had these names.
    package func acceptNames(_ request: MachineList) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        var names: [NodeID: String] = [:]
        for word in request.nodes {
            let node = try view.machine(word)
            guard let name = view.gossip.ledger?.table[node]?.record.name else {
                throw view.describe(AccessError.notMember(node))
            }
            names[node] = name
        }
        guard !names.isEmpty else { throw ControlError(.badRequest, "name the machines; see: leasectl access") }
        var proposal = try RosterProposal(.names(names), in: view, dryRun: request.dryRun)
        if let roster = proposal.roster { try checkNames(of: names.keys.sorted(), in: roster) }
        let phrases = names.map { "\($0.key.short) is listed as \($0.value.shown)" }
        proposal.result.message = phrases.sorted().joined(separator: ", ")
        if proposal.result.changed { proposal.result.notes.append("each machine keeps its subnet, groups and rules") }
        return proposal.decision
    }

    /// - Parameter roster: with the new names.
    private func checkNames(of nodes: [NodeID], in roster: Roster) throws(ControlError) {
        let names = RosterNames(roster)
        for node in nodes {
            guard let name = roster.machines[node]?.name, name != view.roster?.machines[node]?.name else { continue }
            let advice = "give \(node.short) an unused name with `feltd up --name NAME` there"
            if let other = names.sharingLabel(with: name).subtracting([node]).min() {
                throw ControlError(
                    .conflict,
                    "\(other.short) would be listed as \(quoted(name)) too; \(advice), or rename \(other.short) and add "
                        + "it to this command")
            }
            guard !names.isReserved(name) else {
                throw ControlError(.conflict, "\(quoted(name)) has a meaning in allow rules; \(advice)")
            }
        }
    }
}
