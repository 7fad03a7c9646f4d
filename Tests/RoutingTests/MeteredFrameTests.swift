import Addressing
import LeaseLedger
import Testing

@testable import Routing

/// Node 0 is metered and has the contact 1. Node 3 is metered and has the contact 2. Node 4 is neither.
@Suite struct MeteredFrameTests {
    private let nodes = (1...5).map { NodeID(bits: UInt128($0) << 64) }
    private let endpoints = (1...5).map { Endpoint(address: .v4(IPv4Address(bits: 0xC633_6400 + $0)), port: 8473) }
    private let stranger = Endpoint(address: .v4(IPv4Address(bits: 0xCB00_7101)), port: 8473)
    private let contacts = [0: 1, 3: 2]

    private func router(_ index: Int) -> FrameRouter {
        var router = FrameRouter(nodeID: nodes[index], relays: contacts[index] == nil)
        for other in nodes.indices where other != index {
            let contact = contacts[index] ?? contacts[other]
            var route = FrameRouter.Route.direct(endpoints[other], isShared: false)
            if let contact, contact != index, contact != other { route = .relayed(by: nodes[contact]) }
            let metering = FrameRouter.Metering(contact: contacts[other].map { nodes[$0] }, isIdle: contact != nil)
            router.setRoute(route, to: nodes[other], metering: metering)
        }
        return router
    }

    private func frame(from sender: Int, to receiver: Int) throws -> (bytes: [UInt8], hop: Endpoint) {
        var router = router(sender)
        let address = try #require(router.loopbackAddress(of: nodes[receiver]))
        guard case .sendFrame(let header, let hop) = router.route(packet: [4], sentTo: address, at: .zero) else {
            throw DecodingFailure.truncated
        }
        #expect(router.takeWoken() == [nodes[receiver]])
        _ = router.route(packet: [4], sentTo: address, at: .zero)
        #expect(router.takeWoken() == [])
        return (header.frame(with: [4]), hop)
    }

    @Test(arguments: [[0, 1], [0, 1, 4], [4, 1, 0], [0, 1, 2, 3], [3, 2, 1, 0]])
    func `the first packet passes the contacts, and wakes only the two ends`(hops: [Int]) throws {
        let (bytes, first) = try frame(from: hops[0], to: hops[hops.count - 1])
        #expect(first == endpoints[hops[1]])
        for place in hops.indices.dropFirst() {
            var router = router(hops[place])
            let action = router.route(frame: bytes, from: endpoints[hops[place - 1]], at: .zero)
            let address = try #require(router.loopbackAddress(of: nodes[hops[0]]))
            let isLast = place == hops.count - 1
            #expect(action == (isLast ? .deliver(from: address) : .forward(to: endpoints[hops[place + 1]])))
            #expect(router.takeWoken() == (isLast ? [nodes[hops[0]]] : []))
        }
    }

    @Test(arguments: [([0], 1, true), ([0, 5], 6, true), ([0], 4, false), ([0, 5, 10], 11, false), ([], 1, false)])
    func `of two handshakes that cross, one gives way`(sent: [Int], arrival: Int, isCrossing: Bool) throws {
        let initiation = [1] + [UInt8](repeating: 0, count: 147)
        var (lower, higher) = (router(0), router(4))
        let toHigher = try #require(lower.loopbackAddress(of: nodes[4]))
        let toLower = try #require(higher.loopbackAddress(of: nodes[0]))
        for second in sent { _ = lower.route(packet: initiation, sentTo: toHigher, at: .zero + .seconds(second)) }
        let now = Instant.zero + .seconds(arrival)
        guard case .sendFrame(let header, _) = higher.route(packet: initiation, sentTo: toLower, at: now) else {
            throw DecodingFailure.truncated
        }
        let theirs = header.frame(with: initiation)
        let delivery = FrameRouter.Action.deliver(from: toHigher)
        #expect(lower.route(frame: theirs, from: endpoints[1], at: now) == (isCrossing ? .drop : delivery))
        let ours = try frame(from: 0, to: 4).bytes.dropLast() + initiation
        #expect(higher.route(frame: Array(ours), from: endpoints[1], at: now) == .deliver(from: toLower))
    }

    @Test(arguments: [1, 2, 4]) func `a frame that a stranger repeats is not passed on`(relay: Int) throws {
        var router = router(relay)
        let bytes = try frame(from: 0, to: 3).bytes
        #expect(router.route(frame: bytes, from: stranger, at: .zero) == .drop)
    }
}
