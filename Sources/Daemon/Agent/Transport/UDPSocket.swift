package import Addressing
internal import Glibc
internal import POSIX
internal import Synchronization

/// The gossip socket. At :: it serves both families. Sending never blocks. One thread receives (`receive`), any
/// thread may send.
package final class UDPSocket: Sendable {
    package let descriptor: Int32
    package let localEndpoint: Endpoint
    private let counts = Mutex(Counts())
    /// A byte written to it ends `receive`.
    private let stopPipe: (read: Int32, write: Int32)

    private struct Counts {
        var sendFailures: UInt64 = 0
        var sendsWithoutRoom: UInt64 = 0
        var truncated: UInt64 = 0
        var unreachable: UInt64 = 0
    }

    private static let receiveBuffer: Int32 = 1 << 20
    static let maxDatagramBytes = 1_500
    private static let batch = 64

    /// - Parameter prepare: sets options before the socket is bound.
    package init(binding endpoint: Endpoint, prepare: (Int32) -> Void = { _ in }) throws(SocketError) {
        let family: Int32 = if case .v4 = endpoint.address { AF_INET } else { AF_INET6 }
        let descriptor = Socket.open(family, SOCK_DGRAM, isBlocking: false)
        guard descriptor >= 0 else { throw SocketError(endpoint: endpoint, code: errno) }
        func fail(_ code: Int32) -> SocketError {
            close(descriptor)
            return SocketError(endpoint: endpoint, code: code)
        }
        // Make room for a burst of answers.
        Socket.setReceiveBuffer(descriptor, bytes: Self.receiveBuffer)
        // ICMP errors go to the error queue, with the destination that they concern (ip(7)).
        Socket.set(descriptor, IPPROTO_IP, IP_RECVERR, 1)
        Socket.set(descriptor, IPPROTO_IP, IP_PKTINFO, 1)
        // Allow fragments and do not set DF: gossip must get through even if a tunnel reduces the path's MTU.
        Socket.set(descriptor, IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DONT)
        if family == AF_INET6 {
            Socket.set(descriptor, IPPROTO_IPV6, IPV6_V6ONLY, 0)
            Socket.set(descriptor, IPPROTO_IPV6, IPV6_RECVPKTINFO, 1)
            Socket.set(descriptor, IPPROTO_IPV6, IPV6_RECVERR, 1)
        }
        prepare(descriptor)
        guard SocketAddress(endpoint).withPointer({ bind(descriptor, $0, $1) }) == 0 else { throw fail(errno) }
        var bound = SocketAddress()
        let named = withUnsafeMutablePointer(to: &bound.storage) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { getsockname(descriptor, $0, &bound.length) }
        }
        guard named == 0, let local = bound.endpoint else { throw fail(errno) }
        var pipes: [Int32] = [0, 0]
        guard socketpair(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0, &pipes) == 0 else {
            throw fail(errno)
        }
        stopPipe = (pipes[0], pipes[1])
        self.descriptor = descriptor
        localEndpoint = local
    }

    deinit {
        close(descriptor)
        close(stopPipe.read)
        close(stopPipe.write)
    }

    /// The counters, by their names in `leasectl status`.
    package var counters: [String: UInt64] {
        counts.withLock { counts in
            [
                "sendFailures": counts.sendFailures, "sendsWithoutRoom": counts.sendsWithoutRoom,
                "datagramsTruncated": counts.truncated, "portsUnreachable": counts.unreachable,
            ]
        }
    }

    /// Sends a datagram. One that the kernel does not take now is counted and dropped; gossip repairs the loss.
    /// - Parameter source: an address of this machine. By default the kernel chooses one.
    /// - Returns: the errno with which the kernel refused the datagram. 0 if it was sent, or if there is no room at the
    ///   moment.
    @discardableResult package func send(_ bytes: [UInt8], to endpoint: Endpoint, from source: AnyIPAddress? = nil)
        -> Int32
    {
        var envelope = Envelope(address: SocketAddress(endpoint), source: source)
        var code: Int32 = 0
        // Reading one refused datagram from the error queue makes the next one's error pending, so this may take many
        // attempts.
        for _ in 0..<64 {
            let sent = bytes.withUnsafeBytes { buffer in
                envelope.withMessage(UnsafeMutableRawBufferPointer(mutating: buffer)) { message in
                    message.msg_controllen = source.map { Envelope.space(for: $0.family) } ?? 0
                    return sendmsg(descriptor, &message, Int32(MSG_NOSIGNAL))
                }
            }
            if sent == bytes.count { return 0 }
            code = errno
            switch code {
            // The call reports the pending error of an earlier datagram, perhaps to another destination. These
            // are the codes that the kernel gives to errors of ICMP and ICMPv6.
            case ECONNREFUSED, EHOSTUNREACH, ENETUNREACH, EHOSTDOWN, ENONET, EACCES: continue
            case EMSGSIZE, ENOPROTOOPT, EOPNOTSUPP, EPROTO: continue
            case EINTR: continue
            case EAGAIN, ENOBUFS:
                counts.withLock { $0.sendsWithoutRoom += 1 }
                return 0
            default: break
            }
            break
        }
        counts.withLock { $0.sendFailures += 1 }
        return code
    }

    /// Ends `receive`.
    package func stop() {
        var byte: UInt8 = 1
        _ = write(stopPipe.write, &byte, 1)
    }

    /// Receives datagrams on the calling thread until `stop`. Sleeps while there are none.
    /// - Parameters:
    ///   - longest: longer datagrams are dropped.
    ///   - wakeup: an eventfd that also ends the sleep, or -1.
    ///   - beforeSleep: called before each sleep. Returns the longest time to sleep in milliseconds, -1 for no limit.
    ///   - other: called before each sleep, too. Returns another descriptor to wait for, and what reads it.
    package func receive(
        maxBytes: Int? = nil, wakeup: Int32 = -1, beforeSleep: () -> Int32 = { -1 },
        other: () -> (descriptor: Int32, read: @Sendable () -> Void)? = { nil },
        datagrams: ([ReceivedDatagram]) -> Void,
        unreachable: (Endpoint) -> Void
    ) {
        var buffer = [UInt8](repeating: 0, count: (maxBytes ?? Self.maxDatagramBytes) + 1)
        var waited = [
            pollfd(fd: descriptor, events: Int16(POLLIN), revents: 0),
            pollfd(fd: stopPipe.read, events: Int16(POLLIN), revents: 0),
            // poll(2) ignores a negative descriptor.
            pollfd(fd: wakeup, events: Int16(POLLIN), revents: 0),
            pollfd(fd: -1, events: Int16(POLLIN), revents: 0),
        ]
        while true {
            // If a signal interrupts poll(2), the results of the previous call remain.
            for index in waited.indices { waited[index].revents = 0 }
            let timeout = beforeSleep()
            let other = other()
            waited[3].fd = other?.descriptor ?? -1
            let ready = poll(&waited, nfds_t(waited.count), timeout)
            guard ready > 0 else {
                // poll(2) fails while memory is short, or the limit of open files is below its number of descriptors.
                if ready < 0, errno != EINTR { usleep(100_000) }
                continue
            }
            if waited[2].revents != 0 {
                var count: UInt64 = 0
                _ = read(wakeup, &count, MemoryLayout.size(ofValue: count))
            }
            if waited[1].revents != 0 {
                // Consume the byte, so that `receive` can be called again.
                var byte: UInt8 = 0
                _ = read(stopPipe.read, &byte, 1)
                return
            }
            if waited[3].revents != 0 { other?.read() }
            guard waited[0].revents != 0 else { continue }
            if waited[0].revents & Int16(POLLERR) != 0 { drainErrors(unreachable) }
            var taken: [ReceivedDatagram] = []
            // Dropped datagrams count, too: a flood of them must not delay `stop`.
            for _ in 0..<Self.batch {
                guard let received = receiveOne(&buffer) else { break }
                if let received { taken.append(received) }
            }
            if !taken.isEmpty { datagrams(taken) }
        }
    }

    /// - Returns: Nil if no datagram is waiting, `.some(nil)` if one was dropped.
    private func receiveOne(_ buffer: inout [UInt8]) -> ReceivedDatagram?? {
        var envelope = Envelope(address: SocketAddress(), source: nil)
        let count = buffer.withUnsafeMutableBytes { buffer in
            envelope.withMessage(buffer) { recvmsg(descriptor, &$0, Int32(MSG_DONTWAIT)) }
        }
        guard count >= 0 else { return errno == EINTR || errno == ECONNREFUSED ? .some(nil) : nil }
        // An empty datagram only keeps a router's mapping, or probes whether the port is open.
        guard count > 0 else { return .some(nil) }
        guard count < buffer.count else {
            counts.withLock { $0.truncated += 1 }
            return .some(nil)
        }
        guard let source = envelope.address.endpoint else { return .some(nil) }
        var datagram = ReceivedDatagram(bytes: Array(buffer.prefix(count)), source: source, destination: envelope.local)
        datagram.interfaceIndex = envelope.interfaceIndex
        return datagram
    }

    /// Reads the error queue. For each refused datagram, the kernel returns the destination as the sender's address.
    private func drainErrors(_ unreachable: (Endpoint) -> Void) {
        for _ in 0..<Self.batch {
            var address = SocketAddress()
            var payload = [UInt8](repeating: 0, count: 64)
            var control = [UInt8](repeating: 0, count: 512)
            let received = payload.withUnsafeMutableBytes { payload in
                control.withUnsafeMutableBytes { control in
                    withUnsafeMutablePointer(to: &address.storage) { name in
                        var part = iovec(iov_base: payload.baseAddress, iov_len: payload.count)
                        return withUnsafeMutablePointer(to: &part) { part in
                            var message = msghdr()
                            message.msg_name = UnsafeMutableRawPointer(name)
                            message.msg_namelen = address.length
                            message.msg_iov = part
                            message.msg_iovlen = 1
                            message.msg_control = control.baseAddress
                            message.msg_controllen = control.count
                            let count = recvmsg(descriptor, &message, Int32(MSG_ERRQUEUE | MSG_DONTWAIT))
                            address.length = message.msg_namelen
                            return count
                        }
                    }
                }
            }
            guard received >= 0 else { return }
            // The first field of sock_extended_err is the errno.
            let error =
                control.controlMessage(IPPROTO_IP, IP_RECVERR) ?? control.controlMessage(IPPROTO_IPV6, IPV6_RECVERR)
            let code = error.flatMap { $0.count < 4 ? nil : $0.withUnsafeBytes { $0.loadUnaligned(as: UInt32.self) } }
            guard code == UInt32(ECONNREFUSED), let endpoint = address.endpoint else { continue }
            counts.withLock { $0.unreachable += 1 }
            unreachable(endpoint)
        }
    }
}

/// A datagram as it arrived.
package struct ReceivedDatagram: Hashable, Sendable {
    package var bytes: [UInt8]
    package var source: Endpoint
    /// The address of this machine to which it was sent. Nil for an IPv6 group.
    package var destination: AnyIPAddress?
    /// Where it came in. That need not be the interface which has the address.
    var interfaceIndex: Int32?

    package init(bytes: [UInt8], source: Endpoint, destination: AnyIPAddress? = nil) {
        self.bytes = bytes
        self.source = source
        self.destination = destination
    }
}

/// The peer's and this machine's address of a datagram, as sendmsg(2) and recvmsg(2) take them (IP_PKTINFO, ip(7)).
private struct Envelope {
    var address: SocketAddress
    /// Room for the messages of both families.
    private var control = [UInt8](repeating: 0, count: space(for: .v4) + space(for: .v6))

    /// CMSG_SPACE of an in_pktinfo or an in6_pktinfo.
    static func space(for family: IPFamily) -> Int { family == .v4 ? 32 : 40 }

    init(address: SocketAddress, source: AnyIPAddress?) {
        self.address = address
        guard let source else { return }
        let (level, type) = source.family == .v4 ? (IPPROTO_IP, IP_PKTINFO) : (IPPROTO_IPV6, IPV6_PKTINFO)
        // in_pktinfo has an interface's index before the address, and both have four bytes after it.
        let zeros: [UInt8] = [0, 0, 0, 0]
        let info = (source.family == .v4 ? zeros : []) + source.networkBytes + zeros
        var header = cmsghdr()
        header.cmsg_len = MemoryLayout<cmsghdr>.size + info.count
        header.cmsg_level = Int32(level)
        header.cmsg_type = type
        control.replaceSubrange(..<header.cmsg_len, with: withUnsafeBytes(of: header) { Array($0) } + info)
    }

    var local: AnyIPAddress? {
        let bytes =
            control.controlMessage(IPPROTO_IP, IP_PKTINFO)?.dropFirst(4).prefix(4)
            ?? control.controlMessage(IPPROTO_IPV6, IPV6_PKTINFO)?.prefix(16)
        return bytes.flatMap { AnyIPAddress(networkBytes: $0) }.flatMap { $0.isMulticast ? nil : $0 }
    }

    var interfaceIndex: Int32? {
        let bytes =
            control.controlMessage(IPPROTO_IP, IP_PKTINFO)?.prefix(4)
            ?? control.controlMessage(IPPROTO_IPV6, IPV6_PKTINFO)?.dropFirst(16).prefix(4)
        guard let bytes, bytes.count == 4 else { return nil }
        return bytes.withUnsafeBytes { $0.loadUnaligned(as: Int32.self) }
    }

    mutating func withMessage(_ buffer: UnsafeMutableRawBufferPointer, _ call: (inout msghdr) -> Int) -> Int {
        var part = iovec(iov_base: buffer.baseAddress, iov_len: buffer.count)
        var message = msghdr()
        message.msg_namelen = address.length
        message.msg_iovlen = 1
        message.msg_controllen = control.count
        var name = address.storage
        defer {
            address.storage = name
            address.length = message.msg_namelen
        }
        return withUnsafeMutableBytes(of: &name) { name in
            control.withUnsafeMutableBytes { control in
                withUnsafeMutablePointer(to: &part) { part in
                    message.msg_name = name.baseAddress
                    message.msg_control = control.baseAddress
                    message.msg_iov = part
                    return call(&message)
                }
            }
        }
    }
}

extension [UInt8] {
    /// The data of one of the control messages in these bytes (cmsg(3)).
    func controlMessage(_ level: Int, _ type: Int32) -> ArraySlice<UInt8>? {
        let size = MemoryLayout<cmsghdr>.size
        var rest = self[...]
        while rest.count >= size {
            let header = rest.withUnsafeBytes { $0.loadUnaligned(as: cmsghdr.self) }
            guard header.cmsg_len >= size else { break }
            if header.cmsg_level == level, header.cmsg_type == type {
                return rest.prefix(header.cmsg_len).dropFirst(size)
            }
            rest = rest.dropFirst((header.cmsg_len + 7) & ~7)
        }
        return nil
    }
}

/// The sockets of the `FrameRelay`.
extension UDPSocket {
    /// A socket at a free port of all addresses in 127.0.0.0/8. Before Linux 5.7 it also listens on other interfaces.
    static func onLoopback() -> UDPSocket? {
        try? UDPSocket(binding: Endpoint(address: .unspecified, port: 0)) {
            Socket.set($0, SOL_SOCKET, SO_BINDTODEVICE, bytes: Array("lo".utf8))
        }
    }

    /// A second socket at this one's port. It gets the datagrams that have a bit of `mask` set in the byte at `offset`
    /// (SO_ATTACH_REUSEPORT_CBPF, socket(7)). Another feltd still finds the port taken: it binds without SO_REUSEPORT.
    func branch(at offset: Int, mask: UInt8) -> UDPSocket? {
        Socket.set(descriptor, SOL_SOCKET, SO_REUSEPORT, 1)
        let branch = try? UDPSocket(binding: localEndpoint) {
            Socket.set($0, SOL_SOCKET, SO_REUSEPORT, 1)
            Socket.set($0, IPPROTO_IP, IP_MULTICAST_ALL, 0)
            Socket.set($0, IPPROTO_IPV6, IPV6_MULTICAST_ALL, 0)
        }
        // Each is a sock_filter (linux/filter.h): load a byte, jump if a bit is set, return the index of a socket.
        let instructions: [(code: UInt16, ifTrue: UInt8, ifFalse: UInt8, value: UInt32)] = [
            (0x30, 0, 0, UInt32(offset)), (0x45, 0, 1, UInt32(mask)), (0x06, 0, 0, 1), (0x06, 0, 0, 0),
        ]
        let isAttached = instructions.withUnsafeBytes { filter in
            let program = (UInt16(instructions.count), filter.baseAddress)
            return Socket.set(descriptor, SOL_SOCKET, SO_ATTACH_REUSEPORT_CBPF, structure: program)
        }
        return isAttached ? branch : nil
    }
}

/// Why the gossip port cannot be opened.
package struct SocketError: Error, Hashable, Sendable, CustomStringConvertible {
    package let endpoint: Endpoint
    package let code: Int32

    package var isPortTaken: Bool { code == EADDRINUSE }

    package var description: String {
        let what = "cannot listen for gossip on \(endpoint)"
        switch code {
        case EADDRINUSE:
            return "\(what): address in use; stop the other program (another feltd?) or name another with --bind"
        case EADDRNOTAVAIL:
            return "\(what): no interface has this address; name one that this machine has with --bind"
        case EACCES: return "\(what): permission denied; use a port above 1023"
        default: return "\(what): \(errorText(code))"
        }
    }
}

/// Resolves host names on a separate thread, because a resolver may take long.
package enum Resolver {
    /// The addresses of `host`, at most 16. Empty if the name is unknown, or cannot be resolved now.
    package static func resolve(_ host: HostPort, defaultPort: UInt16) async -> [Endpoint] {
        let port = host.port ?? defaultPort
        if let address = try? AnyIPAddress(parsing: host.host) { return [Endpoint(address: address, port: port)] }
        return await withCheckedContinuation { continuation in
            let isStarted = Threads.startIfPossible { continuation.resume(returning: lookUp(host.host, port)) }
            if !isStarted { continuation.resume(returning: []) }
        }
    }

    private static func lookUp(_ name: String, _ port: UInt16) -> [Endpoint] {
        var hints = addrinfo()
        hints.ai_family = AF_UNSPEC
        hints.ai_socktype = Int32(SOCK_DGRAM.rawValue)
        var first: UnsafeMutablePointer<addrinfo>?
        guard getaddrinfo(name, nil, &hints, &first) == 0, let first else { return [] }
        defer { freeaddrinfo(first) }
        var found: [Endpoint] = []
        for entry in sequence(first: first, next: { $0.pointee.ai_next }) {
            let bytes = UnsafeRawBufferPointer(start: entry.pointee.ai_addr, count: Int(entry.pointee.ai_addrlen))
            guard let address = SocketAddress(bytes: bytes).endpoint?.address else { continue }
            let endpoint = Endpoint(address: address, port: port)
            if !found.contains(endpoint), found.count < 16 { found.append(endpoint) }
        }
        return found
    }
}
