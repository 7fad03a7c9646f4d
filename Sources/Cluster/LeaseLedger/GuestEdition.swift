/// Says how recent a machine's list of guests is, so that a restored backup undoes no removal.
///
/// Each removal or change of a guest makes a new *mark*. The list has it first, and then the machine's record, which the
/// peers keep. A mark is a count with random low bits, so two copies of a disk do not make the same one.
package struct GuestEdition: Hashable, Sendable {
    /// Zero before the first removal.
    package private(set) var mark: UInt64
    /// The mark in the record at the time of the last removal.
    package private(set) var base: UInt64

    private static let randomBits: UInt64 = 20
    /// Every reader of JSON keeps such a number exact.
    private static let largestMark: UInt64 = 1 << 52

    package init(mark: UInt64 = 0, base: UInt64 = 0) {
        self.mark = min(mark, Self.largestMark)
        self.base = min(base, Self.largestMark)
    }

    /// Whether the mark in the record comes from a removal that this list does not know.
    package func isOutdated(by published: UInt64) -> Bool { published > base && published != mark }

    /// The edition after a removal.
    package func next(after published: UInt64, random: UInt64) -> GuestEdition {
        let count = max(mark, min(published, Self.largestMark)) >> Self.randomBits + 1
        return GuestEdition(
            mark: count << Self.randomBits | random % (1 << Self.randomBits), base: max(base, published))
    }
}

extension LeaseLedger {
    /// So many changes of its claim do not take a restored copy past the record with a new mark, whose place it would
    /// take in the peers' tables.
    private static let leapsOfMark: UInt64 = 256

    /// Waits until the node has read a peer's table, which may have a mark that this disk does not know.
    mutating func publishGuestMark(_ effects: inout [LedgerEffect]) {
        guard hasReadPeers, own.guestMark < guests.mark, !guests.isOutdated(by: own.guestMark) else { return }
        own.version.sequence += Self.leapsOfMark * Self.leap
        changeOwn(&effects) { [guests] in $0.guestMark = guests.mark }
    }
}
