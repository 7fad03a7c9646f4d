internal import Agent
import ArgumentParser
internal import CLinux
internal import Formats
internal import FoundationEssentials
internal import Glibc
internal import Logging
internal import Node
internal import POSIX
internal import Settings

/// The node agent: keeps this machine's subnet lease, and the routes to all other subnets.
@main struct Feltd: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "feltd",
        abstract:
            "An overlay network without a control plane: one subnet per machine, all containers can reach each other.",
        usage: "feltd [<options>]\nfeltd up [<options>]",
        discussion: """
            First machine:     feltd up
            Next machines:     ssh first leasectl token | feltd up --join -
            In the foreground: feltd

            Each flag can be given as an environment variable too: --state-dir is FELTD_STATE_DIR. Flags override the \
            environment, which overrides --config, which overrides --net-conf. Write durations as 90s, 15m, 2h or 3d, \
            and turn a switch off with --ip-masq=false.
            """,
        version: Launcher.release, subcommands: [Up.self])

    @OptionGroup var arguments: Arguments

    static func main() async {
        // glibc would give each thread an arena, and each arena would keep the largest answer that it ever held.
        clinux_share_heap()
        guard !CommandLine.arguments.isEmpty else {
            exit(withError: end(StartFailure("feltd cannot read its arguments: mount /proc"), .text))
        }
        let words = Array(CommandLine.arguments.dropFirst())
        guard !Arguments.asksForHelp(words) else { return await main(nil) }
        do {
            if words.first == "up" {
                try await Up.run(UpRequest(words.dropFirst()))
            } else {
                let flags = try Setting.flags(in: words)
                let environment = ProcessInfo.processInfo.environment
                let file = environment[ServiceEnvironment.pathVariable].map(ServiceVariables.init)
                let objections = file.map { $0.objections + $0.objections(toUnit: environment) }
                let settings = try settings(flags, objections: objections ?? [])
                // A service has its token in a file, and must not return at each start.
                if flags[.join]?.contains("-") == true {
                    Threads.start { Newcomer(settings, given: flags).rejoin() }
                }
                try await run(settings)
            }
        } catch let error as ConfigurationError {
            exit(withError: end(StartFailure("\(error)", status: StartFailure.usage), .text))
        } catch {
            exit(withError: error)
        }
    }

    static func settings(_ flags: [Setting: [String]], objections: [ConfigurationError], unset: Set<Setting> = [])
        throws -> FeltdConfiguration
    {
        let environment = ProcessInfo.processInfo.environment
        do {
            return try FeltdConfiguration(
                flags: flags, environment: environment, hostName: HostName.current, objections: objections,
                unset: unset)
        } catch {
            let wanted = flags[.logFormat]?.last ?? environment["FELTD_LOG_FORMAT"]
            throw end(StartFailure("\(error)", status: StartFailure.usage), wanted.flatMap(LogFormat.init) ?? .text)
        }
    }

    static func run(_ settings: FeltdConfiguration) async throws {
        LoggingSystem.bootstrap { _ in LineLogHandler(level: settings.logLevel, format: settings.logFormat) }
        do {
            try await Launcher(configuration: settings, log: Logger(label: "feltd")).run()
        } catch {
            if error.kind == .contradiction { StartFailureFile(runDirectory: settings.runDirectory).write(error) }
            throw end(error, settings.logFormat)
        }
    }

    /// Prints the failure as one line on standard error, or as a log event with --log-format json, and returns the exit
    /// status.
    static func end(_ failure: StartFailure, _ format: LogFormat) -> ExitCode {
        switch format {
        case .json: failure.log(to: Logger(label: "feltd") { _ in LineLogHandler(level: .error, format: .json) })
        case .text:
            // systemd's journal removes the priority from the line (sd-daemon(3)).
            let priority = ProcessInfo.processInfo.environment["JOURNAL_STREAM"] == nil ? "" : "<3>"
            // The cause has to be the last line.
            LineLogHandler.flush()
            let line = Array("\(priority)feltd: \(failure)\n".utf8)
            _ = write(STDERR_FILENO, line, line.count)
        }
        return ExitCode(failure.status)
    }
}
