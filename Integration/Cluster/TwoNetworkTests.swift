internal import Glibc
import Testing

extension Integration {
    /// Two Felt networks on the same machines, each with a feltd of its own.
    @Suite(.serialized) struct TwoNetworkTests {
        /// Two machines with a second network, 10.245.0.0/16, whose feltd use another gossip port.
        private func lab(_ options: [String], backend: Backend = .vxlan) throws -> (lab: Lab, others: [Node]) {
            let lab = try Lab(nodes: 2)
            let others = try lab.secondNetwork()
            for node in others {
                node.options.network = "10.245.0.0/16"
                node.options.backend = backend
                node.options.extra = ["--bind", "0.0.0.0:8475"] + options
            }
            return (lab, others)
        }

        /// Expects a start that fails with one line that contains these words.
        private func expectRefusal(_ node: Node, _ words: [String]) throws {
            let run = try node.runFeltd()
            #expect(run.status == .exited(64), "\(run)")
            let lines = run.errors.split(separator: "\n").filter { $0.hasPrefix("feltd: ") }
            #expect(lines.count == 1 && words.allSatisfy { lines[0].contains($0) }, "\(run)")
        }

        /// Like flannel's own test, a VXLAN network beside a host-gw one. Both use --ip-masq, so each has an nftables
        /// table.
        @Test(
            arguments: [
                (.hostGateway, [], []), (.vxlan, ["--vni", "2"], []),
                (.vxlan, ["--vni", "2"], ["--instance", "shop"]),
            ] as [(Backend, [String], [String])])
        func `a VXLAN network and a second one beside it reach their pods and leave each other alone`(
            backend: Backend, options: [String], instance: [String]
        ) async throws {
            let (lab, others) = try lab(["--ip-masq"] + options + instance, backend: backend)
            lab.configure { $0.extra = ["--ip-masq"] }
            let networks = [lab.nodes, others]
            try await networks.joined().bringUp()
            for node in networks.joined() { try node.addPod() }
            for network in networks { try await reach(network) }
            for node in lab.nodes {
                let rules = try node.namespace.run("nft", "list", "ruleset").output
                let table = instance.isEmpty ? "table ip felt-10." : "table ip felt-shop {"
                #expect(rules.contains("table ip felt {") && rules.contains(table), "\(rules)")
            }

            // At its start, feltd looks for the remains of an earlier run.
            for restarted in networks.joined() {
                let all = Array(networks.joined())
                let before = try all.map { try $0.leasectl.status().dataplane.changes }
                let rules = try restarted.namespace.run("nft", "-a", "list", "ruleset").output
                let monitor = try await KernelMonitor(on: restarted)
                try await restarted.restart()
                for network in networks { try await reach(network) }
                let after = try all.map { try $0.leasectl.status().dataplane.changes }
                for (index, node) in all.enumerated() {
                    #expect(after[index] == (node === restarted ? 0 : before[index]), "\(node.name)")
                }
                #expect(try await monitor.changes() == [])
                #expect(try restarted.namespace.run("nft", "-a", "list", "ruleset").output == rules)
            }

            // Deletes an entry of one network while the other one runs.
            for (network, other, foreign, name) in [
                (others, lab.nodes, "10.244.", instance), (lab.nodes, others, "10.245.", []),
            ] {
                let before = try other.map { try $0.leasectl.status().dataplane.changes }
                for node in network {
                    try node.stop()
                    let cleanup = try node.leasectl.run(["cleanup"] + name)
                    #expect(cleanup.succeeded && !cleanup.output.contains(foreign), "\(cleanup)")
                }
                #expect(try Lab.pingMatrix(of: network).count == 2)
                try await reach(other)
                #expect(try other.map { try $0.leasectl.status().dataplane.changes } == before)
                try await network.bringUp()
                try await reach(network)
            }
        }

        private func reach(_ nodes: [Node]) async throws {
            try await waitUntil("all pods of \(nodes[0].name)'s network reach each other", Lab.pingMatrix(of: nodes)) {
                $0.isEmpty
            }
            for node in nodes {
                try await waitUntil("\(node.name) is in sync", node.leasectl.status().dataplane) { $0.inSync }
            }
        }

        @Test func `a second network that conflicts with the first fails with one line, and the first goes on`()
            async throws
        {
            let (lab, others) = try lab(["--vni", "7"])
            lab.nodes[0].options.extra = ["--cni-conf", "\(lab.folder)/first.conflist"]
            try await lab.startCluster()
            let before = try lab.nodes[0].dataplane()
            let (newcomer, bind) = (others[0], ["--bind", "0.0.0.0:8475"])
            newcomer.options.join = []
            for (options, words) in [
                (bind, ["VNI 1", "flannel.1", "--vni"]),
                (bind + ["--vni", "2", "--gbp"], ["UDP port 8472", "flannel.1", "--vxlan-port"]),
                (bind + ["--vni", "2", "--device", "flannel.1"], ["flannel.1", "--device"]),
                (bind + ["--vxlan-port", "8999"], ["flannel.1", "--vni", "--device"]),
                (
                    bind + ["--vni", "2", "--cni-conf", "\(lab.folder)/b.conflist"],
                    ["--cni-conf", "cni0", "--instance"]
                ),
                (["--vni", "2"], ["8473", "--bind"]),
            ] as [([String], [String])] {
                newcomer.options.extra = options
                try expectRefusal(newcomer, words)
                #expect(try lab.nodes[0].dataplane() == before)
            }
            // A node that gets its settings from the cluster notices the conflict as soon as it knows them.
            try await others[1].bringUp()
            try lab.nodes[0].namespace.ip("link add other type vxlan id 7 dstport 8472 dev eth0")
            newcomer.options.network = nil
            newcomer.options.backend = nil
            newcomer.options.join = [others[1].address]
            newcomer.options.extra = bind
            try expectRefusal(newcomer, ["other"])
        }

        @Test func `what a stopped feltd leaves in the kernel stays its own`() async throws {
            let lab = try Lab(nodes: 1)
            let newcomer = try lab.secondNetwork()[0]
            let node = lab.nodes[0]
            try await node.bringUp()
            try node.addPod()
            try node.stop()
            let before = try node.dataplane() + node.namespace.ip("-4 addr show cni0").output
            newcomer.options.join = []
            let conflist = "\(lab.folder)/second.conflist"
            for (network, backend, options, words) in [
                ("10.244.0.0/16", Backend.vxlan, ["--vni", "2"], ["flannel.1", "leasectl cleanup", "--network"]),
                ("10.0.0.0/8", .vxlan, ["--vni", "2", "--instance", "shop"], ["flannel.1", "10.0.0.0/8"]),
                ("10.244.0.0/16", .hostGateway, [], ["flannel.1", "leasectl cleanup"]),
                ("10.245.0.0/16", .vxlan, ["--vni", "2", "--cni-conf", conflist], ["cni0", "10.244.", "--inst"]),
            ] {
                newcomer.options.network = network
                newcomer.options.backend = backend
                newcomer.options.extra = options
                try expectRefusal(newcomer, words)
                #expect(try node.dataplane() + node.namespace.ip("-4 addr show cni0").output == before)
            }
            try await node.bringUp()
            #expect(try node.leasectl.status().dataplane.changes == 0)
        }

        @Test func `a machine whose LAN overlaps the cluster's network does not join`() async throws {
            let lab = try Lab(nodes: 2)
            try await lab.nodes[0].bringUp()
            let node = lab.nodes[1]
            try node.namespace.ip("link add lan type bridge", "addr add 10.244.7.9/20 dev lan", "link set lan up")
            node.options.network = nil
            node.options.join = [lab.nodes[0].address]
            node.options.extra = ["--iface", "lan"]
            try expectRefusal(node, ["10.244.0.0/16", "10.244.0.0/20", "lan"])
            #expect(try node.namespace.ip("route show proto 70").output == "")
        }

        @Test func `a member that starts in a LAN that overlaps the cluster's network goes on`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, pods) = (lab.nodes[0], try lab.nodes.map { try $0.addPod() })
            let taken = try lab.nodes.map { "\(try $0.subnetEnv().subnet)" }
            let lan = try #require((1...3).first { !taken.contains("10.244.\($0).0/24") })
            try node.stop()
            try node.namespace.ip("addr add 10.244.\(lan).9/24 dev eth0")
            try await node.bringUp()
            try await pods[0].exchanges(with: pods[1])
        }

        @Test func `a machine that is set up for another network keeps nothing of the old one`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            node.options.extra = ["--ip-masq", "--blackhole"]
            for network in ["10.244.", "10.245."] {
                node.options.network = network + "0.0/16"
                try await node.bringUp()
                let other = network == "10.244." ? "10.245." : "10.244."
                func state() throws -> String {
                    try node.dataplane() + node.namespace.run("nft", "list", "ruleset").output
                }
                try await waitUntil("only the present network is in the kernel", state()) {
                    $0.contains("table ip felt {") && $0.contains("blackhole \(network)") && !$0.contains(other)
                }
                try node.stop()
                try Command.mustRun(["rm", "-rf", node.stateFolder])
            }
        }

        @Test func `devices whose names were swapped while feltd was down get their names back`() async throws {
            let (lab, others) = try lab(["--vni", "2"])
            lab.configure()
            try await (lab.nodes + others).bringUp()
            for node in lab.nodes + others { try node.addPod() }
            for network in [lab.nodes, others] { try await reach(network) }
            try lab.nodes[0].whilePaused {
                try others[0].whilePaused {
                    try lab.nodes[0].namespace.ip(
                        "link set flannel.1 down", "link set flannel.2 down", "link set flannel.1 name x",
                        "link set flannel.2 name flannel.1", "link set x name flannel.2")
                }
            }
            for network in [lab.nodes, others] { try await reach(network) }
            #expect(try lab.nodes[0].namespace.ip("-d link show flannel.1").output.contains("vxlan id 1 "))
            #expect(try lab.nodes[0].namespace.ip("-d link show flannel.2").output.contains("vxlan id 2 "))
        }

        @Test func `a renamed VXLAN device gets its name back, and its routes`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let pods = try lab.nodes.map { try $0.addPod() }
            let node = lab.nodes[0]
            for renaming in [
                "ip link set flannel.1 down; ip link set flannel.1 name tunnel; ip link set tunnel up",
                "ip link set flannel.1 name tunnel",
                "ip link set flannel.1 down; ip link set flannel.1 name tunnel; ip link add flannel.1 type bridge",
            ] {
                // feltd may be faster, and before Linux 6.2 a device keeps its name while it is up.
                try node.namespace.shell(renaming + "; true")
                try await lab.waitConverged()
                #expect(try !KernelState.hasDevice("tunnel", in: node.namespace))
                #expect(try pods[0].ping(pods[1]).succeeded)
            }
            // The same while feltd is down.
            try node.stop()
            try node.namespace.shell("ip link set flannel.1 down; ip link set flannel.1 name tunnel")
            try node.start()
            try await lab.waitConverged()
            #expect(try pods[0].ping(pods[1]).succeeded)
        }
    }
}
