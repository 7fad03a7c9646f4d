internal import Addressing
internal import DataPath
internal import LeaseLedger
internal import Netlink

/// WireGuard: encrypted, and able to pass NAT and relays. If there is another path to a peer, the route changes over only
/// after the first handshake: then WireGuard works in both directions, and no packet is lost.
struct WireGuardTunnel: Tunnel {
    static let kind = BackendKind.wireGuard
    static let deviceKind: String? = "wireguard"
    /// The headers: data header 16, authentication tag 16, UDP 8, IPv4 20.
    static let overhead: UInt32 = 60
    /// Seconds between two attempts, beside those of the kernel.
    private static let handshakeInterval: UInt16 = 10

    let traits: TunnelTraits
    let options: WireGuardOptions
    private var keyOwners: [[UInt8]: NodeID] = [:]

    static func roamingPort(of node: NodeRecord) -> UInt16? { node.wireGuard?.port }

    static func makeDriver(_ kernel: KernelSession) -> any TunnelDriver { WireGuardDriver(kernel) }

    init?(_ configuration: DataplaneConfiguration) {
        guard let options = configuration.wireGuard else { return nil }
        self.options = options
        traits = TunnelTraits(
            kind: Self.kind, title: "WireGuard", device: configuration.instance.wireGuardDevice,
            port: options.publicPort, overhead: Self.overhead, isEncrypted: true, steps: [.handshake])
    }

    func hasAuthenticated(_ peer: PeerLease, _ evidence: KernelEvidence) -> Bool {
        guard case .wireGuard(let offer) = peer.offer(Self.kind) else { return false }
        return evidence.handshakes[offer.publicKey]?.contains(AnyIPBlock(peer.subnet)) == true
    }

    mutating func reach(_ peer: PeerLease, from underlay: Underlay, _ evidence: KernelEvidence) -> Reach {
        guard case .wireGuard(let offer) = peer.offer(Self.kind) else { return .notOffered }
        if let owner = keyOwners[offer.publicKey], owner != peer.nodeID { return .refused(.sameKey(as: owner)) }
        keyOwners[offer.publicKey] = peer.nodeID
        var end = RemoteEnd(offer: .wireGuard(offer), address: peer.directAddress, port: offer.port, proof: peer.path)
        if let path = peer.path, path.kind != .direct {
            end.address = path.endpoint.address
            end.port = path.kind == .otherLink ? offer.port : path.endpoint.port
        } else if end.address == underlay.address {
            // Another site uses the same private address, so the peer must send first.
            end.address = nil
        }
        switch peer.pairing {
        // The peer may see the pair otherwise.
        case .sameLink: return peer.plainRoute == .blocked ? .doubted(end) : .standby(end)
        case .encrypted, .unproven: return .usable(end)
        case .fixed:
            let isTried = evidence.handshakes[offer.publicKey] != nil || peer.hasUsedWireGuard
            return isTried || peer.path?.isOnDemand == true ? .usable(end) : .untried(end)
        }
    }

    func addEntries(of plan: NetworkPlan, device: Int32, to state: inout DesiredState) {
        var peers: [[UInt8]: WireGuardPeer] = [:]
        for peer in plan.peers {
            let pending = peer.pending?.tunnel == Self.kind ? peer.pending : nil
            let standby = peer.standby.first { $0.tunnel == Self.kind }
            guard let path = pending ?? standby ?? (try? peer.path.get()), case .wireGuard(let offer) = path.offer
            else {
                continue
            }
            // Once feltd has stopped, nothing answers on the loopback interface.
            let needsNone = path.isKeptOpen && (options.isAttended || path.address?.isLoopback == true)
            let idleInterval = needsNone ? 0 : options.keepalive
            // The kernel starts a handshake as soon as a peer gets a keepalive.
            let usualInterval = pending == nil ? idleInterval : Self.handshakeInterval
            let needsKeepalives = standby == nil && usualInterval > 0
            let added = WireGuardPeer(
                publicKey: offer.publicKey,
                endpoint: path.address.map { Endpoint(address: $0, port: path.port ?? offer.port) },
                keepalive: needsKeepalives ? peer.keepalive ?? usualInterval : 0, subnets: [])
            peers[offer.publicKey, default: added].subnets.formUnion(peer.prefixes)
            if path.isProven { state.provenKeys.insert(offer.publicKey) }
            if path.isProven, !path.isOnDemand { state.steadyKeys.insert(offer.publicKey) }
        }
        state.wireGuardPeers = peers.values.sorted { $0.publicKey.lexicographicallyPrecedes($1.publicKey) }
        plan.forEachPrefix(through: Self.kind) { prefix, path in
            state.routes.append(plan.route(to: prefix, on: path, via: nil, device: device))
        }
    }
}

/// This node's end of its WireGuard tunnels.
package struct WireGuardOptions: Hashable, Sendable {
    /// X25519, 32 bytes.
    package var privateKey: [UInt8]
    /// The UDP port of the device.
    package var port: UInt16
    /// Gossip's UDP port, if peers send their packets there.
    package var sharedPort: UInt16?
    /// Seconds between packets to each peer without traffic. 0: none. A node behind NAT needs them, except on
    /// the paths that gossip keeps open.
    package var keepalive: UInt16 = 0
    /// Whether gossip still keeps paths open. False once feltd stops on a node behind NAT.
    package var isAttended = true

    package init(privateKey: [UInt8], port: UInt16, sharedPort: UInt16? = nil) {
        self.privateKey = privateKey
        self.port = port
        self.sharedPort = sharedPort
    }

    /// Whether the kernel has WireGuard. The first use loads its module.
    package static let isSupported: Bool = {
        var peers = WireGuardPeers()
        return (try? peers.checkKernel()) != nil
    }()

    /// The UDP port to which peers send.
    package var publicPort: UInt16 { sharedPort ?? port }

    /// The ports for the firewall's rules. Nil if the device has a port of its own.
    package var sharing: TrafficRules.SharedPort? { sharedPort.map { .init($0, wireGuard: port) } }
}
