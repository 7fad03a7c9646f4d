internal import Addressing
internal import ControlAPI
internal import Keys
internal import LeaseLedger

/// The lines of a file for `access apply`. The parser checks their form, and knows no machine.
///
///     group NAME [= MACHINE…] · allow FROM TO SERVICES|any · expect allow|deny FROM TO SERVICES|any
package struct AccessFile: Sendable {
    struct Group {
        let line: Int
        let name: String
        /// The machines after the `=`. Nil if there is no `=`: the file leaves the members to invitations and commands.
        let members: [String]?
    }

    struct Traffic {
        enum Kind { case rule, mustBeAllowed, mustBeDenied }

        let line: Int
        let kind: Kind
        let from: String
        let to: String
        /// The protocols and ports that the line names. Empty for all traffic.
        let services: [AllowRule.Service]
    }

    private(set) var groups: [Group] = []
    private(set) var traffic: [Traffic] = []
    /// Line 0 stands for the whole file.
    private(set) var faults: [(line: Int, error: ControlError)] = []

    package init(parsing text: String) {
        guard text.utf8.count <= AccessFileRequest.maxBytes else {
            faults = [(0, Self.fault("the file is longer than 64 KiB; use groups and ranges of ports"))]
            return
        }
        let lines = text.split(omittingEmptySubsequences: false) { ["\n", "\r", "\r\n"].contains($0) }
        // Nothing of such a file is quoted: mail may have wrapped the token into several lines.
        guard !Self.holdsSecret(text) else {
            let line = lines.firstIndex { Self.holdsSecret(String($0)) }.map { $0 + 1 }
            let advice = "remove it, and replace it if others can read the file"
            faults = [(line ?? 0, Self.fault("the file holds a token or a recovery code; \(advice)"))]
            return
        }
        for (line, text) in zip(1..., lines) {
            let words = text.prefix { $0 != "#" }.split { $0.isWhitespace || $0 == "\u{FEFF}" }.map(String.init)
            do { try read(words, line) } catch { faults.append((line, error)) }
        }
        if faults.isEmpty, !traffic.contains(where: { $0.kind == .rule }) {
            faults = [(0, Self.fault("the file has no rule, and would cut all machines off; write a line with allow"))]
        }
    }

    private static func holdsSecret(_ text: String) -> Bool {
        JoinToken.isMentioned(in: text) || text.lowercased().contains("felt-recovery-")
    }

    private static func fault(_ message: String) -> ControlError { ControlError(.badRequest, message) }

    private mutating func read(_ words: [String], _ line: Int) throws(ControlError) {
        guard let keyword = words.first else { return }
        switch (keyword.lowercased(), words.dropFirst().first?.lowercased()) {
        case ("group", _): try readGroup(words.dropFirst(), line)
        case ("allow", _): try readTraffic(.rule, words.dropFirst(), line)
        case ("expect", "allow"): try readTraffic(.mustBeAllowed, words.dropFirst(2), line)
        case ("expect", "deny"): try readTraffic(.mustBeDenied, words.dropFirst(2), line)
        case ("expect", _): throw Self.fault("write `expect allow` or `expect deny`, and then the traffic")
        default: throw Self.fault("\(quoted(keyword)) is no keyword; begin the line with group, allow or expect")
        }
    }

    private mutating func readGroup(_ words: ArraySlice<String>, _ line: Int) throws(ControlError) {
        let sides = words.joined(separator: " ").split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
        let name = sides[0].trimmed.lowercased()
        guard Roster.isGroupName(name) else {
            throw Self.fault(
                "\(quoted(name)) cannot name a group; write `group NAME` or `group NAME = MACHINE…`, with up to "
                    + "\(Roster.maxGroupNameLength) letters, digits, - and _, and not all or self")
        }
        if let other = groups.first(where: { $0.name == name }) {
            throw Self.fault("line \(other.line) has the group \(name) already; keep one of the two")
        }
        let members = sides.dropFirst().first?.split { $0 == " " || $0 == "," }.map(String.init)
        groups.append(Group(line: line, name: name, members: members))
    }

    private mutating func readTraffic(_ kind: Traffic.Kind, _ words: ArraySlice<String>, _ line: Int)
        throws(ControlError)
    {
        let words = Array(words)
        guard words.count >= 3 else {
            throw Self.fault("is incomplete; write the sender, the receiver, and services such as tcp/5432 or `any`")
        }
        let texts: [String]
        do { texts = try TypedServices.parse(Array(words.dropFirst(2))) ?? [] } catch { throw Self.fault("\(error)") }
        guard texts.count <= AllowRule.maxServices else {
            throw Self.fault("has more than \(AllowRule.maxServices) services; use ranges such as tcp/8000-8100")
        }
        let services = texts.compactMap { AllowRule.Service(parsing: $0) }
        traffic.append(Traffic(line: line, kind: kind, from: words[0], to: words[1], services: services))
    }
}
