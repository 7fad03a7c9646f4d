internal import Addressing
internal import Glibc
internal import POSIX

/// A socket of the names' relay. No call blocks.
final class RelaySocket {
    /// The sender of a datagram.
    struct Client {
        let socket: RelaySocket
        var address = SocketAddress()
        /// The control message with the address that the client has asked. The answer must come from there.
        var packetInfo = [UInt8](repeating: 0, count: 64)

        /// The interface on which an IPv4 query has arrived.
        var interface: String? {
            guard let place = interfacePlace else { return nil }
            let index = packetInfo[place].withUnsafeBytes { $0.loadUnaligned(as: UInt32.self) }
            var name = [UInt8](repeating: 0, count: Int(IF_NAMESIZE))
            guard if_indextoname(index, &name) != nil else { return nil }
            return String(decoding: name.prefix { $0 != 0 }, as: UTF8.self)
        }

        /// An in_pktinfo begins with the interface's index (ip(7)). Nil for IPv6.
        fileprivate var interfacePlace: Range<Int>? {
            let place = MemoryLayout<cmsghdr>.size..<(MemoryLayout<cmsghdr>.size + 4)
            return Int32(address.storage.ss_family) == AF_INET && packetInfo.count >= place.upperBound ? place : nil
        }
    }

    private let descriptor: Descriptor

    var number: Int32 { descriptor.number }

    private static let sendFlags = Int32(MSG_DONTWAIT) | Int32(MSG_NOSIGNAL)
    /// The size of one read in bytes, which is more than a query or an answer over UDP needs.
    private static let bufferSize = 2_048

    private init(owning number: Int32) { descriptor = Descriptor(owning: number) }

    private static func open(_ type: __socket_type, _ family: IPFamily) throws(SystemFailure) -> RelaySocket {
        let number = try systemCall("socket") {
            Int(Socket.open(family == .v4 ? AF_INET : AF_INET6, type, isBlocking: false))
        }
        return RelaySocket(owning: Int32(number))
    }

    /// Listens on all addresses of a family. The kernel chooses the port if it is 0.
    static func listening(_ type: __socket_type, _ family: IPFamily, port: UInt16) throws(SystemFailure) -> RelaySocket
    {
        let socket = try open(type, family)
        if family == .v6 { Socket.set(socket.number, IPPROTO_IPV6, IPV6_V6ONLY, 1) }
        if type == SOCK_STREAM {
            Socket.set(socket.number, SOL_SOCKET, SO_REUSEADDR, 1)
        } else if family == .v4 {
            Socket.set(socket.number, IPPROTO_IP, IP_PKTINFO, 1)
        } else {
            Socket.set(socket.number, IPPROTO_IPV6, IPV6_RECVPKTINFO, 1)
        }
        let address = SocketAddress(Endpoint(address: family.unspecified, port: port))
        try socket.descriptor.bind(to: address.storage, length: Int(address.length))
        if type == SOCK_STREAM { try systemCall("listen") { Int(listen(socket.number, 32)) } }
        return socket
    }

    /// Connects to a port of 127.0.0.1. A TCP connection may still be under way.
    static func connected(_ type: __socket_type, toLocal port: UInt16) throws(SystemFailure) -> RelaySocket {
        let socket = try open(type, .v4)
        let address = SocketAddress(Endpoint(address: .v4(IPv4Address(bits: INADDR_LOOPBACK)), port: port))
        try systemCall("connect") {
            address.withPointer { connect(socket.number, $0, $1) == 0 || errno == EINPROGRESS ? 0 : -1 }
        }
        return socket
    }

    var port: UInt16? {
        var own = SocketAddress()
        var length = own.length
        _ = withUnsafeMutableBytes(of: &own.storage) {
            getsockname(number, $0.baseAddress?.assumingMemoryBound(to: sockaddr.self), &length)
        }
        return own.endpoint?.port
    }

    // MARK: Connected sockets

    /// Accepts the next connection. Returns nil if none is waiting.
    func acceptConnection() -> RelaySocket? {
        let connection = accept(number, nil, nil)
        return connection < 0 ? nil : RelaySocket(owning: connection)
    }

    /// Reads without blocking. Returns nil if nothing has arrived or after an error, and no bytes at the end of a
    /// stream.
    func receive() -> [UInt8]? {
        var bytes = [UInt8](repeating: 0, count: Self.bufferSize)
        let count = recv(number, &bytes, bytes.count, Int32(MSG_DONTWAIT))
        return count < 0 ? nil : Array(bytes.prefix(count))
    }

    /// - Returns: whether all bytes were sent.
    @discardableResult func send(_ bytes: [UInt8]) -> Bool {
        Glibc.send(number, bytes, bytes.count, Self.sendFlags) == bytes.count
    }

    // MARK: Datagrams of any client

    /// Reads a datagram and its sender without blocking. Returns nil if nothing has arrived.
    func receiveFromClient() -> (bytes: [UInt8], client: Client)? {
        var bytes = [UInt8](repeating: 0, count: Self.bufferSize)
        var client = Client(socket: self)
        let count = Self.transfer(&bytes, &client) { recvmsg(number, $0, Int32(MSG_DONTWAIT)) }
        return count < 0 ? nil : (Array(bytes.prefix(count)), client)
    }

    func send(_ bytes: [UInt8], to client: Client) {
        var (bytes, client) = (bytes, client)
        // Without an interface, the routes decide.
        if let place = client.interfacePlace { client.packetInfo.replaceSubrange(place, with: [0, 0, 0, 0]) }
        _ = Self.transfer(&bytes, &client) { sendmsg(number, $0, Self.sendFlags) }
    }

    /// Calls recvmsg(2) or sendmsg(2), and keeps the lengths that the kernel returns.
    private static func transfer(
        _ bytes: inout [UInt8], _ client: inout Client, with call: (UnsafeMutablePointer<msghdr>) -> Int
    ) -> Int {
        var header = msghdr()
        var (address, control) = (client.address.storage, client.packetInfo)
        header.msg_namelen = client.address.length
        header.msg_controllen = control.count
        header.msg_iovlen = 1
        let count: Int = withUnsafeMutableBytes(of: &address) { address in
            control.withUnsafeMutableBytes { control in
                bytes.withUnsafeMutableBytes { bytes in
                    var part = iovec(iov_base: bytes.baseAddress, iov_len: bytes.count)
                    return withUnsafeMutablePointer(to: &part) { part in
                        header.msg_name = address.baseAddress
                        header.msg_control = control.baseAddress
                        header.msg_iov = part
                        return call(&header)
                    }
                }
            }
        }
        client.address.storage = address
        client.address.length = header.msg_namelen
        client.packetInfo = Array(control.prefix(header.msg_controllen))
        return count
    }
}
