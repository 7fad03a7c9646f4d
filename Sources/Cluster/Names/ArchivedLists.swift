package import Gossip
package import LeaseLedger

/// Decides when the lists from before a boot come into use.
///
/// Their addresses may belong to other containers by now, and surely will if their machine has lost power too. So they
/// stand in for a silent machine only if a missing uplink explains its silence: it is in another LAN, and no machine
/// beyond this LAN answers. A machine that answers gets the time to send its current list.
package struct ArchivedLists: Sendable {
    /// The relay holds a query for a little longer than this.
    static let silenceTime = Duration.milliseconds(2_500)
    /// A machine that has sent no list by then may have lost it. It replaces the old one as soon as it sees that.
    private static let transferTime = Duration.seconds(15)
    /// Gossip has taken the lists by then, or refused them.
    private static let endTime = Duration.seconds(20)

    private var lists: [SignedDocument] = []
    private var start = Instant.zero

    package init() {}

    /// - Parameter held: the lists that gossip has.
    package init(_ lists: [SignedDocument], beside held: [SignedDocument], at now: Instant) {
        self.lists = lists
        start = now
        self.lists = missing(from: held, at: now)
    }

    package var deadlines: [Instant] {
        lists.isEmpty ? [] : [Self.silenceTime, Self.transferTime, Self.endTime].map { start + $0 }
    }

    /// The machines whose list is yet to come, from them or from the archive.
    package func awaited(beside held: [SignedDocument], at now: Instant) -> Set<NodeID> {
        Set(missing(from: held, at: now).map(\.stamp.id.author))
    }

    /// The lists to use now.
    /// - Parameters:
    ///   - heard: the machines whose feltd has answered since the boot.
    ///   - hasUplink: whether any machine beyond the LAN has answered, if only that its feltd is stopped.
    package func due(
        beside held: [SignedDocument], at now: Instant, heard: Set<NodeID>, hasUplink: Bool, sharesLAN: (NodeID) -> Bool
    ) -> [SignedDocument] {
        missing(from: held, at: now).filter { list in
            let author = list.stamp.id.author
            guard !sharesLAN(author) else { return false }
            return heard.contains(author)
                ? start + Self.transferTime <= now : !hasUplink && start + Self.silenceTime <= now
        }
    }

    private func missing(from held: [SignedDocument], at now: Instant) -> [SignedDocument] {
        guard !lists.isEmpty, now < start + Self.endTime else { return [] }
        let authors = Set(held.map(\.stamp.id.author))
        return lists.filter { !authors.contains($0.stamp.id.author) }
    }
}
