internal import Addressing
internal import LeaseLedger
package import Netlink

/// The operator's options that shape the plan, and that neither the cluster's settings nor the node's record tell.
package struct DataplaneOptions: Codable, Hashable, Sendable {
    package var device: String?
    package var mtu: UInt32?
    package var learning = false
    package var gbp = false
    package var udpChecksum = true
    package var blackhole = false
    /// Nil if the operator has not asked for encryption.
    package var requiresEncryption: Bool?

    package init() {}

    /// Infers the options from what a stopped feltd left in the kernel.
    /// - Parameter configuration: the node's, with default options.
    package init(leftBy configuration: DataplaneConfiguration, devices: [Link], routes: [Route], underlay: Underlay) {
        blackhole = routes.contains { $0.type == Route.blackhole }
        var isEncrypted: Set<Bool> = []
        for link in devices {
            guard let tunnel = Tunnels.kind(of: link)?.init(configuration)?.traits else { continue }
            isEncrypted.insert(tunnel.isEncrypted)
            if link.mtu + tunnel.overhead < underlay.mtu { mtu = link.mtu }
            guard let vxlan = link.vxlan else { continue }
            (device, learning, gbp, udpChecksum) = (link.name, vxlan.learning, vxlan.gbp, vxlan.udpChecksum)
        }
        requiresEncryption = isEncrypted == [true] && !routes.contains { $0.interfaceIndex == underlay.interfaceIndex }
    }
}

extension DataplaneConfiguration {
    package mutating func apply(_ options: DataplaneOptions) {
        (deviceName, mtu, blackhole) = (options.device ?? settings.deviceName, options.mtu, options.blackhole)
        (learning, gbp, udpChecksum) = (options.learning, options.gbp, options.udpChecksum)
        requiresEncryption = options.requiresEncryption == true
    }
}
