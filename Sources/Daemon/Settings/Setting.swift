internal import Addressing
internal import Formats
internal import Keys

/// A setting of feltd, by the name of its flag without the dashes. The keys of --config are the same. Environment
/// variables have the name in upper snake case, after FELTD_.
package struct Setting: Codable, Hashable, CaseIterable, ExpressibleByStringLiteral, Sendable {
    /// The declaration of a setting.
    package struct Row: Sendable {
        typealias Apply = @Sendable (inout FeltdConfiguration, ConfigurationReader) throws -> Void

        package let setting: Setting
        package let kind: Kind
        package let help: String
        let apply: Apply
        private(set) var isRetired = false

        /// - Parameter apply: parses the value and stores it.
        init(_ setting: Setting, _ kind: Kind, _ help: String, apply: @escaping Apply = { _, _ in }) {
            self.setting = setting
            self.kind = kind
            self.help = help
            self.apply = apply
        }

        /// Declares a setting that has no effect and no help. It stays, because feltd does not start with an unknown
        /// key, variable or flag, and a machine may have stored this one.
        init(retired setting: Setting, _ kind: Kind) {
            self.init(setting, kind, "")
            isRetired = true
        }

        init?(named name: some StringProtocol) {
            guard let row = Setting.table.first(where: { $0.setting.rawValue == name }) else { return nil }
            self = row
        }
    }

    /// The type of a setting's value, with the name that help gives the value.
    package enum Kind: Hashable, Sendable {
        case flag
        case duration
        case number(String)
        case text(String)
        case path(String)
        case list(String)
    }

    package let rawValue: String

    package init(stringLiteral name: String) { rawValue = name }

    package static var allCases: [Setting] { table.map(\.setting) }

    /// The rows that help and the manual show.
    package static var documented: [Row] { table.filter { !$0.isRetired } }

    package var flag: String { "--\(rawValue)" }

    package var environmentName: String {
        "FELTD_" + String(rawValue.map { $0 == "-" ? "_" : Character($0.uppercased()) })
    }

    /// Parses a command line: `--name VALUE`, `--name=VALUE`, `--switch` and `--switch=BOOLEAN`. As with flanneld, one
    /// dash is as good as two.
    package static func flags(in words: some Sequence<String>) throws(ConfigurationError) -> [Setting: [String]] {
        var flags: [Setting: [String]] = [:]
        var words = words.makeIterator()
        /// The switch just before this word, if that has no value.
        var bareSwitch: Setting?
        while let word = words.next() {
            let parts = word.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false).map(String.init)
            let shown = JoinToken.isMentioned(in: parts[0]) ? "the token" : quoted(parts[0])
            guard word.hasPrefix("-") else {
                throw ConfigurationError(shown, problem(withStray: word, after: bareSwitch))
            }
            let name = String(parts[0].dropFirst(word.hasPrefix("--") ? 2 : 1))
            guard let row = Row(named: name) else {
                let advice = nearest(to: name).map { "did you mean \($0.flag)?" } ?? "see feltd --help"
                throw ConfigurationError(shown, "unknown flag; \(advice)")
            }
            guard let value = parts.count == 2 ? parts[1] : row.kind == .flag ? "true" : words.next(),
                parts.count == 2 || value == "-" || !value.hasPrefix("-")
            else { throw ConfigurationError(row.setting.flag, "needs a value; see feltd --help") }
            flags[row.setting, default: []].append(value)
            bareSwitch = row.kind == .flag && parts.count == 1 ? row.setting : nil
        }
        return flags
    }

    /// The setting that `--unset` names, with or without the dashes of its flag.
    package init(toUnset word: String) throws(ConfigurationError) {
        let name = String(word.drop { $0 == "-" })
        guard let row = Row(named: name), row.setting != .config else {
            let shown = JoinToken.isMentioned(in: name) ? "the token" : quoted(name)
            let advice = Self.nearest(to: name).map { "did you mean \($0.rawValue)?" } ?? "see feltd --help"
            throw ConfigurationError("--unset", "unknown setting \(shown); \(advice)")
        }
        self = row.setting
    }

    /// Says what a word outside any flag probably means.
    private static func problem(withStray word: String, after bareSwitch: Setting?) -> String {
        if let bareSwitch, let value = try? Bool(parsing: word) {
            return "unexpected argument; write \(bareSwitch.flag)=\(value)"
        }
        if JoinToken.isMentioned(in: word) { return "unexpected argument; write --join before it" }
        if let command = commands[word] { return "unknown command; run `\(command)`" }
        if word == "up" { return "must be the first word; write `feltd up` and then the flags" }
        if word == "network" { return "unknown command; run `leasectl network`, or write --network" }
        if let row = Row(named: word.prefix { $0 != "=" }) {
            return "flags begin with two dashes; write \(row.setting.flag)"
        }
        return "unexpected argument; write --FLAG=VALUE, and see feltd --help"
    }

    /// The command to suggest for each word that people type when they take feltd for the command line tool.
    private static let commands: [String: String] = {
        var commands = [
            "down": "systemctl stop feltd", "stop": "systemctl stop feltd", "start": "feltd up", "init": "feltd up",
            "restart": "systemctl restart feltd", "join": "feltd up --join -",
            "log": "journalctl -u feltd", "logs": "journalctl -u feltd", "version": "feltd --version",
            "ls": "leasectl list", "nodes": "leasectl members", "peers": "leasectl members",
        ]
        let others = """
            access allow backup bundle cleanup doctor events explain export graph import invite key leave list members \
            move names node ping release reserve revoke routes status token top trace
            """
        for name in others.split(separator: " ") { commands[String(name)] = "leasectl \(name)" }
        return commands
    }()

    /// The setting that a misspelt name probably means.
    static func nearest(to name: String) -> Setting? {
        let name = name.prefix(64).lowercased()
        let distances = documented.map {
            (setting: $0.setting, edits: $0.setting.rawValue.difference(from: name).count)
        }
        return distances.filter { $0.edits <= 3 }.min { $0.edits < $1.edits }?.setting
    }
}

/// A value and where it was written.
package struct NamedValue: Hashable, Sendable {
    package var input: String
    package var values: [String]

    package init(input: String, values: [String]) {
        self.input = input
        self.values = values
    }
}
