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
            subnet.contains($0.source) && !network.contains($0.destination) && !$0.isAnsweredOrMasqueraded
        }
    }

    /// The next packet of a forgotten flow begins a new one.
    package mutating func forgetFlows(where isStale: (TrackedFlow) -> Bool) throws(NetlinkError) {
        // IPCTNL_MSG_CT_NEW, GET and DELETE, and CTA_* (linux/netfilter/nfnetlink_conntrack.h).
        let (new, get, delete) = (0x100, 0x101, 0x102)
        let (original, reply, status, addresses): (UInt32, UInt32, UInt32, UInt32) = (1, 2, 3, 1)
        // CTA_IP_V4_SRC or CTA_IP_V6_SRC. The destination is next.
        let first: UInt32 = family == .v4 ? 1 : 3
        let tuples: [[UInt8]] = try socket.dump("connections", get, header, nil, answer: new) { message in
            let entry = message.payload.aligned(from: 4)
            guard let tuple = entry.nested(original), let source = tuple.nested(addresses, first)?.ip,
                let destination = tuple.nested(addresses, first + 1)?.ip,
                let replySource = entry.nested(reply, addresses, first)?.ip,
                let replyDestination = entry.nested(reply, addresses, first + 1)?.ip,
                let bits = entry.nested(status)?.integer(at: 0, as: UInt32.self)
            else { return nil }
            let flow = TrackedFlow(
                source: source, destination: destination, replySource: replySource, replyDestination: replyDestination,
                status: UInt32(bigEndian: bits))
            return isStale(flow) ? Array(tuple) : nil
        }
        for tuple in tuples {
            do {
                try socket.change("forget a connection", delete, header) {
                    $0.put(Int(original) | Int(NLA_F_NESTED), bytes: tuple)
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
        let header = nfgenmsg(nfgen_family: table.family, version: 0, res_id: 0)
        let lists: [[Key]] = try dump(
            "set \(set)", NFT_MSG_GETSETELEM.type, header, nil, answer: NFT_MSG_NEWSETELEM.type,
            names: [table.name, set]
        ) { message in
            let list = message.payload.aligned(from: 4).nested(NFTA_SET_ELEM_LIST_ELEMENTS.rawValue)
            guard let list else { return nil }
            return AttributeList(list).compactMap {
                $0.value.nested(NFTA_SET_ELEM_KEY.rawValue, NFTA_DATA_VALUE.rawValue).map(read)
            }
        }
        return Array(lists.joined())
    }
}

/// A connection that the kernel tracks. The addresses of its answers differ from those of its requests where NAT applies.
package struct TrackedFlow {
    package let source: AnyIPAddress
    package let destination: AnyIPAddress
    package let replySource: AnyIPAddress
    package let replyDestination: AnyIPAddress
    let status: UInt32

    /// IPS_SEEN_REPLY and IPS_SRC_NAT (linux/netfilter/nf_conntrack_common.h).
    fileprivate var isAnsweredOrMasqueraded: Bool { status & 0x12 != 0 }
    /// The same, or IPS_DST_NAT.
    package var isAnsweredOrTranslated: Bool { status & 0x32 != 0 }
}
