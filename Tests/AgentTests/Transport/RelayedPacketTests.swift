import Addressing
import Glibc
import Keys
import LeaseLedger
import Logging
import NetworkTestSupport
import Node
import TestNeeds
import Testing

@testable import Agent
@testable import Routing

/// Real datagrams through three `FrameRelay`s. A socket stands in for each WireGuard device.
@Suite(.needs(.namespaces)) struct RelayedPacketTests {
    private final class Machine {
        let nodeID: NodeID
        let transport: Transport
        let relay: FrameRelay
        let device: UDPSocket
        let (gossip, arrived) = AsyncStream.makeStream(of: [UInt8].self)

        var endpoint: Endpoint { transport.socket.localEndpoint }

        init(_ number: UInt128, at address: String, key: ClusterKey) throws {
            nodeID = NodeID(bits: number << 120)
            let socket = try UDPSocket(binding: Endpoint(address: AnyIPAddress(parsing: address), port: 0))
            let loop = try #require(EventLoop(socket: socket))
            let sealer = DatagramSealer(ring: KeyRing([key]))
            transport = Transport(socket: socket, loop: loop, sealer: sealer, log: Logger(label: "test"))
            relay = FrameRelay(transport: transport, nodeID: nodeID, relays: true)
            device = try UDPSocket(binding: Endpoint(address: AnyIPAddress(parsing: "127.0.0.1"), port: 0))
            transport.start(
                datagrams: { [arrived] in for datagram in $0 { arrived.yield(datagram.bytes) } },
                frames: { [relay] in relay.receive($0) }, unreachable: { _, _ in }, tick: {})
            loop.start()
        }

        deinit {
            transport.stop()
            relay.stop()
            transport.socket.stop()
        }

        func route(_ route: FrameRouter.Route, to peer: Machine) {
            relay.setRoute(route, to: peer.nodeID, metering: .init(), devicePort: device.localEndpoint.port)
        }

        /// The endpoint that WireGuard has for a relayed peer.
        func endpoint(for peer: Machine) throws -> Endpoint {
            var router = FrameRouter(nodeID: nodeID, relays: true)
            router.setRoute(.unknown, to: peer.nodeID)
            let address = try #require(router.loopbackAddress(of: peer.nodeID))
            return Endpoint(address: .v4(address), port: try #require(relay.openLoopback()))
        }

        /// Sends packets that all have the first one's length, or less for the last, so that they arrive together.
        func burst(_ packets: [[UInt8]], to peer: Machine) throws {
            let target = try endpoint(for: peer)
            Array(packets.joined()).withUnsafeBytes {
                _ = device.send(Segments(bytes: $0, length: packets[0].count), to: target)
            }
        }
    }

    /// Returns a sender, a relay and a receiver, whose frames' sockets are open.
    private func machines(at address: String) throws -> (Machine, Machine, Machine) {
        let key = ClusterKey()
        let all = try (1...3).map { try Machine($0, at: address, key: key) }
        let (sender, relay, receiver) = (all[0], all[1], all[2])
        for (end, other) in [(sender, receiver), (receiver, sender)] {
            end.route(.direct(relay.endpoint, isShared: true), to: relay)
            end.route(.relayed(by: relay.nodeID), to: other)
            relay.route(.direct(end.endpoint, isShared: true), to: end)
        }
        // A single packet waits for no other.
        try sender.burst([[4]], to: receiver)
        try #require(receiver.device.take(1).map(\.bytes) == [[4]])
        return (sender, relay, receiver)
    }

    /// With the smaller MTU, the kernel refuses each batch of full packets.
    @Test(arguments: ["127.0.0.1", "::1"], [1_500, 1_280])
    func `bursts arrive whole and in order, in both directions`(address: String, mtu: Int) throws {
        try inPrivateNamespace {
            try shell("ip link set lo up mtu \(mtu)")
            let (one, relay, other) = try machines(at: address)
            for (sender, receiver) in [(one, other), (other, one)] {
                for length in [1_400, 600, 32] {
                    let packets = (1...30).map { [UInt8](repeating: $0, count: $0 == 30 ? 20 : length) }
                    try sender.burst(packets, to: receiver)
                    let received = receiver.device.take(packets.count)
                    #expect(received.map(\.bytes) == packets)
                    #expect(try Set(received.map(\.source)) == [receiver.endpoint(for: sender)])
                }
            }
            #expect(relay.relay.counters["packetsRelayed"] == 181)
        }
    }

    @Test func `a stream that a relay cannot route leaves gossip's socket too`() throws {
        try inPrivateNamespace {
            try shell("ip link set lo up")
            let key = ClusterKey()
            let (sender, relay) = (try Machine(1, at: "127.0.0.1", key: key), try Machine(2, at: "127.0.0.1", key: key))
            let frame = sender.transport.sealer.seal([UInt8](repeating: 7, count: 40), isFrame: true)
            relay.relay.receive(ReceivedDatagram(bytes: frame, source: sender.endpoint))
            #expect(relay.relay.counters["framesDropped"] == 1)
            let sockets = try shell("ss -Huan sport = \(relay.endpoint.port)").split(separator: "\n")
            #expect(sockets.count == 2)
        }
    }

    @Test func `forged frames in a batch cost no real one`() throws {
        try inPrivateNamespace {
            try shell("ip link set lo up")
            let (sender, relay, receiver) = try machines(at: "127.0.0.1")
            let header = FrameHeader(sender: 1 << 56, receiver: 3 << 56)
            var frames: [UInt8] = []
            for number: UInt8 in 0..<20 {
                var frame: [UInt8] = []
                header.append(to: &frame)
                var sealed = sender.transport.sealer.seal(frame + [number], isFrame: true)
                if number % 2 == 1 { sealed[30] ^= 1 }
                frames += sealed
            }
            frames.withUnsafeBytes {
                _ = sender.transport.socket.send(Segments(bytes: $0, length: $0.count / 20), to: relay.endpoint)
            }
            try sender.burst([[99]], to: receiver)
            let expected = Set(stride(from: 0, to: 20, by: 2).map { [UInt8($0)] } + [[99]])
            #expect(Set(receiver.device.take(11).map(\.bytes)) == expected)
            #expect(relay.transport.counters["datagramsForged"] == 10)
        }
    }

    @Test func `frames that wait for a slow card leave gossip its buffer`() async throws {
        let (sender, relay, receiver) = try inPrivateNamespace {
            try shell(
                """
                ip link set lo up && ip link add slow up type veth peer name far && ip link set far up
                ip address add 192.0.2.1/24 dev slow && ip neigh add 192.0.2.2 lladdr 02:00:00:00:00:02 dev slow
                tc qdisc add dev slow root tbf rate 80bit burst 1600 limit 10000000
                """)
            let (sender, relay, receiver) = try machines(at: "192.0.2.1")
            let far = Endpoint(address: try AnyIPAddress(parsing: "192.0.2.2"), port: 8473)
            relay.route(.direct(far, isShared: true), to: receiver)
            for _ in 0..<2_000 where relay.relay.counters["sendsWithoutRoom"] == 0 {
                try sender.burst(Array(repeating: [UInt8](repeating: 4, count: 1_400), count: 30), to: receiver)
                usleep(2_000)
            }
            return (sender, relay, receiver)
        }
        try #require(relay.relay.counters["sendsWithoutRoom"] != 0, "the card is full")
        relay.transport.send([2, 2], to: sender.endpoint)
        try #require(relay.transport.counters["sendsWithoutRoom"] == 0)
        #expect(await sender.gossip.first { _ in true } == [2, 2])
        withExtendedLifetime((sender, relay, receiver)) {}
    }
}

extension UDPSocket {
    /// Waits for that many datagrams. Returns fewer if none comes for ten seconds.
    func take(_ count: Int) -> [ReceivedDatagram] {
        let inbox = Inbox(maxBytes: Self.maxDatagramBytes)
        var (taken, waited) = ([ReceivedDatagram](), pollfd(fd: descriptor, events: Int16(POLLIN), revents: 0))
        while taken.count < count, poll(&waited, 1, 10_000) > 0 {
            inbox.fill(from: descriptor)
            inbox.forEach { taken.append($0.copy) }
        }
        return taken
    }
}
