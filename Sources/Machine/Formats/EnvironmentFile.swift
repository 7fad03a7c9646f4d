internal import Addressing

/// A file of shell variables, such as subnet.env and /etc/default/feltd.
package enum EnvironmentFile {
    /// Reads assignments as a shell does, with quotes, `export` and comments; the last one wins. Expands nothing. As
    /// with systemd's EnvironmentFile=, blanks may surround the = of a line with one assignment.
    package static func variables(in text: String) -> [String: String] {
        var variables: [String: String] = [:]
        for line in text.split(whereSeparator: \.isNewline) {
            let words = words(in: line).drop { $0 == "export" }
            let assignments = words.allSatisfy { $0.contains("=") } ? Array(words) : [words.joined(separator: " ")]
            for assignment in assignments {
                let parts = assignment.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
                if parts.count == 2 { variables[parts[0].trimmed] = parts[1].trimmed }
            }
        }
        return variables
    }

    /// A quote that is never closed stays in its word, so that the value is not taken for a valid one.
    private static func words(in line: Substring) -> [String] {
        var words: [String] = []
        var word = ""
        var quote: Character?
        var rest = line
        while let character = rest.popFirst() {
            if character == quote {
                quote = nil
            } else if character == "\\", quote != "'", let escaped = rest.popFirst() {
                word.append(escaped)
            } else if quote != nil {
                word.append(character)
            } else if character == "\"" || character == "'" {
                quote = character
            } else if word.isEmpty, character == "#" || character == ";" && words.isEmpty {
                break
            } else if !character.isWhitespace, character != ";" {
                word.append(character)
            } else if !word.isEmpty {
                words.append(word)
                word = ""
            }
        }
        if let quote { word.append(quote) }
        return word.isEmpty ? words : words + [word]
    }
}
