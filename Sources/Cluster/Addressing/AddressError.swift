/// Says why a text is not an address, a network or a port. The description quotes the text and says what to write
/// instead.
package struct AddressError: Error, Equatable, Sendable, CustomStringConvertible {
    package let description: String

    init(_ text: some StringProtocol, _ problem: String) { description = "\(quoted(String(text))) \(problem)" }
}

/// Returns untrusted text for use in a message: quoted, with control characters escaped, cut at 80 characters.
package func quoted(_ text: String) -> String {
    let shown = text.unicodeScalars.prefix(80).map { scalar in
        scalar.properties.generalCategory == .control || scalar == "\"" || scalar == "\\"
            ? scalar.escaped(asASCII: true) : String(scalar)
    }
    return "\"" + shown.joined() + (text.unicodeScalars.count > 80 ? "…" : "") + "\""
}

extension StringProtocol {
    /// The text without white space at its ends, including the invisible kinds that come from web pages.
    package var trimmed: String {
        let isVisible = { (character: Character) in
            !character.isWhitespace && character != "\u{200B}" && character != "\u{FEFF}"
        }
        guard let first = firstIndex(where: isVisible), let last = lastIndex(where: isVisible) else { return "" }
        return String(self[first...last])
    }
}
