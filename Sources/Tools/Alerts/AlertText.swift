internal import Addressing
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Health
internal import Problems

/// Puts alerts into words: a verdict, a paragraph for each kind of fault, and the machines that still have one.
struct AlertText {
    typealias Change = AlertMessage.Change

    let watcher: String
    /// The faults that are open.
    let open: [Change]
    let shell: OperatorShell

    /// The size limit of a message. Some chats refuse a text of 2,000 characters, and a refused message would hold up
    /// all later ones.
    private static let maxBytes = 1_990
    /// The most machines in a verdict, and the most commands in a paragraph.
    private static let maxSubjects = 3
    private static let maxFixes = 5

    init(from watcher: String, open: [Change], instance: Instance = .unnamed) {
        self.watcher = watcher
        self.open = open
        shell = OperatorShell(instance: instance, usesSudo: true)
    }

    /// - Parameter changes: at least one, sorted by their events.
    func text(on changes: [Change], isolation: AlertMessage.Isolation) -> String {
        let name = watcher.inert(40)
        let leading = changes.filter { $0.event == changes[0].event }
        var verdict = Self.verdict(on: leading)
        if changes[0].event == .recovered, !open.isEmpty {
            verdict += leading.contains(where: \.isUntested) ? "; " : ", but "
            verdict += open.count == 1 ? "1 fault remains" : "\(open.count) faults remain"
        }
        let lost = changes.filter { $0.event == .began && $0.fault.isSilence }
        var paragraphs: [String] = []
        if isolation != .none, !lost.isEmpty {
            let isComplete = isolation == .complete
            let peers = isComplete ? "all other machines" : Self.subject(of: lost, limit: Self.maxSubjects)
            if lost.count > 1 { verdict = "\(name) has lost \(peers)" }
            let heard = isComplete ? "no other machine" : "only its own LAN"
            paragraphs.append("\(name) hears \(heard). Either side may be at fault.")
        }
        let groups = Self.groups(of: changes)
        let needsHeadings = groups.count > 1 || !paragraphs.isEmpty || !Self.fitsVerdict(changes)
        for group in groups {
            let repeatsVerdict =
                paragraphs.isEmpty && verdict.hasPrefix(Self.heading(of: group).replacing(": ", with: " "))
            paragraphs.append(paragraph(on: group, hasHeading: needsHeadings && !repeatsVerdict))
        }
        return message(verdict, paragraphs)
    }

    func reminder(ignored: [Fault]) -> String {
        let hidden = ignored.map { Change(event: .began, fault: $0, since: 0, until: nil) }
        let lists = [
            ("Still open:", Self.groups(of: open).map { "\(Self.heading(of: $0))\n\(Self.beginning(of: $0))" }),
            ("Hidden by --ignore:", Self.groups(of: hidden).map(Self.heading)),
        ]
        return message(
            "reminder: \(open.count) open" + (ignored.isEmpty ? "" : ", \(ignored.count) ignored"),
            lists.filter { !$1.isEmpty }.map { ([$0] + $1).joined(separator: "\n") })
    }

    private func message(_ verdict: String, _ paragraphs: [String]) -> String {
        let machines = open.isEmpty ? "" : ", on \(Self.subject(of: open, limit: 20))"
        let (top, bottom) = (
            "Felt: \(verdict)\n\n", "\n\nFrom \(watcher.inert(40)). Open faults: \(open.count)\(machines).\n"
        )
        let rest = shell.instance.qualified(sentence: "\nFor the rest, run: leasectl status --all")
        let room = max(0, Self.maxBytes - (top + bottom + rest).utf8.count)
        let details = paragraphs.joined(separator: "\n\n")
        guard details.utf8.count > room else { return top + details + bottom }
        // Whole lines only: half a command must not be pasted.
        let start = details.utf8.prefix(room)
        let lines = start[..<(start.lastIndex(of: 10) ?? start.startIndex)]
        return top + String(decoding: lines, as: UTF8.self) + rest + bottom
    }

    // MARK: The verdict

    /// - Parameter changes: at least one, all with the same event.
    private static func verdict(on changes: [Change]) -> String {
        let first = changes[0]
        let all = subject(of: changes, limit: maxSubjects)
        switch first.event {
        case .began where changes.count == 1: return first.fault.sentence.inert(240)
        case .began: return changes.allSatisfy(\.fault.isSilence) ? "\(all) are down" : "faults on \(all)"
        case .recovered:
            guard let untested = changes.first(where: \.isUntested) else { return "\(all) recovered" }
            let faults = changes.count == 1 ? "fault" : "faults"
            return "\(faults) on \(all) \(untested.words)"
        case .left, .removed, .expired:
            let hasPath = changes.contains { $0.fault.isPath }
            return
                "\(hasPath ? "one of " : "")\(subject(of: changes, blames: false, limit: maxSubjects)) \(first.words)"
        }
    }

    /// Whether the verdict says all that the heading of this only paragraph would.
    private static func fitsVerdict(_ group: [Change]) -> Bool {
        if group[0].event != .began, group[0].fault.isMissingContainer { return false }
        let isOfOneMachine = group.allSatisfy { $0.fault.machines.count == 1 }
        let isNamed = group[0].event != .began || group[0].fault.text == Problem.down.text
        return group.count == 1 || isNamed && isOfOneMachine && group.count <= maxSubjects
    }

    /// The machines at fault. Both ends of a path are, unless more of the paths share one of them. Then that one is, or
    /// the end at which the cause is known to lie.
    /// - Parameter blames: false names all ends.
    private static func subject(of changes: [Change], blames: Bool = true, limit: Int) -> String {
        let ends = changes.map(\.fault.nodeIDs).filter { $0.count > 1 }.joined()
        let paths = Dictionary(ends.map { ($0, 1) }, uniquingKeysWith: +)
        let blamed = changes.map(\.fault).flatMap { fault in
            let counts = fault.nodeIDs.map { paths[$0] ?? 0 }
            guard blames, counts.min() != counts.max() else { return fault.machines }
            let culprit = fault.culprit ?? fault.nodeIDs.first { paths[$0] == counts.max() }
            return fault.machines.filter { $0.nodeID == culprit }
        }
        return Set(blamed.map { $0.node.inert(40) }).sorted().listed(limit)
    }

    // MARK: The paragraphs

    private static func groups(of changes: [Change]) -> [[Change]] {
        let groups = Dictionary(grouping: changes) { change in
            // If the text is cut, `status --all` shows the last kind.
            let kind = change.fault.isSilence ? 0 : change.fault.container != nil ? 1 : 2
            return "\(change.event) \(kind) \(change.isUntested) \(change.fault.summary)"
        }
        return groups.sorted { $0.key < $1.key }.map { $0.value.sorted { $0.fault.sentence < $1.fault.sentence } }
    }

    private func paragraph(on group: [Change], hasHeading: Bool) -> String {
        let first = group[0]
        var lines = hasHeading ? [Self.heading(of: group)] : []
        if first.event == .began {
            if !hasHeading, let cause = first.fault.cause { lines.append("Cause: \(cause.inert(240))") }
            lines.append(Self.beginning(of: group))
        } else {
            let durations = group.map { Double($0.until ?? $0.since) - Double($0.since) }
            let duration = (Set(durations.map(shortAge)).count > 1 ? "up to " : "") + shortAge(durations.max() ?? 0)
            lines += [
                "Was: \(first.fault.summary.inert(240))", "\(Self.beginning(of: group)); closed after \(duration)",
            ]
        }
        var fixes: [String] = []
        for fix in group.lazy.compactMap(advice) where fixes.count <= Self.maxFixes && !fixes.contains(fix) {
            fixes.append(fixes.count < Self.maxFixes ? fix : "Do the same for the others.")
        }
        return (lines + fixes).joined(separator: "\n")
    }

    private static func heading(of group: [Change]) -> String {
        let first = group[0]
        var machines = subject(of: group, blames: false, limit: 24)
        if first.fault.isMissingContainer { machines = group.compactMap { $0.fault.container?.inert(60) }.listed(16) }
        if first.event == .began { return "\(machines): \(first.fault.summary.inert(240))" }
        let isOfOneEnd = first.fault.isPath && first.event != .recovered
        return "\(machines): \(isOfOneEnd ? "one end " : "")\(first.words)"
    }

    private func advice(on change: Change) -> String? {
        guard change.event == .began else {
            return change.fix.map { "If it is gone for good, run on the admin: \($0.text(for: shell))" }
        }
        // A fix keeps its own brackets and @ signs, which the shell needs.
        let names = change.fault.machines.map(\.node).filter { !$0.isEmpty }
        let fix = names.reduce((change.fix ?? .doctor).text(for: shell)) { $0.replacing($1, with: $1.inert(255)) }
        return "Run "
            + (fix.hasPrefix("# on ") ? String(fix.shown.dropFirst(2)) : "on \(watcher.inert(40)): \(fix.shown)")
    }

    /// Such as "Since Jan 3 16:05 UTC", in this machine's time zone.
    private static func beginning(of group: [Change]) -> String {
        let times = group.map(\.since).sorted()
        var time = time_t(times[0])
        var parts = tm()
        var bytes = [CChar](repeating: 0, count: 64)
        guard localtime_r(&time, &parts) != nil else { return "Since an unknown time" }
        let count = strftime(&bytes, bytes.count, "Since %b %-d %H:%M %Z", &parts)
        let isSpread = Double(times[times.count - 1]) - Double(times[0]) > 120
        return String(decoding: bytes.prefix(count).map { UInt8(bitPattern: $0) }, as: UTF8.self)
            + (isSpread ? " or later" : "")
    }
}

extension Fault {
    /// A description of the fault without the machine's name.
    fileprivate var summary: String {
        isPath ? "no path; \(cause ?? "the cause is unknown")" : cause ?? text
    }
}

extension AlertMessage.Change {
    fileprivate var words: String {
        switch event {
        case .began: "began"
        case .recovered: isUntested ? "no longer seen, but not tested" : "recovered"
        case .left: "left the cluster"
        case .removed: "removed from the cluster"
        case .expired: "expired or forgotten"
        }
    }
}

extension String {
    /// Returns the text as one line of limited length. Look-alikes replace the characters that begin a chat's mentions
    /// and links.
    func inert(_ maxBytes: Int) -> String {
        let bytes = shown.escaped(["<": "‹", "@": "＠", "[": "［"]).utf8
        return String(decoding: bytes.prefix(maxBytes), as: UTF8.self) + (bytes.count > maxBytes ? "…" : "")
    }
}
