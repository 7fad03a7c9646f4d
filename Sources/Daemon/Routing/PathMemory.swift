internal import Addressing
internal import Gossip
internal import LeaseLedger

/// Remembers which paths were logged and stored, and decides when to store them again. A router that keeps changing its
/// ports must not wear out the disk, so the pause between two writes doubles while they keep coming.
struct PathMemory {
    private var noted: [NodeID: Path]
    private var stored: [NodeID: Endpoint]
    private var lastWrite: Instant?
    private var pause = shortestPause
    private(set) var nextDeadline: Instant?

    private static let shortestPause = Duration.seconds(1)
    private static let longestPause = Duration.seconds(900)

    init(stored: [NodeID: Endpoint]) {
        self.stored = stored
        noted = stored.mapValues { .direct($0) }
    }

    /// - Parameter published: the first endpoint in the peer's record.
    /// - Returns: whether the path is another one than before.
    mutating func note(_ path: Path, to node: NodeID, published: Endpoint, at now: Instant) -> Bool {
        guard path != noted[node] ?? .direct(published) else { return false }
        noted[node] = path == .direct(published) ? nil : path
        nextDeadline = nextDeadline ?? max(now + Self.shortestPause, lastWrite.map { $0 + pause } ?? now)
        return true
    }

    mutating func remove(_ node: NodeID) { noted[node] = nil }

    /// - Returns: the paths, unless the disk has them already.
    mutating func takeUnsaved(_ paths: [NodeID: Endpoint], at now: Instant) -> [NodeID: Endpoint]? {
        guard nextDeadline.take() != nil, paths != stored else { return nil }
        let isFrequent = lastWrite.map { now - $0 < Self.longestPause * 2 } ?? false
        pause = isFrequent ? min(pause * 2, Self.longestPause) : Self.shortestPause
        (stored, lastWrite) = (paths, now)
        return paths
    }
}
