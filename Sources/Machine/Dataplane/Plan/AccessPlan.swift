internal import Addressing
package import LeaseLedger

/// The allow rules of a managed cluster, applied to this node: which source may reach which of its ports.
package struct AccessPlan: Hashable, Sendable {
    package let policy: AccessPolicy
    package let own: NodeID
    /// The machines that may send from each source. Empty while `allow all all` is the only rule.
    private(set) var senders: [AnyIPBlock: [NodeID]] = [:]
    /// The addresses of machines that have left, or were removed or forgotten. --allow-from does not admit them.
    private(set) var previousSenders: Set<AnyIPBlock> = []

    init(_ policy: AccessPolicy, own: NodeID, _ input: PlanInput, table: RecordTable = RecordTable()) {
        self.policy = policy
        self.own = own
        guard policy.rules != [.everything] else { return }
        let gone = policy.lastAddresses.filter { table[$0.key] == nil }.flatMap(\.value)
        let departed = table.all.filter { $0.record.role == .departed }.flatMap(\.record.publicIPs)
        previousSenders = Set((gone + departed).map { AnyIPBlock(only: $0) })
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

    /// Whether the rules forbid anything. False while `allow all all` stands. Otherwise even a machine that is open to
    /// all has to filter: it must not pass one member's packets on to another.
    package var restricts: Bool { !policy.rules.contains(.everything) }

    /// The peers' grants for the whole machine.
    var inbound: Grants { grants(policy.rules.filter { policy.includes($0.to, own) }, peer: \.from) }

    /// This node's grants at the peers. The node does not know their containers, so it accepts answers from any of
    /// them.
    var outbound: Grants { grants(policy.rules.filter { policy.includes($0.from, own) }, peer: \.to.host) }

    /// Returns the peers' grants for single containers, in addition to `inbound`. Containers with equal rules share an
    /// entry.
    /// - Parameter named: the addresses of this machine's containers and devices, by name.
    func inbound(to named: [String: Set<AnyIPAddress>]) -> [(addresses: [AnyIPAddress], grants: Grants)] {
        var rules: [AnyIPAddress: [AllowRule]] = [:]
        for rule in policy.rules where policy.includes(rule.to.host, own) {
            for address in rule.to.container.flatMap({ named[$0] }) ?? [] {
                rules[address, default: []].append(AllowRule(from: rule.from, to: .all, services: rule.services))
            }
        }
        let shared = Dictionary(grouping: rules.keys.sorted()) { rules[$0] ?? [] }
        return shared.sorted { $0.value[0] < $1.value[0] }.map { rules, addresses in
            (addresses, grants(rules, peer: \.from).withoutCommonPeers)
        }
    }

    /// An address that several machines publish gets only what all of them may reach.
    private func grants(_ rules: [AllowRule], peer peerSide: (AllowRule) -> AllowRule.Party) -> Grants {
        var grants = Grants(common: Grant(rules.filter { peerSide($0) == .all }))
        for (source, nodes) in senders.sorted(by: { $0.key < $1.key }) {
            let each = nodes.map { node in Grant(rules.filter { policy.includes(peerSide($0), node) }) }
            grants.add(each.reduce(.everything) { $0.intersection($1) }, for: source)
        }
        return grants
    }
}

/// The grants between this node and its peers, in one direction.
struct Grants {
    /// The first applies to every member.
    private(set) var distinct: [Grant]
    /// `grant`: an index of `distinct`.
    private(set) var peers: [(source: AnyIPBlock, grant: Int)] = []

    init(common: Grant = Grant([])) { distinct = [common] }

    /// Leaves out the peers that get nothing, which keeps the maps of many containers small.
    fileprivate var withoutCommonPeers: Grants {
        var sparse = self
        if distinct[0] == Grant([]) { sparse.peers.removeAll { $0.grant == 0 } }
        return sparse
    }

    fileprivate mutating func add(_ grant: Grant, for source: AnyIPBlock) {
        let number = distinct.firstIndex(of: grant) ?? distinct.count
        if number == distinct.count { distinct.append(grant) }
        peers.append((source, number))
    }
}
