internal import NameService

/// Passes the bytes through the names' relay, to a server that returns each query unchanged.
enum QueryDriver {
    static func run(_ bytes: [UInt8]) {
        _ = echoed(bytes, pieceLength: 1 + Int(bytes.last ?? 0))
        guard let query = DNSMessage(bytes) else { return }
        var answer = query.forDnsmasq
        precondition(answer.id == query.id)
        precondition(!query.isReverseLookup || answer.bytes == bytes)
        answer.restoreSubdomain(query.subdomainLabels)
        precondition(answer.bytes == bytes)
        answer.echoCookie(of: query)
        answer.removeIPv6Addresses()
        precondition(answer.bytes.count <= bytes.count)

        guard max(bytes.count, query.forDnsmasq.bytes.count) <= UInt16.max else { return }
        let framed = [UInt8(bytes.count >> 8), UInt8(bytes.count & 0xFF)] + bytes
        for pieceLength in [1, 7, 2_048] {
            precondition(echoed(framed + framed, pieceLength: pieceLength) == framed + framed)
        }
    }

    /// What a TCP client receives.
    private static func echoed(_ bytes: [UInt8], pieceLength: Int) -> [UInt8] {
        func pieces(of bytes: [UInt8]) -> [[UInt8]] {
            stride(from: 0, to: bytes.count, by: pieceLength).map { Array(bytes[$0...].prefix(pieceLength)) }
        }
        var stream = DNSStream()
        let queries = pieces(of: bytes).flatMap { stream.passQueries($0) }
        return pieces(of: queries).flatMap { stream.passAnswers($0) }
    }
}
