internal import Addressing
internal import ControlAPI
internal import Documents
internal import Glibc
internal import Netlink
internal import POSIX

/// Docker's daemon.json, with defaults that give every network of a Compose project a part of the machine's lease.
struct DockerDefaults {
    private let path: String
    /// Where the file is, if the path is a link.
    let place: String
    /// The file's present text. Nil if there is none.
    let present: [UInt8]?
    let mode: mode_t
    /// Where the file is kept as it was before the first change.
    var copy: String { path + ".before-felt" }

    init(reading path: String) throws {
        (self.path, place) = (path, Files.resolved(path))
        do throws(SystemFailure) {
            let file = try Descriptor(opening: path, flags: O_RDONLY)
            let (status, bytes) = (try file.status(), try file.read(limit: 1 << 20))
            (present, mode) = (bytes, status.st_mode & 0o777)
        } catch {
            guard error.isMissing else {
                throw DocumentError(
                    path, "cannot be read: \(error.reason); name Docker's configuration with --daemon-file")
            }
            (present, mode) = (nil, 0o644)
        }
    }

    /// Whether Docker takes its networks from a node's subnet in this network.
    func hasPool(in network: IPv4Block, length: Int) throws -> Bool {
        guard case .array(let pools)? = try settings["default-address-pools"] else { return false }
        return pools.contains { pool in
            guard case .string(let base)? = pool["base"] else { return false }
            return (try? IPv4Block(parsing: base)).map { $0.prefixLength == length && network.contains($0) } == true
        }
    }

    private var settings: JSONValue {
        get throws { try parsed { try JSONValue(parsing: $0, repeatedKeys: .keepLast) } }
    }

    private func parsed(by parse: ([UInt8]) throws -> JSONValue) throws -> JSONValue {
        let text = InputFile.utf8(present ?? [])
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
            try !hasPool(in: lease.network ?? lease.subnet, length: lease.subnet.prefixLength)
        else { return nil }
        return pools.line
    }

    /// Throws if dockerd would not read the new file, or not start with it.
    private func check(_ daemon: DockerCommandLine, for lease: LeaseVariables) throws {
        if let other = daemon["--config-file"], other.hasPrefix("/"), Files.resolved(other) != place {
            throw refusal("dockerd reads \(quoted(other)); name that file with --daemon-file")
        }
        for option in ["--default-address-pool", "--default-network-opt"] where daemon[option] != nil {
            throw refusal("dockerd runs with \(option), and refuses a setting that is given twice; remove the option")
        }
        if let address = daemon["--bip"].flatMap(Self.address), lease.subnet.contains(address) {
            throw refusal("dockerd's --bip gives \(lease.subnet) to docker0; restart it without that option")
        }
    }

    /// Throws if a route covers the subnet. Docker takes no network from such a pool, and dockerd may not even start.
    /// From 20.10.15 on, it minds only routes with link scope. 20.10 also minds a VPN's 0.0.0.0/1, and 28 does not.
    func checkRoutes(over lease: LeaseVariables, docker: ProgramVersion?) throws {
        let mindsAll = docker.map { $0 < ProgramVersion(20, 10, 15) } ?? false
        let mindsHalfDefault = docker.map { $0 < ProgramVersion(23) } ?? false
        var netlink = try NetlinkSocket()
        let covering = try netlink.routes { route in
            guard let block = route.destination.v4, block.contains(lease.subnet) else { return false }
            // A default route does not count, nor does that of docker0, which leaves the subnet.
            if block.prefixLength == 0 || route.isConnected && block == lease.subnet { return false }
            if block.base.isUnspecified, !mindsHalfDefault { return false }
            return mindsAll || route.scope == Route.linkScope
        }
        guard let route = covering.first else { return }
        let upgrade = route.scope == Route.linkScope ? "" : "install Docker 20.10.15 or later, or "
        let isInUse = try hasPool(in: lease.network ?? lease.subnet, length: lease.subnet.prefixLength)
        throw refusal(
            "Docker would not use \(lease.subnet), because the route to \(route.destination) covers it; \(upgrade)"
                + (isInUse ? "restore \(copy) and " : "") + "run this without --compose")
    }

    private func refusal(_ reason: String) -> ControlError {
        ControlError(.conflict, "\(path) is unchanged: \(reason)")
    }

    private static func address(in text: String) -> IPv4Address? {
        try? IPv4Address(parsing: text.prefix { $0 != "/" })
    }

    /// The file's new text. Keeps all other settings.
    /// - Parameters:
    ///   - release: dockerd's major version. dockerd does not start with an option that it does not know.
    ///   - present: the address of docker0, with its length.
    func text(
        for lease: LeaseVariables, release: Int, isFirewallOfNftables: Bool, dockerBridge present: String?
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
        // docker0 must not use the lease, nor remember it from an earlier start. dockerd refuses an address for a
        // bridge that the user names, and for "none".
        let namesBridge = daemon["--bridge"] != nil || settings.given("bridge") != nil
        var bridge: IPv4Address?
        if case .string(let text)? = settings["bip"] { bridge = Self.address(in: text) }
        if !namesBridge, daemon["--bip"] == nil, bridge.map({ lease.subnet.contains($0) }) ?? true {
            guard bridge == nil || settings.given("fixed-cidr") == nil && settings.given("default-gateway") == nil
            else {
                throw refusal("docker0 has to leave \(lease.subnet); remove fixed-cidr and default-gateway first")
            }
            settings["bip"] = .string(present ?? "172.17.0.1/16")
        }
        // Earlier releases of Docker cannot divide an IPv6 pool.
        let ipv6 = release >= 27 ? lease.ipv6Subnet : nil
        let hadIPv6 =
            try otherPools(than: lease) == nil
            && settings["default-address-pools"]?.elements.last?["base"]?.string?.hasSuffix("/64") == true
        let pools = [("\(lease.subnet)", length)] + (ipv6.map { [("\($0)", 80)] } ?? [])
        settings["default-address-pools"] = .array(pools.map { .object(["base": .string($0), "size": .number($1)]) })
        if release >= 24 {
            let prefix = "com.docker.network."
            var drivers = settings.given("default-network-opts") ?? .object([:])
            var options = drivers.given("bridge") ?? .object([:])
            options["\(prefix)driver.mtu"] = .string("\(lease.mtu ?? 1_450)")
            if isFirewallOfNftables { options["\(prefix)bridge.gateway_mode_ipv4"] = .string("nat-unprotected") }
            if ipv6 != nil || hadIPv6 { options["\(prefix)enable_ipv6"] = ipv6.map { _ in .string("true") } }
            if isFirewallOfNftables, ipv6 != nil {
                options["\(prefix)bridge.gateway_mode_ipv6"] = .string("nat-unprotected")
            }
            drivers["bridge"] = options
            settings["default-network-opts"] = drivers
        }
        return settings.pretty + "\n"
    }
}

extension JSONValue {
    /// For dockerd, null and an empty text leave a setting unset.
    fileprivate func given(_ key: String) -> JSONValue? {
        self[key].flatMap { $0 == .null || $0 == .string("") ? nil : $0 }
    }
}
