package import Addressing
internal import Gossip
package import LeaseLedger
internal import Paths

/// The facts about paths that are stored for the next instance.
package struct StoredPaths: Equatable, Sendable {
    /// Where peers were last reached. See `PathTable.foundEndpoints`.
    package var endpoints: [NodeID: Endpoint]
    /// The hardware addresses of neighbours whose records do not give them.
    package var neighbours: [NodeID: MACAddress]
    /// See `Gossip.movedPorts`.
    package var movedPorts: [Endpoint: UInt16]
    /// See `PeerEvidence.hasUsedWireGuard`.
    package var encrypted: Set<NodeID>

    package init(
        endpoints: [NodeID: Endpoint] = [:], neighbours: [NodeID: MACAddress] = [:],
        movedPorts: [Endpoint: UInt16] = [:], encrypted: Set<NodeID> = []
    ) {
        self.endpoints = endpoints
        self.neighbours = neighbours
        self.movedPorts = movedPorts
        self.encrypted = encrypted
    }
}

/// Remembers which paths were logged and stored, and decides when to store them again. A router that keeps changing its
/// ports must not wear out the disk, so the pause between two writes doubles while they keep coming.
struct PathMemory {
    private var noted: [NodeID: Path]
    /// See `StoredPaths.encrypted`.
    private(set) var encrypted: Set<NodeID>
    private var stored: StoredPaths
    private var lastWrite: Instant?
    private var pause = backoff.first
    private(set) var nextDeadline: Instant?

    private static let backoff = Backoff(first: .seconds(1), limit: .seconds(900))

    init(stored: StoredPaths) {
        self.stored = stored
        encrypted = stored.encrypted
        noted = stored.endpoints.mapValues { .direct($0) }
    }

    /// - Parameter published: the first endpoint in the peer's record.
    /// - Returns: whether the path has changed.
    mutating func note(_ path: Path, to node: NodeID, published: Endpoint, at now: Instant) -> Bool {
        // Schedules a write even for an unchanged path, which is stored once the peer is known to be behind NAT.
        scheduleWrite(at: now)
        guard path != noted[node] ?? .direct(published) else { return false }
        noted[node] = path == .direct(published) ? nil : path
        return true
    }

    /// - Returns: whether that is news.
    mutating func note(isEncrypted: Bool, to node: NodeID, at now: Instant) -> Bool {
        guard isEncrypted != encrypted.contains(node) else { return false }
        encrypted.formSymmetricDifference([node])
        scheduleWrite(at: now)
        return true
    }

    mutating func scheduleWrite(at now: Instant) {
        nextDeadline = nextDeadline ?? max(now + Self.backoff.first, lastWrite.map { $0 + pause } ?? now)
    }

    mutating func remove(_ node: NodeID) { noted[node] = nil }

    /// - Returns: the paths, unless the disk has them already.
    mutating func takeUnsaved(_ paths: StoredPaths, at now: Instant) -> StoredPaths? {
        guard nextDeadline.take() != nil, paths != stored else { return nil }
        let isFrequent = lastWrite.map { now - $0 < Self.backoff.limit * 2 } ?? false
        pause = isFrequent ? Self.backoff.next(after: pause) : Self.backoff.first
        stored = paths
        lastWrite = now
        return paths
    }
}
