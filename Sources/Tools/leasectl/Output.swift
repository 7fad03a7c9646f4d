import ArgumentParser
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Health
internal import POSIX
internal import Terminal

enum OutputFormat: String, ExpressibleByArgument, CaseIterable {
    case table, wide, json, jsonl, yaml, name
    // For `graph`.
    case dot, mermaid, svg
}

extension GlobalOptions {
    /// Prints a result in the chosen format.
    /// - Parameters:
    ///   - lines: the objects that -o jsonl prints. Nil prints `value`.
    ///   - names: the lines that -o name prints.
    ///   - text: the text for people.
    func print(
        _ value: some Encodable, lines: [any Encodable]? = nil, names: [String], text: (_ isWide: Bool) -> String
    ) throws {
        switch output {
        case .table, .wide: Console.print(text(output == .wide))
        case .json: Console.print(try JSONValue(encoding: value).pretty + "\n")
        case .jsonl: for line in lines ?? [value] { Console.print(try JSONValue(encoding: line).line + "\n") }
        case .yaml: Console.print(YAML.text(try JSONValue(encoding: value)))
        case .name: for name in names { Console.print(name.shown + "\n") }
        case .dot, .mermaid, .svg:
            throw ControlError(
                .badRequest,
                "-o \(output.rawValue) is for `leasectl graph`; write table, wide, json, jsonl, yaml or name")
        }
    }

    /// Prints a list of results.
    func print<Row: Encodable>(_ rows: [Row], name: (Row) -> String, table: (_ isWide: Bool) -> Table) throws {
        try print(rows, lines: rows, names: rows.map(name)) { text(table($0)) }
    }

    func text(_ table: Table) -> String { table.text(headings: !noHeaders) }
}

/// The meaning of a text, shown as its colour on a terminal. The words alone say the same.
enum Tone {
    case plain, good, doubtful, bad, strong, faint

    /// Whether output is coloured: standard output is a terminal, and NO_COLOR (no-color.org) is unset or empty.
    static let isOn = (getenv("NO_COLOR").map { $0.pointee == 0 } ?? true) && Console.isTerminal(STDOUT_FILENO)

    /// - Parameter state: a word from a table's state column.
    init(state: String) {
        self =
            switch state {
            case "alive", "confirmed", "used", "static", "yes", "ok", "owner", "ready", "open": .good
            case "suspect", "tentative", "isolated", "waiting", "unanswered": .doubtful
            case "unreachable", "banned", "missing", "stale", "differs", "revoked", "no", "denied": .bad
            case "left": .faint
            case _ where state.hasPrefix("none"): .bad
            default: state.hasPrefix("loses") || state.hasPrefix("unproven") ? .doubtful : .plain
            }
    }

    init(_ kind: EventKind) {
        self =
            switch kind.severity {
            case .bad: .bad
            case .warn: .doubtful
            case .calm: .plain
            }
    }

    init(_ health: MachineRow.Health) {
        self =
            switch health {
            case .broken, .down: .bad
            case .doubtful, .unknown: .doubtful
            case .stopped: .faint
            case .working: .plain
            }
    }

    func applied(to text: String) -> String {
        // SGR parameters (ECMA-48 §8.3.117).
        let code =
            switch self {
            case .plain: ""
            case .good: "32"
            case .doubtful: "33"
            case .bad: "31;1"
            case .strong: "1"
            case .faint: "2"
            }
        return Self.isOn && !code.isEmpty ? "\u{1B}[\(code)m\(text)\u{1B}[0m" : text
    }
}

/// Text in columns.
struct Table {
    struct Column: ExpressibleByStringLiteral {
        var heading: String
        /// The column is at least this wide.
        var width = 0
        /// The maximum width of a cell. Longer cells are cut with an ellipsis. Nil keeps them whole.
        var maxWidth: Int?
        /// The tone of a cell's text.
        var tone: (String) -> Tone = { _ in .plain }

        init(
            _ heading: String, width: Int = 0, maxWidth: Int? = nil, tone: @escaping (String) -> Tone = { _ in .plain }
        ) {
            self.heading = heading
            self.width = width
            self.maxWidth = maxWidth
            self.tone = tone
        }

        init(stringLiteral heading: String) { self.init(heading) }

        /// A column of states.
        static func state(_ heading: String, maxWidth: Int? = nil) -> Column {
            Column(heading, maxWidth: maxWidth, tone: Tone.init(state:))
        }
    }

    typealias Fact = (label: String, text: String, tone: Tone)

    var columns: [Column]
    var rows: [[String]]
    private var hasHeadings = true
    /// The tone of a row's last cell, up to the first two blanks. Details follow them.
    private var tones: [Int: Tone] = [:]

    init(columns: [Column], rows: [[String]]) {
        self.columns = columns
        self.rows = rows
    }

    /// A table of facts, one a line, without headings.
    init(facts: [Fact]) {
        self.init(columns: ["", ""], rows: facts.map { [$0.label, $0.text] })
        hasHeadings = false
        for (row, fact) in facts.enumerated() { tones[row] = fact.tone }
    }

    /// - Parameter isStyled: whether to use colour on a terminal.
    func text(headings: Bool, isStyled: Bool = true) -> String {
        let heads = headings && hasHeadings ? [columns.map(\.heading)] : []
        let lines =
            heads
            + rows.map { row in
                zip(row, columns).map { cell, column in
                    column.maxWidth.map { TextWidth.cut(cell.shown, $0) } ?? cell.shown
                }
            }
        let widths = columns.indices.map { column in
            max(columns[column].width, lines.map { TextWidth.of($0[column]) }.max() ?? 0)
        }
        return lines.enumerated().map { index, line in
            var text = ""
            for (column, cell) in line.enumerated() {
                if column > 0 {
                    let used = TextWidth.of(line[column - 1])
                    text += String(repeating: " ", count: widths[column - 1] - used + 2)
                }
                text += isStyled ? toned(cell, row: index - heads.count, column) : cell
            }
            while text.last == " " { text.removeLast() }
            return text + "\n"
        }.joined()
    }

    private func toned(_ cell: String, row: Int, _ column: Int) -> String {
        guard row >= 0 else { return Tone.strong.applied(to: cell) }
        guard column == columns.count - 1, let tone = tones[row] else {
            return columns[column].tone(rows[row][column]).applied(to: cell)
        }
        let end = cell.firstRange(of: "  ")?.lowerBound ?? cell.endIndex
        return tone.applied(to: String(cell[..<end])) + cell[end...]
    }
}

/// Writes JSON values as YAML 1.2 in block style.
enum YAML {
    static func text(_ value: JSONValue) -> String { lines(value).joined(separator: "\n") + "\n" }

    private static func lines(_ value: JSONValue) -> [String] {
        switch value {
        case .object(let members) where !members.isEmpty:
            members.flatMap { member in
                let (key, inner) = (scalar(member.key), lines(member.value))
                return member.value.isBlock
                    ? [key + ":"] + inner.map { "  " + $0 } : ["\(key): \(inner[0])"]
            }
        case .array(let elements) where !elements.isEmpty:
            elements.flatMap { element in
                lines(element).enumerated().map { ($0.offset == 0 ? "- " : "  ") + $0.element }
            }
        case .string(let text): [scalar(text)]
        default: [value.line]
        }
    }

    /// Quoted as JSON, which YAML contains, if it could be read as something else.
    private static func scalar(_ text: String) -> String {
        let isPlain =
            text.first.map { $0.isASCII && $0.isLetter } == true
            && text.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "-_./".contains($0)) }
            && !["true", "false", "yes", "no", "on", "off", "null", "y", "n"].contains(text.lowercased())
        return isPlain ? text : JSONValue.string(text).line
    }
}

extension JSONValue {
    fileprivate var isBlock: Bool {
        switch self {
        case .object(let members): !members.isEmpty
        case .array(let elements): !elements.isEmpty
        default: false
        }
    }
}
