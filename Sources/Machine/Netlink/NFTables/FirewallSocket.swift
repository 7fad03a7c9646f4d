package import Addressing
internal import CNetlink
internal import Glibc

/// Changes the elements of nftables' sets, and the kernel's tracked connections, without starting a program. It
/// belongs to the network namespace of the thread that made it. Make a new one after an error.
package struct FirewallSocket: ~Copyable {
    /// An address of the table's family, and perhaps a second one of either.
    package typealias Element = [AnyIPAddress]

    private var socket: NetlinkSocket

    private let family: IPFamily
    private var header: nfgenmsg { nfgenmsg(nfgen_family: UInt8(family.number), version: 0, res_id: 0) }

    package init(_ family: IPFamily) throws(NetlinkError) {
        socket = try NetlinkSocket(family: NETLINK_NETFILTER)
        self.family = family
    }

    // MARK: Sets

    package mutating func elements(of set: String, in table: String) throws(NetlinkError) -> Set<Element> {
        let length = family.bitWidth / 8
        let elements = try socket.keys(of: set, in: FirewallTable(family: header.nfgen_family, name: table)) { key in
            [key.prefix(length), key.dropFirst(length)].compactMap { UnsafeRawBufferPointer(rebasing: $0).ip }
        }
        return Set(elements)
    }

    package mutating func add(_ elements: Set<Element>, to set: String, in table: String) throws(NetlinkError) {
        try change(NFT_MSG_NEWSETELEM, Array(elements), set, table)
    }

    package mutating func remove(_ elements: Set<Element>, from set: String, in table: String) throws(NetlinkError) {
        try change(NFT_MSG_DELSETELEM, Array(elements), set, table)
    }

    private mutating func change(
        _ kind: nf_tables_msg_types, _ elements: [Element], _ set: String, _ table: String
    ) throws(NetlinkError) {
        let keys = elements.map { $0.flatMap(\.networkBytes) }
        for request in TableRequest.elements(kind, keys, of: set, in: table) {
            let refusal = try socket.transact("change the set \(set)", [request], family: header.nfgen_family)
            if let refusal { throw refusal.error }
        }
    }

    // MARK: Connections

    /// Forgets the flows from a subnet out of the network that were neither translated nor answered. Only a flow's
    /// first packet passes the rules for NAT, so these would stay dead for as long as they send.
    package mutating func forgetUnansweredFlows(from subnet: AnyIPBlock, leaving network: AnyIPBlock)
        throws(NetlinkError)
    {
        try forgetFlows {
            subnet.contains($0.request.source) && !network.contains($0.request.destination)
                && !$0.isAnsweredOrMasqueraded
        }
    }

    /// Reads the tracked flows of this family, and keeps what `read` makes of each.
    package mutating func flows<Kept>(_ read: (TrackedFlow) -> Kept?) throws(NetlinkError) -> [Kept] {
        try dumpFlows { flow, _ in read(flow) }
    }

    /// - Parameter read: also gets the tuple by which the kernel finds the flow.
    private mutating func dumpFlows<Kept>(_ read: (TrackedFlow, UnsafeRawBufferPointer) -> Kept?) throws(NetlinkError)
        -> [Kept]
    {
        try socket.dump("connections", TrackedFlow.get, header, nil, answer: TrackedFlow.new) { message in
            let entry = message.payload.aligned(from: MemoryLayout<nfgenmsg>.size)
            guard let flow = TrackedFlow(entry), let tuple = entry.nested(TrackedFlow.originalTuple) else { return nil }
            return read(flow, tuple)
        }
    }

    /// The next packet of a forgotten flow begins a new one.
    package mutating func forgetFlows(where isStale: (TrackedFlow) -> Bool) throws(NetlinkError) {
        let tuples = try dumpFlows { flow, tuple in isStale(flow) ? Array(tuple) : nil }
        for tuple in tuples {
            do {
                try socket.change("forget a connection", TrackedFlow.delete, header) {
                    $0.put(Int(TrackedFlow.originalTuple) | Int(NLA_F_NESTED), bytes: tuple)
                }
            } catch {
                guard error.code == ENOENT else { throw error }
            }
        }
    }
}

extension NetlinkSocket {
    /// The keys of a set's elements.
    mutating func keys<Key>(of set: String, in table: FirewallTable, _ read: (UnsafeRawBufferPointer) -> Key)
        throws(NetlinkError) -> [Key]
    {
        try elements(of: set, in: table) { $0.nested(NFTA_SET_ELEM_KEY.rawValue, NFTA_DATA_VALUE.rawValue).map(read) }
    }

    /// - Parameter read: gets the attributes of each element.
    fileprivate mutating func elements<Element>(
        of set: String, in table: FirewallTable, _ read: (UnsafeRawBufferPointer) -> Element?
    ) throws(NetlinkError) -> [Element] {
        let header = nfgenmsg(nfgen_family: table.family, version: 0, res_id: 0)
        let lists: [[Element]] = try dump(
            "set \(set)", NFT_MSG_GETSETELEM.type, header, nil, answer: NFT_MSG_NEWSETELEM.type,
            names: [table.name, set]
        ) { message in
            let list = message.payload.aligned(from: 4).nested(NFTA_SET_ELEM_LIST_ELEMENTS.rawValue)
            guard let list else { return nil }
            return AttributeList(list).compactMap { read($0.value) }
        }
        return Array(lists.joined())
    }
}

/// An element of a set that rules fill, with a counter and a timeout.
package struct CountedElement: Sendable {
    /// Each field of a concatenation is padded to four bytes.
    package let key: [UInt8]
    package let packets: UInt64
    package let timeLeft: Duration
}

extension FirewallTable {
    /// ENOENT means that there is no such set.
    package func countedElements(of set: String) throws(NetlinkError) -> [CountedElement] {
        var socket = try NetlinkSocket(family: NETLINK_NETFILTER)
        return try socket.elements(of: set, in: self) { element in
            guard let key = element.nested(NFTA_SET_ELEM_KEY.rawValue, NFTA_DATA_VALUE.rawValue) else { return nil }
            let counter = element.nested(NFTA_SET_ELEM_EXPR.rawValue, NFTA_EXPR_DATA.rawValue)
            return CountedElement(
                key: Array(key), packets: counter?.nested(NFTA_COUNTER_PACKETS.rawValue)?.longNumber ?? 1,
                timeLeft: .milliseconds(element.nested(NFTA_SET_ELEM_EXPIRATION.rawValue)?.longNumber ?? 0))
        }
    }
}
