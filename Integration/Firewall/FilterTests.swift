internal import Addressing
internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// Felt's own rules, on machines without another firewall.
    @Suite(.serialized) struct FilterTests {
        private func expect(_ open: Set<String>, of letters: [Mailbox.Letter], at boxes: [Mailbox]) async throws {
            let arrived = try await Mailbox.deliver(letters, to: boxes, awaiting: open)
            #expect(arrived == open)
        }

        @Test(.repeated(by: .oldNFT))
        func `a tunnel takes only members' packets, with their own sources, for this node's subnet`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (node, member) = (lab.nodes[0], lab.nodes[1])
            let pods = try lab.nodes.map { try $0.addPod() }
            let (stranger, behind) = (try lab.addHost("stranger"), try lab.addNamespace("behind"))
            try lab.connectSecondLAN(behind, to: node)
            let subnet = try node.subnetEnv().subnet
            let mac = try node.namespace.run("cat", "/sys/class/net/flannel.1/address").lines[0]
            try stranger.ip(
                "link add vx type vxlan id 1 dstport 8472 remote \(node.address)", "link set vx up",
                "addr add \(pods[1].address)/32 dev vx", "neigh add \(pods[0].address) lladdr \(mac) dev vx",
                "route add \(subnet) dev vx")
            try member.namespace.ip(
                "route add 192.168.60.0/24 via \(subnet.base) dev flannel.1 onlink",
                "addr add \(pods[2].address)/32 dev lo")
            let boxes = [try await lab.mailbox(in: pods[0].namespace), try await lab.mailbox(in: behind)]
            let letters = [
                stranger.letter("stranger", to: pods[0].address),
                member.namespace.letter("another's source", to: pods[0].address, from: pods[2].address),
                pods[1].namespace.letter("second LAN", to: Lab.secondLANHost),
                member.namespace.letter("machine", to: pods[0].address, from: member.address),
                pods[1].namespace.letter("container", to: pods[0].address),
            ]
            let hasPairs = try node.namespace.hasRecentNFT()
            try node.namespace.run("nft", "flush set ip felt \(hasPairs ? "senders" : "machines")")
            try await expect(
                Set(["machine", "container"] + (hasPairs ? [] : ["another's source"])), of: letters, at: boxes)
            #expect(try node.leasectl.must("status").output.contains("another member's addresses") == !hasPairs)
            let doctor = try node.leasectl.run("doctor").output
            #expect(doctor.contains("from non-members or with a spoofed source address."))
            #expect(doctor.contains("--allow-from CIDR, which opens"))
            #expect(doctor.contains("--no-tunnel-filter, which opens"))

            node.options.extra = ["--no-tunnel-filter"]
            try await node.restart()
            try await expect(Set(letters.map(\.text)), of: letters, at: boxes)
        }

        @Test(arguments: Backend.allCases)
        func `observers reach containers, other hosts need --allow-from, and a join changes no rule`(backend: Backend)
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2, backend: backend) {
                $0.extra = ["--allow-from", "192.168.50.200/31"]
            }
            let node = lab.nodes[0]
            let pods = try lab.nodes.map { try $0.addPod() }
            try node.namespace.shell("iptables -P FORWARD DROP")
            func rules() throws -> String {
                try node.namespace.run("nft", "-a", "-s", "-t", "list table ip felt").output
            }
            let before = try rules()
            let observer = try lab.addNode()
            observer.options = node.options
            observer.options.extra = ["--observer"]
            try await observer.bringUp()
            let (allowed, other) = (try lab.addHost("allowed"), try lab.addHost("other", address: "192.168.50.202"))
            for host in [allowed, other] {
                try host.ip("route add 10.244.0.0/16 via \(node.address)")
            }
            var boxes: [Mailbox] = []
            for pod in pods { boxes.append(try await lab.mailbox(in: pod.namespace)) }
            let letters = [("other", other), ("allowed", allowed), ("observer", observer.namespace)].flatMap {
                name, host in
                pods.enumerated().map { host.letter("\(name) \($0)", to: $1.address) }
            }
            try await expect(["allowed 0", "allowed 1", "observer 0", "observer 1"], of: letters, at: boxes)
            try observer.namespace.run("ping", "-n", "-c", "1", "-w", "20", pods[0].address)
            #expect(try rules() == before)
        }

        @Test func `a test datagram reaches no application, even with IP options`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let pods = try lab.nodes.map { try $0.addPod() }
            let box = try await lab.mailbox(in: pods[0].namespace)
            try await pods[1].namespace.reaches(pods[0].address)
            let sender = #"""
                import socket
                for text in (b"felt test packet", b"\nanother text\n"):
                    for options in (b"", bytes([1, 1, 1, 0])):
                        sender = socket.socket(type=socket.SOCK_DGRAM)
                        sender.setsockopt(socket.IPPROTO_IP, socket.IP_OPTIONS, options)
                        data = text.replace(b"text", b"%d" % len(options))
                        sender.sendto(data, ("\#(pods[0].address)", \#(Mailbox.port)))
                """#
            try pods[1].namespace.run("python3", "-c", sender)
            let others: Set = ["another 0", "another 4"]
            try await waitUntil("the other datagrams have arrived", box.messages) { $0.isSuperset(of: others) }
            #expect(box.messages == others)
        }

        @Test func `a machine forwards for its containers, and for others only if it is a router`() async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            try node.namespace.set("net/ipv4/ip_forward", to: "0")
            // No node holds the subnet of the forged source below.
            try await lab.startCluster {
                $0.extra = ["--forward-containers", "--ip-masq", "--subnet-max", "10.244.254.0"]
            }
            let pods = try lab.nodes.map { try $0.addPod() }
            let (neighbour, behind) = (try lab.addHost("neighbour"), try lab.addNamespace("behind"))
            try lab.connectSecondLAN(behind, to: node)
            try neighbour.ip("route add 192.168.60.0/24 via \(node.address)", "addr add 10.244.255.9/32 dev lo")
            let boxes = [try await lab.mailbox(in: behind)]
            let letters = [
                neighbour.letter("neighbour", to: Lab.secondLANHost),
                neighbour.letter("as a container", to: Lab.secondLANHost, from: "10.244.255.9"),
                node.namespace.letter("machine", to: Lab.secondLANHost),
            ]
            func expectContainersConnected() async throws {
                for target in [pods[1].address, "192.168.50.254", Lab.secondLANHost] {
                    try await waitUntil("a container reaches \(target)", pods[0].ping(target, limit: 1)) {
                        $0.succeeded
                    }
                }
            }
            try await expectContainersConnected()
            try await expect(["machine"], of: letters, at: boxes)
            #expect(try node.doctor().finding("forwarding-off") == nil && !node.log.contains("ip_forward"))

            try node.namespace.set("net/ipv4/ip_forward", to: "1")
            try await expect(Set(letters.map(\.text)), of: letters, at: boxes)
            try node.namespace.set("net/ipv4/ip_forward", to: "0")
            try await expectContainersConnected()
            try await expect(["machine"], of: letters, at: boxes)

            try node.stop()
            try node.leasectl.must("cleanup")
            try await expect(["machine"], of: letters, at: boxes)
        }

        @Test func `with --ip-masq containers get out past a policy to drop, even in flows that began earlier`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 1)
            let node = lab.nodes[0]
            let (pod, server) = (try node.addPod(), try lab.addHost("server"))
            try server.run(
                "nft", "table ip t { chain i { type filter hook input priority 0; ip saddr 10.0.0.0/8 drop; }; }")
            // As a runtime does, so that the kernel settles each flow's translation at its first packet.
            try node.namespace.shell("iptables -t nat -A POSTROUTING -s 172.17.0.0/16 -j MASQUERADE")
            let boxes = [try await lab.mailbox(in: server)]
            let flow = pod.namespace.letter("flow", to: "192.168.50.200", from: "\(pod.address):4000")
            try await expect([], of: [flow], at: boxes)
            // A rule that names the bridge does not mean that another program lets its packets out.
            try node.namespace.shell("iptables -P FORWARD DROP; iptables -A FORWARD -i cni0 -d 192.168.50.254 -j DROP")
            node.options.extra = ["--ip-masq"]
            try await node.restart()
            try await expect(["flow"], of: [flow], at: boxes)
            #expect(try pod.ping("192.168.50.200").succeeded && !pod.ping("192.168.50.254", limit: 1).succeeded)
        }

        @Test func `a probe is answered only at its sender's own addresses, and with no more bytes`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (member, other) = (lab.nodes[1], lab.nodes[2])
            let client = """
                import socket, struct, sys
                udp = socket.socket(type=socket.SOCK_DGRAM)
                udp.settimeout(1)
                udp.sendto(struct.pack(">5s16sQHH", b"path", bytes.fromhex(sys.argv[1]), 7, 1400, 0), (sys.argv[2], 8473))
                try: print(len(udp.recv(2000)))
                except TimeoutError: print(0)
                """
            let (name, target) = (try member.leasectl.status().nodeID, try lab.nodes[0].subnetEnv().subnet.base)
            func answer(at node: Node, as name: String) throws -> [String] {
                try node.namespace.run("python3", "-c", client, name, "\(target)").lines
            }
            try await waitUntil("a member gets an answer", answer(at: member, as: name)) { $0 == ["33"] }
            #expect(try answer(at: other, as: name) == ["0"])
            #expect(try answer(at: member, as: String(name.reversed())) == ["0"])
        }

        @Test func `a connection's segments fit the MTU of its route`() async throws {
            let lab = try Lab(nodes: 2)
            try lab.fabric.run(
                "nft",
                "table bridge narrow { chain c { type filter hook forward priority 0; ip length > 1250 drop; }; }")
            lab.configure()
            try await lab.nodes.bringUp()
            let pods = try lab.nodes.map { try $0.addPod() }
            try await waitUntil(
                "the path is measured", lab.nodes[0].namespace.shell("ip route; nft list ruleset").output
            ) {
                $0.contains("mtu 1200") && $0.contains("maxseg")
            }
            for (from, to) in [(pods[0], pods[1]), (pods[1], pods[0])] {
                let tap = try PacketTap(in: to.namespace)
                _ = try from.call(to)
                // The option for a segment size of 1,160 bytes (RFC 9293 §3.2).
                #expect(
                    tap.take().contains { $0.source == from.address && Array($0.bytes).contains([2, 4, 0x04, 0x88]) })
            }
        }

        @Test func `the hosts of a second LAN within the cluster's network stay reachable`() async throws {
            let lab = try Lab(nodes: 2)
            let (node, peer, host) = (lab.nodes[0], lab.nodes[1], try lab.addNamespace("host"))
            lab.configure()
            node.options.extra = ["--subnet", "10.244.7.0/24"]
            peer.options.extra = ["--subnet", "10.244.65.0/24"]
            try lab.connectSecondLAN(host, to: node)
            try host.ip("addr add 10.244.65.9/20 dev eth0")
            try node.namespace.ip("addr add 10.244.64.1/20 dev eth1")
            let refused = try node.runFeltd()
            #expect(refused.status == .exited(64) && refused.errors.contains("eth1"), "\(refused)")
            // A member keeps running, and leaves out the peers in that LAN.
            try node.namespace.ip("addr del 10.244.64.1/20 dev eth1")
            try await lab.nodes.bringUp()
            try await waitUntil("the peer has a route", node.namespace.ip("route show proto 70").lines) { !$0.isEmpty }
            try node.namespace.ip("addr add 10.244.64.1/20 dev eth1")
            try host.run("ping", "-n", "-c", "1", "-w", "20", "10.244.64.1")
        }

        @Test func `a slow iptables-save neither delays the filter nor fails the first check`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            try node.namespace.shell("iptables -P INPUT DROP")
            let gate = "\(node.folder)/gate"
            let script = "#!/bin/sh\nuntil [ -e \(gate) ]; do sleep 0.1; done\nexec /usr/sbin/iptables-save \"$@\"\n"
            try writeText(script, to: "\(node.folder)/iptables-save", mode: 0o755)
            node.wrapper = ["env", "PATH=\(node.folder):/usr/sbin:/usr/bin"]
            try node.start()
            try await waitUntil("the filter is there", within: .seconds(25)) {
                try node.namespace.run("nft", "list", "tables").output.contains("ip felt") ? nil : "no table"
            }
            try await Task.sleep(for: .seconds(3))
            try writeText("", to: gate, mode: 0o644)
            try await node.waitReady()
            #expect(try node.namespace.run("/usr/sbin/iptables-save").output.contains("--dport 8473"))
            #expect(!node.log.contains("did not end in time"))
        }

        @Test func `without nft feltd still adds its iptables rules, and says what is missing`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            try node.namespace.shell(
                "iptables -P INPUT DROP; ln -s /usr/sbin/iptables-save /usr/sbin/iptables-restore \(node.folder)")
            node.wrapper = ["env", "PATH=\(node.folder)"]
            try await node.bringUp()
            #expect(try node.namespace.run("/usr/sbin/iptables-save").output.contains("--dport 8473"))
            let status = try node.leasectl.run("status")
            #expect(status.status == .exited(5) && status.output.contains("install nftables"), "\(status)")
        }
    }
}

extension WireGuardTests {
    @Test(arguments: [NFTFault.missing, .crashes])
    func `with --require-encryption members pass and cleartext does not, whatever nft does`(fault: NFTFault)
        async throws
    {
        let lab = try Lab(nodes: 2)
        let node = lab.nodes[0]
        try node.giveNFT(fault)
        lab.configure {
            $0.backend = .wireGuard
            $0.extra = ["--require-encryption"]
        }
        try await lab.nodes.bringUp()
        let pods = try lab.nodes.map { try $0.addPod() }
        try await waitUntil("the containers reach each other", lab.pingMatrix()) { $0.isEmpty }
        try node.stop()
        try node.namespace.ip("link del flannel-wg")
        try lab.fabric.ip("route add \(pods[0].address) via \(node.address)")
        let (wire, inside) = (try PacketTap(in: lab.fabric), try PacketTap(in: pods[0].namespace))
        try pods[0].namespace.letter("out", to: pods[1].address).send()
        try pods[0].namespace.letter("control", to: "192.168.50.254").send()
        try lab.fabric.letter("in", to: pods[0].address).send()
        #expect(Set(wire.take().filter { $0.source == pods[0].address }.map(\.target)) == ["192.168.50.254"])
        #expect(!inside.take().contains { $0.source == "192.168.50.254" && Array($0.bytes).contains("in\n".utf8) })
    }

    @Test(arguments: [Backend.vxlan, .hostGateway, .wireGuard])
    func `with --require-encryption no cleartext leaves or arrives, also without the device and at boot`(
        backend: Backend
    ) async throws {
        let lab = try Lab(nodes: 1)
        let node = lab.nodes[0]
        lab.configure {
            $0.backend = backend
            $0.extra = ["--require-encryption"]
        }
        try await node.bringUp()
        let (pod, absent) = (try node.addPod(), try lab.freeSubnet().replacing(".0/24", with: ".2"))
        try lab.fabric.ip("addr add \(absent)/32 dev lo", "route add 10.244.0.0/16 via \(node.address)")
        /// The sources of the packets for the cluster's network that cross the LAN, in either direction.
        func cleartext() throws -> Set<String> {
            let (wire, inside) = (try PacketTap(in: lab.fabric), try PacketTap(in: pod.namespace))
            for space in [pod.namespace, node.namespace] { try space.letter("out", to: absent).send() }
            for source in [absent, "192.168.50.254"] {
                try lab.fabric.letter("in", to: pod.address, from: source).send()
            }
            return Set(
                (wire.take().filter { $0.target == absent } + inside.take().filter { $0.target == pod.address }).map(
                    \.source))
        }
        #expect(try pod.ping("192.168.50.254").succeeded)
        #expect(try cleartext() == [])
        try node.stop()
        try node.namespace.ip("link del flannel-wg")
        #expect(try cleartext() == [])
        try node.namespace.run("nft", "flush", "ruleset")
        #expect(try cleartext() == [absent, "192.168.50.254"])
        try node.namespace.ip("route del blackhole 10.244.0.0/16")
        #expect(try cleartext() == [pod.address, node.address, absent, "192.168.50.254"])
        let boot = try #require(SystemdUnit("felt-guard.service")["ExecStart"].first)
        try node.namespace.shell(boot.replacing("/var/lib/felt", with: node.stateFolder))
        #expect(try cleartext() == [])
        try node.leasectl.must("cleanup")
        #expect(!fileExists("\(node.stateFolder)/boot.nft"))
    }
}
