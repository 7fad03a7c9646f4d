internal import CLinux
internal import CNetlink
internal import Glibc
internal import POSIX

/// A subscription to the changes of the firewall after which our rules may need a repair. In the network namespace of
/// the thread that made it. One thread reads it; any thread may cancel it.
///
/// The elements that this process changes in its sets do not count: that happens whenever a member joins, moves or
/// leaves.
package struct FirewallMonitor: ~Copyable {
    private let socket: NotificationSocket
    private let table: String
    /// The descriptor that last changed elements in this process. It is tried before all others.
    private var lastRequester: Int32 = -1
    package var cancellation: NetlinkMonitor.Cancellation { socket.cancellation }

    private static let elementChanges = [NFT_MSG_NEWSETELEM.type, NFT_MSG_DELSETELEM.type]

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
    package mutating func next() throws(NetlinkError) -> Bool {
        let table = table
        var own = lastRequester
        defer { lastRequester = own }
        return try socket.next(overrun: true) { bytes in
            var messages = NetlinkMessages(bytes)
            var hasChangedElements = false
            while let message = messages.next() {
                guard message.concernsRules(of: table) else { continue }
                guard Self.elementChanges.contains(Int(message.type)) else { return true }
                hasChangedElements = true
            }
            if messages.isMalformed { return true }
            guard hasChangedElements else { return nil }
            guard let requester = Self.ownRequester(of: bytes, trying: own) else { return true }
            own = requester
            return nil
        } ?? false
    }

    /// A datagram reports one transaction, and names the port of the socket that sent it (netlink(7), nlmsg_pid).
    /// - Returns: that socket's descriptor. Nil if it belongs to another process.
    private static func ownRequester(of datagram: UnsafeRawBufferPointer, trying likely: Int32) -> Int32? {
        let port = datagram.loadUnaligned(as: nlmsghdr.self).nlmsg_pid
        if netfilterPort(of: likely) == port { return likely }
        return Files.entries(of: "/proc/self/fd").compactMap { Int32($0) }.first { netfilterPort(of: $0) == port }
    }

    /// Returns the netlink port of a descriptor. Nil unless the descriptor is a socket of NETLINK_NETFILTER. Each
    /// netlink protocol has ports of its own.
    private static func netfilterPort(of descriptor: Int32) -> UInt32? {
        var address = sockaddr_nl()
        var length = socklen_t(MemoryLayout<sockaddr_nl>.size)
        let status = withUnsafeMutablePointer(to: &address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { getsockname(descriptor, $0, &length) }
        }
        guard status == 0, address.nl_family == AF_NETLINK else { return nil }
        var family: Int32 = 0
        length = socklen_t(MemoryLayout<Int32>.size)
        guard getsockopt(descriptor, SOL_SOCKET, SO_PROTOCOL, &family, &length) == 0 else { return nil }
        return family == NETLINK_NETFILTER ? address.nl_pid : nil
    }
}

extension NetlinkMessage {
    /// Whether our rules may have to be repaired. Another firewall's new chain or rule may drop or masquerade, and a
    /// rule that iptables deletes may be ours.
    func concernsRules(of ownTable: String) -> Bool {
        // Attribute 1 names the table in each message, after the four bytes of nfgenmsg (linux/netfilter/nfnetlink.h).
        let kind = Int(type)
        guard type >> 8 == NFNL_SUBSYS_NFTABLES, kind != NFT_MSG_NEWGEN.type, let family = payload.first,
            [FirewallTable.bothFamilies, FirewallTable.ipv4, FirewallTable.ipv6].contains(family),
            let name = attributes(after: 4).first(where: { $0.type == 1 })?.value.text
        else { return false }
        let table = FirewallTable(family: family, name: name)
        let isRemoval = [NFT_MSG_DELTABLE.type, NFT_MSG_DELCHAIN.type, NFT_MSG_DELRULE.type].contains(kind)
        let isRule = kind == NFT_MSG_NEWRULE.type || kind == NFT_MSG_DELRULE.type
        if kind == NFT_MSG_NEWCHAIN.type || OwnTable(table, of: ownTable) != nil { return true }
        if isRule, usesConnections { return true }
        // firewalld removes and adds rules of its own table when its settings change. Felt's zone follows the uplink's.
        if table.isOfFirewalld { return isRemoval || isRule }
        return family != FirewallTable.bothFamilies && ["filter", "raw"].contains(name) && (isRemoval || isRule)
    }

    /// Whether a rule has any expression of connection tracking or NAT, of nftables or of iptables. Whether the tunnel
    /// must be tracked for its sake is not decided here, but by the same check as at the start.
    private var usesConnections: Bool {
        let expressions = attributes(after: 4).first { UInt32($0.type) == NFTA_RULE_EXPRESSIONS.rawValue }?.value
        let names = ["\0ct\0", "\0nat\0", "\0conntrack\0", "\0state\0", "NAT\0", "NETMAP\0"]
        guard let expressions, let start = expressions.baseAddress else { return false }
        return names.contains { clinux_contains(start, expressions.count, $0, $0.utf8.count) }
    }
}
