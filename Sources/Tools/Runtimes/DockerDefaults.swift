internal import Addressing
internal import ControlAPI
internal import Documents
internal import Formats
internal import Glibc
internal import Inspection
internal import POSIX

/// Docker's daemon.json, with defaults that give every network of a Compose project a part of the machine's lease.
struct DockerDefaults {
    private let path: String
    /// The path after following symbolic links.
    let resolvedPath: String
    /// The file's contents before the change. Nil if it does not exist.
    let contents: [UInt8]?
    let mode: mode_t
    /// Whether the file may be replaced. False for a device, such as /dev/null.
    private var isReplaceable = true
    /// Where the file is kept as it was before the first change.
    var copy: String { path + ".before-felt" }

    /// The subnets that earlier runs have written, perhaps in another cluster.
    private let earlierPools: [IPv4Block]

    init(reading path: String, earlierPools: [IPv4Block]) throws {
        self.earlierPools = earlierPools
        self.path = path
        resolvedPath = Files.resolved(path)
        do throws(SystemFailure) {
            let file = try Descriptor(opening: path, flags: O_RDONLY)
            let (status, bytes) = (try file.status(), try file.read(limit: 1 << 20))
            contents = bytes
            mode = status.st_mode & 0o777
            isReplaceable = status.st_mode & S_IFMT == S_IFREG
        } catch {
            guard error.isMissing else {
                throw DocumentError(
                    path, "cannot be read: \(error.reason); name Docker's configuration with --daemon-file")
            }
            contents = nil
            mode = 0o644
        }
    }

    /// Whether Docker takes its networks from this lease, or from one that the machine may have had before.
    func hasPool(of lease: LeaseVariables) throws -> Bool {
        let network = lease.network ?? lease.subnet
        guard case .array(let pools)? = try settings["default-address-pools"] else { return false }
        return pools.contains { pool in
            guard let base = try? IPv4Block(parsing: pool["base"]?.string ?? "") else { return false }
            let isOfCluster = base.prefixLength == lease.subnet.prefixLength && network.contains(base)
            return isOfCluster || earlierPools.contains(base)
        }
    }

    private var settings: JSONValue {
        get throws { try parsed { try JSONValue(parsing: $0, repeatedKeys: .keepLast) } }
    }

    private func parsed(by parse: ([UInt8]) throws -> JSONValue) throws -> JSONValue {
        let text = InputFile.utf8(contents ?? [])
        guard !text.allSatisfy({ $0 <= UInt8(ascii: " ") }) else { return .object([:]) }
        let found: JSONValue
        do { found = try parse(text) } catch { throw DocumentError(path, "\(error)") }
        guard case .object = found else { throw DocumentError(path, "is not a JSON object; correct it first") }
        return found
    }

    /// Room for eight networks, as long as each has room for six containers.
    static func networkLength(in subnet: IPv4Block) -> Int { max(subnet.prefixLength + 3, 27) }

    /// The pools of another origin than a node's lease, as the file has them.
    func otherPools(than lease: LeaseVariables) throws -> String? {
        guard let pools = try settings["default-address-pools"], case .array(let list) = pools, !list.isEmpty,
            try !hasPool(of: lease)
        else { return nil }
        return pools.line
    }

    /// Throws if dockerd would not read the new file, or not start with it.
    private func check(_ daemon: DockerCommandLine, for lease: LeaseVariables) throws {
        if let other = daemon["--config-file"], other.hasPrefix("/"), Files.resolved(other) != resolvedPath {
            throw refusal("dockerd reads \(quoted(other)); name that file with --daemon-file")
        }
        guard isReplaceable else { throw refusal("it is not a regular file; give dockerd another --config-file") }
        for option in ["--default-address-pool", "--default-network-opt"] where daemon[option] != nil {
            throw refusal("dockerd runs with \(option), and refuses a setting that is given twice; remove the option")
        }
        if let address = daemon["--bip"].flatMap(Self.address), lease.subnet.contains(address) {
            throw refusal("dockerd's --bip gives \(lease.subnet) to docker0; restart it without that option")
        }
    }

    /// Throws if a route keeps Docker from using the subnet.
    func checkRoutes(over lease: LeaseVariables, docker: ProgramVersion?) throws {
        guard let route = try CoveringRoute.over(lease.subnet, docker: { docker }) else { return }
        let upgrade = route.isOnLink ? "" : "install Docker 20.10.15 or later, or "
        let isInUse = try hasPool(of: lease)
        throw refusal(
            "Docker would not use \(lease.subnet), because the route to \(route.destination) covers it; \(upgrade)"
                + (isInUse ? "restore \(copy) and " : "") + "run this without --compose")
    }

    /// Whether the owner had chosen that gateway mode before the first change. True if that is unknown.
    private var wasUnprotected: Bool { (try? Files.read(copy))?.contains("nat-unprotected".utf8) ?? true }

    private func refusal(_ reason: String) -> ControlError {
        ControlError(.conflict, "\(path) is unchanged: \(reason)")
    }

    private static func address(in text: String) -> IPv4Address? {
        try? IPv4Address(parsing: text.prefix { $0 != "/" })
    }

    /// The file's new text. Keeps all other settings.
    /// - Parameters:
    ///   - release: dockerd's major version. dockerd does not start with an option that it does not know.
    ///   - bridgeAddress: the address that docker0 has now, with its prefix length.
    func text(
        for lease: LeaseVariables, release: Int, isFirewallOfNftables: Bool, refusesIPv6: Bool,
        bridgeAddress: String?
    ) throws -> String {
        let length = Self.networkLength(in: lease.subnet)
        guard length <= 29 else {
            throw ControlError(
                .conflict,
                "\(lease.subnet) is too small for the networks of several projects; give feltd a --subnet-len up to 26")
        }
        // dockerd merges some values of a repeated key and replaces others, so such a file is refused.
        var settings = try parsed { try JSONValue(parsing: $0) }
        let daemon = DockerCommandLine()
        try check(daemon, for: lease)
        try placeDefaultBridge(in: &settings, outside: lease, daemon, at: bridgeAddress)
        // Earlier releases of Docker cannot divide an IPv6 pool.
        let ipv6 = release >= 27 && !refusesIPv6 ? lease.ipv6Subnet : nil
        let hadIPv6 =
            try otherPools(than: lease) == nil
            && settings["default-address-pools"]?.elements.last?["base"]?.string?.hasSuffix("/64") == true
        let pools = [("\(lease.subnet)", length)] + (ipv6.map { [("\($0)", 80)] } ?? [])
        settings["default-address-pools"] = .array(pools.map { .object(["base": .string($0), "size": .number($1)]) })
        if release >= 24 {
            try setNetworkOptions(
                in: &settings, for: lease, hasIPv6: ipv6 != nil, hadIPv6: hadIPv6, usesNftables: isFirewallOfNftables)
        }
        return settings.pretty + "\n"
    }

    /// docker0 must not use the lease, nor remember it from an earlier start.
    private func placeDefaultBridge(
        in settings: inout JSONValue, outside lease: LeaseVariables, _ daemon: DockerCommandLine, at address: String?
    ) throws {
        // dockerd refuses an address for a bridge that the user names, and for "none".
        let namesBridge = daemon["--bridge"] != nil || settings.given("bridge") != nil
        var bridge: IPv4Address?
        if case .string(let text)? = settings["bip"] { bridge = Self.address(in: text) }
        if !namesBridge, daemon["--bip"] == nil, bridge.map({ lease.subnet.contains($0) }) ?? true {
            guard bridge == nil || settings.given("fixed-cidr") == nil && settings.given("default-gateway") == nil
            else {
                throw refusal("docker0 has to leave \(lease.subnet); remove fixed-cidr and default-gateway first")
            }
            settings["bip"] = .string(address ?? "172.17.0.1/16")
        }
    }

    /// The options that every new network gets.
    private func setNetworkOptions(
        in settings: inout JSONValue, for lease: LeaseVariables, hasIPv6: Bool, hadIPv6: Bool, usesNftables: Bool
    ) throws {
        let prefix = "com.docker.network."
        var drivers = settings.given("default-network-opts") ?? .object([:])
        var options = drivers.given("bridge") ?? .object([:])
        options["\(prefix)driver.mtu"] = .string("\(lease.mtu ?? 1_450)")
        if usesNftables { options["\(prefix)bridge.gateway_mode_ipv4"] = .string("nat-unprotected") }
        if hasIPv6 || hadIPv6 { options["\(prefix)enable_ipv6"] = hasIPv6 ? .string("true") : nil }
        if usesNftables, hasIPv6 {
            options["\(prefix)bridge.gateway_mode_ipv6"] = .string("nat-unprotected")
        }
        if try !usesNftables && hasPool(of: lease) && !wasUnprotected {
            // With iptables, the mode would leave the projects open to each other.
            for family in ["ipv4", "ipv6"] {
                let key = "\(prefix)bridge.gateway_mode_\(family)"
                if options[key] == .string("nat-unprotected") { options[key] = nil }
            }
        }
        drivers["bridge"] = options
        settings["default-network-opts"] = drivers
    }
}

extension JSONValue {
    /// Returns a setting's value, or nil if it is unset. dockerd treats null and an empty string as unset.
    fileprivate func given(_ key: String) -> JSONValue? {
        self[key].flatMap { $0 == .null || $0 == .string("") ? nil : $0 }
    }
}
