internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Names
internal import Node
internal import Routing

/// A machine's state directory. It may be slow or full, and a power cut loses what was not synced.
///
/// As in `LeaseStore`, peers' records are not synced. They become durable with the database's next synced write, or when
/// the kernel writes its cache back.
struct Disk {
    struct Contents {
        var state = StoredState()
        var keyRing: KeyRingFile?
        var paths = StoredPaths()
        var names: NameSnapshot?
    }

    /// What feltd would read now.
    private(set) var contents = Contents()
    /// The time that a write takes.
    var delay = Self.usualDelay
    var isFull = false
    /// A mutant's disk reports a write as synced although it is not.
    var ignoresSyncs = false

    private var synced = Contents()
    /// When the kernel writes its cache back. Nil if the cache is clean.
    private var writesBackAt: Instant?
    private var busyUntil = Instant.zero

    static let usualDelay = Duration.milliseconds(2)
    /// vm.dirty_expire_centisecs.
    private static let writeBackDelay = Duration.seconds(30)

    /// What a power cut would leave.
    func durableContents(at now: Instant) -> Contents { writesBackAt.map { now < $0 } == true ? synced : contents }

    mutating func cutPower(at now: Instant) {
        contents = durableContents(at: now)
        synced = contents
        writesBackAt = nil
        busyUntil = now
    }

    /// Changes a file durably and at once, as an installer or feltd's start does.
    mutating func edit(_ change: (inout Contents) -> Void) {
        change(&contents)
        change(&synced)
    }

    /// Queues a write behind the unfinished writes.
    /// - Returns: the time until it ends.
    mutating func enqueue(at now: Instant) -> Duration {
        busyUntil = max(busyUntil, now) + delay
        return busyUntil - now
    }

    mutating func write(_ content: Node.Write.Content, of clusterID: UInt64, at now: Instant) {
        synced = durableContents(at: now)
        if writesBackAt.map({ $0 <= now }) ?? true { writesBackAt = now + Self.writeBackDelay }
        contents.apply(content, of: clusterID)
        guard !ignoresSyncs else { return }
        switch content {
        case .batch(let batch, _, _):
            if !batch.revocations.isEmpty || !batch.superseded.isEmpty { synced.state = contents.state }
        case .own, .settings, .flannelLeases: synced.state = contents.state
        case .keys, .roster: synced.keyRing = contents.keyRing
        case .paths, .devices: break
        }
    }
}

extension Disk.Contents {
    fileprivate mutating func apply(_ content: Node.Write.Content, of clusterID: UInt64) {
        switch content {
        case .own(let own): state.own = own
        case .batch(let batch, let rows, let gone):
            let replaced = Set(rows.map(\.record.nodeID) + gone)
            state.peers = (state.peers.filter { !replaced.contains($0.record.nodeID) } + rows).sorted {
                $0.record.nodeID < $1.record.nodeID
            }
            let removed = Set(batch.superseded + batch.revocations.map(\.revocation))
            state.revocations.removeAll { removed.contains($0.revocation) }
            state.revocations += batch.revocations.map { StoredRevocation($0) }
        case .settings(let settings):
            state.clusterID = clusterID
            state.settings = settings
            state.settingsAgreed = true
        case .flannelLeases(let leases): state.flannelLeases = leases
        case .keys(let file), .roster(let file): keyRing = file
        case .paths(let stored): paths = stored
        case .devices: break
        }
    }
}
