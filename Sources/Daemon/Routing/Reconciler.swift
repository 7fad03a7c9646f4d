package import Addressing
package import Dataplane
package import LeaseLedger
internal import Netlink

/// Decides when to reconcile this machine's kernel with the plan.
///
/// It is level-triggered: whatever has happened to the kernel, one reconciliation compares the whole desired state with
/// the whole actual state. A changed plan alone is compared with the last one. Changes that arrive together share one
/// reconciliation, and `RepairBudget` limits the time spent on a program that keeps changing the kernel. Pure: the daemon
/// carries out the effects and returns their results as inputs.
package struct Reconciler: Sendable {
    /// What `Routing` knows at an input.
    package struct Situation {
        package enum Holding: Hashable, Sendable {
            /// The node still listens to its peers, or its claim is not confirmed yet.
            case undecided
            case subnet(IPv4Block)
            /// `isWanted`: no subnet is free.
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
        /// The rules that the machine's firewalls should have. Nil while the node holds no subnet, or if its backend
        /// does not change the kernel.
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
        /// `mayHaveMissed`: the kernel may have changed in the meantime without a notification.
        case reconciled(Result<ReconcileReport, DataplaneError>, mayHaveMissed: Bool)
        /// The file for container runtimes now names this subnet. Nil if it was removed or cannot be written.
        /// `problem`: why it or the CNI configuration cannot be written.
        case leasePublished(IPv4Block?, problem: String?)
        /// Links, addresses or the default route have changed.
        case networkChanged
        /// Peers may answer through another address than the underlay's.
        case underlayInvalidated
        case underlaySelected(Result<Underlay, UnderlaySelectionError>)
        /// Another program has changed the firewall.
        case rulesChanged
        case rulesKept(Result<Bool, FirewallError>, FirewallPlan)
        case containersSearched
        /// Periodic check for changes without a notification. `includingRules`: the firewall's rules may have changed
        /// that way, too.
        case audit(includingRules: Bool)
        case tick
    }

    /// How much of the kernel's state a reconciliation reads.
    package enum Depth: Comparable, Sendable {
        /// None: only the plan has changed.
        case changes
        case ownEntries
        /// It also looks for other programs' routes that take precedence over ours.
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
        case leaseNotPublished(String)
    }

    private enum Work {
        case idle
        /// The next reconciliation is delayed.
        case resting(until: Instant)
        case running(since: Instant, isRepair: Bool, depth: Depth)
    }

    /// Work that runs once at a time. All requests during a run share the next one.
    private enum Job {
        case idle, busy, busyAndRequested

        /// - Returns: whether the work may begin now.
        mutating func request() -> Bool {
            let mayBegin = self == .idle
            self = mayBegin ? .busy : .busyAndRequested
            return mayBegin
        }

        /// - Returns: whether it has been requested again.
        mutating func finish() -> Bool {
            defer { self = .idle }
            return self == .busyAndRequested
        }
    }

    package private(set) var underlay: Underlay
    package private(set) var report: ReconcileReport?
    /// Why the kernel could not be changed at all.
    package private(set) var problem: String?
    /// Why the firewall's rules are not in place.
    package private(set) var rulesProblem: FirewallError?
    package private(set) var lastRepair: Instant?
    private(set) var isReady = false
    /// It stays set, so that a path which comes and goes does not keep changing the firewall.
    private(set) var hasSeenNarrowPath = false

    private var work = Work.idle
    /// Whether something has changed since the last reconciliation began.
    package private(set) var isOutdated = false
    /// When the pause after the last reconciliation ends. It is twice as long as the reconciliation took, within 10 to
    /// 50 ms, so that in a burst each reconciliation covers many changes.
    private var restsUntil = Instant.zero
    private var failures = 0
    /// How often the kernel was asked for the first handshake on a pending path without finding one. It sends no notification.
    private var handshakeChecks = 0
    private var retryAt: Instant?
    /// Of the next reconciliation.
    private var depth = Depth.allRoutes
    /// The next reconciliation repairs what another program changed.
    private var isRepair = false
    private var repairBudget = RepairBudget()
    /// When a repair that the budget delayed is due.
    private var repairAt: Instant?
    private var warnedOfSlowingAt: Instant?
    /// When a repair last found something to restore.
    private var restoredAt: Instant?
    private var unreportedRepairs = 0
    private var notifiesRepairsAt: Instant?
    private var publishedSubnet: IPv4Block?
    /// Why the files for container runtimes could not be written.
    private var publishingProblem: String?
    private var selection = Job.idle
    private var isSearching = false

    /// It is also busy while it waits for `keepsRulesAt`.
    private var ruleKeeping = Job.idle
    /// Whether the firewall has changed since the last check began.
    private var mayRulesBeDamaged = false
    private var keepsRulesAt: Instant?
    private var ruleFailures = 0
    private var retriesRulesAt: Instant?
    /// When the rules were last checked.
    private var ruleChecks: [Instant] = []
    /// When the table of allow rules may follow the members' addresses and subnets again.
    private var followsMembersAt = Instant.zero
    /// The rules that were last found in place.
    private var keptRules: FirewallPlan?
    /// The rules of the last check, even if it failed. Nil while a check with other allow rules runs.
    private var checkedRules: FirewallPlan?

    private var effects: [Effect] = []

    /// A single change is applied at once. The changes of a burst share a few reconciliations.
    private static let shortestRest = Duration.milliseconds(10)
    private static let longestRest = Duration.milliseconds(50)
    /// Debounces the members' changes.
    private static let memberBatch = Duration.seconds(1)
    private static let retries = Backoff(first: .milliseconds(250), doublings: 7)
    private static let handshakePolls = Backoff(first: .milliseconds(20), doublings: 10)

    init(underlay: Underlay) { self.underlay = underlay }

    /// Whether a reconciliation is about to begin. It covers all changes until then.
    var isPending: Bool {
        switch work {
        case .idle: false
        case .resting: true
        case .running: isOutdated
        }
    }

    /// Whether a reconciliation runs that reads the kernel's entries.
    var isReadingKernel: Bool { if case .running(_, _, let depth) = work { depth > .changes } else { false } }

    /// Whether the firewall can neither enforce the allow rules nor drop the peers' packets.
    package var mustDisconnect: Bool { if case .unenforced(_, isBarred: false) = rulesProblem { true } else { false } }

    /// Whether the kernel has the present routes and allow rules, or has refused them.
    func hasCaughtUp(with situation: Situation) -> Bool {
        guard case .idle = work, !isOutdated else { return false }
        return ruleKeeping == .idle || checkedRules != nil && checkedRules?.access == situation.firewall?.access
    }

    /// When `handle(.tick)` is due. Nil if nothing is pending.
    var nextDeadline: Instant? {
        var resting: Instant?
        if case .resting(let until) = work { resting = until }
        return [resting, retryAt, repairAt, notifiesRepairsAt, keepsRulesAt, retriesRulesAt].lazy.compactMap(\.self)
            .min()
    }

    mutating func handle(_ input: Input, _ situation: Situation, at now: Instant) -> [Effect] {
        switch input {
        case .planChanged: reconcile(situation, now)
        case .kernelChanged(let mayBeInFront):
            if mayBeInFront { depth = .allRoutes }
            repair(situation, now)
        case .reconciled(let outcome, let mayHaveMissed): reconciled(outcome, mayHaveMissed, situation, now)
        case .leasePublished(let subnet, let problem):
            publishedSubnet = subnet
            // Each reconciliation tries again.
            if let problem, problem != publishingProblem { effects.append(.notify(.leaseNotPublished(problem))) }
            publishingProblem = problem
        case .networkChanged:
            searchContainers(situation)
            selectUnderlay()
        case .underlayInvalidated: selectUnderlay()
        case .underlaySelected(let outcome): selected(outcome, situation, now)
        case .rulesChanged:
            mayRulesBeDamaged = true
            keepRules(situation, now)
        case .rulesKept(let outcome, let wanted): rulesKept(outcome, wanted, situation, now)
        case .containersSearched: isSearching = false
        case .audit(let includingRules):
            depth = .allRoutes
            reconcile(situation, now)
            searchContainers(situation)
            if includingRules { keepRules(situation, now) }
        case .tick: advance(situation, now)
        }
        becomeReady(situation)
        defer { effects = [] }
        return effects
    }

    private mutating func advance(_ situation: Situation, _ now: Instant) {
        if case .resting(let until) = work, until <= now {
            work = .idle
            reconcile(situation, now)
        }
        if let due = retryAt, due <= now {
            retryAt = nil
            reconcile(situation, now)
        }
        if let due = repairAt, due <= now {
            repairAt = nil
            isRepair = true
            reconcile(situation, now)
        }
        if let due = notifiesRepairsAt, due <= now {
            notifiesRepairsAt = nil
            if unreportedRepairs > 0 { notifyRepairs(0, now) }
        }
        if let due = retriesRulesAt, due <= now {
            retriesRulesAt = nil
            keepRules(situation, now)
        }
        if let due = keepsRulesAt, due <= now {
            keepsRulesAt = nil
            if let plan = situation.firewall { checkRules(plan, now) } else { ruleKeeping = .idle }
        }
    }

    // MARK: Reconciling

    private mutating func reconcile(_ situation: Situation, _ now: Instant) {
        guard case .idle = work else { return isOutdated = true }
        // Until the node knows the cluster's state, the kernel's entries stay, so a restart removes no route.
        guard situation.mayBegin, report != nil || situation.holding != .undecided else { return }
        if awaitsRules(situation) {
            isOutdated = true
            if ruleKeeping == .idle { keepRules(situation, now) }
            return
        }
        guard now >= restsUntil else { return work = .resting(until: restsUntil) }
        if isRepair { depth = max(depth, .ownEntries) }
        work = .running(since: now, isRepair: isRepair, depth: depth)
        effects.append(.reconcile(depth))
        (isOutdated, depth, isRepair) = (false, .changes, false)
        // Allow rules change even if the reconciliation fails.
        if situation.firewall?.access != checkedRules?.access { keepRules(situation, now) }
        // At the start nft runs beside the first reconciliation, unless the rules depend on the new devices.
        if !hasTriedRules, ruleKeeping == .idle, situation.firewall?.forwardsContainers == false {
            keepRules(situation, now)
        }
    }

    /// Whether the firewall's rules have to be tried first.
    private func awaitsRules(_ situation: Situation) -> Bool {
        report == nil && situation.firewall?.comesFirst == true && !hasTriedRules
    }

    private var hasTriedRules: Bool { keptRules != nil || rulesProblem != nil }

    /// Repairs other programs' changes: at once while the budget lasts, later when it is spent.
    private mutating func repair(_ situation: Situation, _ now: Instant) {
        guard repairAt == nil else { return }
        let wait = repairBudget.wait(at: now)
        guard wait > .zero else {
            isRepair = true
            return reconcile(situation, now)
        }
        repairAt = now + wait
        // On a slow machine, checks that find nothing use up the budget too.
        guard let restoredAt, now - restoredAt < .seconds(60) else { return }
        if let warnedOfSlowingAt, now - warnedOfSlowingAt < .seconds(60) { return }
        warnedOfSlowingAt = now
        effects.append(.notify(.repairsSlowed))
    }

    private mutating func reconciled(
        _ outcome: Result<ReconcileReport, DataplaneError>, _ mayHaveMissed: Bool, _ situation: Situation,
        _ now: Instant
    ) {
        guard case .running(let start, let wasRepair, let previousDepth) = work else { return }
        work = .idle
        let hadNoWork = previousDepth == .changes && (try? outcome.get())?.changesSent == 0
        restsUntil = now + min(max((now - start) * 2, hadNoWork ? .zero : Self.shortestRest), Self.longestRest)
        if wasRepair { repairBudget.spend(now - start, at: now) }
        if mayHaveMissed { (isOutdated, depth) = (true, max(depth, .ownEntries)) }
        switch outcome {
        case .success(let new): succeeded(new, previousDepth, wasRepair: wasRepair, situation, now)
        case .failure(let error):
            if case .underlayGone = error { selectUnderlay() }
            if problem != "\(error)" { effects.append(.notify(.failed("\(error)"))) }
            problem = "\(error)"
            depth = .allRoutes
            failures += 1
        }
        if isOutdated {
            reconcile(situation, now)
        } else if failures > 0 {
            retryAt = now + Self.retries.delay(after: failures - 1)
        } else if let report, report.pendingPaths > 0 || report.hasMovedEndpoints {
            retryAt = now + Self.handshakePolls.delay(after: handshakeChecks)
            handshakeChecks += 1
        }
    }

    private mutating func succeeded(
        _ new: ReconcileReport, _ previousDepth: Depth, wasRepair: Bool, _ situation: Situation, _ now: Instant
    ) {
        if report != nil, new.changesSent > 0 {
            if wasRepair { notifyRepairs(new.changesSent, now) }
            lastRepair = now
            effects.append(.notify(.changed(new.changesSent)))
        }
        if new.pendingPaths != report?.pendingPaths || new.hasMovedEndpoints && report?.hasMovedEndpoints != true {
            handshakeChecks = 0
        }
        let refused = Set(report?.failures.map(\.description) ?? [])
        let skipped = Set(report?.skipped ?? [])
        let notes = Set(report?.notes ?? [])
        effects += new.failures.filter { !refused.contains($0.description) }.map { .notify(.refused("\($0)")) }
        effects += new.skipped.filter { !skipped.contains($0) }.map { .notify(.skipped($0)) }
        effects += new.notes.filter { !notes.contains($0) }.map { .notify(.note($0)) }
        let isPublished =
            previousDepth == .changes && new.effectiveMTU == report?.effectiveMTU && publishingProblem == nil
        report = new
        if new.plan?.hasNarrowPaths == true { hasSeenNarrowPath = true }
        problem = nil
        failures = new.failures.isEmpty ? 0 : failures + 1
        if !new.failures.isEmpty { depth = .allRoutes }
        switch situation.holding {
        case .undecided: break
        case .subnet(let subnet) where isPublished && subnet == publishedSubnet: break
        case .subnet(let subnet): effects.append(.publishLease(subnet, mtu: new.effectiveMTU))
        case .none: effects.append(.withdrawLease)
        }
        // A peer's change is no reason to try rules again that have failed.
        let compared = previousDepth == .allRoutes ? keptRules : checkedRules
        if compared != situation.firewall { keepRules(situation, now) }
    }

    /// Reports the first repair at once, and those of the following second together at its end.
    private mutating func notifyRepairs(_ changes: Int, _ now: Instant) {
        restoredAt = now
        unreportedRepairs += changes
        guard notifiesRepairsAt == nil else { return }
        notifiesRepairsAt = now + .seconds(1)
        effects.append(.notify(.repaired(changes: unreportedRepairs)))
        unreportedRepairs = 0
    }

    private mutating func becomeReady(_ situation: Situation) {
        guard !isReady, report?.failures.isEmpty == true else { return }
        guard situation.holding.isSettled, situation.firewall == nil || hasTriedRules else { return }
        if case .subnet(let subnet) = situation.holding, subnet != publishedSubnet { return }
        isReady = true
        effects.append(.ready)
    }

    // MARK: The underlay, and containers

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

    private mutating func searchContainers(_ situation: Situation) {
        guard !isSearching, situation.awaitsContainers else { return }
        isSearching = true
        effects.append(.searchContainers)
    }

    // MARK: The firewall's rules

    /// Runs one check at a time. Every change of the rules triggers one, our own changes included.
    private mutating func keepRules(_ situation: Situation, _ now: Instant) {
        // The admin's changes do not wait.
        let isUrgent = checkedRules.map { situation.firewall?.keepsPolicy(of: $0) != true } ?? false
        // A check may start several processes. After ten checks within ten seconds, they run once a second.
        ruleChecks.removeAll { now - $0 > .seconds(10) }
        let mayRepair = mayRulesBeDamaged && ruleChecks.count < 10
        if isUrgent || mayRepair, keepsRulesAt.take() != nil { ruleKeeping = .idle }
        guard ruleKeeping.request() else { return }
        guard let plan = situation.firewall else {
            ruleKeeping = .idle
            return
        }
        if !isUrgent, now < followsMembersAt, differsInMembers(plan) {
            // A repair does not wait for the batch. It restores the last plan.
            if mayRepair, let checkedRules { checkRules(checkedRules, now) } else { keepsRulesAt = followsMembersAt }
        } else if ruleChecks.count < 10 || isUrgent {
            checkRules(plan, now)
        } else {
            keepsRulesAt = now + .seconds(1)
        }
    }

    /// Whether the same allow rules now apply to other members or addresses. The first such change is applied at once, and those
    /// that follow it share one check in each `memberBatch`.
    private func differsInMembers(_ plan: FirewallPlan) -> Bool {
        checkedRules.map { plan.keepsPolicy(of: $0) && plan.access != $0.access } ?? false
    }

    private mutating func checkRules(_ plan: FirewallPlan, _ now: Instant) {
        if differsInMembers(plan) { followsMembersAt = now + Self.memberBatch }
        if checkedRules?.access != plan.access { checkedRules = nil }
        // This check covers the requests that came while it waited.
        ruleKeeping = .busy
        mayRulesBeDamaged = false
        ruleChecks.append(now)
        effects.append(.keepRules(plan))
    }

    private mutating func rulesKept(
        _ outcome: Result<Bool, FirewallError>, _ plan: FirewallPlan, _ situation: Situation, _ now: Instant
    ) {
        let isRequested = ruleKeeping.finish()
        (keptRules, checkedRules) = (nil, plan)
        let wasDisconnected = mustDisconnect
        switch outcome {
        case .success(let isChanged):
            keptRules = plan
            if isChanged { effects.append(.notify(.rulesPlaced)) }
            (rulesProblem, ruleFailures, retriesRulesAt) = (nil, 0, nil)
        case .failure(let error):
            if rulesProblem != error { effects.append(.notify(.rulesFailed("\(error)"))) }
            rulesProblem = error
            // A firewall that is starting refuses changes for a moment. Lasting failures are left to the audit.
            retriesRulesAt = ruleFailures < 5 ? now + .seconds(1 << ruleFailures) : nil
            ruleFailures += 1
        }
        if mustDisconnect != wasDisconnected { (isOutdated, depth) = (true, .allRoutes) }
        if isOutdated { reconcile(situation, now) }
        // The plan may have changed meanwhile, even back to that of the check before.
        if ruleKeeping == .idle, isRequested || plan != situation.firewall { keepRules(situation, now) }
    }
}

extension FirewallPlan {
    /// Whether the allow rules are the same, and every machine has kept its groups. A newcomer may bring its own.
    fileprivate func keepsPolicy(of previous: FirewallPlan) -> Bool {
        guard let policy, let old = previous.policy else { return policy == previous.policy }
        return policy.rules == old.rules && old.groups.allSatisfy { policy.groups[$0.key] == $0.value }
    }
}
