internal import Addressing
internal import Agent
internal import ControlAPI
internal import Glibc
internal import Synchronization

/// Brings the systemd service to the state that `feltd up` names, or back to the one that worked.
struct ServiceSetup {
    private let request: UpRequest
    private let settings: FeltdConfiguration
    private let newcomer: Newcomer
    private let files = ServiceFiles()
    private let edit: ServiceFiles.Edit
    /// Whether the files have changed since the running feltd read them.
    private let isEdited: Bool
    /// The host name's, if the running feltd still has an earlier one.
    private let newName: String?
    /// Why feltd has to start anew. Empty if it does not.
    private var restartReasons: [String] = []
    private var otherChanges: [String] = []

    private static let isInterrupted = Atomic(false)

    /// Looks at the machine, and changes nothing.
    init(_ request: UpRequest, _ settings: FeltdConfiguration, _ newcomer: Newcomer) throws(StartFailure) {
        guard settings.instance == .unnamed else {
            throw StartFailure(
                "--instance: feltd up sets up the first network of a machine; for more see man feltd",
                status: StartFailure.usage)
        }
        (self.request, self.settings, self.newcomer) = (request, settings, newcomer)
        do {
            edit = try ServiceFiles().edit(
                request.given, unset: request.unset, joins: settings.joins, standing: newcomer.standing,
                environment: ServiceVariables(path: ServiceFiles.environment).environment)
        } catch {
            throw StartFailure("\(error)")
        }
        let (isActive, status) = (SystemdService.isActive, newcomer.status)
        isEdited = isActive && !ServiceFiles().areRead(by: settings)
        newName = status?.namedByHost == true && status?.node != HostName.current ? HostName.current : nil
        restartReasons = edit.settings.map { "\(request.unset.contains($0) ? "remove" : "store") \($0.flag)" }
        if !isActive { restartReasons.append("start feltd") }
        if isEdited { restartReasons.append("apply the edited files") }
        if isActive, !newcomer.runsThisRelease { restartReasons.append("run release \(ControlProtocol.release)") }
        if let newName { restartReasons.append("call the machine \(newName.shown), like its host") }
        if !SystemdService.isEnabled { otherChanges.append("start feltd at each boot") }
        if request.given[.join] != nil, status?.state == .departed { otherChanges.append("return to the cluster") }
    }

    private var changes: [String] { restartReasons + otherChanges }

    func describe() {
        let restart = !restartReasons.isEmpty && SystemdService.isActive ? ["restart feltd"] : []
        let lines = (changes + restart).map { "would: \($0)" }
        request.report(
            lines.isEmpty ? "Nothing would change." : lines.joined(separator: "\n"), changes: changes, newcomer.status)
    }

    func run() throws(StartFailure) {
        let before = Before(
            files: files.contents, isInUse: SystemdService.isInUse, isMember: newcomer.isMember,
            isWorking: newcomer.isWorking, hadPaths: newcomer.hearsPeers && (try? newcomer.look().get()) != nil)
        Self.outlastSignals()
        do { try files.write(edit) } catch { throw StartFailure("\(error)") }
        if restartReasons.isEmpty { try SystemdService.enable() } else { try SystemdService.restart() }
        var refusal: String?
        let greeting: String
        do throws(StartFailure) {
            greeting = try newcomer.awaitPeers {
                refusal = SystemdService.failure() ?? newcomer.refusal()
                return refusal ?? (Self.isInterrupted.load(ordering: .relaxed) ? "interrupted" : nil)
            }
        } catch {
            // If only peers are missing, the new settings stay.
            let hasStopped = before.isWorking && !newcomer.canRun
            let hasLostPaths = before.hadPaths && newcomer.hearsPeers
            guard refusal != nil || hasStopped || hasLostPaths else { throw error }
            throw try goBack(to: before, after: error)
        }
        if newcomer.access?.version != nil { files.eraseInvitation() }
        files.noteSuccess()
        let namesMayDiffer = edit.settings.contains("dns-port") || isEdited || !settings.hasNames
        SystemdService.startNames(settings, anew: namesMayDiffer && !restartReasons.isEmpty)
        let renaming = newName.map { "\nThe host name has changed, so this machine is now called \($0.shown)." }
        let ending = restartReasons.isEmpty ? Up.unchanged : renaming ?? ""
        request.report(greeting + ending, changes: changes, newcomer.status)
    }

    private struct Before {
        let files: [String: [UInt8]]
        let isInUse: Bool
        let isMember: Bool
        let isWorking: Bool
        let hadPaths: Bool
    }

    /// feltd cannot run with these settings, or the cluster refuses this machine.
    /// - Returns: what to tell the operator.
    private func goBack(to before: Before, after failure: StartFailure) throws(StartFailure) -> StartFailure {
        guard before.isMember || newcomer.access?.refusal == nil else {
            return StartFailure("\(failure). feltd keeps asking, and joins once it is approved")
        }
        guard !restartReasons.isEmpty else { return failure }
        guard before.isInUse else {
            // Before the settings are gone: without them, feltd would start a cluster of its own.
            try SystemdService.disable()
            files.restore(before.files)
            return failure
        }
        if !edit.settings.isEmpty { files.restore(before.files) }
        let hasUndoneEdit = isEdited && before.isWorking && files.undoEdit()
        guard hasUndoneEdit || !edit.settings.isEmpty else { return failure }
        try SystemdService.restart()
        SystemdService.awaitStart()
        let copy = hasUndoneEdit ? ", and the edited file is kept as \(files.refusedSettings)" : ""
        let cause = "\(failure)".replacing("." + Newcomer.keepsTrying, with: "").replacing(
            Newcomer.keepsTrying, with: "")
        return StartFailure("\(cause); the former settings are in use again\(copy)", status: failure.status)
    }

    /// New settings may cut the operator's own connection, and must then still be taken back.
    private static func outlastSignals() {
        for number in [SIGHUP, SIGPIPE] { signal(number) { _ in } }
        for number in [SIGINT, SIGTERM] {
            signal(number) { _ in ServiceSetup.isInterrupted.store(true, ordering: .relaxed) }
        }
    }
}
