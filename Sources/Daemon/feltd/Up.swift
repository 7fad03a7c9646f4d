internal import Addressing
internal import Agent
import ArgumentParser
internal import ControlAPI
internal import Glibc
internal import POSIX

/// Runs feltd as a service, and says how the next machine joins.
struct Up: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "Run feltd as a service, and wait until containers can reach the other machines.",
        discussion: """
            Stores the given flags in /etc/felt/feltd.json, starts the service now and at each boot, and prints the command \
            that adds the next machine. With nothing to change, it restarts nothing. Without systemd, feltd runs in the foreground.

            First machine:  feltd up --backend auto
            Next machines:  echo TOKEN | feltd up --join -
            """)

    @OptionGroup var arguments: Arguments

    private static let unchanged = "\nNo setting has changed, so feltd was not restarted."

    static func run(_ given: [Setting: [String]]) async throws {
        guard geteuid() == 0 else {
            throw Feltd.end(StartFailure("feltd up sets up a service: run it as root"), .text)
        }
        let files = ServiceFiles()
        let settings = try settings(given, besides: files)
        // Only values that an earlier release has stored are tolerated.
        if let typed = settings.warnings.first(where: { given.keys.map(\.flag).contains($0.input) }) { throw typed }
        let newcomer = Newcomer(settings, given: given)
        // A machine that is alone, or has left, may follow --join into a cluster with other settings.
        if given[.join] == nil || newcomer.isMember, let fatal = newcomer.fatalSetting {
            throw ConfigurationError(fatal.subject.rawValue, "\(fatal.message); feltd was not restarted")
        }
        // A join that was refused leaves state behind, but no machine whose settings have to be kept.
        if let objection = ServiceVariables(path: ServiceFiles.environment).objections.first,
            SystemdService.isInstalled, !newcomer.isRunning, !SystemdService.isInUse
        {
            throw objection
        }
        let isEdited = !files.areRead(by: settings) && SystemdService.isInstalled && SystemdService.isActive
        if given.isEmpty, !isEdited, case .success(let greeting) = newcomer.look() {
            SystemdService.startNames(settings, anew: false)
            return print(greeting + (files.areRead(by: settings) ? unchanged : ""))
        }
        guard SystemdService.isInstalled else {
            guard !newcomer.isRunning else {
                throw Feltd.end(StartFailure("feltd runs already; stop it to change its settings"), settings.logFormat)
            }
            // The daemon's own thread answers the questions.
            Threads.start {
                do throws(StartFailure) { print(try newcomer.awaitPeers(failure: newcomer.refusal)) } catch {
                    // A former member may stand where nobody can start it again, so it keeps asking.
                    let access = newcomer.access
                    if access?.refusal != nil, access?.admin == nil {
                        _exit(Feltd.end(error, settings.logFormat).rawValue)
                    }
                    print("feltd: \(error)")
                }
                fflush(nil)
            }
            return try await Feltd.run(settings)
        }
        do throws(StartFailure) {
            guard settings.instance == .unnamed else {
                throw StartFailure(
                    "--instance: feltd up sets up the first network of a machine; for more see man feltd",
                    status: StartFailure.usage)
            }
            let previous = files.contents
            let (wasInUse, wasMember) = (SystemdService.isInUse, newcomer.isMember)
            let hasChanged: Bool
            do {
                hasChanged = try files.keep(
                    given, joins: settings.joins, isListed: newcomer.isListed,
                    environment: ServiceVariables(path: ServiceFiles.environment).environment)
            } catch {
                throw StartFailure("\(error)")
            }
            let isCurrent =
                !hasChanged && files.areRead(by: settings) && newcomer.runsThisRelease && SystemdService.isActive
            if isCurrent { try SystemdService.enable() } else { try SystemdService.restart() }
            var refusal: String?
            do throws(StartFailure) {
                let greeting = try newcomer.awaitPeers {
                    refusal = SystemdService.failure() ?? newcomer.refusal()
                    return refusal
                }
                if newcomer.access?.version != nil { files.eraseInvitation() }
                let namesMayDiffer = given["dns-port"] != nil || !settings.hasNames
                SystemdService.startNames(settings, anew: namesMayDiffer && !isCurrent)
                print(greeting + (isCurrent ? unchanged : ""))
            } catch {
                // feltd refuses these settings, or the cluster this machine.
                guard refusal != nil else { throw error }
                guard wasMember || newcomer.access?.refusal == nil else {
                    throw StartFailure("\(error). feltd keeps asking, and joins once it is approved")
                }
                guard !isCurrent else { throw error }
                guard wasInUse else {
                    // Before the settings are gone: without them, feltd would start a cluster of its own.
                    try SystemdService.disable()
                    files.restore(previous)
                    throw error
                }
                // The operator has edited a file, so there is nothing to go back to.
                guard hasChanged else { throw error }
                files.restore(previous)
                try SystemdService.restart()
                throw StartFailure("\(error); the former settings are in use again", status: error.status)
            }
        } catch {
            throw Feltd.end(error, settings.logFormat)
        }
    }
}

extension Up {
    /// The flags together with the settings that this machine has already.
    private static func settings(
        _ given: [Setting: [String]], besides files: ServiceFiles
    ) throws -> FeltdConfiguration {
        var flags = given
        flags[.config] = given[.config] ?? files.presentSettings.map { [$0] }
        let variables = ServiceVariables(path: ServiceFiles.environment)
        guard SystemdService.isInstalled else {
            let unread = variables.objectionsWithoutSystemd { given[$0] != nil || getenv($0.environmentName) != nil }
            // The file belongs to the machine's first network.
            return try Feltd.settings(flags, objections: given[.instance] == nil ? unread : [])
        }
        try check(given, besides: files, variables)
        // The file's settings may contradict the others. A token on standard input can be read only once.
        if given[.join] == nil, variables[.join] != "-", !variables.environment.isEmpty {
            let unshadowed = flags.filter { variables[$0.key] == nil }
            _ = try FeltdConfiguration(
                flags: unshadowed, environment: variables.environment, hostName: HostName.current)
        }
        // They say whether the service has run here, and where it answers.
        for folder in [Setting.stateDir, "run-dir"] {
            if let path = variables[folder] { flags[folder] = [path] }
        }
        return try Feltd.settings(flags, objections: variables.objections)
    }

    /// Refuses settings that the service would ignore, or with which it would not start.
    private static func check(
        _ given: [Setting: [String]], besides files: ServiceFiles, _ variables: ServiceVariables
    ) throws {
        func refuse(_ reason: String) -> any Error {
            Feltd.end(StartFailure(reason, status: StartFailure.usage), .text)
        }
        if let unusable = variables.unusable.first { throw unusable }
        guard given[.config] == nil else {
            throw refuse(
                "--config: feltd up keeps the settings in \(files.settings); copy your file there, then run `feltd up`")
        }
        if let setting = Setting.allCases.first(where: { getenv($0.environmentName) != nil }) {
            throw refuse("the service does not see \(setting.environmentName): give \(setting.flag) instead")
        }
        if let setting = given.keys.first(where: { variables[$0] != nil }) {
            throw refuse(
                "\(setting.environmentName) in \(ServiceFiles.environment) overrides \(setting.flag): remove that line first"
            )
        }
    }
}
