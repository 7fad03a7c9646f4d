package import Addressing
internal import Gossip
package import LeaseLedger
internal import Paths

/// Decides where the WireGuard packets go that pass through feltd. Pure: `FrameRelay` has the sockets.
///
/// A frame is encrypted like gossip, and holds a `FrameHeader` and the packet.
/// WireGuard authenticates the packet itself and drops replays. For WireGuard, each peer has an address in 127.0.0.0/8.
package struct FrameRouter: Sendable {
    package enum Route: Hashable, Sendable {
        /// The peer is reached without a relay. `isShared`: both WireGuard devices use gossip's port, so a packet needs
        /// no frame. An unframed packet makes the peer's kernel switch to the direct path.
        case direct(Endpoint, isShared: Bool)
        case relayed(by: NodeID)
        /// The peer's own packets take a relay. Frames of other pairs still take the direct path.
        case detoured(by: NodeID, direct: Endpoint)
        /// No path has been proven yet.
        case unknown
    }

    package enum Action: Equatable {
        /// Send the packet in a frame with this header.
        case sendFrame(FrameHeader, to: Endpoint)
        /// Send the packet as it is.
        case sendPacket(to: Endpoint)
        /// Forward the frame unchanged.
        case forward(to: Endpoint)
        /// Give the frame's packet to this machine's WireGuard device.
        case deliver(from: IPv4Address)
        case drop
    }

    /// The facts about a peer that matter if its path crosses a metered uplink.
    package struct Metering: Hashable, Sendable {
        /// The peer's contact. Nil unless the peer is metered.
        package var contact: NodeID?
        /// Whether the next packet from or to the peer is to be reported.
        package var isIdle: Bool

        package init(contact: NodeID? = nil, isIdle: Bool = false) {
            self.contact = contact
            self.isIdle = isIdle
        }
    }

    private struct Peer {
        let nodeID: NodeID
        var route: Route
        var metering = Metering()
        let address: IPv4Address
        /// The member that relayed the peer's latest frame. Answers go there until this node has a path of its own.
        var lastRelay: Endpoint?
        var handshake = HandshakeTurn()
    }

    /// The bytes that a frame adds to a packet.
    package static let overhead = UInt32(DatagramHeader.sealingOverhead + FrameHeader.length)

    private let own: UInt64
    private let relays: Bool
    private var peers: [UInt64: Peer] = [:]
    private var owners: [IPv4Address: UInt64] = [:]
    private var woken: [NodeID] = []

    /// - Parameter relays: false with --no-relay.
    package init(nodeID: NodeID, relays: Bool) {
        own = Self.tag(nodeID)
        self.relays = relays
    }

    private static func tag(_ node: NodeID) -> UInt64 { UInt64(truncatingIfNeeded: node.bits >> 64) }

    /// - Parameter route: nil if the node is no longer a member.
    package mutating func setRoute(_ route: Route?, to node: NodeID, metering: Metering = Metering()) {
        let tag = Self.tag(node)
        guard let route else {
            if let gone = peers.removeValue(forKey: tag) { owners[gone.address] = nil }
            return
        }
        if peers[tag] == nil {
            // Addresses start at 127.64.0.0, to avoid the loopback addresses that other programs use.
            var address = IPv4Address(bits: 0x7F40_0000 | UInt32(truncatingIfNeeded: tag >> 42))
            while owners[address] != nil { address = address.advanced(by: 1) }
            peers[tag] = Peer(nodeID: node, route: route, address: address)
            owners[address] = tag
        }
        peers[tag]?.route = route
        peers[tag]?.metering = metering
    }

    /// Returns the peers whose idle paths have carried a packet since the last call.
    package mutating func takeWoken() -> [NodeID] {
        defer { woken = [] }
        return woken
    }

    private mutating func wake(_ tag: UInt64) {
        guard let peer = peers[tag] else { return }
        peers[tag]?.metering.isIdle = false
        woken.append(peer.nodeID)
    }

    package func loopbackAddress(of node: NodeID) -> IPv4Address? { peers[Self.tag(node)]?.address }

    /// Routes a packet that WireGuard has sent to a peer's loopback address.
    package mutating func route(packet: RawSpan, sentTo address: IPv4Address, at now: Instant) -> Action {
        guard let tag = owners[address], let peer = peers[tag] else { return .drop }
        if peer.metering.isIdle { wake(tag) }
        if HandshakeTurn.isInitiation(packet), peer.route != .unknown { peers[tag]?.handshake.noteSent(at: now) }
        let hop: Endpoint?
        switch peer.route {
        case .direct(let endpoint, isShared: true): return .sendPacket(to: endpoint)
        case .direct(let endpoint, isShared: false): hop = endpoint
        case .relayed(let relay), .detoured(let relay, _):
            let isContact = relay == peer.metering.contact
            hop = isContact ? firstHop(to: Self.tag(relay)) : directEndpoint(of: Self.tag(relay))
        case .unknown: hop = peer.lastRelay
        }
        return hop.map { .sendFrame(FrameHeader(sender: own, receiver: tag), to: $0) } ?? .drop
    }

    /// Routes a frame that has arrived. It is forwarded only from one direct path to another, so it passes at most one
    /// relay. The contact of a metered sender or receiver does not count as a relay.
    package mutating func route(frame: RawSpan, from source: Endpoint, at now: Instant) -> Action {
        guard let header = FrameHeader(of: frame) else { return .drop }
        let (sender, receiver) = (header.sender, header.receiver)
        guard sender != receiver, let peer = peers[sender] else { return .drop }
        guard receiver == own else {
            return nextHop(to: receiver, for: sender, at: source).map { .forward(to: $0) } ?? .drop
        }
        if peer.metering.isIdle { wake(sender) }
        if peer.route == .unknown, peer.lastRelay != source,
            peers.keys.contains(where: { directEndpoint(of: $0) == source })
        {
            peers[sender]?.lastRelay = source
        }
        let isInitiation = HandshakeTurn.isInitiation(frame.extracting(droppingFirst: FrameHeader.length))
        return isInitiation && own < sender && peer.handshake.wouldCross(at: now) ? .drop : .deliver(from: peer.address)
    }

    private func nextHop(to receiver: UInt64, for sender: UInt64, at source: Endpoint) -> Endpoint? {
        func comes(from tag: UInt64?) -> Bool { tag.flatMap(directEndpoint)?.address == source.address }
        guard relays else { return nil }
        let gate = contact(of: receiver) ?? receiver
        let onward = directEndpoint(of: receiver) ?? directEndpoint(of: gate)
        if comes(from: sender) { return onward ?? (contact(of: sender) == own ? firstHop(to: gate) : nil) }
        if comes(from: contact(of: sender)) { return onward }
        return gate == own && peers.keys.contains(where: comes) ? directEndpoint(of: receiver) : nil
    }

    private func firstHop(to tag: UInt64) -> Endpoint? {
        guard case .relayed(let relay) = peers[tag]?.route else { return directEndpoint(of: tag) }
        return directEndpoint(of: Self.tag(relay))
    }

    private func contact(of tag: UInt64) -> UInt64? { peers[tag]?.metering.contact.map(Self.tag) }

    private func directEndpoint(of tag: UInt64) -> Endpoint? {
        switch peers[tag]?.route {
        case .direct(let endpoint, _), .detoured(_, let endpoint): endpoint
        default: nil
        }
    }
}

/// The start of a frame: sender 8 · receiver 8, the first bytes of their nodeIDs.
package struct FrameHeader: Hashable, Sendable {
    let sender: UInt64
    let receiver: UInt64

    package static let length = 16

    package func append(to bytes: inout [UInt8]) {
        withUnsafeBytes(of: (sender.bigEndian, receiver.bigEndian)) { bytes.append(contentsOf: $0) }
    }
}

extension FrameHeader {
    /// Nil unless a packet follows the header.
    init?(of frame: RawSpan) {
        guard frame.byteCount > Self.length else { return nil }
        sender = UInt64(bigEndian: frame.unsafeLoadUnaligned(as: UInt64.self))
        receiver = UInt64(bigEndian: frame.unsafeLoadUnaligned(fromByteOffset: 8, as: UInt64.self))
    }
}
