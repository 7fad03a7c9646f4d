import NetworkTestSupport
import TestNeeds
import Testing

@testable import Dataplane

@Suite(.needs(.namespaces, .programs("iptables"))) struct NamedInterfacesTests {
    private func namesOnlyVXLAN(after command: String) throws -> Bool {
        try inPrivateNamespace {
            _ = try FirewallCommand.run(["sh", "-ec", command])
            return try NamedInterfaces(managesFirewalld: true).distinguish("flannel.1", from: "flannel-wg")
        }
    }

    private static func nft(_ rule: String, in table: String = "inet owner") -> String {
        "nft 'add table \(table); add chain \(table) rules; add rule \(table) rules \(rule)'"
    }

    @Test(arguments: [
        nft(#"iifname "flannel.1" drop"#), nft(#"oifname { "eth0", "flannel.1" } accept"#),
        nft(#"iifname "flannel.*" drop"#, in: "bridge owner"), "iptables -A FORWARD ! -i flannel.1 -j DROP",
        "ip6tables -t raw -A PREROUTING -i flannel.+ -j DROP", "iptables-nft -A INPUT -i flannel.1 -j ACCEPT",
        nft(#"meta iifkind "vxlan" accept"#),
    ])
    func `a rule for the VXLAN device is found`(command: String) throws {
        #expect(try namesOnlyVXLAN(after: command))
    }

    @Test(arguments: [
        "true", nft(#"iifname "flannel*" drop"#), nft(#"iifname "flannel.10" drop"#),
        nft(#"iifname "flannel.1" drop"#, in: "ip felt"), "iptables -A FORWARD -i flannel+ -j ACCEPT",
        "iptables -A FORWARD -i flannel.1 -m comment --comment felt-10.244.0.0/16 -j ACCEPT",
    ])
    func `Felt's own rules, and rules for both devices or for others, do not count`(command: String) throws {
        #expect(try !namesOnlyVXLAN(after: command))
    }
}
