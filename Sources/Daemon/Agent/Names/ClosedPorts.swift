internal import Addressing
internal import Glibc
internal import Inspection
internal import POSIX

/// Finds machines that are within reach although their feltd is stopped. An open UDP port ignores an empty datagram,
/// and a closed one causes an ICMP error.
enum ClosedPorts {
    /// The size of a sock_extended_err. The socket address of the error's sender follows it (ip(7)).
    private static let errorLength = 16

    /// Blocks for up to a second.
    static func exist(among endpoints: [Endpoint]) -> Bool {
        let probes = endpoints.map { (address: $0.address, socket: probe($0)) }
        defer { for (_, socket) in probes { close(socket) } }
        for _ in 0..<10 {
            usleep(100_000)
            if probes.contains(where: { refuser(of: $0.socket, $0.address.family) == $0.address }) { return true }
        }
        return false
    }

    private static func errorOption(_ family: IPFamily) -> (level: Int, name: Int32) {
        family == .v4 ? (IPPROTO_IP, IP_RECVERR) : (IPPROTO_IPV6, IPV6_RECVERR)
    }

    /// - Returns: the socket, which the caller closes.
    private static func probe(_ endpoint: Endpoint) -> Int32 {
        let socket = Socket.open(endpoint.address.family.number, SOCK_DGRAM, isBlocking: false)
        let option = errorOption(endpoint.address.family)
        Socket.set(socket, option.level, option.name, 1)
        _ = endpoint.address.withSocketAddress(port: endpoint.port) { sendto(socket, nil, 0, 0, $0, $1) }
        return socket
    }

    /// Who has answered "port unreachable". A router without an uplink may say that too, but from its own address.
    private static func refuser(of socket: Int32, _ family: IPFamily) -> AnyIPAddress? {
        var control = [UInt8](repeating: 0, count: 128)
        control.withUnsafeMutableBytes { buffer in
            var message = msghdr()
            message.msg_control = buffer.baseAddress
            message.msg_controllen = buffer.count
            _ = recvmsg(socket, &message, Int32(MSG_ERRQUEUE))
        }
        let option = errorOption(family)
        guard let error = control.controlMessage(option.level, option.name), error.count > errorLength,
            error.withUnsafeBytes({ $0.loadUnaligned(as: Int32.self) }) == ECONNREFUSED
        else { return nil }
        let sender = error.dropFirst(errorLength)
        return AnyIPAddress(
            networkBytes: family == .v4 ? sender.dropFirst(4).prefix(4) : sender.dropFirst(8).prefix(16))
    }
}
