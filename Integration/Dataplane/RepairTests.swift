internal import Addressing
internal import Testing

extension Integration {
    /// feltd repairs what others do to the kernel of a running node, and leaves their own state alone.
    @Suite(.serialized) struct RepairTests {
        private static let damages = [
            "ip route del 10.244.X.0/24", "ip route replace 10.244.X.0/24 via 192.168.50.9",
            "ip route prepend 10.244.X.0/24 via 192.168.50.9", "ip route replace blackhole 10.244.X.0/24",
            "ip route change 10.244.X.0/24 via 10.244.X.0 dev flannel.1 proto 70 onlink mtu 1200",
            "ip route add 10.244.X.0/24 via 192.168.50.9 proto 70 metric 5", "ip route flush proto 70",
            "ip neigh del 10.244.X.0 dev flannel.1",
            "ip neigh replace 10.244.X.0 lladdr 02:00:00:00:00:99 dev flannel.1",
            "ip neigh flush dev flannel.1 nud permanent",
            "bridge fdb del MAC dev flannel.1", "bridge fdb replace MAC dst 192.168.50.66 dev flannel.1",
            "bridge fdb add 02:00:00:00:00:99 dst 192.168.50.66 dev flannel.1", "ip addr flush dev flannel.1",
            "ip addr add 10.244.0.0/32 dev flannel.1", "ip link set flannel.1 down", "ip link set flannel.1 mtu 1300",
            "ip link set flannel.1 address 02:00:00:00:00:98", "ip link del flannel.1",
            "ip link set eth0 down; ip link set eth0 up; ip route add default via 192.168.50.254",
            "ip link set eth0 down; ip link set eth0 name lan0; ip link set lan0 up; "
                + "ip link set lan0 down; ip link set lan0 name eth0; ip link set eth0 up; "
                + "ip route add default via 192.168.50.254",
            "ip link set eth0 mtu 1400; sleep 0.3; ip link set eth0 mtu 1500",
        ]

        /// feltd would restore its device before another one has the name, so it is paused meanwhile.
        private static let replacements = [
            "ip link del flannel.1; ip link add flannel.1 type vxlan id 1 dev eth0 dstport 4789",
            "ip link del flannel.1; ip link add flannel.1 type bridge",
        ]

        /// Damages a node and waits until its data plane is as before.
        private func repair(_ node: Node, after damage: String, _ before: String) async throws {
            let start = ContinuousClock.now
            if Self.replacements.contains(damage) {
                try node.whilePaused { try node.namespace.shell(damage) }
            } else {
                try node.namespace.shell(damage)
            }
            try await waitUntil("after \(damage) all is as before:\n\(before)", node.dataplane()) { $0 == before }
            print("repair: \(ContinuousClock.now - start) with looking: \(damage)")
        }

        @Test func `every damage to a VXLAN node is repaired, and foreign state stays`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let pods = try lab.nodes.map { try $0.addPod() }
            try node.addForeignState()
            let foreign = try node.foreignState()
            let before = try node.dataplane()
            let third = try lab.nodes[1].subnetEnv().subnet.base.description.split(separator: ".")[2]
            let mac = try KernelState.linkAddress("flannel.1", in: lab.nodes[1].namespace)
            let watch = try await node.watch()
            for template in Self.damages + Self.replacements {
                let damage = template.replacing("X", with: third).replacing("MAC", with: mac)
                try await repair(node, after: damage, before)
                // Only `routes --diff` shows another program's route in front of ours.
                try await waitUntil("nothing differs after \(damage)", node.leasectl.run("routes", "--diff")) {
                    $0.succeeded
                }
            }
            #expect(watch.log.contains("dataplaneRepaired"))
            #expect(try node.foreignState() == foreign)
            #expect(try pods[0].ping(pods[1]).succeeded)
            try await waitUntil("status says that all is well", node.leasectl.run("status")) { $0.succeeded }
        }

        @Test(arguments: [
            "ip route del 10.244.X.0/24", "ip route replace 10.244.X.0/24 via 192.168.50.9", "ip route flush proto 70",
            "ip link set eth0 down; ip link set eth0 up; ip route add default via 192.168.50.254",
        ])
        func `every damage to a host-gw node is repaired`(template: String) async throws {
            let lab = try await Lab.cluster(nodes: 2, backend: .hostGateway)
            let third = try lab.nodes[1].subnetEnv().subnet.base.description.split(separator: ".")[2]
            try lab.nodes[0].namespace.shell(template.replacing("X", with: third))
            try await lab.waitConverged(backend: .hostGateway)
        }

        @Test func `feltd follows an underlay that is replaced or gets a new address or smaller MTU`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let pods = try lab.nodes.map { try $0.addPod() }
            // Another interface with the same name and address: a replaced network card, or a migrated VM.
            try node.namespace.ip("link del eth0")
            try lab.connect(node.namespace, port: "p-n1", address: node.address)
            try await lab.waitConverged()
            try node.changeAddress(to: "192.168.50.61")
            try await lab.waitConverged()
            try node.namespace.ip("link set eth0 mtu 1400")
            try await waitUntil("the MTU is followed", node.namespace.ip("link show flannel.1").output) {
                try $0.contains("mtu 1350") && node.subnetEnv().mtu == 1350
            }
            #expect(try pods[0].ping(pods[1]).succeeded)
        }

        @Test(arguments: Backend.allCases)
        func `peers follow a machine's MTU without a probe, down and up again`(backend: Backend) async throws {
            try await Lab.with(nodes: 2) { lab in
                lab.configure { $0.backend = backend }
                for node in lab.nodes { try await node.bringUp() }
                try await lab.waitConverged(backend: backend)
                let pods = try lab.nodes.map { try $0.addPod() }
                let probes = "ip daddr 10.244.0.0/16 udp dport 8473 drop"
                try lab.nodes[0].namespace.shell(
                    "nft 'table ip owner { chain input { type filter hook input priority 0; \(probes); }; }'")
                let payload = Int(try lab.nodes[1].subnetEnv().mtu) - 28
                func send() throws -> Command {
                    try pods[1].namespace.ip("route flush cache")
                    return try pods[1].ping(pods[0], payload: payload, limit: 1)
                }
                try await waitUntil("a full packet arrives", send()) { $0.succeeded }
                try lab.nodes[0].namespace.ip("link set eth0 mtu 1400")
                try await waitUntil("the sender is told the size", send()) {
                    $0.output.contains("Frag needed and DF set (mtu = \(payload + 28 - 100))")
                }
                #expect(try pods[1].ping(pods[0], payload: payload - 100).succeeded)
                try lab.nodes[0].namespace.ip("link set eth0 mtu 1500")
                try await waitUntil("a full packet arrives again", send()) { $0.succeeded }
            }
        }

        @Test func `a program that keeps deleting a route is reported, and the route is there in the end`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            // The kernel walks these in each repair. Without them, a fast machine never uses up its budget.
            let ballast = (0..<200_000).map { "route add blackhole 100.\($0 >> 16).\($0 >> 8 & 255).\($0 & 255)\n" }
            try writeText(ballast.joined(), to: "\(lab.folder)/ballast")
            try node.namespace.run("ip", "-batch", "\(lab.folder)/ballast")
            let deletion = "route del \(try lab.nodes[1].subnetEnv().subnet)\n"
            let file = "\(lab.folder)/deletions"
            try writeText(String(repeating: deletion, count: 1_000), to: file)
            let fight = try BackgroundProcess(
                node.namespace.inside(["sh", "-c", "while :; do ip -force -batch \(file); done"]), log: "/dev/null")
            try await waitUntil("the log reports it", node.log) { $0.contains("another program keeps changing") }
            try fight.stop()
            try node.namespace.ip("route flush type blackhole root 100.0.0.0/14")
            try await lab.waitConverged()
        }

        @Test func `an entry that the kernel refuses is shown in status, stops no other one, and is retried`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            let node = lab.nodes[0]
            let subnets = try lab.nodes.map { try $0.subnetEnv().subnet }
            // The kernel refuses a next hop that is this machine's own address.
            try node.namespace.ip("addr add \(subnets[1].base)/32 dev lo", "route flush proto 70")
            try await waitUntil("status tells of the refusal, and the other route is back") {
                let status = try node.leasectl.run("-o", "json", "status")
                let routes = try node.namespace.ip("route show proto 70").output
                let isTold = status.output.contains("route \(subnets[1])") && status.status == .exited(5)
                return isTold && routes.contains("\(subnets[2])") ? nil : status.report + routes
            }
            // No notification reports this. Only the next attempt succeeds.
            try node.namespace.ip("addr del \(subnets[1].base)/32 dev lo")
            try await lab.waitConverged()
            try await waitUntil("status says that all is well", node.leasectl.run("status")) { $0.succeeded }
        }

        @Test func `among twenty thousand foreign routes repairs still work and touch none of them`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let file = "\(lab.folder)/foreign"
            let routes = (0..<20_000).map {
                "route add 172.\(16 + $0 / 16_384).\($0 / 64 % 256).\($0 % 64 * 4)/30 dev lo proto static"
            }
            try writeText(routes.joined(separator: "\n") + "\n", to: file)
            try node.namespace.run("ip", "-batch", file)
            let foreign = try node.namespace.ip("route show proto static").output
            #expect(foreign.split(separator: "\n").count == 20_000)
            let before = try node.dataplane()
            let subnet = try lab.nodes[1].subnetEnv().subnet
            for damage in [
                "ip route del \(subnet)", "ip route prepend \(subnet) via 192.168.50.9", "ip link del flannel.1",
            ] {
                try await repair(node, after: damage, before)
            }
            #expect(try node.namespace.ip("route show proto static").output == foreign)
        }
    }
}
