package import Gossip
package import LeaseLedger

/// What a machine must remember about names across a restart or a boot.
///
/// Format 1: version 1 · checksum 8 of the rest · fields. Unknown fields are skipped. A field is a tag 1, a length 4, and
///
/// | tag | value |
/// |---|---|
/// | 1 | a signed list |
/// | 2 | a name, and for each machine its ID 16 and flags 1: trusted (1), rival (2) |
package struct NameSnapshot: Equatable, Sendable {
    /// Their signatures are not verified.
    package var lists: [SignedDocument] = []
    package var choices: [ScopedName: NameChoice] = [:]

    private static let version: UInt8 = 1
    private static let listTag: UInt8 = 1
    private static let choiceTag: UInt8 = 2
    private static let trustedFlag: UInt8 = 1
    private static let rivalFlag: UInt8 = 2

    package init(lists: [SignedDocument] = [], choices: [ScopedName: NameChoice] = [:]) {
        self.lists = lists
        self.choices = choices
    }

    /// Nil if the bytes are damaged.
    package init?(encoded: [UInt8]) {
        var reader = ByteReader(encoded)
        do {
            guard try reader.integer(UInt8.self) == Self.version,
                try reader.integer(UInt64.self) == Self.checksum(encoded.suffix(reader.remaining))
            else { return nil }
            while reader.remaining > 0 {
                let tag = try reader.integer(UInt8.self)
                let value = try reader.slice(Int(clamping: reader.integer(UInt32.self)))
                if tag == Self.listTag { lists.append(try SignedDocument(encoded: Array(value))) }
                if tag == Self.choiceTag { try readChoice(value) }
            }
        } catch {
            return nil
        }
    }

    private mutating func readChoice(_ bytes: ArraySlice<UInt8>) throws(DecodingFailure) {
        var reader = ByteReader(bytes)
        guard let name = ScopedName(parsing: try reader.text(maxBytes: 2 * NameLabel.maxBytes + 1)) else { return }
        var trusted: Set<NodeID> = []
        var rivals: Set<NodeID> = []
        while reader.remaining > 0 {
            let node = try reader.nodeID()
            let flags = try reader.integer(UInt8.self)
            if flags & Self.trustedFlag != 0 { trusted.insert(node) }
            if flags & Self.rivalFlag != 0 { rivals.insert(node) }
        }
        choices[name] = NameChoice(trusted: trusted, contest: rivals.isEmpty ? nil : .init(rivals: rivals))
    }

    /// Equal contents give equal bytes.
    package var encoded: [UInt8] {
        var fields = ByteWriter()
        func add(_ tag: UInt8, _ value: [UInt8]) {
            fields.integer(tag)
            fields.integer(UInt32(value.count))
            fields.raw(value)
        }
        for list in lists.sorted(by: { $0.stamp.id.author < $1.stamp.id.author }) { add(Self.listTag, list.encoded) }
        for (name, choice) in choices.map({ ($0.key.description, $0.value) }).sorted(by: { $0.0 < $1.0 }) {
            var value = ByteWriter()
            value.text(name)
            let rivals = choice.contest?.rivals ?? []
            for node in choice.machines.sorted() {
                let trusted = choice.trusted.contains(node) ? Self.trustedFlag : 0
                let rival = rivals.contains(node) ? Self.rivalFlag : 0
                value.nodeID(node)
                value.integer(trusted | rival)
            }
            add(Self.choiceTag, value.bytes)
        }
        var header = ByteWriter()
        header.integer(Self.version)
        header.integer(Self.checksum(fields.bytes[...]))
        return header.bytes + fields.bytes
    }

    private static func checksum(_ bytes: ArraySlice<UInt8>) -> UInt64 {
        bytes.reduce(0) { Mixing.mix($0 ^ UInt64($1)) }
    }
}

/// Decides when the snapshot goes to the disk: only after a change, and at most every ten minutes.
package struct SnapshotSchedule: Sendable {
    package static let interval = Duration.seconds(600)
    /// Lists arrive in bursts, and the first one must not use up the turn.
    private static let delay = Duration.seconds(2)

    private var earliest: Instant
    package private(set) var due: Instant?

    /// - Parameter isStored: whether the disk has a snapshot. Its age is unknown, so it counts as new.
    package init(isStored: Bool, at now: Instant) { earliest = isStored ? now + Self.interval : now }

    package mutating func noteChange(at now: Instant) { due = due ?? max(earliest, now + Self.delay) }

    /// - Parameter differs: whether the snapshot differs from the disk's.
    /// - Returns: whether to write now.
    package mutating func takeTurn(at now: Instant, differs: () -> Bool) -> Bool {
        guard let due, due <= now else { return false }
        self.due = nil
        guard differs() else { return false }
        earliest = now + Self.interval
        return true
    }
}
