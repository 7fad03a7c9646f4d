internal import Addressing
package import ControlAPI
internal import Glibc
internal import LeaseStore
internal import POSIX
internal import Terminal

/// Brings a runtime's network, or Docker's pools for Compose, in line with this machine's lease.
package struct NetworkSetup {
    /// The network's name. Nil for the usual one.
    package var name: String?
    /// The path of subnet.env. Nil for feltd's own subnet.env.
    package var subnetFile: String?
    /// Docker's daemon.json. Nil for the file that dockerd reads.
    package var daemonFile: String?
    package var compose = false
    package var dryRun = false
    package var force = false

    private let runtime: ContainerRuntime
    private let daemon: LocalDaemon

    /// How often one run follows a lease that changes meanwhile.
    private static let maxRounds = 5

    package init(of runtime: ContainerRuntime, for daemon: LocalDaemon) {
        self.runtime = runtime
        self.daemon = daemon
    }

    /// - Returns: nil for a dry run.
    package func run() throws -> NetworkOutcome? {
        // Two concurrent runs would each mistake the other's bridge for a leftover.
        let lock = dryRun ? nil : lock(in: StateDirectory(ofDatabase: daemon.database))
        defer { if let lock { close(lock) } }
        let daemonFile = daemonFile ?? runtime.daemonFile(beside: daemon.database)
        var lease = try readLease()
        var outcome: NetworkOutcome?
        for _ in 0..<Self.maxRounds {
            let setup = ComposeSetup(lease: lease, daemonFile: daemonFile, daemon: daemon)
            let isForCompose = try compose || runtime == .docker && setup.isInUse()
            let latest = try isForCompose ? setup.run(dryRun: dryRun) : fitNetwork(to: lease, daemonFile: daemonFile)
            guard let latest else { return nil }
            let all = outcome.map(latest.following) ?? latest
            // systemd does not watch the file while felt-network@ runs, so nothing else would apply a change.
            guard let current = try? readLease(), current != lease else { return all }
            lease = current
            outcome = all
        }
        for note in outcome?.notes ?? [] { Console.note(note) }
        throw ControlError(
            .unhealthy, "this machine's subnet keeps changing; see `leasectl events`, and run this again")
    }

    /// Whether felt-network@ or another unit runs this.
    package static var isUnattended: Bool {
        getenv("FELT_UNATTENDED") != nil || getenv("SYSTEMD_EXEC_PID").map { String(cString: $0) } == "\(getpid())"
    }

    /// The unit that repeats this command. Nil if it is enabled, masked or missing, or would have other options.
    private var disabledUnit: String? {
        guard !Self.isUnattended, daemon.socket == Instance.unnamed.socket, name == nil, subnetFile == nil else {
            return nil
        }
        let unit = "felt-network@\(runtime.rawValue)"
        return systemctl("is-enabled", unit).first == "disabled" ? unit : nil
    }

    /// Has systemd repeat this command at each boot, and when the lease changes.
    package func enableUnit() {
        guard let unit = disabledUnit else { return }
        systemctl("enable", "--quiet", "--now", "--no-block", unit).forEach(Console.note)
        guard systemctl("is-enabled", unit).first == "enabled" else {
            return Console.note(
                "cannot enable \(unit), so the network would not follow the subnet; run: systemctl enable --now \(unit)"
            )
        }
        Console.note("enabled \(unit), which updates the network whenever the subnet changes")
    }

    private func readLease() throws -> LeaseVariables { try LeaseVariables.read(subnetFile ?? daemon.subnetFile) }

    /// Waits until no other `leasectl network` runs on this machine, and keeps others waiting until the file is closed.
    /// A user who may not write into the folder does not wait.
    private func lock(in folder: StateDirectory) -> Int32? {
        try? Files.makeDirectories(folder.path)
        let file = open(folder[.networkLock], O_RDWR | O_CREAT | O_CLOEXEC, 0o600)
        guard file >= 0 else { return nil }
        _ = lockf(file, F_LOCK, 0)
        return file
    }

    /// Creates or changes the runtime's network.
    /// - Returns: nil for a dry run.
    private func fitNetwork(to lease: LeaseVariables, daemonFile: String) throws -> NetworkOutcome? {
        let name = name ?? daemon.instance.name.map { "felt-\($0)" } ?? runtime.usualNetwork
        let network = try runtime.network(named: name, lease: lease, daemonFile: daemonFile)
        if lease.ipv6Subnet != nil, let obstacle = network.ipv6Obstacle {
            Console.note("the containers get only IPv4: \(obstacle)")
        }
        let facts = try NetworkFacts(of: network, isForced: force, beside: daemon.database)
        let request = NetworkPlan.Request(isForced: force, isUnattended: Self.isUnattended, shell: daemon.shell)
        let plan = NetworkPlan(for: network, facts, request)
        plan.notes.forEach(Console.note)
        if dryRun {
            plan.backlog.recreationNotes(for: daemon.shell).forEach(Console.note)
            if runtime == .docker, plan.unconnected.contains(where: { !$0.dynamicFamilies.isEmpty }) {
                Console.note(
                    "while a container connects, a network \(name).gaps reserves the free addresses below its own")
            }
            if let unit = disabledUnit { Console.note("this would also enable \(unit)") }
            Console.print(plan.steps.map { $0.asShellText + "\n" }.joined())
            return nil
        }
        var update = NetworkUpdate(plan, of: network, daemon: daemon)
        return try update.apply()
    }
}
