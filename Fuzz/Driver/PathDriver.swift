internal import Addressing
internal import DataPath
internal import LeaseLedger
internal import Routing

/// The packets that bypass gossip. Node 0 receives them, and nodes 1 to 4 are its peers.
enum PathDriver {
    private static let peers: ClosedRange<UInt8> = 1...4

    private static func node(_ number: UInt8) -> NodeID { NodeID(bits: UInt128(number) << 64) }

    private static func endpoint(_ number: UInt8) -> Endpoint {
        Endpoint(address: .v4(IPv4Address(bits: 0xC633_6400 + UInt32(number))), port: 8473)
    }

    static func probe(_ bytes: [UInt8]) {
        guard var probe = Probe(bytes), let subnet = try? IPv4Block(parsing: "10.244.1.0/24") else { return }
        precondition(Probe(probe.bytes) == probe)
        precondition(probe.answer(by: node(0)).bytes.count <= bytes.count)

        // The sender can read the tunnel, so it knows each question's number.
        var (prober, now) = (Prober(nodeID: node(0), seed: 1), Instant(nanoseconds: 1 << 40))
        let target = Prober.Target(subnet: subnet, endpoint: endpoint(1), mtu: 1_450)
        _ = prober.handle(.targets([node(1): target], routed: [subnet]), at: now)
        for _ in 0..<64 {
            now = max(now, prober.nextDeadline ?? now)
            let effects = prober.handle(.received(probe), at: now) + prober.handle(.tick, at: now)
            for case .send(let question, let destination) in effects {
                precondition(question.size <= target.mtu && destination == target.endpoint)
                probe.number = question.number
            }
            precondition(prober.routeMTUs.values.allSatisfy { (576...1_450).contains($0) })
        }
    }

    static func report(_ bytes: [UInt8]) {
        let nodes = NodesByPrefix(peers.map(node))
        guard let report = try? StatusReport(encoded: bytes, nodes: nodes) else { return }
        precondition(report.encoded.count <= 1_089)
        precondition((try? StatusReport(encoded: report.encoded, nodes: nodes)) != nil)
    }

    /// Routes 1 (two bits for each peer) · source 1 (the highest bit: --no-relay) · the frame.
    static func frame(_ bytes: [UInt8]) {
        guard bytes.count >= 2 else { return }
        let (source, relays, frame) = (endpoint(bytes[1] & 7), bytes[1] < 0x80, Array(bytes.dropFirst(2)))
        var router = FrameRouter(nodeID: node(0), relays: relays)
        var direct: [Endpoint] = []
        for peer in peers {
            let kind = Int(bytes[0] >> (2 * (peer - 1)) & 3)
            let routes: [FrameRouter.Route] = [
                .direct(endpoint(peer), isShared: true), .direct(endpoint(peer), isShared: false),
                .relayed(by: node(1)), .unknown,
            ]
            router.setRoute(routes[kind], to: node(peer))
            if kind < 2 { direct.append(endpoint(peer)) }
        }
        switch router.route(frame: frame.span.bytes, from: source, at: .zero) {
        case .drop: break
        case .forward(let hop): precondition(relays && hop != source && direct.contains(hop) && direct.contains(source))
        case .deliver(let address):
            precondition(frame.count > FrameHeader.length && address == router.loopbackAddress(of: node(frame[7])))
            // No frame draws the answer to an endpoint without a proof.
            switch router.route(
                packet: frame.span.bytes.extracting(droppingFirst: FrameHeader.length), sentTo: address, at: .zero)
            {
            case .sendFrame(_, let hop), .sendPacket(let hop): precondition(direct.contains(hop))
            case let action: precondition(action == .drop)
            }
        case .sendFrame, .sendPacket: preconditionFailure("a frame was answered")
        }
    }
}
