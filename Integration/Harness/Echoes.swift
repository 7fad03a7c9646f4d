internal import Addressing
internal import Glibc
internal import POSIX

/// Pings several containers from one, without starting a process for each (RFC 792).
final class Echoes {
    private let socket: Descriptor
    private var awaited: Set<IPv4Address>
    /// Tells these answers from those to other pings of the container.
    private let identifier = UInt16.random(in: .min ... .max)

    /// Sends one request to each address.
    /// - Parameter bytes: the size of each IP packet.
    init(from pod: Pod, to addresses: [String], bytes: Int = 28) throws {
        socket = try pod.namespace.socket(AF_INET, SOCK_RAW, Int32(IPPROTO_ICMP))
        awaited = Set(try addresses.map { try IPv4Address(parsing: $0) })
        // Type 8, code 0, the checksum, the identifier, and 0 as the number.
        let sum = UInt32(0x0800) + UInt32(identifier)
        let checksum = ~UInt16(sum & 0xFFFF + sum >> 16)
        let header = [0x0800, checksum, identifier, 0].flatMap { [UInt8($0 >> 8), UInt8($0 & 255)] }
        let request = header + [UInt8](repeating: 0, count: bytes - 28)
        for target in awaited {
            var address = sockaddr_in()
            address.sin_family = sa_family_t(AF_INET)
            address.sin_addr.s_addr = target.bits.bigEndian
            // Without a route this fails, and no answer comes.
            _ = withUnsafePointer(to: address) { pointer in
                pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                    sendto(socket.number, request, request.count, 0, $0, socklen_t(MemoryLayout<sockaddr_in>.size))
                }
            }
        }
    }

    /// Waits for the answers.
    /// - Returns: the addresses that have not answered.
    func unanswered(until deadline: ContinuousClock.Instant) -> [String] {
        var packet = [UInt8](repeating: 0, count: 2_048)
        while !awaited.isEmpty {
            var descriptor = pollfd(fd: socket.number, events: Int16(POLLIN), revents: 0)
            let rest = max(0, (deadline - ContinuousClock.now) / .milliseconds(1))
            guard poll(&descriptor, 1, Int32(rest.rounded(.up))) > 0 else { break }
            let count = recv(socket.number, &packet, packet.count, Int32(MSG_DONTWAIT))
            let header = Int(packet[0] & 15) * 4
            guard count >= header + 8, packet[header] == 0,
                UInt16(packet[header + 4]) << 8 | UInt16(packet[header + 5]) == identifier
            else { continue }
            awaited.remove(IPv4Address(bits: packet[12..<16].reduce(0) { $0 << 8 | UInt32($1) }))
        }
        return awaited.map { "\($0)" }.sorted()
    }
}
