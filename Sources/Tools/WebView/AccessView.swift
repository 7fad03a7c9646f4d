internal import Addressing
internal import ControlAPI
internal import Formats
internal import Problems

/// Shows a managed cluster's groups, allow rules, invitations and waiting machines. feltd gives felt-web no secret: a
/// machine cannot join with only an invitation's ID.
enum AccessView {
    static let maxRows = 100

    static func html(_ snapshot: ClusterSnapshot, instance: Instance) -> String {
        guard let status = snapshot.status else { return note("Not known yet.") }
        guard status.access != nil else {
            let enable = Fix.run("\(.leasectl) access enable").text(
                for: OperatorShell(instance: instance, usesSudo: true))
            return note(
                "This cluster is open: it has no groups, rules or invitations, and every machine may reach every other. "
                    + "To change that, run <code>\(enable.html)</code>.")
        }
        let refusal = status.access?.refusal.map { "<p class=\"banner\">\(sentence($0.cut(600)).html)</p>" } ?? ""
        guard let access = snapshot.access, let admin = access.admin else {
            return refusal + note("This machine has not received the groups and rules yet.")
        }
        let adminID = access.machines.first { $0.state == .admin }?.nodeID
        let there = snapshot.members.first { $0.nodeID == adminID }?.instance
        let shell = OperatorShell(
            instance: adminID == status.nodeID ? instance : Instance(ofPeer: there), usesSudo: true)
        let approve = Fix.run("\(.leasectl) node approve ID").text(for: shell)
        return """
            \(refusal)<p class="hint">Managed by <b>\(admin.cut(64).html)</b>, where changes are made. \
            Groups and rules are at version \(access.version ?? 0).</p><div class="parts">\
            \(part("Groups", groups(access)))\(part("Rules", rules(access)))\
            \(part("Invitations", invitations(access)))\(part("Waiting machines", waiting(access, approve)))</div>
            """
    }

    private static func part(_ title: String, _ html: String) -> String { "<div><h3>\(title)</h3>\(html)</div>" }

    private static func groups(_ access: AccessInfo) -> String {
        var members: [String: [String]] = [:]
        for machine in access.machines where machine.liveness != nil {
            for group in machine.groups { members[group, default: []].append(machine.node.cut(64)) }
        }
        let items = members.sorted { $0.key < $1.key }.map { group, names in
            let unused = access.unusedGroups?.contains(group) == true ? aside("no rule names this group") : ""
            return "<b>\(group.cut(64).html)</b>: \(names.listed(8).html)\(unused)"
        }
        return list(items, or: "No machine is in a group.")
    }

    private static func rules(_ access: AccessInfo) -> String {
        let items = access.rules.map { rule in
            let services = rule.services.isEmpty ? "all traffic" : rule.services.listed(16)
            return "<b>\(rule.from.cut(64).html)</b> may reach <b>\(rule.to.cut(64).html)</b>: \(services.html)"
        }
        return list(items, or: "No rule allows any traffic between machines.")
    }

    private static func invitations(_ access: AccessInfo) -> String {
        let items = access.invitations.map { invitation in
            let groups = invitation.groups.isEmpty ? "" : " into \(invitation.groups.listed(8))"
            let end = invitation.expiresInSeconds.map { $0 == 0 ? "expired" : "expires in \(age(Double($0)))" }
            let left = counted(max(invitation.uses - invitation.used, 0), "more machine")
            let successor = invitation.replaces.map { "the successor of \($0.cut(64).html)" }
            let admitted = successor ?? (invitation.needsApproval == true ? "approved machines" : left)
            return "<code>\(invitation.id.cut(64).html)</code> admits \(admitted)\(groups.html)"
                + aside(end ?? "never expires")
        }
        return list(items, or: "None is open.")
    }

    /// Whole IDs are shown, because a thief can make one that begins like another.
    private static func waiting(_ access: AccessInfo, _ approve: String) -> String {
        let items = access.machines.compactMap { machine in
            machine.knock.map { knock in
                let previous = knock.claimsToHaveBeen.map { " It claims to have been \($0.node.cut(64))." } ?? ""
                let text = "at \(machine.address?.description ?? "an unknown address") \(words(of: knock)).\(previous)"
                return "A machine that calls itself <b>\(machine.node.cut(64).html)</b> \(text.html)"
                    + aside("heard \(shortAge(knock.ageSeconds)) ago")
                    + "<br>ID <code>\(machine.nodeID.rawValue.cut(64).html)</code>"
            }
        }
        let hasRemoved = access.machines.contains { $0.knock?.reason == "removed" }
        let undo = hasRemoved ? " A removed machine also needs <code>--undo-removal</code>." : ""
        let advice = items.isEmpty ? "" : note("To let one in, run <code>\(approve.html)</code> on the admin.\(undo)")
        return list(items, or: "None is waiting.") + advice
    }

    private static func words(of knock: AccessInfo.Knock) -> String {
        switch knock.reason {
        case "not-invited": "has no invitation"
        case "unknown-invitation": "has an unknown invitation"
        case "spent", "overused": "has an invitation that is used up"
        case "needs-approval": "has an invitation that needs approval"
        case "expired": "has an invitation that has expired"
        case "cancelled": "has an invitation that was cancelled"
        case "removed": "was removed"
        default: "was refused: \(knock.reason.cut(40))"
        }
    }

    private static func list(_ items: [String], or none: String) -> String {
        guard !items.isEmpty else { return note(none) }
        let rest = "\(items.count - maxRows) more: <code>leasectl access</code> shows them."
        return "<ul>\(items.prefix(maxRows).map { "<li>\($0)</li>" }.joined())</ul>"
            + (items.count > maxRows ? note(rest) : "")
    }
}
