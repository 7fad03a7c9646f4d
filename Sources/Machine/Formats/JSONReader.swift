internal import Addressing

extension JSONValue {
    /// How to treat a key that an object has more than once. RFC 8259 §4 leaves it open.
    package enum RepeatedKeys: Sendable {
        case refuse
        case keepFirst
        /// The last value wins, as in programs written in Go, such as Docker and flannel.
        case keepLast
    }

    /// Levels of arrays and objects. Code that walks a value recurses, on threads with small stacks.
    package static let maxDepth = 64

    /// Reads JSON (RFC 8259) in linear time. Also accepts a byte order mark, and a comma before a closing bracket.
    /// - Parameter maxValues: bounds the memory, at 150 bytes a value. Long texts use up the share of several.
    package init(
        parsing bytes: some Collection<UInt8>, repeatedKeys: RepeatedKeys = .refuse, maxValues: Int = 750_000
    ) throws(JSONError) {
        var reader = JSONReader(Array(bytes), repeatedKeys: repeatedKeys, maxValues: maxValues)
        self = try reader.document()
    }

    /// The value if it is a whole number, however it is written: 1400, 1400.0 or 1.4e3.
    package var wholeNumber: Int64? {
        guard case .number(let text) = self else { return nil }
        return Int64(text) ?? Double(text).flatMap { Int64(exactly: $0) }
    }
}

/// Where a text stops being JSON, and why.
package struct JSONError: Error, Hashable, Sendable, CustomStringConvertible {
    /// The line and the column both count from 1. A column is a code point.
    package let line: Int
    package let column: Int
    package let problem: String
    /// Whether the text may be JSON, but exceeds a limit on its size.
    package var isTooLarge = false

    package var description: String { "line \(line), column \(column): \(problem)" }
}

/// A recursive descent parser. Foundation's hides the order of keys and their repetition, and its depth is fixed.
private struct JSONReader {
    private let bytes: [UInt8]
    private let repeatedKeys: JSONValue.RepeatedKeys
    private let maxValues: Int
    private let start: Int
    private var position: Int
    private var values = 0
    /// An estimate of the bytes that the values take.
    private var memory = 0

    private static let maxKeyBytes = 4_096
    private static let maxTextBytes = 4 << 20
    private static let maxMembers = 100_000
    private static let escapes: [Unicode.Scalar: Unicode.Scalar] = [
        "\"": "\"", "\\": "\\", "/": "/", "b": "\u{8}", "f": "\u{C}", "n": "\n", "r": "\r", "t": "\t",
    ]

    init(_ bytes: [UInt8], repeatedKeys: JSONValue.RepeatedKeys, maxValues: Int) {
        self.bytes = bytes
        self.repeatedKeys = repeatedKeys
        self.maxValues = maxValues
        start = bytes.starts(with: InputFile.byteOrderMark) ? InputFile.byteOrderMark.count : 0
        position = start
    }

    mutating func document() throws(JSONError) -> JSONValue {
        let value = try value(depth: 0)
        skipBlanks()
        guard position == bytes.count else { throw expected("the end of the text") }
        return value
    }

    private mutating func value(depth: Int) throws(JSONError) -> JSONValue {
        skipBlanks()
        values += 1
        guard values <= maxValues else { throw tooLarge("more than \(maxValues) values") }
        try allocate(90)
        switch next {
        case "{", "[":
            guard depth < JSONValue.maxDepth else { throw error("nested more than \(JSONValue.maxDepth) levels deep") }
            return next == "{" ? try object(depth: depth + 1) : try array(depth: depth + 1)
        case "\"": return .string(try string())
        case "t": return try literal("true", .bool(true))
        case "f": return try literal("false", .bool(false))
        case "n": return try literal("null", .null)
        case "-", "0"..."9": return try number()
        default: throw expected("a value")
        }
    }

    private mutating func array(depth: Int) throws(JSONError) -> JSONValue {
        position += 1
        var elements: [JSONValue] = []
        while try hasMore(before: "]", isFirst: elements.isEmpty) { elements.append(try value(depth: depth)) }
        return .array(elements)
    }

    private mutating func object(depth: Int) throws(JSONError) -> JSONValue {
        position += 1
        var members: [JSONValue.Member] = []
        var indices: [String: Int] = [:]
        while try hasMore(before: "}", isFirst: members.isEmpty) {
            let place = position
            guard next == "\"" else { throw expected("a key in double quotes") }
            guard members.count < Self.maxMembers else { throw tooLarge("more than \(Self.maxMembers) keys") }
            let key = try string()
            guard key.utf8.count <= Self.maxKeyBytes else {
                throw error("a key is longer than \(Self.maxKeyBytes) bytes", at: place)
            }
            skipBlanks()
            guard skip(":") else { throw expected("a colon") }
            let member = JSONValue.Member(key: key, value: try value(depth: depth))
            switch (indices[key], repeatedKeys) {
            case (nil, _):
                indices[key] = members.count
                members.append(member)
            case (_?, .refuse): throw error("the key \(quoted(key)) appears twice", at: place)
            case (_?, .keepFirst): break
            case (let index?, .keepLast): members[index] = member
            }
        }
        return .object(members)
    }

    /// Moves to the next element, or past the closing bracket.
    private mutating func hasMore(before bracket: Unicode.Scalar, isFirst: Bool) throws(JSONError) -> Bool {
        skipBlanks()
        guard isFirst || next == bracket || skip(",") else { throw expected("a comma or \(bracket)") }
        skipBlanks()
        return !skip(bracket)
    }

    private mutating func literal(_ word: String, _ value: JSONValue) throws(JSONError) -> JSONValue {
        guard bytes[position...].starts(with: word.utf8) else { throw expected("a value") }
        position += word.utf8.count
        return value
    }

    private mutating func number() throws(JSONError) -> JSONValue {
        let first = position
        _ = skip("-")
        if !skip("0") { try digits() }
        if skip(".") { try digits() }
        if skip("e") || skip("E") {
            _ = skip("+") || skip("-")
            try digits()
        }
        try allocateText(position - first)
        return .number(String(decoding: bytes[first..<position], as: UTF8.self))
    }

    private mutating func digits() throws(JSONError) {
        let first = position
        while next >= "0", next <= "9" { position += 1 }
        guard position > first else { throw expected("a digit") }
    }

    private mutating func string() throws(JSONError) -> String {
        position += 1
        var text = ""
        while true {
            let first = position
            while case let byte = next.value, byte >= 0x20, byte != 0x22, byte != 0x5C { position += 1 }
            try allocateText(position - first, after: text.utf8.count)
            guard let plain = String(validating: bytes[first..<position], as: UTF8.self) else {
                throw error("the text is not UTF-8", at: first)
            }
            text += plain
            if skip("\"") { return text }
            guard skip("\\") else { throw expected("a closing quote") }
            text.unicodeScalars.append(try escape())
        }
    }

    private mutating func escape() throws(JSONError) -> Unicode.Scalar {
        if let scalar = Self.escapes[next] {
            position += 1
            return scalar
        }
        var units = [try codeUnit()]
        if UTF16.isLeadSurrogate(units[0]), skip("\\") { units.append(try codeUnit()) }
        guard let scalar = String(validating: units, as: UTF16.self)?.unicodeScalars.first else {
            throw error("half of a surrogate pair")
        }
        return scalar
    }

    private mutating func codeUnit() throws(JSONError) -> UInt16 {
        guard skip("u") else { throw expected(#"an escape such as \\ or \n"#) }
        var unit: UInt16 = 0
        for _ in 0..<4 {
            guard let digit = Character(next).hexDigitValue else { throw expected("a hexadecimal digit") }
            unit = unit << 4 | UInt16(digit)
            position += 1
        }
        return unit
    }

    private mutating func allocate(_ count: Int) throws(JSONError) {
        memory += count
        guard memory / 150 <= maxValues else { throw tooLarge("the values need too much memory") }
    }

    /// A string holds 15 bytes in place, and doubles its storage when it grows.
    /// - Parameter current: the text's bytes so far. They end with an escaped character of up to four bytes.
    private mutating func allocateText(_ count: Int, after current: Int = 0) throws(JSONError) {
        guard current + count <= Self.maxTextBytes else {
            throw tooLarge("a value is longer than \(Self.maxTextBytes >> 20) MiB")
        }
        guard current + count > 15 else { return }
        try allocate(next == "\\" || current > 0 ? 2 * (count + 4) + (current < 20 ? 80 : 0) : count + 48)
    }

    /// The next byte. NUL at the end, which no rule accepts.
    private var next: Unicode.Scalar { Unicode.Scalar(position < bytes.count ? bytes[position] : 0) }

    private mutating func skip(_ wanted: Unicode.Scalar) -> Bool {
        guard next == wanted else { return false }
        position += 1
        return true
    }

    private mutating func skipBlanks() {
        while case let byte = next, byte == " " || byte == "\n" || byte == "\r" || byte == "\t" { position += 1 }
    }

    /// Shows one character only, because the text may hold a secret.
    private func expected(_ what: String) -> JSONError {
        guard let found = String(decoding: bytes[position...].prefix(4), as: UTF8.self).unicodeScalars.first else {
            return error("expected \(what), but the text ends")
        }
        let hint = found == "/" || found == "#" ? " (JSON has no comments)" : ""
        return error("expected \(what), found '\(found == "\"" ? "\"" : found.escaped(asASCII: true))'\(hint)")
    }

    private func tooLarge(_ problem: String) -> JSONError {
        var found = error(problem)
        found.isTooLarge = true
        return found
    }

    private func error(_ problem: String, at place: Int? = nil) -> JSONError {
        let before = bytes[start..<(place ?? position)]
        let lineStart = before.lastIndex(of: 0x0A).map { $0 + 1 } ?? start
        return JSONError(
            line: before.count { $0 == 0x0A } + 1, column: before[lineStart...].count { !UTF8.isContinuation($0) } + 1,
            problem: problem)
    }
}
