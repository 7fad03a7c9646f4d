internal import ControlAPI
internal import Formats
internal import Health
internal import Problems

/// The head of `leasectl status`: whether this machine works, and what to do about each problem.
struct StatusVerdict {
    /// A fault as it is printed.
    private struct Entry {
        var text: String
        var fails: Bool
        var details: [String] = []
        var fix: Fix?

        func ignored(if isIgnored: Bool) -> Entry {
            isIgnored ? Entry(text: text + " (ignored)", fails: false, details: details, fix: fix) : self
        }
    }

    let status: StatusInfo
    let fleet: Fleet
    let ignored: IgnoreList
    let shell: OperatorShell

    private static let maxPaths = 8

    /// Whether `status` exits with 5.
    var fails: Bool { isBehind || status.faults.counted.contains { $0.fails && !ignored.covers($0) } }

    /// Whether the kernel lacks a change, and no ignored problem accounts for that.
    private var isBehind: Bool {
        let causes = status.ownProblems.filter((Problem.notReady.causes + Problem.dataplane.causes).contains)
        return !status.dataplane.inSync && !(causes + [.notReady]).contains(where: isIgnored)
    }

    private func isIgnored(_ problem: Problem) -> Bool { ignored.covers(problem.code, on: [status.nodeID]) }

    private func isIgnored(_ fault: Fault) -> Bool {
        ignored.covers(fault) || fault.isPath && Problem.noPath.follows(from: status.ownProblems.filter(isIgnored))
    }

    var text: String {
        let entries = ownEntries + pathEntries + absenceEntries
        var lines = [headline(of: entries)]
        for entry in entries.filter(\.fails) + entries.filter({ !$0.fails }) {
            lines.append("  " + (entry.fails ? Tone.bad : .doubtful).applied(to: entry.text.shown))
            lines += entry.details.map { "    " + $0.shown }
            if let fix = entry.fix { lines.append("    do: " + fix.text(for: shell).shown) }
        }
        return lines.map { $0 + "\n" }.joined()
    }

    private func headline(of entries: [Entry]) -> String {
        let name = status.node.shown
        if entries.contains(where: \.fails) { return Tone.bad.applied(to: "\(name) needs repair:") }
        guard !isBehind else {
            return Tone.doubtful.applied(to: "\(name) is updating its routes; ask again in a moment.")
        }
        let unproven = status.paths?[.unproven] ?? 0
        let paths = unproven == 1 ? "1 path is" : "\(unproven) paths are"
        let verdict = unproven == 0 ? "\(name) is working" : "\(name) shows no fault, and \(paths) unproven"
        guard entries.isEmpty else { return Tone.doubtful.applied(to: "\(verdict), but:") }
        return (unproven == 0 ? Tone.good : .doubtful).applied(to: "\(verdict).")
    }

    private var ownEntries: [Entry] {
        status.faults.filter { $0.problem != .noPath }.map {
            Entry(text: "It \($0.text).", fails: $0.fails, details: details(of: $0.problem), fix: $0.fix)
                .ignored(if: isIgnored($0))
        }
    }

    private var pathEntries: [Entry] {
        let faults = status.faults.filter(\.isPath)
        var entries = faults.prefix(Self.maxPaths).map {
            let text = "No path to \($0.machines[1].node): \($0.cause ?? "the cause is unknown")."
            return Entry(text: text, fails: $0.fails, fix: $0.fix).ignored(if: isIgnored($0))
        }
        if faults.count > Self.maxPaths {
            entries.append(
                Entry(
                    text: "No path to \(faults.count - Self.maxPaths) more.", fails: true,
                    fix: .run("\(.leasectl) list")
                ).ignored(if: faults.dropFirst(Self.maxPaths).allSatisfy(isIgnored)))
        }
        return entries
    }

    private var absenceEntries: [Entry] {
        fleet.faultGroups.filter { $0.problem == .down }.map { absence in
            let mark = ignored.mark(for: absence.faults)
            return Entry(text: "\(absence.subject): \(absence.message).\(mark)", fails: false, fix: absence.fix)
        }
    }

    /// Returns the lines that the status shows about a problem besides its name.
    private func details(of problem: Problem) -> [String] {
        let failures = status.dataplane.failures
        let guests = status.guests
        let lines: [String?] =
            switch problem {
            case .store: [status.store.problem]
            case .refused: [status.access?.refusal]
            case .unenforced: failures.filter { $0.subject == .access }.map(\.message)
            case .dataplane: failures.filter { $0.subject != .access }.map { "\($0.subject): \($0.message)" }
            case .overBudget: [status.uplink?.excess?.words]
            case .containersDisconnected: [status.disconnectedContainers?.what]
            case .networkMTU: [status.oversizedNetwork?.what]
            case .networkMasquerade: [status.unmasqueradedNetwork?.what]
            case .otherNetworkDropped: [status.droppedNetworks?.what]
            case .guestsUnserved: [guests?.problem]
            case .guestSuspended: [guests.map { "suspended after a restore: \($0.suspended.listed(8))" }]
            case .clientOutdated: [guests.map { "these need a new configuration: \($0.outdatedClients.listed(8))" }]
            case .deviceMoved: [guests?.devices(in: .moved).listed(8)]
            case .deviceUnforwarded: [guests?.devices(in: .unforwarded).listed(8)]
            case .deviceSilent: [guests?.devices(in: .silent).listed(8)]
            case .namesServiceShared: (status.names?.shared ?? []).filter(\.isInRule).map(\.words)
            case .namesAmbiguous: status.names?.refused ?? []
            case .namesDisputed: status.names?.disputed ?? []
            default: []
            }
        return lines.compactMap(\.self)
    }
}
