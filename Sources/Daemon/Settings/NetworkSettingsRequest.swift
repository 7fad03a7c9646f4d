package import Addressing
package import LeaseLedger

/// The cluster's settings, as far as the operator has named them. A joining node takes the others from the cluster.
package struct NetworkSettingsRequest: Hashable, Sendable {
    /// A named setting for which the cluster has another value.
    package struct Difference: Hashable, Sendable {
        package let setting: Setting
        /// Names the setting and both values.
        package let text: String
    }

    package var network: IPv4Block?
    package var subnetLength: Int?
    package var subnetMin: IPv4Address?
    package var subnetMax: IPv4Address?
    package var backend: BackendKind?
    /// --backend auto. `backend` is VXLAN then.
    package var isAutomatic = false
    package var vni: UInt32?
    package var vxlanPort: UInt16?
    package var directRouting: Bool?
    package var ipv6Network: AnyIPBlock?

    package init() {}

    /// How many settings are named.
    package var named: UInt8 {
        let isNamed = [
            network != nil, subnetLength != nil, subnetMin != nil, subnetMax != nil, backend != nil, vni != nil,
            vxlanPort != nil, directRouting != nil, ipv6Network != nil,
        ]
        return UInt8(isNamed.count { $0 })
    }

    /// The settings, with defaults for those that are not named.
    package func resolved() throws(SubnetPoolError) -> NetworkSettings {
        let fallback = IPv4Block(base: IPv4Address(bits: 0x0AF4_0000), prefixLength: 16)
        guard let network = network ?? fallback else { preconditionFailure("10.244.0.0/16 is a network") }
        var settings = NetworkSettings(
            pool: try SubnetPool(
                network: network, subnetLength: subnetLength, subnetMin: subnetMin, subnetMax: subnetMax),
            backend: backend ?? .vxlan, vni: vni ?? 1, vxlanPort: vxlanPort ?? 8472,
            directRouting: directRouting ?? false)
        settings.isAutomatic = isAutomatic
        if let ipv6Network, ipv6Network.prefixLength <= settings.pool.maxIPv6PrefixLength {
            settings.ipv6Network = ipv6Network
        }
        return settings
    }

    package func differences(from settings: NetworkSettings) -> [Difference] {
        func line<Value: Equatable>(_ setting: Setting, _ mine: Value?, _ theirs: Value) -> Difference? {
            guard let mine, mine != theirs else { return nil }
            return Difference(setting: setting, text: "\(setting.flag) is \(mine) here and \(theirs) in the cluster")
        }
        // Nodes can offer WireGuard besides the cluster's backend.
        let fits = backend == settings.backend || backend == .wireGuard && settings.backend != .alloc
        let label = isAutomatic ? "auto" : backend?.label
        return [
            line(.network, network, settings.pool.network), line(.subnetLen, subnetLength, settings.pool.subnetLength),
            line(.subnetMin, subnetMin, settings.pool.subnetMin), line(.subnetMax, subnetMax, settings.pool.subnetMax),
            line(.backend, fits ? nil : label, settings.isEncrypted ? "the encrypted default" : settings.backend.label),
            line(.vni, vni, settings.vni),
            line(.vxlanPort, vxlanPort, settings.vxlanPort),
            line(.directRouting, directRouting, settings.directRouting),
            line(.ipv6Network, ipv6Network?.description, settings.ipv6Network?.description ?? "derived by --ipv6"),
        ].compactMap(\.self)
    }
}
