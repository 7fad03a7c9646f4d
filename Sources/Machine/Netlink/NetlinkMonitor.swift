internal import CLinux
internal import CNetlink
internal import Glibc
internal import POSIX

/// A subscription to the kernel's changes of links, addresses, routes, neighbours, forwarding entries and
/// IP settings, in the network namespace of the thread that made it. One thread reads it; any thread may cancel it.
package struct NetlinkMonitor: ~Copyable {
    private let socket: NotificationSocket
    package var cancellation: Cancellation { socket.cancellation }
    /// Decides which notifications the kernel sends. All, until it is given a rule.
    package let gate: NotificationGate

    private static let groups = [
        RTNLGRP_LINK, RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV4_ROUTE, RTNLGRP_NEIGH, RTNLGRP_IPV4_NETCONF, RTNLGRP_IPV6_IFADDR,
        RTNLGRP_IPV6_ROUTE, RTNLGRP_IPV6_NETCONF,
    ]

    /// Subscribes. Read the kernel's state afterwards, so that no change is missed.
    package init() throws(NetlinkError) {
        // Room for some ten thousand notifications.
        socket = try NotificationSocket(
            family: NETLINK_ROUTE, groups: Self.groups.map(\.rawValue), receiveBuffer: 8 << 20)
        gate = socket.gate
    }

    /// Waits for changes.
    /// - Returns: at least one notification; `.overrun` if some were lost. Nil once cancelled.
    /// - Throws: if the socket is unusable.
    package func next() throws(NetlinkError) -> [NetlinkNotification]? {
        try socket.next(overrun: [.overrun]) { bytes in
            let notifications = NetlinkNotification.all(in: bytes)
            return notifications.isEmpty ? nil : notifications
        }
    }

    /// Ends `next()` for good. Usable on any thread.
    package final class Cancellation: Sendable {
        /// An eventfd that stays readable once written.
        fileprivate let event: Descriptor

        fileprivate init(event: consuming Descriptor) { self.event = event }

        package func cancel() { clinux_eventfd_signal(event.number) }
    }
}

/// A netlink socket that receives the notifications of multicast groups.
struct NotificationSocket: ~Copyable {
    private let socket: Descriptor
    private let buffer: UnsafeMutableRawBufferPointer
    let gate: NotificationGate
    let cancellation: NetlinkMonitor.Cancellation

    /// - Parameters:
    ///   - family: NETLINK_ROUTE and so on.
    ///   - groups: numbers of multicast groups, from 1 to 32.
    ///   - receiveBuffer: bytes.
    init(family: Int32, groups: [UInt32], receiveBuffer: Int32) throws(NetlinkError) {
        do {
            let socket = try Descriptor(socket: AF_NETLINK, SOCK_RAW, protocol: family)
            var address = sockaddr_nl()
            address.nl_family = sa_family_t(AF_NETLINK)
            address.nl_groups = groups.reduce(0) { $0 | 1 << ($1 - 1) }
            try socket.bind(to: address)
            let event = Descriptor(owning: Int32(try systemCall("eventfd") { Int(clinux_eventfd()) }))
            setReceiveBuffer(of: socket.number, bytes: receiveBuffer)
            gate = try NotificationGate(of: socket)
            self.socket = socket
            cancellation = NetlinkMonitor.Cancellation(event: event)
            buffer = .allocate(byteCount: 64 << 10, alignment: 8)
        } catch {
            throw NetlinkError(operation: "subscribe to netlink notifications", code: error.code)
        }
    }

    deinit { buffer.deallocate() }

    /// Waits until `read` returns a value for a datagram.
    /// - Parameter overrun: the result if notifications were lost.
    /// - Returns: nil once cancelled.
    /// - Throws: if the socket is unusable.
    func next<Value>(overrun: Value, _ read: (UnsafeRawBufferPointer) -> Value?) throws(NetlinkError) -> Value? {
        while true {
            var polled = [
                pollfd(fd: cancellation.event.number, events: Int16(POLLIN), revents: 0),
                pollfd(fd: socket.number, events: Int16(POLLIN), revents: 0),
            ]
            do {
                try systemCall("poll") { Int(poll(&polled, 2, -1)) }
                if polled[0].revents != 0 { return nil }
                let bytes = try receiveDatagram(from: socket.number, into: buffer, flags: Int32(MSG_DONTWAIT))
                if let value = read(bytes) { return value }
            } catch {
                switch error.code {
                case EAGAIN: continue
                // Memory is short, or the limit of open files is too low. Both may pass.
                case _ where error.call == "poll": sleep(1)
                case ENOBUFS, EMSGSIZE: return overrun
                default: throw NetlinkError(operation: "read netlink notifications", code: error.code)
                }
            }
        }
    }
}
