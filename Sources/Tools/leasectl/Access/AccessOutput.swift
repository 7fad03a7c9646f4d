internal import Addressing
internal import ControlAPI
internal import Formats
internal import LeaseLedger
internal import Terminal

extension OperationOptions {
    /// Changes the roster and prints the effect. With --wait it returns when every live member enforces the change.
    func run<Request>(_ method: ControlMethod<Request, AccessResult>, _ request: Request) throws {
        try options.checkFormat()
        let waiter = Waiter(options)
        var result = try options.connect().call(method, request)
        do {
            if wait, !dryRun {
                let last = try waiter.wait(for: { try options.connect().call(ControlMethods.access) }) { info in
                    result.behind = info.machines(behind: result.version)
                    let live = result.behind.filter { $0.liveness?.isLive == true }
                    guard live.isEmpty else { return "not heard yet by \(live.map(\.node).listed(4))" }
                    return info.applying == true ? "not in force yet on this machine" : nil
                }
                let cutOff = last.machines.filter { $0.unenforced == true && $0.liveness?.isLive == true }.map(\.node)
                // An invitation works without the rules.
                guard cutOff.isEmpty || result.token != nil else {
                    throw ControlError(
                        .conflict,
                        "the change is stored, but the allow rules cannot be enforced on \(cutOff.listed(4)), whose "
                            + "containers are cut off; run `leasectl status` there")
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
        let secret = result.token ?? result.recoveryCode ?? result.recoveryLine
        if output == .name, result.recoveryCode != nil, result.recoveryLine != nil {
            Console.note("with the code, keep what `leasectl access recovery-line` prints")
        }
        try print(result, names: [secret ?? "\(result.version)"]) { isWide in
            var lines = [(result.dryRun ? "would: " : "") + result.message]
            if let listed = result.listed { lines.append("listed: \(listed.joined(separator: ", "))") }
            let effects = (isWide ? nil : result.briefEffects) ?? result.effects ?? []
            let calm = result.traffic == [] ? ["nobody gains or loses any traffic"] : []
            lines += Self.section("changes", effects.filter { $0 != result.message } + calm)
            lines += Self.section("since this machine's copy of the roster", result.changesSinceLocalCopy)
            lines += result.notes.map { "note: \($0)" }
            if result.dryRun, !isWide, result.briefEffects != nil { lines.append("note: -o wide lists each loss") }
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
            if let line = result.recoveryLine {
                lines += [
                    "Recovery line. Keep it with the code: a fresh machine needs both to replace the admin.",
                    // The line looks like an invitation's, and the comment stays with it when it is copied.
                    "  \(line)   # RECOVERY LINE: replaces a lost admin, and is no invitation",
                ]
            }
            return lines.map { $0.shown + "\n" }.joined()
        }
    }

    static func section(_ title: String, _ entries: [String]?) -> [String] {
        guard let entries, !entries.isEmpty else { return [] }
        let rest = entries.count > 40 ? ["and \(entries.count - 40) more; see them with -o json"] : []
        return ["\(title):"] + (entries.prefix(40) + rest).map { "  " + $0 }
    }

    /// The refused machines. Their whole IDs are shown, because a thief can make one that begins like another.
    private func text(waitingIn info: AccessInfo) -> String {
        let rows = info.machines.compactMap { machine in
            machine.knock.map { knock in
                let previous = knock.claimsToHaveBeen.map { "\($0.node) (\($0.nodeID.short))" }
                return [
                    machine.nodeID.rawValue, machine.node, previous ?? "-", machine.address?.description ?? "-",
                    knock.reason,
                    "\(shortAge(Double(knock.ageSeconds))) ago, by \(knock.heardBy)",
                ]
            }
        }
        guard !rows.isEmpty else { return "" }
        let table = Table(
            columns: [
                "WAITING", .init("CLAIMED NAME", maxWidth: 24), "CLAIMS TO HAVE BEEN", "ADDRESS", "REASON", "HEARD",
            ],
            rows: rows)
        let more = info.moreWaiting == true ? "More machines wait than these. They appear as you approve others.\n" : ""
        let claimed = Set(info.machines.filter { $0.knock != nil && $0.state != .removed }.map(\.node))
        let absent = info.machines.filter { [.listed, .vacant].contains($0.state) && $0.liveness?.isLive != true }
        let notes = absent.filter { claimed.contains($0.node) }.map {
            "For \(quoted($0.node)): \(AccessInfo.note(onReplacing: $0.nodeID)).\n"
        }
        return text(table) + more + "To let one in: leasectl node approve ID [--replace NODE | --undo-removal]\n"
            + notes.joined()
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
                .init("NODE", maxWidth: isWide ? nil : 40), "ID", "ACCESS", "GROUPS", "SUBNET", .state("STATE"),
                "ROSTER",
            ]
                + (isWide ? ["INVITATION", "ADDRESS"] : []),
            rows: info.machines.filter { $0.state != .waiting }.map { machine in
                let roster = machine.liveness == nil ? "-" : behind.contains(machine.nodeID) ? "behind" : "current"
                let name = machine.presentName.map { "\(machine.node) (calls itself \($0))" } ?? machine.node
                let id = isWide ? machine.nodeID.rawValue : machine.nodeID.short
                return [
                    name, id, machine.state.rawValue, list(machine.groups), machine.subnet?.description ?? "-",
                    machine.liveness?.rawValue ?? "-", roster, machine.invitation ?? "-",
                    machine.address?.description ?? "-",
                ]
            })
        let invitations = Table(
            columns: ["INVITATION", "GROUPS", "USED", "EXPIRES"],
            rows: info.invitations.map { invitation in
                let expires = invitation.expiresInSeconds.map { $0 == 0 ? "expired" : "in \(shortAge($0))" }
                let limit = invitation.needsApproval == true ? "approved" : "of \(invitation.uses)"
                let groups = invitation.replaces.map { "as \($0)" } ?? list(invitation.groups)
                return [invitation.id, groups, "\(invitation.used) \(limit)", expires ?? "never"]
            })
        let recovered = info.generation ?? 1 > 1 ? " (after a recovery)" : ""
        let rules = info.rules.map { "allow \($0.from) \($0.to) \(TypedServices.words(for: $0.services))".shown + "\n" }
        return [
            refusal + "Admin: \(admin.shown)\(recovered). Roster version: \(version)\n", text(machines),
            text(waitingIn: info), info.invitations.isEmpty ? "" : text(invitations),
            rules.isEmpty ? "No rule allows any traffic between machines.\n" : rules.joined(),
            info.unusedGroups.map { "note: no rule names these groups: \($0.joined(separator: ", "))\n" } ?? "",
        ].filter { !$0.isEmpty }.joined(separator: "\n")
    }
}
