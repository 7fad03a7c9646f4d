internal import Addressing
internal import ControlAPI
package import Health
internal import Problems

/// A reason why `leasectl status --all --strict` fails, where no finding gives it. It does not change doctor's exit
/// code. The keys are those of `leasectl doctor -o json`.
package struct Warning: Encodable, Sendable {
    package let code: String
    /// The machine.
    package let subject: String
    package let what: String
    package let fix: String
}

extension Facts {
    /// Asks all machines for their reports, and keeps the problems that the findings do not explain.
    package mutating func addWarnings(besides findings: [Finding], survey: () throws -> Fleet) {
        // In each of these cases, a finding or an entry of `unknown` says why the machines are not asked.
        guard daemon.isRunning, DaemonChecks.outside(self) == nil,
            !daemon.members.contains(where: { $0.path?.spared == true })
        else { return }
        do {
            let fleet = try survey()
            // A machine that is cut off knows nothing about those that it does not hear.
            let isCutOff = findings.contains { [.addressLost, .routeMissing, .udpBlocked].contains($0.problem) }
            let rows = fleet.members.filter { row in
                guard row.has(.down) || row.has(.unanswered) else { return true }
                // doctor has probed a peer that is down, and one finding may explain the silence of many.
                let isExamined = row.has(.down) && !findings.isEmpty && peers.paths.contains { $0.nodeID == row.nodeID }
                return !isCutOff && !isExamined
            }
            warnings = rows.flatMap { warnings(of: $0, besides: findings) }
            if !isCutOff { warnings += fleet.forgotten.map(warning) }
        } catch {
            unknown.append(Unknown(what: "the other machines' reports", reason: "\(error)"))
        }
    }

    private func warnings(of row: MachineRow, besides findings: [Finding]) -> [Warning] {
        func warning(_ problem: Problem, _ words: String, _ fix: Fix) -> Warning {
            Warning(code: problem.code, subject: row.node, what: "\(row.label) \(words)", fix: fix.text(for: shell))
        }
        let peer = row.isSelf ? nil : login(to: row.node, nodeID: row.nodeID)
        if row.health == .stopped {
            return [warning(.down, "is stopped", Fix.run("\(.systemctl) start \(.unit)").on(peer))]
        }
        let related = findings.filter { row.isSelf || $0.subject == row.node }
        return row.problems.filter { fault in !related.contains { $0.problem.code == fault.id.code } }.map { fault in
            // Only a machine's own doctor can examine what that machine reports.
            let needsItsDoctor = fault.id.number != nil || fault.id.fix == .doctor
            if let peer, needsItsDoctor { return warning(fault.id, fault.words, Fix.doctor.on(peer)) }
            return warning(fault.id, fault.words, fault.id.fix == .doctor ? .readLog : fault.id.fix)
        }
    }

    private func warning(ofForgotten machine: AccessInfo.Machine) -> Warning {
        guard machine.state != .vacant else {
            let fix = withAuthority(
                "\(.leasectl) invite --replace \(machine.nodeID)", note: "if no machine will come, `node remove` it")
            return Warning(
                code: Problem.down.code, subject: machine.node,
                what: "no machine has taken the place of \(machine.node), and its invitation has ended",
                fix: fix.text(for: shell))
        }
        let fix = withAuthority(
            "\(.leasectl) node remove \(machine.nodeID)", note: "only if it is gone for good; otherwise switch it on")
        return Warning(
            code: Problem.down.code, subject: machine.node,
            what: "\(machine.node) (\(machine.nodeID.short)) does not answer, but is still a member and can return",
            fix: fix.text(for: shell))
    }
}
