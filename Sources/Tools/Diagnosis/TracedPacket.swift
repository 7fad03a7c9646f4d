internal import Addressing

/// A packet as one base chain has seen it, in the output of `nft monitor trace`.
struct TracedPacket: Equatable {
    enum Transport: String, CaseIterable {
        case tcp, udp, icmp
    }

    var source: AnyIPAddress
    var destination: AnyIPAddress
    var transport: Transport
    /// The TCP or UDP port. For an ICMP echo, both ports hold its identifier, or 0 with IPv6.
    var sourcePort: UInt16
    var destinationPort: UInt16
    var input: String?
    var output: String?
    /// Family, table and chain. Nil if the packet has passed.
    var droppingChain: String?
    /// The rule that dropped the packet. Nil if the chain's policy dropped it, or if it passed.
    var droppingRule: String?

    /// Parses lines of the form: trace id ID FAMILY TABLE CHAIN, then `packet: …`, `rule … (verdict …)` or `policy …`.
    /// Each base chain describes the packet again. A packet that passes a bridge gets another id.
    /// - Parameter onlyDropped: saves parsing the others, of which a trace of many machines has thousands.
    static func all(in text: String, onlyDropped: Bool = false) -> [TracedPacket] {
        var sightings: [(packet: Substring, chain: String?, rule: String?)] = []
        var latest: [Substring: Int] = [:]
        for line in text.utf8.split(separator: UInt8(ascii: "\n")) {
            let words = line.split(separator: UInt8(ascii: " "), maxSplits: 6).map(Substring.init)
            guard words.count == 7, words[0] == "trace", words[1] == "id" else { continue }
            let (id, rest) = (words[2], words[6])
            if rest.hasPrefix("packet:") {
                latest[id] = sightings.count
                sightings.append((rest, nil, nil))
                continue
            }
            guard let index = latest[id] else { continue }
            if rest.hasPrefix("rule "), let end = rest.firstRange(of: " (verdict drop)") {
                sightings[index].rule = withoutCounter(rest[..<end.lowerBound].dropFirst(5))
            } else if !rest.hasPrefix("policy drop") {
                continue
            }
            sightings[index].chain = words[3...5].joined(separator: " ")
            latest[id] = nil
        }
        return sightings.filter { !onlyDropped || $0.chain != nil }.compactMap { description, chain, rule in
            var packet = TracedPacket(words: description.split(separator: " "))
            packet?.droppingChain = chain
            packet?.droppingRule = rule
            return packet
        }
    }

    /// Removes `counter packets 7 bytes 432`, which changes with every packet.
    static func withoutCounter(_ rule: Substring) -> String {
        var words = rule.split(separator: " ")
        if let start = words.firstIndex(of: "counter"), words.count >= start + 5, words[start + 1] == "packets" {
            words.removeSubrange(start..<start + 5)
        }
        return words.joined(separator: " ")
    }
}

extension TracedPacket {
    fileprivate init?(words: [Substring]) {
        func value(_ header: Substring, _ field: Substring) -> Substring? {
            words.indices.dropFirst(2).first { words[$0 - 1] == field && words[$0 - 2] == header }.map { words[$0] }
        }
        func address(_ field: Substring) -> AnyIPAddress? {
            (value("ip", field) ?? value("ip6", field)).flatMap { try? AnyIPAddress(parsing: $0) }
        }
        func port(_ transport: Transport, _ field: Substring) -> UInt16? {
            value(transport.rawValue[...], transport == .icmp ? "id" : field).flatMap { UInt16($0) }
        }
        func interface(_ name: Substring) -> String? {
            words.drop { $0 != name }.dropFirst().first.map { $0.filter { $0 != "\"" } }
        }
        let isICMPv6 = words.contains("icmpv6")
        guard let source = address("saddr"), let destination = address("daddr"),
            let transport = isICMPv6 ? .icmp : Transport.allCases.first(where: { port($0, "dport") != nil })
        else { return nil }
        self.init(
            source: source, destination: destination, transport: transport, sourcePort: port(transport, "sport") ?? 0,
            destinationPort: port(transport, "dport") ?? 0, input: interface("iif"), output: interface("oif"))
    }
}
