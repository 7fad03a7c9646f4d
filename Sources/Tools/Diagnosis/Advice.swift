internal import Addressing
internal import ControlAPI
internal import Formats
internal import Problems

/// Where fixes have to run.
extension Facts {
    /// The same fix for these members, among which this machine may be.
    func fix(_ fix: Fix, on machines: [MemberInfo]) -> Fix {
        let others = machines.filter { $0.nodeID != daemon.status?.nodeID }.map {
            login(to: $0.node, nodeID: $0.nodeID)
        }
        return fix.on(others, andHere: others.count < machines.count)
    }

    /// A command that any member of an open cluster may run, and only the admin of a managed one.
    func withAuthority(_ command: Wording, note: Wording? = nil) -> Fix {
        let local = Fix.run(command, note: note)
        guard daemon.status?.access != nil else { return local }
        guard let admin = daemon.members.first(where: { $0.nodeID == daemon.adminID }) else {
            return local.on(Fix.Peer(node: "the admin"))
        }
        return fix(local, on: [admin])
    }

    /// Such a command for a sentence, and the words for its place. They are empty if it works here.
    func authorityText(_ arguments: String) -> (command: String, place: String) {
        let command: Wording = "\(.leasectl) \(arguments)"
        let isAllowedHere =
            daemon.status?.access == nil || daemon.adminID != nil && daemon.adminID == daemon.status?.nodeID
        if isAllowedHere { return (command.text(for: shell), "") }
        let instance = Instance(ofPeer: daemon.members.first { $0.nodeID == daemon.adminID }?.instance)
        return (command.text(for: OperatorShell(instance: instance, usesSudo: shell.usesSudo)), " on the admin")
    }

    /// The subcommand of `leasectl node` that gives a machine up. In a managed cluster, a forgotten one stays a member.
    var removalVerb: String { daemon.status?.access == nil ? "forget" : "remove" }

    /// A command for this machine within a sentence.
    func mention(_ command: Wording) -> String { "`\(command.text(for: shell))`" }

    /// `feltd up` for a sentence about several machines.
    var upOnAll: Wording { daemon.members.contains { $0.instance != nil } ? .upByHand : .up }
}
