package import LeaseLedger

/// The cluster's keys as one node knows them: the present keys, the removed ones, and the one that seals.
///
/// Nodes change their rings independently and merge them in any order, any number of times. So a ring is a join
/// semilattice (Shapiro et al., "Conflict-free replicated data types", 2011): each field has a greatest value, which a
/// merge keeps. A merge drops nothing, so a removed key stays removed. The merged fields determine which keys a node
/// uses.
package struct KeyRingState: Hashable, Sendable {
    /// A key of the ring, or the trace of a removed key.
    struct Entry: Hashable, Sendable {
        /// When the key was added, on the ring's logical clock. The latest time if several nodes have added it.
        var added: UInt64
        /// The key itself. Nil if it was removed, which is permanent.
        var key: ClusterKey?

        func merged(with other: Entry) -> Entry {
            // If two keys share an id, all nodes keep the same one.
            Entry(added: max(added, other.added), key: key.flatMap { mine in other.key.map { max(mine, $0) } })
        }
    }

    /// The sealing key. The choice includes the key itself, because the node that chose it may not know that it was
    /// removed.
    struct Choice: Hashable, Comparable, Sendable {
        let at: UInt64
        let id: KeyID
        let key: ClusterKey

        init(_ key: ClusterKey, at: UInt64) {
            self.at = at
            id = key.id
            self.key = key
        }

        static func < (left: Choice, right: Choice) -> Bool {
            (left.at, left.id, left.key) < (right.at, right.id, right.key)
        }
    }

    /// The keys that the cluster has ever had, including the sealing key.
    private(set) var entries: [KeyID: Entry]
    private(set) var choice: Choice

    /// How many keys operators can add. A rotation needs two.
    package static let maxKeys = 8
    /// How many keys a node uses. Operators on both sides of a partition may each have added some.
    package static let maxUsed = NodeSecurity.maxKeys
    /// How many keys a ring remembers, almost all of them removed: enough for a rotation a day for eleven years.
    static let maxRemembered = 4_096

    /// The keys that a node starts with. The first one seals.
    package init(_ ring: KeyRing) {
        choice = Choice(ring.sealing, at: 0)
        entries = [:]
        for key in ring.keys.prefix(Self.maxKeys) { entries[key.id] = Entry(added: 0, key: key) }
    }

    /// The keys of a roster. Nil if there are none.
    package init?(keys: [[UInt8]]?) {
        guard let ring = KeyRing((keys ?? []).compactMap { ClusterKey(bytes: $0) }) else { return nil }
        self.init(ring)
    }

    /// - Parameter entries: must include the sealing key.
    init(entries: [KeyID: Entry], choice: Choice) {
        self.entries = entries
        self.choice = choice
    }

    package func merged(with other: KeyRingState) -> KeyRingState {
        KeyRingState(
            entries: entries.merging(other.entries) { $0.merged(with: $1) }, choice: max(choice, other.choice))
    }

    package var isOverfull: Bool { entries.count > Self.maxRemembered }

    // MARK: Keys in use

    package var sealingID: KeyID { choice.id }

    /// The keys that a node uses: the sealing one first, then the newest.
    package var ids: [KeyID] {
        let others = entries.filter { $0.key != choice.id && $0.value.key != nil }
            .sorted { ($0.value.added, $0.key) > ($1.value.added, $1.key) }
        return [choice.id] + others.prefix(Self.maxUsed - 1).map(\.key)
    }

    package var ring: KeyRing {
        KeyRing(sealing: choice.key, others: ids.dropFirst().compactMap { entries[$0]?.key })
    }

    /// Whether a key is being phased out: it is older than the sealing key.
    package func isOutdated(_ id: KeyID) -> Bool {
        guard id != choice.id, let entry = entries[id], let sealing = entries[choice.id] else { return false }
        return entry.added < sealing.added
    }

    package func wasRemoved(_ id: KeyID) -> Bool { entries[id] != nil && !holds(id) }

    /// The keys of a key file that the cluster has never had.
    package func unknownKeys(in list: KeyRing) -> [KeyID] { list.keys.map(\.id).filter { entries[$0] == nil } }

    /// Whether the ring has changed since it was made from a token or a key file.
    package var hasHistory: Bool { clock > 0 }

    package func hasMark(_ mark: KeyID) -> Bool { entries[mark] != nil }

    private func holds(_ id: KeyID) -> Bool { id == choice.id || entries[id]?.key != nil }

    // MARK: Operations

    private var clock: UInt64 { max(choice.at, entries.values.map(\.added).max() ?? 0) }

    package mutating func add(_ key: ClusterKey, limit: Int = maxKeys) throws(KeyRingError) {
        guard !holds(key.id) else { return }
        guard entries[key.id] == nil else { throw .wasRemoved(key.id) }
        guard ids.count < limit else { throw .full }
        guard entries.count < Self.maxRemembered else { throw .exhausted }
        entries[key.id] = Entry(added: clock + 1, key: key)
    }

    package mutating func use(_ id: KeyID) throws(KeyRingError) {
        guard id != choice.id else { return }
        guard let key = entries[id]?.key else { throw .unknown(id) }
        choice = Choice(key, at: clock + 1)
    }

    /// Seals with a key, and makes all other keys outdated. Does nothing if the key has been removed.
    package mutating func supersedeAll(with id: KeyID) {
        guard let key = entries[id]?.key else { return }
        choice = Choice(key, at: clock + 1)
        entries[id]?.added = choice.at
    }

    /// Records a fact for all nodes, in the form of a removed key. It travels with the next change of the keys.
    package mutating func addMark(_ mark: KeyID) {
        guard entries[mark] == nil, entries.count < Self.maxRemembered else { return }
        entries[mark] = Entry(added: 0, key: nil)
    }

    package mutating func remove(_ id: KeyID) throws(KeyRingError) {
        guard id != choice.id else { throw .seals(id) }
        guard entries[id]?.key != nil else { throw .unknown(id) }
        entries[id]?.key = nil
    }

    /// Seals with a token's key until the cluster's ring arrives: the token may be older than the last rotation.
    /// - Returns: whether the key is in the ring. It is not if the cluster has removed it.
    package mutating func join(with key: ClusterKey) -> Bool {
        guard entries[key.id] == nil else { return holds(key.id) }
        entries[key.id] = Entry(added: clock, key: key)
        choice = Choice(key, at: choice.at)
        return true
    }
}

/// Why the ring was not changed.
package enum KeyRingError: Error, Hashable, Sendable, CustomStringConvertible {
    case unknown(KeyID)
    case wasRemoved(KeyID)
    case seals(KeyID)
    case full
    /// The cluster has had as many keys as a ring can remember.
    case exhausted

    package var description: String {
        switch self {
        case .unknown(let id): "there is no key \(id); see: leasectl key list"
        case .wasRemoved(let id): "key \(id) was removed from this cluster and is not taken again; generate a new one"
        case .seals(let id): "key \(id) is in use; switch to another one with `leasectl key use` first"
        case .full: "the cluster has \(KeyRingState.maxKeys) keys or more; remove one with `leasectl key remove`"
        case .exhausted:
            "the key ring is full: it remembers \(KeyRingState.maxRemembered) keys, including removed ones"
        }
    }
}

/// The ring's encoding, for the disk and for sending it sealed to one node: one or more pieces, each of them a ring.
///
///     format 1 · sealing id 4 · chosen at 8 · keys 1 [added at 8 · key 32] · removed 1 [id 4 · added at 8]
extension KeyRingState {
    private static let format: UInt8 = 1
    /// The limits of a piece, which has to fit into one datagram.
    private static let maxKeysInPiece = 16
    private static let maxRemovedInPiece = 48
    /// A higher clock is invalid: no later change of the keys could win against it.
    private static let maxClock: UInt64 = 1 << 32

    package var encoded: [UInt8] { pieces.flatMap(\.self) }

    /// The encoded ring, in pieces that each fit into a datagram. Merged in any order, they yield the whole ring. Each
    /// piece is valid by itself, in case another one is lost.
    package var pieces: [[UInt8]] {
        var held = entries.filter { $0.key != choice.id && $0.value.key != nil }.keys.sorted()[...]
        var removed = entries.filter { $0.value.key == nil }.keys.sorted()[...]
        var pieces: [[UInt8]] = []
        repeat {
            pieces.append(piece(held.prefix(Self.maxKeysInPiece - 1), removed.prefix(Self.maxRemovedInPiece)))
            held = held.dropFirst(Self.maxKeysInPiece - 1)
            removed = removed.dropFirst(Self.maxRemovedInPiece)
        } while !held.isEmpty || !removed.isEmpty
        return pieces
    }

    /// A piece with some of the keys. Every piece includes the sealing one.
    private func piece(_ held: ArraySlice<KeyID>, _ removed: ArraySlice<KeyID>) -> [UInt8] {
        func added(_ id: KeyID) -> UInt64 { entries[id]?.added ?? 0 }
        var writer = ByteWriter(reserving: 56 + 40 * held.count + 12 * removed.count)
        writer.integer(Self.format)
        writer.integer(choice.id.bits)
        writer.integer(choice.at)
        writer.integer(UInt8(1 + held.count))
        writer.integer(added(choice.id))
        writer.raw(choice.key.bytes)
        for id in held {
            writer.integer(added(id))
            writer.raw(entries[id]?.key?.bytes ?? [])
        }
        writer.integer(UInt8(removed.count))
        for id in removed {
            writer.integer(id.bits)
            writer.integer(added(id))
        }
        return writer.bytes
    }

    package init(encoded: [UInt8]) throws(DecodingFailure) {
        var reader = ByteReader(encoded)
        self = try Self.piece(&reader)
        while reader.remaining > 0 { self = merged(with: try Self.piece(&reader)) }
    }

    private static func piece(_ reader: inout ByteReader) throws(DecodingFailure) -> KeyRingState {
        let format = try reader.integer(UInt8.self)
        guard format == Self.format else { throw .unknownFormat(format) }
        let (sealing, chosen) = (KeyID(bits: try reader.integer()), try clock(&reader))
        var entries: [KeyID: Entry] = [:]
        let keys = Int(try reader.integer(UInt8.self))
        guard keys <= maxKeysInPiece else { throw .lengthOutOfRange }
        for _ in 0..<keys {
            let added = try clock(&reader)
            guard let key = ClusterKey(bytes: Array(try reader.slice(ClusterKey.length))) else {
                throw DecodingFailure.lengthOutOfRange
            }
            entries[key.id] = Entry(added: added, key: key)
        }
        guard let key = entries[sealing]?.key else { throw .valueOutOfRange }
        let removed = Int(try reader.integer(UInt8.self))
        guard removed <= maxRemovedInPiece else { throw .lengthOutOfRange }
        for _ in 0..<removed {
            let (id, added) = (KeyID(bits: try reader.integer()), try clock(&reader))
            // A removed key that still seals is among the keys, too.
            entries[id] = Entry(added: entries[id]?.added ?? added, key: nil)
        }
        return KeyRingState(entries: entries, choice: Choice(key, at: chosen))
    }

    private static func clock(_ reader: inout ByteReader) throws(DecodingFailure) -> UInt64 {
        let clock = try reader.integer(UInt64.self)
        guard clock <= maxClock else { throw .valueOutOfRange }
        return clock
    }
}
