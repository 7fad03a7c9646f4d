internal import Addressing
package import ControlAPI

/// What `feltd up` sees of feltd at one moment.
package struct UpSnapshot: Sendable {
    /// From the worst to the best.
    package enum State: Comparable, Sendable {
        case interrupted, exited
        /// feltd lacks its address, its disk or its subnet.
        case waiting
        /// The cluster does not let the machine in.
        case refused
        /// No unmetered peer answers. A metered one may be silent for minutes.
        case unanswered
        /// Peers answer, but containers do not reach them.
        case unreached
        case working
    }

    package private(set) var state: State
    package private(set) var status: StatusInfo?
    /// The greeting, or what is still missing.
    package private(set) var report: Result<String, StartFailure>

    /// For a feltd that does not answer.
    package init(_ state: State, _ problem: String) {
        self.state = state
        report = .failure(StartFailure(problem))
    }

    package init(_ status: StatusInfo, members: [MemberInfo], report: Result<String, StartFailure>) {
        self.status = status
        self.report = report
        let lacksNothing = (try? report.get()) != nil
        let peers = members.filter { $0.nodeID != status.nodeID && $0.liveness == .alive }
        // All paths of a metered machine count as metered.
        let isAnswered = peers.contains { $0.path?.metered != true } || status.uplink?.contactAnswers == true
        if status.access?.refusal != nil {
            // A machine that waits for approval has done its part.
            state = lacksNothing ? .working : .refused
        } else if [.joining, .listening].contains(status.state) {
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

/// The two decisions of `feltd up`: what to do, and whether to take it back. Both are pure.
package struct UpPlan: Sendable {
    /// The command line, compared with the machine.
    package struct Request: Sendable {
        /// The settings whose stored meaning changes.
        package var changed: [Setting] = []
        package var unset: Set<Setting> = []
        package var isJoining = false
        /// The checks of the new settings.
        package var next = Preflight()
        /// Those of the stored settings. Nil if they cannot be read.
        package var stored: Preflight? = Preflight()
        package var isActive = false
        package var isEnabled = false
        /// Whether a file has changed since the running feltd read it.
        package var isEdited = false
        /// The installed release and the host's name, if the running feltd has others.
        package var newRelease: String?
        package var newName: String?

        package init() {}
    }

    package enum Verdict: Sendable {
        case done
        /// The command fails, and the new settings stay.
        case keep
        /// A first join has failed: feltd stops, and the files return.
        case abandon
        /// The change may have done harm. The previous settings have to show that.
        case tryPrevious
        /// The command fails, and the previous settings stay.
        case takeBack
    }

    package let request: Request
    /// Why feltd has to restart. Empty if it does not.
    package private(set) var restartReasons: [String]
    private var otherChanges: [String] = []
    /// A worse state suggests that the change has done harm.
    package let expected: UpSnapshot.State

    package var changes: [String] { restartReasons + otherChanges }

    /// - Throws: if feltd would not run. An interface that is away counts only if its setting may be new.
    package init(_ request: Request, before: UpSnapshot) throws(StartFailure) {
        func refusal(_ problem: String, isStored: Bool) -> StartFailure {
            StartFailure("\(problem); feltd was not restarted", status: isStored ? StartFailure.usage : 1)
        }
        if let objection = request.next.objection {
            throw refusal("\(objection)", isStored: objection == request.stored?.objection)
        }
        // The store learns of the first peer a moment after feltd.
        if request.next.changesCluster, before.isMember {
            throw refusal("\(StartFailure.otherCluster)", isStored: false)
        }
        if let problem = request.next.networkProblem {
            let isStored = problem == request.stored?.networkProblem
            if !isStored || request.isEdited { throw refusal(problem, isStored: isStored) }
        }
        // In its sandbox, feltd sees faults that root does not, such as a port below 1024.
        if let fatal = before.status?.settingWarnings?.first(where: \.isFatal), let stored = request.stored,
            stored.objection == nil, stored.networkProblem == nil
        {
            throw refusal("\(fatal.subject) \(fatal.message)", isStored: true)
        }
        self.request = request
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

    /// - Parameters:
    ///   - after: feltd with the new settings.
    ///   - retried: feltd with the previous ones again. Nil until they have been tried.
    package func verdict(after: UpSnapshot, retried: UpSnapshot? = nil) -> Verdict {
        if case .success = after.report, after.state >= expected { return .done }
        // The previous settings do not fit the state of another cluster.
        let isFirstJoin = !request.isActive && !request.isEnabled || request.next.changesCluster
        if isFirstJoin { return after.state <= .exited ? .abandon : .keep }
        guard after.state < expected, !request.changed.isEmpty else { return .keep }
        guard let retried else { return .tryPrevious }
        return retried.state > after.state || retried.state == .interrupted ? .takeBack : .keep
    }
}
