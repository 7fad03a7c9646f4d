internal import Addressing
internal import Testing

extension Integration {
    /// `leasectl trace`, `routes` and `cleanup`, and the options of the data plane, on real nodes.
    @Suite(.serialized) struct DataplaneToolTests {
        @Test func `trace follows a packet and probes the owner, with the daemon up or down`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            for each in lab.nodes { try each.addPod() }
            let address = peer.pods[0].address
            let probed = try node.leasectl.must("-o", "json", "trace", address, "--probe")
            for part in [
                "\"owner\": \"n2\"", "\"name\": \"route\"", "\"name\": \"neighbour\"", "\"name\": \"fdb\"",
                "\"name\": \"underlay\"", "roundTripMilliseconds",
            ] { #expect(probed.output.contains(part), "\(part) is not in \(probed.output)") }
            try node.leasectl.must("trace", node.pods[0].address)
            #expect(try node.leasectl.run("trace", "192.168.50.2").output.contains("outside"))
            #expect(try node.leasectl.run("trace", "nobody").status == .exited(4))
            let free = try (1...254).map { "10.244.\($0).9" }.first { address in
                try !lab.nodes.contains { "\(try $0.subnetEnv().subnet.base)".hasPrefix(address.dropLast(1)) }
            }
            #expect(try node.leasectl.run("trace", free ?? "").status == .exited(4))
            try node.stop()
            let offline = try node.leasectl.run("trace", address, "--probe")
            #expect(offline.succeeded && offline.errors.contains("not running"), "\(offline)")
            let subnet = try peer.subnetEnv().subnet
            try node.namespace.ip("route del \(subnet)")
            let broken = try node.leasectl.run("trace", address)
            #expect(broken.status == .exited(5) && broken.output.contains("start feltd"), "\(broken)")
            let differences = try node.leasectl.run("routes", "--diff")
            #expect(differences.status == .exited(5) && differences.lines.count == 2, "\(differences)")
            #expect(try node.leasectl.run("routes").output.contains("missing"))
        }

        @Test func `cleanup refuses while feltd runs, then lists and removes only what is Felt's`() async throws {
            let lab = try Lab(nodes: 2)
            lab.configure { $0.extra = ["--ip-masq", "--blackhole"] }
            try await lab.nodes.bringUp()
            let node = lab.nodes[0]
            try await waitUntil("the routes and rules are there") {
                let rules = try node.namespace.attempt(["nft", "list", "table", "ip", "felt"])
                let routes = try node.namespace.ip("route show proto 70").lines
                return rules.succeeded && routes.count == 2 ? nil : "\(rules) \(routes)"
            }
            try node.addForeignState()
            let foreign = try node.foreignState()
            let before = try node.dataplane()
            let refused = try node.leasectl.run("cleanup")
            #expect(refused.status == .exited(5) && refused.errors.contains("stop it first"), "\(refused)")
            // Neither the socket nor the database shows that feltd runs. The running process does.
            let none = "\(lab.folder)/none"
            let blind = Leasectl(socket: none, database: "\(none).db", space: node.namespace)
            #expect(try blind.run("cleanup").status == .exited(5))
            #expect(try node.dataplane() == before)
            try node.stop()
            let dry = try blind.must("cleanup", "--dry-run")
            #expect(dry.output.contains("flannel.1") && dry.output.contains("table ip felt"), "\(dry)")
            #expect(try node.dataplane() == before)
            try blind.must("cleanup")
            #expect(try node.foreignState() == foreign)
            #expect(try !KernelState.hasDevice("flannel.1", in: node.namespace))
            #expect(try node.namespace.ip("route show proto 70").lines == [])
            #expect(try !node.namespace.attempt(["nft", "list", "table", "ip", "felt"]).succeeded)
            try await node.bringUp()
            try await waitUntil("the next start puts all back", node.dataplane()) { $0 == before }
        }

        @Test func `cleanup without a database removes the rules from other programs' chains`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            try node.namespace.shell("iptables -P FORWARD DROP")
            try await node.bringUp()
            func rules() throws -> String { try node.namespace.run("iptables-save").output }
            try await waitUntil("feltd accepts the cluster's packets", rules()) { $0.contains("10.244.0.0/16") }
            try node.stop()
            try node.wipe()
            try node.leasectl.must("cleanup")
            #expect(try !rules().contains("10.244."))
        }

        @Test func `the rules of --ip-masq are restored when flushed or changed, and removed when no longer wanted`()
            async throws
        {
            let lab = try Lab(nodes: 1)
            lab.configure { $0.extra = ["--ip-masq"] }
            let node = lab.nodes[0]
            try await node.bringUp()
            func rules() throws -> String { try node.namespace.run("nft", "-s", "list", "ruleset").output }
            try await waitUntil("the rules are there", rules()) { $0.contains("masquerade fully-random") }
            let before = try rules()
            for damage in ["flush ruleset", "delete table ip felt", "flush chain ip felt postrtg"] {
                let start = ContinuousClock.now
                try node.namespace.run("nft", damage)
                try await waitUntil("after \(damage) the rules are as before", rules()) { $0 == before }
                print("repair: \(ContinuousClock.now - start) with looking: nft \(damage)")
            }
            try node.stop()
            node.options.extra = []
            try await node.bringUp()
            try await waitUntil("the rules are gone", rules()) { !$0.contains("masquerade") }
        }

        @Test func `the options of the data plane take effect, and a renamed device leaves no old one behind`()
            async throws
        {
            let lab = try Lab(nodes: 2)
            lab.configure {
                $0.extra = ["--device", "overlay0", "--no-udp-checksum", "--mtu", "9000", "--blackhole"]
            }
            let node = lab.nodes[0]
            try node.namespace.set("net/ipv4/ip_forward", to: "0")
            try await lab.nodes.bringUp()
            let link = try node.namespace.ip("-d link show overlay0").output
            #expect(link.contains("noudpcsum") && link.contains("mtu 1450"), "\(link)")
            let subnet = try node.subnetEnv().subnet
            #expect(try node.namespace.ip("route show proto 70").lines.contains { $0.hasPrefix("blackhole \(subnet)") })
            // While feltd applies the second node's lease, status says that the data plane is not in sync, and fails.
            try await waitUntil("status succeeds, with both notes", node.leasectl.run("status")) { status in
                status.succeeded && ["net.ipv4.ip_forward", "--mtu"].allSatisfy(status.output.contains)
            }
            #expect(node.log.contains("net.ipv4.ip_forward"))
            #expect(try node.namespace.setting("net/ipv4/ip_forward") == "0")
            try node.stop()
            node.options.extra = ["--ip-forward"]
            try await node.bringUp()
            #expect(try node.namespace.setting("net/ipv4/ip_forward") == "1")
            #expect(try !KernelState.hasDevice("overlay0", in: node.namespace))
            #expect(try KernelState.hasDevice("flannel.1", in: node.namespace))
            try node.namespace.set("net/ipv4/ip_forward", to: "0")
            try await waitUntil("forwarding is on again", node.namespace.setting("net/ipv4/ip_forward")) { $0 == "1" }
        }
    }
}
