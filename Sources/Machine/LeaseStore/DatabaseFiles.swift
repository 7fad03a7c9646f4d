internal import FoundationEssentials
internal import Glibc
internal import POSIX

/// The state directory, the database in it, and the files that SQLite keeps beside the database.
enum DatabaseFiles {
    static let companions = ["-wal", "-shm", "-journal"]
    /// How many damaged databases are kept.
    static let maxKept = 8

    enum Condition: Equatable {
        case absent
        case usable
        case damaged(SetAside.Reason)
    }

    /// Makes the state directory if it is missing, and checks that files can be made in it.
    static func prepareDirectory(_ path: String) throws(StoreError) {
        guard !path.isEmpty, !path.utf8.contains(0) else {
            throw StoreError(.directory, path: path, detail: "not a usable path")
        }
        do {
            if !Files.exists(path) {
                try Files.makeDirectories(path, mode: 0o700)
                try? Files.syncDirectory(Files.parent(of: path))
            }
            // With the slash, a file fails with ENOTDIR.
            try systemCall("access") { Int(access(path + "/", R_OK | W_OK | X_OK)) }
        } catch {
            // A full or read-only disk may recover; a wrong path or user does not.
            let failure = StoreError(error, path: path)
            throw failure.isPassing ? failure : StoreError(.directory, path: path, detail: failure.detail)
        }
    }

    /// Judges the database by its first bytes. Only while this process has no connection to it: closing a descriptor
    /// would drop SQLite's locks (fcntl(2)).
    static func condition(of path: String) throws(StoreError) -> Condition {
        let hasLog = (Files.size(of: path + "-wal") ?? 0) > 0
        guard Files.exists(path) else { return hasLog ? .damaged(.orphaned) : .absent }
        let head: [UInt8]
        let size: Int
        do {
            let file = try Descriptor(opening: path, flags: O_RDONLY | O_NONBLOCK)
            let status = try file.status()
            guard status.st_mode & S_IFMT == S_IFREG else {
                throw StoreError(.notADatabase, path: path, detail: "not a regular file")
            }
            // The database may hold the cluster's key.
            if status.st_mode & 0o077 != 0 { try? file.setMode(0o600) }
            head = try file.read(limit: 100)
            size = Int(status.st_size)
        } catch {
            throw StoreError(from: error, path: path)
        }
        let magic = Array("SQLite format 3\0".utf8)
        if head.allSatisfy({ $0 == 0 }) { return .damaged(head.isEmpty ? .truncated : .zeroed) }
        if head.count < 100, head.starts(with: magic) || magic.starts(with: head) { return .damaged(.truncated) }
        guard head.starts(with: magic) else {
            // Whole pages in a folder that feltd has used: the disk has overwritten the header.
            let isUsedFolder = Files.exists(IdentityFile(stateDirectory: Files.parent(of: path)).path)
            if isUsedFolder, size % 512 == 0 { return .damaged(.malformed) }
            throw StoreError(.notADatabase, path: path, detail: "it does not begin with SQLite's header")
        }
        // SQLite takes an unknown write version or schema format for a later release's, and reports no damage.
        let (writeVersion, schemaFormat) = (head[18], head[47])
        guard writeVersion <= 2, schemaFormat <= 4 else { return .damaged(.malformed) }
        // SQLite pads an incomplete last page with zeros. The log may hold the rest of it.
        let pageSize = max(Int(head[16]) << 8 | Int(head[17]), 512)
        return size % pageSize == 0 || hasLog ? .usable : .damaged(.truncated)
    }

    /// Renames the database and its companions to felt.db.corrupt-<reason>-<UTC>-<number>.
    static func setAside(_ path: String, _ reason: SetAside.Reason, detail: String) throws(StoreError) -> SetAside {
        let directory = Files.parent(of: path)
        let prefix = "\(path.dropFirst(directory.count + 1)).corrupt-"
        let kept = Files.entries(of: directory).filter { $0.hasPrefix(prefix) }.compactMap { name in
            name.dropFirst(prefix.count).split(separator: "-").lazy.compactMap { Int($0) }.first
                .map { (number: $0, name: name) }
        }
        let number = (kept.map(\.number).max() ?? 0) + 1
        for old in kept where old.number <= number - maxKept { unlink(directory + "/" + old.name) }
        // The wall clock only names the file, for people.
        let time = Date().formatted(.iso8601.dateSeparator(.omitted).timeSeparator(.omitted))
        let keptAs = "\(directory)/\(prefix)\(reason.rawValue)-\(time)-\(number)"
        do {
            // The log goes first: after a crash in between it would be applied to the next database.
            for companion in companions + [""] where Files.exists(path + companion) {
                try Files.rename(path + companion, to: keptAs + companion)
            }
            try Files.syncDirectory(directory)
        } catch {
            throw StoreError(error, path: path)
        }
        return SetAside(reason: reason, keptAs: keptAs, detail: detail)
    }

    static func remove(_ path: String) {
        for companion in [""] + companions { unlink(path + companion) }
    }
}

/// An exclusive lock on a state directory, held while this value exists.
///
/// It is an open-file-description lock (fcntl(2), F_OFD_SETLK). The kernel drops it however the daemon ends, and a
/// reader can query it without taking it.
struct DaemonLock: ~Copyable {
    private let file: Descriptor

    // F_OFD_GETLK and F_OFD_SETLK (asm-generic/fcntl.h). Glibc's module hides them.
    private static let getLock: Int32 = 36
    private static let setLock: Int32 = 37

    private static func path(besides database: String) -> String { database + ".lock" }

    init(besides database: String) throws(StoreError) {
        let path = Self.path(besides: database)
        do {
            let file = try Descriptor(opening: path, flags: O_RDWR | O_CREAT | O_NOFOLLOW, mode: 0o600)
            var lock = Self.wholeFile(F_WRLCK)
            try systemCall("fcntl") { Int(fcntl(file.number, Self.setLock, &lock)) }
            // The process ID is for messages only: a full disk must not keep the daemon from starting.
            try? file.truncate()
            try? file.write(Array("\(getpid())\n".utf8))
            self.file = file
        } catch {
            guard error.code == EAGAIN else { throw StoreError(error, path: path) }
            throw StoreError(.inUse(pid: Self.pid(in: path)), path: database)
        }
    }

    deinit {
        // Closing is not enough: a child between fork and exec still has a copy of the descriptor.
        var lock = Self.wholeFile(F_UNLCK)
        _ = fcntl(file.number, Self.setLock, &lock)
    }

    /// Whether a daemon holds the lock now.
    static func presence(besides database: String) -> DaemonPresence {
        let path = path(besides: database)
        guard let file = try? Descriptor(opening: path, flags: O_RDONLY) else { return .down }
        var lock = wholeFile(F_WRLCK)
        guard fcntl(file.number, getLock, &lock) == 0, lock.l_type != Int16(F_UNLCK) else { return .down }
        return .running(pid: pid(in: path))
    }

    private static func wholeFile(_ type: Int32) -> flock {
        var lock = flock()
        lock.l_type = Int16(type)
        lock.l_whence = Int16(SEEK_SET)
        return lock
    }

    private static func pid(in path: String) -> Int32? {
        guard let bytes = try? Files.read(path, limit: 16) else { return nil }
        return Int32(String(decoding: bytes, as: UTF8.self).prefix { $0 != "\n" })
    }
}

/// Whether a daemon has the database open.
package enum DaemonPresence: Hashable, Sendable {
    case running(pid: Int32?)
    case down
}
