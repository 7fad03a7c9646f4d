import Addressing
import LeaseLedger
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Dataplane
@testable import Netlink

@Suite struct TrustedBridgeTests {
    /// A bridge with a port of each kind. Nil is a network card.
    private func bridge(_ name: String = "br0", ports: [String?]) -> [Link] {
        [Link(index: 1, name: name, kind: "bridge")]
            + ports.enumerated().map { Link(index: Int32(2 + $0), name: "port\($0)", master: 1, kind: $1) }
    }

    @Test(arguments: [[], ["veth"], ["veth", "tun", "dummy"]] as [[String?]])
    func `a bridge of containers is trusted if it has an address and is no uplink`(ports: [String?]) {
        var trust = BridgeTrust()
        #expect(trust.update(bridge(ports: ports), addressed: [], uplinks: []) == [])
        #expect(trust.update(bridge(ports: ports), addressed: ["br0", "port0"], uplinks: []) == ["br0"])
        #expect(trust.update(bridge(ports: ports), addressed: ["br0"], uplinks: ["br0"]) == [])
    }

    @Test(arguments: [nil, "bond", "vlan", "vxlan"]) func `any other port ends the trust`(kind: String?) {
        var trust = BridgeTrust()
        #expect(trust.update(bridge(ports: ["veth", kind]), addressed: ["br0"], uplinks: []) == [])
    }

    @Test func `a former uplink stays untrusted until it gets a container`() {
        var trust = BridgeTrust()
        for links in [bridge(ports: [nil]), [], bridge(ports: []), bridge(ports: [])] {
            #expect(trust.update(links, addressed: ["br0"], uplinks: []) == [])
        }
        for links in [bridge(ports: ["veth"]), bridge(ports: [])] {
            #expect(trust.update(links, addressed: ["br0"], uplinks: []) == ["br0"])
        }
    }

    @Test(arguments: ["a\"b", "br*", "a\\b", "a\u{1}", "a\u{FFFD}"])
    func `a name that would spoil a saved ruleset is not listed`(name: String) {
        var trust = BridgeTrust()
        #expect(trust.update(bridge(name, ports: []), addressed: [name], uplinks: []) == [])
    }

    @Test(.needs(.namespaces)) func `the set follows the bridges and is repaired, and the table stays`() throws {
        try withUnderlay {
            let runtimes = RuntimeRules(network: try block("10.244.0.0/16"), devices: [], underlay: "eth0")
            var plan = FirewallPlan(masquerades: false, runtimes: runtimes, keepsRuntimes: false)
            plan.filter = PacketFilter(try configuration(.vxlan))
            let bridges = TrustedBridges()
            var driver = FirewallDriver(instance: .unnamed, bridges: bridges)
            func listed() throws -> [Substring] {
                try shell("nft list set ip felt bridges").matches(of: /"(.*?)"/).map(\.1)
            }
            #expect(try driver.keep(plan))
            try shell("ip link add docker0 type bridge && ip addr add 172.17.0.1/16 dev docker0")
            try bridges.update()
            #expect(try listed() == ["docker0"])
            #expect(!driver.isOutdated)

            try shell("nft 'flush set ip felt bridges; add element ip felt bridges { eth0 }'")
            #expect(try !driver.keep(plan))
            #expect(try listed() == ["docker0"])

            try shell("ip link del docker0")
            try bridges.update()
            #expect(try listed() == [])
        }
    }
}
