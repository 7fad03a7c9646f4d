internal import Addressing
internal import Agent
internal import ControlAPI
internal import Glibc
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

    private static let isInterrupted = Atomic(false)

    /// Looks at the machine, and changes nothing.
    init(_ request: UpRequest, _ settings: FeltdConfiguration, _ newcomer: Newcomer) throws(StartFailure) {
        guard settings.instance == .unnamed else {
            throw StartFailure(
                "--instance: feltd up sets up the first network of a machine; for more see man feltd",
                status: StartFailure.usage)
        }
        if !request.isDryRun { try Self.lock() }
        (self.request, self.newcomer) = (request, newcomer)
        let files = ServiceFiles()
        do {
            next = try files.nextStart(request.given, unset: request.unset, joins: settings.joins)
            edit = try files.edit(
                request.given, unset: request.unset, joins: settings.joins, standing: newcomer.standing,
                environment: ServiceVariables(path: ServiceFiles.environment).environment)
        } catch {
            throw StartFailure("\(error)")
        }
        let stored = try? files.nextStart()
        previous = Newcomer(stored ?? settings, given: [:])
        let before = previous.snapshot()
        var facts = UpPlan.Request()
        (facts.changed, facts.unset, facts.isJoining) = (edit.settings, request.unset, request.given[.join] != nil)
        (facts.next, facts.stored) = (Preflight(next), stored.map { Preflight($0) })
        (facts.isActive, facts.isEnabled) = (SystemdService.isActive, SystemdService.isEnabled)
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
        try write(edit)
        let after = start(newcomer) { plan.verdict(after: $0) == .done }
        let (problem, flags) = (newcomer.problem(after), edit.settings.map(\.flag).joined(separator: ", "))
        switch plan.verdict(after: after) {
        case .done: return finish(try after.report.get())
        case .keep: throw StartFailure(newcomer.outlook(after))
        case .abandon:
            // Before the settings are gone: without them, feltd would start a cluster of its own.
            try SystemdService.disable()
            try write(edit.reversed, after: problem)
            throw StartFailure("\(problem) Stopped feltd" + (flags.isEmpty ? "" : ", and took back \(flags)"))
        case .tryPrevious, .takeBack: break
        }
        Newcomer.explain("trying the previous settings")
        try write(edit.reversed, after: problem)
        let retried = start(previous) { $0.state >= max(plan.expected, .unanswered) }
        defer { SystemdService.awaitStart() }
        guard plan.verdict(after: after, retried: retried) == .keep else {
            throw StartFailure(
                "\(problem) Took back \(flags): the previous settings are in use again. "
                    + "To insist, edit \(files.settings) and run `systemctl restart feltd`")
        }
        try write(edit, after: problem)
        try SystemdService.restart()
        throw StartFailure("\(problem) Kept \(flags): the previous settings work no better")
    }

    /// Restarts feltd if the plan says so, and waits for the goal.
    private func start(_ machine: Newcomer, until isReached: (UpSnapshot) -> Bool) -> UpSnapshot {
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
        return machine.wait(end: end, until: isReached)
    }

    /// - Parameter problem: why the files change again.
    private func write(_ edit: ServiceFiles.Edit, after problem: String? = nil) throws(StartFailure) {
        do { try files.write(edit) } catch { throw StartFailure((problem.map { $0 + " " } ?? "") + "\(error)") }
    }

    private func finish(_ greeting: String) {
        let (status, hasRestarted) = (newcomer.status, !plan.restartReasons.isEmpty)
        if status?.access?.version != nil { files.eraseInvitation() }
        let namesMayDiffer = edit.settings.contains("dns-port") || plan.request.isEdited || !next.hasNames
        SystemdService.startNames(next, anew: namesMayDiffer && hasRestarted)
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
