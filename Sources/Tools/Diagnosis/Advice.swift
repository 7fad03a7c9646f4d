internal import Addressing
internal import ControlAPI

/// Where cures have to run.
extension Facts {
    /// The same cure for these members, among which this machine may be.
    func cure(_ cure: Cure, on machines: [MemberInfo]) -> Cure {
        let others = machines.filter { $0.nodeID != status?.nodeID }.map { login(to: $0.node, nodeID: $0.nodeID) }
        return cure.on(others, andHere: others.count < machines.count)
    }

    /// A command that any member of an open cluster may run, and only the admin of a managed one.
    func withAuthority(_ command: Wording, note: Wording? = nil) -> Cure {
        let local = Cure.run(command, note: note)
        guard status?.access != nil else { return local }
        guard let admin = members.first(where: { $0.nodeID == adminID }) else {
            return local.on(Cure.Peer(node: "the admin"))
        }
        return cure(local, on: [admin])
    }

    /// Such a command for a sentence, and the words for its place. They are empty if it works here.
    func authorityText(_ arguments: String) -> (command: String, place: String) {
        let command: Wording = "\(.leasectl) \(arguments)"
        let isAllowedHere = status?.access == nil || adminID != nil && adminID == status?.nodeID
        if isAllowedHere { return (command.text(for: shell), "") }
        let instance = Instance(ofPeer: members.first { $0.nodeID == adminID }?.instance)
        return (command.text(for: OperatorShell(instance: instance, usesSudo: shell.usesSudo)), " on the admin")
    }

    /// The subcommand of `leasectl node` that gives a machine up. In a managed cluster, a forgotten one stays a member.
    var removalVerb: String { status?.access == nil ? "forget" : "remove" }

    /// A command for this machine within a sentence.
    func mention(_ command: Wording) -> String { "`\(command.text(for: shell))`" }

    /// `feltd up` for a sentence about several machines.
    var upOnAll: Wording { members.contains { $0.instance != nil } ? .upByHand : .up }
}
