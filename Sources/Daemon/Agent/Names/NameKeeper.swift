internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Glibc
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import Names
internal import POSIX

/// Keeps this machine's list equal to names.d, the hosts files equal to all lists, and the diversion in place.
///
/// Create and use it on one thread; calls block on files and on nft.
struct NameKeeper {
    /// What the daemon knows.
    struct Situation: Equatable, Sendable {
        var network: IPv4Block
        var ipv6Network: AnyIPBlock?
        var ownName: String
        var ownSubnets: [AnyIPBlock]
        var guests: [NameList.Entry]
        var underlay: String
        var machines: [NodeID: NameDirectory.Machine]
        var machineNames: MachineNames
    }

    private let instance: Instance
    private let files: NameFiles
    private let log: Logger
    private let own: NodeID
    private var store: NameStore
    private var watch: FolderWatch?
    private var last: Situation?
    /// The hosts files with the machines' own names.
    private var machineHosts: [String: String] = [:]
    private var sourceProblems: [String] = []
    private var hasFailed = false
    private var diversion: NameDiversion?
    private var diversionChecked = ContinuousClock.now
    private var diversionDue: ContinuousClock.Instant?

    /// Whether `keepLastRoute` is called when the machine's routes change.
    var watchesRoutes = true

    private(set) var directory: NameDirectory
    /// The encoded list of this machine.
    private(set) var ownList: [UInt8]?
    private(set) var status: NamesStatus

    private static let maxProblems = 20

    init(_ status: NamesStatus, instance: Instance, files: NameFiles, own: NodeID, log: Logger) {
        (self.status, self.instance, self.files, self.own, self.log) = (status, instance, files, own, log)
        store = NameStore(files: files, suffix: status.suffix)
        directory = NameDirectory(own: own)
    }

    var savedLists: [SignedDocument] { store.readLists() }

    /// Sleeps until a file changes, a retry is due, or the descriptor becomes readable.
    func sleep(orUntil wakeup: Int32) {
        var waited = [wakeup, watch?.number ?? -1].map { pollfd(fd: $0, events: Int16(POLLIN), revents: 0) }
        // A machine can run out of inotify instances. Then the folder is read every second.
        let polls = hasFailed || diversionDue != nil || last != nil && watch == nil
        poll(&waited, 2, polls ? 1_000 : -1)
    }

    mutating func keepFiles(_ situation: Situation) {
        let isNew = situation.ownSubnets != last?.ownSubnets || situation.guests != last?.guests
        let mayDiffer = watch?.consumeChanges() != false || hasFailed || isNew
        var problems: [String] = []
        do throws(SystemFailure) {
            if mayDiffer { try readSources(situation) }
            let changed = directory.update(situation.machines)
            if !changed.isEmpty { status.revision = .random(in: .min ... .max) }
            if !changed.isEmpty || situation.machineNames != last?.machineNames {
                let labels = directory.labels
                machineHosts = situation.machineNames.hosts(suffix: status.suffix, isTaken: labels.contains)
            }
            try store.write(directory, changed: changed, machines: machineHosts)
        } catch {
            problems = ["names cannot be written in \(Files.parent(of: files.hosts)): \(error); trying again"]
        }
        (last, hasFailed) = (situation, !problems.isEmpty)
        problems = (problems + directory.problems + sourceProblems).prefix(Self.maxProblems).map(\.shown)
        for problem in problems where !status.problems.contains(problem) { log.warning(problem, id: "names-skipped") }
        status.problems = problems
        status.total = directory.count
        status.own = directory.listings[own]?.entries.count ?? 0
    }

    private mutating func readSources(_ situation: Situation) throws(SystemFailure) {
        for folder in [files.sources, files.hosts, files.lists] { try Files.makeDirectories(folder) }
        do {
            if watch == nil { watch = try FolderWatch() }
            try watch?.add(files.sources)
            try watch?.add(files.hosts, removalsOnly: true)
        } catch {
            watch = nil
        }
        let (list, problems) = store.readSources(
            of: situation.ownName, guests: situation.guests, in: situation.ownSubnets)
        (ownList, sourceProblems) = (list.encoded, problems)
    }

    /// - Parameter isDoubted: whether another program may have changed the table. That is checked once a second at most.
    mutating func keepDiversion(to port: UInt16, _ situation: Situation, isDoubted: Bool) {
        let wanted = NameDiversion(
            instance: instance, suffix: status.suffix, port: port, network: situation.network,
            ipv6Network: situation.ipv6Network, ownSubnets: situation.ownSubnets, underlay: situation.underlay)
        if isDoubted { diversionDue = diversionChecked + .seconds(1) }
        guard wanted != diversion || diversionDue.map({ $0 <= .now }) == true else { return }
        (diversion, diversionChecked, diversionDue) = (wanted, .now, nil)
        do {
            try wanted.keep()
            LastQueryRoute.keep(onlyIfNeeded: watchesRoutes)
            try NameFiles.replace(files.server, with: Array("\(status.suffix) \(port)\n".utf8))
            status.divertedPort = port
            status.diversionProblem = nil
        } catch {
            if status.diversionProblem != "\(error)" {
                log.error("queries for \(status.suffix) cannot be diverted: \(error)", id: "names-not-diverted")
            }
            status.divertedPort = nil
            status.diversionProblem = "\(error)"
            diversionDue = .now + .seconds(30)
        }
    }

    /// Call this when the default route may have gone.
    func keepLastRoute() {
        if status.divertedPort != nil { LastQueryRoute.keep(onlyIfNeeded: watchesRoutes) }
    }

    /// For --no-names: undoes what an earlier instance has set up.
    func withdraw() {
        files.removeHosts()
        if files.diverted != nil, (try? NameDiversion.remove(nil, of: instance)) != nil { unlink(files.server) }
    }
}
