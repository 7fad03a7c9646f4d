internal import Addressing
internal import Agent
internal import ControlAPI
internal import Formats
internal import Health
internal import Node
internal import Problems
internal import Settings

/// feltd's state at one moment, as `feltd up` sees it.
struct UpSnapshot: Sendable {
    /// How far feltd has got, ordered from worst to best.
    enum State: Comparable, Sendable {
        case interrupted, exited
        /// feltd lacks its address, its disk or its subnet.
        case waiting
        /// The cluster does not let the machine in.
        case refused
        /// The machine gets no answer from an unmetered peer. A metered peer may be silent for minutes.
        case unanswered
        /// Peers answer, but containers do not reach them.
        case unreached
        case working
    }

    private(set) var state: State
    private(set) var status: StatusInfo?
    /// The greeting, or what is still missing.
    private(set) var report: Result<String, StartFailure>

    /// Creates the snapshot of a feltd that does not answer.
    init(_ state: State, _ problem: String) {
        self.state = state
        report = .failure(StartFailure(problem))
    }

    init(_ status: StatusInfo, members: [MemberInfo], report: Result<String, StartFailure>) {
        self.status = status
        self.report = report
        let lacksNothing = (try? report.get()) != nil
        let peers = members.filter { $0.nodeID != status.nodeID && $0.liveness == .alive }
        // All paths of a metered machine count as metered.
        let isAnswered = peers.contains { $0.path?.metered != true } || status.uplink?.contactAnswers == true
        if status.access?.refusal != nil {
            // A machine that waits for approval has done its part.
            state = lacksNothing ? .working : .refused
        } else if [.joining, .listening, .departed].contains(status.state) {
            state = .unanswered
        } else if !status.ready || status.ownProblems.contains(.addressLost) {
            state = .waiting
        } else {
            state = !isAnswered ? .unanswered : lacksNothing ? .working : .unreached
        }
    }

    /// Whether the machine belongs to a cluster with others.
    fileprivate var isMember: Bool {
        guard let status else { return false }
        return status.ready && status.state != .departed && status.peers != StatusInfo.Peers()
    }
}

/// The service that an `UpPlan` is carried out on.
protocol UpService {
    /// Writes the new or the previous settings.
    /// - Parameter failure: why the files change again. Nil at first.
    func write(_ settings: UpPlan.Settings, after failure: UpSnapshot?) throws(StartFailure)
    /// Runs feltd with the settings that were written last, and waits for the goal.
    /// - Returns: the last snapshot, also if the goal was not reached.
    func start(with settings: UpPlan.Settings, until isReached: (UpSnapshot) -> Bool) -> UpSnapshot
    /// Restarts feltd, and does not wait.
    func restart() throws(StartFailure)
    /// Stops feltd, also for the next boot.
    func disable() throws(StartFailure)
    /// Removes the keys that feltd has stored during this command, unless a member has confirmed them.
    func removeUnconfirmedKeys()
}

/// The two decisions of `feltd up`: what to do, and whether to take it back. It acts only through an `UpService`.
struct UpPlan: Sendable {
    /// The command line, compared with the machine.
    struct Request: Sendable {
        /// The settings whose stored meaning changes.
        var changed: [Setting] = []
        var unset: Set<Setting> = []
        var isJoining = false
        /// The checks of the new settings.
        var next = Preflight()
        /// The checks of the stored settings. Nil if those settings cannot be read.
        var stored: Preflight? = Preflight()
        var isActive = false
        var isEnabled = false
        /// Whether a file has changed since the running feltd read it.
        var isEdited = false
        /// The installed release and the host's name, if the running feltd has others.
        var newRelease: String?
        var newName: String?

        init() {}
    }

    enum Settings: Sendable {
        case new, previous
    }

    enum Outcome: Sendable {
        case done
        /// The command fails, and the new settings stay.
        case kept
        /// A first join has failed: feltd is stopped, and the files are as they were.
        case abandoned
        /// The change has done harm, so the previous settings are in use again.
        case rolledBack
        /// The previous settings work no better, so the new ones have returned.
        case broughtBack
    }

    let request: Request
    /// Why feltd has to restart. Empty if it does not.
    private(set) var restartReasons: [String]
    private var otherChanges: [String] = []
    /// A worse state suggests that the change has done harm.
    private let expected: UpSnapshot.State

    /// Whether the machine belongs to a cluster with others.
    private let isMember: Bool

    var changes: [String] { restartReasons + otherChanges }

    /// - Throws: if feltd would not run. An interface that is away counts only if its setting may be new.
    init(_ request: Request, before: UpSnapshot) throws(StartFailure) {
        func refusal(_ problem: String, isStored: Bool) -> StartFailure {
            StartFailure("\(problem); feltd was not restarted", status: isStored ? StartFailure.usage : 1)
        }
        if let objection = request.next.objection {
            if request.next.isFirstStart { throw objection }
            throw refusal("\(objection)", isStored: objection == request.stored?.objection)
        }
        // The store learns of the first peer a moment after feltd.
        if request.next.changesCluster, before.isMember {
            throw refusal("\(StartFailure.otherCluster)", isStored: false)
        }
        if let problem = request.next.networkProblem {
            let isStored = problem == request.stored?.networkProblem
            if !isStored || request.isEdited { throw refusal("\(problem)", isStored: isStored) }
        }
        if let problem = request.next.keyFileProblem, request.changed.contains(.keyFile) {
            throw refusal(problem, isStored: false)
        }
        let hasPeers = request.next.knowsPeers || before.isMember
        if request.next.hasForeignKeyFile, hasPeers, request.changed.contains(.keyFile) || request.next.hasLeft {
            throw refusal(
                "--key-file: holds a key that this machine's cluster never had, and a member ignores its key file. "
                    + "Rotate keys with `leasectl key`; to return or to change clusters, run "
                    + "`echo TOKEN | feltd up --join - --unset key-file`", isStored: false)
        }
        if request.changed.contains(.join), let path = request.next.unconfirmedKeys {
            throw refusal(
                "--unset join: this machine would create a second cluster with the token's key; to create a new one, "
                    + "stop feltd and remove \(shownPath(path)) first", isStored: false)
        }
        // In its sandbox, feltd sees faults that root does not, such as a port below 1024.
        if let fatal = before.status?.fatalSetting, let stored = request.stored, stored.objection == nil,
            stored.networkProblem == nil, !request.mends(fatal)
        {
            throw refusal("\(fatal.subject) \(fatal.message)", isStored: true)
        }
        self.request = request
        isMember = before.isMember || !request.isActive && request.next.knowsPeers && !request.next.changesCluster
        // Only a member has peers to lose.
        expected = before.isMember ? before.state : min(before.state, .refused)
        restartReasons = request.changed.map { "\(request.unset.contains($0) ? "remove" : "store") \($0.flag)" }
        if !request.isActive { restartReasons.append("start feltd") }
        if request.isEdited { restartReasons.append("apply the edited files") }
        if let release = request.newRelease { restartReasons.append("run release \(release)") }
        if let name = request.newName { restartReasons.append("call the machine \(name.shown), like its host") }
        if !request.isEnabled { otherChanges.append("start feltd at each boot") }
        if request.isJoining, before.status?.state == .departed, !request.next.changesCluster {
            otherChanges.append("return to the cluster")
        }
    }

    /// Applies the new settings, and takes them back if they do harm.
    /// - Returns: with the outcome, the last snapshot of feltd with the new settings.
    func carryOut(on service: some UpService) throws(StartFailure) -> (outcome: Outcome, after: UpSnapshot) {
        try service.write(.new, after: nil)
        let after = service.start(with: .new, until: isDone)
        if isDone(after) { return (.done, after) }

        // The previous settings do not fit the state of another cluster.
        let isFirstJoin = !request.isActive && !request.isEnabled || request.next.changesCluster
        if isFirstJoin {
            guard after.state <= .exited else { return (.kept, after) }
            // Before the settings are gone: without them, feltd would create a cluster of its own.
            try service.disable()
            service.removeUnconfirmedKeys()
            try service.write(.previous, after: after)
            return (.abandoned, after)
        }
        guard after.state < expected, !request.changed.isEmpty else { return (.kept, after) }

        // The change may have done harm. The previous settings have to show that.
        try service.write(.previous, after: after)
        let retried = service.start(with: .previous) { $0.state >= max(expected, .unanswered) }
        if retried.state > after.state || retried.state == .interrupted { return (.rolledBack, after) }
        try service.write(.new, after: after)
        try service.restart()
        return (.broughtBack, after)
    }

    /// Whether the command has changed a member's settings, and no peer shows that they work.
    func isUnverified(_ after: UpSnapshot) -> Bool {
        isMember && !request.changed.isEmpty && after.state == .unanswered
    }

    private func isDone(_ after: UpSnapshot) -> Bool {
        guard case .success = after.report else { return false }
        return after.state >= expected
    }
}

extension UpPlan.Request {
    /// Whether the command replaces or removes the setting that feltd's warning names.
    fileprivate func mends(_ warning: StatusInfo.Note) -> Bool {
        changed.contains { setting in
            let isNamed = warning.settings?.contains(setting.rawValue) == true
            return isNamed && !(setting == .bind && next.needsPrivilegedPort)
        }
    }
}

extension StatusInfo {
    /// The warning that feltd would not start again. If feltd reports that problem and marks no warning, the last
    /// warning stands in, so that a restart is still refused.
    var fatalSetting: Note? {
        settingWarnings?.first(where: \.isFatal) ?? (ownProblems.contains(.settingFatal) ? settingWarnings?.last : nil)
    }
}
