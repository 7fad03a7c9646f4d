internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Diagnosis
internal import Formats
internal import Health
internal import Inspection
internal import Problems
internal import Terminal

extension GlobalOptions {
    /// The rows of all machines, without asking them. A part that feltd does not give is left out.
    /// - Parameters:
    ///   - leases, members: those that the caller has read already.
    ///   - stored: the database that they come from if feltd is down.
    func fleet(leases: [LeaseInfo]? = nil, members: [MemberInfo]? = nil, stored: StoredCluster?) -> Fleet {
        if let stored {
            return Fleet(status: nil, leases: stored.leases, members: stored.members, access: stored.access)
        }
        return daemon.fleet(leases: leases, members: members)
    }
}

/// A column of a table of machines.
struct MachineColumn {
    let column: Table.Column
    let cell: (MachineRow) -> String

    init(_ column: Table.Column, _ cell: @escaping (MachineRow) -> String) {
        self.column = column
        self.cell = cell
    }

    static func node(maxWidth: Int?) -> MachineColumn { MachineColumn(.init("NODE", maxWidth: maxWidth), \.node) }
    static var state: MachineColumn { MachineColumn(.state("STATE", maxWidth: 12), \.liveness.rawValue) }
    static var path: MachineColumn { MachineColumn(.state("PATH", maxWidth: 16), \.pathWords) }
    static var traffic: MachineColumn { MachineColumn("TRAFFIC", \.encryptionWords) }
    static var release: MachineColumn { MachineColumn("RELEASE") { $0.release ?? "-" } }
    static var problems: MachineColumn {
        MachineColumn(.init("PROBLEMS", tone: { $0 == "-" ? .plain : $0.hasPrefix("unknown") ? .doubtful : .bad })) {
            $0.problemWords
        }
    }

    /// Returns the GROUPS column, or no column in an open cluster.
    static func groups(of rows: [MachineRow]) -> [MachineColumn] {
        rows.contains { $0.groups != nil } ? [MachineColumn("GROUPS", \.groupWords)] : []
    }

    /// The explanation of the machines' states in `--help`.
    static let stateLegend = """
        alive: its feltd answers. suspect: it has just missed an answer. unreachable: it is off or cut off. left: its feltd \
        was stopped; it is still a member, and its containers keep their routes. While feltd is down here, all count as \
        unreachable.
        """
    static let pathLegend = """
        PATH shows how this machine reaches the other machine's containers. LAN or direct: proven by a recent \
        probe. via NODE: through that relay. idle: one of the two is metered, and no container uses the path. unproven: \
        packets are sent, but nothing shows whether they arrive. none: packets do not arrive, or the other machine's \
        feltd does not answer.
        """
}

extension Table {
    init(_ rows: [MachineRow], _ columns: [MachineColumn]) {
        self.init(columns: columns.map(\.column), rows: rows.map { row in columns.map { $0.cell(row) } })
    }
}

/// `status --all` and `status NODE`.
struct FleetStatus {
    let options: GlobalOptions
    /// The NODE argument. Nil for all machines.
    let node: String?
    var isStrict = false
    var rules: [IgnoreRule] = []

    private static let maxFaults = 20

    func run() throws {
        let (fleet, reports, status) = try Progress.during("asking the machines") {
            try options.daemon.survey(of: node)
        }
        let ignored = IgnoreList(rules, in: fleet)
        ignored.notes.forEach(Console.note)
        let faults = fleet.faults.counted
        let byMachine = Dictionary(grouping: faults) { $0.nodeIDs[0] }
        let values = reports.map { ignored.annotated($0, faults: byMachine[$0.nodeID] ?? []) }
        try options.print(values, lines: values, names: reports.map(\.node)) {
            text(fleet, status, ignored, isWide: $0)
        }
        let counted = faults.filter { !ignored.covers($0) }
        if isStrict, !counted.isEmpty { Console.note("--strict: \(counted.map(\.sentence).listed(8))") }
        if counted.contains(where: { $0.fails || isStrict }) { throw ExitCode(Status.unhealthy) }
    }

    private func text(_ fleet: Fleet, _ status: StatusInfo, _ ignored: IgnoreList, isWide: Bool) -> String {
        let all = rules.isEmpty ? [] : fleet.faults.counted
        let rows = fleet.rows.filter { $0.report != nil }.sorted { ($0.node, $0.nodeID) < ($1.node, $1.nodeID) }
        var columns: [MachineColumn] = [
            MachineColumn(.init("NODE", maxWidth: isWide ? nil : 35), \.label), .state, .release,
        ]
        columns.append(MachineColumn("PATHS", \.pathCountWords))
        if isWide {
            columns += [
                MachineColumn("ADDRESS") { $0.member?.machineAddress?.description ?? "-" },
                MachineColumn("ROLE") { $0.member?.role?.rawValue ?? ($0.isAdmin ? "admin" : "-") },
                MachineColumn("UPTIME") { $0.report?.uptimeSeconds.map(shortAge) ?? "?" }, .traffic,
            ]
            columns += MachineColumn.groups(of: rows)
        }
        columns.append(MachineColumn(MachineColumn.problems.column) { problemWords(of: $0, among: all, ignored) })
        if rows.contains(where: { $0.reportAgeWords != nil }) {
            columns.append(MachineColumn("REPORTED") { $0.reportAgeWords ?? ($0.lacksReport ? "-" : "now") })
        }
        var parts = [options.text(Table(rows, columns))]
        guard !options.noHeaders else { return parts[0] }
        if node != nil, let report = rows.first?.report {
            parts += [paths(of: report), text(fleet.faultGroups(of: report.nodeID), ignored)]
        } else {
            parts.append(text(fleet.faultGroups, ignored))
            let unheard = all.filter { $0.isOnlyListed && ignored.covers($0) }
            parts.append(unheard.map { "\($0.sentence.shown) (ignored)\n" }.joined())
        }
        if node == nil, let count = status.access?.waitingCount {
            let machines = count == 1 ? "machine waits" : "machines wait"
            parts.append("\(count) refused \(machines) for approval; see `leasectl access`\n")
        }
        return parts.filter { !$0.isEmpty }.joined(separator: "\n")
    }

    private func problemWords(of row: MachineRow, among all: [Fault], _ ignored: IgnoreList) -> String {
        let own = all.filter { $0.machines.contains { $0.nodeID == row.nodeID } }
        if own.allSatisfy(ignored.covers) { return row.problemWords + ignored.mark(for: own) }
        var marked = row
        for (index, problem) in row.problems.enumerated() {
            marked.problems[index].words += ignored.mark(for: own.filter { $0.code == problem.id.code })
        }
        return marked.problemWords
    }

    /// The paths of one machine that are not plain and working.
    private func paths(of report: MachineReport) -> String {
        guard let entries = report.unusualPaths, !entries.isEmpty else { return "" }
        let rows = entries.map { entry in
            let path = entry.path
            let note = path.message ?? (path.narrow == true ? "the network between them takes only small packets" : "-")
            return [entry.node, path.words, path.tunnel?.rawValue ?? "-", path.mtu.map { "\($0)" } ?? "-", note]
        }
        let table = Table(columns: [.init("TO", maxWidth: 24), .state("PATH"), "TUNNEL", "MTU", "NOTE"], rows: rows)
        let omitted = report.omittedPaths ?? 0
        return options.text(table) + (omitted > 0 ? "… and \(omitted) more\n" : "")
    }

    private func text(_ faults: [FaultGroup], _ ignored: IgnoreList) -> String {
        var lines: [String] = []
        for fault in faults.prefix(Self.maxFaults) {
            lines.append("\(fault.subject): \(fault.message)" + ignored.mark(for: fault.faults))
            if let fix = fault.fix { lines.append("  do: \(fix.text(for: options.daemon.shell))") }
        }
        if faults.count > Self.maxFaults { lines.append("… and \(faults.count - Self.maxFaults) more faults") }
        return lines.map { $0.shown + "\n" }.joined()
    }
}
