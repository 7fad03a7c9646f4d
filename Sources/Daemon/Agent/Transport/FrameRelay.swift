internal import Addressing
internal import LeaseLedger
internal import Node
internal import Routing
internal import Synchronization

/// Carries WireGuard's packets through gossip's port: for two peers that cannot reach each other, and between this
/// machine's device and its relayed peers. The packets stay encrypted.
///
/// It has two sockets with a thread each, however many pairs there are, and opens each when it is first needed. One
/// gets the frames that arrive at gossip's port, so that they cannot crowd out gossip. The other one is the endpoint of
/// all relayed peers for WireGuard.
final class FrameRelay: Sendable {
    private struct State {
        var router: FrameRouter
        /// The UDP port of this machine's WireGuard device. Nil if it has none.
        var devicePort: UInt16?
        var frames: UDPSocket?
        var hasTriedFrames = false
        var loopback: UDPSocket?
        var isStopped = false
        var relayed: (packets: UInt64, bytes: UInt64) = (0, 0)
        var dropped: UInt64 = 0
        var onFirstPacket: @Sendable (NodeID) -> Void = { _ in }
    }

    private static let localhost = AnyIPAddress.v4(IPv4Address(bits: 0x7F00_0001))

    private let transport: Transport
    private let clock = BootClock()
    private let state: Mutex<State>

    init(transport: Transport, nodeID: NodeID, relays: Bool) {
        self.transport = transport
        state = Mutex(State(router: FrameRouter(nodeID: nodeID, relays: relays)))
    }

    func setRoute(_ route: FrameRouter.Route?, to node: NodeID, metering: FrameRouter.Metering, devicePort: UInt16?) {
        state.withLock {
            $0.router.setRoute(route, to: node, metering: metering)
            $0.devicePort = devicePort
        }
    }

    /// The handler is called, on any thread, with each peer whose idle path carries a packet.
    func onFirstPacket(_ handler: @escaping @Sendable (NodeID) -> Void) {
        state.withLock { $0.onFirstPacket = handler }
    }

    /// - Returns: the port to which WireGuard sends the packets that travel in frames. Nil if no socket can be opened.
    func openLoopback() -> UInt16? { loopback()?.localEndpoint.port }

    /// Handles a sealed frame that has arrived at gossip's port.
    func receive(_ datagram: ReceivedDatagram) {
        guard DatagramSealer.isFrame(datagram.bytes), let frame = transport.open(datagram) else { return }
        let action = state.withLock { state in
            if !state.hasTriedFrames, !state.isStopped {
                state.hasTriedFrames = true
                let socket = transport.socket.branch(at: DatagramSealer.flagsOffset, mask: DatagramSealer.frameFlag)
                state.frames = serve(socket) { [self] in receive($0) }
            }
            return state.router.route(frame: frame.bytes, from: datagram.source, at: clock.now)
        }
        carryOut(action, for: datagram)
    }

    /// The counters, by their names in `leasectl status`.
    var counters: [String: UInt64] {
        state.withLock {
            ["packetsRelayed": $0.relayed.packets, "bytesRelayed": $0.relayed.bytes, "framesDropped": $0.dropped]
        }
    }

    func stop() {
        state.withLock { state in
            for socket in [state.frames.take(), state.loopback.take()] { socket?.stop() }
            state.isStopped = true
        }
    }

    private func send(_ packet: ReceivedDatagram) {
        let action = state.withLock { state -> FrameRouter.Action in
            // No other local program can send from the device's port, or from gossip's, which stands in for it.
            let isFromDevice = [state.devicePort, transport.socket.localEndpoint.port].contains(packet.source.port)
            guard isFromDevice, packet.source.address.v4?.isLoopback == true, let address = packet.destination?.v4
            else {
                return .drop
            }
            return state.router.route(packet: packet.bytes, sentTo: address, at: clock.now)
        }
        carryOut(action, for: packet)
    }

    private func carryOut(_ action: FrameRouter.Action, for datagram: ReceivedDatagram) {
        state.withLock { $0.router.takeWoken().forEach($0.onFirstPacket) }
        switch action {
        case .sendFrame(let frame, let endpoint): transport.sendFrame(frame, to: endpoint)
        case .sendPacket(let packet, let endpoint): transport.sendAsIs(packet, to: endpoint)
        case .forward(let endpoint):
            transport.sendAsIs(datagram.bytes, to: endpoint)
            state.withLock { $0.relayed = ($0.relayed.packets + 1, $0.relayed.bytes + UInt64(datagram.bytes.count)) }
        case .deliver(let packet, let address):
            guard let port = state.withLock({ $0.devicePort }) else { return }
            loopback()?.send(packet, to: Endpoint(address: Self.localhost, port: port), from: .v4(address))
        case .drop: state.withLock { $0.dropped += 1 }
        }
    }

    private func loopback() -> UDPSocket? {
        state.withLock { state in
            if state.loopback == nil, !state.isStopped { state.loopback = serve(.onLoopback()) { [self] in send($0) } }
            return state.loopback
        }
    }

    /// - Returns: the socket, if a thread now reads it.
    private func serve(_ socket: UDPSocket?, _ handle: @escaping @Sendable (ReceivedDatagram) -> Void) -> UDPSocket? {
        guard let socket else { return nil }
        let isStarted = Threads.startIfPossible {
            socket.receive(maxBytes: Int(UInt16.max), datagrams: { $0.forEach(handle) }, unreachable: { _ in })
        }
        return isStarted ? socket : nil
    }
}
