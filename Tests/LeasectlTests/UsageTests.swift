import ArgumentParser
import Glibc
import TestSupport
import Testing

@testable import leasectl

/// Every subcommand with wrong, missing, additional and hostile arguments.
@Suite struct UsageTests {
    /// Each command with valid arguments.
    static let commands: [(words: [String], arguments: [String])] = [
        (["list"], []), (["ping"], ["alpha"]), (["members"], []), (["status"], []), (["doctor"], []), (["graph"], []),
        (["top"], []), (["bundle"], ["/tmp/felt-none/bundle.tar"]), (["trace"], ["10.244.1.9"]), (["routes"], []),
        (["explain"], ["alpha"]), (["events"], []), (["reserve"], ["alpha", "10.244.9.0/24"]),
        (["release"], ["alpha"]), (["revoke"], ["alpha"]), (["move"], ["alpha"]), (["leave"], []),
        (["node", "replace"], ["alpha", "beta"]), (["node", "forget"], ["alpha"]), (["node", "ban"], ["alpha"]),
        (["token"], []), (["key", "list"], []), (["key", "add"], ["-"]), (["key", "use"], ["b53ae5d6"]),
        (["key", "remove"], ["b53ae5d6"]), (["backup"], ["/tmp/felt-none/copy.db"]), (["export"], ["/tmp/felt-none/x"]),
        (["import"], ["/tmp/felt-none/x"]), (["db", "check"], []), (["cleanup"], []), (["docker-opts"], []),
        (["network"], ["docker"]), (["version"], []), (["names", "list"], ["db"]), (["names", "serve"], []),
        (["names", "watch"], ["cni"]), (["names", "wait"], ["db"]),
        (["access", "show"], []), (["access", "enable"], []), (["access", "recover"], ["-"]),
        (["access", "recovery-line"], []), (["access", "apply"], ["/dev/null"]), (["access", "export"], []),
        (["invite", "create"], []), (["invite", "cancel"], ["b53ae5d6"]), (["node", "remove"], ["alpha"]),
        (["node", "approve"], ["alpha"]), (["node", "groups"], ["alpha", "shops"]), (["allow"], ["shops", "hq"]),
        (["device", "list"], []), (["device", "add"], ["printer", "192.168.1.50"]),
        (["device", "remove"], ["printer"]), (["device", "resume"], ["printer"]),
        (["client", "list"], []), (["client", "add"], ["laptop"]), (["client", "remove"], ["laptop"]),
        (["client", "resume"], ["laptop"]), (["alert"], []), (["key", "export"], []),
        (["node", "accept-names"], ["alpha"]), (["connections"], []),
    ]

    private static func run(_ arguments: [String]) throws -> LeasectlRun {
        try LeasectlRun(
            arguments,
            environment: [
                "LEASECTL_SOCKET": "/tmp/felt-none/feltd.sock", "LEASECTL_DATABASE": "/tmp/felt-none/felt.db",
            ])
    }

    private static func isUsageError(_ run: LeasectlRun, _ arguments: [String]) {
        #expect(run.status == 64, "\(arguments): \(run)")
        #expect(run.output == "", "\(arguments): \(run)")
        #expect(run.errors.hasPrefix("Error: ") || run.errors.hasPrefix("leasectl: "), "\(arguments): \(run)")
        #expect(!run.errors.contains("Fatal"), "\(arguments): \(run)")
    }

    @Test func `this list has every existing command`() {
        var found: [String] = []
        for command in Leasectl.configuration.subcommands where command.configuration.shouldDisplay {
            let inner = command.configuration.subcommands.filter { $0.configuration.shouldDisplay }
            let name = command._commandName
            found += inner.isEmpty ? [name] : inner.map { "\(name) \($0._commandName)" }
        }
        #expect(Set(found) == Set(Self.commands.map { $0.words.joined(separator: " ") }))
    }

    /// Commands that change nothing, or run as a service.
    private static let reading: Set = [
        "list", "ping", "members", "status", "graph", "top", "trace", "routes", "explain", "events", "token",
        "key list", "db check", "version", "names list", "names serve", "names watch", "access show", "device list",
        "client list", "access export", "alert", "names wait", "key export", "connections",
    ]
    /// Commands that begin something which other nodes finish.
    private static let waiting: Set = [
        "reserve", "release", "revoke", "move", "leave", "node replace", "node forget", "key add", "key use",
        "key remove", "access enable", "access recover", "invite create", "invite cancel", "node remove",
        "node approve", "node groups", "allow", "access recovery-line", "access apply", "node accept-names",
    ]

    @Test(arguments: commands.indices)
    func `commands that change something have --dry-run, and slow ones --wait and --timeout`(index: Int) throws {
        let words = Self.commands[index].words
        let name = words.joined(separator: " ")
        let help = try Self.run(words + ["--help"]).output
        #expect(help.contains("--dry-run") == !Self.reading.contains(name), "\(help)")
        #expect(help.contains("--wait") == Self.waiting.contains(name), "\(help)")
        #expect(help.contains("See 'leasectl --help'") && !help.contains("--socket"), "\(help)")
    }

    @Test(arguments: commands.indices) func `an unknown option exits with 64 and a message`(index: Int) throws {
        let command = Self.commands[index]
        for wrong in [
            ["--frobnicate"], ["--frobnicate=1"], ["-Z"], ["--timeout"], ["--timeout", "soon"], ["--socket"],
        ] {
            let arguments = command.words + command.arguments + wrong
            if wrong[0].hasPrefix("--timeout") || wrong[0] == "--socket", command.words == ["version"] { continue }
            Self.isUsageError(try Self.run(arguments), arguments)
        }
    }

    @Test(arguments: commands.indices) func `a missing or additional argument exits with 64 and a message`(index: Int)
        throws
    {
        let command = Self.commands[index]
        let surplus = command.words + command.arguments + Array(repeating: "surplus", count: 3)
        let takesAnyNumber = command.words == ["node", "accept-names"]
        if !takesAnyNumber { Self.isUsageError(try Self.run(surplus), surplus) }
        // These arguments have a default.
        let optional = [["release"], ["move"], ["bundle"], ["export"], ["names", "list"], ["access", "recover"]]
        guard !command.arguments.isEmpty, !optional.contains(command.words) else { return }
        let missing = command.words + command.arguments.dropLast()
        Self.isUsageError(try Self.run(missing), missing)
    }

    @Test(arguments: commands.indices) func `hostile arguments are answered in one line without control characters`(
        index: Int
    ) throws {
        let command = Self.commands[index]
        let hostile = [
            "\u{1B}[2Jx", "x\u{7}\n\ry", "\u{202E}x", String(repeating: "x", count: 5_000), "", "--", "../x",
        ]
        for word in hostile {
            // This is valid, and waits for feltd.
            if word == "--", command.words == ["names", "serve"] { continue }
            // These would really write a file, or remove entries from the kernel.
            let isWriting = [["bundle"], ["cleanup"]].contains(command.words)
            let arguments =
                command.words + (isWriting ? ["--dry-run"] : []) + command.arguments.dropLast() + [word]
            let run = try Self.run(arguments)
            // Nothing follows `--`, which is valid for commands that do not ask the daemon.
            let isComplete = word == "--" && [["version"], ["docker-opts"]].contains(command.words)
            let isDone = run.status == 0 && (isWriting || isComplete)
            #expect(isDone || [1, 3, 4, 5, 64].contains(run.status), "\(arguments): \(run)")
            let bad = run.errors.unicodeScalars.filter { $0.value < 32 && $0 != "\n" || $0.value == 0x202E }
            #expect(bad.isEmpty, "\(arguments): \(run.errors.debugDescription)")
            #expect(!run.errors.contains("Fatal"), "\(arguments): \(run)")
        }
    }

    @Test func `the common options are shown once in the help, and accepted before and after the command`() throws {
        let help = try Self.run(["--help"]).output
        for option in ["--socket", "--database", "--instance", "--timeout", "--output", "--no-headers"] {
            #expect(help.contains(option), "\(help)")
        }
        for name in ["get", "watch", "drain"] { #expect(!help.contains("\n  \(name) "), "\(help)") }
        #expect(try Self.run(["--timeout", "1", "list", "-o", "json"]).status == 3)
        #expect(try Self.run(["list", "--timeout", "0"]).status == 64)
    }

    @Test func `the help of status says that it finds a firewall`() throws {
        let help = try Self.run(["status", "--help"]).output.replacing("\n", with: " ")
        #expect(help.contains("A firewall between a machine and its own containers shows"), "\(help)")
    }

    @Test func `the help opens with the commands of the first day`() throws {
        let lines = try Self.run(["--help"]).output.split(separator: "\n")
        let first = ["feltd up", "leasectl network", "leasectl list", "leasectl status --all", "leasectl doctor"]
        for (line, command) in zip(lines.dropFirst(), first) { #expect(line.hasPrefix(command)) }
        #expect(try Self.run(["token", "--help"]).output.contains("| feltd up --join -"))
    }

    @Test(arguments: [
        "list", "members", "status", "top", "access show", "leave", "release", "revoke", "node forget", "node ban",
        "node remove", "node replace",
    ])
    func `commands that resemble each other say when to use which`(command: String) throws {
        let help = try Self.run(command.split(separator: " ").map(String.init) + ["--help"]).output
        #expect(help.split(separator: "\n\n").dropFirst().first?.hasPrefix("Use it ") == true, "\(help)")
    }

    @Test(arguments: commands.indices) func `every command's help has an example`(index: Int) throws {
        let command = Self.commands[index]
        let run = try Self.run(command.words + ["--help"])
        #expect(run.status == 0)
        #expect(run.output.replacing("\n", with: " ").contains("Example: "), "\(run.output)")
    }
}
