/// A rule in the output of `nft --json list ruleset` (libnftables-json(5)), reduced to its words.
struct ListedRule: Equatable {
    var family = ""
    var table = ""
    /// The keys and strings of each statement, at any depth. Escapes stay as they are.
    var statements: [Set<String>] = []

    /// Reads the rules in one pass. `JSONDecoder` can only try each type in turn on a statement's values, which takes
    /// seconds among kube-proxy's thousands of rules.
    /// - Returns: nil if the text is cut off, or is no ruleset.
    static func all(inJSON text: String) -> [ListedRule]? {
        var reader = Reader()
        return reader.read(Array(text.utf8)[...]) ? reader.rules : nil
    }

    /// Reads `{"nftables": [{"rule": {"family": …, "table": …, "expr": [STATEMENT, …]}}, …]}`.
    private struct Reader {
        private(set) var rules: [ListedRule] = []
        private var rule = ListedRule()
        private var words: Set<String> = []
        /// The current key of each open object, and an empty one for each open array.
        private var path: [String] = []

        private static let ruleDepth = 4
        private static let statementDepth = 6

        private var isInRule: Bool { path.count >= Self.ruleDepth && path[2] == "rule" }
        private var isInStatement: Bool { path.count >= Self.statementDepth && isInRule && path[3] == "expr" }

        /// - Returns: whether the bytes hold a whole ruleset.
        mutating func read(_ bytes: ArraySlice<UInt8>) -> Bool {
            var rest = bytes
            var lastString = ""
            while let byte = rest.popFirst() {
                switch Unicode.Scalar(byte) {
                case "{", "[": path.append("")
                case "}", "]":
                    guard path.count > 1 else { return path == ["nftables"] }
                    close()
                case "\"":
                    lastString = Self.takeString(from: &rest)
                    note(lastString)
                case ":" where !path.isEmpty: path[path.count - 1] = lastString
                case "," where !path.isEmpty: path[path.count - 1] = ""
                default: break
                }
            }
            return false
        }

        private mutating func note(_ string: String) {
            if isInStatement {
                words.insert(string)
            } else if isInRule, path[3] == "family" {
                rule.family = string
            } else if isInRule, path[3] == "table" {
                rule.table = string
            }
        }

        private mutating func close() {
            if path.count == Self.statementDepth, isInStatement {
                rule.statements.append(words)
                words = []
            } else if path.count == Self.ruleDepth, isInRule {
                rules.append(rule)
                rule = ListedRule()
            }
            path.removeLast()
        }

        /// Takes the bytes up to the closing quote, and that quote.
        private static func takeString(from rest: inout ArraySlice<UInt8>) -> String {
            var end = rest.startIndex
            while end < rest.endIndex, rest[end] != UInt8(ascii: "\"") {
                end += rest[end] == UInt8(ascii: "\\") ? 2 : 1
            }
            let content = rest.prefix(end - rest.startIndex)
            rest = rest.dropFirst(content.count + 1)
            return String(decoding: content, as: UTF8.self)
        }
    }
}
