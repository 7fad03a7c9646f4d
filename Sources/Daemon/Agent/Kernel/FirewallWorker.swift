internal import Addressing
internal import Dataplane
internal import Logging
internal import Netlink
internal import Synchronization

/// Runs the firewall's tools on their own thread: each call starts a process and takes some milliseconds.
actor FirewallWorker {
    private let executor = ThreadExecutor()
    private var keeper: FirewallKeeper
    private var role: IPv6Role
    nonisolated let members: MemberSets
    private let isCheckQueued = Atomic(false)
    private let lastNote = Mutex<String?>(nil)

    /// What is weaker than planned although the last check succeeded.
    nonisolated var note: String? { lastNote.withLock { $0 } }

    nonisolated var unownedExecutor: UnownedSerialExecutor { executor.asUnownedSerialExecutor() }

    init(instance: Instance, stateDirectory: String) {
        let members = MemberSets()
        self.members = members
        role = IPv6Role(stateDirectory: stateDirectory)
        keeper = FirewallKeeper(
            instance: instance, members: members, bootRules: BootRules(stateDirectory: stateDirectory))
    }

    /// Whether the machine's interfaces need other rules now. False if an earlier call is about to find that out.
    nonisolated func isOutdated() async -> Bool {
        isCheckQueued.exchange(true, ordering: .acquiringAndReleasing) ? false : await checkInterfaces()
    }

    private func checkInterfaces() -> Bool {
        isCheckQueued.store(false, ordering: .releasing)
        return keeper.isOutdated
    }

    var guardedGuests: GuestPlan? { keeper.guardedGuests }

    /// - Returns: whether anything was changed.
    func keep(_ plan: FirewallPlan) -> Result<Bool, FirewallError> {
        var plan = plan
        plan.ipv6?.follow(&role)
        defer { lastNote.withLock { [note = keeper.note] in $0 = note } }
        return Result { () throws(FirewallError) in try keeper.keep(plan) }
    }
}

/// Listens for changes of our nftables table on its own thread. Notifications only say when to check.
final class FirewallWatch: Sendable {
    private let cancellation = Mutex<NetlinkMonitor.Cancellation?>(nil)

    func start(table: String, log: Logger, rulesMayDiffer: @escaping @Sendable () async -> Void) {
        Threads.start { [self] in
            do {
                let monitor = try FirewallMonitor(table: table)
                cancellation.withLock { $0 = monitor.cancellation }
                while try monitor.next() { Task { await rulesMayDiffer() } }
            } catch {
                log.info(
                    "\(error); changes of the traffic rules are found only by the audit every 30 s",
                    id: "monitor-failed")
            }
        }
    }

    func stop() { cancellation.withLock { $0 }?.cancel() }
}
