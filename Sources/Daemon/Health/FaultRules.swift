internal import Addressing
package import ControlAPI
package import Problems

// Decides which faults a machine has, whether they fail `status`, and what fixes them.

// MARK: Any machine, from its row

extension Fault {
    /// Only the machine's own report makes a problem fail `status`.
    package init(_ problem: Problem, of row: MachineRow, text: String? = nil) {
        self.init(
            machines: [Machine(row)], code: problem.code, text: text ?? problem.text, fix: row.fix(of: problem),
            fails: problem.failsStatus && row.report != nil)
    }

    init(onlyListed machine: AccessInfo.Machine) {
        self.init(
            machines: [Machine(node: machine.node, nodeID: machine.nodeID)], code: Problem.down.code,
            text: "is listed, but not heard", fix: .run("\(.leasectl) access"))
        isOnlyListed = true
    }

    /// The same fault, which no longer counts if its machine has left the cluster. Nor does a path on demand that leads
    /// to such a machine.
    func discounting(departed: Set<NodeIdentifier>) -> Fault {
        var fault = self
        if !departed.isDisjoint(with: fails ? [nodeIDs[0]] : nodeIDs) { fault.counts = false }
        return fault
    }

    fileprivate init(_ path: PathInfo, from own: Machine, to peer: Machine, fix: Fix?, fails: Bool, counts: Bool) {
        self.init(
            machines: [own, peer], code: Problem.noPath.code, text: "has no path to \(peer.node)", cause: path.message,
            culprit: path.side.map { $0 == .here ? own.nodeID : peer.nodeID }, fix: fix, fails: fails)
        self.counts = counts
        hasFallbackFix = path.cure == nil
    }
}

extension MachineRow {
    /// A fault for each of `problems`, except for the missing paths.
    func ownFaults() -> [Fault] {
        let faults = problems.filter { $0.id != .noPath && $0.id != .departed }.map { Fault($0.id, of: self) }
        return liveness == .left ? faults + [Fault(.down, of: self, text: "is stopped")] : faults
    }

    /// A fault for each missing path in the machine's report. The local node's row also gets one for each live peer
    /// to which the member list shows no path.
    func pathFaults(among rows: [MachineRow]) -> [Fault] {
        guard !hasDeparted else { return [] }
        func fault(_ path: PathInfo, to peer: Fault.Machine, fails: Bool, counts: Bool) -> Fault {
            Fault(path, from: .init(self), to: peer, fix: path.cure ?? fix(of: .noPath), fails: fails, counts: counts)
        }
        // A report leaves this problem out if another one explains it.
        let isReported = report?.ownProblems?.contains(.noPath) == true
        var faults = (report?.paths?.faults ?? []).compactMap { entry in
            entry.nodeID.map {
                fault(entry.path, to: .init(node: entry.node, nodeID: $0), fails: true, counts: isReported)
            }
        }
        if isReported, let report {
            let hasMore = report.omittedPaths ?? 0 > 0 && report.paths?[.missing] ?? 0 > faults.count
            if faults.isEmpty || hasMore { faults.append(Fault(.noPath, of: self)) }
        }
        for peer in isSelf ? rows : [] where peer.liveness == .alive && !peer.hasDeparted {
            guard let path = peer.path, path.kind == .missing else { continue }
            // A failed path on demand fails nothing, because the peer may be off. The report has all other paths.
            faults.append(fault(path, to: .init(peer), fails: false, counts: !path.fault))
        }
        return faults
    }

    fileprivate func fix(of problem: Problem) -> Fix? {
        // This machine's doctor finds out whether a silent one is off.
        if isSelf || problem == .down { return .doctor }
        if problem == .unencrypted { return problem.fix }
        if problem == .conflict { return lease.map { .run("\(.leasectl) explain \($0.subnet)") } }
        return Fix.doctor.on(member.map { Fix.Peer($0) } ?? Fix.Peer(node: node))
    }
}

// MARK: This machine, from its full status

extension StatusInfo {
    /// This machine's faults, the missing paths last. The status has more details than a report, so it has more exact
    /// fixes.
    package var faults: [Fault] {
        let (own, problems) = (Fault.Machine(node: node, nodeID: nodeID), ownProblems)
        // If another problem causes the missing paths, only that problem gets a fix.
        let isExplained = Problem.noPath.follows(from: problems)
        let missing = (paths?.faults ?? []).map { entry in
            Fault(
                entry.path, from: own, to: .init(node: entry.node, nodeID: entry.nodeID ?? nodeID),
                fix: isExplained ? nil : entry.path.cure ?? .doctor, fails: true, counts: problems.contains(.noPath))
        }
        let others = problems.filter { $0 != .noPath || missing.isEmpty }.map {
            Fault(machines: [own], code: $0.code, text: $0.text, fix: fix(of: $0), fails: $0.failsStatus)
        }
        return others + missing
    }

    /// doctor, where it finds a more exact fix than the catalogue's.
    private func fix(of problem: Problem) -> Fix? {
        switch problem {
        case .refused: access?.cure ?? .doctor
        // Its details name the cause.
        case .overBudget, .unencrypted: nil
        case .departed: problem.fix
        case .containersDisconnected: disconnectedContainers?.fix
        case .networkMTU: oversizedNetwork?.fix
        case .networkMasquerade: unmasqueradedNetwork?.fix
        case .otherNetworkDropped: droppedNetworks?.fix
        default: problem.hasCheck ? .doctor : problem.fix
        }
    }
}
