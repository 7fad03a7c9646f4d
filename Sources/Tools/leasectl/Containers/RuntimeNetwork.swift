internal import Addressing
internal import ControlAPI
internal import Diagnosis
internal import Glibc
internal import Inspection
internal import Netlink
internal import POSIX

/// A runtime's network whose containers get addresses of this machine's lease.
struct RuntimeNetwork {
    let runtime: ContainerRuntime
    let name: String
    let lease: LeaseVariables
    /// Docker's nftables rules cannot be combined with feltd's, so the network must let the peers in by itself.
    private let usesNftables: Bool
    /// The version of a podman before 4. It takes only one subnet, and chooses the addresses of containers that are
    /// connected later. Nil for all others.
    let oldPodman: ProgramVersion?
    private let podman: ProgramVersion?
    /// Whether podman uses CNI instead of netavark. Then `HostLocalRecords` spare the guests' addresses.
    let usesCNI: Bool
    /// What decides whether the runtime accepts IPv6. It becomes a label of a network that had to do without.
    private let ipv6Conditions: String

    /// Asks the runtime what it can do.
    init(
        runtime: ContainerRuntime, name: String, lease: LeaseVariables, daemonFile: String = ComposePool.usualDaemonFile
    ) throws {
        self.runtime = runtime
        self.name = name
        self.lease = lease
        usesNftables = try runtime.usesNftables()
        podman = runtime == .podman ? ProgramVersion(in: try runtime.run(["--version"])) : nil
        oldPodman = podman.flatMap { $0 < ProgramVersion(4) ? $0 : nil }
        let question = ["info", "--format", "backend=[{{.Host.NetworkBackend}}]"]
        usesCNI = runtime == .podman && (try? runtime.run(question))?.contains("backend=[netavark]") != true
        let asksDocker = runtime == .docker && lease.ipv6Subnet != nil
        let version = try asksDocker ? runtime.serverVersion() : podman.map { "\($0)" } ?? ""
        ipv6Conditions = "version \(version) \(DockerIPv6.conditions(daemonFile: daemonFile))"
    }

    /// How a network with so many containers leaves the guests' block alone. Nil if it does not.
    private func reservation(forContainers count: Int) -> GuestReservation? {
        usesCNI ? nil : GuestReservation(for: runtime, podman: podman, lease: lease, containers: count)
    }

    /// The IPv6 subnet that the network gets.
    var ipv6Subnet: AnyIPBlock? { oldPodman == nil ? lease.ipv6Subnet : nil }

    /// What to do about a network that has only IPv4.
    var ipv6Advice: String {
        usesNftables
            ? DockerIPv6.advice + " with --force"
            : "enable IPv6 for \(runtime.rawValue), and run this again with --force"
    }

    typealias Container = AttachedContainer

    /// A command of the runtime.
    struct Step: Equatable {
        var arguments: [String]
        /// The container that the command connects. Nil for other commands.
        var container: Container?
        /// The same command for a network without IPv6. Nil if it does not differ.
        var ipv4Arguments: [String]?
        var asShellText: String { arguments.map(\.asShellWord).joined(separator: " ") }
        /// Whether the container was stopped for it.
        private var isRetried = false

        init(arguments: [String], ipv4Arguments: [String]? = nil, container: Container? = nil) {
            self.ipv4Arguments = ipv4Arguments
            self.arguments = arguments
            self.container = container
        }

        /// The commands that end a container for this disconnection, and start it at the end.
        func stopping(after reason: String) -> (stop: Step, start: Step)? {
            guard !isRetried, arguments.contains("disconnect"), reason.contains("is not connected"),
                let container = arguments.last
            else { return nil }
            return (
                Step(arguments: [arguments[0], "stop", container]), Step(arguments: [arguments[0], "start", container])
            )
        }

        var withoutIPv6: Step { Step(arguments: ipv4Arguments ?? arguments, container: container) }

        var retried: Step {
            var step = self
            step.isRetried = true
            return step
        }
    }

    /// Waits until no other `leasectl network` runs on this machine, and keeps others waiting until this process ends.
    /// A user who may not write into the folder does not wait.
    static func lock(in folder: String) {
        try? Files.makeDirectories(folder)
        let file = open("\(folder)/network.lock", O_RDWR | O_CREAT | O_CLOEXEC, 0o600)
        if file >= 0 { _ = lockf(file, F_LOCK, 0) }
    }

    enum Presence: Equatable {
        case none
        /// leasectl created it for this lease.
        case fitting
        /// It fits, except that the runtime has refused IPv6. Nothing has changed since.
        case withoutIPv6
        /// It is outdated, but has the right subnet, and Docker would not connect these containers to a new one.
        case bound(to: [String], mtu: UInt32?, hasIPv6: Bool)
        /// leasectl created it for another lease. `hasSubnet`: the subnet is the same, so its bridge has it.
        case outdated([Container], hasSubnet: Bool)
        /// It fits, but does not spare the guests' block, or has outgrown the lower half of the subnet. `canChange`: all
        /// its containers would keep their addresses.
        case improvable([Container], canChange: Bool)
    }

    /// The network's label, which lists everything that it was created from.
    private var label: String {
        "\(lease.gateway)/\(lease.subnet.prefixLength) mtu \(mtu) nat \(!lease.isMasqueraded)"
            + (ipv6Subnet.map { " ipv6 \($0)" } ?? "")
    }
    private func label(with reservation: GuestReservation?) -> String {
        label + (reservation == nil ? "" : Self.guestMark)
    }
    private static let guestMark = " guests"
    private static let labelName = "felt.lease"
    private static let ipv4LabelName = "felt.ipv6-refused"
    private var mtu: UInt32 { lease.mtu ?? 1_450 }

    /// The name that Docker's bridge gets. Nil if the runtime chooses a free one.
    var bridge: String? {
        switch runtime {
        case .docker: MadeNetwork.dockerBridge(of: name)
        case .podman: nil
        case .incus, .lxd: name
        }
    }

    // MARK: Present state

    /// Throws if the new network's bridge exists. Docker would silently reuse another network's bridge.
    func checkBridge() throws {
        var netlink = try NetlinkSocket()
        guard let bridge, try netlink.links().contains(where: { $0.name == bridge }) else { return }
        throw ControlError(
            .conflict,
            "there is a bridge \(bridge) already, which is not \(runtime.rawValue)'s: remove its network first, and the "
                + "bridge too if it stays (ip link delete \(bridge)), or choose another --name")
    }

    /// Docker leaves the bridge of a network that it could not create. If another leasectl has created the network
    /// meanwhile, the bridge is in use.
    func removeLeftBridge() {
        guard runtime == .docker, let bridge, (try? presence()) == Presence.none else { return }
        guard var netlink = try? NetlinkSocket(), let link = try? netlink.link(named: bridge) else { return }
        _ = try? netlink.commit([.deleteLink(index: link.index, name: bridge)])
    }

    /// - Parameter isForced: whether a network that would be `bound` or `withoutIPv6` counts as outdated.
    func presence(isForced: Bool = false) throws -> Presence {
        let found: String
        do {
            found = try runtime.run(
                runtime.isLikeDocker
                    ? ["network", "inspect", name] : ["network", "get", name, "user.\(Self.labelName)"])
        } catch let error as ControlError {
            let words = error.message.lowercased()
            if words.contains("not found") && error.code != .notFound || words.contains("no such network") {
                return .none
            }
            throw error
        }
        var label = found.split(separator: "\n").last.map(String.init) ?? ""
        var isUnprotected = false
        var identifier = ""
        var hasLowerHalf = false
        var ipv6Refusal: String?
        if runtime.isLikeDocker {
            let network = (try? JSONValue(parsing: found.utf8))?.elements.first
            // Docker, podman, and podman 3, which shows a CNI configuration.
            let labels = network?["Labels"] ?? network?["labels"] ?? network?["args"]?["podman_labels"]
            label = labels?[Self.labelName]?.string ?? ""
            ipv6Refusal = labels?[Self.ipv4LabelName]?.string
            identifier = network?["Id"]?.string ?? ""
            let dockerRange = network?["IPAM"]?["Config"]?.elements.first?["IPRange"]?.string ?? ""
            let podmanEnd = network?["subnets"]?.elements.first?["lease_range"]?["end_ip"]?.string ?? ""
            let lowerHalf = IPv4Block(containing: lease.subnet.base, prefixLength: lease.subnet.prefixLength + 1)
            hasLowerHalf = lowerHalf.map { dockerRange == "\($0)" || podmanEnd == "\($0.last)" } ?? false
            isUnprotected =
                network?["Options"]?["com.docker.network.bridge.gateway_mode_ipv4"] == .string("nat-unprotected")
        }
        guard label.contains(" mtu ") else {
            throw ControlError(
                .conflict,
                "\(runtime.rawValue) has a network \(name) that leasectl did not create; choose another --name"
            )
        }
        let hasSubnet = label.hasPrefix("\(lease.gateway)/\(lease.subnet.prefixLength) ")
        let retriesIPv6 = ipv6Refusal.map { isForced || $0 != ipv6Conditions } ?? false
        if [self.label, self.label + Self.guestMark].contains(label), isUnprotected == usesNftables, !retriesIPv6 {
            let lacksReservation = label == self.label && lease.guests != nil && !usesCNI
            guard try lacksReservation || hasLowerHalf && needsMoreThanLowerHalf() else {
                return ipv6Refusal == nil ? .fitting : .withoutIPv6
            }
            let attached = try self.containers()
            let bound = try names(of: attached, startedWith: identifier)
            guard isForced else { return .improvable(attached, canChange: bound.isEmpty) }
        }
        var containers = try containers()
        let bound = try names(of: containers, startedWith: identifier)
        if try !bound.isEmpty && refusesStaleIDs() {
            if hasSubnet, !isForced {
                let mtu = label.split(separator: " ").dropFirst(2).first.flatMap { UInt32($0) }
                return .bound(to: bound, mtu: mtu, hasIPv6: label.contains(" ipv6 ") && ipv6Refusal == nil)
            }
            for index in containers.indices { containers[index].isBound = bound.contains(containers[index].name) }
        }
        // It would disconnect them, and then refuse to remove the network.
        if let oldPodman, oldPodman < Requirement.podman.oldest, !containers.isEmpty {
            throw ControlError(
                .conflict,
                "podman \(oldPodman) cannot move containers to a new network: remove "
                    + "\(containers.map(\.name).listed(4)) first, or install podman \(Requirement.podman.oldest) or later"
            )
        }
        return .outdated(containers, hasSubnet: hasSubnet)
    }

    private func needsMoreThanLowerHalf() throws -> Bool {
        let count = try containerNames().count
        return GuestReservation.crowd(count, lowerHalfOf: lease.subnet)
            && reservation(forContainers: count)?.isLowerHalf != true
    }

    /// The containers that Docker has started with the network's ID, as some versions of Compose ask it to.
    private func names(of containers: [Container], startedWith identifier: String) throws -> [String] {
        guard runtime == .docker, !containers.isEmpty else { return [] }
        let names = containers.map(\.name)
        let modes = try runtime.run(["inspect", "--format", "{{.HostConfig.NetworkMode}}"] + names)
        // The client's warnings come first.
        return zip(names, modes.split(separator: "\n").suffix(names.count))
            .filter { _, mode in mode != name && identifier.hasPrefix(mode) }.map(\.0)
    }

    /// Whether Docker connects such a container to no network once that ID is gone (normalizeNetMode in its daemon).
    private func refusesStaleIDs() throws -> Bool {
        ProgramVersion(in: try runtime.serverVersion()).map { $0 >= ProgramVersion(24, 0, 7) } ?? true
    }

    /// These containers and their sidecars, which use a bound one's network stack and must be recreated with it.
    func addingSidecars(to containers: [NetworkBacklog.Container]) -> [NetworkBacklog.Container] {
        let modes = containers.filter(\.isBound).flatMap { ["container:\($0.id)", "container:\($0.name)"] }
        guard !modes.isEmpty, let running = try? runtime.run(["ps", "--quiet"]) else { return containers }
        let question = ["inspect", "--format", "{{.HostConfig.NetworkMode}} {{.Name}}"]
        let answer = (try? runtime.run(question + running.split(separator: "\n").map(String.init))) ?? ""
        let sidecars = answer.split(separator: "\n").map { $0.split(separator: " /").map(String.init) }
            .filter { $0.count == 2 && modes.contains($0[0]) }
        return containers + sidecars.map { backlogEntry(for: $0[1], isBound: true) }
    }

    /// What `status` needs to know about a container.
    func backlogEntry(for name: String, isBound: Bool) -> NetworkBacklog.Container {
        let text = (try? runtime.run(["container", "inspect", name])) ?? ""
        let json = text.split(separator: "\n").drop { !$0.hasPrefix("[") }.joined(separator: "\n")
        var entry = NetworkBacklog.Container(name: name, inspected: try? JSONValue(parsing: json.utf8).elements.first)
        entry.isBound = isBound
        return entry
    }

    /// Docker's stopped containers that belong to a network of this name, although it is gone. They remember its ID, and
    /// start in a new one only after they were connected to it.
    func orphans() throws -> [Container] { runtime == .docker ? try containers() : [] }

    private func containers() throws -> [Container] {
        try runtime.isLikeDocker ? containerNames().map(container) : instances()
    }

    private func containerNames() throws -> [String] {
        let names = try runtime.run(["ps", "--all", "--filter", "network=\(name)", "--format", "{{.Names}}"])
        return names.split(separator: "\n").map { String($0) }
    }

    private func container(_ container: String) throws -> Container {
        let format =
            "{{.Id}}{{with index .NetworkSettings.Networks \"\(name)\"}}{{range .Aliases}} {{.}}{{end}}"
            + " ip={{.IPAddress}} mac={{.MacAddress}}"
            + (runtime == .docker
                ? #"{{with .IPAMConfig}} fixed={{or (index . "IPv4Address") ""}}"#
                    + #" ip6={{or (index . "IPv6Address") ""}}{{end}}{{end}}"#
                : " ip6={{.GlobalIPv6Address}}{{end}} --{{range .Config.CreateCommand}} {{.}}{{end}}")
        let all = try runtime.run(["inspect", "--format", format, container]).split(whereSeparator: \.isWhitespace)
        let words = all.prefix { $0 != "--" }
        let asked = Container.addresses(inCommand: Array(all.dropFirst(words.count)), on: name)
        // The runtime adds the container's ID as an alias by itself.
        var found = Container(
            name: container, words: asked + words.dropFirst().filter { !all[0].hasPrefix($0) && $0 != container })
        if asked.contains(where: { $0.hasPrefix("ip=") }) { found.isFixed = true }
        // Docker does not know a MAC address that `restoreMAC` has set.
        if runtime == .docker, let shown = link(of: found, "show"),
            let mac = shown.drop(while: { $0 != "link/ether" }).dropFirst().first
        {
            found.mac = String(mac)
        }
        return found
    }

    /// Runs `ip link` on a container's interface in this network.
    /// - Returns: the words of its output. Nil if it fails, or the container does not run.
    private func link(of container: Container, _ verb: String, _ more: String...) -> [Substring]? {
        guard let address = container.address,
            let answer = try? runtime.run(["inspect", "--format", "{{.State.Pid}}", container.name]),
            let process = Int32(answer.prefix { !$0.isWhitespace }), process > 0
        else { return nil }
        func ip(_ words: [String]) -> [Substring]? {
            let command = ["nsenter", "--target", "\(process)", "--net", "ip", "-oneline"] + words
            guard let run = try? ChildProcess.run(command, limit: .seconds(5)), run.end == .exited(status: 0) else {
                return nil
            }
            return run.output.split(separator: " ")
        }
        guard let device = ip(["address", "show", "to", "\(address)"])?.dropFirst().first else { return nil }
        return ip(["link", verb, "dev", String(device)] + more)
    }

    private func instances() throws -> [Container] {
        struct Instance: Decodable {
            var name: String
            var project: String?
            var devices: [String: [String: String]]
        }
        // Lines such as "- /1.0/instances/web?project=shop".
        let paths = try runtime.run(["network", "show", name]).split(whereSeparator: \.isWhitespace)
        return try paths.filter { $0.hasPrefix("/1.0/instances/") }.map { path in
            let instance = try JSONLine.decode(Instance.self, from: Array(runtime.run(["query", String(path)]).utf8))
            let fixed = instance.devices.first { _, device in
                (device["network"] ?? device["parent"]) == name && device["ipv4.address"] != nil
            }
            return Container(
                name: instance.name, address: fixed?.value["ipv4.address"].flatMap { try? IPv4Address(parsing: $0) },
                project: instance.project == "default" ? nil : instance.project, device: fixed?.key)
        }
    }

    /// Gives a running container its previous MAC address, for which `docker network connect` has no option.
    /// - Returns: whether Docker has forgotten that address.
    func restoreMAC(of previous: Container) -> Bool {
        // Before release 28, Docker derives the MAC address from the IP address unless the user chose one.
        let derived = previous.address.flatMap { MACAddress(bits: 0x0242 << 32 | UInt64($0.bits)) }?.description
        guard runtime == .docker, let mac = previous.mac, mac != derived,
            let current = try? container(previous.name), current.mac != mac
        else { return false }
        if let address = current.address, link(of: current, "set", "address", mac) != nil {
            _ = try? ChildProcess.run(["ip", "neighbour", "flush", "to", "\(address)"], limit: .seconds(5))
        }
        return true
    }

    // MARK: Commands

    /// The commands that create the network.
    /// - Parameter containers: the containers that will rejoin the network. Their addresses are not reserved.
    func making(for containers: [Container]) -> [Step] {
        var step = Step(arguments: creation(for: containers, ipv6Subnet: ipv6Subnet))
        if ipv6Subnet != nil, runtime.isLikeDocker {
            let mark = ["--label", "\(Self.ipv4LabelName)=\(ipv6Conditions)"]
            step.ipv4Arguments = creation(for: containers, ipv6Subnet: nil).dropLast() + mark + [name]
        }
        return [step]
    }

    private func creation(for containers: [Container], ipv6Subnet: AnyIPBlock?) -> [String] {
        let reservation = reservation(forContainers: containers.count)
        let label = label(with: reservation)
        let reserved = reservation?.options(besides: containers.compactMap { $0.address(in: lease) }) ?? []
        let program = runtime.program
        let base = ["\(lease.gateway)", "\(lease.subnet)", "\(mtu)"]
        let ipv6 =
            ipv6Subnet.map { ["--ipv6", "--subnet", "\($0)", "--gateway", "\($0.base.advanced(by: 1))"] } ?? []
        switch runtime {
        case .docker:
            let prefix = "com.docker.network.bridge."
            var options = ["com.docker.network.driver.mtu=\(base[2])", "\(prefix)name=\(bridge ?? name)"]
            // feltd masquerades traffic that leaves the cluster.
            if lease.isMasqueraded { options.append("\(prefix)enable_ip_masquerade=false") }
            if usesNftables { options.append("\(prefix)gateway_mode_ipv4=nat-unprotected") }
            if usesNftables, !ipv6.isEmpty { options.append("\(prefix)gateway_mode_ipv6=nat-unprotected") }
            var arguments = [program, "network", "create", "--subnet", base[1], "--gateway", base[0]]
            arguments += ["--label", "\(Self.labelName)=\(label)"] + reserved + ipv6
            arguments += options.flatMap { ["--opt", $0] }
            return arguments + [name]
        case .podman:
            // podman refuses a subnet that an interface uses, and the VXLAN device has its base address. In an empty
            // network namespace podman does not see the device.
            return [
                "unshare", "--net", program, "network", "create", "--subnet", base[1], "--gateway", base[0],
                "--label", "\(Self.labelName)=\(label)", "--opt", "mtu=\(base[2])",
            ] + reserved + ipv6 + (lacksNameServer ? ["--disable-dns"] : []) + [name]
        case .incus, .lxd:
            return [program, "network", "create", name] + settings + reserved
                + (ipv6.isEmpty ? ["ipv6.address=none"] : [])
        }
    }

    /// Without aardvark-dns, podman 5 cannot disconnect a container from a network that has DNS. Releases that lack
    /// this field can.
    private var lacksNameServer: Bool {
        let answer = try? runtime.run(["info", "--format", "dns=[{{.Host.NetworkBackendInfo.DNS.Path}}]"])
        return answer?.contains("dns=[]") == true
    }

    private var settings: [String] {
        // feltd masquerades IPv6 itself.
        let ipv6 =
            lease.ipv6Subnet.map { ["ipv6.address=\($0.base.advanced(by: 1))/\($0.prefixLength)", "ipv6.nat=false"] }
            ?? []
        return ipv6 + [
            "ipv4.address=\(lease.gateway)/\(lease.subnet.prefixLength)", "ipv4.nat=\(!lease.isMasqueraded)",
            "bridge.mtu=\(mtu)", "user.\(Self.labelName)=\(label(with: reservation(forContainers: 0)))",
        ]
    }

    /// The addresses that Incus or LXD has given to its containers.
    private var leasedAddresses: [IPv4Address] {
        let leases = (try? runtime.run(["network", "list-leases", name, "--format", "csv"])) ?? ""
        return leases.split { $0 == "," || $0.isNewline }.compactMap { try? IPv4Address(parsing: $0) }
    }

    /// The commands that give the network the present lease. Containers keep the host parts of their addresses.
    /// - Parameter waiting: further containers, which are connected afterwards.
    func moving(_ containers: [Container], before waiting: [Container]) -> [Step] {
        let program = runtime.program
        guard runtime.isLikeDocker else {
            // IPv6 that the user has added stays.
            let previous = (try? runtime.run(["network", "get", name, "user.\(Self.labelName)"])) ?? ""
            let losesIPv6 = lease.ipv6Subnet == nil && previous.contains(" ipv6 ")
            let ranges =
                reservation(forContainers: containers.count)?.options(besides: leasedAddresses)
                ?? (previous.contains(Self.guestMark) ? [GuestReservation.rangesKey] : [])
            var steps = [
                Step(
                    arguments: [program, "network", "set", name] + settings + ranges
                        + (losesIPv6 ? ["ipv6.address=none"] : []))
            ]
            for container in containers {
                guard let device = container.device, let address = container.address(in: lease),
                    address != container.address
                else { continue }
                // A device cannot be changed while its address lies outside the network.
                let (command, place) = (
                    [program, "config", "device"], container.projectOption + [container.name, device]
                )
                steps.insert(Step(arguments: command + ["unset"] + place + ["ipv4.address"]), at: 0)
                steps.append(Step(arguments: command + ["set"] + place + ["ipv4.address=\(address)"]))
            }
            return steps
        }
        return containers.map { Step(arguments: [program, "network", "disconnect", "--force", name, $0.name]) }
            + [Step(arguments: [program, "network", "rm", name])]
            + making(for: containers + waiting) + connecting(containers)
    }

    /// The commands that put containers on the network, in the order of their addresses.
    ///
    /// An address that is asked for stays fixed, and its container cannot start while another one has it. Docker assigns
    /// the lowest free address, so there is no need to ask for that one.
    func connecting(_ containers: [Container]) -> [Step] {
        var lowestFree = lease.gateway.advanced(by: 1)
        let reservation = reservation(forContainers: containers.count)
        let sorted = containers.sorted { ($0.address(in: lease)?.bits ?? .max) < ($1.address(in: lease)?.bits ?? .max) }
        return sorted.filter { !$0.isBound }.map { container in
            var options = container.aliases.flatMap { ["--alias", $0] }
            if oldPodman == nil, let address = container.address(in: lease) {
                if runtime == .docker, !container.isFixed, address == lowestFree, reservation?.assigns(address) != false
                {
                    lowestFree = address.advanced(by: 1)
                } else {
                    options += ["--ip", "\(address)"]
                }
            }
            if runtime == .podman, oldPodman == nil, let mac = container.mac { options += ["--mac-address", mac] }
            let command = [runtime.program, "network", "connect"] + options
            let operands = [name, container.name]
            guard oldPodman == nil, let address = container.ipv6Address(in: lease) else {
                return Step(arguments: command + operands, container: container)
            }
            return Step(
                arguments: command + ["--ip6", "\(address)"] + operands, ipv4Arguments: command + operands,
                container: container)
        }
    }
}
