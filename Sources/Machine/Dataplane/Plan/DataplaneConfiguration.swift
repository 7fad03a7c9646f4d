package import Addressing
package import DataPath
package import LeaseLedger

/// Everything that decides how this node's kernel should look, apart from its peers and its underlay.
package struct DataplaneConfiguration: Hashable, Sendable {
    package var instance: Instance
    package var settings: NetworkSettings
    /// The VXLAN device, at most 15 bytes.
    package var deviceName: String
    /// Overrides the MTU that the underlay leaves, in bytes.
    package var mtu: UInt32?
    package var learning: Bool
    package var gbp: Bool
    /// Whether VXLAN's packets get a UDP checksum. Off only for kernels with the checksum-offload bug.
    package var udpChecksum: Bool
    /// Adds a route of last resort that drops packets for unused addresses of this node's subnet.
    package var blackhole: Bool
    /// Turns IPv4 forwarding on. If false, it is only checked.
    package var forwards: Bool
    /// Whether the firewall makes the interfaces forward the containers' packets. See `Forwarding`.
    package var forwardsContainers = false
    /// Whether a VXLAN device may exist only on a kernel that can filter its packets. False with --no-tunnel-filter.
    package var needsFilter = false
    package var vtepMAC: MACAddress
    /// The key and ports of the WireGuard device. Nil if this node does not offer WireGuard.
    package var wireGuard: WireGuardOptions?
    /// Whether peers that can be reached only without encryption get no route.
    package var requiresEncryption = false
    /// Whether containers keep VXLAN's MTU although the node offers WireGuard. Its routes then have the smaller one.
    var keepsVXLANMTU = false
    /// --backend auto. See `Pairing`.
    package var isAutomatic = false
    /// See `NodeLink.declinesPlainRoutes`.
    package var declinesPlainRoutes = false
    /// The subnet of this node's containers. Nil for an observer, and as long as the node holds no subnet.
    package var ownSubnet: IPv4Block?
    /// The machines that flannel's leases name, by subnet. They identify flannel's plain routes.
    package var flannelGateways: [IPv4Block: IPv4Address] = [:]
    /// Known even without --ipv6, so that the entries of an earlier instance can be removed.
    package var ipv6Pool: IPv6Pool?
    /// Whether this node's containers have IPv6.
    package var hasIPv6 = false
    /// The IPv6 address at which a node with an IPv4 underlay meets peers without IPv4. Nil while there are none.
    package var secondAddress: AnyIPAddress?

    package init(
        instance: Instance = .unnamed, settings: NetworkSettings, deviceName: String? = nil, mtu: UInt32? = nil,
        learning: Bool = false, gbp: Bool = false, udpChecksum: Bool = true, blackhole: Bool = false,
        forwards: Bool = false, vtepMAC: MACAddress, ownSubnet: IPv4Block? = nil
    ) {
        self.instance = instance
        self.settings = settings
        self.deviceName = deviceName ?? settings.deviceName
        self.mtu = mtu
        self.learning = learning
        self.gbp = gbp
        self.udpChecksum = udpChecksum
        self.blackhole = blackhole
        self.forwards = forwards
        self.vtepMAC = vtepMAC
        self.ownSubnet = ownSubnet
    }

    /// This node's tunnels, the preferred one last. A node that requires encryption has no other tunnels, so nothing
    /// unencrypted reaches its pods either.
    var offered: [any Tunnel] {
        Tunnels.all.compactMap { $0.init(self) }.filter { $0.traits.isEncrypted || !requiresEncryption }
    }

    package var tunnels: [TunnelTraits] { offered.map(\.traits) }

    /// Whether feltd sets up devices and routes. False if the node only holds a lease.
    package var changesKernel: Bool { settings.backend.carriesPackets }

    package var ownership: Ownership {
        Ownership(instance: instance, settings: settings, offers: tunnels.map(\.kind), ipv6Network: ipv6Pool?.network)
    }

    /// The cluster's network in each family that this node's containers have.
    package var networks: [AnyIPBlock] {
        [AnyIPBlock(settings.pool.network), hasIPv6 ? ipv6Pool?.network : nil].compactMap(\.self)
    }

    package var ownPrefixes: [AnyIPBlock] {
        ownSubnet.map { [AnyIPBlock($0), hasIPv6 ? ipv6Pool?.subnet(beside: $0) : nil].compactMap(\.self) } ?? []
    }

    /// Takes from the records what concerns IPv6.
    package mutating func followIPv6(of own: NodeRecord, among table: RecordTable, clusterID: UInt64) {
        ipv6Pool = IPv6Pool(settings, clusterID: clusterID)
        hasIPv6 = own.hasIPv6
        guard own.publicIP.family == .v4, let address = own.address(in: .v6) else { return }
        let isNeeded = table.all.contains { peer in
            peer.record.publicIP.family == .v6 && peer.nodeID != own.nodeID
                && table.standingClaim(of: peer.nodeID) != nil
                && !encryptsBeyondLink(to: peer.record)
        }
        secondAddress = isNeeded ? address : nil
    }

    /// Whether the cluster's backend sends packets as they are. Then peers route to a machine's own address, and no
    /// device has the base address of its subnet.
    package var lacksCommonDevice: Bool { settings.backend.lacksDevice }

    /// Whether a peer without a route may be one to which packets must be encrypted.
    var isFenced: Bool { isAutomatic || requiresEncryption || wireGuard != nil }

    /// Whether both nodes encrypt whatever leaves their link.
    func encryptsBeyondLink(to peer: NodeRecord) -> Bool {
        isAutomatic && peer.tunnels.contains { $0.kind == .automatic }
    }

    /// - Parameter mark: that of a peer with --backend auto.
    func allowsCleartext(with mark: BackendData) -> Bool {
        !requiresEncryption && mark == .automatic(requiresEncryption: false)
    }

    /// Whether probes decide between plain routes and a tunnel. They need an address in the overlay.
    package var triesPlainRoutes: Bool {
        ownSubnet != nil && settings.backend == .vxlan
            && (settings.directRouting || isAutomatic)
    }

    /// --direct-routing says that plain routes work, until probes say otherwise.
    package var firstPlainRouteState: PlainRouteState { settings.directRouting ? .works : .unproven }

    /// Whether plain routes may be wanted, so that it matters which peers are on-link.
    package var usesPlainRoutes: Bool { tunnels.contains { $0.device == nil } }
}

extension DataplaneConfiguration {
    /// The smallest MTU that every IPv4 host must accept (RFC 791 §3.1).
    package static let minMTU: UInt32 = 576

    /// The largest header of the tunnels that this node offers. With auto, a new kernel must not change it.
    private var largestOverhead: UInt32 {
        if isAutomatic { return WireGuardTunnel.overhead }
        let counted = tunnels.filter { $0.kind != .secondVXLAN && !($0.isEncrypted && keepsVXLANMTU) }
        return counted.map(\.overhead).max() ?? 0
    }

    /// The largest packet of a pod that the underlay carries, in bytes.
    private func carriedMTU(over underlay: Underlay, overhead: UInt32) -> UInt32 {
        let headers = overhead > 0 ? overhead + underlay.address.family.extraHeader : 0
        return underlay.mtu > headers ? underlay.mtu - headers : 0
    }

    /// Why containers cannot have IPv6 over this underlay. The kernel takes IPv6 off a device with a smaller MTU.
    package func ipv6MTUProblem(over underlay: Underlay) -> String? {
        let (least, overhead) = (IPFamily.v6.minMTU, max(largestOverhead, tunnels.map(\.overhead).max() ?? 0))
        guard let mtu = try? effectiveMTU(over: underlay, overhead: overhead), mtu < least else { return nil }
        return
            "IPv6 needs an MTU of \(least), and \(quoted(underlay.name)) with its \(underlay.mtu) leaves containers \(mtu); raise its MTU, or leave --ipv6 out"
    }

    /// A warning if --mtu is larger than the underlay carries.
    func mtuNote(over underlay: Underlay) -> DataplaneNote? {
        let carried = carriedMTU(over: underlay, overhead: largestOverhead)
        guard let mtu, mtu > carried else { return nil }
        let effect =
            largestOverhead > 0
            ? "\(carried) is used instead" : "larger packets of pods are dropped or cut into fragments"
        return DataplaneNote(
            subject: "--mtu",
            message: "\(mtu) is more than \(underlay.name) with its MTU of \(underlay.mtu) carries: \(effect); "
                + "raise the MTU of \(underlay.name), or give --mtu at most \(carried)")
    }

    /// The MTU of pods, or of a tunnel's device, in bytes. No tunnel can exceed what its link leaves.
    /// - Parameter overhead: of the tunnel. Nil for pods: their packets have to fit every tunnel.
    package func effectiveMTU(
        over underlay: Underlay, overhead: UInt32? = nil
    ) throws(DataplaneError) -> UInt32 {
        let overhead = overhead ?? largestOverhead
        let carried = carriedMTU(over: underlay, overhead: overhead)
        let chosen = mtu.map { overhead > 0 ? min($0, carried) : $0 } ?? carried
        guard chosen >= Self.minMTU else {
            throw .mtuTooSmall(chosen, override: mtu, underlay: underlay)
        }
        return chosen
    }

    /// Throws if the cluster's network overlaps the LAN.
    package func checkNetwork(over underlay: Underlay) throws(DataplaneError) {
        guard let lan = underlay.lan(overlapping: settings.pool.network) else { return }
        throw .networkIsUnderlay(settings.pool.network, lan: lan, on: underlay.name)
    }

    /// Throws if the name is invalid or the underlay's. The device with this name may be deleted.
    package func checkDeviceName(over underlay: Underlay) throws(DataplaneError) {
        let bytes = deviceName.utf8
        guard (1...15).contains(bytes.count), deviceName != ".", deviceName != "..",
            bytes.allSatisfy({ $0 > 0x20 && $0 < 0x7F && $0 != UInt8(ascii: "/") && $0 != UInt8(ascii: ":") })
        else { throw .deviceNameInvalid(deviceName) }
        guard deviceName != underlay.name else { throw .deviceIsUnderlay(deviceName) }
    }
}
