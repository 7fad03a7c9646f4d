internal import Addressing
package import LeaseLedger

/// What the allow rules of a managed cluster mean for this node: which source may reach which of its ports.
package struct AccessPlan: Hashable, Sendable {
    package let policy: AccessPolicy
    package let own: NodeID
    /// The machines that may send from each source. Empty while the rules restrict nothing.
    private var senders: [AnyIPBlock: [NodeID]] = [:]

    init(_ policy: AccessPolicy, own: NodeID, _ input: PlanInput) {
        (self.policy, self.own) = (policy, own)
        guard restricts else { return }
        let (pool, networks) = (input.configuration.settings.pool, input.configuration.networks)
        // Each member writes its own record. No source may lie inside another, or nft would refuse the whole table.
        for peer in input.peers
        where peer.subnet.prefixLength == pool.subnetLength && pool.network.contains(peer.subnet) {
            for prefix in peer.prefixes { senders[prefix, default: []].append(peer.nodeID) }
        }
        for member in input.members {
            for address in member.addresses where !networks.contains(where: { $0.contains(address) }) {
                senders[AnyIPBlock(only: address), default: []].append(member.nodeID)
            }
        }
    }

    /// False while `allow all all` stands. Otherwise even a machine that is open to all has to filter: it must not pass
    /// one member's packets on to another.
    package var restricts: Bool { !policy.rules.contains(.everything) }

    /// What every member may reach.
    var commonGrant: Grant { Grant(policy.rules.filter { $0.from == .all && policy.includes($0.to, own) }) }

    /// Sorted by source. An address that several machines publish gets only what all of them may reach.
    var grants: [(source: AnyIPBlock, grant: Grant)] {
        let rules = policy.rules.filter { policy.includes($0.to, own) }
        return senders.sorted { $0.key < $1.key }.map { source, nodes in
            let grants = nodes.map { node in Grant(rules.filter { policy.includes($0.from, node) }) }
            return (source, grants.reduce(.everything) { $0.intersection($1) })
        }
    }
}

/// The sum of some allow rules.
enum Grant: Hashable {
    case everything
    case only(tcp: RangeSet<Int>, udp: RangeSet<Int>, icmp: Bool)

    init(_ rules: [AllowRule]) {
        var (tcp, udp, icmp) = (RangeSet<Int>(), RangeSet<Int>(), false)
        for service in rules.lazy.flatMap(\.services) {
            switch service {
            case .tcp(let ports): tcp.insert(contentsOf: Int(ports.lowerBound)..<Int(ports.upperBound) + 1)
            case .udp(let ports): udp.insert(contentsOf: Int(ports.lowerBound)..<Int(ports.upperBound) + 1)
            case .icmp: icmp = true
            }
        }
        self = rules.contains(where: \.services.isEmpty) ? .everything : .only(tcp: tcp, udp: udp, icmp: icmp)
    }

    func intersection(_ other: Grant) -> Grant {
        guard case .only(let tcp, let udp, let icmp) = self else { return other }
        guard case .only(let otherTCP, let otherUDP, let otherICMP) = other else { return self }
        return .only(tcp: tcp.intersection(otherTCP), udp: udp.intersection(otherUDP), icmp: icmp && otherICMP)
    }
}
