internal import Addressing
internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    @Suite(.serialized) struct LifecycleTests {
        @Test func `a child that feltd was just starting keeps neither its lock nor its ports`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            // Holds each child up before it has closed any descriptor.
            node.wrapper = [
                "strace", "-D", "-f", "-qq", "-e", "trace=setpgid", "-e", "inject=setpgid:delay_enter=200s",
            ]
            try node.start()
            try await waitUntil("feltd starts nft", node.log) { $0.contains("setpgid(") }
            try node.stop(SIGKILL)
            try node.leasectl.must("cleanup")
            node.wrapper = []
            try await node.bringUp()
        }

        @Test func `eight nodes that start at once with the same seeds hold eight different subnets, all routed`()
            async throws
        {
            let node = try await Lab.cluster(nodes: 8).nodes[7]
            #expect(try Set(node.leasectl.list().map(\.subnet)).count == 8)
            // A node that answered late during the start is suspected until it refutes the suspicion.
            try await waitUntil("all are alive", node.leasectl.list()) { leases in
                leases.allSatisfy { $0.liveness == "alive" }
            }
        }

        @Test(arguments: Backend.allCases)
        func `every pod reaches the pods of all other nodes, and the kernel holds what flannel would create`(
            backend: Backend
        ) async throws {
            let lab = try await Lab.cluster(nodes: 3, backend: backend)
            for node in lab.nodes { try node.addPod() }
            #expect(try lab.pingMatrix() == [])
            for node in lab.nodes {
                let others = lab.nodes.filter { $0 !== node }
                let expected = try KernelState(expectedOn: node, peers: others, backend: backend)
                #expect(try expected.difference(to: KernelState(observing: node)) == nil)
                #expect(try KernelState.hasDevice("flannel.1", in: node.namespace) == (backend == .vxlan))
                guard backend == .vxlan else { continue }
                let mac = try KernelState.linkAddress("flannel.1", in: node.namespace)
                let observed = try OverlayDevice.observed("flannel.1", in: node.namespace)
                #expect(observed == OverlayDevice.groundTruth(mac: mac, local: node.address))
                #expect(try node.namespace.setting("net/ipv6/conf/flannel.1/accept_ra") == "0")
            }
        }

        @Test func `an MTU of 1450 passes a payload of 1422 bytes unfragmented, and not one byte more`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let pods = try lab.nodes.map { try $0.addPod() }
            #expect(try lab.nodes[0].subnetEnv().mtu == 1450)
            #expect(try pods[0].ping(pods[1], payload: 1422).succeeded)
            #expect(try pods[1].ping(pods[0], payload: 1422).succeeded)
            let tooLong = try pods[0].ping(pods[1], payload: 1423)
            #expect(!tooLong.succeeded && tooLong.report.lowercased().contains("message too long"))
        }

        @Test func `with --ip-masq packets leaving the cluster get the node's address, and others keep their own`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--ip-masq"] }
            let node = lab.nodes[0]
            let pods = try lab.nodes.map { try $0.addPod() }
            let env = try node.subnetEnv()
            #expect(env.masquerade)
            try await waitUntil("the rules are there", node.namespace.attempt(["nft", "list", "table", "ip", "felt"])) {
                $0.output.contains("ip saddr \(env.subnet) ip daddr 10.244.0.0/16 return")
                    && $0.output.contains("masquerade fully-random")
            }
            #expect(try lab.pingMatrix() == [])
            // The switch has no route to the pods, so it can answer only masqueraded packets.
            #expect(try pods[0].ping("192.168.50.254").succeeded)
            let tap = try PacketTap(in: lab.nodes[1].namespace)
            #expect(try pods[0].ping(pods[1]).succeeded)
            #expect(tap.take().contains { $0.source == pods[0].address && $0.target == pods[1].address })
            // Otherwise the former subnet would be exempt on a node that does not hold it.
            try node.leasectl.must("release", "--force")
            try await waitUntil("the rules are gone", node.namespace.attempt(["nft", "list", "ruleset"])) {
                !$0.output.contains("masquerade")
            }
        }

        @Test func `a node without a network says what it waits for, and continues once the network is there`()
            async throws
        {
            let node = try Lab(nodes: 1).nodes[0]
            try node.namespace.ip("addr del \(node.address)/24 dev eth0")
            try node.start()
            try await waitUntil("status says it", node.leasectl.run("status")) {
                $0.errors.contains("feltd is starting, and waits for")
            }
            #expect(try node.doctor().finding("not-ready") != nil)
            #expect(try node.leasectl.must("version", "-o", "json").output.contains(#""leasectl":"#))
            try node.namespace.ip("addr add \(node.address)/24 dev eth0")
            try await node.waitReady()
        }

        @Test func `the bridge of this machine's containers is not taken for the LAN`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            try await node.bringUp()
            try node.addPod()
            try node.stop()
            try node.namespace.ip("addr del \(node.address)/24 dev eth0")
            try node.start()
            try await waitUntil("status says what it waits for", node.leasectl.run("status")) {
                $0.errors.contains("waits for the network")
            }
            try node.namespace.ip(
                "addr add \(node.address)/24 dev eth0", "route add default via 192.168.50.254 dev eth0")
            try await node.waitReady()
        }

        @Test func `a node that has run before waits for the interface that --iface names`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            node.options.extra = ["--iface", "eth0"]
            try await node.bringUp()
            try node.stop()
            // As a USB modem that is found late.
            try node.namespace.ip("link set eth0 down", "link set eth0 name wwan0")
            try node.start()
            try await waitUntil("status says it", node.leasectl.run("status")) {
                $0.errors.contains(#"no interface fits --iface "eth0""#)
            }
            try node.namespace.ip(
                "link set wwan0 name eth0", "link set eth0 up", "route add default via 192.168.50.254 dev eth0")
            try await node.waitReady()
        }

        @Test func `without a default route, a restarted node finds its interface by its peers`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[1]
            try node.stop()
            try node.namespace.ip(
                "route del default", "link add other type veth peer name end", "link set other up", "link set end up",
                "addr add 10.99.9.1/24 dev other")
            node.options.join = []
            try await node.bringUp()
            #expect(try node.leasectl.members().count == 2)
        }

        @Test(arguments: Backend.allCases)
        func `when a node's public address changes, all peers follow, and its subnet stays`(
            backend: Backend
        ) async throws {
            let lab = try await Lab.cluster(nodes: 3, backend: backend)
            for node in lab.nodes { try node.addPod() }
            let node = lab.nodes[2]
            let subnet = try node.subnetEnv().subnet
            try node.changeAddress(to: "192.168.50.77")
            try await lab.waitConverged(backend: backend)
            #expect(try node.subnetEnv().subnet == subnet)
            #expect(try lab.pingMatrix() == [])
            try await waitUntil("n1 lists the new address", lab.nodes[0].leasectl.lease(of: node)?.publicIP) {
                $0 == "192.168.50.77"
            }
        }

        @Test func `the routes of a dead node stay, and it is listed as unreachable`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (node, other, dead) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let expected = try KernelState(expectedOn: node, peers: [other, dead], backend: .vxlan)
            try dead.stop(SIGKILL)
            try await waitUntil("n1 misses n3", node.leasectl.lease(of: dead)?.liveness) { $0 == "unreachable" }
            #expect(try expected.difference(to: KernelState(observing: node)) == nil)
            #expect(try node.leasectl.lease(of: other)?.liveness == "alive")
            #expect(try node.leasectl.run("list").output.contains("unreachable"))
        }

        // MARK: Resource use

        @Test func `a feltd without live peers sleeps`() async throws {
            let lab = try Lab(nodes: 2)
            // One node knows no peer. The other one's only seed does not answer.
            lab.nodes[1].options.join = ["192.168.50.200"]
            try await lab.nodes.bringUp()
            // Lets the work of the start finish.
            try await Task.sleep(for: .seconds(10))
            let before = try lab.nodes.map { try $0.sleeps() }
            try await Task.sleep(for: .seconds(30))
            for (node, before) in zip(lab.nodes, before) {
                let count = try node.wakeups(since: before)
                // libdispatch wakes up once a second to count its threads.
                let limit = 31 + (node === lab.nodes[0] ? 29 : 45)
                #expect(count <= limit, "\(node.name) woke \(count) times in half a minute")
            }
        }

        @Test(.needs(.releaseBuild)) func `an idle feltd needs at most 8 MiB beside its code`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            for node in lab.nodes {
                // The kernel can drop pages of code at any time, so they do not count.
                try await waitUntil("\(node.name) has at most 8 MiB of its own", node.memory("RssAnon")) {
                    $0 <= 8 << 10
                }
                #expect(try node.leasectl.status().ready)
            }
            for node in lab.nodes { #expect(try node.stop() == .exited(0)) }
        }
    }
}
