package import Addressing
internal import POSIX

/// /etc/default/feltd, from which systemd takes the service's variables, and its lines that do not do what they seem to.
package struct ServiceEnvironment {
    /// A faulty line of the file. No message repeats the line, which may hold a token.
    package struct Problem: Hashable, Sendable {
        /// Such as "line 3 of /etc/default/feltd".
        package let place: String
        package let message: String
    }

    /// The variable in which the unit tells feltd the file's path.
    package static let pathVariable = "FELT_ENVIRONMENT_FILE"
    private static let maxProblems = 8

    package static func path(of instance: Instance) -> String {
        "/etc/default/feltd" + (instance.name.map { "-\($0)" } ?? "")
    }

    private let path: String
    private let file: SystemdEnvironment

    package init(_ bytes: [UInt8], path: String) {
        self.path = path
        file = SystemdEnvironment(bytes)
    }

    /// A file that cannot be read counts as empty.
    /// - Parameter root: the folder below which the machine's files are.
    package init(path: String, root: String = "") { self.init((try? Files.read(root + path)) ?? [], path: path) }

    package var variables: [String: String] { file.variables }

    /// The first problems, at most one for each line.
    /// - Parameters:
    ///   - isSetting: whether feltd knows a variable. Only such a one is suggested, because it would not start otherwise.
    ///   - more: finds a further problem of a valid assignment.
    package func problems(
        isSetting: (String) -> Bool = { _ in false }, more: (SystemdEnvironment.Entry) -> String? = { _ in nil }
    ) -> [Problem] {
        if let line = file.unreadableLine {
            return [problem(in: line, "is not UTF-8 text, so systemd ignores the whole file; save it as UTF-8")]
        }
        var problems: [Problem] = []
        for entry in file.entries where problems.count < Self.maxProblems {
            let advice =
                Self.meantName(entry.name).flatMap { isSetting($0) ? "write \($0)" : nil }
                ?? "remove it, or write FELTD_ and a flag of `feltd --help` in capitals"
            let message =
                entry.isValid
                ? Self.problem(ofValid: entry, advice) ?? more(entry) : Self.problem(ofIgnored: entry, advice)
            if let message { problems.append(problem(in: entry.line, message)) }
        }
        return problems
    }

    private func problem(in line: Int, _ message: String) -> Problem {
        Problem(place: "line \(line) of \(path)", message: message)
    }

    private static let openQuote =
        "has a quote that is never closed, so systemd takes the rest of the file for its value"

    private static func problem(ofIgnored entry: SystemdEnvironment.Entry, _ advice: String) -> String? {
        if entry.hasOpenQuote { return openQuote }
        if entry.name.unicodeScalars.first == "\u{FEFF}" {
            let visible = String(entry.name.unicodeScalars.dropFirst()).trimmed
            let isComment = visible.isEmpty || visible.hasPrefix("#") || visible.hasPrefix(";")
            return isComment ? nil : "begins with a byte order mark, so systemd ignores it; save the file without one"
        }
        if entry.name.split(whereSeparator: \.isWhitespace).first == "export" {
            return "begins with `export`, so systemd ignores it; remove that word"
        }
        guard entry.value != nil else {
            return "has no =, so systemd ignores it; write a name, = and a value, or a # before it"
        }
        return "has a name that systemd ignores; \(advice)"
    }

    private static func problem(ofValid entry: SystemdEnvironment.Entry, _ advice: String) -> String? {
        let value = entry.value ?? ""
        if entry.hasOpenQuote { return openQuote }
        if value.contains("FELTD_"), value.contains("=") {
            return "has another setting inside its value; give each one a line, and check quotes and backslashes"
        }
        if let meant = meantName(entry.name), meant != entry.name {
            return "sets \(entry.name), which is not a setting of feltd; \(advice)"
        }
        guard entry.name.hasPrefix("FELTD_") else {
            if value.trimmed.hasPrefix("--") {
                return "holds flags, which feltd does not get; set them with `feltd up`"
            }
            let hasToken = ["felt1-", "felt2-"].contains { value.contains($0) }
            return hasToken ? "has a token, which feltd does not get; write FELTD_JOIN= before it" : nil
        }
        if entry.continuesComment {
            return "follows a comment that ends with \\, so systemd before 254 ignores it; remove the backslash"
        }
        return problem(ofValue: entry)
    }

    private static func problem(ofValue entry: SystemdEnvironment.Entry) -> String? {
        let words = entry.unquoted.split(whereSeparator: \.isWhitespace)
        let hasComment =
            words.contains { $0.hasPrefix("#") || $0.hasPrefix(";") } || words.dropLast().contains { $0.hasSuffix(";") }
            || words.dropFirst().contains { $0.hasPrefix("//") || $0.hasPrefix("/*") }
        if hasComment || entry.runsIntoComment {
            return "has a comment, which systemd takes for a part of the value; move it to a line of its own"
        }
        if words.dropFirst().contains(where: { $0.hasPrefix("--") }) {
            return "has a flag, which systemd takes for a part of the value; give each setting a line"
        }
        if entry.unquoted.hasSuffix(";") {
            return "ends with ;, which systemd takes for a part of the value; remove it"
        }
        if entry.unquoted.hasPrefix("=") {
            return "has a second =, which systemd takes for a part of the value; remove it"
        }
        if entry.unquoted.contains("\"") || entry.unquoted.hasSuffix("'") {
            return "has a quote inside its value, which systemd keeps; put the whole value into quotes, or none of it"
        }
        if hasExpansion(entry.expandable) {
            return "has a variable or a command, which systemd does not expand; write the value itself"
        }
        if let value = entry.value, value.hasPrefix("~/") || hasSpecifier(value) {
            return "has a ~ or a % specifier, which systemd does not expand here; write the value itself"
        }
        if let first = entry.unquoted.first, "“”„‘’".contains(first) {
            return "has typographic quotes, which systemd takes for a part of the value; write \" or none"
        }
        return entry.losesBackslash ? "has a backslash that systemd removes; put the value into single quotes" : nil
    }

    /// A `$` at the end of a regular expression is none.
    private static func hasExpansion(_ text: String) -> Bool {
        text.contains("`") || zip(text, text.dropFirst()).contains { $0 == "$" && ($1.isLetter || "_{(".contains($1)) }
    }

    /// Such as %H for the host's name. The zone of an IPv6 address is longer.
    private static func hasSpecifier(_ value: String) -> Bool {
        value.split(separator: "%", omittingEmptySubsequences: false).dropFirst().contains { rest in
            let word = rest.prefix { $0.isLetter || $0.isNumber }
            return word.count == 1 && word.allSatisfy(\.isLetter)
        }
    }

    /// The variable that a name with a wrong prefix, case or separator stands for. Nil if it is another program's.
    private static func meantName(_ name: String) -> String? {
        let capitals = name.trimmed.uppercased().replacing("-", with: "_")
        guard let prefix = ["FELTD_", "FELT_", "FLANNELD_", "__"].first(where: capitals.hasPrefix) else { return nil }
        let rest = capitals.dropFirst(prefix.count)
        let isName = (1...32).contains(rest.count) && rest.allSatisfy { $0.isLetter || $0.isNumber || $0 == "_" }
        return isName ? "FELTD_\(rest)" : nil
    }
}
