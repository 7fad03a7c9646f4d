internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Formats
internal import Runtimes
internal import StateFiles
internal import Terminal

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

            It also enables the unit felt-network@RUNTIME, which repeats the command at boot and whenever the subnet \
            changes. Mask the unit to prevent that. With --compose, --name, --subnet-file or --instance it stays as it is.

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
    @Option(
        help: ArgumentHelp(
            "Docker's configuration, for --compose (default: the file that dockerd reads, such as "
                + "\(ComposePool.usualDaemonFile)).", valueName: "file"))
    var daemonFile: String?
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

    func run() throws {
        var setup = NetworkSetup(of: runtime, for: options.daemon)
        setup.name = name
        setup.subnetFile = subnetFile
        setup.daemonFile = daemonFile
        setup.compose = compose
        setup.dryRun = dryRun
        setup.force = force
        if let outcome = try setup.run() { try finish(outcome, of: setup) }
    }

    private func finish(_ outcome: NetworkOutcome, of setup: NetworkSetup) throws {
        let result = outcome.result
        try show(result)
        for note in outcome.notes { Console.note(note) }
        let isSurprise = !result.toRecreate.isEmpty && !force
        if outcome.hasUnconnected || isSurprise { throw ExitCode(Status.unhealthy) }
        guard outcome.hasNextSteps, !NetworkSetup.isUnattended else { return }
        setup.enableUnit()
        guard result.state == .made, [.table, .wide].contains(options.output) else { return }
        Console.complain("\n\(containerStep(on: result.network))\n")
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
        let status = try? options.connect().call(ControlMethods.status)
        let own = (try? options.connect().call(ControlMethods.members))?.first { $0.nodeID == status?.nodeID }
        let domain = own?.dnsName ?? status?.names?.suffix
        let naming = domain.map { " that all machines reach as web.\($0.shown)" } ?? " on this network"
        return "To start a container\(naming), run:\n  sudo \(command)"
    }

    private func show(_ result: NetworkResult) throws {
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
}

extension ContainerRuntime: ExpressibleByArgument {}
