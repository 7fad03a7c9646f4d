import ArgumentParser
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Health
internal import POSIX
internal import Synchronization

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

/// Standard output and standard error.
enum Console {
    /// - Returns: 0, or errno.
    static func write(_ bytes: [UInt8]) -> Int32 {
        var rest = bytes[...]
        while !rest.isEmpty {
            let count = rest.withUnsafeBytes { Glibc.write(STDOUT_FILENO, $0.baseAddress, $0.count) }
            if count < 0, errno == EINTR || errno == EAGAIN { continue }
            guard count > 0 else { return errno }
            rest = rest.dropFirst(count)
        }
        return 0
    }

    static func print(_ text: String) { print(Array(text.utf8)) }

    /// Ends the program quietly if the reader has closed the pipe.
    static func print(_ bytes: [UInt8]) {
        let code = write(bytes)
        guard code != 0 else { return }
        if code != EPIPE { note("the output cannot be written: \(errorText(code))") }
        complain(irreplaceable.withLock { $0 })
        exit(code == EPIPE ? 0 : 1)
    }

    /// Output that no later command can show again. It goes to standard error if standard output cannot be written.
    static let irreplaceable = Mutex("")

    static func note(_ text: String) { complain("leasectl: \(text.shown)\n") }

    private static let noted = Mutex<Set<String>>([])

    static func noteOnce(_ text: String) { if noted.withLock({ $0.insert(text).inserted }) { note(text) } }

    /// Writes to standard error without escaping.
    static func complain(_ text: String) {
        let bytes = Array(text.utf8)
        _ = Glibc.write(STDERR_FILENO, bytes, bytes.count)
    }

    /// Whether the descriptor is a terminal that understands control sequences.
    static func isTerminal(_ descriptor: Int32) -> Bool {
        let isDumb = getenv("TERM").map { ["", "dumb"].contains(String(cString: $0)) } ?? true
        return !isDumb && isatty(descriptor) == 1
    }

    static func size(of descriptor: Int32 = STDOUT_FILENO) -> (columns: Int, rows: Int) {
        var size = winsize()
        guard ioctl(descriptor, UInt(TIOCGWINSZ), &size) == 0, size.ws_col > 0, size.ws_row > 0 else {
            return (80, 24)
        }
        return (min(Int(size.ws_col), 500), min(Int(size.ws_row), 500))
    }
}

/// Shows on standard error what a command is waiting for: one line, only on a terminal, erased at the end.
final class Progress {
    private let isShown = Console.isTerminal(STDERR_FILENO)
    private var isDirty = false

    deinit { clear() }

    static func during<Result, Failure: Error>(
        _ text: String, _ body: () throws(Failure) -> Result
    ) throws(Failure) -> Result {
        let progress = Progress()
        progress.show(text)
        defer { progress.clear() }
        return try body()
    }

    func show(_ text: String) {
        guard isShown else { return }
        isDirty = true
        // A wrapped line could not be erased.
        let room = max(Console.size(of: STDERR_FILENO).columns - 3, 1)
        Console.complain("\r\u{1B}[K\(TextWidth.cut(text.shown, room)) …")
    }

    func clear() {
        guard isDirty else { return }
        isDirty = false
        Console.complain("\r\u{1B}[K")
    }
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
            case "alive", "confirmed", "used", "static", "yes", "ok", "owner", "ready": .good
            case "suspect", "tentative", "isolated", "waiting": .doubtful
            case "unreachable", "banned", "missing", "stale", "differs", "revoked", "no": .bad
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

/// The number of columns that a text takes on a terminal.
enum TextWidth {
    static func of(_ text: String) -> Int { text.reduce(0) { $0 + columns($1) } }

    /// Shortens a text to `width` columns. An ellipsis replaces its end.
    static func cut(_ text: String, _ width: Int) -> String {
        guard of(text) > width else { return text }
        var result = ""
        var used = 0
        for character in text {
            used += columns(character)
            if used > width - 1 { break }
            result.append(character)
        }
        return result + "…"
    }

    static func padded(_ text: String, _ width: Int) -> String {
        text + String(repeating: " ", count: max(0, width - of(text)))
    }

    /// East Asian wide characters and pictures take two columns (Unicode UAX #11, the common ranges).
    private static func columns(_ character: Character) -> Int {
        guard let scalar = character.unicodeScalars.first else { return 0 }
        return switch scalar.value {
        case 0x1100...0x115F, 0x2E80...0x303E, 0x3041...0xA4CF, 0xAC00...0xD7A3, 0xF900...0xFAFF, 0xFE30...0xFE6F,
            0xFF00...0xFF60, 0xFFE0...0xFFE6, 0x1F300...0x1F64F, 0x1F900...0x1F9FF, 0x20000...0x3FFFD:
            2
        default: 1
        }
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
