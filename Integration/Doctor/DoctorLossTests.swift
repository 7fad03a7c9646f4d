internal import Addressing
internal import ControlAPI
internal import Glibc
import Testing

extension NetworkNamespace {
    /// Adds a chain with these rules to the table `trouble`.
    fileprivate func filter(_ hook: String, _ rules: String) throws {
        try run("nft", "table inet trouble { chain c { type filter hook \(hook) priority -10; \(rules); }; }")
    }
}

extension Node {
    fileprivate func waitMissing(_ peer: Node) async throws {
        try await waitUntil("\(name) misses \(peer.name)", leasectl.members()) {
            $0.contains { $0.node == peer.name && $0.liveness == "unreachable" }
        }
    }
}

extension Integration {
    /// doctor names the right cause of packets that vanish.
    @Suite(.serialized) struct DoctorLossTests {
        @Test func `a firewall in the LAN that passes only Felt's ports and pings, to one of two peers`() async throws {
            let lab = try await Lab.cluster(nodes: 3, backend: .hostGateway)
            for node in lab.nodes { try node.addPod() }
            try await waitUntil("all is checked", lab.nodes[0].doctor()) { $0.ok && $0.unknown.isEmpty }
            let firewall = try NetworkFirewall(
                in: lab,
                dropping: "udp dport { 8472, 8473 } accept; ip protocol icmp accept; iifname p-n3 ether type ip")
            try await lab.administrator.fix("test-packet-lost", of: "n3", saying: ["plain"], isAlone: true) { fix, _ in
                try firewall.open(as: fix)
            }
        }

        @Test func `loss is reported as loss, and a limit on pings is not`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            // Every other ping of each kind. feltd cannot measure the path, so doctor's large pings count.
            try peer.namespace.filter(
                "input",
                "iifname flannel.1 udp dport 8473 drop; ip length > 1000 icmp type echo-request numgen inc mod 4 != 3 drop; "
                    + "ip length < 1000 iifname flannel.1 icmp type echo-request numgen inc mod 2 0 drop")
            try await lab.administrator.fix("packet-loss", of: "n2", saying: ["of 25"], isAlone: true) { _, counters in
                #expect(counters.contains("errors"))
                // The faulty link is repaired.
                try peer.namespace.run("nft", "flush chain inet trouble c")
            }
            try peer.namespace.filter("input", "icmp type echo-request limit rate over 2/second drop")
            let report = try node.doctor()
            #expect(report.ok, "\(report)")
            #expect(report.unknown.contains { $0.what == "the loss on the path to n2" }, "\(report)")
        }

        /// The table's size applies to the whole host, so files stand in for it.
        @Test func `a full table of connections`() async throws {
            let node = try await Lab.cluster(nodes: 2).nodes[0]
            let limit = try node.namespace.run("cat", "/proc/sys/net/netfilter/nf_conntrack_max").output
            let report = try node.doctor(files: ["proc/sys/net/netfilter/nf_conntrack_count": limit])
            #expect(report.ids == ["conntrack-full"], "\(report)")
        }
    }

    /// doctor at one of several sites.
    @Suite(.serialized) struct DoctorSiteTests {
        @Test func `a site whose router drops or rejects UDP, but not one blocked port`() async throws {
            let lab = try Lab(nodes: 2)
            lab.configure()
            let (hub, node) = (lab.nodes[0], lab.nodes[1])
            let router = try lab.putBehindNAT(node)
            try await lab.nodes.bringUp()
            try await waitUntil("n2 knows n1", node.leasectl.members()) { $0.count == 2 }
            try router.filter("forward", "meta l4proto udp drop")
            try await node.waitMissing(hub)
            try lab.administrator.find("udp-blocked", saying: ["n1"], on: node)
            for (rule, ids) in [
                ("meta l4proto udp reject", ["gossip-blocked", "udp-blocked"]),
                ("udp dport 8473 drop", ["gossip-blocked"]),
            ] {
                // In one step, or gossip would pass in between.
                try router.run("nft", "flush chain inet trouble c; add rule inet trouble c \(rule)")
                let report = try node.doctor()
                #expect(report.ids.filter { $0 != "vxlan-blocked" } == ids, "\(report)")
            }
            // The hub is not told to look for a private address of another site.
            #expect(try lab.administrator.find("gossip-blocked", on: node).fix.contains("--from 10.244."))
        }

        @Test func `a machine that cannot join from a site without UDP`() async throws {
            let lab = try Lab(nodes: 1)
            try lab.fabric.ip("addr add 203.0.113.1/32 dev br0")
            try lab.fabric.filter("input", "meta l4proto udp drop")
            lab.configure { $0.join = ["203.0.113.1"] }
            try await lab.nodes.bringUp()
            let report = try lab.nodes[0].doctor()
            #expect(report.ids == ["seeds-silent", "udp-blocked"], "\(report)")
        }

        @Test func `a stranger with the private address of a peer at another site is left alone`() async throws {
            let lab = try Lab(nodes: 2)
            lab.configure { $0.join = [lab.nodes[0].address] }
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            try lab.putBehindNAT(peer)
            let stranger = try lab.addHost("stranger")
            try stranger.ip("addr add 10.99.2.2/24 dev eth0")
            try node.namespace.ip("addr add 10.99.2.9/24 dev eth0")
            // feltd's own gossip is not counted: it is not empty.
            try stranger.filter("input", "icmp type echo-request counter; udp length 8 counter")
            try await lab.nodes.bringUp()
            try await waitUntil("n1 sees the router", node.leasectl.run("members", "-o", "json")) {
                $0.output.contains(#""nat""#)
            }
            func expectDiscretion(finding id: String) throws {
                let report = try node.doctor()
                #expect(report.ids == [id], "\(report)")
                #expect(!"\(report)".contains("10.99.2.2"), "\(report)")
                let ping = try node.leasectl.run("ping", "n2")
                #expect(ping.status == .exited(5), "\(ping)")
                // The FDB's line shows what the kernel holds.
                let trace = try node.leasectl.run("trace", "n2").lines.filter { !$0.hasPrefix("FDB") }
                #expect(!"\(ping.output) \(trace)".contains("10.99.2.2"), "\(ping) \(trace)")
                let counters = try stranger.run("nft", "list table inet trouble").output
                #expect(counters.ranges(of: "packets 0 ").count == 2, "\(counters)")
            }
            try expectDiscretion(finding: "path-nat")
            try peer.stop(SIGKILL)
            try await node.waitMissing(peer)
            try expectDiscretion(finding: "down")
            try node.stop()
            try expectDiscretion(finding: "daemon-down")
        }

        @Test func `a neighbour behind the same router is probed and named`() async throws {
            let lab = try Lab(nodes: 3)
            let (node, neighbour, hub) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            // The switch is the site's router, and the hub is outside.
            try hub.namespace.ip("link del eth0")
            try lab.fabric.ip(
                "link add wan type veth peer name eth0 netns \(hub.namespace)", "addr add 203.0.113.1/24 dev wan",
                "link set wan up")
            try hub.namespace.ip(
                "addr add 203.0.113.3/24 dev eth0", "link set eth0 up", "route add default via 203.0.113.1")
            try lab.fabric.set("net/ipv4/ip_forward", to: "1")
            try lab.fabric.run(
                "nft",
                "table ip nat { chain o { type nat hook postrouting priority srcnat; oifname wan masquerade; }; }")
            lab.configure { $0.join = ["203.0.113.3", node.address] }
            try await lab.nodes.bringUp()
            try await waitUntil("n2 knows of its router", neighbour.log) { $0.contains("behind-nat") }
            try await waitUntil("n1 reaches n2", node.leasectl.decode(["members"]) as [MemberInfo]) {
                $0.contains { $0.node == "n2" && $0.path?.kind == .lan }
            }
            try neighbour.stop(SIGKILL)
            try await node.waitMissing(neighbour)
            let finding = try lab.administrator.find("peer-daemon-down", of: "n2")
            #expect(finding.fix == "ssh \(neighbour.address) systemctl start feltd")
        }
    }
}
