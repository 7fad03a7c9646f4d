internal import Addressing
internal import Glibc
internal import Netlink

/// Keeps the key, the port and the peers of a WireGuard device as they should be.
///
/// The kernel sends packets to a peer where the last authenticated packet came from. Setting the endpoint undoes that
/// and can cut the connection. So an endpoint that is not proven is set only while the peer has no session.
struct WireGuardPeers: ~Copyable {
    /// The device as it was when it was last read or changed.
    private(set) var device = WireGuardDevice()
    private var socket: WireGuardSocket?
    /// The last move of each steady peer, by public key. It stays after its watch, so that two ends that disagree
    /// about their path cannot start one watch after another.
    private var moves: [[UInt8]: (endpoint: Endpoint, watchedUntil: ContinuousClock.Instant)] = [:]

    /// How long a packet on the previous path may still draw a moved peer back. The peer moves its own end a little
    /// later, and an answer on the previous path draws that end back, too.
    private static let watchTime = Duration.seconds(3)

    /// The subnets of the peers that have completed a handshake since the device was created, by public key.
    var handshakes: [[UInt8]: Set<AnyIPBlock>] {
        let peers = device.peers.filter { $0.lastHandshake != nil }
        return Dictionary(peers.map { ($0.publicKey, $0.subnets) }, uniquingKeysWith: { $1 })
    }

    /// Throws if the kernel has no WireGuard.
    mutating func checkKernel() throws(DataplaneError) {
        guard socket == nil else { return }
        do {
            socket = try WireGuardSocket()
        } catch {
            throw error.code == ENOENT ? .noWireGuard : DataplaneError(error)
        }
    }

    mutating func read(_ index: Int32) throws(DataplaneError) {
        device = try withSocket { socket throws(NetlinkError) in try socket.device(index) }
    }

    mutating func configure(
        _ options: WireGuardOptions, _ link: Link, report: inout ReconcileReport
    ) throws(DataplaneError) {
        // A device that is down has not bound its port yet.
        let hasPort = link.isUp && device.port == options.port
        guard hasPort || isUDPPortFree(options.port) else { throw .wireGuardPortTaken(options.port) }
        guard device.privateKey != options.privateKey || device.port != options.port else { return }
        try withSocket { socket throws(NetlinkError) in
            try socket.configure(link.index, privateKey: options.privateKey, port: options.port)
        }
        report.changesSent += 1
    }

    /// Adds or updates each of `peers` on the device. Any other peer whose endpoint was just moved, and has roamed
    /// away since, gets that endpoint again.
    /// - Parameter steady: see `DesiredState.steadyKeys`.
    mutating func put(
        _ peers: [WireGuardPeer], proven: Set<[UInt8]>, steady: Set<[UInt8]>, on index: Int32,
        report: inout ReconcileReport
    ) throws(DataplaneError) {
        let found = Dictionary(device.peers.map { ($0.publicKey, $0) }, uniquingKeysWith: { $1 })
        for peer in peers {
            var current = found[peer.publicKey]
            let isProven = proven.contains(peer.publicKey)
            let endpoint =
                (isProven || current?.hasSession != true) && current?.endpoint != peer.endpoint ? peer.endpoint : nil
            let hasMoved = isProven && endpoint != nil && current != nil
            if hasMoved { report.hasMovedEndpoints = true }
            note(peer, hasMoved: hasMoved, isSteady: steady.contains(peer.publicKey))
            if let current, endpoint == nil, current.subnets == peer.subnets, current.keepalive == peer.keepalive {
                continue
            }
            try withSocket { socket throws(NetlinkError) in
                // On an idle path, the first packet and its handshake are under way through feltd.
                let isWaking = current?.endpoint?.address.isLoopback == true && peer.keepalive == 0
                if endpoint != nil, current != nil, current?.lastHandshake == nil, !isWaking {
                    // A new peer sends a handshake at once, an existing one only when its repetition is due.
                    try socket.removePeer(peer.publicKey, from: index)
                    current = nil
                }
                try socket.put(peer, over: current, endpoint: endpoint, on: index)
            }
            report.changesSent += 1
        }
        try repeatMoves(besides: Set(peers.map(\.publicKey)), found, on: index, report: &report)
    }

    private mutating func note(_ peer: WireGuardPeer, hasMoved: Bool, isSteady: Bool) {
        guard isSteady, let endpoint = peer.endpoint else { return moves[peer.publicKey] = nil }
        guard moves[peer.publicKey]?.endpoint != endpoint else { return }
        moves[peer.publicKey] = hasMoved ? (endpoint, .now + Self.watchTime) : nil
    }

    /// Moves the peers again that were drawn back. One without a session stays, because its handshake may be under way.
    private mutating func repeatMoves(
        besides updated: Set<[UInt8]>, _ found: [[UInt8]: WireGuardPeer], on index: Int32,
        report: inout ReconcileReport
    ) throws(DataplaneError) {
        let now = ContinuousClock.now
        let watched = moves.filter { now < $0.value.watchedUntil }
        report.isWatchingEndpoints = !watched.isEmpty
        for (key, move) in watched where !updated.contains(key) {
            guard let peer = found[key], peer.hasSession, peer.endpoint != move.endpoint else { continue }
            try withSocket { socket throws(NetlinkError) in
                try socket.put(peer, over: peer, endpoint: move.endpoint, on: index)
            }
            report.changesSent += 1
        }
    }

    /// Removes a peer without a session and adds it again, which ends the kernel's pause between two handshakes.
    mutating func restartHandshake(with key: [UInt8], on index: Int32) throws(DataplaneError) {
        try read(index)
        guard let peer = device.peers.first(where: { $0.publicKey == key }), !peer.hasSession else { return }
        try withSocket { socket throws(NetlinkError) in
            try socket.removePeer(key, from: index)
            try socket.put(peer, over: nil, endpoint: peer.endpoint, on: index)
        }
    }

    mutating func removeOthers(
        than peers: [WireGuardPeer], from index: Int32, report: inout ReconcileReport
    ) throws(DataplaneError) {
        let wanted = Set(peers.map(\.publicKey))
        for key in device.peers.map(\.publicKey) where !wanted.contains(key) {
            try withSocket { socket throws(NetlinkError) in try socket.removePeer(key, from: index) }
            moves[key] = nil
            report.changesSent += 1
        }
    }

    // MARK: The socket

    /// Runs `body` with the socket, and closes the socket after a failure.
    private mutating func withSocket<Result>(
        _ body: (inout WireGuardSocket) throws(NetlinkError) -> Result
    ) throws(DataplaneError) -> Result {
        do {
            var socket = if let open = self.socket.take() { open } else { try WireGuardSocket() }
            let result = try body(&socket)
            self.socket = consume socket
            return result
        } catch {
            throw DataplaneError(error)
        }
    }
}
