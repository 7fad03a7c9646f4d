internal import Formats
internal import FoundationEssentials

/// A program's own description of its commands and options (--experimental-dump-help).
struct ProgramHelp {
    let name: String
    private let top: JSONValue

    init(of name: String) throws {
        let dump = try Command.mustRun([try Binaries.path(name), "--experimental-dump-help"])
        let tree = try JSONValue(parsing: dump.output.utf8)
        guard let top = tree["command"] else { throw LabError("\(name) does not describe itself: \(dump)") }
        self.name = name
        self.top = top
    }

    /// The problem with a command line. Nil if the command and all its options exist. Values are not checked.
    func problem(with words: [String]) -> String? {
        var command = top
        var path = name
        var isBehindOption = false
        var options: [String] = []
        for word in words {
            if word.hasPrefix("-"), word != "-" {
                let option = word.split(separator: "=", maxSplits: 1).first.map(String.init) ?? word
                options.append(String(option.prefix { !",.:]".contains($0) }))
                isBehindOption = true
                continue
            }
            let bare = word.prefix { !",.:".contains($0) }
            if let next = Self.list(command["subcommands"]).first(where: { $0["commandName"] == .string(String(bare)) })
            {
                command = next
                path += " \(bare)"
            } else if !isBehindOption, hasCommands(command), isCommandWord(bare) {
                return "\(path) has no command \(bare)"
            }
            isBehindOption = false
        }
        // `leasectl … -o json` stands for all commands.
        let known = Self.options(of: command)
        let missing = options.first { !known.contains($0) && !known.contains(String($0.prefix(2))) }
        return missing.map { "\(path) has no option \($0)" }
    }

    /// The descriptions of all commands and options.
    var prose: [String] { Self.prose(of: top) }

    private static func prose(of part: JSONValue) -> [String] {
        let own = ["abstract", "discussion"].compactMap { key -> String? in
            if case .string(let text)? = part[key] { text } else { nil }
        }
        return own + (list(part["arguments"]) + list(part["subcommands"])).flatMap(prose(of:))
    }

    /// The options of all commands.
    var allOptions: Set<String> { Self.options(of: top) }

    /// The words of each command that does something, for example "node forget".
    var commands: [String] { Self.leaves(of: top, []) }

    private static func leaves(of command: JSONValue, _ words: [String]) -> [String] {
        let inner = list(command["subcommands"]).filter {
            $0["commandName"] != .string("help") && $0["shouldDisplay"] != .bool(false)
        }
        guard !inner.isEmpty else { return [words.joined(separator: " ")] }
        return inner.flatMap { next -> [String] in
            guard case .string(let name)? = next["commandName"] else { return [] }
            return leaves(of: next, words + [name])
        }
    }

    /// The options of a command and of its subcommands.
    private static func options(of command: JSONValue) -> Set<String> {
        list(command["subcommands"]).reduce(
            into: Set(list(command["arguments"]).flatMap(spellings) + ["--help", "-h", "--version"])
        ) { $0.formUnion(options(of: $1)) }
    }

    /// Whether it has subcommands other than `help`.
    private func hasCommands(_ command: JSONValue) -> Bool {
        Self.list(command["subcommands"]).contains { $0["commandName"] != .string("help") }
    }

    /// False for placeholders such as COMMAND.
    private func isCommandWord(_ word: Substring) -> Bool {
        !word.isEmpty && word.unicodeScalars.allSatisfy { ("a"..."z").contains($0) || $0 == "-" }
    }

    private static func list(_ value: JSONValue?) -> [JSONValue] {
        guard case .array(let elements)? = value else { return [] }
        return elements
    }

    private static func spellings(_ argument: JSONValue) -> [String] {
        list(argument["names"]).compactMap { name in
            guard case .string(let text)? = name["name"], case .string(let kind)? = name["kind"] else { return nil }
            return (kind == "long" ? "--" : "-") + text
        }
    }
}
