package import Addressing
package import Dataplane
package import LeaseLedger

/// Brings this machine's kernel to the goal. `RouteScheduler` and `FirewallScheduler` decide when each part is compared.
/// This type orders the two, and says when container runtimes may use the subnet.
///
/// It is level-triggered: whatever has happened to the kernel, one reconciliation compares the whole desired state with
/// the whole actual state. A changed plan alone is compared with the last one. Pure: the daemon carries out the effects
/// and returns their results as inputs.
package struct Reconciler: Sendable {
    /// The facts that `Routing` passes along with each input.
    package struct Situation {
        package enum Holding: Hashable, Sendable {
            /// The node is still listening to its peers, or its claim is not confirmed yet.
            case undecided
            case subnet(IPv4Block)
            /// The node holds no subnet. `isWanted`: it wants one, but none is free.
            case none(isWanted: Bool)

            /// Whether the node has the subnet that it wants, if any.
            var isSettled: Bool {
                switch self {
                case .subnet, .none(isWanted: false): true
                case .undecided, .none(isWanted: true): false
                }
            }
        }

        /// Whether the network's settings are known and conflict with nothing on this machine.
        var mayBegin: Bool
        var holding: Holding
        /// The rules that the machine's firewalls should have. Nil while `holding` is undecided.
        var firewall: FirewallPlan?
        /// Whether the node still has to learn if containers are attached to the subnet.
        var awaitsContainers = false
    }

    package enum Input {
        /// The desired state of the kernel has changed.
        case planChanged
        /// Another program has changed the kernel. `mayBeInFront`: one of its routes may take precedence over one of
        /// ours.
        case kernelChanged(mayBeInFront: Bool)
        /// A reconciliation has ended. `mayHaveMissed`: the kernel may have changed meanwhile without a notification.
        case reconciled(Result<ReconcileReport, DataplaneError>, mayHaveMissed: Bool)
        /// The file for container runtimes now names this subnet. Nil if it was removed or cannot be written.
        /// `problem`: why it or the CNI configuration cannot be written.
        case leasePublished(IPv4Block?, problem: String?)
        /// Links, addresses or the default route have changed.
        case networkChanged
        /// Only a container's link has changed.
        case containersChanged
        /// Peers may answer through another address than the underlay's.
        case underlayInvalidated
        case underlaySelected(Result<Underlay, UnderlaySelectionError>)
        /// Another program has changed the firewall.
        case rulesChanged
        case rulesKept(FirewallReport)
        case containersSearched(hasFound: Bool)
        /// Periodic check for changes without a notification. `includingRules`: the firewall's rules may have changed
        /// that way, too.
        case audit(includingRules: Bool)
        case tick
    }

    /// How much of the kernel's state a reconciliation reads.
    package enum Depth: Comparable, Sendable {
        /// The kernel's entries are not read, because only the plan has changed.
        case changes
        case ownEntries
        /// The reconciliation also looks for other programs' routes that take precedence over ours.
        case allRoutes
    }

    package enum Effect {
        case reconcile(Depth)
        case selectUnderlay
        /// The node has another address or interface.
        case useUnderlay(Underlay)
        case keepRules(FirewallPlan)
        case searchContainers
        /// The kernel matches the plan, so container runtimes may use the subnet.
        case publishLease(IPv4Block, mtu: UInt32)
        /// The subnet was given back, or belonged to an earlier identity: container runtimes must not use it.
        case withdrawLease
        case ready
        case notify(Notice)
    }

    /// Messages for the operator.
    package enum Notice {
        case repaired(changes: Int)
        case changed(Int)
        /// Another program keeps undoing our changes.
        case repairsSlowed
        case failed(String)
        case refused(String)
        case skipped(SkippedPeer)
        case note(DataplaneNote)
        case rulesPlaced
        case rulesFailed(String)
        case namesNotDiverted(String)
        case leaseNotPublished(String)
    }

    package private(set) var underlay: Underlay
    private(set) var isReady = false

    private var routes = RouteScheduler()
    private var rules = FirewallScheduler()
    private var publishedSubnet: IPv4Block?
    /// Why the files for container runtimes could not be written.
    private var publishingProblem: String?
    private var selection = Job.idle
    private var search = Job.idle
    /// Until when the first routes wait for the filter. Nil before that wait has begun.
    private var filterTimeout: Instant?
    private var awaitsFilter = false
    private var effects: [Effect] = []

    /// The filter's table is written within this time, but another firewall's tool may delay the report for longer.
    private static let maxFilterWait = Duration.seconds(5)

    init(underlay: Underlay) { self.underlay = underlay }

    /// The report of the last successful reconciliation.
    package var report: ReconcileReport? { routes.report }
    /// Why the kernel could not be changed at all.
    package var problem: String? { routes.problem }
    package var lastRepair: Instant? { routes.lastRepair }
    /// Whether something has changed since the last reconciliation began.
    package var isOutdated: Bool { routes.isOutdated }
    /// The report of the last check of the firewall.
    package var firewall: FirewallReport? { rules.report }
    /// Why the firewall's rules are not in place.
    package var rulesProblem: FirewallError? { rules.report?.problem }
    package var isUnenforced: Bool { if case .unenforced = rulesProblem { true } else { false } }
    /// Whether the firewall can neither enforce the allow rules nor drop the peers' packets.
    package var mustDisconnect: Bool { if case .unenforced(_, isBarred: false) = rulesProblem { true } else { false } }

    var hasSeenNarrowPath: Bool { routes.hasSeenNarrowPath }
    var isPending: Bool { routes.isPending }
    var isReadingKernel: Bool { routes.isReadingKernel }

    /// Whether the kernel has the current routes and allow rules, or has refused them.
    func hasCaughtUp(with situation: Situation) -> Bool {
        guard routes.isIdle, !routes.isOutdated else { return false }
        return rules.isIdle || rules.checked.map { $0.access == situation.firewall?.access } ?? false
    }

    /// When `handle(.tick)` is due. Nil if nothing is pending.
    var nextDeadline: Instant? {
        [routes.nextDeadline, rules.nextDeadline, awaitsFilter ? filterTimeout : nil].lazy.compactMap(\.self).min()
    }

    mutating func handle(_ input: Input, _ situation: Situation, at now: Instant) -> [Effect] {
        switch input {
        case .planChanged: reconcile(situation, now)
        case .kernelChanged(let mayBeInFront):
            if mayBeInFront { routes.readAllRoutesNext() }
            if routes.requestRepair(at: now) { reconcile(situation, now) }
        case .reconciled(let outcome, let mayHaveMissed): reconciled(outcome, mayHaveMissed, situation, now)
        case .leasePublished(let subnet, let problem):
            publishedSubnet = subnet
            // Each reconciliation tries again.
            if let problem, problem != publishingProblem { effects.append(.notify(.leaseNotPublished(problem))) }
            publishingProblem = problem
        case .networkChanged:
            searchContainers(situation)
            selectUnderlay()
        case .containersChanged: searchContainers(situation)
        case .underlayInvalidated: selectUnderlay()
        case .underlaySelected(let outcome): selected(outcome, situation, now)
        case .rulesChanged:
            rules.noteChange()
            keepRules(situation, now)
        case .rulesKept(let report): rulesKept(report, situation, now)
        case .containersSearched(let hasFound): if search.finish(), !hasFound { searchContainers(situation) }
        case .audit(let includingRules):
            routes.readAllRoutesNext()
            reconcile(situation, now)
            searchContainers(situation)
            if includingRules { keepRules(situation, now) }
        case .tick:
            if routes.advance(to: now) || awaitsFilter { reconcile(situation, now) }
            if let plan = rules.advance(situation.firewall, to: now) { effects.append(.keepRules(plan)) }
        }
        becomeReady(situation)
        defer { effects = [] }
        return routes.takeNotices().map(Effect.notify) + effects
    }

    // MARK: Routes

    private mutating func reconcile(_ situation: Situation, _ now: Instant) {
        awaitsFilter = false
        guard routes.isIdle else { return routes.invalidate() }
        // Until the node knows the cluster's state, the kernel's entries stay, so a restart removes no route.
        guard situation.mayBegin, report != nil || situation.holding != .undecided else { return }
        let (wanted, hasTriedRules) = (situation.firewall, rules.report != nil)
        let isFirst = report == nil && !hasTriedRules
        if isFirst, wanted?.hasFilter == true {
            // Without the filter, a new device or route would serve anyone.
            let timeout = filterTimeout ?? now + Self.maxFilterWait
            filterTimeout = timeout
            awaitsFilter = now < timeout
        }
        if awaitsFilter || isFirst && wanted?.comesFirst == true {
            routes.invalidate()
            if rules.isIdle { keepRules(situation, now) }
            return
        }
        guard let depth = routes.begin(at: now) else { return }
        effects.append(.reconcile(depth))
        // Allow rules and the DNS redirection are updated even if the reconciliation fails.
        if wanted?.access != rules.checked?.access || wanted?.names != rules.checked?.names {
            keepRules(situation, now)
        }
        // Without a filter, nft runs in parallel with the first reconciliation, unless the rules depend on the new devices.
        if !hasTriedRules, rules.isIdle, wanted?.forwardsContainers == false { keepRules(situation, now) }
    }

    private mutating func reconciled(
        _ outcome: Result<ReconcileReport, DataplaneError>, _ mayHaveMissed: Bool, _ situation: Situation,
        _ now: Instant
    ) {
        if case .failure(.underlayGone) = outcome { selectUnderlay() }
        if let success = routes.finish(outcome, mayHaveMissed: mayHaveMissed, at: now) {
            publishLease(after: success, situation)
            // A peer's change is no reason to retry rules that have failed.
            let compared = success.depth == .allRoutes ? rules.kept : rules.checked
            if compared != situation.firewall { keepRules(situation, now) }
        }
        if routes.isOutdated { reconcile(situation, now) }
    }

    // MARK: The firewall

    private mutating func keepRules(_ situation: Situation, _ now: Instant) {
        if let plan = rules.request(situation.firewall, at: now) { effects.append(.keepRules(plan)) }
    }

    private mutating func rulesKept(_ new: FirewallReport, _ situation: Situation, _ now: Instant) {
        if new.outcome == .success(true) { effects.append(.notify(.rulesPlaced)) }
        if let problem = new.problem, problem != rulesProblem { effects.append(.notify(.rulesFailed("\(problem)"))) }
        if let problem = new.namesProblem, problem != firewall?.namesProblem {
            effects.append(.notify(.namesNotDiverted(problem)))
        }
        let wasDisconnected = mustDisconnect
        let isRequested = rules.finish(new, at: now)
        if mustDisconnect != wasDisconnected {
            routes.invalidate()
            routes.readAllRoutesNext()
        }
        if routes.isOutdated { reconcile(situation, now) }
        // The plan may have changed meanwhile, even back to the plan of the previous check.
        if rules.isIdle, isRequested || new.plan != situation.firewall { keepRules(situation, now) }
    }

    // MARK: Container runtimes

    private mutating func publishLease(after success: RouteScheduler.Success, _ situation: Situation) {
        guard let report else { return }
        let isPublished = success.depth == .changes && !success.hasNewMTU && publishingProblem == nil
        switch situation.holding {
        case .undecided: break
        case .subnet(let subnet) where isPublished && subnet == publishedSubnet: break
        case .subnet(let subnet): effects.append(.publishLease(subnet, mtu: report.effectiveMTU))
        case .none: effects.append(.withdrawLease)
        }
    }

    private mutating func becomeReady(_ situation: Situation) {
        guard !isReady, report?.failures.isEmpty == true else { return }
        guard situation.holding.isSettled, situation.firewall == nil || rules.report != nil else { return }
        if case .subnet(let subnet) = situation.holding, subnet != publishedSubnet { return }
        isReady = true
        effects.append(.ready)
    }

    private mutating func searchContainers(_ situation: Situation) {
        if situation.awaitsContainers, search.request() { effects.append(.searchContainers) }
    }

    // MARK: The underlay

    private mutating func selectUnderlay() {
        if selection.request() { effects.append(.selectUnderlay) }
    }

    private mutating func selected(
        _ outcome: Result<Underlay, UnderlaySelectionError>, _ situation: Situation, _ now: Instant
    ) {
        let isRequested = selection.finish()
        // Without an underlay there is nothing to change to, so the kernel's entries stay.
        if case .success(let found) = outcome, found != underlay {
            underlay = found
            effects.append(.useUnderlay(found))
            reconcile(situation, now)
        }
        if isRequested { selectUnderlay() }
    }
}

/// The state of work that never runs twice at the same time. All requests during a run share the next run.
enum Job {
    case idle, busy, busyAndRequested

    /// - Returns: whether the work may begin now.
    mutating func request() -> Bool {
        let mayBegin = self == .idle
        self = mayBegin ? .busy : .busyAndRequested
        return mayBegin
    }

    /// - Returns: whether the work was requested again while it ran.
    mutating func finish() -> Bool {
        defer { self = .idle }
        return self == .busyAndRequested
    }
}
