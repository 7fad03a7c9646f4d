package import Glibc

/// Opens sockets and sets their options (socket(7)).
package enum Socket {
    /// Child processes do not inherit the socket.
    /// - Returns: the descriptor, which the caller closes, or -1 with the reason in errno.
    package static func open(_ family: Int32, _ type: __socket_type, protocol: Int32 = 0, isBlocking: Bool = true)
        -> Int32
    {
        let flags = SOCK_CLOEXEC.rawValue | (isBlocking ? 0 : SOCK_NONBLOCK.rawValue)
        return socket(family, Int32(type.rawValue | flags), `protocol`)
    }

    /// - Returns: whether the kernel has accepted the option. If not, errno has the reason.
    @discardableResult
    package static func set(_ socket: Int32, _ level: some BinaryInteger, _ option: Int32, _ value: Int32) -> Bool {
        set(socket, level, option, structure: value)
    }

    /// Sets an option whose value is a C structure.
    @discardableResult
    package static func set(_ socket: Int32, _ level: some BinaryInteger, _ option: Int32, structure: some Any) -> Bool
    {
        set(socket, level, option, bytes: withUnsafeBytes(of: structure) { Array($0) })
    }

    @discardableResult
    package static func set(_ socket: Int32, _ level: some BinaryInteger, _ option: Int32, bytes: [UInt8]) -> Bool {
        setsockopt(socket, Int32(level), option, bytes, socklen_t(bytes.count)) == 0
    }

    /// - Parameter options: SO_RCVTIMEO, SO_SNDTIMEO or both.
    package static func setTimeout(_ socket: Int32, _ timeout: Duration, for options: Int32...) {
        let (seconds, attoseconds) = timeout.components
        let limit = timeval(tv_sec: Int(seconds), tv_usec: Int(attoseconds / 1_000_000_000_000))
        for option in options { set(socket, SOL_SOCKET, option, structure: limit) }
    }

    /// Exceeds the system's limit if the process has CAP_NET_ADMIN.
    package static func setReceiveBuffer(_ socket: Int32, bytes: Int32) {
        if !set(socket, SOL_SOCKET, SO_RCVBUFFORCE, bytes) { set(socket, SOL_SOCKET, SO_RCVBUF, bytes) }
    }
}

extension Socket {
    /// Sends a state to the service manager (sd_notify(3)).
    /// - Parameter path: the value of NOTIFY_SOCKET.
    /// - Returns: 0, or the errno. EAGAIN if the socket has no room and the caller does not wait.
    package static func notifyServiceManager(_ state: String, at path: String?, waits: Bool = true) -> Int32 {
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        var bytes = Array((path ?? "").utf8)
        guard !bytes.isEmpty, bytes.count < MemoryLayout.size(ofValue: address.sun_path) else { return EINVAL }
        // A name that begins with @ is abstract: its first byte is zero.
        if bytes.first == UInt8(ascii: "@") { bytes[0] = 0 }
        withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: bytes) }
        let length = socklen_t(MemoryLayout<sa_family_t>.size + bytes.count + (bytes.first == 0 ? 0 : 1))
        let socket = open(AF_UNIX, SOCK_DGRAM, isBlocking: waits)
        guard socket >= 0 else { return errno }
        defer { close(socket) }
        return withUnsafePointer(to: address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                sendto(socket, state, state.utf8.count, Int32(MSG_NOSIGNAL), $0, length) < 0 ? errno : 0
            }
        }
    }
}

extension Descriptor {
    package init(socket family: Int32, _ type: __socket_type, protocol: Int32 = 0) throws(SystemFailure) {
        self.init(owning: Int32(try systemCall("socket") { Int(Socket.open(family, type, protocol: `protocol`)) }))
    }
}
