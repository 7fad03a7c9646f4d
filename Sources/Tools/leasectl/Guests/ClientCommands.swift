internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Formats
internal import LeaseStore
internal import Synchronization
internal import Terminal

struct ClientCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "client", abstract: "Let a laptop or a phone reach containers through this machine.",
        discussion: """
            A client runs the stock WireGuard app. It gets an address in this machine's subnet, and the rights of this \
            machine's containers.

            Example: leasectl client add laptop --endpoint hq.example.org >laptop.conf
            """,
        subcommands: [ListClients.self, AddClient.self, RemoveClient.self, ResumeClient.self],
        defaultSubcommand: ListClients.self)
}

struct ListClients: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "list", abstract: "Show this machine's clients.",
        discussion: "HANDSHAKE is the time since the client's last handshake. Example: leasectl client list")
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        let clients = try options.guests().clients
        try options.print(clients, name: \.name) { _ in
            Table(
                columns: ["NAME", "ADDRESS", "KEY", "HANDSHAKE"],
                rows: clients.map { client in
                    let age = client.handshakeSeconds.map { shortAge($0) } ?? "never"
                    let state = client.suspended ? "suspended" : client.outdated ? "outdated" : age
                    return [client.name, "\(client.address)", client.publicKey, state]
                })
        }
    }
}

struct AddClient: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "add", abstract: "Add a client, and print its configuration.",
        discussion: """
            The configuration holds the client's private key, which is stored nowhere else. For a phone, pipe it into \
            `qrencode -t ansiutf8`. The configuration also contains this machine's subnet, so the command makes that \
            lease static.

            Example: leasectl client add laptop --endpoint hq.example.org >laptop.conf
            """)
    @OptionGroup var guest: GuestOptions
    @Option(
        help: ArgumentHelp(
            "Where the client reaches this machine (default: its public address).", valueName: "host[:port]"))
    var endpoint: String?
    @Option(help: ArgumentHelp("The client's own key. Without it, a new key pair is generated.", valueName: "key"))
    var publicKey: String?
    @Option(help: ArgumentHelp("A DNS server for all of the client's queries, as phones need.", valueName: "address"))
    var dns: String?
    @Argument(help: "Its name in the cluster, such as laptop.")
    var name: String

    /// Many routers forget an idle UDP flow after 30 s, and then drop an answer that comes later.
    private static let keepaliveSeconds = 25

    private struct Result: Encodable {
        var name: String
        var address: String
        var publicKey: String
        var endpoint: String
        /// The client's WireGuard configuration, including its private key. Nil in a dry run.
        var configuration: String?
    }

    func validate() throws {
        guard [.table, .wide, .json, .jsonl, .yaml].contains(guest.options.output) else {
            throw ValidationError("this format would leave the configuration out; write -o json, or no -o")
        }
    }

    func run() throws {
        let key = publicKey == nil ? ClientKey() : nil
        var request = ClientRequest(name: name, publicKey: publicKey ?? key?.publicKey ?? "")
        request.endpoint = endpoint
        request.dns = dns
        request.dryRun = guest.dryRun
        let added = try guest.options.connect().call(ControlMethods.clientAdd, request)
        guard let gateway = added.gateway else { throw ControlError(.failed, "feltd has sent no configuration") }
        let (client, change) = (added.client, added.change)
        let text = guest.dryRun ? nil : Self.configuration(of: client, privateKey: key?.privateKey, gateway)
        let result = Result(
            name: client.name, address: "\(client.address)", publicKey: client.publicKey, endpoint: gateway.endpoint,
            configuration: text)
        Console.irreplaceable.withLock { $0 = text ?? "" }
        try guest.options.print(result, names: [client.name]) { _ in text ?? "" }
        Console.complain(
            guest.line(
                "\(client.name) is \(client.address). It has the rights of this machine's containers. "
                    + "Let UDP port \(gateway.port) pass to this machine."))
        Console.complain(advice(onNames: change, gateway))
        try guest.finish(change)
    }

    private static func configuration(of client: ClientInfo, privateKey: String?, _ gateway: ClientChange.Gateway)
        -> String
    {
        let own = [
            privateKey.map { "PrivateKey = \($0)" } ?? "# Add the client's own PrivateKey here.",
            "Address = \(client.address)/32", (gateway.dns ?? client.dns?.description).map { "DNS = \($0)" },
            "MTU = \(gateway.mtu)",
        ]
        return """
            [Interface]
            \(own.compactMap(\.self).joined(separator: "\n"))

            [Peer]
            PublicKey = \(gateway.publicKey)
            Endpoint = \(gateway.endpoint)
            AllowedIPs = \(gateway.allowedIPs.joined(separator: ", "))
            PersistentKeepalive = \(keepaliveSeconds)

            """
    }

    private func advice(onNames change: GuestChange, _ gateway: ClientChange.Gateway) -> String {
        guard dns == nil else { return "While its tunnel is on and this machine is off, it resolves no name at all.\n" }
        guard let suffix = change.suffix else { return "" }
        let server = gateway.nameServer
        return """
            For names, send the queries for \(suffix) to \(server), port 53:
              macOS    sudo mkdir -p /etc/resolver; echo nameserver \(server) | sudo tee /etc/resolver/\(suffix)
              Windows  Add-DnsClientNrptRule -Namespace .\(suffix) -NameServers \(server)
              Linux    resolvectl dns TUNNEL \(server); resolvectl domain TUNNEL '~\(suffix)'

            """
    }
}

struct RemoveClient: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "remove", abstract: "Remove a client, and end its access.",
        discussion: "Example: leasectl client remove laptop")
    @OptionGroup var guest: GuestOptions
    @Argument(help: "The client's name.")
    var name: String

    func run() throws {
        let choice = GuestChoice(name: name, dryRun: guest.dryRun)
        let result = try guest.options.connect().call(ControlMethods.clientRemove, choice)
        try guest.finish(result.change)
        try guest.options.print(result.client, names: [result.client.name]) { _ in
            guest.line("\(result.client.name) is removed; its configuration no longer works")
        }
    }
}

struct ResumeClient: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "resume", abstract: "Let a client back in that was suspended after a restore.",
        discussion: "A backup may hold clients that you have removed since. Example: leasectl client resume laptop")
    @OptionGroup var guest: GuestOptions
    @Argument(help: "The client's name.")
    var name: String

    func run() throws { try guest.resume(name) }
}
