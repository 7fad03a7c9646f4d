package import Addressing
package import Formats
package import Problems

/// The state that a node's kernel should hold: the device, its address, and the entries for the peers. The `text` of an
/// entry is how iproute2 shows it.
package struct DataplaneInfo: Codable, Hashable, Sendable {
    package struct Underlay: Codable, Hashable, Sendable {
        package var name: String
        package var index: Int32
        package var address: AnyIPAddress
        /// The prefix length of `address`.
        package var prefixLength: Int?
        package var mtu: UInt32

        package init(name: String, index: Int32, address: AnyIPAddress, prefixLength: Int, mtu: UInt32) {
            self.name = name
            self.index = index
            self.address = address
            self.prefixLength = prefixLength
            self.mtu = mtu
        }
    }

    /// The VXLAN device.
    package struct Device: Codable, Hashable, Sendable {
        package var name: String
        package var vni: UInt32
        package var port: UInt16
        package var mac: MACAddress
        package var mtu: UInt32
        package var learning: Bool
        package var gbp: Bool
        package var udpChecksum: Bool

        package init(
            name: String, vni: UInt32, port: UInt16, mac: MACAddress, mtu: UInt32, learning: Bool, gbp: Bool,
            udpChecksum: Bool
        ) {
            self.name = name
            self.vni = vni
            self.port = port
            self.mac = mac
            self.mtu = mtu
            self.learning = learning
            self.gbp = gbp
            self.udpChecksum = udpChecksum
        }
    }

    /// This node's end of its WireGuard tunnels.
    package struct WireGuard: Codable, Hashable, Sendable {
        package var name: String
        package var port: UInt16
        package var mtu: UInt32
        /// The peers that the kernel knows.
        package var peers: [WireGuardPeerInfo]

        package init(name: String, port: UInt16, mtu: UInt32, peers: [WireGuardPeerInfo]) {
            self.name = name
            self.port = port
            self.mtu = mtu
            self.peers = peers
        }
    }

    package struct Route: Codable, Hashable, Sendable {
        package var subnet: AnyIPBlock
        /// The route's gateway. Nil for a blackhole, and with WireGuard.
        package var via: AnyIPAddress?
        /// The name of the outgoing interface. Nil for a blackhole.
        package var device: String?
        package var metric: UInt32
        /// The route's own MTU. Nil unless the path is narrower than its tunnel.
        package var mtu: UInt32?
        /// The address on the underlay to which the packets go. Nil if unknown.
        package var nextHop: AnyIPAddress?
        /// The type of service of the probes for which the route exists. Nil for other routes.
        package var tos: UInt8?
        /// True for the route that delivers the answers to probes to this machine. Nil for other routes.
        package var local: Bool?
        /// True for a route that refuses packets with an error. Nil for other routes.
        package var unreachable: Bool?

        package init(
            subnet: AnyIPBlock, via: AnyIPAddress?, device: String?, metric: UInt32, mtu: UInt32? = nil,
            nextHop: AnyIPAddress? = nil,
            tos: UInt8? = nil, local: Bool? = nil
        ) {
            self.subnet = subnet
            self.via = via
            self.device = device
            self.metric = metric
            self.mtu = mtu
            self.nextHop = nextHop
            self.tos = tos
            self.local = local
        }
    }

    /// A means by which this node carries containers' packets: VXLAN, WireGuard or plain routes.
    package struct Tunnel: Codable, Hashable, Sendable {
        /// The backend's name.
        package var kind: BackendName
        /// The name in messages.
        package var title: String
        /// The name of the tunnel's interface. Nil for plain routes.
        package var device: String?
        package var port: UInt16?
        package var mtu: UInt32
        /// Bytes added to each packet.
        package var overhead: UInt32
        package var encrypted: Bool
        /// The steps of a packet between its route and the underlay: neighbour, fdb, arp or handshake.
        package var steps: [String]

        package init(
            kind: BackendName, title: String, device: String?, port: UInt16?, mtu: UInt32, overhead: UInt32,
            encrypted: Bool,
            steps: [String]
        ) {
            self.kind = kind
            self.title = title
            self.device = device
            self.port = port
            self.mtu = mtu
            self.overhead = overhead
            self.encrypted = encrypted
            self.steps = steps
        }

        /// The largest packet that a route through the tunnel puts on the underlay, in bytes.
        package func outerSize(_ route: Route?) -> UInt32 { (route?.mtu ?? mtu) + overhead }
    }

    package struct Neighbour: Codable, Hashable, Sendable {
        package var address: AnyIPAddress
        package var mac: MACAddress

        package init(address: AnyIPAddress, mac: MACAddress) {
            self.address = address
            self.mac = mac
        }

        package var text: String { "\(address) lladdr \(mac) PERMANENT" }
    }

    package struct Forwarding: Codable, Hashable, Sendable {
        package var mac: MACAddress
        package var destination: AnyIPAddress

        package init(mac: MACAddress, destination: AnyIPAddress) {
            self.mac = mac
            self.destination = destination
        }

        package var text: String { "\(mac) dst \(destination) self permanent" }
    }

    /// A subnet without entries, and why.
    package struct Skipped: Codable, Hashable, Sendable {
        package var subnet: IPv4Block
        package var nodeID: NodeIdentifier
        package var reason: String

        package init(subnet: IPv4Block, nodeID: NodeIdentifier, reason: String) {
            self.subnet = subnet
            self.nodeID = nodeID
            self.reason = reason
        }
    }

    package var network: IPv4Block
    package var backend: BackendName
    @ExplicitNull package var ownSubnet: IPv4Block?
    package var underlay: Underlay
    /// The node's tunnels, the preferred one last.
    package var tunnels: [Tunnel] = []
    /// The VXLAN device. Nil unless the backend is vxlan.
    package var device: Device?
    /// The WireGuard device and its peers. Nil if this node does not offer WireGuard.
    package var wireGuard: WireGuard?
    /// The devices' address.
    package var address: AnyIPAddress?
    /// The cluster's IPv6 network. Nil without --ipv6.
    package var ipv6Network: AnyIPBlock?
    package var ipv6Address: AnyIPAddress?
    package var routes: [Route] = []
    package var neighbours: [Neighbour] = []
    package var forwarding: [Forwarding] = []
    package var skipped: [Skipped] = []
    /// The allow rules' verdicts on traffic from this node: to the holder of each subnet, and to each address that a
    /// rule opens by its name. Nil in an open cluster.
    package var access: [String: AccessVerdict]?

    package init(network: IPv4Block, backend: BackendName, ownSubnet: IPv4Block?, underlay: Underlay) {
        self.network = network
        self.backend = backend
        self.ownSubnet = ownSubnet
        self.underlay = underlay
    }

    /// Returns the verdict on traffic to `address` if it has its own, and otherwise to the holder of the lease. Nil in
    /// an open cluster.
    package func access(to owner: LeaseInfo, at address: AnyIPAddress? = nil) -> AccessVerdict? {
        address.flatMap { access?["\($0)"] } ?? access?["\(owner.subnet)"]
    }

    /// Returns the tunnel that carries a route's packets. Nil for a blackhole.
    package func tunnel(of route: Route) -> Tunnel? { tunnels.first { $0.device ?? underlay.name == route.device } }

    /// The route to a subnet, and its tunnel. Nil if there is no path.
    package func path(to subnet: AnyIPBlock) -> (route: Route, tunnel: Tunnel)? {
        let route = routes.first { $0.subnet == subnet && $0.device != nil }
        return route.flatMap { route in tunnel(of: route).map { (route, $0) } }
    }

    /// Where a route's packets go on the underlay. A tunnel with handshakes follows the peer's packets.
    package func nextHop(of route: Route, to owner: LeaseInfo) -> AnyIPAddress {
        let isLearned = owner.path?.nextHop != nil || owner.wireGuard?.handshakeSeconds != nil
        return isLearned ? owner.nextHop : route.nextHop ?? owner.nextHop
    }

    package func text(_ route: Route) -> String {
        guard let device = route.device else {
            let refuses = route.unreachable == true || route.subnet == ipv6Network
            return "\(refuses ? "unreachable" : "blackhole") \(route.subnet) metric \(route.metric)"
        }
        let mark = route.tos.map { " tos 0x\($0.hexadecimal)" } ?? ""
        let type = route.local == true ? "local " : ""
        let text = "\(type)\(route.subnet)\(mark)" + (route.via.map { " via \($0)" } ?? "") + " dev \(device)"
        let limit = route.mtu.map { " mtu \($0)" } ?? ""
        let isOnLink = route.via?.family == .v4 && device != underlay.name
        return text + (route.metric != 0 ? " metric \(route.metric)" : "") + (isOnLink ? " onlink" : "") + limit
    }

    /// The step of a trace in which the packet is encrypted for its peer.
    /// - Parameter namesEndpoint: false if the endpoint may be a stranger's.
    package func handshakeStep(to owner: LeaseInfo, namesEndpoint: Bool = true) -> TraceStep {
        let peer = wireGuard?.peers.first { $0.subnets.contains(AnyIPBlock(owner.subnet)) }
        let endpoint = namesEndpoint ? peer?.endpoint : nil
        let expected = "\(owner.node) answers WireGuard" + (endpoint.map { " at \($0)" } ?? "")
        let handshake = peer?.handshakeSeconds.map { "last handshake \($0) s ago" }
        // The kernel starts a handshake with the first packet.
        let isUnanswered = peer.map { $0.handshakeSeconds == nil && $0.sentBytes > 0 } ?? false
        return TraceStep(
            "wireguard", expected: expected, actual: peer == nil ? nil : handshake ?? "no handshake yet",
            problem: peer == nil
                ? "the device knows no peer with \(owner.subnet)"
                : isUnanswered ? "\(owner.node) does not answer" : nil,
            fix: peer == nil ? .doctor : .byHand("open the UDP port on \(owner.node)'s firewall"))
    }

    /// The step of a trace to a subnet that gets no route.
    package func skippedStep(to owner: LeaseInfo, actual: String?, fix: Fix? = nil) -> TraceStep {
        if path(to: AnyIPBlock(owner.subnet)) != nil {
            let reason =
                ipv6Network == nil
                ? "this machine runs without --ipv6" : "the link between them has no IPv6, or a LAN overlaps the subnet"
            return TraceStep(
                "route", expected: "none: \(reason)", actual: actual,
                problem: "this node reaches \(owner.node) only over IPv4: \(reason)",
                fix: ipv6Network == nil ? .run("\(.up) --ipv6") : fix)
        }
        let reason =
            skipped.first { $0.subnet == owner.subnet }?.reason
            ?? (backend == .alloc ? "the backend is alloc, which changes no route" : "its entries are not wanted yet")
        return TraceStep(
            "route", expected: "none: \(reason)", actual: actual,
            problem: "this node installs no route to \(owner.node): \(reason)", fix: fix)
    }
}

/// The allow rules that let this machine and its containers open connections to a peer.
package struct AccessVerdict: Codable, Hashable, Sendable {
    /// The rules as an operator writes them.
    package var rules: [String]
    /// Whether any of the rules allows all traffic.
    package var unlimited: Bool
    /// True if rules name the container, but open nothing because the watcher of its name has ended.
    package var isWatcherDown: Bool?

    package init(rules: [String], unlimited: Bool) {
        self.rules = rules
        self.unlimited = unlimited
    }

    package var words: String {
        if rules.isEmpty, isWatcherDown == true {
            return "denied: rules for this container open nothing, because felt-names does not run on its machine"
        }
        guard !rules.isEmpty else { return "denied: no rule allows connections from this machine to that one" }
        return (unlimited ? "allowed by " : "only as allowed by ") + rules.map { "`\($0)`" }.joined(separator: ", ")
    }
}

/// A WireGuard peer, as the kernel knows it.
package struct WireGuardPeerInfo: Codable, Hashable, Sendable {
    /// The peer's key in base64, as wg(8) shows it.
    package var publicKey: String
    /// Where the peer's packets go now.
    @ExplicitNull package var endpoint: Endpoint?
    package var subnets: [AnyIPBlock]
    /// Seconds since the last handshake. Null if there was none.
    @ExplicitNull package var handshakeSeconds: Int?
    package var receivedBytes: UInt64
    package var sentBytes: UInt64

    package init(
        publicKey: String, endpoint: Endpoint?, subnets: [AnyIPBlock], handshakeSeconds: Int?, receivedBytes: UInt64,
        sentBytes: UInt64
    ) {
        self.publicKey = publicKey
        self.endpoint = endpoint
        self.subnets = subnets
        self.handshakeSeconds = handshakeSeconds
        self.receivedBytes = receivedBytes
        self.sentBytes = sentBytes
    }
}

/// A step on a packet's path: the kernel entry that it needs, the entry that was found, and how to repair a difference.
package struct TraceStep: Codable, Hashable, Sendable {
    /// route, neighbour, fdb, wireguard or underlay.
    package var name: String
    package var expected: String
    /// The entry that was found. Null if there is none.
    @ExplicitNull package var actual: String?
    package var ok: Bool
    package var problem: String?
    /// `cure` as a line for the operator's shell.
    package private(set) var remedy: String?
    private var cure: Fix?

    private enum CodingKeys: CodingKey {
        case name, expected, actual, ok, problem, remedy
    }

    package init(
        _ name: String, expected: String, actual: String?, problem: String? = nil, fix: Fix? = nil
    ) {
        self.name = name
        self.expected = expected
        self.actual = actual
        ok = problem == nil
        self.problem = problem
        self.cure = problem == nil ? nil : fix
        wordFix(for: OperatorShell())
    }

    package mutating func wordFix(for shell: OperatorShell) { remedy = cure?.text(for: shell) }

    /// The name as headings show it.
    package var heading: String {
        ["fdb": "FDB", "wireguard": "WireGuard"][name] ?? name.prefix(1).uppercased() + name.dropFirst()
    }
}
