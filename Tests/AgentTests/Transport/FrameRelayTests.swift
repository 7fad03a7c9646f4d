import Addressing
import ControlAPI
import Gossip
import LeaseLedger
import Logging
import Paths
import Testing

@testable import Agent
@testable import Routing

@Suite struct FrameRelayTests {
    private let nodes = (1...3).map { NodeID(bits: UInt128($0) << 64) }
    private let endpoints = (1...3).map { Endpoint(address: .v4(IPv4Address(bits: 0xC633_6400 + $0)), port: 8473) }

    @Test func `frames get a socket of their own, and the port stays taken`() throws {
        let localhost = AnyIPAddress.v4(IPv4Address(bits: 0x7F00_0001))
        let main = try UDPSocket(binding: Endpoint(address: localhost, port: 0))
        let branch = try #require(main.branch(at: 3, mask: 2))
        let (sender, source) = (try #require(UDPSocket.onLoopback()), IPv4Address(bits: 0x7F40_0007))
        for flags: UInt8 in [2, 0] { sender.send([70, 76, 1, flags], to: main.localEndpoint, from: .v4(source)) }
        for (socket, flags) in [(main, UInt8(0)), (branch, 2)] {
            let received = socket.take(1)
            try #require(received.map(\.bytes) == [[70, 76, 1, flags]])
            #expect(received[0].source.address == .v4(source))
        }
        #expect(throws: SocketError.self) { try UDPSocket(binding: main.localEndpoint) }
    }

    @Test(arguments: [true, false]) func `frames and probes share gossip's port in either order`(framesFirst: Bool)
        throws
    {
        let main = try UDPSocket(binding: Endpoint(address: .unspecified, port: 0))
        let overlay = Endpoint(address: .v4(IPv4Address(bits: 0x7F00_0002)), port: main.localEndpoint.port)
        var frames = framesFirst ? main.branch(at: 3, mask: 2) : nil
        let probes = ProbeSocket(binding: overlay, beside: main)
        if !framesFirst { frames = main.branch(at: 3, mask: 2) }
        #expect(frames != nil && probes != nil)
    }

    @Test(arguments: [true, false]) func `only gossip has a version, and a frame has none`(isFrame: Bool) throws {
        let socket = try #require(UDPSocket.onLoopback())
        let loop = try #require(EventLoop(socket: socket))
        let sealer = DatagramSealer(ring: nil)
        let transport = Transport(socket: socket, loop: loop, sealer: sealer, log: Logger(label: "test"))
        let sealed = sealer.seal([UInt8](repeating: 74, count: 64), isFrame: isFrame)
        #expect(transport.open(ReceivedDatagram(bytes: sealed, source: endpoints[0])) != nil)
        let versions = transport.incompatiblePeers.recent(at: .zero)?.map(\.gossipVersion)
        #expect(versions == (isFrame ? nil : [74]))
    }

    @Test func `a path to the published endpoint is written only if gossip wants it stored`() {
        var memory = PathMemory(stored: StoredPaths())
        for paths in [StoredPaths(), StoredPaths(endpoints: [nodes[0]: endpoints[0]])] {
            _ = memory.note(.direct(endpoints[0]), to: nodes[0], published: endpoints[0], at: .zero)
            let written = memory.takeUnsaved(paths, at: .zero + .seconds(1))
            #expect(written == (paths.endpoints.isEmpty ? nil : paths))
        }
    }

    @Test func `a router that keeps changing its ports causes few writes`() {
        var (memory, writes) = (PathMemory(stored: StoredPaths()), 0)
        for step in 1...4_320 {
            let (now, seen) = (
                Instant.zero + .seconds(20 * step), Endpoint(address: endpoints[1].address, port: UInt16(step))
            )
            _ = memory.note(.direct(seen), to: nodes[0], published: endpoints[0], at: now)
            if let due = memory.nextDeadline, due <= now,
                memory.takeUnsaved(StoredPaths(endpoints: [nodes[0]: seen]), at: now) != nil
            {
                writes += 1
            }
        }
        #expect((90...110).contains(writes), "in a day")
    }
}
