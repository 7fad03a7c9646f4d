internal import Addressing
package import ControlAPI
internal import Formats
internal import Problems

/// The cluster's machines as one node sees them: a row for each, and their faults.
package struct Fleet: Sendable {
    /// The machines with a subnet in the order of their subnets, then the others by name.
    package private(set) var rows: [MachineRow]
    /// The faults of the rows as lines: the missing paths first, then the machines' own problems.
    package private(set) var faultGroups: [FaultGroup] = []
    /// The listed machines whose records have expired or were forgotten, and the vacant places whose invitations have
    /// ended, by name.
    package private(set) var forgotten: [AccessInfo.Machine] = []
    /// The machines that are banned, or that the admin has removed.
    package private(set) var removed: Set<NodeIdentifier> = []

    /// - Parameters:
    ///   - status: nil while feltd is down.
    ///   - leases: in the order of `list`.
    ///   - access: nil if it is unknown.
    ///   - reports: nil unless the machines were asked.
    package init(
        status: StatusInfo?, leases: [LeaseInfo], members: [MemberInfo], access: AccessInfo? = nil,
        reports: [MachineReport]? = nil
    ) {
        rows = Self.join(leases, members, own: status?.nodeID)
        let namesakes = Dictionary(grouping: rows, by: \.node)
        let isAsked = reports != nil
        let reports = Dictionary((reports ?? []).map { ($0.nodeID, $0) }) { first, _ in first }
        let listed = Dictionary((access?.machines ?? []).map { ($0.nodeID, $0) }) { first, _ in first }
        for index in rows.indices {
            let machine = listed[rows[index].nodeID]
            rows[index].report = reports[rows[index].nodeID]
            rows[index].lacksReport = isAsked && !rows[index].isSelf && rows[index].report?.answered != true
            rows[index].sharesName = namesakes[rows[index].node]?.count ?? 0 > 1
            rows[index].isStored = status == nil && rows[index].liveness == .unreachable
            rows[index].groups = machine?.groups
            rows[index].isAdmin = machine?.state == .admin
        }
        let pathFaults = rows.map { [rows] in $0.pathFaults(among: rows) }
        for index in rows.indices { rows[index].faults = pathFaults[index] }
        let missing = MissingPaths(among: rows)
        let conflicted = Self.conflicts(among: rows)
        let behind = Set((access?.version.flatMap { access?.machines(behind: $0) } ?? []).map(\.nodeID))
        for index in rows.indices {
            let row = rows[index]
            var problems = Self.problems(of: row, status: status, withoutPathTo: missing.peers(of: row.nodeID))
            if conflicted.contains(index) { problems.append(.init(.conflict)) }
            if behind.contains(row.nodeID), row.liveness.isLive == true { problems.append(.init(.oldRoster)) }
            rows[index].problems = problems
            rows[index].faults = rows[index].ownFaults() + row.faults
        }
        let departed = Set(rows.filter { $0.has(.departed) }.map(\.nodeID))
        for index in rows.indices { rows[index].faults = rows[index].faults.map { $0.discounting(departed: departed) } }
        faultGroups = MissingPaths(among: rows).groups() + FaultGroup.byProblem(of: rows)
        removed = Set(rows.filter { $0.liveness == .banned }.map(\.nodeID))
        removed.formUnion(listed.values.filter { $0.state == .removed }.map(\.nodeID))
        let known = Set(rows.map(\.nodeID))
        let awaited = Set((access?.invitations ?? []).filter { $0.expiresInSeconds != 0 }.compactMap(\.replaces))
        let absent = listed.values.filter {
            $0.state == .vacant ? !awaited.contains($0.node) : $0.state == .listed && !known.contains($0.nodeID)
        }
        forgotten = absent.sorted { ($0.node, $0.nodeID) < ($1.node, $1.nodeID) }
    }

    /// The machines that are expected to work. Departed and banned machines are not.
    package var members: [MachineRow] { rows.filter { $0.liveness != .banned && !$0.has(.departed) } }

    /// All faults. A path appears once for each end that misses it.
    package var faults: [Fault] { rows.flatMap(\.faults) + forgotten.map(Fault.init(onlyListed:)) }

    /// The lines for one machine, without the other machines that have the same problems.
    package func faultGroups(of nodeID: NodeIdentifier) -> [FaultGroup] {
        MissingPaths(among: rows).groups(of: nodeID) + FaultGroup.byProblem(of: rows.filter { $0.nodeID == nodeID })
    }

    /// The machines with a problem first, then by name.
    package var rowsByHealth: [MachineRow] {
        rows.sorted { ($0.health, $0.node, $0.nodeID) < ($1.health, $1.node, $1.nodeID) }
    }

    private static func join(_ leases: [LeaseInfo], _ members: [MemberInfo], own: NodeIdentifier?) -> [MachineRow] {
        let known = Dictionary(members.map { ($0.nodeID, $0) }) { first, _ in first }
        let holders = leases.map { lease in
            MachineRow(
                node: lease.node, nodeID: lease.nodeID, isSelf: lease.isSelf, liveness: lease.liveness,
                member: known[lease.nodeID], lease: lease, path: lease.path)
        }
        let held = Set(leases.map(\.nodeID))
        let others = members.filter { !held.contains($0.nodeID) }.map { member in
            MachineRow(
                node: member.node, nodeID: member.nodeID, isSelf: member.nodeID == own, liveness: member.liveness,
                member: member, path: member.path)
        }
        return holders + others.sorted { ($0.node, $0.nodeID) < ($1.node, $1.nodeID) }
    }

    private static func problems(
        of row: MachineRow, status: StatusInfo?, withoutPathTo peers: [String]
    ) -> [MachineRow.Summary] {
        if row.isStored { return [] }
        if row.hasDeparted { return [MachineRow.Summary(.departed)] }
        if row.liveness == .unreachable {
            let words = row.lastSeenSeconds.map { "was last heard \(shortAge($0)) ago" }
            return [MachineRow.Summary(.down, words)]
        }
        var own = row.report?.ownProblems ?? (row.isSelf ? status?.ownProblems : nil) ?? []
        if row.report?.isOverdue == true { own.append(.unanswered) }
        guard !peers.isEmpty, !Problem.noPath.follows(from: own) else { return own.map { MachineRow.Summary($0) } }
        let isComplete = row.report?.omittedPaths ?? 0 == 0
        let names = isComplete ? peers.listed(3) : "\(max(peers.count, row.report?.paths?[.missing] ?? 0)) machines"
        return [MachineRow.Summary(.noPath, "has no path to \(names)")]
            + own.filter { $0 != .noPath }.map { MachineRow.Summary($0) }
    }

    /// The indices of the rows whose subnets overlap. Of two such blocks one contains the other, so one pass in the
    /// order of their first addresses finds all.
    private static func conflicts(among rows: [MachineRow]) -> Set<Int> {
        let blocks = rows.enumerated().compactMap { index, row in row.block.map { (index: index, block: $0) } }
            .sorted { ($0.block.base, $0.block.prefixLength) < ($1.block.base, $1.block.prefixLength) }
        var found: Set<Int> = []
        var widest: (index: Int, block: IPv4Block)?
        for entry in blocks {
            if let widest, entry.block.base <= widest.block.last {
                found.formUnion([entry.index, widest.index])
            } else {
                widest = entry
            }
        }
        return found
    }
}
