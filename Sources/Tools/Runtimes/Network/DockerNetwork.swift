internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Diagnosis
internal import Formats
internal import Inspection
internal import Netlink
internal import POSIX
internal import StateFiles
internal import Terminal

/// A bridge network of Docker.
struct DockerNetwork: ReplaceableNetwork {
    let runtime = ContainerRuntime.docker
    let name: String
    let lease: LeaseVariables
    /// Docker's nftables rules cannot be combined with feltd's, so the network must let the peers in by itself.
    var usesNftables = false
    var ipv6Conditions = ""

    private static let optionPrefix = "com.docker.network.bridge."

    var bridge: String? { MadeNetwork.dockerBridge(of: name) }

    /// The network that reserves the gaps of a `DockerPool`. --name takes no dot, so no other network has this name.
    private var gapNetwork: String { "\(name).gaps" }

    var ipv6Advice: String {
        (usesNftables ? DockerIPv6.advice : "enable IPv6 for docker, and run this again") + " with --force"
    }

    // MARK: Planning

    func reservation(forContainers count: Int) -> GuestReservation? {
        let isCrowded = GuestReservation.crowd(count, lowerHalfOf: lease.subnet)
        return GuestReservation(isCrowded ? .auxiliaryAddresses : .lowerHalf, in: lease.subnet)
    }

    func creation(common: [String], reserved: [String], ipv6: [String]) -> [String] {
        var options = ["name=\(MadeNetwork.dockerBridge(of: name))"]
        // feltd masquerades traffic that leaves the cluster.
        if lease.isMasqueraded { options.append("enable_ip_masquerade=false") }
        if usesNftables { options.append("gateway_mode_ipv4=nat-unprotected") }
        if usesNftables, !ipv6.isEmpty { options.append("gateway_mode_ipv6=nat-unprotected") }
        var command = ["docker", "network", "create"] + common + reserved + ipv6
        // Each subnet gets a range. Otherwise, if a power cut leaves `gapNetwork`, dockerd may reject this one at boot.
        if !reserved.contains("--ip-range") { command += ["--ip-range", "\(lease.subnet)"] }
        if let ipv6Subnet, !ipv6.isEmpty { command += ["--ip-range", "\(ipv6Subnet.base)/112"] }
        command += ["--opt", "com.docker.network.driver.mtu=\(mtu)"]
        return command + options.flatMap { ["--opt", Self.optionPrefix + $0] }
    }

    /// The range must reach the highest address that Docker had chosen, unless that lies in the guests' block.
    func addressCount(for containers: [AttachedContainer]) -> Int {
        let chosen = containers.filter { !$0.isFixed }.compactMap { $0.address(in: lease) }
        let highest = chosen.filter { lease.subnet.guestBlock?.contains($0) != true }.max() ?? lease.subnet.base
        return max(containers.count, Int(highest.bits - lease.subnet.base.bits) - 1)
    }

    /// Asks only for fixed addresses. `keepingAddresses` takes care of the others.
    func connecting(_ containers: [AttachedContainer]) -> [NetworkStep] {
        sorted(containers).filter { !$0.isBound }.map { container in
            let address = container.isFixed ? container.address(in: lease) : nil
            return connecting(container, options: address.map { ["--ip", "\($0)"] } ?? [])
        }
    }

    func changing(_ existing: ExistingNetwork, with containers: [AttachedContainer], waiting: [AttachedContainer])
        -> NetworkChange
    {
        replacing(with: containers, waiting: waiting)
    }
}

// MARK: Reading

extension DockerNetwork {
    init(name: String, lease: LeaseVariables, daemonFile: String) throws {
        self.init(name: name, lease: lease, usesNftables: try Self.usesNftables())
        let version = try lease.ipv6Subnet == nil ? "" : Self.serverVersion()
        ipv6Conditions = DockerIPv6.conditions(version: version, daemonFile: daemonFile)
    }

    /// The version of Docker's daemon, which need not be its client's.
    static func serverVersion() throws -> String {
        let answer = try ContainerRuntime.docker.run(["version", "--format", "{{.Server.Version}}"])
        return String(answer.split(separator: "\n").last ?? "")
    }

    /// Docker 29 can work without iptables.
    static func usesNftables() throws -> Bool {
        let info = try ContainerRuntime.docker.run(["info", "--format", "{{json .}}"])
        guard !info.contains("buildahVersion") else {
            throw ControlError(.conflict, "`docker` is podman on this machine: run `leasectl network podman`")
        }
        if info.contains("\"Driver\":\"nftables") { return true }
        guard let local = try? DockerEngine(limitSeconds: 60).firewall(), let daemon = local.daemon else {
            return false
        }
        // A context may lead the client to another daemon than the local socket's.
        return local.usesNftables && info.contains(daemon)
    }

    func inspect() throws -> ExistingNetwork? {
        guard let found = try description() else { return nil }
        let range = found["IPAM"]?["Config"]?.elements.first?["IPRange"]?.string ?? ""
        var network = try existingNetwork(labels: found["Labels"], hasLowerHalf: range == lowerHalf?.description)
        network.id = found["Id"]?.string ?? ""
        let isUnprotected = found["Options"]?[Self.optionPrefix + "gateway_mode_ipv4"] == .string("nat-unprotected")
        if isUnprotected != usesNftables { network.hasOutdatedOptions = true }
        return network
    }

    /// Stopped containers still belong to a network that is gone. They remember its ID, and start in a new one only
    /// after they were connected to it.
    func containers(on existing: ExistingNetwork?) throws -> [AttachedContainer] {
        var containers = try containerNames().map(container)
        guard !containers.isEmpty else { return [] }
        let question = ["inspect", "--format", "{{.HostConfig.NetworkMode}}"] + containers.map(\.name)
        // The client's warnings come first.
        let modes = try runtime.run(question).split(separator: "\n").suffix(containers.count)
        let networks =
            try existing == nil ? runtime.run(["network", "ls", "--no-trunc", "--format={{.ID}} {{.Name}}"]) : ""
        for (index, mode) in modes.enumerated() where mode != name {
            containers[index].hasNetworkID = existing?.id.hasPrefix(mode) ?? Self.isStaleID(mode, among: networks)
        }
        guard containers.contains(where: \.hasNetworkID), try refusesStaleIDs() else { return containers }
        for index in containers.indices { containers[index].isBound = containers[index].hasNetworkID }
        return containers
    }

    /// Whether a container's network mode is the ID of a network that is gone.
    /// - Parameter networks: the IDs and names of Docker's networks.
    static func isStaleID(_ mode: Substring, among networks: String) -> Bool {
        // A shorter word, such as "db", is more likely a name.
        let isID = mode.count >= 12 && mode.allSatisfy(\.isHexDigit)
        return isID && !networks.split(whereSeparator: \.isWhitespace).contains { $0.hasPrefix(mode) }
    }

    /// Whether Docker connects a container to no network once its network's ID is gone (normalizeNetMode in dockerd).
    private func refusesStaleIDs() throws -> Bool {
        ProgramVersion(in: try Self.serverVersion()).map { $0 >= ProgramVersion(24, 0, 7) } ?? true
    }

    func sidecars(of containers: [NetworkBacklog.Container]) -> [NetworkBacklog.Container] {
        let modes = containers.flatMap { ["container:\($0.id)", "container:\($0.name)"] }
        guard !modes.isEmpty, let running = try? runtime.run(["ps", "--quiet"]) else { return [] }
        let question = ["inspect", "--format", "{{.HostConfig.NetworkMode}} {{.Name}}"]
        let answer = (try? runtime.run(question + running.split(separator: "\n").map(String.init))) ?? ""
        return answer.split(separator: "\n").map { $0.split(separator: " /").map(String.init) }
            .filter { $0.count == 2 && modes.contains($0[0]) }.map { backlogEntry(for: $0[1]) }
    }

    func container(_ name: String) throws -> AttachedContainer {
        let rest =
            #" ip={{.GlobalIPv6Address}}{{with .IPAMConfig}} fixed={{or (index . "IPv4Address") ""}}"#
            + #" ip6={{or (index . "IPv6Address") ""}}{{end}}{{end}}"#
        var container = AttachedContainer(name: name, words: try words(of: name, rest: rest))
        // Docker does not know a MAC address that `restoreMAC` has set.
        if let mac = link(of: container, "show")?.drop(while: { $0 != "link/ether" }).dropFirst().first {
            container.mac = String(mac)
        }
        return container
    }

    /// Runs `ip link` on a container's interface in this network.
    /// - Returns: the words of its output. Nil if it fails, or the container does not run.
    private func link(of container: AttachedContainer, _ verb: String, _ more: String...) -> [Substring]? {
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
}

// MARK: Applying

extension DockerNetwork {
    func keepingAddresses(
        of container: AttachedContainer, among all: [AttachedContainer], connect: ([String]) throws -> Void
    ) throws {
        let families = container.dynamicFamilies
        guard !families.isEmpty, let bridge, let network = try description() else { return try connect([]) }
        let others = Set(all.flatMap { $0.addresses(in: lease) })
        var reservation: [String] = []
        var request: [String] = []
        for family in families {
            let previous = container.addresses(in: lease).first { $0.family == family }
            guard let pool = DockerPool(family, in: network),
                let address = pool.address(previous: previous, others: others)
            else { continue }
            let gaps = pool.reservingGaps(below: address)
            guard !gaps.isEmpty else { continue }
            reservation += (family == .v6 ? ["--ipv6"] : []) + gaps
            request += [family == .v6 ? "--ip6" : "--ip", "\(address)"]
        }
        guard !reservation.isEmpty else { return try connect([]) }
        // Docker insists on an IPv4 subnet, and its own pools may be used up. This one is for documentation (RFC 5737).
        if !request.contains("--ip") { reservation += ["--subnet", "192.0.2.0/24", "--ip-range", "192.0.2.0/30"] }
        do {
            // A macvlan network without containers changes nothing in the kernel.
            let command = ["network", "create", "--driver", "macvlan", "--opt", "parent=\(bridge)"]
            _ = try runtime.run(command + reservation + [gapNetwork])
        } catch let error as ControlError {
            Console.note("\(container.name) keeps its address as a fixed one: \(error.message)")
            return try connect(request)
        }
        try connect([])
        _ = try runtime.run(["network", "rm", gapNetwork])
    }

    func prepare() {
        let names = (try? runtime.run(["network", "ls", "--format", "{{.Name}}"])) ?? ""
        if names.split(separator: "\n").contains(gapNetwork[...]) {
            _ = try? runtime.run(["network", "rm", gapNetwork])
        }
    }

    /// Docker leaves the bridge of a network that it could not create. If another leasectl has created the network
    /// meanwhile, the bridge is in use.
    func cleanUp() {
        guard let bridge, (try? description() == nil) == true else { return }
        guard var netlink = try? NetlinkSocket(), let link = try? netlink.link(named: bridge) else { return }
        _ = try? netlink.commit([.deleteLink(index: link.index, name: bridge)])
    }

    func finish(reconnected: [AttachedContainer], daemon: LocalDaemon) -> [String] {
        var notes = takenAddressNotes(among: reconnected)
        let forgotten = reconnected.filter(restoreMAC).map(\.name).joined(separator: ", ")
        if !forgotten.isEmpty {
            notes.append(
                "Docker gives \(forgotten) another MAC address at the next start; recreate containers that need their "
                    + "--mac-address")
        }
        return notes
    }

    /// Docker does not keep a fixed address free while its container is stopped.
    private func takenAddressNotes(among containers: [AttachedContainer]) -> [String] {
        let fixed = containers.filter(\.isFixed)
        guard !fixed.isEmpty else { return [] }
        return containers.filter { !$0.isFixed }.compactMap { other in
            guard let address = try? container(other.name).address,
                let owner = fixed.first(where: { $0.address(in: lease) == address })?.name
            else { return nil }
            return "\(other.name) has taken \(address), the fixed address of \(owner); to start \(owner), run: "
                + "docker stop \(other.name) && docker start \(owner) \(other.name)"
        }
    }

    /// Gives a running container its previous MAC address, for which `docker network connect` has no option.
    /// - Returns: whether Docker has forgotten that address.
    private func restoreMAC(of previous: AttachedContainer) -> Bool {
        // Before release 28, Docker derives the MAC address from the IP address unless the user chose one.
        let derived = previous.address.flatMap { MACAddress(bits: 0x0242 << 32 | UInt64($0.bits)) }?.description
        guard let mac = previous.mac, mac != derived, let current = try? container(previous.name), current.mac != mac
        else { return false }
        if let address = current.address, link(of: current, "set", "address", mac) != nil {
            _ = try? ChildProcess.run(["ip", "neighbour", "flush", "to", "\(address)"], limit: .seconds(5))
        }
        return true
    }
}
