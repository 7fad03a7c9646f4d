internal import Agent
internal import ArgumentParser

/// Presents the table of settings to ArgumentParser, which makes help, completions and manual pages from a type's
/// mirror. It reads no values: `Setting.flags` does.
struct Arguments: ParsableArguments, CustomReflectable {
    /// Whether a command line asks for a description of the program.
    static func asksForHelp(_ words: [String]) -> Bool {
        let flags: Set<Substring> = [
            "-h", "-help", "--help", "--help-hidden", "--version", "--generate-completion-script",
            "--experimental-dump-help",
        ]
        return words.first == "help" || words.contains { word in flags.contains(word.prefix { $0 != "=" }) }
    }

    init() {}

    /// ArgumentParser checks that each argument has a coding key.
    init(from decoder: any Decoder) throws { _ = try decoder.container(keyedBy: AnyKey.self) }

    var customMirror: Mirror {
        Mirror(self, children: Setting.table.map { row -> Mirror.Child in (row.setting.rawValue, Self.argument(row)) })
    }

    private static func argument(_ row: Setting.Row) -> Any {
        let name = NameSpecification.customLong(row.setting.rawValue)
        func option(_ value: String, completion: CompletionKind? = nil) -> Option<[String]> {
            Option(wrappedValue: [], name: name, help: ArgumentHelp(row.help, valueName: value), completion: completion)
        }
        switch row.kind {
        case .flag: return Flag<Bool>(wrappedValue: false, name: name, help: ArgumentHelp(row.help))
        case .duration: return option("duration")
        case .path(let value): return option(value, completion: .file())
        case .number(let value), .text(let value), .list(let value): return option(value)
        }
    }

    private struct AnyKey: CodingKey {
        let stringValue: String
        var intValue: Int? { nil }

        init(stringValue: String) { self.stringValue = stringValue }
        init?(intValue: Int) { nil }
    }
}
