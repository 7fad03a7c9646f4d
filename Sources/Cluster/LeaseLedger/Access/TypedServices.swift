internal import Addressing

/// Translates the services of an allow rule from the notations of Docker, ufw, iptables and Tailscale into Felt's.
/// What is ambiguous is refused.
package enum TypedServices {
    package struct Failure: Error, CustomStringConvertible {
        package let description: String
    }

    private enum Entry {
        /// `tcp/80` or `tcp:80`.
        case leading(transport: Substring, ports: Substring)
        /// `80/tcp`.
        case trailing(transport: Substring, ports: Substring)
        /// `80`.
        case ports(Substring)
        case other

        init(_ text: String) {
            let text = text.lowercased()
            let (start, end) = (text.prefix(4), text.suffix(4))
            if ["tcp/", "tcp:", "udp/", "udp:"].contains(start), text.dropFirst(4).isPorts {
                self = .leading(transport: text.prefix(3), ports: text.dropFirst(4))
            } else if ["/tcp", "/udp"].contains(end), text.dropLast(4).isPorts, !text.contains(":") {
                // 8080:80/tcp is a range for ufw, and two ports for Docker.
                self = .trailing(transport: text.suffix(3), ports: text.dropLast(4))
            } else {
                self = text[...].isPorts ? .ports(text[...]) : .other
            }
        }

        var isBare: Bool { if case .ports = self { true } else { false } }
    }

    /// The word for all traffic.
    package static let any = "any"

    /// - Parameter words: lists with commas or blanks.
    /// - Returns: nil for all traffic, which no words mean too.
    package static func parse(_ words: [String]) throws(Failure) -> [String]? {
        guard !words.isEmpty, words.map({ $0.trimmed.lowercased() }) != [any] else { return nil }
        try refuseTwoReadings(words)
        let services = translate(words)
        if let wrong = services.first(where: { AllowRule.Service(parsing: $0) == nil }) {
            throw Failure(description: "\(quoted(wrong)) is not a service; write tcp/5432, udp/5000-5100, tcp or icmp")
        }
        return services
    }

    /// The services of a rule as one word that `parse` takes.
    package static func words(for services: [String]) -> String {
        let known = services.compactMap { AllowRule.Service(parsing: $0) }
        if known.count < services.count { return services.joined(separator: ",") }
        return known.isEmpty ? any : known.words
    }

    /// Refuses `tcp,udp/53` and `53/tcp,udp`: the port may belong to both protocols, or to one.
    private static func refuseTwoReadings(_ words: [String]) throws(Failure) {
        let texts = entries(in: words).map { $0.lowercased() }
        for (place, whole) in texts.enumerated() where ["tcp", "udp"].contains(whole) {
            for (index, text) in texts.enumerated() {
                let transport: Substring
                let ports: Substring
                switch Entry(text) {
                case .leading(let named, let numbers) where index > place:
                    transport = named
                    ports = numbers
                case .trailing(let named, let numbers) where index < place:
                    transport = named
                    ports = numbers
                default: continue
                }
                guard transport != whole, ports != "*" else { continue }
                let other = service(transport, ports)
                throw Failure(
                    description:
                        "\(quoted(texts.joined(separator: ","))) can be read in two ways; write \(service(whole[...], ports)),\(other) "
                        + "for the same ports, or \(whole)/1-65535,\(other) for every \(whole.uppercased()) port")
            }
        }
    }

    private static func entries(in words: [String]) -> [String] {
        words.flatMap { $0.split { $0 == "," || $0.isWhitespace } }.map(\.trimmed).filter { !$0.isEmpty }
    }

    /// The first entry with two ports around a colon, with which Docker maps one port to another.
    package static func portMapping(in words: [String]) -> String? {
        entries(in: words).first { text in
            switch Entry(text) {
            case .leading(_, let ports), .ports(let ports): ports.contains(":")
            case .trailing, .other: false
            }
        }
    }

    /// Leaves what it does not understand as it is. Empty lists give one empty entry: they are more likely a script's
    /// mistake than a wish.
    package static func translate(_ words: [String]) -> [String] {
        let texts = Self.entries(in: words)
        guard !texts.isEmpty else { return [""] }
        let entries = texts.map(Entry.init)
        return entries.indices.map { index in
            switch entries[index] {
            case .leading(let transport, let ports), .trailing(let transport, let ports): service(transport, ports)
            case .ports(let ports): transport(at: index, in: entries).map { service($0, ports) } ?? texts[index]
            case .other: texts[index]
            }
        }
    }

    /// The protocol of a bare port: that of `tcp/80` before it, or of `443/tcp` after it, unless the two differ.
    private static func transport(at index: Int, in entries: [Entry]) -> Substring? {
        var found: Set<Substring> = []
        if case .leading(let transport, _)? = entries[..<index].last(where: { !$0.isBare }) { found.insert(transport) }
        if case .trailing(let transport, _)? = entries[index...].first(where: { !$0.isBare }) {
            found.insert(transport)
        }
        return found.count == 1 ? found.first : nil
    }

    private static func service(_ transport: Substring, _ ports: Substring) -> String {
        ports == "*" ? String(transport) : "\(transport)/\(ports.replacing(":", with: "-"))"
    }
}

extension Substring {
    /// A number, two with - or : between them, or *.
    fileprivate var isPorts: Bool {
        let ends = split(omittingEmptySubsequences: false) { $0 == "-" || $0 == ":" }
        return self == "*" || ends.count <= 2 && ends.allSatisfy { UInt16($0) != nil }
    }
}
