package import Addressing

/// A backend through which a node's containers can be reached, with the data that a peer needs to use it.
package enum BackendData: Hashable, Sendable {
    case vxlan(vni: UInt32, vtepMAC: MACAddress)
    case hostGateway
    case alloc
    case wireGuard(WireGuardOffer)
    /// A backend that this release cannot use, such as a later release's, or the marker of --backend auto.
    case other(BackendKind, [UInt8])

    /// Returns the marker of a node with --backend auto. It is encoded like a tunnel, but carries nothing.
    package static func automatic(requiresEncryption: Bool) -> BackendData {
        .other(.automatic, [requiresEncryption ? 1 : 0])
    }

    /// The MAC address of the VXLAN device. Nil for other backends, where setting it has no effect.
    package var vtepMAC: MACAddress? {
        get { if case .vxlan(_, let address) = self { address } else { nil } }
        set { if case .vxlan(let vni, _) = self, let newValue { self = .vxlan(vni: vni, vtepMAC: newValue) } }
    }

    package var kind: BackendKind {
        switch self {
        case .vxlan: .vxlan
        case .hostGateway: .hostGateway
        case .alloc: .alloc
        case .wireGuard: .wireGuard
        case .other(let kind, _): kind
        }
    }
}

/// How a node is reached over WireGuard.
package struct WireGuardOffer: Hashable, Sendable {
    /// The node's X25519 public key, 32 bytes.
    package var publicKey: [UInt8]
    /// WireGuard's UDP port at the node's public address.
    package var port: UInt16

    package init(publicKey: [UInt8], port: UInt16) {
        self.publicKey = publicKey
        self.port = port
    }
}

/// A node's role in the cluster, which says whether it wants a subnet. A node with an unknown role counts as a member:
/// its claim stands.
package struct NodeRole: OpenValue {
    package let rawValue: UInt8

    package init(rawValue: UInt8) { self.rawValue = rawValue }

    /// The node holds a subnet or wants one.
    package static let member = NodeRole(rawValue: 0)
    /// The node routes to its peers but holds no subnet.
    package static let observer = NodeRole(rawValue: 1)
    /// The node wants a subnet, but none is free.
    package static let exhausted = NodeRole(rawValue: 2)
    /// The node has left the cluster permanently.
    package static let departed = NodeRole(rawValue: 3)
    /// The node has given its subnet back and claims none until its operator commands it.
    package static let released = NodeRole(rawValue: 4)

    package static let names: [UInt8: String] = [
        0: "member", 1: "observer", 2: "exhausted", 3: "departed", 4: "released",
    ]

    /// Whether a node in this role neither holds nor wants a subnet.
    package var wantsNone: Bool { self == .observer || self == .departed || self == .released }
}

/// The record of a node. Only the node itself writes it, and the higher version wins everywhere. Later releases add
/// fields, which this release passes on unread: see `SignedRecord`, and `encoded()` for the format.
package struct NodeRecord: Hashable, Sendable {
    package var nodeID: NodeID
    /// The node's Ed25519 public key, 32 bytes; `nodeID` is its hash.
    package var publicKey: [UInt8]
    package var version: RecordVersion
    /// The node's display name: 1 to 63 bytes of UTF-8 without control characters. Two nodes may share a name.
    package var name: String
    package var role: NodeRole
    /// A hash of properties of the machine. It reveals a cloned disk.
    package var fingerprint: UInt64
    /// The endpoints at which the node receives gossip, the most reachable first. Empty if this release understands
    /// none of them.
    package var endpoints: [Endpoint]
    /// The addresses at which the node receives container traffic, in the same order. Empty if this release understands
    /// none of them.
    package var publicIPs: [AnyIPAddress]
    /// The backends that reach the node's containers: the cluster's backend first, then any others that the node
    /// offers.
    package var tunnels: [BackendData]
    /// Whether the node relays WireGuard packets through the gossip port.
    package var relaysPackets = false
    /// True if the node runs with --metered.
    package var isMetered = false
    /// The member through which a metered node is reached. Nil while the node has no contact; it then works like any
    /// other node.
    package var contact: NodeID?
    /// The published mark of the node's guest list: see `GuestEdition`.
    package var guestMark: UInt64 = 0
    /// Whether a router translates the node's address, so that a peer can reach it only after it has sent to that peer.
    package var isBehindNAT = false
    /// Whether the node's containers have IPv6 (--ipv6). `IPv6Pool` gives their subnet.
    package var hasIPv6 = false
    /// The link-local IPv6 address of the node's underlay, to which plain routes lead. Requires `hasIPv6`.
    package var linkLocal: AnyIPAddress?
    /// The properties of the node's underlay interface. Nil in some stored records.
    package var link: NodeLink?
    /// The host name that resolves to the node's first endpoint, even after its address changes.
    package var publicName: String?
    /// The machine's local name for this network. Commands that an operator must run on that machine need it.
    package var instance = Instance.unnamed
    /// The release that wrote the record, at most 31 bytes.
    package var software: String
    package var claim: Claim?
    /// The claim that will replace `claim` once it is confirmed. It is TENTATIVE until then.
    package var next: Claim?
    /// The subnet that the operator wants the node to hold.
    package var pin: IPv4Block?
    /// The node's agreement key and the IDs of its cluster keys. Nil if the node does not encrypt.
    package var security: NodeSecurity?
    /// The node's roster stamp and voucher. Nil if its cluster has no keys, and in some stored records.
    package var access: NodeAccess?

    package init(
        nodeID: NodeID, publicKey: [UInt8], version: RecordVersion, name: String, role: NodeRole = .member,
        fingerprint: UInt64, endpoint: Endpoint, publicIP: AnyIPAddress, backend: BackendData, software: String,
        claim: Claim? = nil, next: Claim? = nil, pin: IPv4Block? = nil, security: NodeSecurity? = nil
    ) {
        self.nodeID = nodeID
        self.publicKey = publicKey
        self.version = version
        self.name = name
        self.role = role
        self.fingerprint = fingerprint
        endpoints = [endpoint]
        publicIPs = [publicIP]
        tunnels = [backend]
        self.software = software
        self.claim = claim
        self.next = next
        self.pin = pin
        self.security = security
    }

    /// Creates a record from its header alone.
    init(nodeID: NodeID, publicKey: [UInt8], version: RecordVersion) {
        self.nodeID = nodeID
        self.publicKey = publicKey
        self.version = version
        name = ""
        role = .member
        fingerprint = 0
        software = ""
        endpoints = []
        publicIPs = []
        tunnels = []
    }

    /// The first endpoint. Port 0 if there is none.
    package var endpoint: Endpoint {
        get { endpoints.first ?? Endpoint(address: .unspecified, port: 0) }
        set { endpoints = [newValue] + endpoints.dropFirst() }
    }

    /// The first public address. Unspecified if there is none.
    package var publicIP: AnyIPAddress {
        get { publicIPs.first ?? .unspecified }
        set { publicIPs = [newValue] + publicIPs.dropFirst() }
    }

    /// The first tunnel. `alloc` if there is none.
    package var backend: BackendData {
        get { tunnels.first ?? .alloc }
        set { tunnels = [newValue] + tunnels.dropFirst() }
    }

    /// The node's WireGuard key and port. Nil if the node does not offer WireGuard.
    package var wireGuard: WireGuardOffer? {
        for case .wireGuard(let offer) in tunnels { return offer }
        return nil
    }

    /// Whether the node's path to a metered peer can be idle: WireGuard must share gossip's port and its mappings.
    package var pausesPaths: Bool { wireGuard?.port == endpoint.port }

    /// Whether the node can let an unused path through NAT be quiet.
    package var allowsQuiet: Bool { pausesPaths && contact == nil }

    package var canBeContact: Bool { relaysPackets && !isMetered && !isBehindNAT && role != .departed }

    package var claimant: Claimant? { claim.map { Claimant(nodeID: nodeID, claim: $0) } }

    /// The node's current claim, and its next claim if it is preparing a move.
    package var claimants: [Claimant] { [claim, next].compactMap { $0.map { Claimant(nodeID: nodeID, claim: $0) } } }

    /// The node's claim on exactly this subnet.
    package func claimant(on subnet: IPv4Block) -> Claimant? { claimants.first { $0.claim.subnet == subnet } }
}

/// The properties of a node's underlay interface that its neighbours on the link need. Both nodes of a pair read both
/// records, so they make the same choice.
package struct NodeLink: Hashable, Sendable {
    /// The interface's MAC address. Nil if it has none.
    package var hardwareAddress: MACAddress?
    /// Whether the record's first IPv6 address is on that interface.
    package var hasIPv6Network: Bool
    /// Whether the node declines plain routes. True with --no-plain-routes, and while some connections cannot take a
    /// plain route.
    package var declinesPlainRoutes: Bool
    /// The interface's MTU in bytes. Nil in some stored records.
    package var mtu: UInt16?

    package init(
        hardwareAddress: MACAddress?, hasIPv6Network: Bool = false, declinesPlainRoutes: Bool = false,
        mtu: UInt16? = nil
    ) {
        self.hardwareAddress = hardwareAddress
        self.hasIPv6Network = hasIPv6Network
        self.declinesPlainRoutes = declinesPlainRoutes
        self.mtu = mtu
    }
}

/// The part of a node's signed record that lets peers send it cluster keys, and shows which keys it has.
package struct NodeSecurity: Hashable, Sendable {
    /// An X25519 public key, 32 bytes. New cluster keys are encrypted to it.
    package var agreementKey: [UInt8]
    /// The ids of the node's cluster keys. It encrypts with the first.
    package var keyIDs: [UInt32]

    package static let agreementKeyLength = 32
    package static let maxKeys = 16

    package init(agreementKey: [UInt8], keyIDs: [UInt32]) {
        self.agreementKey = agreementKey
        self.keyIDs = keyIDs
    }

    var encoded: [UInt8] {
        var writer = ByteWriter(reserving: Self.agreementKeyLength + 4 * keyIDs.count)
        writer.raw(agreementKey)
        for id in keyIDs.prefix(Self.maxKeys) { writer.integer(id) }
        return writer.bytes
    }

    init(encoded: ArraySlice<UInt8>) throws(DecodingFailure) {
        var reader = ByteReader(encoded)
        agreementKey = Array(try reader.slice(Self.agreementKeyLength))
        keyIDs = []
        while reader.remaining > 0, keyIDs.count < Self.maxKeys { keyIDs.append(try reader.integer()) }
    }
}
