package import Addressing

/// Docker's `internal` networks within the cluster's network, read from the rules with which Docker isolates them. They
/// have addresses of this machine's subnet, but are no part of the cluster.
package struct IsolatedNetworks: Sendable {
    package private(set) var subnets: [AnyIPBlock] = []
    /// The conditions under which Docker drops packets to and from them, in the format of iptables-save.
    private(set) var conditions: [String] = []

    init(in network: AnyIPBlock, _ tables: IPTables) {
        for rule in tables.rules {
            // CHAIN ! -s SUBNET -o BRIDGE -j DROP, and the same for the other direction.
            let words = rule.text.split(separator: " ")
            guard rule.table == "filter", rule.chain.hasPrefix("DOCKER"), words.count == 8, words[1] == "!",
                rule.target == "DROP", let subnet = try? AnyIPBlock(parsing: words[3]), network.contains(subnet)
            else { continue }
            conditions.append(words[1...5].joined(separator: " "))
            if !subnets.contains(subnet) { subnets.append(subnet) }
        }
    }

    /// Runs iptables-save if the machine uses iptables.
    package static func read(in network: AnyIPBlock) throws(FirewallError) -> IsolatedNetworks {
        let usesTables = OtherFirewalls(network.family).usesTables
        return IsolatedNetworks(in: network, usesTables ? try IPTables.read(network.family) : IPTables(saved: ""))
    }
}
