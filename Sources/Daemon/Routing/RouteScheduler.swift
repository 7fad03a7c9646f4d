internal import Addressing
internal import Dataplane
internal import LeaseLedger
internal import Netlink

/// Decides when the routes and tunnels are compared with the goal, and how much of the kernel's state is read.
///
/// One reconciliation runs at a time, and the changes that arrive meanwhile share the next one. Failures are retried with
/// backoff, and `RepairBudget` limits the time spent on a program that keeps changing the kernel.
struct RouteScheduler: Sendable {
    typealias Depth = Reconciler.Depth

    /// A reconciliation that has succeeded.
    struct Success {
        let depth: Depth
        let hasNewMTU: Bool
    }

    private enum Work {
        case idle
        /// The next reconciliation is delayed.
        case resting(until: Instant)
        case running(since: Instant, isRepair: Bool, depth: Depth)
    }

    private(set) var report: ReconcileReport?
    /// Why the kernel could not be changed at all.
    private(set) var problem: String?
    private(set) var lastRepair: Instant?
    /// Whether something has changed since the last reconciliation began.
    private(set) var isOutdated = false
    /// Whether any plan so far had a path narrower than the containers' MTU. It stays set, so that a path which comes
    /// and goes does not keep changing the firewall.
    private(set) var hasSeenNarrowPath = false

    private var work = Work.idle
    /// When the pause after the last reconciliation ends. It is twice as long as the reconciliation took, within 10 to
    /// 50 ms, so that in a burst each reconciliation covers many changes.
    private var pausedUntil = Instant.zero
    /// The depth of the next reconciliation.
    private var depth = Depth.allRoutes
    private var failures = 0
    /// How often the kernel was polled in a row. It sends no notification for the first handshake on a pending path, nor
    /// when a packet moves an endpoint.
    private var polls = 0
    private var retryAt: Instant?

    /// Whether the next reconciliation repairs another program's changes.
    private var isRepair = false
    private var repairBudget = RepairBudget()
    /// When a repair that the budget delayed is due.
    private var repairAt: Instant?
    private var warnedOfSlowingAt: Instant?
    /// When a repair last found something to restore.
    private var restoredAt: Instant?
    private var unreportedRepairs = 0
    private var notifiesRepairsAt: Instant?
    private var notices: [Reconciler.Notice] = []

    /// The bounds of the pause between reconciliations. A single change is applied at once, and the changes of a burst
    /// share a few reconciliations.
    private static let shortestRest = Duration.milliseconds(10)
    private static let maxRest = Duration.milliseconds(50)
    private static let retries = Backoff(first: .milliseconds(250), doublings: 7)
    private static let pollPauses = Backoff(first: .milliseconds(20), doublings: 10)

    var isIdle: Bool { if case .idle = work { true } else { false } }

    /// Whether a reconciliation is about to begin. It covers all changes until then.
    var isPending: Bool {
        switch work {
        case .idle: false
        case .resting: true
        case .running: isOutdated
        }
    }

    /// Whether a running reconciliation reads the kernel's entries.
    var isReadingKernel: Bool { if case .running(_, _, let depth) = work { depth > .changes } else { false } }

    var nextDeadline: Instant? {
        var resting: Instant?
        if case .resting(let until) = work { resting = until }
        return [resting, retryAt, repairAt, notifiesRepairsAt].lazy.compactMap(\.self).min()
    }

    mutating func invalidate() { isOutdated = true }

    /// Makes the next reconciliation read other programs' routes, too.
    mutating func readAllRoutesNext() { depth = .allRoutes }

    mutating func takeNotices() -> [Reconciler.Notice] {
        defer { notices = [] }
        return notices
    }

    /// - Returns: whether a reconciliation is due.
    mutating func advance(to now: Instant) -> Bool {
        var isDue = false
        if case .resting(let until) = work, until <= now {
            work = .idle
            isDue = true
        }
        if let due = retryAt, due <= now {
            retryAt = nil
            isDue = true
        }
        if let due = repairAt, due <= now {
            repairAt = nil
            isRepair = true
            isDue = true
        }
        if let due = notifiesRepairsAt, due <= now {
            notifiesRepairsAt = nil
            if unreportedRepairs > 0 { notifyRepairs(0, now) }
        }
        return isDue
    }

    /// Asks for a repair after another program has changed the kernel.
    /// - Returns: whether the repair is due now. Once the budget is spent, it is due at a later `advance`.
    mutating func requestRepair(at now: Instant) -> Bool {
        guard repairAt == nil else { return false }
        let wait = repairBudget.wait(at: now)
        guard wait > .zero else {
            isRepair = true
            return true
        }
        repairAt = now + wait
        func isRecent(_ time: Instant?) -> Bool { time.map { now - $0 < .seconds(60) } ?? false }
        // On a slow machine, checks that find nothing use up the budget too.
        if isRecent(restoredAt), !isRecent(warnedOfSlowingAt) {
            warnedOfSlowingAt = now
            notices.append(.repairsSlowed)
        }
        return false
    }

    /// Begins a reconciliation. Call this only while `isIdle`.
    /// - Returns: nil if it has to wait for the end of the pause.
    mutating func begin(at now: Instant) -> Depth? {
        guard now >= pausedUntil else {
            work = .resting(until: pausedUntil)
            return nil
        }
        let begun = isRepair ? max(depth, .ownEntries) : depth
        work = .running(since: now, isRepair: isRepair, depth: begun)
        isOutdated = false
        isRepair = false
        depth = .changes
        return begun
    }

    /// - Parameter mayHaveMissed: whether the kernel may have changed meanwhile without a notification.
    /// - Returns: nil if the reconciliation has failed.
    mutating func finish(_ outcome: Result<ReconcileReport, DataplaneError>, mayHaveMissed: Bool, at now: Instant)
        -> Success?
    {
        guard case .running(let start, let wasRepair, let previousDepth) = work else { return nil }
        work = .idle
        let hadNoWork = previousDepth == .changes && (try? outcome.get())?.changesSent == 0
        pausedUntil = now + min(max((now - start) * 2, hadNoWork ? .zero : Self.shortestRest), Self.maxRest)
        if wasRepair { repairBudget.spend(now - start, at: now) }
        if mayHaveMissed {
            isOutdated = true
            depth = max(depth, .ownEntries)
        }
        defer { if !isOutdated { scheduleRetry(now) } }
        switch outcome {
        case .success(let new):
            let success = Success(depth: previousDepth, hasNewMTU: new.effectiveMTU != report?.effectiveMTU)
            accept(new, wasRepair: wasRepair, now)
            return success
        case .failure(let error):
            if problem != "\(error)" { notices.append(.failed("\(error)")) }
            problem = "\(error)"
            depth = .allRoutes
            failures += 1
            return nil
        }
    }

    private mutating func accept(_ new: ReconcileReport, wasRepair: Bool, _ now: Instant) {
        if report != nil, new.changesSent > 0 {
            if wasRepair { notifyRepairs(new.changesSent, now) }
            lastRepair = now
            notices.append(.changed(new.changesSent))
        }
        if new.pendingPaths != report?.pendingPaths || new.hasMovedEndpoints && report?.hasMovedEndpoints != true {
            polls = 0
        }
        let refused = Set(report?.failures.map(\.description) ?? [])
        let skipped = Set(report?.skipped ?? [])
        let notes = Set(report?.notes ?? [])
        notices += new.failures.filter { !refused.contains($0.description) }.map { .refused("\($0)") }
        notices += new.skipped.filter { !skipped.contains($0) }.map { .skipped($0) }
        notices += new.notes.filter { !notes.contains($0) }.map { .note($0) }
        report = new
        if new.plan?.hasNarrowPaths == true { hasSeenNarrowPath = true }
        problem = nil
        failures = new.failures.isEmpty ? 0 : failures + 1
        if !new.failures.isEmpty { depth = .allRoutes }
    }

    private mutating func scheduleRetry(_ now: Instant) {
        if failures > 0 {
            retryAt = now + Self.retries.delay(after: failures - 1)
        } else if let report, report.pendingPaths > 0 || report.hasMovedEndpoints || report.isWatchingEndpoints {
            retryAt = now + Self.pollPauses.delay(after: polls)
            polls += 1
        }
    }

    /// Reports the first repair at once. Repairs within the following second are reported together when it ends.
    private mutating func notifyRepairs(_ changes: Int, _ now: Instant) {
        restoredAt = now
        unreportedRepairs += changes
        guard notifiesRepairsAt == nil else { return }
        notifiesRepairsAt = now + .seconds(1)
        notices.append(.repaired(changes: unreportedRepairs))
        unreportedRepairs = 0
    }
}
