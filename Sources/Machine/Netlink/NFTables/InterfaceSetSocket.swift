internal import CNetlink
internal import Glibc

/// Changes nftables' sets of interface names. It belongs to the network namespace of the thread that made it.
package struct InterfaceSetSocket: ~Copyable {
    private var socket: NetlinkSocket

    package init() throws(NetlinkError) { socket = try NetlinkSocket(family: NETLINK_NETFILTER) }

    /// Reads the set, and changes what differs in one transaction. ENOENT means that there is no such set.
    package mutating func setElements(of set: String, in table: FirewallTable, to names: Set<String>)
        throws(NetlinkError)
    {
        let current = Set(try socket.keys(of: set, in: table) { Array($0) })
        let wanted = Set(names.map(\.paddedName))
        let requests =
            TableRequest.elements(NFT_MSG_DELSETELEM, Array(current.subtracting(wanted)), of: set, in: table.name)
            + TableRequest.elements(NFT_MSG_NEWSETELEM, Array(wanted.subtracting(current)), of: set, in: table.name)
        guard !requests.isEmpty else { return }
        let refusal = try socket.transact("change the set \(set)", requests, family: table.family)
        if let refusal { throw refusal.error }
    }
}
