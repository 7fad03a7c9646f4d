internal import Addressing
internal import Glibc
internal import TestNeeds
import Testing

/// Clusters with a backend of their own, which must send no more cleartext than their owner has asked for.
@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardCleartextTests {
    /// Two machines of a VXLAN cluster at public addresses.
    private func publicPair() async throws -> (Lab, Node, Node) {
        let lab = try Lab.onInternet(nodes: 2)
        try await lab.nodes[0].setUp(.vxlan)
        try await lab.nodes[1].setUp(joining: lab.nodes[0], .vxlan)
        return (lab, lab.nodes[0], lab.nodes[1])
    }

    @Test func `public machines of a VXLAN cluster encrypt unless they name VXLAN, and so does a newcomer`()
        async throws
    {
        let (lab, one, other) = try await publicPair()
        try await lab.waitExposed(from: other, to: one)
        #expect(try one.tunnels() == ["flannel.1"])
        for node in lab.nodes { try await node.restart(naming: nil) }
        try await waitRouted(one, other, over: "flannel-wg")
        try await lab.expectUnreadable(from: other, to: one)
        #expect(try one.subnetEnv().mtu == 1_450)

        let newcomer = try lab.addNode()
        try newcomer.namespace.goPublic(as: 3)
        try await newcomer.setUp(joining: one)
        try await waitRouted(one, newcomer, over: "flannel-wg")
        try await lab.expectUnreadable(from: newcomer, to: one)

        // The VXLAN device admits forged packets for as long as it exists.
        one.options.extra = ["--require-encryption"]
        try await one.restart()
        try await lab.expectEncrypted(from: other, to: one)
    }

    @Test func `public machines that have switched send no cleartext after a boot, until one names VXLAN`()
        async throws
    {
        let (lab, one, other) = try await publicPair()
        for node in lab.nodes { try await node.restart(naming: nil) }
        try await waitRouted(one, other, over: "flannel-wg")
        try await waitUntil("the switch is stored", one.namespace.shell("cat \(one.stateFolder)/paths; true").output) {
            $0.contains("wireguard")
        }
        // Peers' records are stored within two seconds.
        try await Task.sleep(for: .seconds(3))
        for node in lab.nodes { try node.loseKernel() }
        try await one.bringUp()
        #expect(try !lab.isReadable(from: one, to: other), "while the peer is off")
        try await other.bringUp()
        try await lab.expectUnreadable(from: one, to: other)

        try await other.restart(naming: .vxlan)
        try await lab.waitExposed(from: one, to: other)
    }

    @Test(arguments: [
        "iptables -A FORWARD -i DEVICE -p tcp --dport 5432 -j DROP",
        "nft 'table ip own { chain f { type filter hook forward priority 0; iifname DEVICE tcp dport 5432 drop; }; }'",
    ])
    func `a public machine whose owner's rule names the VXLAN device stays, and warns until the step is done`(
        rule: String
    ) async throws {
        let (lab, one, other) = try await publicPair()
        try one.namespace.shell(rule.replacing("DEVICE", with: "flannel.1"))
        for node in lab.nodes { try await node.restart(naming: nil) }
        try await expectWarning(on: one, naming: "--backend wireguard")
        try await lab.waitReadable(from: other, to: one)

        try one.namespace.shell(rule.replacing("DEVICE", with: "flannel-wg"))
        try await one.restart(naming: .wireGuard)
        try await waitRouted(one, other, over: "flannel-wg")
        try await lab.expectUnreadable(from: other, to: one)
        #expect(try !one.codes().contains("unencrypted"))
    }

    @Test(.needs(.noSanitizer))
    func `a public observer and a public member without WireGuard stay, and warn unless they name VXLAN`() async throws
    {
        let (lab, member, other) = try await publicPair()
        try member.hideWireGuard()
        let observer = try lab.addNode()
        try observer.namespace.goPublic(as: 3)
        try observer.configure(joining: member, .vxlan, flags: ["--observer"])
        try await observer.bringUp()
        for (node, step) in [(member, "modprobe wireguard"), (observer, "--backend vxlan")] {
            #expect(try !node.codes().contains("unencrypted"))
            try await node.restart(naming: nil)
            try await expectWarning(on: node, naming: step)
        }
        try await other.restart(naming: nil)
        #expect(try other.tunnels() == ["flannel.1", "flannel-wg"])
        for node in [member, other] { try await observer.namespace.reaches(node.pods[0].address) }
    }

    @Test(arguments: [["--allow-from", "203.0.113.200"], ["--no-tunnel-filter"]])
    func `a public machine that admits hosts outside the cluster stays, and warns`(flags: [String]) async throws {
        let (_, node, _) = try await publicPair()
        node.options.extra = flags
        try await node.restart(naming: nil)
        try await expectWarning(on: node, naming: "--backend vxlan")
    }

    @Test func `a public machine warns until its peer's WireGuard gets through`() async throws {
        let (lab, one, other) = try await publicPair()
        for node in lab.nodes {
            try node.namespace.shell("iptables -A INPUT -p udp --dport 51820 -j DROP")
            node.options.extra = ["--wireguard-port", "51820"]
            try await node.restart(naming: nil)
        }
        try await waitUntil("it warns", one.codes()) { $0.contains("unencrypted") }
        try await lab.waitReadable(from: other, to: one)
        for node in lab.nodes { try node.namespace.shell("iptables -D INPUT -p udp --dport 51820 -j DROP") }
        try await waitRouted(one, other, over: "flannel-wg")
        try await waitUntil("the warning ends", one.codes()) { !$0.contains("unencrypted") }
    }

    private func expectWarning(on node: Node, naming step: String) async throws {
        try await waitUntil("\(node.name) warns", node.codes()) { $0.contains("unencrypted") }
        let status = try node.leasectl.must("status")
        #expect(status.output.contains(step), "\(status)")
        #expect(try node.tunnels() == ["flannel.1"])
    }

    @Test func `a member that names VXLAN still passes auto on to newcomers`() async throws {
        let lab = try Lab.onInternet(nodes: 3)
        let (first, member, newcomer) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
        try await first.setUp(.auto)
        try await member.setUp(joining: first)
        try await member.restart(naming: .vxlan)
        try await lab.waitExposed(from: first, to: member)
        try await first.waitStored()
        try first.stop()
        try await newcomer.setUp(joining: member)
        #expect(try newcomer.leasectl.status().dataplane.automatic == true)
        try await first.bringUp()
        try await waitUntil("they meet", newcomer.leasectl.status().peers.alive) { $0 == 2 }
        try await lab.expectEncrypted(from: first, to: newcomer)
    }

    @Test func `with --backend wireguard no datagram goes to the gateway, at a boot or after a peer has left`()
        async throws
    {
        let lab = try Lab(nodes: 2)
        let (node, peer) = (lab.nodes[0], lab.nodes[1])
        try await node.setUp(.wireGuard, flags: ["--ip-masq"])
        try await peer.setUp(joining: node)
        try await lab.expectEncrypted(from: node, to: peer)
        #expect(try node.namespace.ip("route show type blackhole").lines == [])
        #expect(try !node.namespace.run("nft", "list ruleset").output.contains("steady_source"))

        try node.loseKernel()
        try node.namespace.shell("cd \(node.stateFolder); [ ! -e boot.nft ] || nft -f boot.nft")
        #expect(try !lab.isReadable(from: node, to: peer), "at a boot")
        try await node.bringUp()
        try await lab.expectEncrypted(from: node, to: peer)

        let subnet = try peer.subnetEnv().subnet
        try peer.leasectl.must("leave", "--force", "--wait")
        try await waitUntil("the route is gone", node.hasRoute(toward: "\(subnet)")) { !$0 }
        #expect(try !lab.isReadable(from: node, to: peer), "after the peer has left")
        #expect(try node.pods[0].ping("192.168.50.254").succeeded)

        try node.stop()
        try node.leasectl.must("cleanup")
        try await lab.waitReadable(from: node, to: peer)
    }

    @Test(arguments: ["eth0", "eth1"])
    func `a card that comes into a peer's subnet gets no container's packets, but the machine's`(card: String)
        async throws
    {
        let lab = try Lab(nodes: 2)
        let (node, peer, stranger) = (lab.nodes[0], lab.nodes[1], try lab.addHost())
        try await node.setUp(nil)
        try await peer.setUp(joining: node)
        try await lab.expectEncrypted(from: node, to: peer)
        let subnet = try peer.subnetEnv().subnet
        let address = "\(subnet.base.advanced(by: 50))"
        try stranger.ip("addr add \(peer.pods[0].address)/24 dev eth0")
        // The longer prefix wins over the route into the tunnel.
        if card == "eth1" {
            try lab.fabric.ip("link add second up master br0 type veth peer name eth1 netns \(node.namespace)")
        }
        try node.namespace.ip("link set \(card) up", "addr add \(address)/25 dev \(card)")
        try stranger.run("ping", "-n", "-c", "1", "-w", "20", address)
        #expect(try !lab.isReadable(from: node, to: peer))
        try await waitUntil("status fails", node.leasectl.run("status").status) { $0 == .exited(5) }

        // Another network still reaches that LAN, except for its containers that are on Felt's network too.
        let (outside, both) = (try node.addNetwork(1), try node.addNetwork(2))
        try node.namespace.shell(
            "echo '#connected \(node.pods[0].address) 172.18.2.2' >\(node.runFolder)/names.d/script")
        try await waitUntil("the filter knows it", node.namespace.run("nft", "list set ip felt containers").output) {
            $0.contains("172.18.2.2")
        }
        let target = peer.pods[0].address
        let letters = [outside.letter("outside", to: target), both.letter("both", to: target)]
        #expect(
            try await Mailbox.deliver(letters, to: [lab.mailbox(in: stranger)], awaiting: ["outside"]) == ["outside"])
    }

    @Test(arguments: ["address", "route"])
    func `a DHCP server on a second card cannot take a part of the machine's own subnet`(lease: String) async throws {
        let lab = try Lab(nodes: 2)
        let (node, peer, stranger) = (lab.nodes[0], lab.nodes[1], try lab.addHost())
        try await node.setUp(nil)
        try await peer.setUp(joining: node)
        try await lab.expectEncrypted(from: peer, to: node)
        let subnet = try node.subnetEnv().subnet
        let address = lease == "address" ? "\(subnet.base.advanced(by: 50))" : "172.31.0.50"
        try stranger.ip("addr add \(node.pods[0].address)/24 dev eth0", "addr add 172.31.0.1/25 dev eth0")
        try lab.fabric.ip("link add second up master br0 type veth peer name eth1 netns \(node.namespace)")
        try node.namespace.ip("link set eth1 up", "addr add \(address)/25 dev eth1 valid_lft 3600 preferred_lft 3600")
        if lease == "route" { try node.namespace.ip("route add \(subnet.base)/25 via 172.31.0.1") }
        try stranger.ip("route add \(peer.pods[0].address) via \(address)")
        try stranger.run("ping", "-n", "-c", "1", "-w", "20", address)
        try await waitUntil("the filter knows the card", node.namespace.run("nft", "list table ip felt").output) {
            $0.contains(#"iifname "eth1" goto outside"#)
        }
        #expect(try !lab.isReadable(from: peer, to: node))
        let wire = try PacketTap(in: peer.pods[0].namespace)
        _ = try stranger.attempt([
            "ping", "-n", "-c1", "-W1", "-p", "737472616e676572", "-I", node.pods[0].address, peer.pods[0].address,
        ])
        #expect(!wire.shows("stranger"))
    }

    @Test func `a host on the LAN cannot send errors about a connection within the cluster`() async throws {
        let lab = try Lab(nodes: 2)
        let (node, peer, stranger) = (lab.nodes[0], lab.nodes[1], try lab.addHost())
        try await node.setUp(nil)
        try await peer.setUp(joining: node)
        let (near, far) = (node.pods[0], peer.pods[0])
        try await near.exchanges(with: far)
        try stranger.ip("route add \(near.address) via \(node.address)")
        // "Fragmentation needed" with an MTU of 600, about a datagram from port 7100 to port 7000.
        let forgery = #"""
            import socket, struct, sys
            near, far = map(socket.inet_aton, sys.argv[1:])
            quoted = struct.pack("!HHIBBH4s4s4H", 0x4500, 28, 0, 64, 17, 0, near, far, 7100, 7000, 8, 0)
            total = sum(struct.unpack("!14H", quoted)) + 0x0304 + 600
            error = struct.pack("!4H", 0x0304, 0xFFFF - total % 0xFFFF, 0, 600) + quoted
            socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP).sendto(error, (sys.argv[1], 0))
            """#
        let flow = try BackgroundProcess(
            near.namespace.inside([
                "socat", "-u", "SYSTEM:while echo; do sleep 0.1; done", "UDP4-SENDTO:\(far.address):7000,bind=:7100",
            ]),
            log: "\(lab.folder)/flow")
        func isNarrowed() throws -> Bool {
            try stranger.run("python3", "-c", forgery, near.address, far.address)
            return try near.namespace.ip("route get \(far.address)").output.contains("mtu 600")
        }
        try await waitUntil(
            "the flow is tracked", node.namespace.run("conntrack", "-L", "-p", "udp", "--sport", "7100").lines
        ) {
            !$0.isEmpty
        }
        #expect(try !isNarrowed())

        // The control.
        try node.stop(SIGKILL)
        try node.namespace.run("nft", "flush ruleset")
        try await waitUntil("the error arrives without the filter", isNarrowed()) { $0 }
        try flow.stop(SIGKILL)
    }

    @Test func `while feltd waits for an address, the rules of the boot return after a flush`() async throws {
        let lab = try Lab(nodes: 1)
        let node = lab.nodes[0]
        try await node.setUp(nil)
        try node.loseKernel()
        try node.namespace.ip("addr flush dev eth0")
        try node.start()
        for _ in 0..<2 {
            try await waitUntil("the rules are loaded", node.namespace.run("nft", "list ruleset").output) {
                $0.contains("chain leaving")
            }
            try node.namespace.run("nft", "flush ruleset")
        }
    }

    @Test func `with --backend wireguard a routed host in an unused part of the range still gets answers`()
        async throws
    {
        let lab = try Lab(nodes: 1)
        let (node, router) = (lab.nodes[0], try lab.addHost("router"))
        try node.namespace.ip("route replace default via 192.168.50.200")
        try await node.setUp(.wireGuard, flags: ["--subnet", "10.244.1.0/24"])
        try router.ip("addr add 10.244.200.5/32 dev lo")
        try router.run("ping", "-n", "-c", "1", "-w", "20", "-I", "10.244.200.5", node.address)
        #expect(try !node.pods[0].ping("10.244.200.5", limit: 1).succeeded)
    }
}
