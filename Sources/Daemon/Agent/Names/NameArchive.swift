internal import Gossip
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Names
internal import POSIX

/// Keeps the other machines' names in the state directory, so that they resolve after a boot without an uplink.
struct NameArchive {
    private let path: String
    private var schedule: SnapshotSchedule
    /// What the file has. Empty if it is missing or damaged.
    private(set) var saved: NameSnapshot

    static let maxBytes = 64 << 20

    init(stateDirectory: String, at now: Instant) {
        path = StateDirectory(stateDirectory)[.names]
        let stored = (try? Files.read(path, limit: Self.maxBytes)).flatMap(NameSnapshot.init(encoded:))
        saved = stored ?? NameSnapshot()
        schedule = SnapshotSchedule(isStored: stored != nil, at: now)
    }

    var due: Instant? { schedule.due }

    mutating func noteChange(at now: Instant) { schedule.noteChange(at: now) }

    /// Writes on another thread, because a slow disk must hold up neither names nor the allow rules that use them.
    /// After a failure, the file stays as it is until the next change.
    mutating func saveIfDue(_ directory: NameDirectory, log: Logger, at now: Instant) {
        guard schedule.takeTurn(at: now, differs: { directory.snapshot.encoded != saved.encoded }) else { return }
        saved = directory.snapshot
        Threads.start { [self] in write(saved, log: log) }
    }

    /// Writes at once, unless the file has these contents.
    func saveNow(_ snapshot: NameSnapshot, log: Logger) {
        if snapshot.encoded != saved.encoded { write(snapshot, log: log) }
    }

    private func write(_ snapshot: NameSnapshot, log: Logger) {
        do {
            try Files.write(snapshot.encoded, to: path)
        } catch {
            log.warning(
                "names will not survive a boot, because \(path) cannot be written: \(error)", id: "names-skipped")
        }
    }
}
