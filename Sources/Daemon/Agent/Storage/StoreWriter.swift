internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Formats
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Node
internal import POSIX
internal import Routing
internal import StateFiles
internal import Synchronization

/// Writes the store on its own thread. If the database is damaged, removed or replaced while the daemon runs, it opens
/// the database again and writes the known state into it.
actor StoreWriter {
    private let executor = ThreadExecutor()
    nonisolated let path: String
    private let stateDirectory: String
    private let log: Logger
    /// The open database. Nil while the disk does not allow opening it.
    private var store: LeaseStore?
    /// Transactions of the databases that were open before.
    private var previousWrites: UInt64 = 0
    private var contents = StoreContents()
    private let progress = Mutex(Progress())
    private var guestReads: UInt64 = 0
    /// The guests as they were last read or written. A change starts from them if their file has been deleted.
    private var lastGuests = Guests()

    /// The figures that `status` reports about the disk without waiting for it.
    private struct Progress {
        var writes: UInt64 = 0
        var busySince: ContinuousClock.Instant?
    }

    nonisolated var unownedExecutor: UnownedSerialExecutor { executor.asUnownedSerialExecutor() }

    /// Opens the store for the life of the daemon.
    init(_ store: sending LeaseStore, stateDirectory: String, log: Logger) {
        path = store.path
        self.stateDirectory = stateDirectory
        self.log = log
        self.store = store
    }

    /// Opens the store later, because the disk accepts no writes now.
    init(stateDirectory: String, database: String, log: Logger) {
        path = database
        self.stateDirectory = stateDirectory
        self.log = log
    }

    nonisolated var writes: UInt64 { progress.withLock(\.writes) }

    /// How long the current write has taken. Nil if there is none.
    nonisolated var writingSeconds: Double? {
        progress.withLock(\.busySince).map { (ContinuousClock.now - $0) / .seconds(1) }
    }

    // MARK: Writing

    /// Returns once the content is durable.
    /// - Returns: whether it has also written what earlier calls had failed to write.
    func write(_ content: Node.Write.Content, of clusterID: UInt64) throws -> Bool {
        switch content {
        case .own(let own): try commitOwn(own)
        case .batch(let batch, let rows, let gone): return try write(batch, rows: rows, removing: gone)
        case .settings(let settings): try saveSettings(clusterID: clusterID, settings)
        case .flannelLeases(let leases): try saveFlannelLeases(leases)
        case .keys(let file): try saveKeyRing(file.encoded, in: stateDirectory)
        case .roster(let file):
            try KeysFile.write(file.encoded, backupRoster: file.access?.backupRoster ?? [], in: stateDirectory)
        case .paths(let paths): save(paths)
        case .devices(let memories): save(memories)
        }
        return false
    }

    func commitOwn(_ own: OwnState) throws {
        contents.own = own
        try write { try $0.commitOwn(own) }
    }

    func saveSettings(clusterID: UInt64, _ settings: NetworkSettings) throws {
        contents.settings = (clusterID, settings)
        try write { try $0.saveSettings(clusterID: clusterID, settings, agreed: true) }
    }

    func saveKeys(_ keys: [[UInt8]]) throws {
        contents.keys = keys
        try write { try $0.saveKeys(keys) }
    }

    /// Saves the key ring beside the database, readable only by its owner.
    func saveKeyRing(_ bytes: [UInt8], in stateDirectory: String) throws {
        try KeysFile.write(bytes, in: stateDirectory)
    }

    /// Saves the data plane's options. If the disk refuses them, commands infer them from the kernel.
    func save(_ options: DataplaneOptions) { try? OptionsFile(besideDatabase: path).write(options) }

    func readGuests() -> GuestReading { changeGuests(dryRun: true) { _ in }.file }

    /// Reads the file of guests, and writes it durably if `change` changes them.
    /// - Returns: also what the file holds afterwards, because the operator may have restored it since the last read.
    func changeGuests<Value: Sendable>(dryRun: Bool, _ change: @Sendable (inout Guests) throws -> Value) -> (
        file: GuestReading, result: Result<Value, any Error>
    ) {
        let (file, seen) = (GuestsFile(besideDatabase: path), SeenGuestsFile(besideDatabase: path))
        guestReads += 1
        var reading = GuestReading(number: guestReads)
        if seen.exists, !Files.exists(file.path) {
            reading.problem =
                "\(file.path.shown) has been deleted; restore it or add the devices and clients again, or delete "
                + "\(seen.path.shown) too if you want none"
        } else {
            do { lastGuests = try file.read() } catch {
                reading.problem = "\(error)"
                return (reading, .failure(ControlError(.unhealthy, "\(error)")))
            }
        }
        let result = Result {
            var guests = lastGuests
            let value = try change(&guests)
            guard !dryRun, guests != lastGuests || reading.problem != nil else { return value }
            do { try file.write(guests) } catch { throw ControlError(.failed, "\(error)") }
            lastGuests = guests
            reading.problem = nil
            return value
        }
        reading.list = lastGuests
        if reading.problem == nil, lastGuests.isEmpty == seen.exists {
            if lastGuests.isEmpty { seen.remove() } else { try? seen.write([:]) }
        }
        return (reading, result)
    }

    /// Saves what feltd has learnt about the LAN devices. If the disk refuses, the next instance learns it again.
    func save(_ memories: [DeviceLink: DeviceTracker.Memory]) {
        if !lastGuests.isEmpty { try? SeenGuestsFile(besideDatabase: path).write(memories) }
    }

    /// Saves the paths to peers. If the disk refuses them, the next instance searches for them.
    func save(_ paths: StoredPaths) {
        try? PathsFile(besideDatabase: path).write(
            paths.endpoints, neighbours: paths.neighbours, movedPorts: paths.movedPorts, encrypted: paths.encrypted)
    }

    /// - Returns: whether earlier calls had left something to write.
    func write(_ batch: StoreScheduler.Batch, rows: [StoredPeer], removing gone: [NodeID]) throws -> Bool {
        let wasBehind = try catchUp()
        try writePeers(rows, removing: gone)
        try append(batch.events)
        try writeRevocations(batch.revocations.map { StoredRevocation($0) }, removing: batch.superseded)
        return wasBehind
    }

    func writePeers(_ peers: [StoredPeer], removing gone: [NodeID] = []) throws {
        for peer in peers { contents.peers[peer.record.nodeID] = peer }
        for nodeID in gone { contents.peers[nodeID] = nil }
        guard !peers.isEmpty || !gone.isEmpty else { return }
        try write { try $0.writePeers(upserts: peers, removals: gone) }
    }

    func writeRevocations(_ additions: [StoredRevocation], removing removals: [Revocation]) throws {
        for revocation in additions { contents.revocations[revocation.revocation] = revocation }
        for revocation in removals { contents.revocations[revocation] = nil }
        guard !additions.isEmpty || !removals.isEmpty else { return }
        try write { try $0.writeRevocations(additions: additions, removals: removals) }
    }

    func saveFlannelLeases(_ leases: [FlannelLease]) throws {
        contents.flannelLeases = leases
        try write { try $0.saveFlannelLeases(leases) }
    }

    func append(_ events: [JournalEvent]) throws {
        guard !events.isEmpty else { return }
        try write { try $0.append(events: events) }
    }

    func events() throws -> [JournalEntry] { try ready().events() }

    /// Writes what earlier calls failed to write.
    /// - Returns: whether there was anything to write.
    func catchUp() throws -> Bool {
        guard contents.isBehind else { return false }
        try write { _ in }
        return true
    }

    /// Reserves more numbers for this node and returns what the store holds. Success proves that the disk accepts
    /// writes again.
    func reserve(for nodeID: NodeID) throws -> StoredState {
        var found = StoredState()
        try write { store in
            found = try store.load()
            var own = found.own ?? OwnState(nodeID: nodeID)
            own.sequenceReserved += 1 << 16
            own.incarnationReserved += 1 << 16
            try store.commitOwn(own)
            found.own = own
        }
        return found
    }

    // MARK: The open database

    /// Runs `body` on the database, and once more if the database has to be reopened. If a write fails, the next call
    /// writes everything again.
    private func write(_ body: (LeaseStore) throws -> Void) throws {
        progress.withLock { $0.busySince = .now }
        defer {
            let writes = previousWrites + (store?.writes ?? 0)
            progress.withLock { $0 = Progress(writes: writes) }
        }
        do {
            try body(try ready())
        } catch let error as StoreError where error.asksForReopening {
            store?.abandon()
            close()
            log.error("\(error); opening it again", id: "store-reopened", ["path": path])
            do {
                try body(try ready())
            } catch {
                contents.isBehind = true
                throw error
            }
        } catch {
            contents.isBehind = true
            throw error
        }
    }

    /// Returns the database at the daemon's path. If that is a new one, writes the known state into it first.
    private func ready() throws -> LeaseStore {
        if let store, !store.isInPlace {
            log.error(
                "the database was removed or replaced while feltd was running; writing everything into the "
                    + "present one", id: "store-replaced", ["path": path])
            close()
        }
        if let store {
            if contents.isBehind { try contents.write(to: store) }
            contents.isBehind = false
            return store
        }
        let opened = try LeaseStore(stateDirectory: stateDirectory)
        if case .openedFresh(let setAside) = opened.opening {
            log.error("\(setAside); writing everything again", id: "store-set-aside", ["path": setAside.keptAs])
        }
        store = opened
        contents.isBehind = true
        try contents.write(to: opened)
        contents.isBehind = false
        return opened
    }

    private func close() {
        previousWrites += store?.writes ?? 0
        store = nil
    }
}

/// Everything that this daemon has written, so that it can be written into another database. The records are shared
/// with the ledger, not copied.
struct StoreContents {
    var own: OwnState?
    var settings: (clusterID: UInt64, settings: NetworkSettings)?
    var keys: [[UInt8]]?
    var peers: [NodeID: StoredPeer] = [:]
    var revocations: [Revocation: StoredRevocation] = [:]
    var flannelLeases: [FlannelLease]?
    /// Whether some of it may not be on the disk.
    var isBehind = false

    /// Writes all of it. Never lowers numbers of this node that are higher in the database, those of an older copy
    /// included.
    func write(to store: LeaseStore) throws(StoreError) {
        let found = try store.load()
        if let keys, found.keys != keys { try store.saveKeys(keys) }
        if let settings { try store.saveSettings(clusterID: settings.clusterID, settings.settings, agreed: true) }
        if var own {
            if let stored = found.own, stored.nodeID == own.nodeID {
                own.sequenceReserved = max(own.sequenceReserved, stored.sequenceReserved)
                own.incarnationReserved = max(own.incarnationReserved, stored.incarnationReserved)
            }
            try store.commitOwn(own)
        }
        if let flannelLeases, flannelLeases != found.flannelLeases { try store.saveFlannelLeases(flannelLeases) }
        let stored = Set(found.peers)
        try store.writePeers(upserts: peers.values.filter { !stored.contains($0) })
        let revoked = Set(found.revocations)
        try store.writeRevocations(additions: revocations.values.filter { !revoked.contains($0) })
    }
}
