internal import Addressing
internal import Dataplane
internal import Glibc
internal import Node
internal import POSIX

/// The multicast groups of the gossip socket (ip(7)).
struct Multicast: Sendable {
    private let socket: UDPSocket
    private var joined: Set<MulticastMembership> = []
    private var lastFailure: Int32 = 0

    init(_ socket: UDPSocket) {
        self.socket = socket
        // Without IP_MULTICAST_ALL the socket gets only its own groups, not those of other programs on the machine.
        for (option, value) in [(IP_MULTICAST_TTL, Int32(1)), (IP_MULTICAST_LOOP, 0), (IP_MULTICAST_ALL, 0)] {
            Socket.set(socket.descriptor, IPPROTO_IP, option, value)
        }
        for option in [IPV6_MULTICAST_LOOP, IPV6_MULTICAST_ALL] {
            Socket.set(socket.descriptor, IPPROTO_IPV6, option, 0)
        }
    }

    /// Joins these groups and leaves all others.
    /// - Returns: the errno of a call that failed, or 0 if none did. Nil if that is the same as the last time.
    mutating func listen(to wanted: Set<MulticastMembership>) -> Int32? {
        for previous in joined.subtracting(wanted) { _ = change(previous, joins: false) }
        joined.formIntersection(wanted)
        var failure: Int32 = 0
        for membership in wanted.subtracting(joined) {
            let code = change(membership, joins: true)
            if code == 0 || code == EADDRINUSE { joined.insert(membership) } else { failure = code }
        }
        defer { lastFailure = failure }
        return failure == lastFailure ? nil : failure
    }

    /// Makes the next datagrams for a group leave into this LAN. False if the interface is gone.
    func direct(_ group: AnyIPAddress, into lan: Underlay) -> Bool {
        guard group.family == .v4 else {
            return Socket.set(socket.descriptor, IPPROTO_IPV6, IPV6_MULTICAST_IF, lan.interfaceIndex)
        }
        return request(
            IP_MULTICAST_IF, MulticastMembership(group: group, interfaceIndex: lan.interfaceIndex), from: lan.address)
            == 0
    }

    private func change(_ membership: MulticastMembership, joins: Bool) -> Int32 {
        guard let group = membership.group.v6 else {
            return request(joins ? IP_ADD_MEMBERSHIP : IP_DROP_MEMBERSHIP, membership)
        }
        // An ipv6_mreq.
        let request = group.networkBytes + withUnsafeBytes(of: membership.interfaceIndex) { Array($0) }
        let option = joins ? IPV6_JOIN_GROUP : IPV6_LEAVE_GROUP
        return Socket.set(socket.descriptor, IPPROTO_IPV6, option, bytes: request) ? 0 : errno
    }

    private func request(_ option: Int32, _ membership: MulticastMembership, from source: AnyIPAddress? = nil) -> Int32
    {
        var request = ip_mreqn()
        request.imr_multiaddr.s_addr = membership.group.v4?.bits.bigEndian ?? 0
        request.imr_address.s_addr = source?.v4?.bits.bigEndian ?? 0
        request.imr_ifindex = membership.interfaceIndex
        return Socket.set(socket.descriptor, IPPROTO_IP, option, structure: request) ? 0 : errno
    }
}
