internal import Addressing
package import ControlAPI
package import LeaseLedger

extension AccessInfo {
    /// Describes the roster that applies to a table. It has no refused machines.
    /// - Parameter isKnown: whether a member's stamp is that of this roster or of an earlier version.
    package init(
        _ table: RecordTable, time: ClusterTime, liveness: (NodeID) -> Liveness, isKnown: (RosterStamp) -> Bool
    ) {
        self.init(managed: table.authority != nil)
        guard let roster = table.authority?.roster, let policy = table.policy else { return }
        generation = roster.appointment.generation
        version = roster.version
        for node in Set(table.all.map(\.nodeID)).union(roster.machines.keys) {
            let (listed, record) = (roster.machines[node], table[node]?.record)
            let name = [listed?.name, record?.name].compactMap(\.self).first { !$0.isEmpty } ?? node.short
            if node == roster.admin { admin = name }
            var row = Machine(
                node: name, nodeID: node.identifier,
                state: node == roster.admin ? .admin : listed == nil ? .invited : .listed)
            if record?.name != name { row.presentName = record?.name }
            if listed?.formerNames.isEmpty == false { row.formerNames = listed?.formerNames }
            row.groups = policy.groups[node] ?? []
            row.subnet = table.standingClaim(of: node)?.claim.subnet ?? listed?.subnet
            row.invitation = (listed?.invitation ?? record?.access?.voucher?.invitation)?.hexadecimal
            row.address = record?.endpoint
            if node.isVacancy { row.state = .vacant } else { row.liveness = liveness(node) }
            if let stamp = record?.access?.stamp, isKnown(stamp) { row.version = stamp.version }
            if record?.access?.isUnenforced == true { row.unenforced = true }
            machines.append(row)
        }
        machines.sort { ($0.node, $0.nodeID) < ($1.node, $1.nodeID) }
        machines += roster.standingRemovals.filter { !$0.nodeID.isVacancy }.map {
            Machine(node: $0.name.isEmpty ? $0.nodeID.short : $0.name, nodeID: $0.nodeID.identifier, state: .removed)
        }
        invitations = roster.invitations.filter(\.state.isStanding).map { invitation in
            var row = Invitation(
                id: invitation.id.hexadecimal, groups: invitation.groups, uses: Int(invitation.uses),
                used: roster.users(of: invitation.id, in: table).count,
                expiresInSeconds: invitation.expires.map { max(0, Int(($0 - time).components.seconds)) })
            if let vacancy = roster.vacancy(of: invitation.id) {
                row.replaces = roster.machines[vacancy]?.name
                row.uses = 1
                row.used = 0
            } else if invitation.state == .needsApproval {
                row.needsApproval = true
            }
            return row
        }
        let unused = Set(machines.flatMap(\.groups) + invitations.flatMap(\.groups)).subtracting(roster.groupsInRules)
        if !unused.isEmpty { unusedGroups = unused.sorted() }
        rules = roster.rules.map {
            Rule(from: policy.name(of: $0.from), to: policy.name(of: $0.to), services: $0.services.map(\.description))
        }
    }
}

extension AccessVerdict {
    /// - Parameter rules: the rules that allow some traffic from the sender to the receiver.
    package init(_ rules: [AllowRule], in policy: AccessPolicy) {
        let unlimited = rules.filter(\.services.isEmpty)
        self.init(rules: (unlimited.isEmpty ? rules : unlimited).map(policy.words), unlimited: !unlimited.isEmpty)
    }
}
