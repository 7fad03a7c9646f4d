internal import ControlAPI

/// What one survey of the cluster shows about each fault. Pure.
struct AlertSurvey {
    /// The faults that are present and wanted, by `key`.
    private(set) var faults: [String: MachineFault] = [:]
    /// A fault for every peer if none of them is heard. Otherwise empty.
    private(set) var lostPeers: [MachineFault] = []
    private var rows: [NodeIdentifier: MachineRow] = [:]
    private var own: MachineReport?
    private var removed: Set<NodeIdentifier> = []
    private var heard: Set<NodeIdentifier> = []
    private var isWanted: (MachineFault) -> Bool = { _ in true }

    /// The survey of a machine whose own feltd does not answer. No rule ignores that.
    init(withoutFeltdOn name: String) {
        let fault = MachineFault(
            machines: [.init(node: name, nodeID: .init(rawValue: NodeChoice.own))], code: Problem.daemonDown.name,
            text: "cannot watch: its feltd is down", fix: .doctor, fails: true)
        faults[fault.key] = fault
    }

    init(_ fleet: Fleet, ignoring ignored: IgnoreList, warnings: Bool) {
        rows = Dictionary(fleet.rows.map { ($0.nodeID, $0) }) { first, _ in first }
        own = fleet.rows.first(where: \.isSelf)?.report
        removed = fleet.removed
        let running = fleet.rows.filter { $0.liveness.isLive == true && $0.report?.isOverdue == false }
        // A metered machine's stored report does not show that this machine's uplink works. Its calls do, every 120 s.
        let hasUplink = running.contains {
            !$0.isSelf && ($0.report?.ageSeconds == nil || $0.lastSeenSeconds ?? 0 < 130)
        }
        heard = Set(running.filter { $0.isSelf || hasUplink }.map(\.nodeID))
        isWanted = { ($0.fails || $0.isSilence || warnings) && !ignored.covers($0) }
        for fault in fleet.machineFaults where isWanted(fault) && faults[fault.key] == nil {
            // A machine's silence explains the missing paths to it.
            let isExplained = fault.machines.count > 1 && !heard.isSuperset(of: fault.nodeIDs)
            if !isExplained { faults[fault.key] = fault }
        }
        let peers = fleet.members.filter { !$0.isSelf && $0.liveness != .left && $0.member != nil }
        if !hasUplink { lostPeers = peers.map { MachineFault(.down, of: $0) }.filter(isWanted) }
    }

    func ignores(_ fault: MachineFault) -> Bool { fault.problem != .daemonDown && !isWanted(fault) }

    /// How long the machine has been off already, in seconds. Zero for any other fault.
    func age(of fault: MachineFault) -> Int {
        guard fault.isSilence, let row = row(of: fault), row.liveness.isLive == false else { return 0 }
        return Int(min(max(0, row.lastSeenSeconds ?? 0), 1e9))
    }

    /// Whether a metered machine may only be slow to notice that its contact has failed or restarted.
    func mayBeResting(_ fault: MachineFault) -> Bool {
        guard fault.isSilence, isMetered(fault) else { return false }
        return fault.problem == .unanswered || own?.uptimeSeconds ?? 0 < 300
    }

    /// How a fault that is not among `faults` has ended. Nil unless this survey proves that it has.
    func ending(of fault: MachineFault) -> AlertMessage.Event? {
        if fault.problem == .daemonDown { return .recovered }
        let ends = fault.nodeIDs.compactMap { rows[$0] }
        if !removed.isDisjoint(with: fault.nodeIDs) { return .removed }
        if ends.contains(where: { $0.has(.departed) }) { return .left }
        // A feltd that is still joining knows no members.
        guard ends.count == fault.machines.count else { return own?.ready == true ? .expired : nil }
        return ends.allSatisfy { heard.contains($0.nodeID) && !$0.mayHide(fault) } ? .recovered : nil
    }

    func isMetered(_ fault: MachineFault) -> Bool { row(of: fault)?.path?.metered == true }

    /// The machines under their current names.
    func renamed(_ machines: [MachineFault.Machine]) -> [MachineFault.Machine] {
        machines.map { machine in
            guard let row = rows[machine.nodeID], row.liveness != .banned else { return machine }
            return MachineFault.Machine(node: row.label, nodeID: row.nodeID)
        }
    }

    private func row(of fault: MachineFault) -> MachineRow? { fault.nodeIDs.first.flatMap { rows[$0] } }
}

extension MachineFault {
    /// The same for both directions of a path, and while a silent machine goes from `unanswered` to `down`.
    var key: String {
        var kind = isSilence ? Problem.down.code : code
        if isOnlyListed { kind = "listed" }
        return ([kind] + nodeIDs.map(\.rawValue).sorted()).joined(separator: " ")
    }
}

extension MachineRow {
    /// Whether its report could lack the fault although that is still there.
    fileprivate func mayHide(_ fault: MachineFault) -> Bool {
        guard !fault.isSilence, let report else { return false }
        if fault.problem.follows(from: report.ownProblems ?? []) { return true }
        guard fault.machines.count > 1 else { return !report.answered && fault.problem.number != nil }
        let path = report.unusualPaths?.first { $0.nodeID.map(fault.nodeIDs.contains) == true }?.path
        guard let path else { return report.omittedPaths ?? 0 > 0 && report.paths?[.missing] != 0 }
        return path.kind == .missing || path.cause == .testing
    }
}
