package import Addressing
internal import CLinux
internal import CNetlink
internal import Glibc
internal import POSIX

/// A netlink socket, of rtnetlink unless said otherwise, in the network namespace of the thread that made it. Used by
/// one thread at a time.
///
/// After an error, make a new socket: an abandoned dump keeps the kernel busy, and its answers may still arrive.
package struct NetlinkSocket: ~Copyable {
    private let handle: OpaquePointer
    private let incoming: UnsafeMutableRawBufferPointer
    private var requests: RequestBuffer
    private var sequence: UInt32 = 0
    /// The most requests that can each be answered by an error without overrunning the receive buffer.
    private let maxRequestsPerSend: Int

    /// Bytes of requests in one send, far below the default send buffer of 208 KiB.
    private static let sendCapacity = 64 << 10
    /// Bytes for an incoming datagram. No dump answers with larger datagrams (NLMSG_GOODSIZE,
    /// net/netlink/af_netlink.c).
    private static let receiveCapacity = 64 << 10
    private static let receiveBuffer: Int32 = 4 << 20
    /// The most that an answer takes of the receive buffer. Its memory counts, not its length.
    private static let answerCharge = 2048
    /// The kernel answers within the send; the timeout only keeps a bug from hanging the thread.
    private static let timeout = Duration.seconds(10)
    /// How often a dump is repeated that the kernel calls inconsistent (NLM_F_DUMP_INTR).
    private static let maxAttempts = 20
    /// RTEXT_FILTER_SKIP_STATS: counters make up most of a link's message.
    private static let skipStatistics: UInt32 = 1 << 3

    package init() throws(NetlinkError) { try self.init(family: NETLINK_ROUTE) }

    /// - Parameter family: NETLINK_ROUTE or NETLINK_GENERIC.
    init(family: Int32) throws(NetlinkError) {
        let operation = "open a netlink socket"
        guard let handle = mnl_socket_open2(family, Int32(SOCK_CLOEXEC.rawValue)) else {
            throw NetlinkError(operation: operation, code: errno)
        }
        guard mnl_socket_bind(handle, 0, pid_t(MNL_SOCKET_AUTOPID)) == 0 else {
            let code = errno
            mnl_socket_close(handle)
            throw NetlinkError(operation: operation, code: code)
        }
        for option in [NETLINK_EXT_ACK, NETLINK_CAP_ACK, NETLINK_GET_STRICT_CHK] {
            var on: Int32 = 1
            // An old kernel without one of them sends more than was asked for, and answers are filtered again.
            _ = mnl_socket_setsockopt(handle, Int32(option), &on, socklen_t(MemoryLayout<Int32>.size))
        }
        let descriptor = mnl_socket_get_fd(handle)
        Socket.setTimeout(descriptor, Self.timeout, for: SO_RCVTIMEO)
        let granted = setReceiveBuffer(of: descriptor, bytes: Self.receiveBuffer)
        self.handle = handle
        incoming = .allocate(byteCount: Self.receiveCapacity, alignment: 8)
        requests = RequestBuffer(capacity: Self.sendCapacity)
        maxRequestsPerSend = min(max(granted / 2 / Self.answerCharge, 8), 2048)
    }

    deinit {
        mnl_socket_close(handle)
        incoming.deallocate()
    }

    /// Whether this thread may change the network: CAP_NET_ADMIN (capabilities(7)) is in its effective set.
    package static var mayChangeNetwork: Bool { clinux_has_effective_capability(clinux_cap_net_admin) }

    /// The port that the kernel names in notifications about this socket's changes (netlink(7), nl_pid).
    package var port: UInt32 { mnl_socket_get_portid(handle) }

    // MARK: Changing

    /// Makes the changes in order, many in one send, and waits until the kernel has made the last.
    ///
    /// Only the last of a send asks for an acknowledgement. The kernel works through a datagram in order, goes on after
    /// a failure, and reports each failure anyway.
    /// - Returns: the changes that the kernel refused, in order.
    /// - Throws: if the socket fails. Then it is unknown which changes were made.
    package mutating func commit(_ changes: [KernelChange]) throws(NetlinkError) -> [ChangeFailure] {
        var failures: [ChangeFailure] = []
        var next = 0
        while next < changes.count {
            let start = next
            requests.removeAll()
            while next < changes.count, next - start < maxRequestsPerSend, requests.hasRoom {
                requests.append(changes[next], sequence: sequence &+ UInt32(next - start))
                next += 1
            }
            requests.acknowledgeLast()
            let (first, count) = (sequence, next - start)
            sequence &+= UInt32(count)
            try exchange("change the network") { message in
                let position = Int(message.sequence &- first)
                guard Int32(message.type) == NLMSG_ERROR, position < count else { return false }
                let (code, text) = message.errorReport()
                if code != 0 {
                    failures.append(ChangeFailure(change: changes[start + position], code: code, kernelText: text))
                }
                return position == count - 1
            }
        }
        return failures
    }

    // MARK: Reading tables

    package mutating func links() throws(NetlinkError) -> [Link] {
        try dump("links", RTM_GETLINK, ifinfomsg(), (IFLA_EXT_MASK, Self.skipStatistics)) { Link($0) }
    }

    /// The addresses of one family on one device, or on all.
    package mutating func addresses(of interfaceIndex: Int32? = nil, family: IPFamily = .v4) throws(NetlinkError)
        -> [InterfaceAddress]
    {
        var header = ifaddrmsg()
        header.ifa_family = UInt8(family.number)
        header.ifa_index = UInt32(bitPattern: interfaceIndex ?? 0)
        return try dump("addresses", RTM_GETADDR, header, nil) { message in
            InterfaceAddress(message).flatMap {
                interfaceIndex ?? $0.interfaceIndex == $0.interfaceIndex && $0.address.family == family ? $0 : nil
            }
        }
    }

    /// The IPv4 addresses at the other end of a veth. Reading another namespace takes CAP_NET_ADMIN.
    package mutating func addresses(beyond link: Link, family: IPFamily = .v4) throws(NetlinkError)
        -> [InterfaceAddress]
    {
        guard let index = link.peerIndex, let namespace = link.peerNamespace, namespace >= 0 else { return [] }
        var header = ifaddrmsg()
        header.ifa_family = UInt8(family == .v4 ? AF_INET : AF_INET6)
        return try dump("addresses", RTM_GETADDR, header, (IFA_TARGET_NETNSID, UInt32(namespace))) { message in
            InterfaceAddress(message).flatMap { $0.interfaceIndex == index ? $0 : nil }
        }
    }

    /// The addresses of both families.
    package mutating func allAddresses(of interfaceIndex: Int32? = nil) throws(NetlinkError) -> [InterfaceAddress] {
        var all: [InterfaceAddress] = []
        for family in IPFamily.inKernel { all += try addresses(of: interfaceIndex, family: family) }
        return all
    }

    /// The main table's routes of both families.
    package mutating func allRoutes(routeProtocol: UInt8? = nil, where isWanted: (Route) -> Bool) throws(NetlinkError)
        -> [Route]
    {
        var all: [Route] = []
        for family in IPFamily.inKernel {
            all += try routes(family: family, routeProtocol: routeProtocol, where: isWanted)
        }
        return all
    }

    /// The routes of one family and table, of one protocol or of all, that satisfy `isWanted`.
    package mutating func routes(
        family: IPFamily = .v4, table: UInt32 = Route.mainTable, routeProtocol: UInt8? = nil,
        where isWanted: (Route) -> Bool = { _ in true }
    ) throws(NetlinkError) -> [Route] {
        var header = rtmsg()
        header.rtm_family = UInt8(family.number)
        header.rtm_protocol = routeProtocol ?? 0
        do {
            return try dump("routes", RTM_GETROUTE, header, (Int(RTA_TABLE.rawValue), table)) { message in
                guard let route = Route(message), route.table == table, route.destination.base.family == family,
                    routeProtocol ?? route.routeProtocol == route.routeProtocol, isWanted(route)
                else { return nil }
                return route
            }
        } catch  where error.code == ENOENT {
            // A table that never had a route does not exist.
            return []
        }
    }

    /// The neighbours of one device and family that satisfy `isWanted`.
    package mutating func neighbours(
        of interfaceIndex: Int32, family: IPFamily = .v4,
        where isWanted: (Neighbour) -> Bool = { _ in true }
    ) throws(NetlinkError) -> [Neighbour] {
        try dumpNeighbours(family.number, of: interfaceIndex) { message in
            Neighbour(message).flatMap { $0.interfaceIndex == interfaceIndex && isWanted($0) ? $0 : nil }
        }
    }

    /// The forwarding entries of one VXLAN device that satisfy `isWanted`.
    package mutating func forwardingEntries(
        of interfaceIndex: Int32, where isWanted: (ForwardingEntry) -> Bool = { _ in true }
    ) throws(NetlinkError) -> [ForwardingEntry] {
        try dumpNeighbours(AF_BRIDGE, of: interfaceIndex) { message in
            ForwardingEntry(message).flatMap { $0.interfaceIndex == interfaceIndex && isWanted($0) ? $0 : nil }
        }
    }

    private mutating func dumpNeighbours<Element>(
        _ family: Int32, of interfaceIndex: Int32, _ read: (NetlinkMessage) -> Element?
    ) throws(NetlinkError) -> [Element] {
        var header = ndmsg()
        header.ndm_family = UInt8(family)
        let attribute = (NDA_IFINDEX, UInt32(bitPattern: interfaceIndex))
        return try dump(
            family != AF_BRIDGE ? "neighbours" : "forwarding entries", RTM_GETNEIGH, header, attribute, read)
    }

    /// Reads a table. The kernel filters by the header and the attribute if it can.
    /// - Parameters:
    ///   - type: RTM_GET…, or the number of a generic family.
    ///   - answer: the type of the answers. Nil for RTM_GET…: the kernel answers with RTM_NEW…, which is two less.
    ///   - names: the attributes from number 1 on, by which nftables finds a table and an object in it.
    mutating func dump<Header: BitwiseCopyable, Element>(
        _ table: String, _ type: Int, _ header: Header, _ attribute: (type: Int, value: UInt32)?, answer: Int? = nil,
        names: [String] = [], _ read: (NetlinkMessage) -> Element?
    ) throws(NetlinkError) -> [Element] {
        let operation = "read the \(table)"
        var elements: [Element] = []
        for _ in 0..<Self.maxAttempts {
            elements.removeAll(keepingCapacity: true)
            let sequence = appendRequest(type, flags: NLM_F_DUMP, header) { message in
                if let attribute { message.put(attribute.type, attribute.value) }
                for (index, name) in names.enumerated() { message.put(index + 1, bytes: Array(name.utf8) + [0]) }
            }
            var isConsistent = true
            var failure: (code: Int32, text: String?)?
            try exchange(operation) { message in
                guard message.sequence == sequence else { return false }
                if message.flags & UInt16(NLM_F_DUMP_INTR) != 0 { isConsistent = false }
                switch Int32(message.type) {
                case NLMSG_DONE:
                    let code = message.payload.integer(at: 0, as: Int32.self) ?? 0
                    if code < 0 { failure = (code == .min ? EBADMSG : -code, nil) }
                    return true
                case NLMSG_ERROR:
                    failure = message.errorReport()
                    return true
                default:
                    if Int(message.type) == answer ?? type - 2, let element = read(message) { elements.append(element) }
                    return false
                }
            }
            if let failure { throw NetlinkError(operation: operation, code: failure.code, kernelText: failure.text) }
            if isConsistent { return elements }
        }
        throw NetlinkError(
            operation: operation, code: EAGAIN,
            kernelText: "it changed while it was read, \(Self.maxAttempts) times")
    }

    // MARK: Looking up one object

    package mutating func link(index: Int32) throws(NetlinkError) -> Link? {
        try index > 0 ? link(index: index, name: nil) : nil
    }

    package mutating func link(named name: String) throws(NetlinkError) -> Link? {
        try (1...15).contains(name.utf8.count) ? link(index: 0, name: name) : nil
    }

    private mutating func link(index: Int32, name: String?) throws(NetlinkError) -> Link? {
        var header = ifinfomsg()
        header.ifi_index = index
        let answer = try ask("read a link", RTM_GETLINK, header) { message in
            if let name { message.put(IFLA_IFNAME, name: name) }
            message.put(IFLA_EXT_MASK, Self.skipStatistics)
        }
        switch answer {
        case .success(let message): return Link(message)
        case .failure(let error) where error.code == ENODEV: return nil
        case .failure(let error): throw error
        }
    }

    /// Whether this namespace has a number for another one. The kernel gives one to each namespace at the far end of a
    /// link when the links are read.
    /// - Parameter descriptor: an open file of the other namespace.
    package mutating func knows(namespace descriptor: Int32) throws(NetlinkError) -> Bool {
        // NETNSA_FD (linux/net_namespace.h).
        try knowsNamespace(attribute: 3, descriptor)
    }

    /// The same for the namespace of a process. This needs no permission to inspect the process.
    package mutating func knowsNamespace(ofProcess process: Int32) throws(NetlinkError) -> Bool {
        // NETNSA_PID.
        try knowsNamespace(attribute: 2, process)
    }

    private mutating func knowsNamespace(attribute: Int, _ value: Int32) throws(NetlinkError) -> Bool {
        let answer = try ask("read a namespace's number", RTM_GETNSID, UInt32(0)) { $0.put(attribute, value) }.get()
        // NETNSA_NSID.
        return answer.attributes(after: 4).contains { $0.type == 1 && $0.value.integer(at: 0, as: Int32.self) != -1 }
    }

    /// How the kernel would send a packet to an address. Nil if the address is unreachable.
    package mutating func lookup(_ address: AnyIPAddress) throws(NetlinkError) -> Route? {
        try route(to: address, flags: 0)
    }

    /// How the kernel would send a packet to an address out of one device. Nil if none of the device's routes leads
    /// there: then the kernel would treat the address as on-link.
    package mutating func lookup(_ address: AnyIPAddress, over device: Int32) throws(NetlinkError) -> Route? {
        guard try route(to: address, device: device, flags: RTM_F_FIB_MATCH) != nil else { return nil }
        return try route(to: address, device: device, flags: 0)
    }

    /// The entry of the kernel's tables that a packet to an address uses. Nil if there is none, or if it refuses the
    /// packet (blackhole, unreachable, prohibit).
    package mutating func route(to address: AnyIPAddress, from source: AnyIPAddress? = nil) throws(NetlinkError)
        -> Route?
    {
        try route(to: address, from: source, flags: RTM_F_FIB_MATCH)
    }

    private mutating func route(
        to address: AnyIPAddress, from source: AnyIPAddress? = nil, device: Int32 = 0, flags: Int32
    ) throws(NetlinkError) -> Route? {
        var header = rtmsg()
        header.rtm_family = UInt8(address.family.number)
        header.rtm_dst_len = UInt8(address.family.bitWidth)
        header.rtm_src_len = UInt8(source?.family.bitWidth ?? 0)
        // IPv6 always names the table, and refuses the flag.
        header.rtm_flags = UInt32(address.family == .v4 ? RTM_F_LOOKUP_TABLE | flags : flags)
        let answer = try ask("look up a route", RTM_GETROUTE, header) { message in
            message.put(Int(RTA_DST.rawValue), address)
            if let source { message.put(Int(RTA_SRC.rawValue), source) }
            if device != 0 { message.put(Int(RTA_OIF.rawValue), device) }
        }
        guard case .success(let message) = answer else { return nil }
        return Route(message)
    }

    // MARK: Messages

    /// Sends one request.
    /// - Returns: the answer, which is valid until the next request, or the kernel's refusal.
    mutating func ask<Header: BitwiseCopyable>(
        _ operation: String, _ type: Int, _ header: Header, _ attributes: (UnsafeMutablePointer<nlmsghdr>) -> Void
    ) throws(NetlinkError) -> Result<NetlinkMessage, NetlinkError> {
        let sequence = appendRequest(type, flags: 0, header, attributes)
        var answer: Result<NetlinkMessage, NetlinkError>?
        try exchange(operation) { message in
            guard message.sequence == sequence else { return false }
            answer = .success(message)
            if Int32(message.type) == NLMSG_ERROR {
                let (code, text) = message.errorReport()
                answer = .failure(NetlinkError(operation: operation, code: code, kernelText: text))
            }
            return true
        }
        return answer ?? .failure(NetlinkError(operation: operation, code: EBADMSG))
    }

    /// Sends one request that changes something, and waits until the kernel has made the change.
    mutating func change<Header: BitwiseCopyable>(
        _ operation: String, _ type: Int, _ header: Header, flags: Int32 = 0,
        _ attributes: (UnsafeMutablePointer<nlmsghdr>) -> Void
    ) throws(NetlinkError) {
        let sequence = appendRequest(type, flags: NLM_F_ACK | flags, header, attributes)
        var report: (code: Int32, text: String?) = (0, nil)
        try exchange(operation) { message in
            guard message.sequence == sequence, Int32(message.type) == NLMSG_ERROR else { return false }
            report = message.errorReport()
            return true
        }
        if report.code != 0 { throw NetlinkError(operation: operation, code: report.code, kernelText: report.text) }
    }

    /// Makes all changes of nftables or none. It takes them only in one datagram, between the two marks of a
    /// transaction.
    /// - Parameter generation: the kernel refuses with ERESTART unless the ruleset still has this one.
    /// - Returns: the kernel's first refusal, with the index of the request if one is at fault.
    mutating func transact(
        _ operation: String, _ changes: [TableRequest], family: UInt8, generation: UInt32? = nil
    ) throws(NetlinkError) -> (request: Int?, error: NetlinkError)? {
        // The marks need room, too.
        let size = changes.reduce(1024) { $0 + $1.size }
        if size > Self.sendCapacity {
            requests = RequestBuffer(capacity: size)
            Socket.set(mnl_socket_get_fd(handle), SOL_SOCKET, SO_SNDBUFFORCE, Int32(clamping: size))
        }
        let mark = nfgenmsg(nfgen_family: 0, version: 0, res_id: UInt16(NFNL_SUBSYS_NFTABLES).bigEndian)
        // NFNL_MSG_BATCH_BEGIN.
        let begin = appendRequest(Int(NLMSG_MIN_TYPE), flags: 0, mark) { message in
            if let generation { message.put(Int(NFNL_BATCH_GENID.rawValue), generation.bigEndian) }
        }
        let header = nfgenmsg(nfgen_family: family, version: 0, res_id: 0)
        for change in changes {
            requests.append(type: change.type, flags: change.flags, sequence: sequence, header: header) { message in
                for attribute in change.attributes { message.put(Int(attribute.type), bytes: attribute.value) }
            }
            sequence &+= 1
        }
        requests.acknowledgeLast()
        // NFNL_MSG_BATCH_END.
        requests.append(type: Int(NLMSG_MIN_TYPE) + 1, flags: 0, sequence: begin, header: mark)
        var refusal: (request: Int?, error: NetlinkError)?
        try exchange(operation) { message in
            let position = Int(message.sequence &- begin)
            guard Int32(message.type) == NLMSG_ERROR, position <= changes.count else { return false }
            let (code, text) = message.errorReport()
            guard code != 0 else { return position == changes.count }
            let error = NetlinkError(operation: operation, code: code, kernelText: text)
            refusal = (position == 0 ? nil : position - 1, error)
            return true
        }
        return refusal
    }

    /// Makes one request the only one in the buffer.
    /// - Returns: its sequence number.
    private mutating func appendRequest<Header: BitwiseCopyable>(
        _ type: Int, flags: Int32, _ header: Header, _ attributes: (UnsafeMutablePointer<nlmsghdr>) -> Void
    ) -> UInt32 {
        defer { sequence &+= 1 }
        requests.removeAll()
        requests.append(type: type, flags: flags, sequence: sequence, header: header, attributes: attributes)
        return sequence
    }

    /// Sends the buffer in one datagram and reads messages until `isLast` returns true.
    private func exchange(_ operation: String, until isLast: (NetlinkMessage) -> Bool) throws(NetlinkError) {
        do throws(SystemFailure) {
            let bytes = requests.bytes
            try systemCall("sendto") { mnl_socket_sendto(handle, bytes.baseAddress, bytes.count) }
            while true {
                var messages = NetlinkMessages(
                    try receiveDatagram(from: mnl_socket_get_fd(handle), into: incoming, flags: 0))
                while let message = messages.next() { if isLast(message) { return } }
                if messages.isMalformed { throw SystemFailure(call: "recvfrom", code: EBADMSG) }
            }
        } catch {
            throw NetlinkError(operation: operation, code: error.code)
        }
    }
}

extension IPFamily {
    /// A kernel may be built or booted without IPv6.
    package static let inKernel: [IPFamily] = Files.exists("/proc/sys/net/ipv6") ? [.v4, .v6] : [.v4]
}

/// A request that the kernel refused, or a netlink socket that failed.
package struct NetlinkError: Error, Hashable, Sendable, CustomStringConvertible {
    /// Completes the sentence "cannot …".
    package var operation: String
    /// The positive errno.
    package var code: Int32
    /// The kernel's message (NLMSGERR_ATTR_MSG, linux/netlink.h).
    package var kernelText: String?

    package var description: String { "cannot \(operation): \(Self.reason(code, kernelText))" }

    /// "kernel text (No such device)", or the errno's text alone.
    static func reason(_ code: Int32, _ kernelText: String?) -> String {
        kernelText.map { "\($0) (\(errorText(code)))" } ?? errorText(code)
    }
}

/// Asks for a receive buffer beyond net.core.rmem_max, which takes CAP_NET_ADMIN, or else for what is allowed.
/// - Returns: the granted size in bytes of the kernel's accounting.
@discardableResult
func setReceiveBuffer(of descriptor: Int32, bytes: Int32) -> Int {
    Socket.setReceiveBuffer(descriptor, bytes: bytes)
    var granted: Int32 = 0
    var length = socklen_t(MemoryLayout<Int32>.size)
    getsockopt(descriptor, SOL_SOCKET, SO_RCVBUF, &granted, &length)
    return Int(granted)
}

/// Receives one datagram from the kernel. Datagrams of other processes are ignored.
func receiveDatagram(
    from descriptor: Int32, into buffer: UnsafeMutableRawBufferPointer, flags: Int32
) throws(SystemFailure) -> UnsafeRawBufferPointer {
    while true {
        var sender = sockaddr_nl()
        var length = socklen_t(MemoryLayout<sockaddr_nl>.size)
        let count = try systemCall("recvfrom") {
            withUnsafeMutablePointer(to: &sender) { pointer in
                pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                    recvfrom(descriptor, buffer.baseAddress, buffer.count, flags | Int32(MSG_TRUNC), $0, &length)
                }
            }
        }
        guard length == socklen_t(MemoryLayout<sockaddr_nl>.size), sender.nl_pid == 0 else { continue }
        guard count <= buffer.count else { throw SystemFailure(call: "recvfrom", code: EMSGSIZE) }
        return UnsafeRawBufferPointer(rebasing: buffer[..<count])
    }
}
