internal import Addressing
internal import CLinux
internal import ControlAPI
internal import Dataplane
internal import Glibc
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import Names
internal import Node
internal import POSIX
internal import Settings
internal import StateFiles
internal import Synchronization

/// Runs the `NameDriver` on its own thread, so that names' files never hold up gossip or routes. The thread sees only the
/// latest situation, and sleeps while nothing changes.
final class NameWorker: Sendable {
    private struct State {
        var isStopped = false
        var situation: NameSituation?
        var status: NamesStatus
        var directory: NameDirectory?
        var machineDNSNames: [IPv4Address: String] = [:]
        var ownList: [UInt8] = []
        var namedAddresses: [String: Set<AnyIPAddress>] = [:]
        var blockedCalls: Set<NameDiversion.Call> = []
    }

    /// The pause between two rounds, so that a script that writes continuously costs little.
    static let pauseMicroseconds: UInt32 = 20_000

    private let isEnabled: Bool
    private let files: NameFiles
    private let stateDirectory: String
    private let state: Mutex<State>
    private let wakeup = Descriptor(owning: clinux_eventfd())

    init(_ configuration: FeltdConfiguration) {
        isEnabled = configuration.hasNames
        files = NameFiles(runDirectory: configuration.runDirectory)
        stateDirectory = configuration.stateDirectory
        state = Mutex(
            State(status: NamesStatus(suffix: configuration.instance.nameSuffix, port: configuration.dnsPort)))
    }

    /// The state of the files for names, without the firewall's part. Nil with --no-names.
    var status: NamesStatus? { isEnabled ? state.withLock { $0.status } : nil }
    /// The machines' lists of names. Nil until the saved lists have been read.
    var directory: NameDirectory? { state.withLock { $0.directory } }
    var machineDNSNames: [IPv4Address: String] { state.withLock { $0.machineDNSNames } }
    var ownList: [UInt8] { state.withLock { $0.ownList } }
    /// See `NameDriver`.
    var namedAddresses: [String: Set<AnyIPAddress>] { state.withLock { $0.namedAddresses } }
    /// See `SavedAnswers`.
    var blockedCalls: Set<NameDiversion.Call> { state.withLock { $0.blockedCalls } }
    /// The port to which an earlier instance has diverted queries. dnsmasq outlives feltd, and keeps that port until it
    /// is restarted itself.
    var inheritedPort: UInt16? { isEnabled ? files.diverted?.port : nil }

    /// Reads names.d on the caller's thread. The firewall's first rules need the names, or a restart would close the
    /// containers that they open. The addresses may lie outside the subnet, which is not confirmed yet.
    func readNamedAddresses(on machine: String) -> [String: Set<AnyIPAddress>] {
        guard let suffix = status?.suffix else { return [:] }
        var store = NameStore(files: files, suffix: suffix)
        _ = store.readSources()
        _ = store.checkWatchers()
        let everywhere = ["0.0.0.0/0", "::/0"].compactMap { try? AnyIPBlock(parsing: $0) }
        let addresses = store.addresses(on: machine, in: everywhere)
        state.withLock { $0.namedAddresses = addresses }
        return addresses
    }

    /// Reads the calls that an earlier instance has blocked, so that a restart lets none of them pass.
    func readBlockedCalls() -> Set<NameDiversion.Call> {
        guard let suffix = status?.suffix else { return [] }
        let calls = NameStore(files: files, suffix: suffix).readSavedAnswers().rules
        state.withLock { $0.blockedCalls = calls }
        return calls
    }

    /// Call this before dnsmasq starts: it never looks again for a folder that was missing, nor does the relay for its
    /// pipe, and the thread makes them only once the node is ready.
    func makeServersFiles() throws(SystemFailure) {
        try Files.makeDirectories(files.hosts)
        _ = files.openReports()
    }

    /// Starts the thread. With --no-names, only withdraws the names of an earlier instance.
    /// - Parameters:
    ///   - restore: receives the lists of the run directory, and those of the archive. No file is changed before the
    ///     first `update`, which must include the former.
    ///   - publish: called when `ownList` has changed.
    ///   - readdress: called when `namedAddresses` or `blockedCalls` has changed.
    func start(
        own: NodeID, log: Logger, restore: @escaping @Sendable ([SignedDocument], [SignedDocument]) async -> Void,
        publish: @escaping @Sendable () async -> Void, readdress: @escaping @Sendable () async -> Void = {}
    ) {
        // A script may write there as soon as feltd is ready. The thread reports a failure.
        try? Files.makeDirectories(files.sources)
        Threads.start { [self] in
            guard isEnabled else {
                Task { await publish() }
                return files.removeHosts()
            }
            var driver = NameDriver(
                state.withLock { $0.status }, files: files, stateDirectory: stateDirectory, own: own, log: log)
            Task { [lists = driver.savedLists, archived = driver.archivedLists] in await restore(lists, archived) }
            while runRound(&driver, publish, readdress) { usleep(Self.pauseMicroseconds) }
        }
    }

    func update(_ situation: NameSituation) {
        let isNew = state.withLock { state in
            defer { state.situation = situation }
            return state.situation != situation
        }
        if isNew { clinux_eventfd_signal(wakeup.number) }
    }

    /// Call this at a clean stop, which may be a shutdown. Otherwise the boot could forget an ambiguity.
    func archive(log: Logger) async {
        // While lists are awaited, the archive has more than the directory.
        guard let directory = state.withLock({ $0.situation?.awaited.isEmpty == true ? $0.directory : nil }) else {
            return
        }
        await Threads.run { [stateDirectory] in
            NameArchive(stateDirectory: stateDirectory, at: .zero).saveNow(directory.snapshot, log: log)
        }
    }

    func stop() {
        state.withLock { $0.isStopped = true }
        clinux_eventfd_signal(wakeup.number)
    }

    /// - Returns: whether to go on.
    private func runRound(
        _ driver: inout NameDriver, _ publish: @escaping @Sendable () async -> Void,
        _ readdress: @escaping @Sendable () async -> Void
    ) -> Bool {
        driver.sleep(orUntil: wakeup.number)
        _ = try? wakeup.read(limit: 8)
        let (isStopped, situation) = state.withLock { ($0.isStopped, $0.situation) }
        guard !isStopped, let situation else { return !isStopped }
        let previous = driver.ownList
        driver.keepFiles(situation)
        if let list = driver.ownList, list != previous {
            state.withLock { $0.ownList = list }
            Task { await publish() }
        }
        if case let addresses = driver.namedAddresses, addresses != namedAddresses {
            state.withLock { $0.namedAddresses = addresses }
            Task { await readdress() }
        }
        if case let calls = driver.savedAnswers.rules, calls != blockedCalls {
            state.withLock { $0.blockedCalls = calls }
            Task { await readdress() }
        }
        state.withLock { [directory = driver.directory, status = driver.status, names = driver.machineDNSNames] state in
            state.machineDNSNames = names
            state.directory = directory
            state.status = status
        }
        return true
    }
}

extension SavedAnswers {
    fileprivate var rules: Set<NameDiversion.Call> {
        Set(
            blocked.map { NameDiversion.Call(client: $0.client, address: $0.address, isExempt: false) }
                + exempt.map { NameDiversion.Call(client: $0.client, address: $0.address, isExempt: true) })
    }
}
