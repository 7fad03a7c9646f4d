package import Addressing
package import Dataplane
package import Keys
package import LeaseLedger
internal import LeaseStore
package import Logging
internal import POSIX

/// feltd's validated configuration. Each setting comes from the first source that has it: flag, environment, --config
/// file, --net-conf file, flannel's imported configuration, default.
package struct FeltdConfiguration: Equatable, Sendable {
    /// A value of --join.
    package enum JoinTarget: Hashable, Sendable {
        case host(HostPort)
        case token(JoinToken)
    }

    package private(set) var instance = Instance.unnamed
    package var request = NetworkSettingsRequest()
    package var pinnedSubnet: IPv4Block?
    /// Whether the node only routes and holds no subnet.
    package var isObserver = false
    /// How long an owner must be absent before its subnet may be reclaimed when the pool is full.
    package var reclaimAfter = Duration.seconds(60)
    /// The UDP port of the WireGuard device.
    package var wireGuardPort: UInt16 = 51_820
    /// Whether peers send WireGuard's packets to gossip's port.
    package var sharesPort = true
    /// Whether peers that offer no encryption get no route.
    package var requiresEncryption = false
    /// The UDP port to which clients connect.
    package var clientPort: UInt16 = 8471
    package var relays = true
    package var isMetered = false
    /// Whether packets to peers on the same link may bypass the tunnel. False with --no-plain-routes.
    package var usesPlainRoutes = true
    package var device: String?
    package var mtu: UInt32?
    /// VXLAN's group policy extension. All nodes should agree on it.
    package var gbp = false
    /// Whether the device learns the locations of MAC addresses from incoming packets.
    package var learning = false
    /// Turn this off only for kernels with the checksum offload bug.
    package var udpChecksum = true
    package var blackhole = false
    package var forwards = false
    /// Whether containers get IPv6.
    package var wantsIPv6 = false
    package var joins: [JoinTarget] = []
    package var joinTimeout = Duration.seconds(3)
    package var name = "localhost"
    /// Whether `name` comes from the host name. False if a setting names the node.
    package var isNamedByHost = true
    package var interfaces: [String] = []
    package var interfaceExpressions: [String] = []
    package var canReach: AnyIPAddress?
    package var publicIP: AnyIPAddress?
    /// A host name in --public-ip.
    package var publicName: String?
    package var bindAddress: AnyIPAddress?
    package var bindPort: UInt16 = 8473
    package var keyFile: String?
    package var insecure = false
    /// Whether to look for the cluster on the local network by multicast.
    package var discovers = false
    /// Whether the node may search its LANs for missing peers. False with --no-discover.
    package var allowsMulticast = true
    package var stateDirectory = Instance.unnamed.stateDirectory
    package var runDirectory = Instance.unnamed.runDirectory
    /// Whether containers' names are published and resolved on this machine. False with --no-names.
    package var hasNames = true
    package var dnsPort: UInt16 = 8453
    package var subnetFile = Instance.unnamed.subnetFile
    package var masquerades = false
    /// Whether to add rules to other firewalls so that peers can reach this machine's containers.
    package var keepsRuntimeRules = true
    /// Addresses outside the cluster that may reach containers.
    package var allowedSources: [AnyIPBlock] = []
    package var filtersTunnels = true
    package var tracksTunnel = false
    package var forwardsContainers = false
    /// The CNI configuration to keep up to date. Nil if there is none.
    package var cniConfiguration: String?
    /// The id of the group whose members may read over the control socket.
    package var controlGroup: UInt32?
    /// The folder of executables that run on events.
    package var hooks: String?
    package var logLevel = Logger.Level.info
    package var logFormat = LogFormat.text
    /// Whether the machine's settings were imported from flannel.
    private var isImported = false
    /// Wrong settings that may be stored on a working machine. A new machine refuses them; an upgrade must not stop one
    /// that has state.
    package var warnings: [ConfigurationError] = []
    /// A sentence for each retired setting, and each key of --net-conf that has no effect.
    package private(set) var leftOut: [String] = []

    /// - Parameters:
    ///   - flags: the settings from the command line. Switches are "true".
    ///   - environment: variables named FELTD_… are settings. An empty one counts as not set, because systemd's
    ///     EnvironmentFile= leaves such variables.
    ///   - hostName: the node's name if no setting names it.
    ///   - objections: what the caller has found wrong. They are treated as `warnings` describes.
    ///   - unset: the settings that are about to leave the --config file.
    package init(
        flags: [Setting: [String]], environment: [String: String], hostName: String?,
        objections: [ConfigurationError] = [], unset: Set<Setting> = []
    ) throws(ConfigurationError) {
        var chosen: [Setting: NamedValue] = [:]
        for (setting, values) in flags { chosen[setting] = NamedValue(input: setting.flag, values: values) }
        for (key, value) in environment.sorted(by: { $0.key < $1.key }) where key.hasPrefix("FELTD_") {
            guard let setting = Setting.allCases.first(where: { $0.environmentName == key }) else {
                throw ConfigurationError(key, "unknown environment variable of feltd; see feltd --help")
            }
            if chosen[setting] == nil, !value.trimmed.isEmpty {
                chosen[setting] = NamedValue(input: key, values: [value])
            }
        }
        var objections = objections
        var file: ConfigurationFile?
        if let config = chosen[.config] {
            let reader = ConfigurationReader(named: config)
            file = try ConfigurationFile(reader)
            chosen.merge(try file?.settings(without: unset) ?? [:]) { mine, _ in mine }
            objections += reader.objections
        }
        if let netConf = chosen[.netConf] {
            let reader = ConfigurationReader(named: netConf, setting: .netConf)
            let flannel = try ConfigurationFile(reader).flannelSettings()
            chosen.merge(flannel.settings) { mine, _ in mine }
            leftOut = flannel.leftOut
            objections += reader.objections
        }
        if let hostName, !hostName.isEmpty { name = hostName }
        objections += try apply(chosen)
        let imported = StateDirectory(stateDirectory)[.importedSettings]
        isImported = Files.exists(imported)
        if isImported {
            objections += try apply(ConfigurationFile(path: imported).settings().filter { chosen[$0.key] == nil })
        }
        if let objection = objections.first, !hasState { throw objection }
        warnings = objections
        for setting in waysToJoin where chosen[setting] == nil && !unset.contains(setting) {
            let variable = environment[setting.environmentName].map { _ in setting.environmentName }
            guard let place = variable ?? file?.emptyPlace(of: setting), !hasState else { continue }
            throw ConfigurationError(
                place,
                "is empty, so this machine would create a new cluster; give it a value, or remove it if you want a new cluster"
            )
        }
        try checkTogether(chosen)
    }

    /// The settings for want of which a new machine founds a cluster. A template may have left them empty by mistake.
    private var waysToJoin: [Setting] {
        guard joins.isEmpty else { return [] }
        return (discovers ? [] : [.join, .discover]) + (insecure ? [] : [.keyFile])
    }

    /// - Returns: the readers' objections.
    private mutating func apply(_ chosen: [Setting: NamedValue]) throws(ConfigurationError) -> [ConfigurationError] {
        var objections: [ConfigurationError] = []
        for row in Setting.table {
            guard let named = chosen[row.setting] else { continue }
            if row.isRetired { leftOut.append("\(named.input) is left out: it no longer has an effect, so remove it") }
            let reader = ConfigurationReader(named: named, setting: row.setting)
            do { try row.apply(&self, reader) } catch { throw error as? ConfigurationError ?? reader.fail("\(error)") }
            objections += reader.objections
        }
        return objections
    }

    /// Whether the operator has chosen how packets travel. Otherwise feltd encrypts them where it can.
    package var namesBackend: Bool { request.backend != nil || request.directRouting == true || isImported }

    /// Whether feltd has run on this machine.
    package var hasState: Bool { [.database, .cluster].contains(where: StateDirectory(stateDirectory).has) }

    /// The only address on which gossip listens. Nil if it listens on all.
    package var boundAddress: AnyIPAddress? { bindAddress?.isUnspecified == true ? nil : bindAddress }

    package var token: JoinToken? {
        joins.lazy.compactMap { if case .token(let token) = $0 { token } else { nil } }.first
    }

    package var dataplaneOptions: DataplaneOptions {
        var options = DataplaneOptions()
        options.device = device
        options.mtu = mtu
        options.blackhole = blackhole
        options.learning = learning
        options.gbp = gbp
        options.udpChecksum = udpChecksum
        if requiresEncryption || request.backend == .wireGuard { options.requiresEncryption = requiresEncryption }
        if request.backend != nil, !request.isAutomatic { options.namesBackend = true }
        if request.isAutomatic { options.trustsLAN = true }
        if !usesPlainRoutes { options.declinesPlainRoutes = true }
        return options
    }

    mutating func use(_ instance: Instance) {
        self.instance = instance
        stateDirectory = instance.stateDirectory
        runDirectory = instance.runDirectory
        subnetFile = instance.subnetFile
    }
}

/// Checks that involve several settings.
extension FeltdConfiguration {
    func checkTogether(_ chosen: [Setting: NamedValue]) throws(ConfigurationError) {
        let settings: NetworkSettings
        do {
            settings = try request.resolved()
        } catch {
            throw ConfigurationError(input(of: error, chosen), error.description)
        }
        // Without --network, only a new cluster has the default. Any other network is checked once it is known.
        let createsCluster = chosen[.join] == nil && !discovers && !hasState
        if request.network != nil || createsCluster {
            try checkPinnedSubnet(in: settings, named: chosen[.subnet]?.input)
        }
        if isObserver, pinnedSubnet != nil {
            throw ConfigurationError(
                chosen[.observer]?.input ?? Setting.observer.flag,
                "contradicts \(chosen[.subnet]?.input ?? Setting.subnet.flag): an observer holds no subnet; leave one out"
            )
        }
        if settings.backend == .vxlan, settings.vxlanPort == bindPort {
            let named = [Setting.vxlanPort, .bind].compactMap { chosen[$0]?.input }.first
            throw ConfigurationError(
                named ?? Setting.vxlanPort.flag,
                "gossip and VXLAN would both use UDP port \(bindPort); change --bind or --vxlan-port")
        }
        if dataplaneOptions.offersWireGuard(in: settings), [bindPort, settings.vxlanPort].contains(wireGuardPort) {
            throw ConfigurationError(
                chosen[.wireguardPort]?.input ?? Setting.wireguardPort.flag,
                "WireGuard cannot use UDP port \(wireGuardPort), which gossip or VXLAN uses; choose another")
        }
        if requiresEncryption, settings.backend == .alloc {
            throw ConfigurationError(
                chosen[.requireEncryption]?.input ?? Setting.requireEncryption.flag,
                "contradicts --backend alloc, which creates no tunnels; leave one out")
        }
        if publicName != nil, settings.backend == .hostGateway {
            throw ConfigurationError(
                chosen["public-ip"]?.input ?? "--public-ip",
                "is a name, but host-gw routes by the interface's own address; leave it out or use --backend auto")
        }
        if !usesPlainRoutes, settings.backend == .hostGateway || settings.directRouting {
            throw ConfigurationError(
                chosen["no-plain-routes"]?.input ?? "--no-plain-routes",
                "contradicts \(settings.directRouting ? "--direct-routing" : "--backend host-gw"); leave one out")
        }
        if discovers, !allowsMulticast {
            throw ConfigurationError(
                chosen[.discover]?.input ?? Setting.discover.flag, "contradicts --no-discover: leave one of them out")
        }
        if discovers, let bindAddress = boundAddress {
            throw ConfigurationError(
                chosen[.discover]?.input ?? Setting.discover.flag,
                "cannot receive multicast while bound to \(bindAddress); leave the address of --bind out")
        }
        try checkIPv6(settings, chosen)
        try checkKeys(chosen)
    }

    private func checkIPv6(_ settings: NetworkSettings, _ chosen: [Setting: NamedValue]) throws(ConfigurationError) {
        let (pool, least) = (settings.pool, IPFamily.v6.minMTU)
        if let network = request.ipv6Network, network.prefixLength > pool.maxIPv6PrefixLength,
            request.network != nil || token == nil && !hasState
        {
            throw ConfigurationError(
                chosen[.ipv6Network]?.input ?? Setting.ipv6Network.flag,
                "\(network) is too small: each /\(pool.subnetLength) of \(pool.network) needs a /64; give a /\(pool.maxIPv6PrefixLength) or larger, or a smaller --network"
            )
        }
        if wantsIPv6, let mtu, mtu < least {
            throw ConfigurationError(
                chosen["mtu"]?.input ?? "--mtu",
                "an MTU of \(mtu) is too small for IPv6, which needs \(least); raise it, or leave --ipv6 out")
        }
    }

    /// Throws if the operator's pin is not one of the cluster's subnets. A joining node calls this once it knows them.
    package func checkPinnedSubnet(
        in settings: NetworkSettings, named input: String? = nil
    ) throws(ConfigurationError) {
        let pool = settings.pool
        guard let pinnedSubnet, pool.slot(of: pinnedSubnet) == nil else { return }
        throw ConfigurationError(
            input ?? Setting.subnet.flag,
            "\(pinnedSubnet) is not a subnet of network \(pool.network); "
                + "give a /\(pool.subnetLength) from \(pool.subnetMin) to \(pool.subnetMax)")
    }

    private func checkKeys(_ chosen: [Setting: NamedValue]) throws(ConfigurationError) {
        func input(_ setting: Setting) -> String { chosen[setting]?.input ?? setting.flag }
        let tokens = joins.count { if case .token = $0 { true } else { false } }
        if tokens > 1 { throw ConfigurationError(input(.join), "contains more than one token; give only one") }
        guard insecure else { return }
        if keyFile != nil {
            throw ConfigurationError(input(.insecure), "contradicts \(input(.keyFile)): leave one of them out")
        }
        if tokens > 0 {
            throw ConfigurationError(
                input(.insecure), "contradicts the token in \(input(.join)): leave one of them out")
        }
    }

    /// The setting that is most likely wrong.
    private func input(of error: SubnetPoolError, _ chosen: [Setting: NamedValue]) -> String {
        let candidates: [Setting] =
            switch error {
            case .subnetLengthOutOfRange: [.subnetLen, .network]
            case .networkTooSmall: [.network]
            case .outsideNetwork("minimum", _, _), .unaligned("minimum", _, _): [.subnetMin, .subnetLen, .network]
            case .outsideNetwork, .unaligned: [.subnetMax, .subnetLen, .network]
            case .minimumAboveMaximum: [.subnetMin, .subnetMax, .network]
            }
        return candidates.lazy.compactMap { chosen[$0]?.input }.first ?? candidates[0].flag
    }
}

/// The format of log lines.
package enum LogFormat: String, Sendable, CaseIterable {
    case text
    case json
}
