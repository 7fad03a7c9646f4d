import Addressing
import Testing

@testable import Dataplane

@Suite struct RuntimeRulesTests {
    @Test(
        arguments: [
            ("ufw-user-input -p udp -m udp --dport 8472 -j DROP", false),
            ("ufw-user-input -s 192.168.50.2/32 -p udp -m udp --dport 8472 -j ACCEPT", true),
            ("INPUT -s 192.168.50.2/32 -p udp -m multiport --dports 53,8000:9000 -j ACCEPT", false),
            ("INPUT -s 192.168.50.2/32 -p udp -m multiport --dports 53,8472:8473 -j ACCEPT", true),
            ("INPUT -p udp -m udp --dport 8473 -j ACCEPT", false),
            ("INPUT -p tcp -m tcp --dport 8472 -j ACCEPT", false),
            ("DOCKER -d 172.17.0.2/32 ! -i docker0 -o docker0 -p udp -m udp --dport 8472 -j ACCEPT", false),
            (#"INPUT -i eth0 -p udp -m udp --dport 8472 -m comment --comment "felt-10.244.0.0/16" -j ACCEPT"#, false),
            ("INPUT -p udp -m udp --dport", false), ("INPUT -p udp -m udp --dport 99999 -j ACCEPT", false),
            ("ufw-user-output -p udp -m udp --dport 8472 -j ACCEPT", false),
        ])
    func `an administrator's choice of the hosts that may use a UDP port is found`(rule: String, decides: Bool) {
        let tables = IPTables(
            saved: """
                *filter
                :INPUT ACCEPT [0:0]
                -A INPUT -j ufw-before-input
                -A OUTPUT -j ufw-user-output
                -A ufw-before-input -j ufw-user-input
                -A \(rule)
                COMMIT
                """)
        #expect(tables.admitsChosenHosts(to: 8_472, of: [8_473, 8_472]) == decides)
    }

    @Test func `the networks of Felt's rules are read from their comments`() throws {
        let tables = IPTables(
            saved: """
                *filter
                -A INPUT -m comment --comment "felt-10.244.0.0/16" -j ACCEPT
                -A INPUT -m comment --comment "felt-10.245.0.0/16" -j ACCEPT
                -A INPUT -m comment --comment "felt-nonsense" -j ACCEPT
                -A INPUT -m comment --comment "felt-
                """)
        #expect(tables.networks == [try block("10.244.0.0/16"), try block("10.245.0.0/16")])
    }
}
