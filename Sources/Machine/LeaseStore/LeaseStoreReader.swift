internal import Glibc
internal import POSIX

/// Reads a store without changing it, whether the daemon runs or not.
///
/// While the daemon runs, its log is read too. If it is stopped and left no log, the database is read without locks. If
/// it was killed and the directory is not writable, a private copy is read.
package struct LeaseStoreReader: Sendable {
    package let path: String

    package struct Snapshot: Hashable, Sendable {
        /// The stored state, without the cluster's keys.
        package var state: StoredState
        package var daemon: DaemonPresence
    }

    package init(stateDirectory: String) { path = StateDirectory(stateDirectory)[.database] }

    package init(database: String) { path = database }

    /// - Throws: `.missing`, `.notPermitted`, `.notADatabase`, `.otherApplication`, `.newerSchema`, `.damaged`,
    ///   `.busy`.
    package func read() throws(StoreError) -> Snapshot {
        let daemon = daemonPresence
        return Snapshot(state: try reading { try $0.readState(keys: false) }, daemon: daemon)
    }

    /// Everything that the daemon would load, including keys. For a start on a disk that takes no writes.
    package func readAll() throws(StoreError) -> StoredState {
        var state = try reading { try $0.readState(keys: true) }
        _ = state.merge(ClusterFile(stateDirectory: Files.parent(of: path)))
        return state
    }

    package var daemonPresence: DaemonPresence { DaemonLock.presence(besides: path) }

    /// The newest events, oldest first.
    package func events() throws(StoreError) -> [JournalEntry] {
        try reading { try $0.readEvents(newest: LeaseStore.journalLength) }
    }

    /// The problems that SQLite's full check finds.
    package func check() throws(StoreError) -> [String] { try reading { try $0.problems() } }

    /// Returns the version of the database's schema: 1 or higher.
    package func schemaVersion() throws(StoreError) -> Int64 {
        try reading { try $0.integer("PRAGMA user_version") ?? 0 }
    }

    /// Writes everything but the keys to a new file.
    package func backup(to destination: String) throws(StoreError) {
        try withSource { source, access in
            _ = try Schema.check(try Connection(path: source, access: access, shownAs: path))
            try Backup.write(from: source, access, to: destination)
        }
    }

    private func reading<Result>(_ body: (borrowing Connection) throws -> Result) throws(StoreError) -> Result {
        try withSource { source, access in
            let connection = try Connection(path: source, access: access, shownAs: path)
            guard try Schema.check(connection) > 0 else {
                throw StoreError(.missing, path: path, detail: "the database is empty")
            }
            return try body(connection)
        }
    }

    /// Finds out how the database can be opened. A daemon that starts or stops meanwhile can spoil the first attempt.
    private func withSource<Result>(_ body: (String, Connection.Access) throws -> Result) throws(StoreError) -> Result {
        do {
            return try attempt(body)
        } catch  where [.damaged, .inputOutput, .missing].contains(error.kind) {
            return try attempt(body)
        }
    }

    private func attempt<Result>(_ body: (String, Connection.Access) throws -> Result) throws(StoreError) -> Result {
        do {
            try systemCall("access") { Int(access(path, R_OK)) }
            if daemonPresence == .down, (Files.size(of: path + "-wal") ?? 0) == 0 { return try body(path, .immutable) }
            // SQLite needs the log's index, and makes one if it may.
            if Files.exists(path + "-shm") || access(Files.parent(of: path), W_OK) == 0 {
                do {
                    return try body(path, .readOnly)
                } catch let error as StoreError where [.diskFull, .readOnly, .inputOutput].contains(error.kind) {
                    // A full disk has no room for the index.
                }
            }
            return try withCopy { try body($0, .readWrite) }
        } catch {
            throw StoreError(from: error, path: path)
        }
    }

    /// Copies the database and its log into memory, because the disk may be full.
    private func withCopy<Result>(_ body: (String) throws -> Result) throws -> Result {
        var template = Array("/dev/shm/felt-read-XXXXXX".utf8CString)
        guard let made = mkdtemp(&template) else { throw SystemFailure(call: "mkdtemp", code: errno) }
        let directory = String(cString: made)
        let copy = StateDirectory(directory)[.database]
        defer {
            DatabaseFiles.remove(copy)
            rmdir(directory)
        }
        for companion in ["", "-wal"] where Files.exists(path + companion) {
            try Files.write(try Files.read(path + companion, limit: 1 << 40), to: copy + companion, isDurable: false)
        }
        return try body(copy)
    }
}
