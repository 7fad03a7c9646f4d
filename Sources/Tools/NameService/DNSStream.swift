/// Translates one TCP connection between a resolver and dnsmasq, so that subdomains resolve as they do over UDP.
///
/// Each message follows its length in two bytes (RFC 1035 §4.2.2), and may arrive in any number of pieces.
package struct DNSStream {
    /// A query that dnsmasq has not answered yet.
    private struct Query {
        let id: UInt16
        let subdomainLabels: [UInt8]?
    }

    /// dnsmasq ends a connection long before it has answered this many.
    private static let maxOpenQueries = 1_024

    /// The beginnings of incomplete messages.
    private var fromClient: [UInt8] = []
    private var fromServer: [UInt8] = []
    private var openQueries: [Query] = []

    package init() {}

    /// Takes the client's next bytes.
    /// - Returns: the bytes for dnsmasq.
    package mutating func passQueries(_ bytes: [UInt8]) -> [UInt8] {
        fromClient += bytes
        var output: [UInt8] = []
        for query in Self.removeMessages(from: &fromClient) where openQueries.count < Self.maxOpenQueries {
            openQueries.append(Query(id: query.id, subdomainLabels: query.subdomainLabels))
            output += Self.framed(query.forDnsmasq)
        }
        return output
    }

    /// Takes dnsmasq's next bytes.
    /// - Returns: the bytes for the client.
    package mutating func passAnswers(_ bytes: [UInt8]) -> [UInt8] {
        fromServer += bytes
        var output: [UInt8] = []
        for var answer in Self.removeMessages(from: &fromServer) {
            guard let place = openQueries.firstIndex(where: { $0.id == answer.id }) else { continue }
            answer.restoreSubdomain(openQueries.remove(at: place).subdomainLabels)
            output += Self.framed(answer)
        }
        return output
    }

    /// Removes the complete messages, and skips those that are shorter than a header.
    private static func removeMessages(from buffer: inout [UInt8]) -> [DNSMessage] {
        var messages: [DNSMessage] = []
        var place = 0
        while place + 2 <= buffer.count {
            let length = Int(buffer[place]) << 8 | Int(buffer[place + 1])
            let end = place + 2 + length
            guard end <= buffer.count else { break }
            if let message = DNSMessage(Array(buffer[(place + 2)..<end])) { messages.append(message) }
            place = end
        }
        buffer.removeFirst(place)
        return messages
    }

    /// Prefixes the message with its length. Returns no bytes if it has grown too long for TCP.
    private static func framed(_ message: DNSMessage) -> [UInt8] {
        guard let length = UInt16(exactly: message.bytes.count) else { return [] }
        return [UInt8(length >> 8), UInt8(length & 0xFF)] + message.bytes
    }
}
