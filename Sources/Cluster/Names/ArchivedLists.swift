package import Gossip
package import LeaseLedger

/// Decides when the lists from before a boot come into use.
///
/// Their addresses may belong to other containers by now, and surely will if their machine has lost power too. So they
/// stand in for a silent machine only if a missing uplink explains its silence: it is in another LAN, and no machine
/// beyond this LAN answers. A machine that answers gets the time to send its current list.
package struct ArchivedLists: Sendable {
    /// If no machine is heard by then, their ports are probed: one whose feltd is stopped refuses.
    private static let probeTime = Duration.seconds(1)
    /// The relay holds a query for a little longer than this.
    static let silenceTime = Duration.milliseconds(2_500)
    /// A machine that has sent no list by then may have lost it. It replaces the old one as soon as it sees that.
    private static let transferTime = Duration.seconds(15)
    /// Gossip has taken the lists by then, or refused them.
    private static let endTime = Duration.seconds(20)

    private var lists: [SignedDocument] = []
    private var start = Instant.zero
    /// Also if a neighbour has supplied all lists, because `SavedAnswers` depends on the uplink too.
    private var awaitsProbe = false
    private var isProbeRefused = false

    package init() {}

    /// - Parameter held: the lists that gossip has.
    package init(_ lists: [SignedDocument], beside held: [SignedDocument], at now: Instant) {
        self.lists = lists
        start = now
        awaitsProbe = !lists.isEmpty
        self.lists = missing(from: held, at: now)
    }

    package var deadlines: [Instant] {
        let times = lists.isEmpty ? [] : [Self.silenceTime, Self.transferTime, Self.endTime]
        return (times + (awaitsProbe ? [Self.probeTime] : [])).map { start + $0 }
    }

    /// The machines whose list is yet to come, from them or from the archive.
    package func awaited(beside held: [SignedDocument], at now: Instant) -> Set<NodeID> {
        Set(missing(from: held, at: now).map(\.stamp.id.author))
    }

    /// - Parameter heard: the machines that have answered since the boot.
    package func hasUplink(heard: Set<NodeID>, sharesLAN: (NodeID) -> Bool) -> Bool {
        isProbeRefused || heard.contains { !sharesLAN($0) }
    }

    /// Whether to probe the gossip ports of the machines beyond the LAN now.
    package mutating func beginProbe(hasUplink: Bool, at now: Instant) -> Bool {
        let isDue = start + Self.probeTime <= now && now < start + Self.silenceTime
        guard isDue, awaitsProbe, !hasUplink else { return false }
        awaitsProbe = false
        return true
    }

    package mutating func endProbe(isRefused: Bool) { isProbeRefused = isRefused }

    /// The lists to use now.
    package func due(beside held: [SignedDocument], at now: Instant, heard: Set<NodeID>, sharesLAN: (NodeID) -> Bool)
        -> [SignedDocument]
    {
        let hasUplink = hasUplink(heard: heard, sharesLAN: sharesLAN)
        return missing(from: held, at: now).filter { list in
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
