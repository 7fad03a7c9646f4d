internal import Addressing
internal import ControlAPI

/// Commands in a form that works when they are pasted on this machine.
extension Facts {
    /// A shell command that runs a script on members: directly on this machine, and on the others through ssh. For
    /// a member without a working address, it is a comment.
    func command(_ script: String, on machines: [MemberInfo]) -> String {
        let others = machines.filter { $0.nodeID != status?.nodeID }.map { login(to: $0.node, nodeID: $0.nodeID) }
        let parts = [others.count < machines.count ? script : "", Remote.command(script, on: others)]
        return parts.filter { !$0.isEmpty }.joined(separator: "; ")
    }

    /// A command that any member of an open cluster may run, and only the admin of a managed one.
    func commandWithAuthority(_ script: String) -> String {
        guard status?.access != nil else { return script }
        guard let admin = members.first(where: { $0.nodeID == adminID }) else { return "# on the admin: \(script)" }
        return command(script, on: [admin])
    }

    /// Where such a command has to run, as the end of a sentence. Empty if it works here.
    var placeOfAuthority: String { status?.access == nil || adminID == status?.nodeID ? "" : " on the admin" }
}
