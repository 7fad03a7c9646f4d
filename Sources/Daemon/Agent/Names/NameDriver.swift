internal import Addressing
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import Names
internal import Node
internal import POSIX
internal import StateFiles

/// Keeps this machine's list equal to names.d, and the hosts files equal to all lists.
///
/// Create and use it on one thread; calls block on files.
struct NameDriver {
    private let files: NameFiles
    private let log: Logger
    private let own: NodeID
    private var store: NameStore
    private var archive: NameArchive
    private let reports: RelayReports
    private var refusals: RefusedQueries
    private let clock = BootClock()
    private var watch: FolderWatch?
    private var last: NameSituation?
    /// The hosts files with the machines' own names.
    private var machineHosts: [String: String] = [:]
    /// Why files in names.d cannot be read.
    private var fileProblems: [String] = []
    /// Why names in the other files are left out. Users choose them, so they are no fault of the machine.
    private var lineProblems: [String] = []
    private var hasFailed = false

    private(set) var directory: NameDirectory
    private(set) var savedAnswers: SavedAnswers
    /// See `MachineNames.uniqueNames`.
    private(set) var machineDNSNames: [IPv4Address: String] = [:]
    /// The encoded list of this machine.
    private(set) var ownList: [UInt8]?
    private(set) var status: NamesStatus
    /// The containers' addresses by all their names, so that a new rule finds them at once. Empty in an open cluster.
    private(set) var namedAddresses: [String: Set<AnyIPAddress>] = [:]

    private static let maxProblems = 20

    init(_ status: NamesStatus, files: NameFiles, stateDirectory: String, own: NodeID, log: Logger) {
        self.status = status
        self.files = files
        self.own = own
        self.log = log
        store = NameStore(files: files, suffix: status.suffix)
        archive = NameArchive(stateDirectory: stateDirectory, at: clock.now)
        reports = RelayReports(files: files, suffix: status.suffix)
        refusals = RefusedQueries(suffix: status.suffix)
        savedAnswers =
            Files.entries(of: files.lists).isEmpty
            ? SavedAnswers(afterBootWith: Set(archive.saved.lists.map(\.stamp.id.author)), at: clock.now)
            : store.readSavedAnswers()
        directory = NameDirectory(own: own, choices: store.readChoices() ?? archive.saved.choices)
    }

    var savedLists: [SignedDocument] { store.readLists() }
    var archivedLists: [SignedDocument] { archive.saved.lists }

    /// Sleeps until a file changes, something is due, or the descriptor becomes readable.
    func sleep(orUntil wakeup: Int32) {
        let queries = last != nil && (directory.hasRefusals || !savedAnswers.isEmpty) ? reports.number : -1
        var waited = [wakeup, watch?.number ?? -1, queries].map { pollfd(fd: $0, events: Int16(POLLIN), revents: 0) }
        // A machine can run out of inotify instances. Then the folder is read every second.
        let lacksWatch = last != nil && watch == nil
        // No event tells that a watcher has begun or ended, and rules depend on that.
        let awaitsWatcher = last?.rules == .forContainers || !store.staleSources.isEmpty
        let polls = hasFailed || lacksWatch || awaitsWatcher
        let now = clock.now
        let deadlines = [
            polls ? now + .seconds(1) : nil, directory.nextDeadline, archive.due, refusals.nextDeadline,
            savedAnswers.nextDeadline,
        ]
        let wait = deadlines.compactMap(\.self).min().map { max(0, ($0 - now).inMilliseconds.rounded(.up)) }
        poll(&waited, nfds_t(waited.count), Int32(wait ?? -1))
    }

    mutating func keepFiles(_ situation: NameSituation) {
        let isNew =
            situation.ownSubnets != last?.ownSubnets || situation.guests != last?.guests
            || situation.rules != last?.rules || situation.openedNames != last?.openedNames
        let mayDiffer = watch?.consumeChanges() != false || hasFailed || isNew
        var problems: [String] = []
        var isRead = false
        let now = clock.now
        readReports(in: situation.ownSubnets, at: now)
        do throws(SystemFailure) {
            if mayDiffer { try readSources() }
            isRead = mayDiffer
            let choices = directory.choices
            let changed = directory.update(
                situation.machines, names: situation.machineNames, awaited: situation.awaited, at: now)
            if !changed.isEmpty || directory.choices != choices {
                status.revision = .random(in: .min ... .max)
                archive.noteChange(at: now)
            }
            if !changed.isEmpty || situation.machineNames != last?.machineNames {
                machineHosts = situation.machineNames.hosts(suffix: status.suffix, isTaken: directory.isTaken)
                machineDNSNames = situation.machineNames.uniqueNames(suffix: status.suffix, isTaken: directory.isTaken)
            }
            savedAnswers.update(directory, distant: situation.distant, hasUplink: situation.hasUplink, at: now)
            // First, so that the relay reports every answer from a saved list.
            try store.write(savedAnswers)
            try store.write(directory, changed: changed, machines: machineHosts)
            if situation.awaited.isEmpty {
                unlink(files.loading)
            } else {
                try NameFiles.replace(files.loading, with: [])
            }
        } catch {
            problems = ["names cannot be written in \(Files.parent(of: files.hosts)): \(error); trying again"]
        }
        let hasOtherWatchers = situation.rules != .unmanaged && store.checkWatchers()
        if isRead || hasOtherWatchers { listNames(situation) }
        archive.saveIfDue(directory, log: log, at: now)
        let refused = refusals.reasons(in: directory, at: now)
        status.refused = refused.isEmpty ? nil : refused
        status.disputed = situation.disputes.words(suffix: status.suffix).map { [$0] }
        let blocks = savedAnswers.blocks(in: directory).prefix(Self.maxProblems).map(\.shown)
        status.blocked = blocks.isEmpty ? nil : blocks
        last = situation
        hasFailed = !problems.isEmpty
        problems += fileProblems + savedAnswers.problems(in: directory) + directory.problems + lineProblems
        problems = problems.prefix(Self.maxProblems).map(\.shown)
        for problem in problems where !status.problems.contains(problem) { log.warning(problem, id: "names-skipped") }
        status.problems = problems
        status.isAtFault = hasFailed || !fileProblems.isEmpty ? true : nil
        status.total = directory.count
        status.own = directory.listings[own]?.entries.count ?? 0
    }

    /// Call this before the directory changes, because that has given the answers.
    private mutating func readReports(in subnets: [AnyIPBlock], at now: Instant) {
        let (unanswered, answers) = reports.read()
        refusals.note(unanswered, answeredBy: directory, at: now)
        for answer in answers {
            savedAnswers.note(answer.address, for: answer.name, to: answer.client, in: subnets, from: directory)
        }
    }

    private mutating func readSources() throws(SystemFailure) {
        for folder in [files.sources, files.hosts, files.lists] { try Files.makeDirectories(folder) }
        do {
            if watch == nil { watch = try FolderWatch() }
            try watch?.add(files.sources)
            try watch?.add(files.hosts, removalsOnly: true)
        } catch {
            watch = nil
        }
        fileProblems = store.readSources()
    }

    private mutating func listNames(_ situation: NameSituation) {
        let list = store.list(in: situation)
        namedAddresses =
            situation.rules == .unmanaged ? [:] : store.addresses(on: situation.ownName, in: situation.ownSubnets)
        ownList = list.encoded
        lineProblems = list.problems
        let shared = store.sharedNames(in: situation)
        status.shared = shared.isEmpty ? nil : shared
    }
}
