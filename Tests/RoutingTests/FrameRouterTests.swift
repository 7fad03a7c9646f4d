import Addressing
import LeaseLedger
import Testing

@testable import Routing

@Suite struct FrameRouterTests {
    private let nodes = (1...3).map { NodeID(bits: UInt128($0) << 64) }
    private let endpoints = (1...3).map { Endpoint(address: .v4(IPv4Address(bits: 0xC633_6400 + $0)), port: 8473) }
    private let packet: [UInt8] = [4, 0, 0, 0, 7]

    /// Node 1 is the relay between the others.
    private func router(_ index: Int, relays: Bool = true) -> FrameRouter {
        var router = FrameRouter(nodeID: nodes[index], relays: relays)
        for other in nodes.indices where other != index {
            let isDirect = index == 1 || other == 1
            router.setRoute(
                isDirect ? .direct(endpoints[other], isShared: true) : .relayed(by: nodes[1]), to: nodes[other])
        }
        return router
    }

    private func frame() throws -> [UInt8] {
        var sender = router(0)
        let address = try #require(sender.loopbackAddress(of: nodes[2]))
        let action = sender.route(packet: packet, sentTo: address, at: .zero)
        guard case .sendFrame(let header, to: endpoints[1]) = action else { throw DecodingFailure.truncated }
        return header.frame(with: packet)
    }

    @Test func `a packet passes the relay and arrives from its sender's own loopback address`() throws {
        var (relay, receiver, frame) = (router(1), router(2), try frame())
        let address = try #require(receiver.loopbackAddress(of: nodes[0]))
        #expect(address.isLoopback && address != receiver.loopbackAddress(of: nodes[1]))
        #expect(relay.route(frame: frame, from: endpoints[0], at: .zero) == .forward(to: endpoints[2]))
        #expect(receiver.route(frame: frame, from: endpoints[1], at: .zero) == .deliver(from: address))
        receiver.setRoute(.direct(endpoints[0], isShared: true), to: nodes[0])
        #expect(receiver.route(packet: packet, sentTo: address, at: .zero) == .sendPacket(to: endpoints[0]))
    }

    @Test func `nothing is relayed from elsewhere, for a previous member, over a second hop, or against --no-relay`()
        throws
    {
        var (relay, refusing, frame) = (router(1), router(1, relays: false), try frame())
        #expect(refusing.route(frame: frame, from: endpoints[0], at: .zero) == .drop)
        #expect(relay.route(frame: frame, from: endpoints[2], at: .zero) == .drop)
        #expect(
            (0...16).allSatisfy { relay.route(frame: Array(frame.prefix($0)), from: endpoints[0], at: .zero) == .drop })
        for (route, node) in [(nil, nodes[0]), (nil, nodes[2]), (FrameRouter.Route.relayed(by: nodes[0]), nodes[2])] {
            relay = router(1)
            relay.setRoute(route, to: node)
            #expect(relay.route(frame: frame, from: endpoints[0], at: .zero) == .drop)
        }
    }

    @Test func `a frame begins with the first bytes of both IDs`() throws {
        #expect(try frame() == [0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 3] + packet)
    }
}
