internal import Addressing
internal import Glibc
import Testing

/// Drops the packets that match an nft condition on their way into a node.
private func drop(_ condition: String, on node: Node) throws {
    try node.namespace.run(
        "nft", "table inet broken { chain i { type filter hook input priority 0; \(condition) drop; }; }")
}

private func waitUnreachable(_ node: Node) async throws {
    try await waitUntil("\(node.name) sees its peer unreachable", node.leasectl.members()) {
        $0.contains { $0.liveness == "unreachable" }
    }
}

/// For a peer that is still heard, but receives nothing. If it seems distant, as on a busy machine, its datagrams can
/// keep it suspect for minutes. So it is paused until the verdict.
private func waitUnreachable(_ node: Node, pausing peer: Node) async throws {
    let process = try #require(peer.daemon).pid
    kill(process, SIGSTOP)
    defer { kill(process, SIGCONT) }
    try await waitUnreachable(node)
}

extension Integration {
    /// doctor finds what stops the tunnel to a live peer.
    @Suite(.serialized) struct DoctorPathTests {
        @Test func `a VXLAN port that is blocked, and one without a listener`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            // What this machine itself does not accept is not at fault.
            try lab.nodes[0].namespace.run(
                "nft",
                "table inet strict { chain i { type filter hook input priority 0; policy drop; iifname eth0 accept; "
                    + "ct state established,related accept; }; }")
            try drop("udp dport 8472", on: lab.nodes[1])
            try await lab.administrator.fix("vxlan-blocked", of: "n2", saying: ["8472"], isAlone: true)
            try lab.nodes[1].stop(SIGKILL)
            try lab.nodes[1].namespace.ip("link del flannel.1")
            try await lab.administrator.fix("vxlan-closed")
        }

        @Test func `no peer is blamed after a boot without feltd`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            try node.stop()
            try node.namespace.shell("ip link del flannel.1; nft flush ruleset")
            let report = try node.doctor()
            #expect(report.ids.contains("daemon-down") && !report.ids.contains("vxlan-blocked"), "\(report)")
        }

        @Test(arguments: [("forward-drop", 0), ("vxlan-blocked", 1)])
        func `a rule that drops what comes out of the tunnel, here or on the peer`(id: String, place: Int) async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            try lab.nodes[place].namespace.run(
                "nft",
                """
                add table ip strict
                add chain ip strict early { type filter hook prerouting priority -300; }
                add rule ip strict early iifname "flannel.1" drop
                """)
            try await lab.administrator.fix(id, isAlone: true)
            #expect(try lab.nodes[0].doctor().ids.isEmpty)
        }

        @Test(arguments: [
            "iptables -A INPUT -i eth0 -j ACCEPT; iptables -P INPUT DROP",
            """
            nft 'table inet mine { chain input { type filter hook input priority 0; policy drop;
                iifname "eth0" accept; ct state established,related accept; }; }'
            """,
        ])
        func `a peer that accepts only its LAN's packets is no fault`(firewall: String) async throws {
            let lab = try await Lab.cluster(nodes: 2)
            for node in lab.nodes {
                try node.addPod()
                try node.namespace.shell(firewall)
            }
            try await waitUntil("doctor finds nothing", lab.nodes[0].doctor()) { $0.ids.isEmpty }
        }

    }

    /// doctor finds out why a peer is not heard, or only in part.
    @Suite(.serialized) struct DoctorGossipTests {
        @Test(arguments: ["up", "down"])
        func `a machine that has lost its address is told so, and does not blame its peers`(link: String) async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            try node.namespace.ip("addr flush dev eth0")
            try node.namespace.ip("link set eth0 \(link)")
            try await waitUnreachable(node)
            try await lab.administrator.fix("address-lost", of: "eth0", saying: [node.address], isAlone: true)
            try await waitUntil("the peers are back", node.doctor()) { $0.ids.isEmpty }
        }

        @Test func `a machine whose link is down is told so, and switches no peer on`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let node = lab.nodes[0]
            try node.namespace.ip("link set eth0 down")
            try await waitUntil("it hears nobody", node.leasectl.members()) {
                $0.count { $0.liveness == "unreachable" } == 2
            }
            #expect(try node.doctor().warnings.allSatisfy { $0.code != "down" })
            try await lab.administrator.fix("route-missing", of: "eth0", saying: ["is down"], isAlone: true)
        }

        @Test func `a gossip port that is blocked, a daemon that is down, and a machine that is off`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            try drop("udp dport 8473", on: peer)
            try await waitUnreachable(node, pausing: peer)
            try await lab.administrator.fix("gossip-blocked", of: "n2", isAlone: true)
            try peer.stop(SIGKILL)
            try await waitUnreachable(node)
            try await lab.administrator.fix("peer-daemon-down", of: "n2")
            try peer.namespace.ip("link set eth0 down")
            try await waitUnreachable(node)
            // Another peer answers, so this machine's own network is not the cause.
            let third = try lab.addNode()
            third.options.join = [node.address]
            try await third.bringUp()
            try await lab.administrator.fix("down", of: "n2") { fix, _ in
                #expect(fix.hasPrefix("# switch n2 on"))
                #expect(!fix.contains("leasectl node"))
                try peer.namespace.ip("link set eth0 up")
            }
        }

        @Test func `a path with a smaller MTU, and its size, where feltd cannot measure it`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            try drop("iifname flannel.1 udp dport 8473", on: lab.nodes[1])
            // The switch drops larger packets silently.
            try lab.fabric.ip("link set p-n2 mtu 1420")
            try await lab.administrator.fix("mtu-path", saying: ["1400 come through"], isAlone: true) { fix, _ in
                #expect(fix.contains("on both machines"))
                try await lab.administrator.carryOut(fix, on: lab.nodes[1])
            }
            try await waitUntil("the device follows", lab.nodes[0].namespace.ip("link show flannel.1")) {
                $0.output.contains("mtu 1350")
            }
        }

        @Test func `a path that loses packets in one direction only`() async throws {
            let lab = try await Lab.cluster(nodes: 4)
            let node = lab.nodes[0]
            try drop("ip saddr 192.168.50.2 udp dport 8473", on: node)
            try await waitUntil("n2 was not heard for long", within: .seconds(120)) {
                let report = try node.doctor()
                return report.finding("one-way")?.subject == "n2" ? nil : "\(report)"
            }
            #expect(try node.leasectl.members().allSatisfy { $0.liveness == "alive" })
            try await lab.administrator.fix("one-way")
        }
    }

    /// doctor finds out why a peer in another LAN has no route.
    @Suite(.serialized) struct DoctorRouteTests {
        /// Moves the second of two nodes to another LAN.
        private func separate(_ lab: Lab, _ backend: Backend) throws {
            try lab.fabric.ip("addr add 192.168.51.254/24 dev br0")
            try lab.fabric.set("net/ipv4/ip_forward", to: "1")
            try lab.nodes[1].namespace.ip(
                "addr del \(lab.nodes[1].address)/24 dev eth0", "addr add 192.168.51.2/24 dev eth0",
                "route replace default via 192.168.51.254 dev eth0")
            lab.configure {
                $0.backend = backend
                $0.join = ["192.168.50.1", "192.168.51.2"]
            }
        }

        @Test func `a machine without a default route or without UDP does not blame the peer in another LAN`()
            async throws
        {
            let lab = try Lab(nodes: 2)
            try separate(lab, .vxlan)
            try await lab.nodes.bringUp()
            try await waitUntil("n1 knows n2", lab.nodes[0].leasectl.members()) {
                $0.count == 2 && $0.allSatisfy { $0.liveness == "alive" }
            }
            try lab.nodes[0].namespace.ip("route del default")
            try await waitUnreachable(lab.nodes[0], pausing: lab.nodes[1])
            try await lab.administrator.fix("route-missing", of: "n2", isAlone: true) { _, routes in
                #expect(routes.contains("192.168.50.0/24"))
                #expect(!routes.contains("default"))
                // As the service that configures eth0 does.
                try lab.nodes[0].namespace.ip("route add default via 192.168.50.254")
            }
            try lab.fabric.run(
                "nft", "table ip site { chain c { type filter hook forward priority 0; meta l4proto udp drop; }; }")
            try await waitUnreachable(lab.nodes[0])
            try await lab.administrator.fix("udp-blocked") { fix, _ in
                let ports = fix.matches(of: /port (\d+)/).map(\.1).joined(separator: ", ")
                try lab.fabric.run("nft", "insert rule ip site c udp dport { \(ports) } accept")
            }
        }
    }
}
