internal import Addressing
internal import Alerts
import ArgumentParser
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Health
internal import Terminal

struct AlertCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "alert", abstract: "Watch the cluster, and send a message when a fault begins or ends.",
        discussion: """
            Run it on one unmetered machine. Once a minute, it looks for machines that are off, for all that fails \
            `leasectl status --all`, and for the containers of --expect. Your command gets the message on standard input; with -o json, as JSON. With \
            systemd, felt-alert.service runs it with the variables in /etc/felt/alert.env.

            Example: leasectl alert --run 'curl -fsS --data-binary @- https://ntfy.example/TOPIC'
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Option(name: .customLong("run"), help: "The shell command that sends a message (default: $FELT_ALERT_RUN).")
    var command: String?
    @Option(
        name: .customLong("heartbeat"),
        help: "A shell command to run every minute while watching and sending work (default: $FELT_ALERT_HEARTBEAT).")
    var heartbeatCommand: String?
    @Option(
        help: ArgumentHelp("How long a fault must last, such as 5m.", valueName: "duration"), transform: seconds(in:))
    var after = 120.0
    @Flag(help: "Also report warnings.")
    var warnings = false
    @Option(help: IgnoreRule.help)
    var ignore: [String] = []
    @Option(
        help: ArgumentHelp(
            "A container that should run on a machine, such as till.shop3, or on each machine of a group. Repeatable.",
            valueName: "name.machine"))
    var expect: [String] = []
    @Option(
        help: ArgumentHelp("List the open and the ignored faults this often, such as 1d.", valueName: "duration"),
        transform: seconds(in:))
    var remind: Double?
    @Option(help: ArgumentHelp("Keep open faults and unsent messages here, across restarts.", valueName: "path"))
    var stateDir: String?
    @Flag(help: "Send a test message and a heartbeat now, and show any error.")
    var test = false

    func run() throws {
        guard let sender = OwnerCommand("the alert command", command, variable: "FELT_ALERT_RUN") else {
            throw ControlError(
                .badRequest,
                "give --run, or set FELT_ALERT_RUN; the service reads /etc/felt/alert.env, and skips a line that begins "
                    + "with `export` or a byte-order mark")
        }
        // systemd joins a comment to the value before it. Some commands still work, so this is no error.
        let variable = getenv("FELT_ALERT_RUN").map { String(cString: $0) } ?? ""
        if command == nil, variable.contains(/[^\s$\\]# [^'"}\n]*$/) {
            Console.note("FELT_ALERT_RUN ends in a comment, which may become arguments; give it a line of its own")
        }
        guard after <= 30 * 86_400 else { throw ControlError(.badRequest, "--after must be at most 30d") }
        guard (60...365 * 86_400).contains(remind ?? 60) else {
            throw ControlError(.badRequest, "--remind must be from 1m to 365d; leave it out for no reminders")
        }
        guard stateDir != "" else { throw ControlError(.badRequest, "--state-dir is empty; name a directory") }
        guard [.table, .json, .jsonl].contains(options.output) else {
            throw ControlError(.badRequest, "alert has no -o \(options.output); write -o json, or leave it out")
        }
        var settings = AlertWatcher.Settings(daemon: options.daemon, sender: sender, after: after)
        settings.heartbeat = OwnerCommand("the heartbeat", heartbeatCommand, variable: "FELT_ALERT_HEARTBEAT")
        settings.ignore = ignore
        settings.expect = expect
        settings.warnings = warnings
        settings.remind = remind
        settings.stateFile = stateDir.map { "\($0)/alerts.json" }
        settings.sendsJSON = options.output != .table
        var watcher = try AlertWatcher(settings)
        if test { try watcher.test() } else { try watcher.watch() }
    }
}
