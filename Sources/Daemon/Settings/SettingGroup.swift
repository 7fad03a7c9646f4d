/// A section of feltd's help.
package enum SettingGroup: CaseIterable, Sendable {
    case common, subnets, peers, tunnels, vxlan, firewall, containers, daemon

    package var title: String {
        switch self {
        case .common: "Common options"
        case .subnets: "Subnets"
        case .peers: "Finding other machines"
        case .tunnels: "Tunnels and relays"
        case .vxlan: "VXLAN"
        case .firewall: "Firewall and forwarding"
        case .containers: "Containers and their names"
        case .daemon: "Files and logs"
        }
    }

    /// The section's settings, in the order of the help.
    package var rows: [Setting.Row] { settings.compactMap { Setting.Row(named: $0.rawValue) } }

    private var settings: [Setting] {
        switch self {
        case .common:
            [.backend, .join, "name", "public-ip", "iface", .network, "ipv6", "ip-masq", .requireEncryption, "metered"]
        case .subnets:
            [.ipv6Network, .subnet, .subnetLen, .subnetMin, .subnetMax, .observer, "reclaim-after", .netConf]
        case .peers:
            [
                "iface-regex", "iface-can-reach", .bind, .discover, "no-discover", "join-timeout", .keyFile,
                .insecure,
            ]
        case .tunnels: ["mtu", "no-plain-routes", "no-relay", .wireguardPort, "client-port"]
        case .vxlan: [.vni, .vxlanPort, .directRouting, "device", "gbp", "learning", "no-udp-checksum"]
        case .firewall:
            [
                "allow-from", "forward-containers", "ip-forward", "blackhole", "no-runtime-rules", "no-tunnel-filter",
                "track-tunnel",
            ]
        case .containers: [.cniConf, .subnetFile, "no-names", "dns-port"]
        case .daemon: [.config, .instance, .stateDir, "run-dir", "hooks", "control-group", "log-level", .logFormat]
        }
    }
}
