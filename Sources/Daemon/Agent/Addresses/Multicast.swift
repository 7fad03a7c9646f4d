internal import Addressing
internal import Dataplane
internal import Glibc

/// The multicast groups of the gossip socket (ip(7)).
struct Multicast: Sendable {
    struct Membership: Hashable {
        var group: IPv4Address
        var interfaceIndex: Int32
    }

    private let socket: UDPSocket
    private var joined: Set<Membership> = []

    init(_ socket: UDPSocket) {
        self.socket = socket
        // Without IP_MULTICAST_ALL the socket gets only its own groups, not those of other programs on the machine.
        for (option, value) in [(IP_MULTICAST_TTL, Int32(1)), (IP_MULTICAST_LOOP, 0), (IP_MULTICAST_ALL, 0)] {
            UDPSocket.set(socket.descriptor, Int32(IPPROTO_IP), option, value)
        }
    }

    /// Joins these groups and leaves all others.
    /// - Returns: the errno of a call that failed. 0 if none did.
    mutating func listen(to wanted: Set<Membership>) -> Int32 {
        for former in joined.subtracting(wanted) { _ = request(IP_DROP_MEMBERSHIP, former) }
        joined.formIntersection(wanted)
        var failure: Int32 = 0
        for membership in wanted.subtracting(joined) {
            let code = request(IP_ADD_MEMBERSHIP, membership)
            if code == 0 || code == EADDRINUSE { joined.insert(membership) } else { failure = code }
        }
        return failure
    }

    /// Makes the next datagrams for a group leave into this LAN. False if the interface is gone.
    func direct(_ group: IPv4Address, into lan: Underlay) -> Bool {
        request(IP_MULTICAST_IF, Membership(group: group, interfaceIndex: lan.interfaceIndex), from: lan.address) == 0
    }

    private func request(_ option: Int32, _ membership: Membership, from source: IPv4Address? = nil) -> Int32 {
        var request = ip_mreqn()
        request.imr_multiaddr.s_addr = membership.group.bits.bigEndian
        request.imr_address.s_addr = source?.bits.bigEndian ?? 0
        request.imr_ifindex = membership.interfaceIndex
        let length = socklen_t(MemoryLayout<ip_mreqn>.size)
        return setsockopt(socket.descriptor, Int32(IPPROTO_IP), option, &request, length) == 0 ? 0 : errno
    }
}
