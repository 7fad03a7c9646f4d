internal import Addressing

/// A setting of feltd, by the name of its flag without the dashes. The keys of --config are the same. Environment
/// variables have the name in upper snake case, after FELTD_.
package struct Setting: Hashable, CaseIterable, ExpressibleByStringLiteral, Sendable {
    /// The declaration of a setting.
    package struct Row: Sendable {
        typealias Apply = @Sendable (inout FeltdConfiguration, ConfigurationReader) throws -> Void

        package let setting: Setting
        package let kind: Kind
        package let help: String
        let apply: Apply

        /// - Parameter apply: parses the value and stores it.
        init(_ setting: Setting, _ kind: Kind, _ help: String, apply: @escaping Apply = { _, _ in }) {
            (self.setting, self.kind, self.help, self.apply) = (setting, kind, help, apply)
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

    package var flag: String { "--\(rawValue)" }

    package var environmentName: String {
        "FELTD_" + String(rawValue.map { $0 == "-" ? "_" : Character($0.uppercased()) })
    }

    /// Parses a command line: `--name VALUE`, `--name=VALUE`, `--switch` and `--switch=BOOLEAN`. As with flanneld, one
    /// dash is as good as two.
    package static func flags(in words: some Sequence<String>) throws(ConfigurationError) -> [Setting: [String]] {
        var flags: [Setting: [String]] = [:]
        var words = words.makeIterator()
        while let word = words.next() {
            let parts = word.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false).map(String.init)
            let shown = JoinToken.isMentioned(in: parts[0]) ? "the token" : quoted(parts[0])
            guard word.hasPrefix("-") else {
                throw ConfigurationError(shown, "belongs to no flag; write --FLAG=VALUE, and see feltd --help")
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
        }
        return flags
    }

    /// The setting that a misspelt name probably means.
    static func nearest(to name: String) -> Setting? {
        let name = name.prefix(64).lowercased()
        let distances = allCases.map { (setting: $0, edits: $0.rawValue.difference(from: name).count) }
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
