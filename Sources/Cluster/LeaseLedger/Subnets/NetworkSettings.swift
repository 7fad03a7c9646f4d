package import Addressing

/// How packets reach a node's containers.
package struct BackendKind: OpenValue {
    package let rawValue: UInt8

    package init(rawValue: UInt8) { self.rawValue = rawValue }

    package static let vxlan = BackendKind(rawValue: 1)
    package static let hostGateway = BackendKind(rawValue: 2)
    /// A backend that only leases subnets and does not configure the kernel.
    package static let alloc = BackendKind(rawValue: 3)

    /// The encrypted backend. In a cluster with another backend, pairs of nodes that offer it use it between them.
    package static let wireGuard = BackendKind(rawValue: 4)

    /// A marker in the record of a node with --backend auto. It is not a tunnel, and never a cluster's backend.
    package static let automatic = BackendKind(rawValue: 5)

    package static let names: [UInt8: String] = [1: "vxlan", 2: "host-gw", 3: "alloc", 4: "wireguard"]
}

/// The settings that all nodes of a cluster share. A node that joins without settings of its own takes over the
/// cluster's.
package struct NetworkSettings: Hashable, Sendable {
    package enum Encryption: Sendable {
        /// The cluster is not an encrypted one. Each node's flags decide.
        case optional
        /// The cluster is encrypted, but this node joined it with 0.5.1. It only passes the mark on to new nodes.
        case marked
        /// This node has decided to require encryption. Peers are only ever sent `marked`.
        case required
    }

    package var pool: SubnetPool
    package var backend: BackendKind
    /// VXLAN network identifier, 1 to 16,777,215 (RFC 7348 §5).
    package var vni: UInt32
    /// UDP port of the VXLAN tunnel.
    package var vxlanPort: UInt16
    /// Whether nodes use plain routes to peers on the same LAN, and VXLAN to the others.
    package var directRouting: Bool
    /// True with --backend auto, which builds on VXLAN. Members need not agree on it: a joining node inherits it, and
    /// existing members keep their setting.
    package var isAutomatic = false
    /// Whether the cluster was created encrypted. Members need not agree on it either. Valid only with `isAutomatic`.
    package var encryption = Encryption.optional
    /// The IPv6 network from --ipv6-network. Nil if the network is derived: see `IPv6Pool`.
    package var ipv6Network: AnyIPBlock?
    /// Fields of later releases, by tag. They are stored and sent unchanged.
    package private(set) var unknown: [UInt8: [UInt8]] = [:]

    /// The VXLAN device's default name. It is the same as flannel's, so that tools and firewall rules written for
    /// flannel still work.
    package var deviceName: String { "flannel.\(vni)" }

    package var isEncrypted: Bool { encryption != .optional }

    /// Whether the cluster is encrypted, and this member allows no cleartext.
    package func isEncrypted(for member: NodeRecord) -> Bool {
        isEncrypted && member.tunnels.contains(.automatic(requiresEncryption: true))
    }

    /// The same settings for a new encrypted cluster. It has auto's mark too, with which 0.5.1 can join it.
    package var encrypted: NetworkSettings {
        var settings = self
        settings.isAutomatic = true
        settings.encryption = .required
        return settings
    }

    /// The same settings without either mark.
    package var unmarked: NetworkSettings {
        var settings = self
        settings.isAutomatic = false
        settings.encryption = .optional
        return settings
    }

    package init(
        pool: SubnetPool, backend: BackendKind = .vxlan, vni: UInt32 = 1, vxlanPort: UInt16 = 8472,
        directRouting: Bool = false
    ) {
        self.pool = pool
        self.backend = backend
        self.vni = vni
        self.vxlanPort = vxlanPort
        self.directRouting = directRouting
    }

    /// Returns the tunnels that a node with these settings publishes in its record.
    /// - Parameter wireGuard: the node's WireGuard tunnel, if it offers one in addition to the cluster's backend.
    package func tunnels(vtepMAC: MACAddress, wireGuard: WireGuardOffer? = nil) -> [BackendData] {
        let besides = wireGuard.map { [BackendData.wireGuard($0)] } ?? []
        return switch backend {
        case .vxlan: [.vxlan(vni: vni, vtepMAC: vtepMAC)] + besides
        case .hostGateway: [.hostGateway] + besides
        case .alloc: [.alloc]
        case .wireGuard: besides
        default: [.other(backend, [])]
        }
    }

    /// Whether two settings agree in all fields that members must share.
    package func agrees(with other: NetworkSettings) -> Bool {
        var same = other.unmarked
        same.unknown = unknown
        return unmarked == same
    }

    /// Merges the fields of later releases that `other` has. If the values differ, the lexicographically greater value
    /// wins, so all nodes end with the same value. A field that can change must therefore begin with a version number.
    package mutating func merge(unknownOf other: NetworkSettings) {
        unknown.merge(other.unknown) { $0.lexicographicallyPrecedes($1) ? $1 : $0 }
    }
}

/// The encoded settings: fields of tag 1 · length 2 · value, big-endian. A later release can add tags, and this release
/// keeps unknown tags. The values of known tags never change their format.
///
///     1 pool: network 4, its length 1, subnet length 1, first subnet 4, last subnet 4 · 2 backend 1 · 3 VNI 4 ·
///     4 VXLAN port 2 · 5 direct routing 1 · 6 auto: empty · 7 IPv6 network: family 1, base 16, length 1 ·
///     8 encrypted: this node requires it 1
extension NetworkSettings {
    private enum Tag: UInt8 {
        case pool = 1
        case backend, vni, vxlanPort, directRouting, automatic, ipv6Network, encrypted
    }

    /// The longest encoding that is accepted. Together with the longest record it fits one datagram.
    package static let maxEncodedBytes = 160

    package var encoded: [UInt8] {
        var writer = ByteWriter(reserving: 64)
        writer.field(Tag.pool.rawValue) {
            $0.block(pool.network)
            $0.integer(UInt8(pool.subnetLength))
            $0.integer(pool.subnetMin.bits)
            $0.integer(pool.subnetMax.bits)
        }
        writer.field(Tag.backend.rawValue) { $0.integer(backend.rawValue) }
        writer.field(Tag.vni.rawValue) { $0.integer(vni) }
        writer.field(Tag.vxlanPort.rawValue) { $0.integer(vxlanPort) }
        writer.field(Tag.directRouting.rawValue) { $0.integer(UInt8(directRouting ? 1 : 0)) }
        if isAutomatic { writer.field(Tag.automatic.rawValue) { _ in } }
        if let ipv6Network {
            writer.field(Tag.ipv6Network.rawValue) {
                $0.address(ipv6Network.base)
                $0.integer(UInt8(ipv6Network.prefixLength))
            }
        }
        if isEncrypted { writer.field(Tag.encrypted.rawValue) { $0.integer(UInt8(encryption == .required ? 1 : 0)) } }
        for (tag, value) in unknown.sorted(by: { $0.key < $1.key }) { writer.field(tag) { $0.raw(value) } }
        return writer.bytes
    }

    package init(encoded: [UInt8]) throws(DecodingFailure) {
        guard encoded.count <= Self.maxEncodedBytes else { throw .lengthOutOfRange }
        var reader = ByteReader(encoded)
        var fields: [UInt8: [UInt8]] = [:]
        while reader.remaining > 0 {
            let (tag, value) = try reader.field()
            fields[tag] = Array(value)
        }
        func value(of tag: Tag) -> ByteReader { ByteReader(fields.removeValue(forKey: tag.rawValue) ?? []) }

        var subnets = value(of: .pool)
        let network = try subnets.block()
        let subnetLength = Int(try subnets.integer(UInt8.self))
        let first = IPv4Address(bits: try subnets.integer())
        let last = IPv4Address(bits: try subnets.integer())
        var backend = value(of: .backend)
        var vni = value(of: .vni)
        var port = value(of: .vxlanPort)
        var direct = value(of: .directRouting)
        guard
            let pool = try? SubnetPool(network: network, subnetLength: subnetLength, subnetMin: first, subnetMax: last)
        else { throw .valueOutOfRange }
        self.init(
            pool: pool, backend: BackendKind(rawValue: try backend.integer()), vni: try vni.integer(),
            vxlanPort: try port.integer(), directRouting: try direct.integer(UInt8.self) != 0)
        guard (1..<1 << 24).contains(self.vni), vxlanPort != 0 else { throw .valueOutOfRange }
        isAutomatic = fields.removeValue(forKey: Tag.automatic.rawValue) != nil
        // 0.5.1 spreads this tag into any cluster that it meets, but not auto's.
        if let value = fields.removeValue(forKey: Tag.encrypted.rawValue), isAutomatic {
            encryption = value.first == 1 ? .required : .marked
        }
        if fields[Tag.ipv6Network.rawValue] != nil {
            var named = value(of: .ipv6Network)
            guard
                let block = AnyIPBlock(
                    containing: try named.address(), prefixLength: Int(try named.integer(UInt8.self))),
                block.isRoutableIPv6, block.prefixLength <= pool.maxIPv6PrefixLength
            else { throw .valueOutOfRange }
            ipv6Network = block
        }
        unknown = fields
    }
}
