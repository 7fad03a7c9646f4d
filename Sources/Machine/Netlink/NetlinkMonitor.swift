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

/// A subscription to changes of the firewall: of our nftables table, of tables whose name is its name, a dash and more,
/// and of other tables where our rules may have been removed or become necessary. In the network namespace of the
/// thread that made it. One thread reads it; any thread may cancel it.
package struct FirewallMonitor: ~Copyable {
    private let socket: NotificationSocket
    private let table: String
    package var cancellation: NetlinkMonitor.Cancellation { socket.cancellation }

    /// Subscribes, which takes CAP_NET_ADMIN.
    package init(table: String) throws(NetlinkError) {
        // NFNLGRP_NFTABLES (linux/netfilter/nfnetlink.h).
        socket = try NotificationSocket(family: NETLINK_NETFILTER, groups: [7], receiveBuffer: 1 << 20)
        // Last, because Swift 6.2 releases it twice if the initializer of a noncopyable type throws afterwards.
        self.table = table
    }

    /// Waits for such a change.
    /// - Returns: false once cancelled.
    /// - Throws: if the socket is unusable.
    package func next() throws(NetlinkError) -> Bool {
        let table = table
        return try socket.next(overrun: true) { bytes in
            var messages = NetlinkMessages(bytes)
            while let message = messages.next() {
                if message.concernsRules(of: table) { return true }
            }
            return messages.isMalformed ? true : nil
        } ?? false
    }
}

extension NetlinkMessage {
    /// Whether our rules may have to be repaired. Another firewall's new chain or rule may drop or masquerade, and a
    /// rule that iptables deletes may be ours.
    func concernsRules(of ownTable: String) -> Bool {
        // NFNL_SUBSYS_NFTABLES, and NFPROTO_INET, IPV4 or IPV6. Attribute 1 names the table in each message, after
        // the four bytes of nfgenmsg (linux/netfilter/nfnetlink.h, nf_tables.h).
        guard type >> 8 == 10, let family = payload.first, [1, 2, 10].contains(family),
            let table = attributes(after: 4).first(where: { $0.type == 1 })?.value.text
        else { return false }
        return switch type & 0xFF {
        case 15: false  // NFT_MSG_NEWGEN
        case 12: false  // NFT_MSG_NEWSETELEM, at every join
        case 3: true  // NFT_MSG_NEWCHAIN
        // NFT_MSG_NEWRULE with an expression that may depend on the tunnel's packets being tracked.
        case 6 where ["\0ct\0", "\0conntrack\0", "\0state\0", "NAT\0"].contains(where: { payload.contains($0.utf8) }):
            true
        case _ where family == 1 && (table == ownTable + "-names" || table.hasPrefix(ownTable + "-access.")): true
        // firewalld removes and adds rules of its own table when its settings change.
        case let kind where family == 1 && table == "firewalld": [2, 5, 8].contains(kind)
        case let kind where family != 1:
            // NFT_MSG_DELTABLE, DELCHAIN, NEWRULE and DELRULE.
            table == ownTable || table.hasPrefix(ownTable + "-")
                || ["filter", "raw"].contains(table) && [2, 5, 6, 8].contains(kind)
        default: false
        }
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
            let type = Int32(SOCK_RAW.rawValue | SOCK_CLOEXEC.rawValue)
            let socket = Descriptor(
                owning: Int32(try systemCall("socket") { Int(Glibc.socket(AF_NETLINK, type, family)) }))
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
                case ENOBUFS, EMSGSIZE: return overrun
                default: throw NetlinkError(operation: "read netlink notifications", code: error.code)
                }
            }
        }
    }
}
