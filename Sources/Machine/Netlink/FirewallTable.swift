internal import CNetlink
internal import Glibc

/// A table of nftables. iptables-nft has tables of the same kind.
package struct FirewallTable: Hashable, Sendable {
    /// NFPROTO_*: 1 for inet, 2 for ip, 10 for ip6.
    package var family: UInt8
    package var name: String

    /// All tables of this thread's network namespace.
    package static func all() throws(NetlinkError) -> [FirewallTable] {
        var socket = try NetlinkSocket(family: NETLINK_NETFILTER)
        let type = { (message: nf_tables_msg_types) in Int(NFNL_SUBSYS_NFTABLES) << 8 | Int(message.rawValue) }
        return try socket.dump(
            "firewall's tables", type(NFT_MSG_GETTABLE), nfgenmsg(), nil, answer: type(NFT_MSG_NEWTABLE)
        ) { message in
            guard let header = message.header(nfgenmsg.self) else { return nil }
            let attributes = message.attributes(after: MemoryLayout<nfgenmsg>.size)
            let name = attributes.first { UInt32($0.type) == NFTA_TABLE_NAME.rawValue }?.value.text
            return name.map { FirewallTable(family: header.nfgen_family, name: $0) }
        }
    }
}
