internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import NameService
internal import POSIX
internal import Runtimes
internal import StateFiles
internal import Terminal

struct NamesCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "names", abstract: "Show, serve and publish the DNS names of containers.",
        discussion: """
            A container db on the machine shop2 is called db.shop2.felt.internal on all machines. It is also \
            db.felt.internal, unless another machine has a db and they are not replicas (the label felt.shared=true).

            Example: leasectl names
            """,
        subcommands: [
            ListNames.self, ServeNames.self, WatchNames.self, WaitForName.self, ReloadHosts.self, RelayNames.self,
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
        (status.problems + (status.blocked ?? []) + names.reasons).forEach(Console.note)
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

    func run() throws { try NameServer(daemon: options.daemon).run() }
}

struct WatchNames: ParsableCommand {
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
    var runtime: WatchedRuntime

    func run() throws {
        try runtime.watch(runDirectory: options.daemon.runDirectory)
    }
}

struct WaitForName: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "wait", abstract: "Wait until a name resolves on this machine.",
        discussion: """
            Fails after a minute, or after --timeout. With systemd, felt-wait@NAME.service runs it for the units \
            that require it.

            Example: leasectl names wait db.shop2.felt.internal
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Argument(help: "The name of a container, a device or a machine, with or without felt.internal.")
    var name: String

    func run() throws {
        let (fullName, instance) = try NameWaiter.parse(name, default: options.instance)
        var options = options
        if instance != options.instance { options.givenSocket = options.givenSocket ?? instance.socket }
        try NameWaiter.wait(for: fullName, of: instance, on: options.daemon)
    }
}

/// A child process of `names serve`.
struct ReloadHosts: ParsableCommand {
    static let configuration = CommandConfiguration(commandName: "reload-hosts", shouldDisplay: false)
    @Argument var folder: String
    @Argument var server: Int32
    @Argument var user: String?

    func run() throws { try HostsReloader.run(folder: folder, server: server, user: user) }
}

/// A child process of `names serve`.
struct RelayNames: ParsableCommand {
    static let configuration = CommandConfiguration(commandName: "await-names", shouldDisplay: false)
    @Argument var port: UInt16
    @Argument var serverPort: UInt16
    @Argument var server: Int32
    @Argument var runDirectory: String
    @Argument var user: String?

    func run() throws {
        try NameRelay.run(port: port, serverPort: serverPort, server: server, runDirectory: runDirectory, user: user)
    }
}

extension WatchedRuntime: ExpressibleByArgument {}

extension GlobalOptions {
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
}
