import Testing

extension Integration {
    @Suite(.serialized) struct LateInterfaceTests {
        @Test func `behind a firewall, gossip's port opens on an interface that comes up, and not only at the audit`()
            async throws
        {
            let lab = try Lab(nodes: 1)
            let (node, space) = (lab.nodes[0], lab.nodes[0].namespace)
            // This chain sees what iptables has accepted.
            try space.run(
                "nft",
                "table ip later { chain c { type filter hook input priority 10; iifname eth1 udp dport 8473 counter; }; }"
            )
            try space.run("iptables", "-P", "INPUT", "DROP")
            try await node.bringUp()
            // The work of the start must not cover the change.
            try await Task.sleep(for: .seconds(5))
            try lab.fabric.ip(
                "link add late up type veth peer name eth1 netns \(space.name)", "addr add 192.168.60.254/24 dev late")
            try space.ip("link set eth1 up", "addr add 192.168.60.1/24 dev eth1")
            // The first audit comes 30 s after the start.
            try await waitUntil("a datagram passes", within: .seconds(15)) {
                try lab.fabric.run("bash", "-c", "echo >/dev/udp/192.168.60.1/8473")
                let table = try space.run("nft", "list table ip later").output
                return table.contains("packets 0 ") ? table : nil
            }
        }
    }
}
