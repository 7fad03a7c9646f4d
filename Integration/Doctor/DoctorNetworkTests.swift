internal import ControlAPI
import Testing

extension Lab {
    /// Has each feltd test its paths now, and waits until it has lost that many.
    fileprivate func waitForFaults(_ count: Int) async throws {
        for node in nodes {
            _ = try ControlClient(path: node.leasectl.socket, timeout: 5).call(ControlMethods.testPaths)
        }
        for node in nodes {
            try await waitUntil("\(node.name) lacks its paths", node.leasectl.decode(["members"]) as [MemberInfo]) {
                $0.count { $0.path?.fault == true } == count
            }
        }
    }
}

extension Integration {
    /// The network between the machines drops packets. From either side, the search ends at the second doctor.
    @Suite(.serialized) struct DoctorNetworkTests {
        @Test func `a network that drops VXLAN between three machines`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let firewall = try NetworkFirewall(in: lab, dropping: "udp dport 8472")
            try await lab.waitForFaults(2)
            let advice = try await lab.administrator.search("vxlan-blocked", on: lab.nodes[1])
            #expect(advice.count == 2)
            #expect(advice.allSatisfy { $0.contains("neither machine drops the packets: open UDP port 8472") })
            try await lab.administrator.fix("vxlan-blocked", isAlone: true) { fix, _ in try firewall.open(as: fix) }
        }

        @Test func `a network that drops containers' addresses on plain routes`() async throws {
            let lab = try await Lab.cluster(nodes: 2, backend: .hostGateway)
            for node in lab.nodes { try node.addPod() }
            try await lab.checkPackets()
            let firewall = try NetworkFirewall(in: lab, dropping: "ip saddr 10.244.0.0/16")
            try await lab.waitForFaults(1)
            let advice = try await lab.administrator.search("no-path", on: lab.nodes[1])
            #expect(advice.map { $0.contains("neither machine drops the packets: let packets within") } == [true])
            try await lab.administrator.fix("no-path") { fix, _ in try firewall.open(as: fix) }
        }
    }

    @Suite(.serialized) struct DoctorNetworkGossipTests {
        @Test func `a network that drops feltd's port between two members`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let firewall = try NetworkFirewall(in: lab, dropping: "udp dport 8473")
            for node in lab.nodes {
                try await waitUntil("the peer is missed", node.leasectl.status()) { $0.peers.unreachable == 1 }
            }
            let advice = try await lab.administrator.search("gossip-blocked", on: lab.nodes[1])
            #expect(advice.map { $0.hasSuffix("open UDP port 8473 in the network between n1 and n2") } == [true])
            try await lab.administrator.fix("gossip-blocked") { fix, _ in try firewall.open(as: fix) }
        }

        @Test func `a network that drops feltd's port between two new machines`() async throws {
            let lab = try Lab(nodes: 2)
            let firewall = try NetworkFirewall(in: lab, dropping: "udp dport 8473")
            lab.configure()
            try await lab.nodes.bringUp()
            let advice = try await lab.administrator.search("seeds-silent", on: lab.nodes[1])
            #expect(advice.map { $0.contains("neither machine drops the packets: open UDP port 8473") } == [true])
            try await lab.administrator.fix("seeds-silent") { fix, _ in try firewall.open(as: fix) }
        }
    }

    @Suite(.serialized) struct DoctorOneWayTests {
        @Test func `a network that drops feltd's packets from one machine to another`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            let firewall = try NetworkFirewall(
                in: lab, dropping: "ip saddr \(peer.address) ip daddr \(node.address) udp dport 8473")
            try await waitUntil("n2 is heard only by n3", within: .seconds(120)) {
                let report = try node.doctor()
                return report.finding("one-way") == nil ? "\(report)" : nil
            }
            try await lab.administrator.fix("one-way", of: "n2") { fix, _ in try firewall.open(as: fix) }
        }

        @Test func `a network that passes feltd's probes in the tunnel, and not the containers' packets`() async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            for node in lab.nodes { try node.addPod() }
            // The destination port of the UDP packet inside.
            let firewall = try NetworkFirewall(in: lab, dropping: "udp dport 8472 @th,416,16 33434")
            let advice = try await lab.administrator.search("test-packet-lost", on: lab.nodes[1])
            #expect(advice.map { $0.contains("neither machine drops the packets") } == [true])
            try await lab.administrator.fix("test-packet-lost") { fix, _ in try firewall.open(as: fix) }
        }
    }

    /// A fix lets the cluster's packets pass, and no others.
    @Suite(.serialized) struct DoctorOpeningTests {
        private static func iptables(_ program: String) -> String {
            "\(program) -P FORWARD DROP; \(program) -A INPUT -p udp --dport 8472 -j DROP"
        }

        @Test(arguments: [
            """
            nft 'table inet mine { chain f { type filter hook forward priority 0; policy drop; }
                chain i { type filter hook input priority 0; udp dport 8472 drop; }; }'
            """, iptables("iptables"), iptables("iptables-legacy"),
        ])
        func `a machine that only its own firewall guards stays closed`(firewall: String) async throws {
            let lab = try Lab(nodes: 2)
            lab.configure()
            let node = lab.nodes[0]
            node.options.extra = ["--no-tunnel-filter", "--no-runtime-rules"]
            try await lab.nodes.bringUp()
            try await lab.waitConverged()
            let (pod, other) = (try node.addPod(), try lab.nodes[1].addPod())
            try node.namespace.shell(firewall)
            try await lab.administrator.carryOut(lab.administrator.find("vxlan-blocked", saying: ["drops them"]).fix)
            try await waitUntil("the tunnel works", node.doctor().ids) { $0 == ["forward-drop"] }
            try await lab.administrator.fix("forward-drop")
            let neighbour = try lab.addHost("neighbour")
            let boxes = [try await lab.mailbox(in: neighbour), try await lab.mailbox(in: other.namespace)]
            let letters = [
                pod.namespace.letter("LAN", to: "192.168.50.200"), pod.namespace.letter("peer", to: other.address),
                node.namespace.letter("machine", to: "192.168.50.200"),
            ]
            #expect(
                try await Mailbox.deliver(letters, to: boxes, awaiting: ["peer", "machine"]) == ["peer", "machine"])
        }

        @Test func `forwarding for the containers does not make the machine a router`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, neighbour, behind) = (lab.nodes[0], try lab.addHost("neighbour"), try lab.addNamespace("behind"))
            try lab.connectSecondLAN(behind, to: node)
            try neighbour.ip("route add 192.168.60.0/24 via \(node.address)")
            try node.namespace.set("net/ipv4/ip_forward", to: "0")
            try await lab.administrator.fix("forwarding-off", isAlone: true)
            let letters = [
                neighbour.letter("transit", to: Lab.secondLANHost), node.namespace.letter("own", to: Lab.secondLANHost),
            ]
            #expect(try await Mailbox.deliver(letters, to: [lab.mailbox(in: behind)], awaiting: ["own"]) == ["own"])
        }
    }
}
