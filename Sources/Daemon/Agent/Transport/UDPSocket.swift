package import Addressing
internal import Glibc
internal import POSIX
internal import Synchronization

/// A socket for gossip or for frames. At :: it serves both families. Sending never blocks. One thread receives, any
/// thread may send.
package final class UDPSocket: Sendable {
    package enum Use {
        /// The event loop polls the socket, and learns of closed ports.
        case gossip
        /// A thread of its own waits in `receiveBatches`.
        case frames
    }

    package let descriptor: Int32
    package let localEndpoint: Endpoint
    private let counts = Mutex(Counts())
    private let isStopped = Atomic(false)
    private let use: Use

    private struct Counts {
        var sendFailures: UInt64 = 0
        var sendsWithoutRoom: UInt64 = 0
        var truncated: UInt64 = 0
        var unreachable: UInt64 = 0
    }

    private static let receiveBuffer: Int32 = 1 << 20
    static let maxDatagramBytes = 1_500
    /// The most errors that are read, or skipped, at once.
    private static let maxErrors = 64

    /// - Parameter prepare: sets options before the socket is bound.
    package init(binding endpoint: Endpoint, for use: Use = .gossip, prepare: (Int32) -> Void = { _ in })
        throws(SocketError)
    {
        let family: Int32 = if case .v4 = endpoint.address { AF_INET } else { AF_INET6 }
        let descriptor = Socket.open(family, SOCK_DGRAM, isBlocking: use == .frames)
        guard descriptor >= 0 else { throw SocketError(endpoint: endpoint, code: errno) }
        func fail(_ code: Int32) -> SocketError {
            close(descriptor)
            return SocketError(endpoint: endpoint, code: code)
        }
        // Gossip gets no priority. Its round trips set the probes' timeouts, so it must wait in the same queues.
        // Make room for a burst of answers.
        Socket.setReceiveBuffer(descriptor, bytes: Self.receiveBuffer)
        // Allow fragments and do not set DF: gossip must get through even if a tunnel reduces the path's MTU.
        Socket.set(descriptor, IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DONT)
        if family == AF_INET6 { Socket.set(descriptor, IPPROTO_IPV6, IPV6_V6ONLY, 0) }
        if use == .gossip {
            // ICMP errors go to the error queue, with the destination that they concern (ip(7)).
            for option in [IP_RECVERR, IP_PKTINFO] { Socket.set(descriptor, IPPROTO_IP, option, 1) }
            for option in [IPV6_RECVERR, IPV6_RECVPKTINFO] { Socket.set(descriptor, IPPROTO_IPV6, option, 1) }
        }
        prepare(descriptor)
        guard SocketAddress(endpoint).withPointer({ bind(descriptor, $0, $1) }) == 0 else { throw fail(errno) }
        var bound = SocketAddress()
        let named = withUnsafeMutablePointer(to: &bound.storage) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { getsockname(descriptor, $0, &bound.length) }
        }
        guard named == 0, let local = bound.endpoint else { throw fail(errno) }
        self.descriptor = descriptor
        self.use = use
        localEndpoint = local
    }

    deinit { close(descriptor) }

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
        bytes.withUnsafeBytes { send(Segments($0), to: endpoint, from: source) }
    }

    /// Sends datagrams in one call. The kernel refuses that for many reasons, such as a datagram above the MTU or a
    /// card without checksum offload. Then each datagram gets a call of its own.
    /// - Returns: the errno if the kernel has refused them all, and otherwise 0.
    @discardableResult func send(_ segments: Segments, to endpoint: Endpoint, from source: AnyIPAddress? = nil) -> Int32
    {
        if segments.count > 1, sendMessage(segments, to: endpoint, from: source) == 0 { return 0 }
        var code = sendDatagram(segments[0], to: endpoint, from: source)
        for index in 1..<segments.count where sendDatagram(segments[index], to: endpoint, from: source) == 0 {
            code = 0
        }
        return code
    }

    private func sendDatagram(_ bytes: UnsafeRawBufferPointer, to endpoint: Endpoint, from source: AnyIPAddress?)
        -> Int32
    {
        var code: Int32 = 0
        // Reading one refused datagram from the error queue makes the next one's error pending, so this may take many
        // attempts. A socket for frames has no such queue.
        for _ in 0..<(use == .gossip ? Self.maxErrors : 1) {
            code = sendMessage(Segments(bytes), to: endpoint, from: source)
            switch code {
            case 0: return 0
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

    /// Calls sendmsg(2) once.
    /// - Returns: 0, or the errno.
    private func sendMessage(_ segments: Segments, to endpoint: Endpoint, from source: AnyIPAddress?) -> Int32 {
        withUnsafeTemporaryAllocation(byteCount: ControlMessages.capacity, alignment: 8) { buffer in
            var control = ControlMessages(in: buffer)
            if let source { control.setSource(source) }
            if segments.count > 1 { control.setSegmentLength(segments.length) }
            var part = iovec(iov_base: .init(mutating: segments.bytes.baseAddress), iov_len: segments.bytes.count)
            var message = msghdr()
            message.msg_control = buffer.baseAddress
            message.msg_controllen = control.length
            message.msg_iovlen = 1
            return SocketAddress(endpoint).withPointer { name, length in
                message.msg_name = .init(mutating: name)
                message.msg_namelen = length
                return withUnsafeMutablePointer(to: &part) { part in
                    message.msg_iov = part
                    return sendmsg(descriptor, &message, Int32(MSG_NOSIGNAL | MSG_DONTWAIT)) < 0 ? errno : 0
                }
            }
        }
    }

    /// Ends receiving for good. shutdown(2) fails on a socket that is not connected, but still wakes its reader.
    package func stop() {
        isStopped.store(true, ordering: .releasing)
        shutdown(descriptor, Int32(SHUT_RD))
    }

    /// Receives the datagrams of a socket for frames, on the calling thread, until `stop`.
    func receiveBatches(_ handle: (Inbox) -> Void) {
        let inbox = Inbox(maxBytes: Int(UInt16.max))
        while !isStopped.load(ordering: .acquiring) {
            if inbox.fill(from: descriptor) { handle(inbox) }
        }
    }

    /// Receives gossip on the calling thread until `stop`. Sleeps while no datagram is waiting.
    /// - Parameters:
    ///   - wakeup: an eventfd that also ends the sleep, or -1.
    ///   - beforeSleep: called before each sleep. Returns the longest time to sleep in milliseconds, -1 for no limit.
    ///   - other: called before each sleep, too. Returns another descriptor to wait for, and what reads it.
    package func receive(
        wakeup: Int32 = -1, beforeSleep: () -> Int32 = { -1 },
        other: () -> (descriptor: Int32, read: @Sendable () -> Void)? = { nil },
        datagrams: ([ReceivedDatagram]) -> Void,
        unreachable: (Endpoint, _ isFromTarget: Bool) -> Void
    ) {
        let inbox = Inbox(maxBytes: Self.maxDatagramBytes)
        var waited = [
            pollfd(fd: descriptor, events: Int16(POLLIN), revents: 0),
            // poll(2) ignores a negative descriptor.
            pollfd(fd: wakeup, events: Int16(POLLIN), revents: 0),
            pollfd(fd: -1, events: Int16(POLLIN), revents: 0),
        ]
        while !isStopped.load(ordering: .acquiring) {
            // If a signal interrupts poll(2), the results of the previous call remain.
            for index in waited.indices { waited[index].revents = 0 }
            let timeout = beforeSleep()
            let other = other()
            waited[2].fd = other?.descriptor ?? -1
            let ready = poll(&waited, nfds_t(waited.count), timeout)
            guard ready > 0 else {
                // poll(2) fails while memory is short, or the limit of open files is below its number of descriptors.
                if ready < 0, errno != EINTR { usleep(100_000) }
                continue
            }
            if waited[1].revents != 0 {
                var count: UInt64 = 0
                _ = read(wakeup, &count, MemoryLayout.size(ofValue: count))
            }
            if waited[2].revents != 0 { other?.read() }
            guard waited[0].revents != 0 else { continue }
            if waited[0].revents & Int16(POLLERR) != 0 { drainErrors(unreachable) }
            inbox.fill(from: descriptor)
            counts.withLock { [truncated = inbox.truncated] in $0.truncated += UInt64(truncated) }
            var taken: [ReceivedDatagram] = []
            inbox.forEach { taken.append($0.copy) }
            if !taken.isEmpty { datagrams(taken) }
        }
    }

    /// Reads the error queue. For each refused datagram, the kernel returns the destination as the sender's address.
    private func drainErrors(_ unreachable: (Endpoint, _ isFromTarget: Bool) -> Void) {
        for _ in 0..<Self.maxErrors {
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
            // The socket address of the error's sender follows the 16 bytes of sock_extended_err.
            let sender = error?.dropFirst(16).withUnsafeBytes { SocketAddress(bytes: $0).endpoint?.address }
            unreachable(endpoint, sender == endpoint.address)
        }
    }
}

/// The sockets of the `FrameRelay`.
extension UDPSocket {
    /// A socket at a free port of all addresses in 127.0.0.0/8. Before Linux 5.7 it also listens on other interfaces.
    static func onLoopback() -> UDPSocket? {
        try? UDPSocket(binding: Endpoint(address: .unspecified, port: 0), for: .frames) {
            Socket.set($0, IPPROTO_IP, IP_PKTINFO, 1)
            Socket.set($0, SOL_SOCKET, SO_BINDTODEVICE, bytes: Array("lo".utf8))
        }
    }

    /// A second socket at this one's port. It gets the datagrams that have a bit of `mask` set in the byte at `offset`
    /// (SO_ATTACH_REUSEPORT_CBPF, socket(7)). Another feltd still finds the port taken: it binds without SO_REUSEPORT.
    func branch(at offset: Int, mask: UInt8) -> UDPSocket? {
        Socket.set(descriptor, SOL_SOCKET, SO_REUSEPORT, 1)
        let branch = try? UDPSocket(binding: localEndpoint, for: .frames) {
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
