internal import Addressing
internal import Inspection

/// A DNS query or answer (RFC 1035 §4.1). Only its header is known to be complete.
package struct DNSMessage {
    /// A resource record, by its places in the message.
    private struct Record {
        let start: Int
        let type: Int
        let data: Range<Int>
    }

    package private(set) var bytes: [UInt8]

    private static let headerLength = 12
    private static let maxLabelBytes = 63
    /// The labels of felt.internal, and of each other instance's suffix.
    private static let suffixLabels = 2
    /// The most bytes before the suffix with which a query is diverted. With more, an answer might not fit 512 bytes.
    package static let maxPrefixBytes = 128
    private static let aType = 1
    /// RFC 3596 §2.1.
    private static let aaaaType = 28
    /// RFC 6891 §6.1.1.
    private static let optType = 41
    /// RFC 7873 §4.
    private static let cookieOption = 10
    /// The client's 8 bytes, and 8 to 32 of a server.
    private static let fullCookieLengths = 16...40

    /// Fails if the bytes are shorter than a header.
    package init?(_ bytes: [UInt8]) {
        guard bytes.count >= Self.headerLength else { return nil }
        self.bytes = bytes
    }

    package var id: UInt16 {
        get { UInt16(number(at: 0)) }
        set { setNumber(Int(newValue), at: 0) }
    }

    /// Whether the answer is "no such name".
    package var isNameError: Bool { bytes[3] & 0x0F == 3 }

    /// The `questionName`, if it asks for an address and this answer has none. A name can exist without
    /// an IPv6 address, so only "no such name" counts for that.
    package var unansweredName: String? {
        let labels = questionLabels
        guard number(at: 6) == 0, !isReverseLookup, let end = labels.last?.upperBound, end + 3 <= bytes.count,
            isNameError || number(at: end + 1) == Self.aType
        else { return nil }
        return questionName
    }

    /// The question's name in lower case. Nil if it has a space or a control character.
    var questionName: String? {
        let name = Array(questionLabels.map { bytes[$0].dropFirst() }.joined(separator: [UInt8(ascii: ".")]))
        return name.allSatisfy { $0 > UInt8(ascii: " ") } ? String(decoding: name, as: UTF8.self).lowercased() : nil
    }

    /// The addresses in the answer.
    var addresses: [AnyIPAddress] {
        records.prefix(number(at: 6)).compactMap { record in
            switch record.type {
            case Self.aType: IPv4Address(networkBytes: bytes[record.data]).map { .v4($0) }
            case Self.aaaaType: IPv6Address(networkBytes: bytes[record.data]).map { .v6($0) }
            default: nil
            }
        }
    }

    /// Whether the question's name ends with `.arpa`.
    package var isReverseLookup: Bool {
        guard let end = endOfName(at: Self.headerLength) else { return false }
        return String(decoding: bytes[..<end].suffix(6), as: UTF8.self).lowercased() == "\u{4}arpa\0"
    }

    /// The query that dnsmasq gets instead of this one. For a name below `NAME.MACHINE.felt.internal`, the labels before
    /// `NAME` are replaced with `Dnsmasq.wildcardLabel`. Other queries stay as they are.
    package var forDnsmasq: DNSMessage {
        guard let subdomain else { return self }
        var query = self
        let label = Array(Dnsmasq.wildcardLabel.utf8)
        query.bytes.replaceSubrange(subdomain, with: [UInt8(label.count)] + label)
        return query
    }

    /// The encoded labels that `forDnsmasq` replaces. Nil if it replaces none.
    package var subdomainLabels: [UInt8]? { subdomain.map { Array(bytes[$0]) } }

    /// Puts a query's `subdomainLabels` back into dnsmasq's answer. Its records point to the start of the question, so
    /// they get the client's name too.
    package mutating func restoreSubdomain(_ labels: [UInt8]?) {
        guard let labels, let first = questionLabels.first else { return }
        guard bytes[first].dropFirst().elementsEqual(Dnsmasq.wildcardLabel.utf8) else { return }
        bytes.replaceSubrange(first, with: labels)
    }

    /// The place of the question's labels before `NAME.MACHINE.felt.internal`. Nil if there are none.
    private var subdomain: Range<Int>? {
        let labels = questionLabels
        let prefix = labels.dropLast(Self.suffixLabels)
        guard let last = prefix.dropLast(2).last, let topLevel = labels.last else { return nil }
        guard String(decoding: bytes[topLevel].dropFirst(), as: UTF8.self).lowercased() == "internal" else {
            return nil
        }
        guard prefix.reduce(0, { $0 + $1.count }) <= Self.maxPrefixBytes else { return nil }
        return Self.headerLength..<last.upperBound
    }

    /// The places of the question's labels, each with its length byte. Empty unless there is exactly one question, and
    /// its name is complete and has no pointer.
    private var questionLabels: [Range<Int>] {
        guard number(at: 4) == 1 else { return [] }
        var labels: [Range<Int>] = []
        var place = Self.headerLength
        while place < bytes.count, bytes[place] <= Self.maxLabelBytes {
            if bytes[place] == 0 { return labels }
            let end = place + 1 + Int(bytes[place])
            labels.append(place..<end)
            place = end
        }
        return []
    }

    /// Puts the query's cookie into this answer, if it has a server's part.
    ///
    /// The client takes the answer for one of its own server. Once that server has given it a cookie, the client drops
    /// answers without one (RFC 7873 §5.3). A client without a server's cookie gets none: after an invented one it would
    /// drop the answers of a server that has no cookies.
    package mutating func echoCookie(of query: DNSMessage) {
        guard let cookie = query.cookie, Self.fullCookieLengths.contains(cookie.count) else { return }
        guard let options, options.upperBound == bytes.count, self.cookie == nil else { return }
        bytes += [0, UInt8(Self.cookieOption), 0, UInt8(cookie.count)] + cookie
        setNumber(bytes.count - options.lowerBound, at: options.lowerBound - 2)
    }

    private var cookie: ArraySlice<UInt8>? {
        guard let options else { return nil }
        var place = options.lowerBound
        while place + 4 <= options.upperBound {
            let end = place + 4 + number(at: place + 2)
            guard end <= options.upperBound else { return nil }
            if number(at: place) == Self.cookieOption { return bytes[(place + 4)..<end] }
            place = end
        }
        return nil
    }

    package var hasIPv6Addresses: Bool { records.contains { $0.type == Self.aaaaType } }

    /// Removes the answer's AAAA records. dnsmasq's names point only into the question, so the other records stay valid.
    package mutating func removeIPv6Addresses() {
        let addresses = records.prefix(number(at: 6)).filter { $0.type == Self.aaaaType }
        for record in addresses.reversed() { bytes.removeSubrange(record.start..<record.data.upperBound) }
        setNumber(number(at: 6) - addresses.count, at: 6)
    }

    /// The place of the OPT record's data. Nil without such a record.
    private var options: Range<Int>? { records.first { $0.type == Self.optType }?.data }

    /// The records of all sections, up to the first that is incomplete.
    private var records: [Record] {
        var place = Self.headerLength
        for _ in 0..<number(at: 4) {
            guard let end = endOfName(at: place) else { return [] }
            // The question's type and class.
            place = end + 4
        }
        var records: [Record] = []
        for _ in 0..<(number(at: 6) + number(at: 8) + number(at: 10)) {
            // A record's name is followed by its type, class, time to live, and the length of its data.
            guard let type = endOfName(at: place), type + 10 <= bytes.count else { break }
            let data = (type + 10)..<(type + 10 + number(at: type + 8))
            guard data.upperBound <= bytes.count else { break }
            records.append(Record(start: place, type: number(at: type), data: data))
            place = data.upperBound
        }
        return records
    }

    /// A name ends with an empty label, or with a pointer of two bytes. Nil if the message ends first.
    private func endOfName(at start: Int) -> Int? {
        var place = start
        while place < bytes.count {
            let length = Int(bytes[place])
            if length == 0 { return place + 1 }
            if length >= 0xC0 { return place + 2 <= bytes.count ? place + 2 : nil }
            place += 1 + length
        }
        return nil
    }

    private func number(at place: Int) -> Int { Int(bytes[place]) << 8 | Int(bytes[place + 1]) }

    private mutating func setNumber(_ value: Int, at place: Int) {
        bytes[place] = UInt8(truncatingIfNeeded: value >> 8)
        bytes[place + 1] = UInt8(truncatingIfNeeded: value)
    }
}
