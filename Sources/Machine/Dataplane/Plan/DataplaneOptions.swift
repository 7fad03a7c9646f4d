internal import Addressing
package import LeaseLedger
package import Netlink

/// The operator's options that shape the plan, and that neither the cluster's settings nor the node's record tell.
package struct DataplaneOptions: Codable, Hashable, Sendable {
    /// The underlay's interface, if the operator chose it.
    package var interface: String?
    package var device: String?
    package var mtu: UInt32?
    package var learning = false
    package var gbp = false
    package var udpChecksum = true
    package var blackhole = false
    /// True with --require-encryption, and false with only --backend wireguard. Nil if the operator has not asked for
    /// encryption.
    package var requiresEncryption: Bool?
    /// True if the operator has named a backend other than auto.
    package var namesBackend: Bool?
    /// True if the operator has given --backend auto, which allows cleartext in the LAN even in an encrypted cluster.
    package var trustsLAN: Bool?
    /// True if the operator has given --no-plain-routes.
    package var declinesPlainRoutes: Bool?
    /// True if the machine offers WireGuard in a VXLAN cluster because its address is public.
    package var addsWireGuard: Bool?
    /// True if it does not, because something on the machine is in the way, such as a rule for the VXLAN device.
    package var isWireGuardObstructed: Bool?

    package init() {}

    package func isAutomatic(in settings: NetworkSettings) -> Bool {
        settings.isAutomatic && settings.backend == .vxlan && (namesBackend != true || settings.encryption == .required)
    }

    package func requiresEncryption(in settings: NetworkSettings) -> Bool {
        requiresEncryption == true || settings.encryption == .required && trustsLAN != true
    }

    fileprivate func addsWireGuard(in settings: NetworkSettings) -> Bool {
        addsWireGuard == true && settings.isPlainVXLAN
    }

    /// Whether the node offers WireGuard to its peers. It can do so whatever the cluster's backend is.
    /// - Parameter isSupported: whether the kernel has WireGuard. Only auto can do without it.
    package func offersWireGuard(
        in settings: NetworkSettings, isSupported: @autoclosure () -> Bool = WireGuardOptions.isSupported
    ) -> Bool {
        let isAsked = requiresEncryption != nil || requiresEncryption(in: settings) || addsWireGuard(in: settings)
        return settings.backend == .wireGuard || isAsked && settings.backend.carriesPackets
            || isAutomatic(in: settings) && isSupported()
    }

    /// The tunnels that the node may have beside the cluster's backend, even if its record lists none.
    package func extraTunnels(in settings: NetworkSettings?) -> [BackendKind] {
        requiresEncryption != nil || addsWireGuard == true || settings?.isAutomatic == true ? [.wireGuard] : []
    }

    /// Infers the options from what a stopped feltd left in the kernel.
    /// - Parameter configuration: the node's, with default options.
    package init(leftBy configuration: DataplaneConfiguration, devices: [Link], routes: [Route], underlay: Underlay) {
        blackhole = routes.contains {
            $0.type == Route.blackhole && $0.destination.v4 != configuration.settings.pool.network
        }
        var isEncrypted: Set<Bool> = []
        for link in devices {
            guard let tunnel = Tunnels.kind(of: link)?.init(configuration)?.traits else { continue }
            isEncrypted.insert(tunnel.isEncrypted)
            if link.mtu + tunnel.overhead < underlay.mtu { mtu = link.mtu }
            guard let vxlan = link.vxlan else { continue }
            device = link.name
            learning = vxlan.learning
            gbp = vxlan.gbp
            udpChecksum = vxlan.udpChecksum
        }
        requiresEncryption = isEncrypted == [true] && !routes.contains { $0.interfaceIndex == underlay.interfaceIndex }
    }
}

extension NetworkSettings {
    /// Whether members that name no backend use VXLAN, and not auto.
    package var isPlainVXLAN: Bool { backend == .vxlan && !isAutomatic }
}

extension DataplaneConfiguration {
    /// Sets whether a stopped node offers WireGuard. Its record alone does not tell: the stored record of a node without
    /// a subnet may be outdated or missing.
    /// - Parameter devices: the network's own.
    package mutating func restoreOffer(_ recorded: WireGuardOffer?, options: DataplaneOptions?, devices: [Link]) {
        let hasTraces = recorded != nil || devices.contains { $0.kind == WireGuardTunnel.deviceKind }
        var assumed = options ?? DataplaneOptions()
        if options == nil, hasTraces { assumed.requiresEncryption = false }
        let isOffered = assumed.offersWireGuard(in: settings, isSupported: hasTraces || WireGuardOptions.isSupported)
        // Without a record, gossip's usual port is the likeliest.
        wireGuard = isOffered ? WireGuardOptions(privateKey: [], port: recorded?.port ?? 8_473) : nil
    }

    package mutating func apply(_ options: DataplaneOptions) {
        deviceName = options.device ?? settings.deviceName
        mtu = options.mtu
        blackhole = options.blackhole
        learning = options.learning
        gbp = options.gbp
        udpChecksum = options.udpChecksum
        requiresEncryption = options.requiresEncryption(in: settings)
        keepsVXLANMTU = options.addsWireGuard(in: settings)
        isAutomatic = options.isAutomatic(in: settings)
        declinesPlainRoutes = options.declinesPlainRoutes == true
    }
}
