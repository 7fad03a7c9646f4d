internal import Addressing
internal import Glibc
import Testing

/// Takes a real node through the events that every backend must survive in every role. `PlanConformanceTests` has all
/// combinations, without a kernel.
struct Conformance: Sendable, CustomTestStringConvertible {
    enum Role { case holder, observer, released }

    /// The cluster's backend.
    var backend: Backend
    var flags: [String] = []
    var role: Role
    /// The device of the route to the peer.
    var device: String

    var testDescription: String { "\(backend) \(flags.joined(separator: " ")) as \(role)" }

    func run() async throws {
        let lab = try Lab(nodes: 2)
        let (node, peer) = (lab.nodes[0], lab.nodes[1])
        // A VPN has WireGuard's usual port.
        let vpn = try BackgroundProcess(
            node.namespace.inside(["socat", "UDP-LISTEN:51820", "STDOUT"]), log: "\(node.folder)/vpn")
        try await waitUntil("the port is taken", node.namespace.run("ss", "-lnu").output) { $0.contains(":51820") }
        if flags.contains("--iface") {
            try node.namespace.ip(
                "link add wan up type bridge", "addr add 192.0.2.1/24 dev wan", "route replace default dev wan")
        }
        // Without a subnet, IPv6 needs an address of the machine.
        for member in lab.nodes where role != .holder && flags.contains("--ipv6") {
            try member.namespace.addIPv6(member.index)
        }
        let untouched = try state(of: node)
        try await start(node, beside: peer)
        let pod = try peer.addPod()
        try await expectTraffic(from: node, to: pod)
        let (before, rows) = (try state(of: node), try node.leasectl.must("routes", "-o", "json").output)

        // Commands, while feltd is stopped.
        try node.stop()
        #expect(try node.leasectl.must("routes", "-o", "json").output == rows)
        try node.leasectl.must("routes", "--diff")
        try node.leasectl.must("trace", pod.address)
        if let address = pod.ipv6 { try node.leasectl.must("trace", address) }

        // A second network without --instance.
        let second = try lab.secondNetwork()[0]
        second.options.network = "10.245.0.0/16"
        second.options.join = []
        second.options.extra = ["--bind", "0.0.0.0:8475", "--vni", "2"]
        try await second.bringUp()
        try second.stop()
        try second.leasectl.must("cleanup")
        #expect(try state(of: node) == before)

        // A restart. Only the kernel tells that the devices are this network's.
        unlink(node.subnetFile)
        try await node.bringUp()
        #expect(try state(of: node) == before)
        try await expectTraffic(from: node, to: pod)

        // Cleanup, and a start from the disk alone, as after a reboot.
        try node.stop()
        try node.leasectl.must("cleanup")
        #expect(try state(of: node) == untouched)
        try Command.mustRun(["rm", "-rf", node.runFolder, node.subnetFile])
        let missing = try node.leasectl.run("routes", "--diff")
        #expect(
            !missing.succeeded && missing.output.contains("flannel.1") == before.contains("flannel.1"), "\(missing)")
        try await node.bringUp()
        try await expectTraffic(from: node, to: pod)
        #expect(vpn.status == nil)
    }

    private func start(_ node: Node, beside peer: Node) async throws {
        peer.options.backend = backend
        let isOffer = flags.contains("--backend")
        if isOffer {
            // The first start fixes the cluster's backend.
            try await peer.bringUp()
            node.options.join = [peer.address]
            node.options.extra = role == .observer ? ["--observer"] : []
            try await node.bringUp()
            for member in [node, peer] { try member.stop() }
        }
        for member in [node, peer] {
            member.options.backend = isOffer ? nil : backend
            member.options.extra = flags
        }
        node.options.join = [peer.address]
        if role == .observer { node.options.extra.append("--observer") }
        try await peer.bringUp()
        try await node.bringUp()
        guard role == .released else { return }
        // WireGuard's first handshake may arrive before the peer knows this node. Without a subnet, none would follow.
        let tunnelAddress = "\(try peer.subnetEnv().subnet.base)"
        if device == "flannel-wg" { try await node.namespace.reaches(tunnelAddress) }
        try node.leasectl.must("release", "--force")
        try await waitUntil("the subnet is given back") { fileExists(node.subnetFile) ? node.subnetFile : nil }
    }

    private func expectTraffic(from node: Node, to pod: Pod) async throws {
        try await waitUntil("the route is there", node.namespace.ip("route show proto 70").lines) { routes in
            // A route for probes through a gateway means that the choice is still open.
            routes.contains { "\($0) ".contains(" dev \(device) ") }
                && !routes.contains { $0.contains(" tos ") && $0.contains(" via ") }
        }
        // WireGuard accepts only packets from a peer's subnet.
        guard role == .holder || device != "flannel-wg" else { return }
        try await waitUntil(
            "the pod answers", node.namespace.attempt(["ping", "-n", "-c", "1", "-W", "1", pod.address])
        ) { $0.succeeded }
        if let address = pod.ipv6 { try await node.namespace.reaches(address) }
    }

    /// The devices with their indices, the addresses, and Felt's routes.
    private func state(of node: Node) throws -> String {
        try node.namespace.shell(
            """
            ip -o link | cut -d' ' -f1,2,5; ip -o addr show scope global; ip route show proto 70; ip -6 route show proto 70
            sysctl net.ipv6.conf.all.forwarding; nft list tables ip6
            """
        ).output
    }
}

extension Integration {
    @Suite(.serialized) struct ConformanceTests {
        @Test(arguments: [
            Conformance(backend: .vxlan, flags: ["--mtu", "1300", "--ipv6"], role: .holder, device: "flannel.1"),
            Conformance(backend: .vxlan, flags: ["--direct-routing"], role: .released, device: "eth0"),
            Conformance(backend: .auto, role: .holder, device: "eth0"),
            Conformance(backend: .auto, flags: ["--ipv6"], role: .holder, device: "eth0"),
            Conformance(backend: .auto, flags: ["--ipv6"], role: .observer, device: "flannel.1"),
            Conformance(backend: .hostGateway, flags: ["--iface", "eth0"], role: .observer, device: "eth0"),
        ])
        func `a node survives a stop, a second network, a restart, cleanup and a reboot`(_ node: Conformance)
            async throws
        {
            try await node.run()
        }
    }
}

extension WireGuardTests {
    @Test(arguments: [
        Conformance(backend: .auto, role: .holder, device: "eth0"),
        Conformance(backend: .wireGuard, role: .holder, device: "flannel-wg"),
        Conformance(backend: .vxlan, flags: ["--backend", "wireguard"], role: .observer, device: "flannel.1"),
        Conformance(backend: .vxlan, flags: ["--backend", "wireguard", "--ipv6"], role: .holder, device: "flannel-wg"),
        Conformance(backend: .vxlan, flags: ["--require-encryption"], role: .released, device: "flannel-wg"),
    ])
    func `a node survives a stop, a second network, a restart, cleanup and a reboot`(_ node: Conformance) async throws {
        try await node.run()
    }
}
