internal import Addressing
internal import FoundationEssentials
internal import LeaseLedger
internal import Node
internal import Routing
internal import Synchronization

/// Carries WireGuard's packets through gossip's port: for two peers that cannot reach each other, and between this
/// machine's device and its relayed peers. The packets stay encrypted.
///
/// It has two sockets with a thread each, however many pairs there are, and opens each when it is first needed. One
/// receives and sends the frames at gossip's port, so that they fill neither of gossip's buffers. The other one is the
/// endpoint of all relayed peers for WireGuard.
///
/// A thread takes the datagrams that are waiting as one batch, and sends the results together. It never waits for more.
/// The frames' socket does not use UDP_GRO, which would merge a peer's gossip into its frames.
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

    /// One thread's buffers, and the facts that hold for its current batch.
    private struct Batch {
        var sealer: DatagramSealer
        var now: Instant
        var nonces = DatagramSealer.Nonces()
        var outbox = Outbox()
        var frame: [UInt8] = []
        var sealed: [UInt8] = []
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

    /// Handles a sealed frame that has arrived at gossip's socket, because the frames' socket is not open yet.
    func receive(_ datagram: ReceivedDatagram) {
        var batch = Batch(sealer: transport.sealer, now: clock.now)
        let isAuthentic = datagram.bytes.withUnsafeBytes { handleFrame($0, from: datagram.source, &batch) }
        // Also if the frame was dropped, so that a stream without a route leaves gossip's socket too.
        if isAuthentic { _ = frameSocket() }
        finish(&batch)
    }

    /// The counters, by their names in `leasectl status`.
    var counters: [String: UInt64] {
        state.withLock { state in
            let own = [
                "packetsRelayed": state.relayed.packets, "bytesRelayed": state.relayed.bytes,
                "framesDropped": state.dropped,
            ]
            return own.merging(state.frames?.counters ?? [:], uniquingKeysWith: +)
        }
    }

    func stop() {
        state.withLock { state in
            for socket in [state.frames.take(), state.loopback.take()] { socket?.stop() }
            state.isStopped = true
        }
    }

    // MARK: Packets

    /// - Returns: whether the frame has opened.
    @discardableResult
    private func handleFrame(_ sealed: UnsafeRawBufferPointer, from source: Endpoint, _ batch: inout Batch) -> Bool {
        guard DatagramSealer.isFrame(sealed),
            let opened = transport.open(sealed, from: source, with: batch.sealer, at: batch.now)
        else { return false }
        opened.withUnsafeBytes { frame in
            let action = state.withLock { [now = batch.now] state in
                let action = state.router.route(frame: frame.bytes, from: source, at: now)
                if case .forward = action {
                    state.relayed = (state.relayed.packets + 1, state.relayed.bytes + UInt64(sealed.count))
                }
                return action
            }
            switch action {
            case .forward(let endpoint): batch.outbox.add(sealed, for: .peer(endpoint))
            case .deliver(let address):
                let packet = UnsafeRawBufferPointer(rebasing: frame[FrameHeader.length...])
                batch.outbox.add(packet, for: .device(from: address))
            case .drop, .sendFrame, .sendPacket: countDrop()
            }
        }
        return true
    }

    private func handlePacket(_ packet: Inbox.Datagram, _ batch: inout Batch) {
        let action = state.withLock { [now = batch.now] state -> FrameRouter.Action in
            // No other local program can send from the device's port, or from gossip's, which stands in for it.
            let port = packet.source.port
            let isFromDevice = port == state.devicePort || port == transport.socket.localEndpoint.port
            guard isFromDevice, packet.source.address.isLoopback, let address = packet.destination?.v4 else {
                return .drop
            }
            return state.router.route(packet: packet.bytes.bytes, sentTo: address, at: now)
        }
        switch action {
        case .sendFrame(let header, let endpoint):
            batch.frame.removeAll(keepingCapacity: true)
            header.append(to: &batch.frame)
            batch.frame.append(contentsOf: packet.bytes)
            batch.frame.withUnsafeBytes {
                batch.sealer.seal($0, isFrame: true, nonces: &batch.nonces, into: &batch.sealed)
            }
            batch.sealed.withUnsafeBytes { batch.outbox.add($0, for: .peer(endpoint)) }
        // Alone, because the peer's firewall rewrites the port of each such packet. Only a few pass here.
        case .sendPacket(let endpoint): transport.send(Segments(packet.bytes), to: endpoint, through: transport.socket)
        case .drop, .forward, .deliver: countDrop()
        }
    }

    private func countDrop() { state.withLock { $0.dropped += 1 } }

    private func finish(_ batch: inout Batch) {
        let devicePort = state.withLock { state in
            state.router.takeWoken().forEach(state.onFirstPacket)
            return state.devicePort
        }
        batch.outbox.drain { segments, destination in
            switch destination {
            case .peer(let endpoint): transport.send(segments, to: endpoint, through: frameSocket() ?? transport.socket)
            case .device(let address):
                guard let devicePort else { return }
                loopback()?.send(segments, to: Endpoint(address: Self.localhost, port: devicePort), from: .v4(address))
            }
        }
    }

    // MARK: Sockets

    private func frameSocket() -> UDPSocket? {
        state.withLock { state in
            guard !state.hasTriedFrames, !state.isStopped else { return state.frames }
            state.hasTriedFrames = true
            let socket = transport.socket.branch(at: DatagramSealer.flagsOffset, mask: DatagramSealer.frameFlag)
            state.frames = serve(socket) { [self] in handleFrame($0.bytes, from: $0.source, &$1) }
            return state.frames
        }
    }

    private func loopback() -> UDPSocket? {
        state.withLock { state in
            if state.loopback == nil, !state.isStopped {
                state.loopback = serve(.onLoopback()) { [self] in handlePacket($0, &$1) }
            }
            return state.loopback
        }
    }

    /// - Returns: the socket, if a thread now reads it.
    private func serve(_ socket: UDPSocket?, _ handle: @escaping @Sendable (Inbox.Datagram, inout Batch) -> Void)
        -> UDPSocket?
    {
        guard let socket else { return nil }
        let isStarted = Threads.startIfPossible { [self] in
            var batch = Batch(sealer: transport.sealer, now: clock.now)
            socket.receiveBatches { inbox in
                batch.sealer = transport.sealer
                batch.now = clock.now
                batch.nonces = DatagramSealer.Nonces()
                inbox.forEach { handle($0, &batch) }
                finish(&batch)
            }
        }
        return isStarted ? socket : nil
    }
}
