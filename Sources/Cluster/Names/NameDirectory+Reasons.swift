internal import Addressing
package import LeaseLedger

/// Says why a name has no answer.
extension NameDirectory {
    /// The most names that one sentence offers.
    private static let maxAlternatives = 8

    /// Whether an ambiguity leaves any name without an answer.
    package var hasRefusals: Bool { choices.values.contains { $0.answer.isEmpty } }

    /// Returns why an ambiguity leaves the name without an answer. Nil if it has one, or if it does not exist.
    package func refusal(of name: ScopedName, suffix: String) -> String? {
        guard let choice = choices[name], choice.answer.isEmpty, !choice.holders.machines.isEmpty else { return nil }
        let machines = choice.holders.machines.union(choice.contest?.rivals ?? [])
        let labels = Set(machines.compactMap { listings[$0]?.label }).filter { $0 != name.scope }
        let exact = labels.filter { !isDisputed($0) }
            .map { "\(name.label).\($0).\(suffix)" }.sorted()
        let more = exact.count > Self.maxAlternatives ? " or \(exact.count - Self.maxAlternatives) more" : ""
        var advice = "use " + exact.prefix(Self.maxAlternatives).joined(separator: " or ") + more
        if exact.isEmpty { advice = labels.isEmpty ? "give the machines different names" : "use NAME.MACHINE" }
        if machines.contains(where: { listings[$0]?.machine.groups.contains { $0 == name.scope } == true }) {
            advice += ", or leave only one of the machines in the group"
        }
        guard choice.holders.areAmbiguous else {
            return "\(name).\(suffix) has no answer, because it was ambiguous less than ten minutes ago, and the "
                + "container that clients mean may only be restarting; \(advice)"
        }
        return "\(name).\(suffix) has no answer, because \(choice.holders.machines.count) machines have that name; "
            + "\(advice). If the containers are replicas, give them all the label felt.shared=true"
    }

    /// Returns why the name does not lead to this machine's container. Nil if it does, or would if the machine was up.
    package func reason(against node: NodeID, for name: ScopedName, suffix: String) -> String? {
        if isDisputed(name.scope ?? name.label) {
            return
                "\(name).\(suffix) has no answer until the admin accepts the machines' new names; see `leasectl status`"
        }
        guard admits(node, to: name) else {
            let exact = listings[node]?.label.map { "; use \(name.label).\($0).\(suffix) for the container" }
            return "\(name).\(suffix) is a machine's name\(exact ?? "")"
        }
        guard let choice = choices[name], !choice.answer.contains(node) else { return nil }
        if choice.answer.isEmpty { return refusal(of: name, suffix: suffix) }
        guard choice.holders.machines.contains(node) else { return nil }
        return "\(name).\(suffix) was ambiguous less than ten minutes ago, so it leads only to the earlier replicas"
    }
}
