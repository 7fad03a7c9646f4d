package import Addressing
internal import Glibc
internal import POSIX

/// The settings of a resolver that matter for Felt's names (resolv.conf(5)).
package struct ResolverSettings: Sendable {
    package private(set) var listedServers: [String] = []
    private var searchList: [String] = []
    /// The option `ndots`: a name with fewer dots is tried in the search list first.
    private var minDots = 1

    package init(_ text: String) {
        for words in text.split(whereSeparator: \.isNewline).map({ $0.split(whereSeparator: \.isWhitespace) }) {
            let values = words.dropFirst().map { $0.lowercased() }
            switch words.first {
            case "nameserver": listedServers += words.dropFirst().prefix(1).map(String.init)
            case "search", "domain": searchList = values
            case "options":
                for value in values where value.hasPrefix("ndots:") { minDots = Int(value.dropFirst(6)) ?? minDots }
            default: break
            }
        }
    }

    /// A resolver uses the first three servers, or its own machine if there is none.
    package var servers: [String] { listedServers.isEmpty ? ["127.0.0.1"] : Array(listedServers.prefix(3)) }

    /// Whether a name without a dot is looked up in this domain before it is looked up as it is.
    package func searchesFirst(_ domain: String) -> Bool {
        minDots > 0 && searchList.contains { $0 == domain || $0 == domain + "." }
    }
}

/// A DNS query that has been sent (RFC 1035 §4.1).
package final class NameQuery {
    package enum Kind: UInt8 {
        case address = 1
        case text = 16
        case ipv6Address = 28
    }

    private static let id: [UInt8] = [0xFE, 0x17]
    /// "Checking disabled" (RFC 4035 §3.2.2). Servers copy this flag into the answer, and ordinary clients never set it.
    private static let mark: UInt8 = 0x10

    private let socket: Descriptor
    private let length: Int
    private let deadline = ContinuousClock.now + .seconds(1)
    private let isSent: Bool

    /// Sends the query over UDP. Returns nil if there is no route to the server.
    package init?(_ kind: Kind = .address, of name: String, to server: String, port: UInt16 = 53) {
        guard let socket = Self.connected(to: server, port: port) else { return nil }
        var query: [UInt8] = Self.id + [1, Self.mark, 0, 1, 0, 0, 0, 0, 0, 0]
        for label in name.split(separator: ".") { query += [UInt8(clamping: label.utf8.count)] + label.utf8 }
        query += [0, 0, kind.rawValue, 0, 1]
        isSent = send(socket.number, query, query.count, 0) > 0
        length = query.count
        self.socket = socket
    }

    /// Whether the message answers one of Felt's own tests. No program keeps such an answer.
    package static func isOwnAnswer(_ message: [UInt8]) -> Bool {
        message.starts(with: id) && message.count > 3 && message[3] & mark != 0
    }

    /// Whether a query to the server could be sent. It sends none.
    static func hasRoute(to server: String) -> Bool {
        guard let socket = connected(to: server, port: 53) else { return false }
        return socket.number >= 0
    }

    private static func connected(to server: String, port: UInt16) -> Descriptor? {
        var hints = addrinfo()
        hints.ai_flags = AI_NUMERICHOST
        hints.ai_socktype = Int32(SOCK_DGRAM.rawValue)
        var found: UnsafeMutablePointer<addrinfo>?
        guard getaddrinfo(server, "\(port)", &hints, &found) == 0, let place = found?.pointee else { return nil }
        defer { freeaddrinfo(found) }
        let socket = Descriptor(owning: Socket.open(place.ai_family, SOCK_DGRAM))
        guard connect(socket.number, place.ai_addr, place.ai_addrlen) == 0 else { return nil }
        return socket
    }

    /// Waits until a second after the query. Nil without an answer.
    package func answer() -> [UInt8]? {
        var waited = pollfd(fd: socket.number, events: Int16(POLLIN), revents: 0)
        guard isSent, poll(&waited, 1, Int32(max(0, (deadline - .now) / .milliseconds(1)))) > 0 else { return nil }
        var answer = [UInt8](repeating: 0, count: 2_048)
        let count = recv(socket.number, &answer, answer.count, 0)
        return count >= length ? Array(answer[..<count]) : nil
    }

    /// Whether the answer has a record. Nil without an answer.
    package func findsRecord() -> Bool? { answer().map { $0[6...7] != [0, 0] } }

    /// Whether the answer's last record has one of the addresses.
    package func isAnswered(withOneOf addresses: [IPv4Address]) -> Bool {
        guard let answer = answer(), answer.count > length else { return false }
        return addresses.contains { $0.networkBytes[...] == answer.suffix(4) }
    }
}
