internal import Addressing
internal import ControlAPI
internal import Formats
internal import Inspection

/// A bridge network of podman.
struct PodmanNetwork: ReplaceableNetwork {
    let runtime = ContainerRuntime.podman
    let name: String
    let lease: LeaseVariables
    let bridge: String? = nil
    let ipv6Conditions: String
    private let version: ProgramVersion?
    /// Whether podman uses CNI instead of netavark. Then `HostLocalRecords` spare the guests' addresses.
    private let usesCNI: Bool
    /// Whether podman reports that it lacks aardvark-dns. Without it, podman 5 cannot disconnect a container from a
    /// network that has DNS. Versions that do not report on aardvark-dns can.
    private let lacksNameServer: Bool

    /// The version if it is before 4. Such a podman takes only one subnet, and chooses the addresses of containers that
    /// are connected later.
    private var oldVersion: ProgramVersion? { version.flatMap { $0 < ProgramVersion(4) ? $0 : nil } }

    var ipv6Obstacle: String? { oldVersion.map { "podman \($0) takes one subnet; install podman 4 or later" } }

    // MARK: Reading

    init(name: String, lease: LeaseVariables, daemonFile: String) throws {
        func info(_ format: String) -> String {
            (try? ContainerRuntime.podman.run(["info", "--format", format])) ?? ""
        }
        self.name = name
        self.lease = lease
        version = ProgramVersion(in: try runtime.run(["--version"]))
        usesCNI = !info("backend=[{{.Host.NetworkBackend}}]").contains("backend=[netavark]")
        lacksNameServer = info("dns=[{{.Host.NetworkBackendInfo.DNS.Path}}]").contains("dns=[]")
        ipv6Conditions = DockerIPv6.conditions(version: version?.description ?? "", daemonFile: daemonFile)
    }

    func inspect() throws -> ExistingNetwork? {
        guard let found = try description() else { return nil }
        // podman 3 shows a CNI configuration.
        let labels = found["labels"] ?? found["args"]?["podman_labels"]
        let end = found["subnets"]?.elements.first?["lease_range"]?["end_ip"]?.string ?? ""
        return try existingNetwork(labels: labels, hasLowerHalf: end == lowerHalf?.last.description)
    }

    func containers(on existing: ExistingNetwork?) throws -> [AttachedContainer] {
        guard existing != nil else { return [] }
        let names = try containerNames()
        // It would disconnect them, and then refuse to remove the network.
        if let version, version < Requirement.podman.oldest, !names.isEmpty {
            throw ControlError(
                .conflict,
                "podman \(version) cannot move containers to a new network: remove \(names.listed(4)) first, or install "
                    + "podman \(Requirement.podman.oldest) or later")
        }
        return try names.map(container)
    }

    func container(_ container: String) throws -> AttachedContainer {
        let rest = " ip6={{.GlobalIPv6Address}}{{end}} --{{range .Config.CreateCommand}} {{.}}{{end}}"
        let all = try words(of: container, rest: rest)
        let shown = all.prefix { $0 != "--" }
        let asked = addresses(inCommand: all.dropFirst(shown.count))
        var found = AttachedContainer(name: container, words: asked + shown)
        found.isFixed = asked.contains { $0.hasPrefix("ip=") }
        return found
    }

    /// The addresses that a `podman run` command asks for, as words. podman shows no others for a stopped container.
    private func addresses(inCommand command: ArraySlice<Substring>) -> [Substring] {
        let words = command.flatMap { $0.hasPrefix("--") ? $0.split(separator: "=", maxSplits: 1) : [$0] }
        return zip(words, words.dropFirst()).flatMap { option, value -> [Substring] in
            switch option {
            case "--ip": return ["ip=\(value)"]
            case "--ip6": return ["ip6=\(value)"]
            case "--mac-address": return ["mac=\(value)"]
            case "--network", "--net":
                guard value.hasPrefix("\(name):") else { return [] }
                let options = value.dropFirst(name.count + 1).split(separator: ",")
                return options.filter { $0.hasPrefix("ip=") || $0.hasPrefix("ip6=") || $0.hasPrefix("mac=") }
            default: return []
            }
        }
    }

    // MARK: Planning

    /// Returns how the network avoids the guests' block, or nil if it does not. It is also nil if podman is older than
    /// 4.8, the containers need more than the lower half of the subnet, and there are no guests.
    func reservation(forContainers count: Int) -> GuestReservation? {
        guard !usesCNI, let version else { return nil }
        if version >= ProgramVersion(4, 8) { return GuestReservation(.range, in: lease.subnet) }
        if GuestReservation.crowd(count, lowerHalfOf: lease.subnet), lease.guests == nil { return nil }
        return GuestReservation(.lowerHalf, in: lease.subnet)
    }

    /// podman refuses a subnet that an interface uses, and the VXLAN device has its base address. In an empty network
    /// namespace podman does not see the device.
    func creation(common: [String], reserved: [String], ipv6: [String]) -> [String] {
        let command = ["unshare", "--net", "podman", "network", "create"] + common + ["--opt", "mtu=\(mtu)"]
        return command + reserved + ipv6 + (lacksNameServer ? ["--disable-dns"] : [])
    }

    func connecting(_ containers: [AttachedContainer]) -> [NetworkStep] {
        sorted(containers).map { container in
            let address = container.address(in: lease).map { ["--ip", "\($0)"] } ?? []
            let mac = container.mac.map { ["--mac-address", $0] } ?? []
            return connecting(container, options: oldVersion == nil ? address + mac : [])
        }
    }

    func changing(_ existing: ExistingNetwork, with containers: [AttachedContainer], waiting: [AttachedContainer])
        -> NetworkChange
    {
        var change = replacing(with: containers, waiting: waiting)
        guard oldVersion != nil else { return change }
        let fixed = containers.filter(\.isFixed).map(\.name).sorted().joined(separator: ", ")
        if !fixed.isEmpty, !existing.hasSubnet(of: lease) {
            change.advice = "recreate \(fixed): at the next start podman 3 asks for the old --ip, and fails"
        }
        return change
    }

    // MARK: Applying

    /// podman 3 cannot be asked for an address, but its plugin can be told where to continue.
    func keepingAddresses(
        of container: AttachedContainer, among all: [AttachedContainer], connect: ([String]) throws -> Void
    ) throws {
        guard oldVersion != nil, let address = container.address(in: lease) else { return try connect([]) }
        let records = HostLocalRecords(network: name)
        try? records.resume(after: address.advanced(by: .max))
        try connect([])
        // A stopped container has not taken its fixed address, and no new container should.
        try? records.resume(after: address)
    }

    /// Reserves the guests' addresses. While feltd is stopped, the records stay as they are.
    func finish(reconnected: [AttachedContainer], daemon: LocalDaemon) -> [String] {
        guard usesCNI else { return [] }
        let records = HostLocalRecords(network: name)
        do {
            try records.prepare()
            if let guests = try? daemon.connect().call(ControlMethods.guests) { try records.reserve(for: guests) }
            return []
        } catch {
            return ["podman may give a container a guest's address: \(error)"]
        }
    }
}
