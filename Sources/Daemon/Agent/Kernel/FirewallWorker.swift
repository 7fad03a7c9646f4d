internal import Addressing
internal import Dataplane
internal import Glibc
internal import Inspection
internal import LeaseStore
internal import Logging
internal import Netlink
internal import Settings
internal import StateFiles
internal import Synchronization

/// Runs the firewall's tools on their own thread: each call starts a process and takes some milliseconds.
actor FirewallWorker {
    private let executor = ThreadExecutor()
    private var driver: FirewallDriver
    private var role: IPv6Role
    nonisolated let members: MemberSets
    nonisolated let bridges: BridgeWorker
    private let isCheckQueued = Atomic(false)
    private let instance: Instance
    private let nameFiles: NameFiles
    /// Whether queries for names are diverted.
    private var diverts = false
    /// Whether the last check could not divert them. Each audit checks again then.
    private var namesHaveFailed = false

    nonisolated var unownedExecutor: UnownedSerialExecutor { executor.asUnownedSerialExecutor() }

    init(_ configuration: FeltdConfiguration) {
        let (members, stateDirectory) = (MemberSets(), configuration.stateDirectory)
        self.members = members
        instance = configuration.instance
        nameFiles = NameFiles(runDirectory: configuration.runDirectory)
        ContainerWatch.start(nameFiles, for: members)
        role = IPv6Role(path: StateDirectory(stateDirectory)[.noIPv6Router])
        let trusted = TrustedBridges()
        bridges = BridgeWorker(trusted)
        driver = FirewallDriver(
            instance: instance, members: members, bridges: trusted,
            bootRules: BootRules(path: StateDirectory(stateDirectory)[.bootRules]))
        driver.isOwnDockerBridge = { MadeNetwork.hasConfigured($0, beside: StateDirectory(stateDirectory)[.database]) }
    }

    /// Whether the machine's interfaces need other rules now. False if an earlier call is about to find that out.
    nonisolated func isOutdated() async -> Bool {
        isCheckQueued.exchange(true, ordering: .acquiringAndReleasing) ? false : await checkInterfaces()
    }

    private func checkInterfaces() -> Bool {
        isCheckQueued.store(false, ordering: .releasing)
        // The default route may have gone.
        if diverts { LastQueryRoute.keep(onlyIfNeeded: true) }
        return driver.isOutdated
    }

    func keep(_ plan: FirewallPlan) -> FirewallReport {
        var withRole = plan
        withRole.ipv6?.follow(&role)
        let outcome = Result { () throws(FirewallError) in
            plan.hasOnlyNames
                ? try driver.liftConfinement()
                : try driver.keep(withRole, leavesUntracking: plan.names != nil && !namesHaveFailed)
        }
        var report = FirewallReport(plan, outcome)
        report.guardedGuests = driver.guardedGuests
        report.note = driver.note
        report.skippedRule = driver.skippedRule
        do { try keepNames(of: plan) } catch {
            report.namesProblem = "\(error)"
            report.missingModule = (error as? FirewallError)?.missingModule
        }
        namesHaveFailed = report.namesProblem != nil
        // After a failure, the next change of the firewall tries again.
        if !diverts, let network = plan.network.v4 { try? NameDiversion.withdrawUntracking(network, of: instance) }
        report.countingTables = driver.countingTables
        // Without the later counters, every packet that the names' table counts would seem lost.
        if diverts, let names = plan.names, !report.countingTables.isEmpty || plan.counters == nil {
            report.countingTables.insert(names.kernelTable, at: 0)
        }
        return report
    }

    /// The containers that only a firewall could cut off from the cluster. May run iptables-save.
    func containers(in subnet: IPv4Block, besides underlay: String) -> [IPv4Address] {
        guard var socket = try? NetlinkSocket(), let links = try? socket.links() else { return [] }
        let closed = (try? IsolatedNetworks.read(in: AnyIPBlock(subnet)).subnets) ?? []
        let attached = AttachedAddress.all(in: subnet, links: links, besides: underlay, &socket)
        return attached.filter { container in
            guard !closed.contains(where: { $0.contains(.v4(container.address)) }) else { return false }
            let route = try? socket.lookup(.v4(container.address))
            let device = links.first { $0.index == route?.interfaceIndex }
            return device?.name == container.device && Forwarding(of: container.device) != .off
        }.map(\.address)
    }

    func listeners(of containers: [IPv4Address]) -> [Listener] {
        containers.isEmpty ? [] : Listener.all(of: containers)
    }

    /// The file tells `leasectl names serve` and the next instance that queries are diverted.
    private func keepNames(of plan: FirewallPlan) throws {
        diverts = false
        guard var names = plan.names else {
            if !plan.awaitsNames { try driver.releaseQueries(in: plan.network.v4) }
            // An earlier instance ran without --no-names.
            guard nameFiles.diverted != nil, (try? NameDiversion.remove(nil, of: instance)) != nil else { return }
            unlink(nameFiles.server)
            return
        }
        names.untracking = driver.untracking ?? Untracking()
        if driver.untracking != nil { names.counters = plan.counters }
        try names.keep()
        // With --backend alloc, nothing watches the machine's routes.
        LastQueryRoute.keep(onlyIfNeeded: !plan.hasOnlyNames)
        try NameFiles.replace(nameFiles.server, with: Array("\(names.suffix) \(names.port)\n".utf8))
        diverts = true
        // The check of the filters reports a file that cannot be written.
        try? driver.holdQueriesAtBoot(of: names)
    }
}

/// Updates the `TrustedBridges` on its own thread, even while the `FirewallWorker` waits for a tool.
actor BridgeWorker {
    private let executor = ThreadExecutor()
    private let bridges: TrustedBridges
    private let isUpdateQueued = Atomic(false)
    private var isReviewing = false

    nonisolated var unownedExecutor: UnownedSerialExecutor { executor.asUnownedSerialExecutor() }

    init(_ bridges: TrustedBridges) { self.bridges = bridges }

    /// Does nothing if an earlier call is about to begin.
    nonisolated func update() async throws(FirewallError) {
        if !isUpdateQueued.exchange(true, ordering: .acquiringAndReleasing) { try await updateNow() }
    }

    private func updateNow() throws(FirewallError) {
        isUpdateQueued.store(false, ordering: .releasing)
        try bridges.update()
    }

    /// Runs on yet another thread, so that the next network does not wait for it.
    func reviewFlows() async {
        guard !isReviewing else { return }
        isReviewing = true
        while bridges.hasUnreviewedFlows {
            guard await Threads.run({ [bridges] in bridges.reviewFlows() }) else { break }
        }
        isReviewing = false
    }
}

/// Listens for changes of our nftables table on its own thread. Notifications only say when to check.
final class FirewallWatch: Sendable {
    private let cancellation = Mutex<NetlinkMonitor.Cancellation?>(nil)

    func start(table: String, log: Logger, rulesMayDiffer: @escaping @Sendable () async -> Void) {
        Threads.start { [self] in
            do {
                var monitor = try FirewallMonitor(table: table)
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
