package import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Routing

/// The part of this node's lease that container runtimes need.
package struct LeaseForRuntimes: Hashable, Sendable {
    package var network: IPv4Block
    package var subnet: IPv4Block
    package var mtu: UInt32
    /// Whether feltd masquerades. Otherwise the bridge plugin does, by the same rule as flannel's own plugin.
    package var masquerades: Bool
    package var ipv6Network: AnyIPBlock?
    package var ipv6Subnet: AnyIPBlock?
    /// The part of the subnet that containers must leave to guests.
    package var guests: IPv4Block?

    package var subnets: [AnyIPBlock] { [AnyIPBlock(subnet), ipv6Subnet].compactMap(\.self) }
}

extension LeaseForRuntimes {
    /// Describes the node's lease of `subnet`. Fails until the cluster's settings are known.
    init?(_ subnet: IPv4Block, mtu: UInt32, masquerades: Bool, _ routing: Routing, _ gossip: Gossip) {
        guard let network = gossip.settings?.pool.network else { return nil }
        self.init(network: network, subnet: subnet, mtu: mtu, masquerades: masquerades)
        // Guests whose file is damaged come back when it is restored.
        if !routing.guests.isEmpty || routing.guestProblem != nil { guests = subnet.guestBlock }
        let pool = routing.usableIPv6Pool(gossip)
        ipv6Network = pool?.network
        ipv6Subnet = pool?.subnet(beside: subnet)
    }
}
