package import Addressing
internal import Dataplane
internal import LeaseLedger

/// Decides when a node multicasts on its LANs (administratively scoped, RFC 2365 §6.1; TTL 1).
///
/// A node that misses peers *searches* for them, in a group of its cluster's own. With --discover it also *announces*
/// itself to all nodes with its key: often while it is alone, and rarely afterwards, so that two clusters meet, too.
struct Discovery: Sendable {
    struct Situation {
        var alivePeers = 0
        /// Whether a member does not answer, or the cluster of the node's token has not answered yet.
        var missesPeers = false
        /// The node's LAN may be a modem's interface.
        var isMetered = false
    }

    enum Input {
        /// `hasLostOne`: peers may know this node only by an address that is gone.
        case addressesChanged(hasLostOne: Bool)
        /// The deadline has come, or the situation has changed.
        case tick
    }

    enum Effect { case search, announce }

    private let searches: Bool
    private var random: SplitMix64
    private var search: (since: Instant, next: Instant, wait: Duration)?
    private var wasAlone = true
    /// The time until which the node searches even if it has not missed a peer yet.
    private var doubtsUntil = Instant.zero
    private var nextAnnouncement: Instant?
    private var announcementWait = firstWait

    static let announcementGroup = IPv4Address(bits: 0xEFFF_4654)
    private static let firstWait = Duration.milliseconds(500)
    private static let maxWait = Duration.seconds(30)
    private static let meteredWait = Duration.seconds(600)
    private static let waitAmongPeers = Duration.seconds(120)

    init(searches: Bool, announces: Bool, seed: UInt64) {
        self.searches = searches
        nextAnnouncement = announces ? .zero : nil
        random = SplitMix64(seed: seed)
    }

    /// Returns the cluster's own multicast group, in 239.255.128.0/18. Other clusters on the LAN do not listen there,
    /// so they report no unknown key.
    static func searchGroup(of clusterID: UInt64) -> IPv4Address {
        IPv4Address(bits: 0xEFFF_8000 | UInt32(clusterID & 0x3FFF))
    }

    var nextDeadline: Instant? { [search?.next, nextAnnouncement].lazy.compactMap(\.self).min() }

    mutating func handle(_ input: Input, _ situation: Situation, at now: Instant) -> [Effect] {
        if case .addressesChanged(let hasLostOne) = input {
            if hasLostOne, situation.alivePeers > 0 { doubtsUntil = now + .seconds(2) }
            // By then the record with the new address is on the disk.
            let soon = now + .milliseconds(100)
            search = (now, min(soon, search?.next ?? soon), Self.firstWait)
        }
        return advanceSearch(situation, now) + advanceAnnouncements(isAlone: situation.alivePeers == 0, now)
    }

    private mutating func advanceSearch(_ situation: Situation, _ now: Instant) -> [Effect] {
        let isAlone = situation.alivePeers == 0
        defer { wasAlone = isAlone }
        guard searches, situation.missesPeers || now < doubtsUntil else {
            search = nil
            return []
        }
        // All members miss the same peer, so each searches less often in a large cluster.
        let share = Duration.seconds(1 + 2 * situation.alivePeers)
        if search == nil || isAlone && !wasAlone {
            let first = now + jittered(share)
            search = (now, min(first, search?.next ?? first), share)
        }
        guard let current = search, current.next <= now else { return [] }
        let isUrgent = isAlone && now - current.since < .seconds(600)
        let longest = situation.isMetered ? Self.meteredWait : isUrgent ? .seconds(3) : max(Self.maxWait, share)
        let wait = min(current.wait, longest)
        // The next search may have a higher limit.
        let backoff = Backoff(first: wait, doublings: 1)
        search = (current.since, now + jittered(wait), backoff.next(after: wait))
        return [.search]
    }

    private mutating func advanceAnnouncements(isAlone: Bool, _ now: Instant) -> [Effect] {
        guard let due = nextAnnouncement, due <= now else { return [] }
        if !isAlone {
            announcementWait = Self.waitAmongPeers
        } else if announcementWait == Self.waitAmongPeers {
            announcementWait = Self.firstWait
        } else {
            announcementWait = Backoff(first: Self.firstWait, limit: Self.maxWait).next(after: announcementWait)
        }
        nextAnnouncement = now + jittered(announcementWait)
        return [.announce]
    }

    private mutating func jittered(_ wait: Duration) -> Duration {
        wait * Double.random(in: 0.75..<1.25, using: &random)
    }
}

/// A multicast group on one interface.
package struct MulticastMembership: Hashable, Sendable {
    package let group: AnyIPAddress
    package let interfaceIndex: Int32

    package init(group: AnyIPAddress, interfaceIndex: Int32) {
        self.group = group
        self.interfaceIndex = interfaceIndex
    }

    /// Creates a membership on the LAN's interface. In an IPv6 LAN, the group is the link-local one in ff12::/96 that
    /// ends like the IPv4 group.
    init(_ group: IPv4Address, in lan: Underlay) {
        let ipv6 = IPv6Address(bits: 0xFF12 << 112 | UInt128(group.bits))
        self.init(group: lan.address.family == .v4 ? .v4(group) : .v6(ipv6), interfaceIndex: lan.interfaceIndex)
    }
}
