import Addressing
import LeaseLedger
import Testing

@testable import Dataplane

/// This node has the subnet 10.244.1.0/24, and its uplink is in the zone `public`.
@Suite struct FirewalldTests {
    private static let ownZone = "via-felt\n  target: ACCEPT\n"

    private func rules() throws -> RuntimeRules {
        RuntimeRules(
            network: try block("10.244.0.0/16"), ownSubnet: try block("10.244.1.0/24"), devices: ["flannel.1"],
            underlay: "eth0")
    }

    private func changes(_ listing: String, access: AccessPlan? = nil) throws -> [String] {
        let zones = try FirewalldZones(listing: "trusted\n  target: ACCEPT\npublic\n  interfaces: eth0\n" + listing)
        return Array(try zones.changes(for: FirewalldServices(rules(), access: access), alternatives: []).joined())
    }

    @Test(arguments: ["", "success\n", "trusted\n"])
    func `an answer that is not understood is an error`(answer: String) {
        #expect(throws: FirewallError.self) { try FirewalldZones(listing: answer) }
    }

    @Test(arguments: ["", "10.244.1.0/24"])
    func `the whole network leaves the zone with the plain routes, unless the administrator added it`(own: String)
        throws
    {
        let changes = try changes("trusted\n  interfaces: flannel.1\n  sources: 10.244.0.0/16 \(own)\n")
        #expect(changes.contains("--remove-source=10.244.0.0/16") == own.isEmpty)
    }

    @Test(arguments: ["", ownZone])
    func `a device joins trusted after the refusals, and the own zone at once`(zone: String) throws {
        let changes = try changes(zone)
        let binding = try #require(changes.firstIndex(of: "--change-interface=flannel.1"))
        #expect(changes[binding - 1] == (zone.isEmpty ? "--zone=trusted" : "--zone=via-felt"))
        #expect(changes[..<binding].count { $0.hasSuffix("reject") } == (zone.isEmpty ? 2 : 0))
    }

    @Test(
        arguments: [
            ("accept", "10.244.0.0/16"), (#"family="ipv6" accept"#, nil), (#"log prefix="x""#, nil),
            (#"icmp-type name="neighbour-solicitation" accept"#, nil),
            (#"source address="10.0.0.0/8" accept"#, "10.244.0.0/16"),
            (#"source address="10.244.7.9" accept"#, "10.244.7.9/32"),
            (#"source address="10.244.7.9/255.255.255.0" drop"#, "10.244.7.0/24"),
            (#"source address="192.168.0.0/16" accept"#, nil), (#"source ipset="banned" drop"#, nil),
            (#"source NOT address="192.168.0.0/16" accept"#, "10.244.0.0/16"),
            (#"source NOT address="10.244.7.0/24" accept"#, nil), (#"source NOT ipset="office" accept"#, nil),
            (#"source NOT address="10.244.7.0/24" drop"#, "10.244.0.0/16"),
            (#"source NOT address="10.0.0.0/8" drop"#, nil), (#"source NOT ipset="office" drop"#, "10.244.0.0/16"),
        ] as [(String, String?)])
    func `a rule of the uplink's zone is copied for the cluster's part of its sources`(rule: String, source: String?)
        throws
    {
        let copies = try changes("\trule \(rule)\n").filter { $0.contains(#"priority="849"#) && !$0.contains("8499") }
        #expect(copies.map { String($0.split(separator: "\"")[5]) } == [source].compactMap(\.self))
    }

    @Test func `a rule for a container or for another machine opens nothing`() throws {
        let (own, other) = (AllowRule.Party.machine(NodeID(bits: 0)), AllowRule.Party.machine(NodeID(bits: 1)))
        let policy = AccessPolicy(rules: [
            .everything, AllowRule(from: .all, to: .container("db", on: own)), AllowRule(from: .all, to: other),
        ])
        let input = PlanInput(try configuration(), underlay: try underlay(), peers: [])
        #expect(try changes("", access: AccessPlan(policy, own: NodeID(bits: 0), input)) == changes(""))
    }

    @Test func `permanent settings that the owner has made by hand stay`() throws {
        let listing = "trusted\n  interfaces: flannel.1\n  sources: 10.244.1.0/24\n" + Self.ownZone
        #expect(try FirewalldZones(listing: listing).permanentChanges(for: rules()).isEmpty)
    }
}
