internal import TestNeeds
internal import Testing

extension LabScope {
    /// Every test in a lab has these needs, whether it declares others or not.
    func prepare(for test: Test) async throws { try await NeedsTrait(.lab).prepare(for: test) }
}

extension Need {
    /// The labs of one process share their state, and some use ports of its namespace. So they need the processes and
    /// namespaces of Integration/side-by-side, which sets FELT_BIN_DIR.
    fileprivate static let lab = all([
        Need("Felt's programs in FELT_BIN_DIR") { environmentVariable("FELT_BIN_DIR") != nil }, .namespaces,
        .programs("ping", "socat", "curl", "python3", "gcc", "musl-gcc", "dnsmasq", "sqlite3"),
        .programs("iptables", "conntrack", "ethtool", "strace"),
    ])

    // MARK: Other software

    static let runtimes = programs(
        "\(stockDockerFolder)/dockerd", "podman", "lxd", "systemd-nspawn", "busybox", "/usr/lib/cni/bridge",
        from: .testAll)
    static let firewalls = programs("ufw", "firewalld", "dbus-daemon", from: .testAll)
    static let browser = programs("chromium", from: .testAll)
    static let promtool = programs("promtool", from: .testAll)
    static let systemd = programs("systemd-analyze", from: .testAll)
    static let resolved = programs("\(Machine.resolvedRoot)/lib/systemd/systemd-resolved", from: .testAll)
    static let applications = programs("docker-compose", "mariadbd", "nginx", "redis-server", from: .applications)
    static let recipePrograms = programs(
        "caddy", "docker-compose", "nginx", "prometheus", "redis-cli", "redis-server", from: .applications)
    static let devicePrograms = all([
        .programs("cupsd", "gst-launch-1.0", from: .devicePrograms),
        Need("a BACnet stack in FELT_BACNET", from: .devicePrograms) { environmentVariable("FELT_BACNET") != nil },
    ])
    static let firewallPrograms = Need("fail2ban and Shorewall in FELT_FIREWALL_PROGRAMS", from: .firewallPrograms) {
        environmentVariable("FELT_FIREWALL_PROGRAMS") != nil
    }

    // MARK: Felt's programs

    /// For tests that measure the programs. Only `make build` replaces the version's suffix.
    static let releaseBuild = Need("a release build", from: .testAll) {
        guard let version = try? Command.mustRun([Binaries.path("leasectl"), "--version"]) else { return false }
        return !version.output.contains("-dev")
    }

    /// For tests that load a library before the sanitizer's.
    static let noSanitizer = onlyIf(environmentVariable("FELT_SANITIZER") == nil, "programs without a sanitizer")

    static let formerRelease = Need("a former release in FELT_FORMER_BIN_DIR", from: .formerRelease) {
        environmentVariable("FELT_FORMER_BIN_DIR") != nil
    }

    /// Leaves the test to another run unless the condition holds.
    private static func onlyIf(_ holds: Bool, _ name: String) -> Need {
        Need(name, from: holds ? .test : .anotherRun) { holds }
    }
}
