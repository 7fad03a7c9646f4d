package import Addressing
package import LeaseLedger
internal import Netlink

/// A network of other machines on one of this machine's Ethernet interfaces. A route to a peer's subnet in it would cut
/// them off.
package struct LAN: Hashable, Sendable {
    var block: AnyIPBlock
    var interface: String

    /// - Parameter own: the subnet that this machine's containers use.
    static func all(overlapping network: AnyIPBlock, besides own: AnyIPBlock?, _ netlink: inout NetlinkSocket)
        throws(NetlinkError) -> [LAN]
    {
        let blocks = try netlink.addresses(family: network.family).map { ($0.interfaceIndex, $0.block) }
            .filter { $1.prefixLength <= $1.family.bitWidth - 2 && $1.overlaps(network) && own?.contains($1) != true }
        guard !blocks.isEmpty else { return [] }
        let links = try netlink.links()
        let outward = bridges(among: links)
        return blocks.compactMap { index, block in
            guard let link = links.first(where: { $0.index == index }), link.mac != nil, !link.isLoopback,
                link.kind != "vxlan", link.kind != "bridge" || outward.contains(index)
            else { return nil }
            return LAN(block: block, interface: link.name)
        }
    }

    /// The bridges with a port that belongs to no container or virtual machine.
    static func bridges(among links: [Link]) -> Set<Int32> {
        Set(links.filter { !["veth", "tun", "dummy"].contains($0.kind) }.compactMap(\.master))
    }

    /// Throws if the network overlaps a LAN.
    /// - Parameter lease: the address that a previous lease has given this machine's containers.
    package static func check(_ pool: SubnetPool, besides lease: IPv4Address?) throws(DataplaneError) {
        let own = lease.flatMap { AnyIPBlock(containing: .v4($0), prefixLength: pool.subnetLength) }
        guard var netlink = try? NetlinkSocket(),
            let lan = try? all(overlapping: AnyIPBlock(pool.network), besides: own, &netlink).first,
            let block = lan.block.v4
        else { return }
        throw .networkIsUnderlay(pool.network, lan: block, on: lan.interface)
    }

    /// Throws if the containers' IPv6 network overlaps a LAN.
    package static func check(_ pool: IPv6Pool) throws(DataplaneError) {
        guard var netlink = try? NetlinkSocket(),
            let lan = try? all(overlapping: pool.network, besides: nil, &netlink).first
        else { return }
        throw .ipv6NetworkIsLAN(pool.network, lan: lan.block, on: lan.interface)
    }
}
