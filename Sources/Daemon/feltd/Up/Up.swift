internal import Addressing
internal import Agent
import ArgumentParser
internal import ControlAPI
internal import Glibc
internal import Node
internal import POSIX
internal import Settings

/// Runs feltd as a service, and says how the next machine joins.
struct Up: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        abstract: "Run feltd as a service, and wait until containers can reach the other machines.",
        discussion: """
            Stores the given flags in /etc/felt/feltd.json, starts the service now and at each boot, and prints the \
            command that adds the next machine. If nothing has changed, feltd is not restarted. If the new settings \
            break a working machine, they are rolled back. Without systemd, feltd runs in the foreground.

            First machine:  feltd up
            Next machines:  echo TOKEN | feltd up --join -
            """)

    // These only make the help. `UpRequest` reads the command line.
    @Flag(help: "Only print what would change.")
    var dryRun = false
    @Option(help: ArgumentHelp("Remove a stored setting, such as iface. Repeatable.", valueName: "name"))
    var unset: [String] = []
    @Option(name: .shortAndLong, help: ArgumentHelp("text, or json with the key `changed`.", valueName: "format"))
    var output = "text"
    @OptionGroup var arguments: Arguments

    static let unchanged = "\nNo setting has changed, so feltd was not restarted."

    static func run(_ request: UpRequest) async throws {
        guard geteuid() == 0 else {
            throw Feltd.end(StartFailure("feltd up sets up a service: run it as root"), .text)
        }
        let (files, given) = (ServiceFiles(), request.given)
        let settings = try Self.settings(request, besides: files)
        // Only stored values are tolerated.
        if let typed = settings.warnings.first(where: { given.keys.map(\.flag).contains($0.input) }) { throw typed }
        let newcomer = Newcomer(settings, given: given, showsToken: !request.printsJSON)
        let hasService = SystemdService.isInstalled
        // A join that was refused leaves state behind, but no machine whose settings have to be kept.
        if let objection = ServiceVariables(path: ServiceFiles.environment).objections.first, hasService,
            !newcomer.isRunning, !SystemdService.isActive, !SystemdService.isEnabled
        {
            throw objection
        }
        let isService = hasService && SystemdService.isActive
        let onlyAsks = given.isEmpty && request.unset.isEmpty && !isService
        if onlyAsks, newcomer.status?.state == .departed {
            throw Feltd.end(StartFailure(newcomer.departure), settings.logFormat)
        }
        if onlyAsks, case .success(let greeting) = newcomer.snapshot().report {
            if let fatal = newcomer.status?.fatalSetting {
                throw ConfigurationError(fatal.subject.rawValue, "\(fatal.message); feltd was not restarted")
            }
            return request.report(
                greeting + (files.editedFile(of: settings) == nil ? unchanged : ""), changes: [], newcomer.status)
        }
        guard hasService else { return try await runInForeground(request, settings, newcomer) }
        do throws(StartFailure) {
            let setup = try ServiceSetup(request, settings, newcomer)
            if request.isDryRun { setup.describe() } else { try setup.run() }
        } catch {
            throw Feltd.end(error, settings.logFormat)
        }
    }

    private static func runInForeground(_ request: UpRequest, _ settings: FeltdConfiguration, _ newcomer: Newcomer)
        async throws
    {
        guard !newcomer.isRunning else {
            throw Feltd.end(
                StartFailure("feltd is already running; stop it to change its settings"), settings.logFormat)
        }
        let changes = ["run feltd in the foreground"]
        if request.isDryRun {
            if let objection = Preflight(settings).objection { throw Feltd.end(objection, settings.logFormat) }
            return request.report("would: \(changes[0])", changes: changes, nil)
        }
        // The daemon's own thread answers the questions.
        Threads.start {
            let last = newcomer.wait { (try? $0.report.get()) != nil }
            switch last.report {
            case .success(let greeting): request.report(greeting, changes: changes, last.status)
            // A previous member may stand where nobody can start it again, so it keeps asking.
            case .failure(let refusal) where last.state == .refused && last.status?.access?.admin == nil:
                _exit(Feltd.end(refusal, settings.logFormat).rawValue)
            case .failure: print("feltd: \(newcomer.outlook(last))")
            }
            fflush(nil)
        }
        let keyCleanup = KeyRingCleanup(stateDirectory: settings.stateDirectory)
        do {
            try await Feltd.run(settings)
        } catch {
            keyCleanup.run()
            throw error
        }
    }
}

extension Up {
    /// The flags together with the settings that this machine has already.
    private static func settings(_ request: UpRequest, besides files: ServiceFiles) throws -> FeltdConfiguration {
        let (given, unset) = (request.given, request.unset)
        var flags = given
        flags[.config] = given[.config] ?? files.presentSettings.map { [$0] }
        let variables = ServiceVariables(path: ServiceFiles.environment)
        guard SystemdService.isInstalled else {
            let unread = variables.objectionsWithoutSystemd { given[$0] != nil || getenv($0.environmentName) != nil }
            // The file belongs to the machine's first network.
            return try Feltd.settings(flags, objections: given[.instance] == nil ? unread : [], unset: unset)
        }
        try check(request, besides: files, variables)
        // They say whether the service has run here, and where it answers.
        for folder in [Setting.stateDir, "run-dir"] {
            if let path = variables[folder] { flags[folder] = [path] }
        }
        let settings = try Feltd.settings(flags, objections: variables.objections, unset: unset)
        // The variables may contradict the other settings.
        _ = try files.nextStart(given, unset: unset, joins: settings.joins)
        return settings
    }

    /// Refuses settings that the service would ignore, or with which it would not start.
    private static func check(_ request: UpRequest, besides files: ServiceFiles, _ variables: ServiceVariables) throws {
        let given = request.given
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
        // A printed join command may repeat the name that an image has set.
        let differing = request.unset.union(given.keys).filter { variables[$0].map { [$0] } != given[$0] }
        if let setting = differing.first(where: { variables[$0] != nil }) {
            throw refuse(
                "\(setting.environmentName) in \(ServiceFiles.environment) overrides \(setting.flag): remove that line first"
            )
        }
    }
}
