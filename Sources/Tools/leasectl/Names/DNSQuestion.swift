internal import Addressing

/// A DNS query with one question, and the answers to it (RFC 1035 §4.1).
struct DNSQuestion {
    /// In lower case, without the last dot.
    let name: String
    /// Nil unless it asks for A or AAAA records.
    private let family: IPFamily?
    /// The header and the question.
    private let head: [UInt8]

    private static let headerLength = 12
    /// Keeps an answer within 512 bytes, as feltd does.
    private static let mostAddresses: [IPFamily: Int] = [.v4: 16, .v6: 10]

    /// Nil for anything else than a query with one uncompressed question.
    init?(_ query: [UInt8]) {
        guard query.count > Self.headerLength, query[2] & 0xF8 == 0, query[4...5] == [0, 1] else { return nil }
        var labels: [String] = []
        var place = Self.headerLength
        while query[place] != 0 {
            let end = place + 1 + Int(query[place])
            guard query[place] < 64, end < query.count else { return nil }
            labels.append(String(decoding: query[(place + 1)..<end], as: UTF8.self))
            place = end
        }
        guard place + 5 <= query.count else { return nil }
        name = labels.joined(separator: ".").lowercased()
        family = [[0, 1, 0, 1]: IPFamily.v4, [0, 28, 0, 1]: .v6][Array(query[(place + 1)..<(place + 5)])]
        head = Array(query[..<(place + 5)])
    }

    /// - Parameter addresses: the name's, of both families. Nil if the name does not exist.
    func answer(_ addresses: [AnyIPAddress]?) -> [UInt8] {
        let wanted = (addresses ?? []).filter { $0.family == family }.prefix(
            family.flatMap { Self.mostAddresses[$0] } ?? 0)
        let (isAuthoritativeAnswer, recursionDesired, recursionAvailable, nameError): (UInt8, UInt8, UInt8, UInt8) = (
            0x84, 0x01, 0x80, 3
        )
        var answer = head
        answer[2] = isAuthoritativeAnswer | head[2] & recursionDesired
        answer[3] = recursionAvailable | (addresses == nil ? nameError : 0)
        answer[6..<12] = [0, UInt8(wanted.count), 0, 0, 0, 0]
        for address in wanted {
            // A pointer to the question's name, its type and class, and no time to live.
            answer += [0xC0, UInt8(Self.headerLength)] + head.suffix(4)
            answer += [0, 0, 0, 0, 0, UInt8(address.networkBytes.count)] + address.networkBytes
        }
        return answer
    }
}
