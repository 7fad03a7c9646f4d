/// A file as systemd reads it for EnvironmentFile= (systemd.exec(5), src/basic/env-file.c). Unlike a shell, systemd
/// knows no `export`, no comment after a value and no second assignment in a line.
package struct SystemdEnvironment {
    /// A line that is neither empty nor a comment, together with the lines that continue it.
    package struct Entry {
        /// The number of its first line, from 1.
        package let line: Int
        package let name: String
        /// The value as systemd reads it. Nil if the line has no `=`.
        package var value: String?
        /// The value's characters that were neither quoted nor escaped.
        var unquoted = ""
        /// The value's characters in which a shell would expand variables.
        var expandable = ""
        var hasOpenQuote = false
        /// Whether a backslash before a letter was dropped, as in the regular expression `eth\d`.
        var losesBackslash = false
        /// Whether the line before it is a comment that ends with a backslash. Before systemd 254, the comment goes on.
        var continuesComment = false
        /// Whether a backslash at the end of the line joins a comment to the value.
        var runsIntoComment = false

        /// Whether systemd passes the variable on.
        package var isValid: Bool {
            let isPlain = name.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || $0 == "_") }
            return value != nil && isPlain && name.first?.isNumber == false
        }
    }

    package private(set) var entries: [Entry] = []
    /// The first line with a zero byte, or with an assignment that is not UTF-8. systemd then ignores the whole file.
    private(set) var unreadableLine: Int?

    package init(_ bytes: [UInt8]) {
        if let zero = bytes.firstIndex(of: 0) {
            unreadableLine = bytes[..<zero].count { $0 == .lineFeed } + 1
            return
        }
        var reader = Reader(rest: bytes[...])
        while let (entry, isUTF8) = reader.nextEntry() {
            guard isUTF8 else {
                entries = []
                unreadableLine = entry.line
                return
            }
            entries.append(entry)
        }
    }

    /// The variables that the service gets. The last assignment of a name wins.
    package var variables: [String: String] {
        Dictionary(entries.filter(\.isValid).map { ($0.name, $0.value ?? "") }) { _, last in last }
    }
}

extension SystemdEnvironment {
    private struct Reader {
        var rest: ArraySlice<UInt8>
        var line = 1

        mutating func nextEntry() -> (entry: Entry, isUTF8: Bool)? {
            var continuedLine: Int?
            skip { $0.isBlank || $0.endsLine }
            while rest.first == UInt8(ascii: "#") || rest.first == UInt8(ascii: ";") {
                let comment = skip { !$0.endsLine }
                let backslashes = comment.reversed().prefix { $0 == .backslash }.count
                if !backslashes.isMultiple(of: 2), rest.first == .lineFeed { continuedLine = line + 1 }
                skip { $0.isBlank || $0.endsLine }
            }
            // The first character belongs to the name even if it is `=`.
            guard let first = next() else { return nil }
            var name = [first] + skip { $0 != UInt8(ascii: "=") && !$0.endsLine }
            while name.last?.isBlank == true { name.removeLast() }
            var entry = Entry(line: line, name: String(decoding: name, as: UTF8.self))
            entry.continuesComment = continuedLine == line
            guard next() == UInt8(ascii: "=") else { return (entry, true) }
            let value = readValue(of: &entry)
            entry.value = String(decoding: value, as: UTF8.self)
            return (entry, Self.isText(name) && Self.isText(value))
        }

        /// A value has any number of quoted parts, and then an unquoted one in which quotes are ordinary characters.
        private mutating func readValue(of entry: inout Entry) -> [UInt8] {
            var value: [UInt8] = []
            skip { $0.isBlank }
            while let quote = rest.first, quote == .singleQuote || quote == .doubleQuote {
                rest.removeFirst()
                value += quote == .singleQuote ? Array(skip { $0 != quote }) : readDoubleQuoted(of: &entry)
                entry.hasOpenQuote = next() == nil
                skip { $0.isBlank }
            }
            return value + readUnquoted(of: &entry)
        }

        private mutating func readDoubleQuoted(of entry: inout Entry) -> [UInt8] {
            var value: [UInt8] = []
            while true {
                let plain = skip { $0 != .doubleQuote && $0 != .backslash }
                value += plain
                entry.expandable += String(decoding: plain, as: UTF8.self)
                guard rest.first == .backslash else { return value }
                rest.removeFirst()
                guard let escaped = next(), escaped != .lineFeed else { continue }
                value += "\"\\`$".utf8.contains(escaped) ? [escaped] : [.backslash, escaped]
            }
        }

        private mutating func readUnquoted(of entry: inout Entry) -> [UInt8] {
            var value: [UInt8] = []
            while true {
                var plain = skip { $0 != .backslash && !$0.endsLine }
                let isLast = next() != .backslash
                while isLast, plain.last?.isBlank == true { plain.removeLast() }
                value += plain
                entry.unquoted += String(decoding: plain, as: UTF8.self)
                entry.expandable += String(decoding: plain, as: UTF8.self)
                if isLast { return value }
                guard let escaped = next(), !escaped.endsLine else {
                    if rest.first == UInt8(ascii: "#") { entry.runsIntoComment = true }
                    continue
                }
                value.append(escaped)
                if Character(Unicode.Scalar(escaped)).isLetter { entry.losesBackslash = true }
            }
        }

        private mutating func next() -> UInt8? {
            if rest.first == .lineFeed { line += 1 }
            return rest.popFirst()
        }

        @discardableResult private mutating func skip(while belongs: (UInt8) -> Bool) -> ArraySlice<UInt8> {
            let skipped = rest.prefix(while: belongs)
            rest = rest.dropFirst(skipped.count)
            line += skipped.count { $0 == .lineFeed }
            return skipped
        }

        /// systemd also refuses Unicode's noncharacters.
        private static func isText(_ bytes: [UInt8]) -> Bool {
            let text = String(decoding: bytes, as: UTF8.self)
            return text.utf8.elementsEqual(bytes)
                && !text.unicodeScalars.contains { $0.properties.isNoncharacterCodePoint }
        }
    }
}

extension UInt8 {
    fileprivate static let lineFeed = UInt8(ascii: "\n")
    fileprivate static let backslash = UInt8(ascii: "\\")
    fileprivate static let singleQuote = UInt8(ascii: "'")
    fileprivate static let doubleQuote = UInt8(ascii: "\"")

    fileprivate var isBlank: Bool { self == UInt8(ascii: " ") || self == UInt8(ascii: "\t") }
    fileprivate var endsLine: Bool { self == .lineFeed || self == UInt8(ascii: "\r") }
}
