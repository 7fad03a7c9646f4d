internal import Glibc
internal import TestNeeds
import Testing

/// Encrypted tunnels, on a kernel that has WireGuard. `make wireguard-test` runs them on the test kernel.
@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardTests {
    private static let device = "flannel-wg"

    /// Waits until every node routes to all others over WireGuard only.
    private func waitEncrypted(_ nodes: [Node]) async throws {
        for node in nodes {
            try await waitUntil("\(node.name) reaches all others over WireGuard") {
                let routes = try node.namespace.ip("route show proto 70").lines
                let isEncrypted = routes.allSatisfy { $0.contains(" dev \(Self.device)") }
                return isEncrypted && routes.count == nodes.count - 1 ? nil : routes.joined(separator: "\n")
            }
        }
    }

    /// - Parameter port: WireGuard's own UDP port. Nil if it shares that of gossip.
    private func cluster(nodes count: Int, port: Int? = nil) async throws -> Lab {
        let lab = try Lab(nodes: count)
        lab.configure {
            $0.backend = .wireGuard
            if let port { $0.extra = ["--wireguard-port", "\(port)"] }
        }
        try await lab.nodes.bringUp()
        try await waitEncrypted(lab.nodes)
        return lab
    }

    @Test func `pods reach each other through gossip's port, and the wire shows nothing of it`() async throws {
        let lab = try Lab(nodes: 2)
        lab.configure { $0.backend = .wireGuard }
        for node in lab.nodes {
            try node.namespace.run(
                "nft",
                "table ip strict { chain i { type filter hook input priority 0; policy drop; iifname lo accept; "
                    + "udp dport 8473 accept; }; }")
        }
        try await lab.nodes.bringUp()
        try await waitEncrypted(lab.nodes)
        let pods = try lab.nodes.map { try $0.addPod() }
        let tap = try PacketTap(in: lab.nodes[1].namespace)
        // The largest packet that fits, with a pattern that would be seen.
        let largest = try pods[0].namespace.attempt([
            "ping", "-n", "-M", "do", "-s", "1412", "-p", "feedc0de", "-c", "3", "-W", "5", pods[1].address,
        ])
        #expect(largest.succeeded, "\(largest.report)")
        #expect(try pods[1].ping(pods[0]).succeeded)
        let packets = tap.take()
        let wire = packets.filter { $0.source == lab.nodes[0].address }
        let pattern: [UInt8] = [0xFE, 0xED, 0xC0, 0xDE]
        // feltd measures the new path with probes of the same size. The tap also sees them leave the tunnel.
        let sender = pods[0].address.split(separator: ".").dropLast().joined(separator: ".") + ".0"
        let probes = packets.count { $0.source == sender && $0.bytes.count == 1_440 }
        #expect(wire.count { $0.bytes.count == 1_500 } == 3 + probes)
        #expect(wire.allSatisfy { !Array($0.bytes).contains(pattern) })
        let mtu = try lab.nodes.map { try $0.subnetEnv().mtu }
        #expect(mtu == [1_440, 1_440])
        let wide = try lab.nodes[0].leasectl.must("list", "-o", "wide").output
        #expect(wide.contains("HANDSHAKE") && wide.contains("\(lab.nodes[1].address):8473"))
        #expect(try lab.nodes[0].leasectl.must("trace", pods[1].address).output.contains("last handshake"))
    }

    @Test func `a VXLAN cluster becomes encrypted node by node without losing a packet`() async throws {
        let lab = try await Lab.cluster(nodes: 3)
        let pods = try lab.nodes.map { try $0.addPod() }
        let streams = try [(0, 1), (1, 2), (2, 0)].map { try lab.stream(from: pods[$0], to: pods[$1]) }
        for stream in streams { try await stream.flow() }
        for (index, node) in lab.nodes.enumerated() {
            try node.stop()
            node.options.backend = .wireGuard
            try await node.bringUp()
            for stream in streams { try await stream.flow() }
            let status = try node.leasectl.must("status").output
            #expect(index > 0 || status.contains("2 peers are reached without it"), "\(status)")
        }
        try await waitEncrypted(lab.nodes)
        for stream in streams { try await stream.finishWithoutLoss() }
        #expect(try lab.nodes[0].leasectl.must("status").output.contains("all traffic to peers"))
    }

    @Test(arguments: [Int32(15), 9])
    func `a restart of feltd continues the sessions`(signal: Int32) async throws {
        let lab = try await cluster(nodes: 2)
        let pods = try lab.nodes.map { try $0.addPod() }
        let stream = try lab.stream(from: pods[0], to: pods[1])
        try await stream.flow()
        let peers = try lab.nodes[0].namespace.run("wg", "show", Self.device, "peers").output
        try await lab.nodes[0].restart(signal)
        try await stream.finishWithoutLoss()
        #expect(try lab.nodes[0].namespace.run("wg", "show", Self.device, "peers").output == peers)
        #expect(try lab.nodes[0].leasectl.status().dataplane.changes == 0)
    }

    @Test func `what others change is restored`() async throws {
        let lab = try await cluster(nodes: 2)
        let pods = try lab.nodes.map { try $0.addPod() }
        let space = lab.nodes[0].namespace
        let subnet = try lab.nodes[1].subnetEnv().subnet
        for damage in ["link del \(Self.device)", "route del \(subnet)", "link set \(Self.device) down"] {
            try space.ip(damage)
            try await waitUntil("pods reach each other again after \(damage)") {
                try pods[0].ping(pods[1], limit: 1).succeeded ? nil : "no answer"
            }
        }
    }

    @Test func `a node that moves to another address is reached there`() async throws {
        let lab = try await cluster(nodes: 2)
        let pods = try lab.nodes.map { try $0.addPod() }
        #expect(try pods[0].ping(pods[1]).succeeded)
        try lab.nodes[1].changeAddress(to: "192.168.50.77")
        try await waitUntil("the pod on the node that moved answers") {
            try pods[0].ping(pods[1], limit: 1).succeeded ? nil : "no answer"
        }
    }

    @Test func `a node that requires encryption neither sends to a node without it nor hears it`() async throws {
        let lab = try await Lab.cluster(nodes: 3)
        let pods = try lab.nodes.map { try $0.addPod() }
        for node in lab.nodes.prefix(2) {
            try node.stop()
            node.options.extra = ["--require-encryption"]
            try await node.bringUp()
        }
        try await waitUntil("the two encrypt") { try pods[0].ping(pods[1], limit: 1).succeeded ? nil : "no answer" }
        #expect(try !pods[0].ping(pods[2], limit: 1).succeeded)
        #expect(try !pods[2].ping(pods[0], limit: 1).succeeded)
        try await waitUntil("status fails for the peer without a path", lab.nodes[0].leasectl.run("status")) {
            $0.status == .exited(5) && $0.output.contains("offers no encryption")
        }
        #expect(try !KernelState.hasDevice("flannel.1", in: lab.nodes[0].namespace))
    }

    @Test func `doctor finds a firewall that blocks WireGuard, while packets take the old tunnel`() async throws {
        let lab = try await Lab.cluster(nodes: 2)
        let pods = try lab.nodes.map { try $0.addPod() }
        let other = lab.nodes[1].namespace
        try other.run("nft", "add table inet lan; add chain inet lan incoming { type filter hook input priority 0; }")
        try other.run("nft", "add rule inet lan incoming udp dport 51820 drop")
        for node in lab.nodes {
            try node.stop()
            node.options.backend = .wireGuard
            node.options.extra = ["--wireguard-port", "51820"]
            try await node.bringUp()
        }
        #expect(try pods[0].ping(pods[1]).succeeded)
        try await waitUntil("doctor names the peer", lab.nodes[0].doctor()) {
            $0.finding("wireguard-silent")?.subject == "n2"
        }
        try await lab.administrator.fix("wireguard-silent", of: "n2")
        try await waitEncrypted(lab.nodes)
    }

    @Test func `doctor's remedies fix a blocked port and a missing device`() async throws {
        let lab = try await cluster(nodes: 2, port: 51_820)
        let other = lab.nodes[1]
        try other.namespace.run(
            "nft",
            """
            add table inet lan; add chain inet lan incoming { type filter hook input priority 0; }
            add rule inet lan incoming udp dport 51820 drop
            """)
        try await lab.administrator.fix("wireguard-blocked", of: "n2", saying: ["51820"])
        try other.stop(SIGKILL)
        try other.namespace.ip("link del \(Self.device)")
        // By default the kernel says only once a second that a port is closed, and gossip asks for it, too.
        try other.namespace.set("net/ipv4/icmp_ratelimit", to: "0")
        try await lab.administrator.fix("wireguard-closed", of: "n2")
    }

    @Test func `doctor's search for a port that the network drops ends at the second machine`() async throws {
        let lab = try await cluster(nodes: 2, port: 51_820)
        let firewall = try NetworkFirewall(in: lab, dropping: "udp dport 51820")
        let advice = try await lab.administrator.search("wireguard-blocked", on: lab.nodes[1])
        #expect(advice.map { $0.contains("neither machine drops the packets: open UDP port 51820") } == [true])
        try await lab.administrator.fix("wireguard-blocked") { fix, _ in try firewall.open(as: fix) }
    }

    @Test func `doctor's remedy connects a VXLAN machine behind NAT`() async throws {
        let lab = try Lab(nodes: 2)
        lab.configure { $0.join = [lab.nodes[0].address] }
        try lab.putBehindNAT(lab.nodes[1])
        try await lab.nodes.bringUp()
        try await waitUntil("doctor sees the router", lab.nodes[0].doctor()) { $0.finding("path-nat") != nil }
        try await lab.administrator.fix("path-nat") { fix, _ in
            #expect(fix.contains("on all machines"))
            try await lab.administrator.carryOut(fix, on: lab.nodes[1])
        }
    }

    @Test func `pods on a node behind NAT and on public nodes reach each other, also after silence`() async throws {
        let lab = try Lab(nodes: 3)
        lab.configure {
            $0.backend = .wireGuard
            $0.join = [lab.nodes[0].address]
        }
        let router = try lab.putBehindNAT(lab.nodes[2])
        try await lab.nodes.bringUp()
        let pods = try lab.nodes.map { try $0.addPod() }
        try await waitUntil("every pod reaches every other", lab.pingMatrix()) { $0.isEmpty }
        #expect(lab.nodes[2].log.contains("behind-nat"))
        // Longer than the router remembers a connection.
        try await Task.sleep(for: .seconds(45))
        #expect(try pods[1].ping(pods[2], limit: 1).succeeded)
        #expect(try lab.nodes[1].leasectl.members().allSatisfy { $0.liveness == "alive" })
        // Another public port for each connection.
        try router.run("conntrack", "-F")
        try await waitUntil("the node behind the restarted router is reached", lab.pingMatrix()) { $0.isEmpty }
    }

    /// Prints when the pods behind each pair of routers first reached each other, and on which way.
    @Test func `pods behind any two kinds of routers reach each other, by relay if necessary`() async throws {
        let lab = try Lab(nodes: 7)
        lab.configure {
            $0.backend = .wireGuard
            $0.join = [lab.nodes[0].address]
        }
        let routers: [Lab.Router] = [.open, .open, .filtering, .filtering, .symmetric, .symmetric]
        for (node, router) in zip(lab.nodes.dropFirst(), routers) { try lab.putBehindNAT(node, router) }
        try await lab.nodes.bringUp()
        let pods = try lab.nodes.map { try $0.addPod() }
        let start = ContinuousClock.now
        var reached: [[Int]: Duration] = [:]
        let pairs = (1...6).flatMap { first in (1...6).filter { $0 > first }.map { [first, $0] } }
        try await waitUntil("every pod reaches every other", within: .seconds(180)) {
            let unanswered = try lab.pingMatrix(limit: .milliseconds(500))
            for pair in pairs where reached[pair] == nil {
                let isOpen = unanswered.contains { text in pair.allSatisfy { text.contains(pods[$0].address) } }
                if !isOpen { reached[pair] = ContinuousClock.now - start }
            }
            return unanswered.first
        }
        for pair in pairs {
            let kinds = pair.map { routers[$0 - 1] }
            let isDirect = kinds.contains(.open) || kinds == [.filtering, .filtering]
            let expected = isDirect ? "192.168.50.\(101 + pair[1]):" : "127."
            var way = ""
            try await waitUntil("n\(pair[0] + 1) reaches n\(pair[1] + 1) at \(expected)", within: .seconds(60)) {
                way = try self.way(from: lab.nodes[pair[0]], to: lab.nodes[pair[1]])
                return way.hasPrefix(expected) ? nil : way
            }
            print("\(kinds[0]) and \(kinds[1]): \(reached[pair] ?? .zero), \(isDirect ? "direct" : "relayed") (\(way))")
        }
        // Longer than the routers remember a connection.
        try await Task.sleep(for: .seconds(45))
        try await waitUntil("every pod still reaches every other", lab.pingMatrix()) { $0.isEmpty }
    }

    @Test func `packets take the direct way again when there is one, and none is lost`() async throws {
        let lab = try Lab(nodes: 3)
        lab.configure {
            $0.backend = .wireGuard
            $0.join = [lab.nodes[0].address]
        }
        let routers = try lab.nodes.dropFirst().map { try lab.putBehindNAT($0) }
        try routers[1].run(
            "nft",
            """
            add table ip cut; add chain ip cut early { type filter hook prerouting priority -300; }
            add rule ip cut early ip saddr 192.168.50.102 udp dport 8473 drop
            """)
        try await lab.nodes.bringUp()
        let pods = try lab.nodes.map { try $0.addPod() }
        try await waitUntil("every pod reaches every other", lab.pingMatrix()) { $0.isEmpty }
        #expect(try way(from: lab.nodes[2], to: lab.nodes[1]).hasPrefix("127."))
        let stream = try lab.stream(from: pods[1], to: pods[2])
        try await stream.flow()
        try routers[1].run("nft", "delete table ip cut")
        try await waitUntil("n3 reaches n2 directly", within: .seconds(150)) {
            let way = try way(from: lab.nodes[2], to: lab.nodes[1])
            return way.hasPrefix("192.168.50.102:") ? nil : way
        }
        try await stream.finishWithoutLoss()
    }

    /// Where a node's kernel sends the packets for another node.
    private func way(from node: Node, to peer: Node) throws -> String {
        let lines = try node.namespace.run("wg", "show", Self.device, "endpoints").output.split(separator: "\n")
        let keys = try peer.namespace.run("wg", "show", Self.device, "public-key").output
        let key = keys.split(separator: "\n").first ?? ""
        return lines.first { $0.hasPrefix(key) }.map { String($0.dropFirst(key.count + 1)) } ?? ""
    }

    @Test func `packets of every size pass to a peer behind another tunnel, and doctor names the sizes`() async throws {
        let lab = try Lab(nodes: 2)
        lab.configure { $0.backend = .wireGuard }
        for (own, node) in lab.nodes.enumerated() {
            let (address, peer) = ("192.168.51.\(own + 1)", "192.168.51.\(2 - own)")
            try node.namespace.ip("addr add \(address)/24 dev eth0")
            try node.namespace.ip("link add vpn type vxlan id 99 local \(address) remote \(peer) dstport 4789")
            try node.namespace.ip("link set vpn mtu 1300 up")
            try node.namespace.ip("route add \(lab.nodes[1 - own].address) dev vpn src \(node.address)")
        }
        try await lab.nodes.bringUp()
        try await waitEncrypted(lab.nodes)
        let pods = try lab.nodes.map { try $0.addPod() }
        for size in ["56", "1412"] {
            let ping = ["ping", "-n", "-M", "do", "-s", size, "-c", "3", "-W", "5", pods[1].address]
            let answer = try pods[0].namespace.attempt(ping)
            #expect(answer.succeeded, "\(answer.report)")
        }
        try await waitUntil("doctor sees that the fragments pass", lab.nodes[0].doctor()) {
            $0.finding("mtu-path") == nil
        }
    }

    @Test func `two neighbours whose handshakes cross take turns`() async throws {
        let lab = try Lab(nodes: 2)
        lab.configure { $0.backend = .wireGuard }
        // Only handshakes take a slow link. So the peers count as near, and the kernel's repetitions cross again.
        try lab.nodes[0].namespace.ip("link add slow type veth peer name slow netns \(lab.nodes[1].namespace)")
        for node in lab.nodes {
            try node.namespace.run(
                "sh", "-ec",
                """
                ip link set slow address $(cat /sys/class/net/eth0/address) up
                tc qdisc add dev slow root netem delay 500ms
                tc qdisc add dev eth0 clsact
                for type in 0x01000000 0x02000000; do
                    tc filter add dev eth0 egress protocol ip u32 match ip protocol 17 0xff \
                        match u32 $type 0xffffffff at 28 action mirred egress redirect dev slow
                done
                """)
        }
        try await lab.nodes.bringUp()
        try await waitEncrypted(lab.nodes)
        let pods = try lab.nodes.map { try $0.addPod() }
        try await waitUntil("the pods reach each other", within: .seconds(15)) {
            let answer = try pods[0].ping(pods[1], limit: 1)
            return answer.succeeded ? nil : answer.report
        }
    }

    @Test func `a port that another program has is named, and cleanup removes the device`() async throws {
        let lab = try await cluster(nodes: 2)
        let node = lab.nodes[0]
        try node.stop()
        #expect(try node.leasectl.must("cleanup").output.contains(Self.device))
        #expect(try !KernelState.hasDevice(Self.device, in: node.namespace))
        let other = try BackgroundProcess(
            node.namespace.inside(["socat", "UDP-LISTEN:51820", "STDOUT"]), log: "\(node.folder)/other")
        try await waitUntil("the port is taken") {
            try node.namespace.run("ss", "-lnu").output.contains(":51820") ? nil : other.log
        }
        node.options.extra = ["--wireguard-port", "51820"]
        let refused = try node.runFeltd()
        #expect(refused.status == .exited(64) && refused.report.contains("--wireguard-port"), "\(refused.report)")
        node.options.extra = ["--wireguard-port", "51821"]
        try await node.bringUp()
        try await waitEncrypted(lab.nodes)
        let pods = try lab.nodes.map { try $0.addPod() }
        // The new device sends first. Until its handshake, the other node may use the session of the removed one.
        #expect(try pods[0].ping(pods[1]).succeeded)
        #expect(try pods[1].ping(pods[0]).succeeded)
    }
}
