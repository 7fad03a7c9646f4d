internal import Addressing
internal import Agent
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Node
internal import Settings
internal import Synchronization

/// Carries an `UpPlan` out on the systemd service.
struct ServiceSetup {
    private let request: UpRequest
    private let next: FeltdConfiguration
    /// The machine with the new settings, and with the previous ones.
    private let newcomer: Newcomer
    private let previous: Newcomer
    private let files = ServiceFiles()
    private let edit: ServiceFiles.Edit
    private let plan: UpPlan
    /// The command that restores the previous settings. Nil if this command changes no setting that can be restored.
    private let undo: UpCommand?
    private let keyCleanup: KeyRingCleanup

    private static let isInterrupted = Atomic(false)

    /// Looks at the machine, and changes nothing.
    init(_ request: UpRequest, _ settings: FeltdConfiguration, _ newcomer: Newcomer) throws(StartFailure) {
        guard settings.instance == .unnamed else {
            throw StartFailure(
                "--instance: feltd up sets up the first network of a machine; for more see man feltd",
                status: StartFailure.usage)
        }
        if !request.isDryRun { try Self.lock() }
        self.request = request
        self.newcomer = newcomer
        let files = ServiceFiles()
        do {
            next = try files.nextStart(request.given, unset: request.unset, joins: settings.joins)
            edit = try files.edit(
                request.given, unset: request.unset, joins: settings.joins, standing: newcomer.standing,
                environment: ServiceVariables(path: ServiceFiles.environment).environment)
        } catch {
            throw StartFailure("\(error)")
        }
        undo = files.commandToUndo(edit)
        keyCleanup = KeyRingCleanup(stateDirectory: next.stateDirectory)
        let stored = files.presentSettings == nil ? nil : try? files.nextStart()
        previous = Newcomer(stored ?? settings, given: [:])
        let before = previous.snapshot()
        var facts = UpPlan.Request()
        facts.changed = edit.settings
        facts.unset = request.unset
        facts.isJoining = request.given[.join] != nil
        facts.next = Preflight(next)
        facts.stored = stored.map { Preflight($0) }
        facts.isActive = SystemdService.isActive
        facts.isEnabled = SystemdService.isEnabled
        facts.isEdited = facts.isActive && files.editedFile(of: stored ?? settings) != nil
        if facts.isActive, !previous.runsThisRelease { facts.newRelease = ControlProtocol.release }
        if let status = before.status, status.namedByHost == true, status.node != HostName.current {
            facts.newName = HostName.current
        }
        plan = try UpPlan(facts, before: before)
    }

    func describe() {
        let restart = !plan.restartReasons.isEmpty && plan.request.isActive ? ["restart feltd"] : []
        let lines = (plan.changes + restart).map { "would: \($0)" }
        let text = lines.isEmpty ? "Nothing would change." : lines.joined(separator: "\n")
        request.report(text, changes: plan.changes, previous.status)
    }

    func run() throws(StartFailure) {
        Self.outlastSignals()
        failureFile.remove()
        let (outcome, after) = try plan.carryOut(on: self)
        let problem = newcomer.problem(after)
        switch outcome {
        case .done: finish(try after.report.get() + (plan.isUnverified(after) ? unverifiedWarning : ""))
        case .kept where after.state == .unanswered && plan.request.isJoining && plan.request.next.hasRemovedTokenKey:
            let advice = "If the token is new, see \"A wrong key file\" on the manual's troubleshooting page"
            throw StartFailure("\(problem) The token's key was removed on this machine. \(advice)")
        case .kept: throw StartFailure(newcomer.outlook(after))
        case .abandoned: throw StartFailure(abandonment(after: problem))
        case .rolledBack:
            SystemdService.awaitStart()
            throw StartFailure(
                "\(problem) Took back \(changedFlags): the previous settings are in use again. "
                    + "To insist, edit \(files.settings) and run `systemctl restart feltd`")
        case .broughtBack:
            SystemdService.awaitStart()
            throw StartFailure("\(problem) Kept \(changedFlags): the previous settings work no better")
        }
    }

    private var failureFile: StartFailureFile { StartFailureFile(runDirectory: next.runDirectory) }

    private var changedFlags: String { edit.settings.map(\.flag).joined(separator: ", ") }

    private var unverifiedWarning: String {
        guard let undo else { return "" }
        return """


            Warning: could not verify that the other machines still reach this one. No unmetered machine has answered, \
            and a metered one may be silent for minutes; test one with `leasectl ping NAME`. To go back, run here:
              \(undo)
            """
    }

    /// Says why a first join has failed. feltd's own advice would not do, because the token is no longer stored.
    private func abandonment(after problem: String) -> String {
        let stopped = "Stopped feltd" + (edit.settings.isEmpty ? "" : ", and took back \(changedFlags)")
        guard plan.request.isJoining else { return "\(problem) \(stopped)" }
        let contradiction = failureFile.read()
        let cause = contradiction.map { $0.problem + "." } ?? problem
        let typed = UpCommand(
            flags: request.given, unset: request.unset, joins: next.joins, showsToken: !request.printsJSON)
        guard let contradiction,
            let retry = typed.dropping(contradiction.settings, stored: Set(files.storedValues.keys))
        else { return "\(cause) \(stopped). To join, correct the cause and run the whole join command again" }
        return "\(cause) \(stopped). To join with the cluster's settings, run here:\n  \(retry)"
    }

    private func finish(_ greeting: String) {
        let (status, hasRestarted) = (newcomer.status, !plan.restartReasons.isEmpty)
        if status?.access?.version != nil { files.eraseInvitation() }
        let namesMayDiffer = edit.settings.contains("dns-port") || plan.request.isEdited || !next.hasNames
        let isUpgrade = plan.request.newRelease != nil
        SystemdService.startNames(next, anew: (namesMayDiffer || isUpgrade) && hasRestarted)
        let renaming = plan.request.newName.map {
            "\nThe host name has changed, so this machine is now called \($0.shown)."
        }
        request.report(greeting + (hasRestarted ? renaming ?? "" : Up.unchanged), changes: plan.changes, status)
    }

    /// Waits until no other `feltd up` runs. The lock ends with the process.
    private static func lock() throws(StartFailure) {
        let file = open("/run/feltd-up.lock", O_RDWR | O_CREAT | O_CLOEXEC, 0o600)
        for tenths in 0..<3_000 {
            guard flock(file, LOCK_EX | LOCK_NB) != 0, errno == EWOULDBLOCK else { return }
            if tenths == 50 { Newcomer.explain("waiting for another `feltd up` to end") }
            usleep(100_000)
        }
        throw StartFailure("another `feltd up` has been running for five minutes; end it, and try again")
    }

    /// New settings may cut the operator's own connection, and must then still be taken back.
    private static func outlastSignals() {
        for number in [SIGHUP, SIGPIPE] { signal(number) { _ in } }
        for number in [SIGINT, SIGTERM] {
            signal(number) { _ in ServiceSetup.isInterrupted.store(true, ordering: .relaxed) }
        }
    }
}

extension ServiceSetup: UpService {
    func write(_ settings: UpPlan.Settings, after failure: UpSnapshot?) throws(StartFailure) {
        do { try files.write(settings == .new ? edit : edit.reversed) } catch {
            throw StartFailure((failure.map { newcomer.problem($0) + " " } ?? "") + "\(error)")
        }
    }

    /// Restarts feltd only if the plan says so.
    func start(with settings: UpPlan.Settings, until isReached: (UpSnapshot) -> Bool) -> UpSnapshot {
        if settings == .previous { Newcomer.explain("trying the previous settings") }
        let began = ContinuousClock.now
        do {
            if plan.restartReasons.isEmpty { try SystemdService.enable() } else { try SystemdService.restart() }
        } catch {
            return UpSnapshot(.exited, "\(error)")
        }
        func end() -> UpSnapshot? {
            if Self.isInterrupted.load(ordering: .relaxed) { return UpSnapshot(.interrupted, "interrupted") }
            return SystemdService.failure(since: began).map { UpSnapshot(.exited, $0) }
        }
        return (settings == .new ? newcomer : previous).wait(end: end, until: isReached)
    }

    func restart() throws(StartFailure) {
        do { try SystemdService.restart() } catch {
            throw StartFailure("\(error). Kept \(changedFlags) for feltd's next start")
        }
    }

    func disable() throws(StartFailure) { try SystemdService.disable() }

    func removeUnconfirmedKeys() { keyCleanup.run() }
}
