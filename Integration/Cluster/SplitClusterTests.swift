internal import Addressing
import Testing

extension Integration {
    @Suite(.serialized) struct SplitClusterTests {
        /// Nodes that share the subnets from 10.244.<first>.0 to 10.244.<last>.0, and give up joining soon.
        private func lab(nodes: Int, network: String, _ first: Int, _ last: Int) throws -> Lab {
            let lab = try Lab(nodes: nodes)
            lab.configure { options in
                options.network = network
                options.extra = ["--subnet-min", "10.244.\(first).0", "--subnet-max", "10.244.\(last).0"]
                options.extra += ["--join-timeout", "1"]
            }
            return lab
        }

        /// There are two subnets, and each side takes the same one on its own. The second node is pinned to it.
        @Test
        func `a partition in which both sides claim one subnet heals to one owner, and the loser names it`()
            async throws
        {
            let lab = try lab(nodes: 2, network: "10.244.0.0/22", 1, 2)
            let (first, second) = (lab.nodes[0], lab.nodes[1])
            try lab.partition([first], [second])
            try await first.bringUp()
            let contested = try first.subnetEnv().subnet
            second.options.extra += ["--subnet", "\(contested)"]
            try await second.bringUp()
            #expect(try second.subnetEnv().subnet == contested)
            let watch = try await first.watch()
            try lab.heal()
            try await lab.waitConverged()
            #expect(try second.subnetEnv().subnet == contested)
            #expect(try first.subnetEnv().subnet != contested)
            try await expectLoss(of: contested, by: first, to: second, watch, in: lab)
        }

        /// There are four subnets. Two nodes hold two of them when the cluster splits. Then each side gets a new node,
        /// and both new nodes take the same third subnet, each by its own preference and confirmed by the peer on its
        /// side. Neither is pinned.
        ///
        /// Preferences come from a random identity. So the second new node is reinstalled, isolated from the others,
        /// until its preference is the contested subnet. Three in four tries miss.
        @Test func `of two nodes that joined the halves of a split cluster with one subnet, one moves and says so`()
            async throws
        {
            let lab = try lab(nodes: 4, network: "10.244.0.0/22", 0, 3)
            let (left, right, leftNew, rightNew) = (lab.nodes[0], lab.nodes[1], lab.nodes[2], lab.nodes[3])
            try await [left, right].bringUp()
            // After its short join timeout, a node is ready even if it has not heard its peers.
            for node in [left, right] {
                try await waitUntil("\(node.name) knows both leases", node.leasectl.list()) { leases in
                    Set(leases.map(\.subnet)).count == 2 && leases.allSatisfy { $0.class == "confirmed" }
                }
            }
            try lab.partition([left, leftNew], [right], [rightNew])
            try await leftNew.bringUp()
            try await waitUntil("the left half's new node holds a third subnet", leftNew.leasectl.list()) { leases in
                let held = try leftNew.subnetEnv().subnet.description
                let own = leases.first { $0.node == leftNew.name }
                return Set(leases.map(\.subnet)).count == 3 && own?.subnet == held
            }
            let contested = try leftNew.subnetEnv().subnet
            #expect(try leftNew.leasectl.list().count == 3)
            try await install(rightNew, untilItHolds: contested)
            try lab.partition([left, leftNew], [right, rightNew])
            try await waitUntil("the right half knows its new node", right.leasectl.lease(of: rightNew)?.subnet) {
                $0 == "\(contested)"
            }

            let watches = [try await leftNew.watch(), try await rightNew.watch()]
            try lab.heal()
            try await lab.waitConverged()

            let holders = try [leftNew, rightNew].map { try $0.subnetEnv().subnet == contested }
            #expect(holders.filter { $0 }.count == 1)
            let (winner, loser, watch) =
                holders[0] ? (leftNew, rightNew, watches[1]) : (rightNew, leftNew, watches[0])
            #expect(!winner.log.contains("lost \(contested)"))
            try await expectLoss(of: contested, by: loser, to: winner, watch, in: lab)
            for node in lab.nodes { try node.addPod() }
            #expect(try lab.pingMatrix() == [])
        }

        /// The loser names the winner in its log and to watchers, and all nodes agree on the owner.
        private func expectLoss(
            of subnet: IPv4Block, by loser: Node, to winner: Node, _ watch: BackgroundProcess, in lab: Lab
        ) async throws {
            #expect(loser.log.contains("lost \(subnet) to \(winner.name)"))
            try await waitUntil("the loser's watch tells to whom", watch.log.split(separator: "\n")) { lines in
                lines.contains { line in ["lost", "\(subnet)", winner.name].allSatisfy { line.contains($0) } }
            }
            for node in lab.nodes {
                let owners = try node.leasectl.list().filter { $0.subnet == "\(subnet)" }.map(\.node)
                #expect(owners == [winner.name], "on \(node.name)")
            }
        }

        private func install(_ node: Node, untilItHolds subnet: IPv4Block) async throws {
            for attempt in 1...60 {
                try await node.bringUp()
                if try node.subnetEnv().subnet == subnet {
                    print("the contested subnet was taken at attempt \(attempt)")
                    return
                }
                try node.stop()
                try node.wipe()
                // Its last datagrams still wait for an ARP reply, and would bring a dead node into the cluster.
                try node.namespace.ip("link del flannel.1", "neigh flush dev eth0 nud incomplete nud failed")
            }
            throw LabError("in 60 attempts \(node.name) never took \(subnet)")
        }

        @Test func `two sides that fill the same small pool separately heal to different subnets`() async throws {
            let lab = try lab(nodes: 4, network: "10.244.0.0/21", 1, 4)
            try lab.partition(Array(lab.nodes.prefix(2)), Array(lab.nodes.suffix(2)))
            try await lab.nodes.bringUp()
            try lab.heal()
            try await lab.waitConverged()
            for node in lab.nodes { try node.addPod() }
            #expect(try lab.pingMatrix() == [])
        }
    }
}
