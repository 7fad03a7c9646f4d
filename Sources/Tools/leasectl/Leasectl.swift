internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Documents
internal import Formats
internal import FoundationEssentials
internal import Glibc
internal import LeaseLedger
internal import LeaseStore
internal import Terminal

/// Shows and operates the leases of a Felt cluster.
///
/// Every command states its name: deriving the names from the types takes a third of the time of a short command.
@main struct Leasectl: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "leasectl", abstract: "Show, check and change a Felt cluster.",
        usage: "leasectl [<options>] <command>",
        discussion: """
            feltd up                  Create a cluster, and show how to add machines.
            leasectl network docker   Connect this machine's containers.
            leasectl list             Show the machines and their subnets.
            leasectl status --all     Find out which machine has a fault.
            leasectl doctor           On that machine, find the cause and the fix.

            Most read-only commands also work while feltd is down, by reading its database.

            Exit status: 0 success, 1 failure, 3 feltd unreachable, 4 not found, 5 conflict or unhealthy, 6 no subnet free, \
            64 usage error, 124 timed out.
            """,
        version: ControlProtocol.release,
        subcommands: [Get.self, Watch.self, Drain.self],
        groupedSubcommands: [
            CommandGroup(name: "Setup", subcommands: [NetworkCommand.self, Token.self]),
            CommandGroup(
                name: "Status",
                subcommands: [
                    List.self, Members.self, NamesCommand.self, Connections.self, ShowStatus.self, Events.self,
                    Top.self,
                    GraphCommand.self, AlertCommand.self,
                ]),
            CommandGroup(
                name: "Troubleshooting",
                subcommands: [Doctor.self, Ping.self, Trace.self, Routes.self, Explain.self, Bundle.self]),
            CommandGroup(
                name: "Lease",
                subcommands: [Reserve.self, Move.self, Release.self, Revoke.self, Leave.self, NodeCommand.self]),
            CommandGroup(
                name: "Cluster",
                subcommands: [Key.self, AccessCommand.self, InviteCommand.self, Allow.self]),
            CommandGroup(name: "Guest", subcommands: [DeviceCommand.self, ClientCommand.self]),
            CommandGroup(
                name: "Database",
                subcommands: [BackupCommand.self, ExportCommand.self, ImportCommand.self, DatabaseCommand.self]),
            CommandGroup(
                name: "Machine",
                subcommands: [DockerOptionsCommand.self, Cleanup.self, Version.self]),
        ])

    /// Declared here too, the options are accepted before the command as well, and the help shows them once.
    @OptionGroup(title: "Options of all commands") var options: GlobalOptions

    static func main() {
        signal(SIGPIPE, SIG_IGN)
        do {
            var command = try parseAsRoot()
            try command.run()
        } catch let code as ExitCode {
            Glibc.exit(code.rawValue)
        } catch {
            let text = fullMessage(for: error)
            switch exitCode(for: error) {
            case .validationFailure:
                if !text.isEmpty, let advice = MeantCommand.advice(for: Array(CommandLine.arguments.dropFirst())) {
                    Console.note(advice)
                    Glibc.exit(Status.usage)
                }
                // It quotes the arguments, which may be hostile. It is empty if `validate` printed a message.
                let lines = text.split(separator: "\n", omittingEmptySubsequences: false).map { String($0).shown }
                if !text.isEmpty { Console.complain(lines.joined(separator: "\n") + "\n") }
                Glibc.exit(Status.usage)
            case .success where text.contains("USAGE: leasectl ") && !text.contains("SUBCOMMANDS:"):
                Console.print("\(text)\n  See 'leasectl --help' for -o, --timeout and other options of all commands.\n")
            case .success: exit(withError: error)
            default:
                var instance = GlobalOptions(socketAndInstanceIn: CommandLine.arguments)?.instance ?? .unnamed
                if case ControlClientError.refused(let refusal) = error, refusal.namesInstances == true {
                    instance = .unnamed
                }
                if case ControlClientError.refused(let refusal) = error {
                    for line in refusal.details ?? [] { Console.note(instance.qualified(sentence: line)) }
                }
                Console.note(instance.qualified(sentence: "\(error)"))
                Glibc.exit(Status.of(error))
            }
        }
    }
}

/// The documented exit statuses.
enum Status {
    static let failure: Int32 = 1
    static let unreachable: Int32 = 3
    static let notFound: Int32 = 4
    static let unhealthy: Int32 = 5
    static let exhausted: Int32 = 6
    static let usage: Int32 = 64
    static let timedOut: Int32 = 124

    static func of(_ error: any Error) -> Int32 {
        switch error {
        case ControlClientError.unreachable, ControlClientError.closed: unreachable
        case ControlClientError.timedOut: timedOut
        case ControlClientError.refused(let refusal): of(refusal)
        case let error as ControlError:
            switch error.code {
            case .notFound: notFound
            case .conflict, .unhealthy, .needsRecoveryCode: unhealthy
            case .poolExhausted: exhausted
            case .badRequest: usage
            case .unavailable: unreachable
            case .timedOut: timedOut
            default: failure
            }
        case is TypedServices.Failure: usage
        case let error as DocumentError:
            switch error.kind {
            case .malformed: usage
            case .conflict: unhealthy
            case .notFound: notFound
            }
        case let error as StoreError:
            switch error.kind {
            case .missing: notFound
            case .inUse, .exists, .damaged, .otherApplication, .notADatabase: unhealthy
            default: failure
            }
        default: failure
        }
    }
}

/// Parses the value of an option that is a duration.
func seconds(in text: String) throws -> Double { try Duration.parse(text) / .seconds(1) }

/// The options of every command.
struct GlobalOptions: ParsableArguments {
    @Option(
        name: .customLong("instance"),
        help: ArgumentHelp("Use the feltd with this --instance, if the machine runs several.", valueName: "name"))
    var instanceName: String?
    @Option(
        name: .customLong("socket"),
        help: ArgumentHelp("The daemon's control socket (default: /run/felt/feltd.sock).", valueName: "path"))
    var givenSocket: String?
    @Option(
        name: .customLong("database"),
        help: ArgumentHelp(
            "The database to read while the daemon is down (default: /var/lib/felt/felt.db).", valueName: "path"))
    var givenDatabase: String?
    @Option(
        name: .customLong("timeout"),
        help: ArgumentHelp(
            "How long to wait for an answer, such as 30s or 2m (default: 5s, more for status on slow links).",
            valueName: "duration"),
        transform: seconds(in:))
    var givenTimeout: Double?
    @Option(
        name: [.customShort("o", allowingJoined: true), .customLong("output")],
        help: ArgumentHelp(
            "table, wide, json, jsonl, yaml or name. For graph: dot, mermaid or svg.", valueName: "format"))
    var format = OutputFormat.table
    @Flag(name: [.customShort("w"), .long], help: "All columns: the same as -o wide.")
    var wide = false
    @Flag(help: "Omit the table's header.")
    var noHeaders = false

    var timeout: Double {
        get { daemon.timeout }
        set { givenTimeout = newValue }
    }

    func validate() throws {
        do {
            _ = try named()
            guard timeout > 0, timeout <= 86_400 else {
                throw ControlError(.badRequest, "--timeout must be above 0 and at most 86400")
            }
        } catch {
            // One line. A ValidationError would print the usage too, which does not help with a wrong value.
            Console.note(error is InstanceError ? "--instance: \(error)" : "\(error)")
            throw ExitCode(Status.usage)
        }
    }

    private func named() throws(InstanceError) -> Instance? {
        guard let name = instanceName ?? Self.environment("LEASECTL_INSTANCE") else { return nil }
        return try Instance(parsing: name)
    }

    var output: OutputFormat { wide && format == .table ? .wide : format }
    var instance: Instance { (try? named()) ?? .unnamed }
    var socket: String { givenSocket ?? inherited("LEASECTL_SOCKET") ?? instance.socket }
    var database: String { givenDatabase ?? inherited("LEASECTL_DATABASE") ?? instance.database }

    /// --instance precedes the environment.
    private func inherited(_ name: String) -> String? { instanceName == nil ? Self.environment(name) : nil }

    private static func environment(_ name: String) -> String? {
        ProcessInfo.processInfo.environment[name].flatMap { $0.isEmpty ? nil : $0 }
    }

    var daemon: LocalDaemon {
        LocalDaemon(instance: instance, socket: socket, database: database, givenTimeout: givenTimeout)
    }

    func connect() throws(ControlClientError) -> ControlClient { try daemon.connect() }
}

extension GlobalOptions {
    /// Reads only --socket and --instance of a command line, which need not be complete.
    fileprivate init?(socketAndInstanceIn arguments: [String]) {
        var given: [String] = []
        for (place, argument) in arguments.enumerated() {
            let name = argument.prefix { $0 != "=" }
            guard name == "--socket" || name == "--instance" else { continue }
            given += name == argument ? arguments[place...].prefix(2) : [argument]
        }
        guard let options = try? Self.parse(given) else { return nil }
        self = options
    }
}

/// Completes words in a shell from the running daemon's answers. Offers nothing while it is down or slow.
enum Completion {
    static let nodes = kind { ["self"] + Set((ask(ControlMethods.members, $0) ?? []).map(\.node)).sorted() }
    static let subnets = kind { ["any"] + (ask(ControlMethods.list, $0) ?? []).map(\.subnet.description) }
    static let leases = kind { arguments in
        let leases = ask(ControlMethods.list, arguments) ?? []
        return Set(leases.map(\.node)).sorted() + leases.map(\.subnet.description)
    }
    static let keys = kind { (ask(ControlMethods.keyList, $0)?.keys ?? []).map(\.id) }

    private static func kind(_ words: @escaping @Sendable ([String]) -> [String]) -> CompletionKind {
        .custom { arguments, _, _ in
            words(arguments).filter { word in
                // A shell would interpret other characters.
                !word.isEmpty && word.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || ".-_/".contains($0)) }
            }
        }
    }

    private static func ask<Result>(
        _ method: ControlMethod<NoParameters, Result>, _ arguments: [String]
    ) -> Result? {
        let socket = GlobalOptions(socketAndInstanceIn: arguments)?.socket ?? Instance.unnamed.socket
        return try? ControlClient(path: socket, timeout: 0.5).call(method)
    }
}

extension DocumentFormat: ExpressibleByArgument {}
