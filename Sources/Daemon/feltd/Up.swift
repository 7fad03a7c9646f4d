internal import Addressing
internal import Agent
import ArgumentParser
internal import ControlAPI
internal import Glibc
internal import Inspection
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

/// This machine, until its containers can reach those of the other machines.
struct Newcomer {
    private let settings: FeltdConfiguration
    /// Whether the operator has just given --join.
    private let isJoining: Bool
    /// Whether the operator only changes a setting, at a terminal that others may see. Scripts still get the token.
    private let hidesToken: Bool
    private static let startTimeout = Duration.seconds(60)
    private static let recoveryGreeting = """
        This machine has NOT joined: it was given the recovery line, which is no invitation.
        To replace a lost admin with this machine, run here:
          sudo leasectl access recover -
        To add it as an ordinary member, paste the line that `leasectl invite` prints on the admin.
        """

    /// Call this before feltd starts.
    init(_ settings: FeltdConfiguration, given: [Setting: [String]]) {
        self.settings = settings
        isJoining = given[.join] != nil
        let hasRun = Files.exists(settings.stateDirectory + "/identity")
        hidesToken = hasRun && !given.isEmpty && !isJoining && isatty(STDOUT_FILENO) == 1
    }

    private func connect() throws(ControlClientError) -> ControlClient {
        try ControlClient(path: settings.runDirectory + "/feltd.sock", timeout: 5)
    }

    private var status: StatusInfo? { try? connect().call(ControlMethods.status) }
    var isRunning: Bool { (try? connect()) != nil }
    var access: AccessStatus? { status?.access }
    /// An edit with which the running feltd would not start again.
    var fatalSetting: StatusInfo.Note? { status?.settingWarnings?.first(where: \.isFatal) }

    var runsThisRelease: Bool { (try? connect().call(ControlMethods.version))?.version == ControlProtocol.release }

    /// Whether a managed cluster's roster lists the machine, and it has not left.
    var isListed: Bool {
        guard let status, status.state != .departed, let info = try? connect().call(ControlMethods.access) else {
            return false
        }
        return info.refusal == nil
            && info.machines.contains { $0.nodeID == status.nodeID && [.listed, .admin].contains($0.state) }
    }

    /// Whether the machine holds a subnet in a cluster with others, so that its settings are worth going back to.
    var isMember: Bool {
        guard let status, status.ready, status.lease != nil else { return false }
        return status.peers.alive + status.peers.suspect + status.peers.unreachable + status.peers.left > 0
    }

    /// Waits until feltd has looked for its cluster, and ends an earlier `leasectl leave`.
    func rejoin() {
        let deadline = ContinuousClock.now + Self.startTimeout
        while ContinuousClock.now < deadline {
            if let status, ![.joining, .listening].contains(status.state) { return rejoin(status) }
            usleep(100_000)
        }
    }

    private func rejoin(_ status: StatusInfo) {
        guard isJoining, status.state == .departed else { return }
        _ = try? connect().call(ControlMethods.reserve, LeaseRequest(subnet: "any"))
    }

    /// Why the cluster does not let this machine in. The first answer may come from a member that is behind.
    func refusal() -> String? {
        guard !hasRecoveryLine, access?.refusal != nil else { return nil }
        sleep(2)
        return access?.refusal
    }

    /// The members refuse such a machine until it has been made the admin, so their refusal is no failure.
    private var hasRecoveryLine: Bool { isJoining && settings.token?.isRecoveryLine == true }

    /// - Parameter failure: why feltd cannot start. Nil if it runs or may still start.
    /// - Returns: what the operator should know now.
    func awaitPeers(failure: () -> String? = { nil }) throws(StartFailure) -> String {
        let deadline = ContinuousClock.now + Self.startTimeout
        while true {
            let problem: StartFailure
            switch look(awaitsTests: ContinuousClock.now < deadline - Self.startTimeout * 0.75) {
            case .success(let greeting): return greeting
            case .failure(let missing): problem = missing
            }
            if let failure = failure() { throw StartFailure(failure) }
            guard ContinuousClock.now < deadline else {
                throw StartFailure("\(problem) feltd keeps trying; `leasectl doctor` finds the cause")
            }
            usleep(100_000)
        }
    }

    /// What the operator should know, or what is still missing.
    /// - Parameter awaitsTests: whether a path that is still being tested counts as missing.
    func look(awaitsTests: Bool = false) -> Result<String, StartFailure> {
        do throws(ControlClientError) {
            let client = try connect()
            let status = try client.call(ControlMethods.status)
            if hasRecoveryLine, let access = status.access,
                access.refusal != nil || access.version == nil && !awaitsTests
            {
                return .success(Self.recoveryGreeting)
            }
            rejoin(status)
            let leases = try client.call(ControlMethods.list)
            let peers = leases.filter { !$0.isSelf && $0.liveness == .alive }
            let invitation = Invitation(status) { try? client.call(ControlMethods.token).token }
            if peers.isEmpty, let problem = invitation.problem(joining: settings.joins, status) {
                return .failure(StartFailure(problem))
            }
            if let missing = missing(status, peers) { return .failure(StartFailure(missing)) }
            if awaitsTests, let peer = peers.first(where: { $0.path?.cause == .testing }) {
                return .failure(StartFailure("the path to \(peer.node.shown) is being tested."))
            }
            let reach = Reach(peers, members: (try? client.call(ControlMethods.members)) ?? [])
            if let problem = reach.problem { return .failure(StartFailure(problem)) }
            var unusedInvitation: String?
            if isJoining, let id = settings.token?.invitationID {
                unusedInvitation = Invitation.warning(about: id, status, try client.call(ControlMethods.access))
            }
            return .success(greeting(status, reach, invitation, warning: unusedInvitation))
        } catch {
            return .failure(StartFailure("\(error)."))
        }
    }

    /// What keeps this machine's containers from reaching others. Nil if nothing does.
    private func missing(_ status: StatusInfo, _ peers: [LeaseInfo]) -> String? {
        guard status.ready else { return "this machine has no subnet yet (\(status.state))." }
        if let failure = status.dataplane.failures.first(where: { [.access, .filter].contains($0.subject) }) {
            return "\(failure.message)."
        }
        guard !settings.joins.isEmpty || !peers.isEmpty else { return nil }
        guard !peers.isEmpty else {
            return "no machine of the cluster answers; is UDP port \(settings.bindPort) open between the machines?"
        }
        return nil
    }

    private func greeting(_ status: StatusInfo, _ reach: Reach, _ invitation: Invitation, warning: String?) -> String {
        let reported = (status.settingWarnings ?? []) + (status.dataplane.notes ?? [])
        // A file may have changed since feltd started.
        let unreported = settings.warnings.filter { warning in
            !reported.contains { $0.subject.rawValue == warning.input }
        }
        let sentences = reported.map { "\($0.subject) \($0.message)" } + unreported.map { "\($0.input) \($0.problem)" }
        let notes = sentences.map { "\nNote: \($0)" }.joined()
        let failures = status.dataplane.failures.map { "\($0.subject): \($0.message)" }
        let warnings = (failures + [warning].compactMap(\.self)).map { "\nWarning: \($0)" }.joined()
        let lease = (status.lease?.description ?? "none") + (status.pool.ipv6Subnet.map { " (IPv6: \($0))" } ?? "")
        let encryption = status.dataplane.encryption.map { "\nEncryption: \($0)." } ?? ""
        let dnsmasq = (status.names == nil ? nil : Dnsmasq.problem).map {
            "\nNote: \($0), so containers' names do not resolve here; \(Dnsmasq.advice), then run `feltd up` again"
        }
        let given = (isJoining ? settings.token?.invitationID : nil).map { "\nIt was given the invitation \($0)." }
        let joining = invitation.text(hidingToken: hidesToken).map { $0 + "\n" }
        return """
            \(status.node) has the subnet \(lease)\(reach.clause).\(reach.exceptions)\(given ?? "")\(encryption)\
            \(warnings)\(notes)\(dnsmasq ?? "")

            \(joining ?? "")To connect containers, see `leasectl network --help`.
            """
    }
}

/// The systemd unit of the package.
private enum SystemdService {
    private static let unit = "feltd.service"

    static var isInstalled: Bool {
        guard Files.exists("/run/systemd/system") else { return false }
        // `cat` fails if a drop-in was deleted since the last reload.
        return (try? run("systemctl", "cat", unit)) != nil
            || (try? run("systemctl", "show", "--property", "LoadState", "--value", unit)) == "loaded"
    }

    /// Whether the service runs, or starts at boot.
    static var isInUse: Bool {
        ["is-active", "is-enabled"].contains { (try? run("systemctl", $0, "--quiet", unit)) != nil }
    }

    static var isActive: Bool { (try? run("systemctl", "is-active", "--quiet", unit)) != nil }

    /// Makes the service start at each boot.
    static func enable() throws(StartFailure) { try run("systemctl", "enable", "--quiet", unit) }

    /// Starts the service with its present settings, now and at each boot. Returns while it starts.
    static func restart() throws(StartFailure) {
        // A package manager has done the first two already; an unpacked archive has not.
        try run("systemd-sysusers", "felt.conf")
        try run("systemctl", "daemon-reload")
        try enable()
        // `restart --no-block` would leave the previous process running for a moment, and it would answer.
        try run("systemctl", "stop", unit)
        try run("systemctl", "start", "--no-block", unit)
    }

    /// Starts the units for containers' names. The network works without them, and doctor reports their faults.
    /// - Parameter anew: whether dnsmasq's settings have changed.
    static func startNames(_ settings: FeltdConfiguration, anew: Bool) {
        guard isInstalled else { return }
        _ = try? run("systemctl", anew ? "restart" : "start", "--no-block", settings.instance.nameServerUnit)
        guard settings.hasNames else { return }
        // Removing the package disables the watchers, and leaves the runtime's network.
        let made = MadeNetwork(beside: settings.stateDirectory + "/felt.db")
        for runtime in [settings.cniConfiguration == nil ? nil : "cni", made?.runtime].compactMap(\.self) {
            _ = try? run("systemctl", "enable", "--now", "--no-block", settings.instance.nameWatcherUnit(runtime))
        }
    }

    /// Stops a service whose settings were refused, which systemd would otherwise start again, also at the next boot.
    static func disable() throws(StartFailure) { try run("systemctl", "disable", "--now", "--quiet", unit) }

    /// Why the service has ended. Nil if it has not.
    static func failure() -> String? {
        let state = try? run("systemctl", "show", "--property", "SubState", "--value", unit)
        guard ["failed", "auto-restart"].contains(state) else { return nil }
        let log = try? run(
            "journalctl", "--identifier", "feltd", "--lines", "1", "--output", "cat", "--priority", "err")
        return log.flatMap { $0.isEmpty ? nil : String($0.trimmingPrefix("feltd: ")) }
            ?? "\(unit) has failed: see journalctl -u feltd"
    }

    @discardableResult private static func run(_ command: String...) throws(StartFailure) -> String {
        let (end, output): (ChildProcess.End, String)
        do { (end, output) = try ChildProcess.run(command, limit: .seconds(30)) } catch {
            throw StartFailure("\(command[0]) does not start: \(error.reason)")
        }
        let text = output.split(separator: "\n").last.map(String.init) ?? ""
        guard end == .exited(status: 0) else {
            throw StartFailure("`\(command.joined(separator: " "))` failed: \(text)")
        }
        return text
    }
}
