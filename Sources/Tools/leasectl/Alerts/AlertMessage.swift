internal import Addressing
internal import ControlAPI
internal import Glibc

/// One message for the owner. The keys are those of `leasectl alert -o json`.
struct AlertMessage: Codable, Equatable {
    enum Event: String, Codable { case began, recovered, left, removed, expired }

    struct Change {
        let event: Event
        let fault: MachineFault
        /// Unix times.
        let since: Int
        let until: Int?
    }

    struct Item: Codable, Equatable {
        let event: Event
        let machines: [MachineFault.Machine]
        let code: String
        let message: String
        let since: Int
        let until: Int?
        let fix: String?
    }

    /// The verdict, an empty line and the details, so that "Subject: " in front of it makes a mail.
    let text: String
    let watcher: String
    let faults: [Item]

    private static let maxItems = 500
    /// Above this number, machines with the same fault share a paragraph.
    private static let maxParagraphs = 5
    /// Some chats refuse a text of more than 2,000 characters, and a refused message would hold up all later ones.
    private static let maxDetailBytes = 1_400

    init(testFrom watcher: String) {
        text = "Felt: test from \(watcher.inert(40))\n\nAlerts about the cluster will arrive like this.\n"
        self.watcher = watcher
        faults = []
    }

    /// - Parameters:
    ///   - openCount: the faults that are open after these changes.
    ///   - isCutOff: whether the watcher hears no peer.
    init(_ changes: [Change], from watcher: String, openCount: Int, isCutOff: Bool, instance: Instance = .unnamed) {
        let shell = OperatorShell(instance: instance, usesSudo: true)
        let changes = changes.sorted { ($0.event.rawValue, $0.fault.sentence) < ($1.event.rawValue, $1.fault.sentence) }
        self.watcher = watcher
        faults = changes.prefix(Self.maxItems).map {
            Item(
                event: $0.event, machines: $0.fault.machines, code: $0.fault.code, message: $0.fault.sentence,
                since: $0.since, until: $0.until, fix: $0.event == .began ? $0.fault.fix?.text(for: shell) : nil)
        }
        let name = watcher.inert(40)
        let begun = changes.filter { $0.event == .began }
        var verdict = Self.verdict(on: changes.filter { $0.event == changes[0].event })
        if changes[0].event == .recovered, openCount > 0 {
            verdict += openCount == 1 ? ", but 1 fault remains" : ", but \(openCount) faults remain"
        }
        var paragraphs = Self.groups(of: changes).map { Self.paragraph(on: $0, watcher: name, shell: shell) }
        let lost = begun.count(where: \.fault.isSilence)
        if isCutOff, lost > 0 {
            if lost > 1 { verdict = "\(name) has lost all other machines" }
            paragraphs.insert("\(name) hears no other machine. Either side may be at fault.", at: 0)
        }
        var details = paragraphs.prefix(Self.maxItems).joined(separator: "\n\n")
        if details.utf8.count > Self.maxDetailBytes {
            // Whole lines only: half a command must not be pasted.
            let start = details.utf8.prefix(Self.maxDetailBytes)
            details = String(decoding: start[..<(start.lastIndex(of: 10) ?? start.endIndex)], as: UTF8.self)
            details += instance.qualified(sentence: "\nFor the rest, run: leasectl status --all")
        }
        text = "Felt: \(verdict)\n\n\(details)\n\nFrom \(name). Open faults: \(openCount).\n"
    }

    /// - Parameter changes: at least one, all with the same event.
    private static func verdict(on changes: [Change]) -> String {
        let first = changes[0]
        let subject = names(in: changes).listed(3)
        switch first.event {
        case .began where changes.count == 1: return first.fault.sentence.inert(160)
        case .began: return changes.allSatisfy(\.fault.isSilence) ? "\(subject) are down" : "faults on \(subject)"
        case .recovered: return "\(subject) recovered"
        case .left, .removed, .expired:
            let hasPath = changes.contains { $0.fault.machines.count > 1 }
            return "\(hasPath ? "one of " : "")\(subject) \(first.event.words)"
        }
    }

    private static func groups(of changes: [Change]) -> [[Change]] {
        guard changes.count > maxParagraphs else { return changes.map { [$0] } }
        let groups = Dictionary(grouping: changes) { "\($0.event) \($0.fault.cause ?? $0.fault.text)" }
        return groups.sorted { $0.key < $1.key }.map(\.value)
    }

    private static func paragraph(on group: [Change], watcher: String, shell: OperatorShell) -> String {
        let first = group.min { $0.since < $1.since } ?? group[0]
        let fault = first.fault
        let isPath = fault.machines.count > 1
        let subject = names(in: group).listed(24)
        let what = (isPath ? "no path; \(fault.cause ?? "the cause is unknown")" : fault.text).inert(240)
        let since = "Since \(timeOfDay(first.since))"
        if let until = first.until {
            let duration = shortAge(Double(until) - Double(first.since))
            let end = isPath && first.event != .recovered ? "one end " : ""
            return "\(subject): \(end)\(first.event.words) after \(duration)\nWas: \(what)\n\(since)"
        }
        // A fix keeps its own brackets and @ signs, which the shell needs.
        let fix = fault.machines.map(\.node).filter { !$0.isEmpty }.reduce((fault.fix ?? .doctor).text(for: shell)) {
            $0.replacing($1, with: $1.inert(255))
        }
        return "\(subject): \(what)\n\(since)\nRun "
            + (fix.hasPrefix("# on ") ? String(fix.shown.dropFirst(2)) : "on \(watcher): \(fix.shown)")
    }

    private static func names(in changes: [Change]) -> [String] {
        Set(changes.flatMap(\.fault.machines).map { $0.node.inert(40) }).sorted()
    }

    /// Such as "Jan 3 16:05 UTC", in this machine's time zone.
    private static func timeOfDay(_ seconds: Int) -> String {
        var time = time_t(seconds)
        var parts = tm()
        var bytes = [CChar](repeating: 0, count: 64)
        guard localtime_r(&time, &parts) != nil else { return "an unknown time" }
        let count = strftime(&bytes, bytes.count, "%b %-d %H:%M %Z", &parts)
        return String(decoding: bytes.prefix(count).map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }
}

extension AlertMessage.Event {
    fileprivate var words: String {
        switch self {
        case .began, .recovered: rawValue
        case .left: "left the cluster"
        case .removed: "removed from the cluster"
        case .expired: "expired or forgotten"
        }
    }
}

extension String {
    /// One line of limited length, with look-alikes for the characters that begin a chat's mentions and links.
    fileprivate func inert(_ maxBytes: Int) -> String {
        let bytes = shown.escaped(["<": "‹", "@": "＠", "[": "［"]).utf8
        return String(decoding: bytes.prefix(maxBytes), as: UTF8.self) + (bytes.count > maxBytes ? "…" : "")
    }
}
