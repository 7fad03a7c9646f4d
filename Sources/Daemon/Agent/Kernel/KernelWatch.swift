internal import Addressing
internal import Dataplane
internal import Logging
internal import Netlink
internal import Synchronization

/// Listens to the kernel's notifications on its own thread and passes on those that may concern the daemon. They only
/// say when to reconcile.
final class KernelWatch: Sendable {
    private struct State {
        var interest: KernelInterest?
        var gate: NotificationGate?
        var rule: NotificationGate.Rule?
        var cancellation: NetlinkMonitor.Cancellation?
        /// Changed neighbours and forwarding entries that have not been compared with the plan yet.
        var entries: [NetlinkNotification] = []
        /// The changes that `takeLinkChanges` has yet to return. Nil if some were lost.
        var linkChanges: [LinkChange]? = []
    }

    /// The most notifications that are kept. Any more are not compared, and cause a reconciliation.
    private static let maxEntries = 4_096

    private let state = Mutex(State())
    /// Flags that are up while a call is queued and has not begun. That call will also cover new notifications.
    private let isReconcileQueued = Flag()
    private let isFullReconcileQueued = Flag()
    private let isSelectionQueued = Flag()
    private let isContainerSearchQueued = Flag()
    private let isComparisonQueued = Flag()
    private let isLinkQueued = Flag()

    private final class Flag: Sendable {
        let isUp = Atomic<Bool>(false)
    }

    /// Sets which notifications matter. Until the first call, all of them do.
    /// - Parameter requester: the port of the socket that changes the entries.
    /// - Returns: whether notifications about a new device may have been dropped until now. Then reconcile again.
    func follow(_ interest: KernelInterest, requester: UInt32) -> Bool {
        state.withLock { state in
            let rule = interest.gateRule(requester: requester)
            state.interest = interest
            guard state.rule != rule, state.gate?.replaceRule(with: rule) == true else { return false }
            defer { state.rule = rule }
            return state.rule != nil
        }
    }

    /// - Parameters:
    ///   - requester: the port of the socket that changes the entries.
    ///   - isEcho: whether changes of neighbours and forwarding entries agree with the plan.
    ///   - linkChanged: called when `takeLinkChanges` has something.
    ///   - networkChanged: called when links, addresses or default routes have changed.
    ///   - entriesMayDiffer: called when the kernel may differ from the plan. True if another program's route may take
    ///     precedence over one of ours.
    func start(
        requester: UInt32, log: Logger, isEcho: @escaping @Sendable ([NetlinkNotification]) async -> Bool,
        linkChanged: @escaping @Sendable () async -> Void,
        networkChanged: @escaping @Sendable (NetworkChanges.Kind) async -> Void,
        entriesMayDiffer: @escaping @Sendable (Bool) async -> Void
    ) {
        Threads.start { [self] in
            do {
                let monitor = try NetlinkMonitor()
                monitor.gate.replaceRule(with: NotificationGate.Rule(requester: requester))
                state.withLock {
                    $0.gate = monitor.gate
                    $0.cancellation = monitor.cancellation
                }
                var changes = try? NetworkChanges()
                while let notifications = try monitor.next() {
                    // Without `changes`, every notification counts. Reading it during a flood would lose further ones.
                    if notifications.contains(.overrun) { changes = nil }
                    let interest = state.withLock { $0.interest }
                    if collectLinkChanges(notifications, interest) { Self.once(isLinkQueued, linkChanged) }
                    for notification in notifications where interest?.isOwn(notification) != true {
                        guard let kind = changes == nil ? .network : changes?.classify(notification) else { continue }
                        Self.once(kind == .network ? isSelectionQueued : isContainerSearchQueued) {
                            await networkChanged(kind)
                        }
                    }
                    if changes == nil, !notifications.contains(.overrun) { changes = try? NetworkChanges() }
                    let concerning = notifications.filter { interest?.concerns($0) ?? true }
                    guard !concerning.isEmpty else { continue }
                    if concerning.allSatisfy(Self.isAboutEntry), collect(concerning) {
                        Self.once(isComparisonQueued) { [self] in
                            if await !isEcho(takeEntries()) { await entriesMayDiffer(false) }
                        }
                    } else if notifications.contains(where: { interest?.mayBeInFront($0) ?? true }) {
                        Self.once(isFullReconcileQueued) { await entriesMayDiffer(true) }
                    } else {
                        Self.once(isReconcileQueued) { await entriesMayDiffer(false) }
                    }
                }
            } catch {
                log.error(
                    "\(error); other programs' changes are found only by the audit every 30 s", id: "monitor-failed")
            }
        }
    }

    /// The changes since the last call, in their order. Nil if some were lost.
    func takeLinkChanges() -> [LinkChange]? {
        state.withLock { state in
            defer { state.linkChanges = [] }
            return state.linkChanges
        }
    }

    /// - Returns: whether there were any.
    private func collectLinkChanges(_ notifications: [NetlinkNotification], _ interest: KernelInterest?) -> Bool {
        let changes = notifications.flatMap(LinkChange.all).filter { interest?.concerns($0) ?? true }
        let isOverrun = notifications.contains(.overrun)
        guard isOverrun || !changes.isEmpty else { return false }
        state.withLock { state in
            state.linkChanges? += changes
            if isOverrun || state.linkChanges?.count ?? 0 > Self.maxEntries { state.linkChanges = nil }
        }
        return true
    }

    /// - Returns: false if there is no room.
    private func collect(_ entries: [NetlinkNotification]) -> Bool {
        state.withLock { state in
            guard state.entries.count + entries.count <= Self.maxEntries else { return false }
            state.entries += entries
            return true
        }
    }

    private func takeEntries() -> [NetlinkNotification] {
        state.withLock { state in
            defer { state.entries = [] }
            return state.entries
        }
    }

    private static func isAboutEntry(_ notification: NetlinkNotification) -> Bool {
        switch notification {
        case .neighbour, .forwarding, .removed(.neighbour), .removed(.forwarding): true
        default: false
        }
    }

    private static func once(_ flag: Flag, _ body: @escaping @Sendable () async -> Void) {
        guard !flag.isUp.exchange(true, ordering: .acquiringAndReleasing) else { return }
        Task {
            flag.isUp.store(false, ordering: .releasing)
            await body()
        }
    }

    func stop() { state.withLock { $0.cancellation }?.cancel() }
}
