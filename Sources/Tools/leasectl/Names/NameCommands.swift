internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import POSIX
internal import StateFiles

struct NamesCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "names", abstract: "Show, serve and publish the DNS names of containers.",
        discussion: """
            A container db on the machine shop2 is called db.shop2.felt.internal on all machines. It is also \
            db.felt.internal, unless another machine has a db and they are not replicas (the label felt.shared=true).

            Example: leasectl names
            """,
        subcommands: [
            ListNames.self, ServeNames.self, WatchNames.self, WaitForName.self, HostsReloader.self, NameRelay.self,
        ],
        defaultSubcommand: ListNames.self)
}

struct ListNames: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "list", abstract: "Show the names of the containers on all machines.",
        discussion: "STATE describes the container's machine. Example: leasectl names list db -o wide")
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Argument(help: "Only the containers with this name or address, such as db, db.shop2 or 10.244.7.2.")
    var name: String?

    func run() throws {
        let client = try options.connect()
        guard let status = try client.call(ControlMethods.status).names else { throw ControlError.namesAreOff }
        let address = name.flatMap { try? AnyIPAddress(parsing: $0.trimmed) }
        let names =
            if let address {
                try client.names(NameSelection(address: "\(address)"))
            } else {
                try name.map(options.containers(called:)) ?? client.names()
            }
        if let address, names.isEmpty {
            throw ControlError(
                .notFound, "no container with a name has \(address); `leasectl trace \(address)` shows its machine")
        }
        if let name, names.isEmpty {
            throw ControlError(.notFound, "no container is called \(quoted(name)); see `leasectl names`")
        }
        try options.print(names, name: \.fullName) { isWide in
            Table(
                columns: [
                    "NAME", "ADDRESS", .init("NODE", maxWidth: isWide ? nil : 20), .state("STATE"), "KIND",
                    "SUBDOMAINS", "SHARED",
                ],
                rows: names.map {
                    [
                        isWide ? $0.fullName : $0.name, "\($0.address)", $0.node, $0.liveness.rawValue, $0.kind,
                        $0.wildcard.map { isWide ? $0 : "yes" } ?? "-", $0.shared == true ? "yes" : "-",
                    ]
                })
        }
        (status.problems + names.reasons).forEach(Console.note)
    }
}

struct ServeNames: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "serve", abstract: "Answer this machine's DNS queries for containers' names.",
        discussion: """
            Runs dnsmasq in the foreground, and has feltd redirect queries for felt.internal and for the cluster's \
            addresses to it. Other queries are not affected. It waits for feltd to start, and keeps answering while \
            feltd is down. With systemd, felt-dns.service runs it.

            Example: leasectl names serve
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws { try NameServer(options: options).run() }
}

struct WatchNames: ParsableCommand {
    enum Runtime: String, CaseIterable, ExpressibleByArgument { case docker, podman, incus, lxd, cni }

    static let configuration = CommandConfiguration(
        commandName: "watch", abstract: "Publish the names of a runtime's containers.",
        discussion: """
            Runs in the foreground, and lists the running containers in a file in /run/felt/names.d. From that \
            file, feltd also learns the second address of a container that is on two networks, even with --no-names. \
            With systemd, `leasectl network` enables felt-names@RUNTIME.service, which runs it. Use cni for Nomad.

            Example: leasectl names watch docker
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Argument(help: "The container runtime.")
    var runtime: Runtime

    func run() throws {
        let source: any NameSource =
            switch runtime {
            case .docker: try DockerNames()
            case .podman: PodmanNames()
            case .incus: InstanceNames(runtime: .incus, subnetFile: options.runDirectory + "/subnet.env")
            case .lxd: InstanceNames(runtime: .lxd, subnetFile: options.runDirectory + "/subnet.env")
            case .cni: CNINames()
            }
        try NameWatcher(runtime.rawValue, source: source, runDirectory: options.runDirectory).run()
    }
}

extension GlobalOptions {
    var runDirectory: String { Files.resolved(Files.parent(of: socket)) }
    var nameFiles: NameFiles { NameFiles(runDirectory: runDirectory) }

    /// The containers with a name, those on live machines first. A dot may also be part of a container's own name.
    func containers(called text: String) throws -> [NameInfo] {
        let client = try connect()
        var found = try client.names(NameSelection(name: String(text.prefix { $0 != "." })))
            .filter { $0.isCalled(text) }
        if found.isEmpty { found = try client.names(NameSelection(name: text)) }
        let mayBeSubdomain = text.split(separator: ".").count > 2
        if found.isEmpty, mayBeSubdomain { found = try client.names().filter { $0.isCalled(text) } }
        return found.filter { $0.liveness.isLive == true } + found.filter { $0.liveness.isLive != true }
    }

    /// Has systemd run a runtime's watcher, now and at each boot. It stays off if it is masked.
    /// - Parameter explains: whether to say what to run on a machine without that unit.
    func enableNames(of runtime: ContainerRuntime, explains: Bool) {
        let unit = instance.nameWatcherUnit(runtime.rawValue)
        switch socket == instance.socket ? systemctl("is-enabled", unit).first : nil {
        case "enabled", "enabled-runtime": systemctl("start", "--no-block", unit)
        case "disabled": systemctl("enable", "--quiet", "--now", "--no-block", unit).forEach(Console.note)
        case "masked", "masked-runtime": break
        default:
            guard explains, Files.exists(nameFiles.sources), !Files.exists(nameFiles.lock(of: runtime.rawValue)) else {
                break
            }
            Console.note("for containers' names, keep `leasectl names watch \(runtime.rawValue)` running")
        }
    }
}

/// - Returns: the lines of its output. None on a machine without systemd.
@discardableResult func systemctl(_ words: String...) -> [String] {
    guard Files.exists("/run/systemd/system") else { return [] }
    let output = (try? ChildProcess.run(["systemctl"] + words, limit: .seconds(30)))?.output ?? ""
    return output.split(separator: "\n").map(String.init)
}
