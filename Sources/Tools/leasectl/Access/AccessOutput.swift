internal import ControlAPI

extension OperationOptions {
    /// Changes the roster and prints the effect. With --wait it returns when every live member enforces the change.
    func run<Request>(_ method: ControlMethod<Request, AccessResult>, _ request: Request) throws {
        try options.checkFormat()
        let patience = Patience(options)
        var result = try options.connect().call(method, request)
        do {
            if wait, !dryRun {
                try patience.wait(for: { try options.connect().call(ControlMethods.access) }) { info in
                    result.behind = info.machines(behind: result.version)
                    let live = result.behind.filter { $0.liveness?.isLive == true }
                    guard live.isEmpty else { return "not heard yet by \(live.map(\.node).listed(4))" }
                    return info.applying == true ? "not in force yet on this machine" : nil
                }
            }
        } catch {
            // A token is printed only this once.
            try options.print(result)
            throw error
        }
        try options.print(result)
    }
}

extension GlobalOptions {
    /// Refuses a graph's format before anything has changed.
    func checkFormat() throws {
        if [.dot, .mermaid, .svg].contains(output) { try print(0, names: []) { _ in "" } }
    }

    func print(_ result: AccessResult) throws {
        try print(result, names: [result.token ?? result.recoveryCode ?? "\(result.version)"]) { _ in
            var lines = [(result.dryRun ? "would: " : "") + result.message]
            if let listed = result.listed { lines.append("listed: \(listed.joined(separator: ", "))") }
            lines += result.notes.map { "note: \($0)" }
            if !result.behind.isEmpty {
                let names = result.behind.map { "\($0.node) (\($0.liveness?.rawValue ?? "-"))" }
                lines.append(
                    "not heard yet by \(names.joined(separator: ", ")); each catches up when it reaches another member")
            }
            if let command = result.command {
                lines += [
                    "To add a machine, run there (keep this line secret):", "  " + command,
                ]
            }
            return lines.map { $0.shown + "\n" }.joined()
        }
    }

    func text(_ info: AccessInfo, isWide: Bool) -> String {
        let refusal = info.refusal.map { $0.shown + "\n" } ?? ""
        guard let admin = info.admin, let version = info.version else {
            if info.managed { return refusal + "This node has not received the roster.\n" }
            return "The cluster is open: its key admits any machine. To change that, run: leasectl access enable\n"
        }
        func list(_ words: [String], or none: String = "-") -> String {
            words.isEmpty ? none : words.joined(separator: ",")
        }
        let behind = Set(info.machines(behind: version).map(\.nodeID))
        let machines = Table(
            columns: [
                .init("NODE", longest: isWide ? nil : 24), "ID", "ACCESS", "GROUPS", "SUBNET", .state("STATE"),
                "ROSTER",
            ]
                + (isWide ? ["INVITATION", "ADDRESS"] : []),
            rows: info.machines.map { machine in
                let roster = machine.liveness == nil ? "-" : behind.contains(machine.nodeID) ? "behind" : "current"
                let name = machine.presentName.map { "\(machine.node) (now \($0))" } ?? machine.node
                let id = isWide ? machine.nodeID : String(machine.nodeID.prefix(8))
                return [
                    name, id, machine.state, list(machine.groups), machine.subnet ?? "-",
                    machine.liveness?.rawValue ?? "-", roster, machine.invitation ?? "-", machine.address ?? "-",
                ]
            })
        let invitations = Table(
            columns: ["INVITATION", "GROUPS", "USED", "EXPIRES"],
            rows: info.invitations.map { invitation in
                let expires = invitation.expiresInSeconds.map { $0 == 0 ? "expired" : "in \(shortAge($0))" }
                return [
                    invitation.id, list(invitation.groups), "\(invitation.used) of \(invitation.uses)",
                    expires ?? "never",
                ]
            })
        let rules = info.rules.map { "allow \($0.from) \($0.to) \(list($0.services, or: ""))".trimmed.shown + "\n" }
        return [
            refusal + "Admin: \(admin.shown), generation \(info.generation ?? 0), version \(version)\n", text(machines),
            info.invitations.isEmpty ? "" : text(invitations),
            rules.isEmpty ? "No rule allows any traffic between machines.\n" : rules.joined(),
        ].filter { !$0.isEmpty }.joined(separator: "\n")
    }
}
