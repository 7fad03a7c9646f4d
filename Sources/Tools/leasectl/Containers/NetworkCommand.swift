internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Diagnosis
internal import Glibc
internal import Inspection
internal import POSIX

struct NetworkCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "network", abstract: "Create a container runtime's network from this machine's subnet.",
        discussion: """
            Creates the network `felt` (Incus and LXD: `felt0`), whose containers all machines can reach. Does nothing \
            if the network is already correct. If the subnet has changed, it recreates the network and reconnects the \
            containers, keeping the host part of each address. Incus and LXD containers must then be restarted, and \
            the command lists them. Their host part may change unless they set ipv4.address.

            Docker cannot reconnect a container that was started with the network's ID, as many Compose services \
            are. The network then stays until the subnet changes, and the command prints how to replace it.

            With --compose, Docker instead gives each Compose project a part of the machine's subnet, and the Compose \
            files stay unchanged. This edits Docker's daemon.json, so restart Docker afterwards. Later runs do not \
            need --compose.

            To run it whenever the subnet changes: systemctl enable --now felt-network@docker

            Example: leasectl network docker
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Argument(help: ArgumentHelp("docker, podman, incus or lxd.", valueName: "runtime"))
    var runtime: ContainerRuntime
    @Option(help: ArgumentHelp("The network's name (default: felt, for an instance felt-NAME).", valueName: "name"))
    var name: String?
    @Option(
        help: ArgumentHelp(
            "The file that feltd writes with --subnet-file (default: /run/flannel/subnet.env).", valueName: "file"))
    var subnetFile: String?
    @Flag(help: "Docker only: configure subnets for all Compose projects in daemon.json.")
    var compose = false
    @Option(help: ArgumentHelp("Docker's configuration, for --compose.", valueName: "file"))
    var daemonFile = ComposePool.usualDaemonFile
    @Flag(name: [.long, .customLong("print")], help: "Only print what would be done.")
    var dryRun = false
    @Flag(help: "Replace an outdated network even if containers must then be recreated, and try IPv6 again.")
    var force = false

    func validate() throws {
        if compose, runtime != .docker { throw ValidationError("--compose is for docker; leave it out") }
        let isPlain = name?.utf8.allSatisfy { byte in
            (0x61...0x7A).contains(byte) || (0x30...0x39).contains(byte) || byte == 0x2D
        }
        guard isPlain ?? true, (1...14).contains(name?.utf8.count ?? 4), name?.hasPrefix("-") != true else {
            throw ValidationError("--name takes 1 to 14 lower-case letters, digits and -, such as felt")
        }
    }

    /// How often one run follows a lease that changes meanwhile.
    private static let maxRounds = 5

    func run() throws {
        // Two concurrent runs would each mistake the other's bridge for a leftover.
        if !dryRun { RuntimeNetwork.lock(in: Files.parent(of: options.database)) }
        var lease = try readLease()
        var outcome: Outcome?
        for _ in 0..<Self.maxRounds {
            let isForCompose = try compose || isForCompose(lease)
            guard let latest = try isForCompose ? writeDefaults(lease) : fitNetwork(to: lease) else { return }
            let all = outcome.map(latest.following) ?? latest
            // systemd does not watch the file while felt-network@ runs, so nothing else would apply a change.
            guard let current = try? readLease(), current != lease else { return try finish(all) }
            lease = current
            outcome = all
        }
        for note in outcome?.notes ?? [] { Console.note(note) }
        throw ControlError(
            .unhealthy, "this machine's subnet keeps changing; see `leasectl events`, and run this again")
    }

    private func readLease() throws -> LeaseVariables { try LeaseVariables.read(subnetFile ?? options.subnetFile) }

    /// Creates or changes the runtime's network.
    /// - Returns: nil for a dry run.
    private func fitNetwork(to lease: LeaseVariables) throws -> Outcome? {
        let usual = options.instance.name.map { "felt-\($0)" } ?? (runtime.isLikeDocker ? "felt" : "felt0")
        let network = try RuntimeNetwork(runtime: runtime, name: name ?? usual, lease: lease, daemonFile: daemonFile)
        var result = Result(
            runtime: runtime.rawValue, network: network.name, subnet: "\(lease.subnet)",
            ipv6Subnet: network.ipv6Subnet?.description)
        if let podman = network.oldPodman, lease.ipv6Subnet != nil {
            Console.note("the containers get only IPv4: podman \(podman) takes one subnet; install podman 4 or later")
        }
        let unconnected = UnconnectedContainers(
            path: Files.parent(of: options.database) + "/unconnected-\(runtime.rawValue)-\(network.name)")
        // Left by an earlier run that failed.
        var containers = unconnected.containers
        var steps: [RuntimeNetwork.Step]
        var (outdated, keepsSubnet): ([AttachedContainer], Bool) = ([], false)
        var pinned: [String] = []
        var backlog = NetworkBacklog(network: MadeNetwork(runtime: runtime.rawValue, name: network.name))
        switch try network.presence(isForced: force) {
        case .fitting: steps = network.connecting(containers)
        case .withoutIPv6:
            Console.note("the containers have only IPv4: \(network.ipv6Advice)")
            result.ipv6Subnet = nil
            steps = network.connecting(containers).map(\.withoutIPv6)
        case .bound(let names, let mtu, let hasIPv6):
            backlog.keptFor = network.addingSidecars(to: names.map { network.backlogEntry(for: $0, isBound: true) })
            backlog.keptMTU = mtu
            result.keptFor = names
            if !hasIPv6 { result.ipv6Subnet = nil }
            Console.note(
                "\(network.name) is outdated, but stays: Docker would not reconnect \(backlog.keptFor.titles). "
                    + "To replace it, run: \(backlog.replacement.text(for: options.shell))")
            steps = network.connecting(containers)
        case .improvable where Self.isUnattended:
            Console.note(
                "\(network.name) stays as it is; to fit its addresses to the guests, run `leasectl network "
                    + "\(runtime.rawValue)`, which reconnects its containers")
            steps = network.connecting(containers)
        case .improvable(_, canChange: false):
            Console.note("\(network.name) keeps its range of addresses, because a container was started with its ID")
            steps = network.connecting(containers)
        case .improvable(let present, canChange: true):
            result.state = .changed
            keepsSubnet = true
            steps = moving(network, present, waiting: &containers)
        case .none:
            try lease.checkFree()
            try network.checkBridge()
            result.state = .made
            let waiting = Set(containers.map(\.name))
            containers += try network.orphans().filter { !waiting.contains($0.name) }
            keepsSubnet = waiting.isEmpty
            steps = network.making(for: containers) + network.connecting(containers)
        case .outdated(let present, let hasSubnet):
            if !hasSubnet { try lease.checkFree() }
            result.state = .changed
            keepsSubnet = hasSubnet && network.oldPodman == nil
            if network.oldPodman != nil, !hasSubnet { pinned = present.filter(\.isFixed).map(\.name).sorted() }
            steps = moving(network, present, waiting: &containers)
            if !runtime.isLikeDocker {
                outdated = present
                result.toRestart = present.map(\.name)
            }
        }
        result.toRecreate = containers.filter(\.isBound).map(\.name)
        backlog.disconnected =
            stillBound(on: network)
            + network.addingSidecars(to: containers.map { network.backlogEntry(for: $0.name, isBound: $0.isBound) })
        containers.removeAll(where: \.isBound)
        if dryRun {
            for note in recreationNotes(backlog) { Console.note(note) }
            Console.print(steps.map { $0.asShellText + "\n" }.joined())
            return nil
        }
        // Containers that an earlier run has left are connected even if the network stays.
        result.changed = result.changed || !steps.isEmpty
        try unconnected.replace(with: containers)
        try? backlog.save(beside: options.database)
        defer {
            try? unconnected.replace(with: containers)
            try? backlog.save(beside: options.database)
        }
        do {
            try carryOut(steps, on: network, &result) { name, isBound in
                containers.removeAll { $0.name == name }
                backlog.disconnected.removeAll { $0.name == name }
                if isBound { backlog.disconnected.append(network.backlogEntry(for: name, isBound: true)) }
            }
        } catch {
            network.removeLeftBridge()
            throw error
        }
        backlog.network.remember(beside: options.database)
        if network.usesCNI { reserveAddressesOfGuests(in: network.name) }
        options.enableNames(of: runtime, explains: result.state == .made)
        let forgotten = steps.compactMap(\.container).filter {
            result.moved.contains($0.name) && network.restoreMAC(of: $0)
        }
        var notes = notes(on: result, keepsSubnet: keepsSubnet, outdated: outdated) + recreationNotes(backlog)
        if !pinned.isEmpty {
            notes.append(
                "recreate \(pinned.joined(separator: ", ")): at the next start podman 3 asks for the old --ip, and fails"
            )
        }
        if !forgotten.isEmpty {
            notes.append(
                "Docker gives \(forgotten.map(\.name).joined(separator: ", ")) another MAC address at the next start; "
                    + "recreate containers that need their --mac-address")
        }
        return Outcome(result: result, notes: notes, hasUnconnected: !containers.isEmpty, hasNextSteps: true)
    }

    /// The containers that an earlier run has left to be recreated, and that still exist. Docker starts a stopped one
    /// without the network.
    private func stillBound(on network: RuntimeNetwork) -> [NetworkBacklog.Container] {
        (NetworkBacklog(beside: options.database)?.disconnected ?? []).filter { container in
            container.isBound && !network.backlogEntry(for: container.id, isBound: true).id.isEmpty
        }
    }

    private func recreationNotes(_ backlog: NetworkBacklog) -> [String] {
        let bound = backlog.disconnected.filter(\.isBound)
        guard !bound.isEmpty else { return [] }
        let command = backlog.reconnection(of: bound).fix.text(for: options.shell)
        return ["recreate \(bound.titles), which Docker cannot connect to a new network: \(command)"]
    }

    private func finish(_ outcome: Outcome) throws {
        let result = outcome.result
        try show(result)
        for note in outcome.notes { Console.note(note) }
        let isSurprise = !result.toRecreate.isEmpty && !force
        if outcome.hasUnconnected || isSurprise { throw ExitCode(Status.unhealthy) }
        guard outcome.hasNextSteps, [.table, .wide].contains(options.output), !Self.isUnattended else { return }
        let nextSteps = [unitStep, result.state == .made ? containerStep(on: result.network) : nil]
        for step in nextSteps.compactMap(\.self) { Console.complain("\n\(step)\n") }
    }

    /// How to enable the unit that repeats this command. Nil if there is no need, or the unit has other options.
    private var unitStep: String? {
        let unit = "felt-network@\(runtime.rawValue)"
        guard options.socket == Instance.unnamed.socket, name == nil, subnetFile == nil,
            systemctl("is-enabled", unit).first == "disabled"
        else { return nil }
        return
            "To update the network whenever this machine's subnet changes, run:\n  sudo systemctl enable --now \(unit)"
    }

    /// How to start a first container, and its DNS name.
    private func containerStep(on network: String) -> String {
        let command =
            switch runtime {
            case .docker: "docker run -d --network \(network) --name web nginx"
            case .podman: "podman run -d --network \(network) --name web docker.io/library/nginx"
            case .incus: "incus launch images:debian/12 web --network \(network)"
            case .lxd: "lxc launch ubuntu:24.04 web --network \(network)"
            }
        let names = (try? options.connect().call(ControlMethods.status))?.names
        let naming = names.map { " that all machines reach as web.\($0.suffix.shown)" } ?? " on this network"
        return "To start a container\(naming), run:\n  sudo \(command)"
    }

    /// Whether felt-network@ or another unit runs this. Then only a change of the lease justifies a new network.
    private static var isUnattended: Bool {
        getenv("FELT_UNATTENDED") != nil || getenv("SYSTEMD_EXEC_PID").map { String(cString: $0) } == "\(getpid())"
    }

    /// While feltd is stopped, the records stay as they are.
    private func reserveAddressesOfGuests(in network: String) {
        let records = HostLocalRecords(network: network)
        do {
            try records.prepare()
            if let guests = try? options.connect().call(ControlMethods.guests) { try records.reserve(for: guests) }
        } catch {
            Console.note("podman may give a container a guest's address: \(error)")
        }
    }

    /// - Parameter waiting: the containers without a network. Those that the steps disconnect are added.
    private func moving(
        _ network: RuntimeNetwork, _ present: [AttachedContainer], waiting: inout [AttachedContainer]
    ) -> [RuntimeNetwork.Step] {
        guard runtime.isLikeDocker else { return network.moving(present, before: []) }
        let others = waiting.filter { container in !present.contains { $0.name == container.name } }
        waiting = others + present
        return network.moving(present, before: others) + network.connecting(others)
    }

    /// If a container cannot be connected, the others still are. After any other failure the remaining commands are
    /// shown.
    /// - Parameter settled: called for each container that needs no further attempt: it is on the network now, does not
    ///   exist any more, or is bound to the previous network.
    private func carryOut(
        _ steps: [RuntimeNetwork.Step], on network: RuntimeNetwork, _ result: inout Result,
        settled: (_ name: String, _ isBound: Bool) -> Void
    ) throws {
        // An interruption between removing the old network and creating the new one would leave containers without any.
        if steps.count > 1 { for number in [SIGINT, SIGTERM, SIGHUP] { signal(number, SIG_IGN) } }
        var (steps, index) = (steps, 0)
        while index < steps.count {
            let step = steps[index]
            index += 1
            let limit = Duration.seconds(120)
            let (end, text) = try ChildProcess.run(step.arguments, limit: limit)
            if end == .exited(status: 0) {
                if let container = step.container?.name {
                    result.moved.append(container)
                    settled(container, false)
                }
                continue
            }
            let reason = end.interruption(after: limit).map { "it \($0)" } ?? ContainerRuntime.reason(in: text)
            if let stopping = step.stopping(after: reason) {
                // Docker cannot disconnect a container in a restart loop while it waits to restart it.
                steps.insert(contentsOf: [stopping.stop, step.retried], at: index)
                steps.append(stopping.start)
                continue
            }
            if step.container == nil, step.ipv4Arguments != nil {
                Console.note("\(runtime.rawValue) refuses the network with IPv6: \(reason)")
                Console.note("the containers get only IPv4: \(network.ipv6Advice)")
                network.removeLeftBridge()
                result.ipv6Subnet = nil
                steps = steps.map(\.withoutIPv6)
                index -= 1
                continue
            }
            guard let container = step.container?.name else {
                if steps.count > 1 {
                    Console.note("run this again to continue; these commands remain, the first of which failed:")
                    Console.complain(steps[(index - 1)...].map { "    \($0.asShellText)\n" }.joined())
                }
                throw ControlError(.unhealthy, "\(step.arguments.prefix(3).joined(separator: " ")): \(reason)")
            }
            let isGone = reason.lowercased().contains("no such container")
            let isThere = reason.contains("already exists in network") || reason.contains("already connected")
            if isGone || isThere {
                settled(container, false)
            } else if reason.contains("matching network mode") {
                // Docker refers to the previous network by its ID.
                settled(container, true)
                result.toRecreate.append(container)
            } else {
                Console.note("\(container) is without a network: \(reason); try `\(step.asShellText)`")
            }
        }
    }

    /// Whether an earlier run with --compose has given Docker's networks parts of a lease. Then that is kept up to
    /// date.
    private func isForCompose(_ lease: LeaseVariables) throws -> Bool {
        try runtime == .docker && readDefaults().hasPool(of: lease)
    }

    private func readDefaults() throws -> DockerDefaults {
        try DockerDefaults(reading: daemonFile, earlierPools: ComposePool(beside: options.database).subnets)
    }

    /// Makes the lease Docker's address pool.
    /// - Returns: nil for a dry run.
    private func writeDefaults(_ lease: LeaseVariables) throws -> Outcome? {
        let version = try runtime.serverVersion()
        let usesNftables = try runtime.usesNftables()
        // Every new project would fail.
        let refusesIPv6 = usesNftables && lease.ipv6Subnet != nil && DockerIPv6.lacksForwarding(daemonFile: daemonFile)
        if refusesIPv6 { Console.note("the containers get only IPv4: \(DockerIPv6.advice)") }
        let file = try readDefaults()
        let text = try file.text(
            for: lease, release: Int(version.prefix { $0 != "." }) ?? 0,
            isFirewallOfNftables: usesNftables, refusesIPv6: refusesIPv6,
            dockerBridge: try lease.otherAddress(of: LeaseVariables.dockerBridge))
        if dryRun {
            Console.print(text)
            return nil
        }
        var result = Result(runtime: "docker", network: "every Compose project's", subnet: "\(lease.subnet)")
        if Array(text.utf8) != file.present {
            // dockerd does not start if an interface covers its whole pool.
            try lease.checkFree(forNetworksOf: DockerDefaults.networkLength(in: lease.subnet))
            try file.checkRoutes(over: lease, docker: ProgramVersion(in: version))
            try Files.makeDirectories(Files.parent(of: file.place))
            if try !isForCompose(lease) || !Files.exists(file.copy) {
                // Also if there was no file. Otherwise the next change would keep Felt's own text as the original.
                try Files.write(file.present ?? Array("{}\n".utf8), to: file.copy, mode: file.mode)
                Console.note("kept a copy of \(daemonFile) as \(file.copy)")
            }
            try Files.write(Array(text.utf8), to: file.place, mode: file.mode)
            result.state = .changed
            if let previous = try file.otherPools(than: lease) {
                Console.note("replaced default-address-pools in \(daemonFile), which was \(previous)")
            }
            Console.note(
                "wrote \(daemonFile); now `systemctl restart docker`, and `docker compose down && docker compose up -d`"
            )
        }
        MadeNetwork.forget(beside: options.database)
        // A link, such as one to a configuration manager's file, may later lead elsewhere.
        let path = daemonFile.hasPrefix("/") ? daemonFile : Files.resolved(daemonFile)
        ComposePool.remember(lease.subnet, in: path, beside: options.database)
        options.enableNames(of: runtime, explains: result.state == .changed)
        return Outcome(result: result)
    }

    private func show(_ result: Result) throws {
        try options.print(result, names: [result.network]) { _ in
            options.text(
                Table(
                    columns: ["RUNTIME", "NETWORK", "SUBNET", "STATE"],
                    rows: [
                        [
                            result.runtime, result.network, result.subnet + (result.ipv6Subnet.map { ",\($0)" } ?? ""),
                            result.state.rawValue,
                        ]
                    ]))
        }
    }

    /// What has happened to the containers, and what they still need.
    private func notes(on result: Result, keepsSubnet: Bool, outdated: [AttachedContainer]) -> [String] {
        var notes: [String] = []
        if !result.moved.isEmpty {
            let names = result.moved.joined(separator: ", ")
            let addresses = result.state == .made ? "" : " with the same addresses"
            notes.append(keepsSubnet ? "reconnected \(names)\(addresses)" : "new addresses for \(names)")
        }
        if !outdated.isEmpty {
            let commands = Dictionary(grouping: outdated, by: \.projectOption).map { project, containers in
                ([runtime.program, "restart"] + project + containers.map(\.name)).map(\.asShellWord)
                    .joined(separator: " ")
            }
            notes.append(
                "these containers keep their old \(keepsSubnet ? "MTU" : "addresses") until "
                    + "`\(commands.sorted().joined(separator: "; "))`")
        }
        return notes
    }

    /// What is left to print once the runtime has been given a lease.
    private struct Outcome {
        var result: Result
        var notes: [String] = []
        /// Whether a container is left without its network.
        var hasUnconnected = false
        var hasNextSteps = false

        /// Includes what was done for the previous lease.
        func following(_ earlier: Outcome) -> Outcome {
            func merged(_ first: [String], _ second: [String]) -> [String] {
                first + second.filter { !first.contains($0) }
            }
            var all = self
            if earlier.result.state != .unchanged { all.result.state = earlier.result.state }
            all.result.changed = earlier.result.changed || result.changed
            all.result.moved = merged(earlier.result.moved, result.moved)
            all.result.toRestart = merged(earlier.result.toRestart, result.toRestart)
            all.result.toRecreate = merged(earlier.result.toRecreate, result.toRecreate)
            all.notes = merged(earlier.notes, notes)
            return all
        }
    }

    private struct Result: Encodable {
        enum State: String, Encodable { case unchanged, made, changed }
        var runtime: String
        var network: String
        var subnet: String
        var ipv6Subnet: String?
        var state = State.unchanged { didSet { changed = state != .unchanged } }
        var changed = false
        /// Containers that got an address of the new subnet while running.
        var moved: [String] = []
        /// Containers that must be restarted to get one.
        var toRestart: [String] = []
        /// Containers that have no network until they are made again.
        var toRecreate: [String] = []
        /// Containers for whose sake an outdated network stays.
        var keptFor: [String] = []
    }
}
