internal import ControlAPI
internal import Health
internal import Problems

/// A single problem of one machine, or a missing path. `--ignore` matches these faults, and `alert` tracks them.
struct MachineFault: Codable, Hashable {
    struct Machine: Codable, Hashable {
        var node: String
        var nodeID: NodeIdentifier
    }

    /// The machine that has the problem. For a missing path, the other end follows.
    var machines: [Machine]
    var code: String
    /// Completes a sentence that begins with the first machine's name.
    var text: String
    /// Why the path or the container is missing.
    var cause: String?
    /// The end of the path at which that cause lies. Nil if it is unknown.
    var culprit: NodeIdentifier?
    var fix: Fix?
    /// Whether the fault fails `status --all` even without --strict.
    var fails = false
    /// True if the machine is on the member list, but has no record.
    var isOnlyListed = false
    /// The NAME.MACHINE of `alert --expect` that is missing, or that cannot be checked.
    var container: String?

    var problem: Problem { Problem.all.first { $0.name == code } ?? .unknown }
    var nodeIDs: [NodeIdentifier] { machines.map(\.nodeID) }
    var isSilence: Bool { code == Problem.down.code || code == Problem.unanswered.code }
    var isMissingContainer: Bool { container != nil && cause != nil }
    var sentence: String { "\(machines.first?.node ?? "") \(text)" }
}

extension MachineFault.Machine {
    /// A machine that the cluster does not know. Its name stands for its ID, so that `--ignore` can cover it.
    init(unknown name: String) { self.init(node: name, nodeID: .init(rawValue: name.lowercased())) }
}

extension MachineFault {
    init(_ problem: Problem, of row: MachineRow, text: String? = nil) {
        self.init(
            machines: [Machine(node: row.label, nodeID: row.nodeID)], code: problem.code, text: text ?? problem.text,
            fix: FleetFault.fix(of: problem, on: row), fails: problem.failsStatus && row.report != nil)
    }

    fileprivate init(_ path: PathInfo, from row: MachineRow, to peer: Machine, fails: Bool) {
        self.init(.noPath, of: row, text: "has no path to \(peer.node)")
        machines.append(peer)
        cause = path.message
        culprit = path.side.map { $0 == .here ? row.nodeID : peer.nodeID }
        fix = path.cure ?? fix
        self.fails = fails
    }
}

extension Fleet {
    /// Everything that fails `status --all --strict`. A path appears once for each end that misses it.
    var machineFaults: [MachineFault] {
        let unheard = forgotten.map {
            MachineFault(
                machines: [.init(node: $0.node, nodeID: $0.nodeID)], code: Problem.down.code,
                text: "is listed, but not heard", fix: .run("\(.leasectl) access"), isOnlyListed: true)
        }
        return rows.filter { !$0.has(.departed) }.flatMap { ownFaults(of: $0) + missingPaths(from: $0) } + unheard
    }

    private func ownFaults(of row: MachineRow) -> [MachineFault] {
        let faults = row.problems.filter { $0.id != .noPath }.map { MachineFault($0.id, of: row) }
        return row.liveness == .left ? faults + [MachineFault(.down, of: row, text: "is stopped")] : faults
    }

    private func missingPaths(from row: MachineRow) -> [MachineFault] {
        var faults: [MachineFault] = []
        if let report = row.report, report.ownProblems?.contains(.noPath) == true {
            for entry in report.paths?.faults ?? [] {
                guard let nodeID = entry.nodeID else { continue }
                let peer = MachineFault.Machine(node: entry.node, nodeID: nodeID)
                faults.append(MachineFault(entry.path, from: row, to: peer, fails: true))
            }
            let hasMore = report.omittedPaths ?? 0 > 0 && report.paths?[.missing] ?? 0 > faults.count
            if faults.isEmpty || hasMore { faults.append(MachineFault(.noPath, of: row)) }
        }
        // A failed path on demand fails nothing, because the peer may be off. Only this machine's own view shows it.
        for peer in row.isSelf ? members : [] where peer.liveness == .alive {
            guard let path = peer.path, path.kind == .missing, !path.fault else { continue }
            faults.append(MachineFault(path, from: row, to: .init(node: peer.label, nodeID: peer.nodeID), fails: false))
        }
        return faults
    }
}

extension FleetFault {
    /// Whether this line of `status --all` stands for that fault. All its paths end at its first machine.
    func includes(_ fault: MachineFault) -> Bool {
        guard fault.code == id.code, fault.nodeIDs.allSatisfy(nodeIDs.contains) else { return false }
        return id != .noPath || fault.nodeIDs.contains { $0 == nodeIDs.first }
    }
}

extension StatusInfo {
    /// The problems that plain `status` shows for this machine.
    var machineFaults: [MachineFault] {
        let own = MachineFault.Machine(node: node, nodeID: nodeID)
        let pairs = (paths?.faults ?? []).map { [own, .init(node: $0.node, nodeID: $0.nodeID ?? nodeID)] }
        return ownProblems.flatMap { problem in
            (problem == .noPath && !pairs.isEmpty ? pairs : [[own]]).map {
                MachineFault(machines: $0, code: problem.code, text: problem.text, fails: problem.failsStatus)
            }
        }
    }
}
