package import Addressing

// The values that users type. Flags, environment variables and files of all programs share these parsers.

/// Says why a text is not a value of some kind, and what to write instead.
package struct ValueError: Error, Hashable, Sendable, CustomStringConvertible {
    package let description: String

    package init(_ text: String, _ problem: String) { description = "\(quoted(text)) \(problem)" }
}

extension StringProtocol {
    /// The line up to its comment. As in a shell, a comment is a # at the start of a word.
    package var withoutComment: SubSequence {
        let start = indices.first { self[$0] == "#" && ($0 == startIndex || self[index(before: $0)].isWhitespace) }
        return self[..<(start ?? endIndex)]
    }

    /// The entries of a list with commas, trimmed. A comma may also follow the last one.
    package var listEntries: [String] {
        let entries = split(separator: ",", omittingEmptySubsequences: false).map { $0.trimmed }
        return entries.count > 1 && entries.last == "" ? Array(entries.dropLast()) : entries
    }
}

extension Bool {
    /// Accepts the words of systemd and of Go's flags, in any case.
    package init(parsing text: String) throws(ValueError) {
        switch text.trimmed.lowercased() {
        case "true", "t", "yes", "y", "on", "1": self = true
        case "false", "f", "no", "n", "off", "0": self = false
        default: throw ValueError(text, "is neither true nor false")
        }
    }
}

extension Duration {
    /// Seconds by unit. Lower case only: systemd's M is a month.
    private static let units: [Substring: Double] = [
        "ms": 0.001, "s": 1, "sec": 1, "second": 1, "seconds": 1, "m": 60, "min": 60, "minute": 60, "minutes": 60,
        "h": 3_600, "hour": 3_600, "hours": 3_600, "d": 86_400, "day": 86_400, "days": 86_400,
        "w": 604_800, "week": 604_800, "weeks": 604_800,
    ]

    /// Parses seconds, or numbers with units: 90, 0.5, 500ms, 15m, 1h30m, 3d.
    package static func parse(_ text: String) throws(ValueError) -> Duration {
        guard let seconds = Double(text.trimmed) ?? Self.sum(text.trimmed[...]), seconds >= 0, seconds < 1e17 else {
            throw ValueError(text, "is not a duration; write 90s, 15m, 2h or 3d")
        }
        return .seconds(seconds)
    }

    private static func sum(_ text: Substring) -> Double? {
        var (rest, seconds) = (text, 0.0)
        repeat {
            let digits = rest.prefix { $0.isNumber || $0 == "." }
            let name = rest[digits.endIndex...].drop(while: \.isWhitespace).prefix(while: \.isLetter)
            guard let number = Double(digits), let unit = units[name] else { return nil }
            seconds += number * unit
            rest = rest[name.endIndex...].drop(while: \.isWhitespace)
        } while !rest.isEmpty
        return seconds
    }
}

extension HostPort {
    /// Throws unless the host is one machine's address, or a name that a resolver could know (RFC 1123 §2.1).
    package func checkHost() throws(ValueError) {
        let withoutZone = host.contains(":") ? host.prefix { $0 != "%" } : host[...]
        if let address = try? AnyIPAddress(parsing: withoutZone) {
            guard address.isOfOneHost else { throw ValueError(host, "is not the address of a single host") }
            return
        }
        guard !host.contains("@") else { throw ValueError(host, "names a user; write only what follows the @") }
        let labels = host.dropLast(host.hasSuffix(".") ? 1 : 0).split(separator: ".", omittingEmptySubsequences: false)
        for label in labels {
            guard !label.isEmpty, label.first != "-", label.allSatisfy(\.isOfPlainName) else {
                throw ValueError(host, "is not a host; write HOST, HOST:PORT or [IPV6]:PORT")
            }
        }
        // The resolver would read 10.1 as 10.0.0.1, and 010 as 8.
        let isNumber = labels.map { $0.allSatisfy(\.isNumber) }
        guard isNumber.last == false, isNumber != [true, true, true, false] else {
            throw ValueError(host, "is not an IPv4 address; write four numbers from 0 to 255 without leading zeros")
        }
    }
}

extension Character {
    /// ASCII letters and digits, - and _.
    package var isOfPlainName: Bool { isASCII && (isLetter || isNumber || self == "-" || self == "_") }
}

extension AnyIPAddress {
    package var isOfOneHost: Bool {
        switch self {
        case .v4(let address): !address.isUnspecified && !address.isMulticast && address.bits != .max
        case .v6(let address): !address.isUnspecified && !address.isMulticast
        }
    }
}

extension IPv4Block {
    /// Throws if the block has addresses that routers do not forward between hosts (RFC 6890).
    package func checkRoutable() throws(ValueError) {
        let reserved: KeyValuePairs = [
            "127.0.0.0/8": "loopback", "224.0.0.0/4": "multicast", "169.254.0.0/16": "link-local",
            "0.0.0.0/8": "reserved",
        ]
        for (block, use) in reserved where (try? IPv4Block(parsing: block))?.overlaps(self) == true {
            throw ValueError(
                description, "has \(use) addresses (\(block)); give a private network such as 10.244.0.0/16")
        }
    }
}
