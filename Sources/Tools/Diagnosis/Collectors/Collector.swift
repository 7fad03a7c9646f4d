package import Addressing
package import ControlAPI
internal import Dataplane
internal import Formats
internal import Glibc
internal import Health
internal import Inspection
internal import POSIX
package import Problems
package import StateFiles

/// Collects the facts from the daemon, the kernel, the machine's files and the peers. Changes nothing.
///
/// Each subject has its own collector, whose arguments are the subjects that it depends on.
package struct Collector {
    private let database: String
    private let shell: OperatorShell
    private var instance: Instance { shell.instance }
    private let files: HostFiles
    private let suspect: AnyIPAddress?
    private let nameFiles: NameFiles
    private let connect: () throws(ControlClientError) -> ControlClient

    /// - Parameters:
    ///   - suspect: a machine whose gossip and VXLAN packets a firewall here may drop, even if it seems reachable.
    ///   - connect: connects to the daemon.
    package init(
        database: String, shell: OperatorShell, files: HostFiles, suspect: AnyIPAddress?, nameFiles: NameFiles,
        connect: @escaping () throws(ControlClientError) -> ControlClient
    ) {
        self.database = database
        self.shell = shell
        self.files = files
        self.suspect = suspect
        self.nameFiles = nameFiles
        self.connect = connect
    }

    /// - Parameter progress: called before each step that takes a while.
    /// - Throws: if the daemon runs and refuses to answer.
    package func facts(progress: (String) -> Void) throws(ControlClientError) -> Facts {
        var clock = timespec()
        clock_gettime(CLOCK_REALTIME, &clock)
        var facts = try factsBySubject(progress)
        facts.wallClock = Int64(clock.tv_sec)
        facts.hasIdleAlerts = files.hasIdleAlerts
        facts.environmentProblems = ServiceEnvironment(path: ServiceEnvironment.path(of: instance), root: files.root)
            .problems()
        return facts
    }

    private func factsBySubject(_ progress: (String) -> Void) throws(ControlClientError) -> Facts {
        let start = ContinuousClock.now
        let feltd = DaemonCollector(database: database, connect: connect)
        var daemon = try feltd.facts()
        var first = Facts(daemon: daemon, shell: shell, suspect: suspect)
        first.store.path = daemon.databasePath
        if DaemonChecks.outside(first) != nil { return first }
        if daemon.members.contains(where: { $0.path != nil }) { feltd.testPaths(&daemon, progress) }

        let planner = PlanCollector(daemon: daemon, instance: instance, connect: connect)
        let plan = planner.facts()
        // Read before doctor's own packets can add to the counts.
        let dropped = plan.network.map { DroppedPackets.all(in: $0, for: shell, isManaged: plan.hasAllowRules) }
        let stored = DatabaseCollector(daemon: daemon).facts(progress: progress)
        let kernel = KernelCollector(daemon: daemon, plan: plan, database: stored, files: files)
            .facts(from: survey(daemon, plan))
        let programs = ProgramCollector(
            daemon: daemon, plan: plan, kernel: kernel, database: database, files: files, nameFiles: nameFiles
        ).facts()
        let peers = PeerCollector(daemon: daemon, plan: plan, kernel: kernel, files: files).facts(progress: progress)
        let names = names(daemon)
        let workloads = WorkloadCollector(
            daemon: daemon, plan: plan, kernel: kernel, names: names, files: files, connect: connect
        ).facts(progress: progress)
        var facts = Facts(
            daemon: daemon, plan: plan, database: stored, kernel: kernel, programs: programs, peers: peers,
            workloads: workloads, shell: shell, names: names, suspect: suspect, dropped: dropped ?? [])
        facts.machine.unroutedPeers = peers.unrouted

        let firewall = FirewallCollector(known: facts, connect: connect).facts(progress: progress)
        facts.firewall = firewall
        facts.ipv6?.peerOutOfReach = firewall.ipv6PeerOutOfReach
        facts.ipv6?.drops = firewall.ipv6Drops
        if !facts.hasCutItselfOff { facts.differences = planner.compareKernel() }
        let unknown = [
            plan.unknown, kernel.unknown, stored.unknown, peers.unknown, workloads.unknown, firewall.unknown,
        ]
        facts.unknown = Array(unknown.joined())
        if let before = daemon.status { addChanges(since: before, at: start, to: &facts) }
        return facts
    }

    private func survey(_ daemon: Facts.Daemon, _ plan: Facts.Plan) -> MachineSurvey {
        var survey = MachineSurvey(network: plan.network, instance: instance, database: daemon.databasePath)
        survey.root = files.root
        survey.runDirectory = Files.parent(of: nameFiles.server)
        survey.underlay = plan.wanted.map { ($0.underlay.name, $0.underlay.address) }
        return survey
    }

    private func names(_ daemon: Facts.Daemon) -> NameFacts? {
        guard let status = daemon.status?.names else { return nil }
        let network = daemon.diskAnswers ? MadeNetwork(beside: database) : nil
        return NameFacts(status, of: instance, files: nameFiles, host: files, network: network) {
            (try? connect().names()) ?? []
        }
    }

    /// Adds what feltd has counted while doctor ran, and the problems that it still reports.
    private func addChanges(since before: StatusInfo, at start: ContinuousClock.Instant, to facts: inout Facts) {
        guard let after = try? connect().call(ControlMethods.status) else { return }
        facts.reported = after.ownProblems.filter(before.ownProblems.contains)
        facts.store.writes = after.store.writes - min(after.store.writes, before.store.writes)
        facts.store.seconds = (ContinuousClock.now - start) / .seconds(1)
        for (name, value) in after.gossip {
            // The counter is smaller if the daemon was restarted.
            facts.counted[name] = value - min(value, before.gossip[name, default: 0])
        }
    }
}
