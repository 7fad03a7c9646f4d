import Addressing
import LeaseLedger
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Dataplane

/// This node is number 0, in the group hq. Node 1 is a shop.
@Suite struct AccessPlanTests {
    private func rule(_ from: AllowRule.Party, _ services: String..., to: AllowRule.Party = .group("hq")) throws
        -> AllowRule
    {
        AllowRule(from: from, to: to, services: try services.map { try #require(AllowRule.Service(parsing: $0)) })
    }

    private func plan(_ rules: [AllowRule], _ peers: [PeerLease], _ node: DataplaneConfiguration? = nil) throws
        -> AccessPlan
    {
        var input = PlanInput(try node ?? configuration(), underlay: try underlay(), peers: peers)
        input.members = peers.map { .init(nodeID: $0.nodeID, addresses: [$0.publicIP], prefixes: $0.prefixes) }
        let policy = AccessPolicy(rules: rules, groups: [NodeID(bits: 0): ["hq"], NodeID(bits: 1): ["shops"]])
        return AccessPlan(policy, own: NodeID(bits: 0), input)
    }

    private func grants(_ plan: AccessPlan) -> [String: Grant] {
        let inbound = plan.inbound
        return Dictionary(uniqueKeysWithValues: inbound.peers.map { ("\($0.source)", inbound.distinct[$0.grant]) })
    }

    @Test func `a machine and its containers get the sum of their rules for this node`() throws {
        let rules = [
            try rule(.group("shops"), "tcp/10-20"), try rule(.machine(NodeID(bits: 1)), "tcp/15-65535"),
            try rule(.all, "icmp"), try rule(.all, to: .group("shops")),
        ]
        let shop = Grant.only(tcp: RangeSet(10..<65_536), udp: RangeSet(), icmp: true)
        let other = Grant.only(tcp: RangeSet(), udp: RangeSet(), icmp: true)
        let wanted = [
            "10.244.78.0/24": shop, "192.168.50.2/32": shop, "10.244.94.0/24": other, "192.168.50.3/32": other,
        ]
        #expect(grants(try plan(rules, twoPeers())) == wanted)
    }

    @Test func `a member gains nothing by publishing another's address or a part of its subnet`() throws {
        let peers =
            try onePeer() + [
                vxlanPeer(2, "10.244.94.0/24", "192.168.50.2"), vxlanPeer(3, "10.244.78.128/25", "10.244.78.5"),
            ]
        let wanted = ["10.244.78.0/24": Grant.everything, "10.244.94.0/24": Grant([]), "192.168.50.2/32": Grant([])]
        #expect(grants(try plan([rule(.group("shops"))], peers)) == wanted)
    }

    @Test(.needs(.namespaces), arguments: ["10.128.0.0/24", nil])
    func `the kernel takes a rule for each of 250 peers, and a second check changes nothing`(subnet: String?) throws {
        let node = try configuration(network: "10.128.0.0/14", ownSubnet: subnet)
        let rules = try (1...250).map { try rule(.machine(NodeID(bits: UInt128($0))), "tcp/\($0)", "udp", "icmp") }
        let table = AccessRules(try plan(rules, manyPeers(251), node), node, probePort: 8_473)
        try inPrivateNamespace {
            var driver = AccessTableDriver(instance: .unnamed)
            #expect(try driver.keep(table, on: Interfaces()))
            #expect(try !driver.keep(table, on: Interfaces()))
            try FirewallCommand.apply(driver.bootScript)
            #expect(try driver.keep(table, on: Interfaces()))
        }
    }

    @Test(.needs(.namespaces))
    func `the barrier is written once, and only its own network's cleanup removes it`() throws {
        let table = AccessRules(try plan([], []), try configuration(), probePort: 8_473)
        try inPrivateNamespace {
            for _ in 0..<2 { try AccessTableDriver(instance: .unnamed).close(table, on: Interfaces(exits: ["eth0"])) }
            #expect(try shell("nft list ruleset").ranges(of: " drop").count == 2)
            #expect(try FirewallDriver.clean(block("10.245.0.0/16"), of: .unnamed).isEmpty)
            #expect(try FirewallDriver.clean(nil, of: Instance(parsing: "access")).isEmpty)
            #expect(try FirewallDriver.clean(nil, of: .unnamed).count == 1)
            #expect(try shell("nft list ruleset").isEmpty)
        }
    }
}
