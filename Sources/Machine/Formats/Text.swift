internal import Addressing

extension Unicode.Scalar {
    /// Control characters, and format characters such as those that reverse the direction of a line.
    var isUnsafeToShow: Bool {
        if isASCII { return value < 0x20 || value == 0x7F }
        return switch properties.generalCategory {
        case .control, .format, .lineSeparator, .paragraphSeparator, .privateUse, .unassigned: true
        default: false
        }
    }
}

extension String {
    /// The text with its control and format characters escaped, safe for a terminal. Peers choose their names.
    package var shown: String {
        var result = ""
        for scalar in unicodeScalars {
            if scalar.isUnsafeToShow {
                result += "\\u{\(String(scalar.value, radix: 16))}"
            } else {
                result.unicodeScalars.append(scalar)
            }
        }
        return result
    }

    /// The text quoted as one word of a shell command. Peers choose their names, and root pastes what doctor prints.
    package var asShellWord: String {
        let isPlain = allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "_@+-./:".contains($0)) }
        return isPlain && !isEmpty ? self : "'" + escaped(["'": #"'\''"#]) + "'"
    }

    /// Replaces code points. `replacing` compares whole characters, and would leave a quote that is followed by a
    /// combining accent.
    package func escaped(_ escapes: [Unicode.Scalar: String]) -> String {
        unicodeScalars.reduce(into: "") { result, scalar in
            if let escape = escapes[scalar] { result += escape } else { result.unicodeScalars.append(scalar) }
        }
    }
}

extension [String] {
    /// The first few names, and how many more there are.
    package func listed(_ most: Int) -> String {
        prefix(most).joined(separator: ", ") + (count > most ? " and \(count - most) more" : "")
    }
}

extension Double {
    /// The number with `digits` decimal places, or a dash if it has no sensible form.
    package func decimal(_ digits: Int) -> String {
        guard isFinite, abs(self) < 1e15 else { return "–" }
        var scale = 1.0
        for _ in 0..<digits { scale *= 10 }
        let scaled = Int64((abs(self) * scale).rounded())
        let sign = self < 0 && scaled > 0 ? "-" : ""
        guard digits > 0 else { return "\(sign)\(scaled)" }
        let fraction = String(Int64(scale) + scaled % Int64(scale)).dropFirst()
        return "\(sign)\(scaled / Int64(scale)).\(fraction)"
    }
}

/// A duration as 12s, 5m, 3h or 2d.
package func shortAge(_ seconds: Int) -> String {
    switch seconds {
    case ..<120: "\(max(seconds, 0))s"
    case ..<7_200: "\(seconds / 60)m"
    case ..<172_800: "\(seconds / 3_600)h"
    default: "\(seconds / 86_400)d"
    }
}

package func shortAge(_ seconds: Double) -> String { shortAge(seconds > 0 ? Int(min(seconds, 1e9)) : 0) }

/// A path for a one-line message. Quoted if it contains characters that would confuse the reader.
package func shownPath(_ path: String) -> String {
    let isPlain = path.utf8.allSatisfy { $0 > 0x20 && $0 != 0x7F && $0 != 0x22 && $0 != 0x5C }
    return isPlain && !path.isEmpty ? path : quoted(path)
}
