import Addressing
import Glibc
import Logging
import NetworkTestSupport
import Synchronization
import TestNeeds
import Testing

@testable import Agent

@Suite(.serialized) struct UDPSocketTests {
    @Test func `datagrams that the kernel refuses to send are counted, with the reason`() throws {
        let socket = try UDPSocket(binding: try Self.loopback())
        let other = try UDPSocket(binding: try Self.loopback())
        #expect(socket.send([1], to: other.localEndpoint) == 0)
        // Broadcasts need SO_BROADCAST (socket(7)), which this socket does not set.
        #expect(socket.send([1], to: try Self.loopback("255.255.255.255", port: 9)) == EACCES)
        #expect(socket.counters["sendFailures"] == 1)
    }

    @Test(
        .needs(.namespaces, .programs("nft")),
        arguments: [("::1", "icmpv6 type admin-prohibited"), ("127.0.0.1", "icmp type prot-unreachable")])
    func `one peer's ICMP error costs another peer no datagram`(address: String, error: String) throws {
        try inPrivateNamespace {
            let chain = "chain c { type filter hook input priority 0; udp dport 9 reject with \(error); }"
            try shell("ip link set lo up && nft 'table inet wall { \(chain); }'")
            let socket = try UDPSocket(binding: try Self.loopback(address))
            let other = try UDPSocket(binding: try Self.loopback(address))
            #expect(socket.send([1], to: try Self.loopback(address, port: 9)) == 0)
            var waited = pollfd(fd: socket.descriptor, events: 0, revents: 0)
            try #require(poll(&waited, 1, 10_000) == 1, "the error has arrived")
            #expect(socket.send([2], to: other.localEndpoint) == 0)
            waited = pollfd(fd: other.descriptor, events: Int16(POLLIN), revents: 0)
            #expect(poll(&waited, 1, 10_000) == 1)
        }
    }

    private static func loopback(_ text: String = "127.0.0.1", port: UInt16 = 0) throws -> Endpoint {
        Endpoint(address: try AnyIPAddress(parsing: text), port: port)
    }

    /// The datagrams that one socket receives, and when its thread ends.
    private struct Receiver {
        enum Event: Equatable, Sendable {
            case datagram(ReceivedDatagram)
            case unreachable(Endpoint)
        }

        let socket: UDPSocket
        let events: AsyncStream<Event>

        init(_ socket: UDPSocket) {
            self.socket = socket
            let (events, continuation) = AsyncStream.makeStream(of: Event.self)
            self.events = events
            Threads.start {
                socket.receive(
                    datagrams: {
                        for datagram in $0 {
                            continuation.yield(
                                .datagram(ReceivedDatagram(bytes: datagram.bytes, source: datagram.source)))
                        }
                    },
                    unreachable: { if $1 { continuation.yield(.unreachable($0)) } })
                continuation.finish()
            }
        }

        func first(_ count: Int) async -> [Event] {
            var taken: [Event] = []
            for await event in events {
                taken.append(event)
                if taken.count == count { break }
            }
            return taken
        }
    }

    @Test(arguments: [("127.0.0.2", "127.0.0.2"), ("0.0.0.0", "127.0.0.1"), ("::", "127.0.0.1")])
    func `a ping from a spare port leaves from the address that gossip is bound to`(
        bound: String, expected: String
    ) async throws {
        let socket = try UDPSocket(binding: Self.loopback(bound))
        let loop = try #require(EventLoop(socket: socket))
        let transport = Transport(
            socket: socket, loop: loop, sealer: DatagramSealer(ring: nil), log: Logger(label: "test"))
        let peer = Receiver(try UDPSocket(binding: Self.loopback()))
        defer { peer.socket.stop() }
        transport.send([1], to: peer.socket.localEndpoint, fromPort: nil) { _, _ in }
        var sources: [String] = []
        for case .datagram(let datagram) in await peer.first(1) { sources.append("\(datagram.source.address)") }
        #expect(sources == [expected])
    }

    @Test(arguments: ["127.0.0.1", "::1"]) func `datagrams are received with their sender, in both directions`(
        address: String
    )
        async throws
    {
        let first = try UDPSocket(binding: Self.loopback(address))
        let second = try UDPSocket(binding: Self.loopback(address))
        let (atFirst, atSecond) = (Receiver(first), Receiver(second))
        let payloads = [[1], [UInt8](repeating: 7, count: UDPSocket.maxDatagramBytes)] as [[UInt8]]
        // An empty datagram only tests whether the port is open, and is not delivered.
        for payload in [[]] + payloads { first.send(payload, to: second.localEndpoint) }
        let expected = payloads.map { ReceivedDatagram(bytes: $0, source: first.localEndpoint) }
        #expect(await atSecond.first(2) == expected.map { .datagram($0) })
        second.send([9], to: first.localEndpoint)
        #expect(await atFirst.first(1) == [.datagram(ReceivedDatagram(bytes: [9], source: second.localEndpoint))])
        first.stop()
        second.stop()
        for await _ in atFirst.events {}
        for await _ in atSecond.events {}
    }

    @Test func `fragmentation is allowed, and the kernel buffers a burst`() throws {
        let socket = try UDPSocket(binding: Self.loopback())
        func option(_ level: Int32, _ name: Int32) -> Int32 {
            var value: Int32 = -1
            var length = socklen_t(MemoryLayout<Int32>.size)
            return getsockopt(socket.descriptor, level, name, &value, &length) == 0 ? value : -1
        }
        #expect(option(Int32(IPPROTO_IP), IP_MTU_DISCOVER) == IP_PMTUDISC_DONT)
        #expect(option(SOL_SOCKET, SO_RCVBUF) >= 200_000)
    }

    @Test func `a datagram that is too long is dropped and counted`() async throws {
        let (sender, socket) = (try UDPSocket(binding: Self.loopback()), try UDPSocket(binding: Self.loopback()))
        let receiver = Receiver(socket)
        for length in [UDPSocket.maxDatagramBytes + 1, 9_000, 60_000, 3] {
            sender.send([UInt8](repeating: 1, count: length), to: socket.localEndpoint)
        }
        #expect(
            await receiver.first(1) == [.datagram(ReceivedDatagram(bytes: [1, 1, 1], source: sender.localEndpoint))])
        #expect(socket.counters["datagramsTruncated"] == 3)
        socket.stop()
    }

    @Test func `a closed port is reported with the endpoint, and sending to others continues`() async throws {
        let socket = try UDPSocket(binding: Self.loopback())
        let other = try UDPSocket(binding: Self.loopback())
        // Nobody listens on this port, and no concurrent test can get it.
        let closed = Endpoint(address: socket.localEndpoint.address, port: 1)
        let (receiver, atOther) = (Receiver(socket), Receiver(other))
        socket.send([1], to: closed)
        #expect(await receiver.first(1) == [.unreachable(closed)])
        for number in 0..<20 as Range<UInt8> {
            socket.send([number], to: closed)
            socket.send([number], to: other.localEndpoint)
        }
        let arrived = await atOther.first(20)
        #expect(arrived == (0..<20).map { .datagram(ReceivedDatagram(bytes: [$0], source: socket.localEndpoint)) })
        #expect(socket.counters["sendFailures"] == 0)
        socket.stop()
        other.stop()
    }

    @Test func `the error for an address in use says what to do`() throws {
        let first = try UDPSocket(binding: Self.loopback())
        let error = #expect(throws: SocketError.self) { try UDPSocket(binding: first.localEndpoint) }
        #expect(error?.code == EADDRINUSE)
        #expect(error?.description.contains("address in use") == true && error?.description.contains("--bind") == true)
        #expect(error?.description.contains("\(first.localEndpoint)") == true)
    }

    @Test func `the error for an address that no interface has says so`() throws {
        // TEST-NET-1 (RFC 5737), which nobody uses.
        let error = #expect(throws: SocketError.self) { try UDPSocket(binding: Self.loopback("192.0.2.1")) }
        #expect(error?.code == EADDRNOTAVAIL && error?.description.contains("192.0.2.1") == true)
    }

    @Test func `datagrams that cannot be sent are counted and do not stop the others`() throws {
        let socket = try UDPSocket(binding: Self.loopback())
        socket.send([1], to: try Self.loopback("::1", port: 9))
        socket.send([UInt8](repeating: 0, count: 70_000), to: socket.localEndpoint)
        #expect(socket.counters["sendFailures"] == 2)
    }

    @Test func `receiving ends at once when it is stopped, even if it has not begun yet`() async throws {
        let socket = try UDPSocket(binding: Self.loopback())
        socket.stop()
        for await _ in Receiver(socket).events {}
    }

    @Test func `a thread that waits for frames ends when it is stopped`() async throws {
        let socket = try #require(UDPSocket.onLoopback())
        let (batches, continuation) = AsyncStream.makeStream(of: Void.self)
        Threads.start {
            socket.receiveBatches { _ in continuation.yield() }
            continuation.finish()
        }
        socket.send([1], to: try Self.loopback(port: socket.localEndpoint.port))
        for await _ in batches { socket.stop() }
    }

    @Test func `receiving can be stopped during an endless stream of dropped datagrams`() async throws {
        let (sender, socket) = (try UDPSocket(binding: Self.loopback()), try UDPSocket(binding: Self.loopback()))
        let isOver = Mutex(false)
        Threads.start {
            let long = [UInt8](repeating: 1, count: 2_000)
            while !isOver.withLock({ $0 }) { sender.send(long, to: socket.localEndpoint) }
        }
        let receiver = Receiver(socket)
        while socket.counters["datagramsTruncated"] == 0 { await Task.yield() }
        socket.stop()
        for await _ in receiver.events {}
        isOver.withLock { $0 = true }
    }

    @Test func `no descriptor leaks`() throws {
        // The port would say nothing: a child of a concurrent test holds every descriptor until it calls exec. The
        // descriptor's number can be used again at once, but the socket's inode cannot.
        func inode(of descriptor: Int32) -> ino_t? {
            var status = stat()
            return fstat(descriptor, &status) == 0 ? status.st_ino : nil
        }
        var socket: UDPSocket? = try UDPSocket(binding: Self.loopback())
        let descriptor = try #require(socket?.descriptor)
        let opened = try #require(inode(of: descriptor))
        socket = nil
        #expect(inode(of: descriptor) != opened)
    }
}
