internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// A killed node still knows which owners are absent, and for how long.
    @Suite(.serialized, .needs(.noSanitizer)) struct AbsenceTests {
        /// A lab in which this many owners hold all subnets, and one more node has found none.
        private func exhausted(owners: Int, reclaimAfter seconds: Int) async throws -> (Lab, owners: [Node], Node) {
            let lab = try Lab(nodes: owners + 1)
            lab.configure { options in
                options.backend = nil
                options.extra = [
                    "--backend", "alloc", "--subnet-min", "10.244.1.0", "--subnet-max", "10.244.\(owners).0",
                ]
                options.extra += ["--reclaim-after", "\(seconds)"]
            }
            for node in lab.nodes.prefix(owners) { try await node.bringUp() }
            let lone = lab.nodes[owners]
            try lone.start()
            try await waitUntil("the last finds no subnet", lone.leasectl.status().state) { $0 == "exhausted" }
            return (lab, Array(lab.nodes.prefix(owners)), lone)
        }

        @Test func `the owner that was absent longest loses its claim first, even if the counting node was killed`()
            async throws
        {
            let (_, holders, counting) = try await exhausted(owners: 4, reclaimAfter: 30)
            // The owner with the higher nodeID leaves first, because a tie would go to the other one.
            let leases = try holders.suffix(2).map { try #require(try counting.leasectl.lease(of: $0)) }
            let leaving = leases.sorted { $0.nodeID > $1.nodeID }
            for lease in leaving {
                try #require(holders.first { $0.name == lease.node }).stop(SIGKILL)
                try await waitUntil("\(lease.node) is missed", counting.leasectl.members()) { members in
                    members.contains { $0.node == lease.node && $0.liveness == "unreachable" }
                }
            }
            let database = Database(of: counting)
            try await waitUntil("both absences are on the disk", database.absentPeers()) { $0 == 2 }
            try counting.stop(SIGKILL)
            try counting.start()
            try await waitUntil("it has a subnet", counting.leasectl.status().lease) { $0 != nil }
            #expect(try counting.leasectl.status().lease == leaving[0].subnet)
            #expect(try counting.leasectl.list().contains { $0.node == leaving[1].node })
        }

        @Test func `a node without a subnet that was cut off takes none from running owners`() async throws {
            let (lab, owners, lone) = try await exhausted(owners: 5, reclaimAfter: 3)
            let before = try owners.map { try $0.leasectl.status().lease }
            for _ in 0..<3 {
                try lab.partition(owners, [lone])
                // Its local health sinks until it probes every 9 s. A member's turn may be nine probes away.
                try await waitUntil("the sixth misses all others", within: .seconds(120)) {
                    let alive = try lone.leasectl.status().peers.alive
                    return alive == 0 ? nil : "\(alive) alive"
                }
                // Longer than an owner must be absent to lose its claim.
                try await Task.sleep(for: .seconds(5))
                try lab.heal()
                try await waitUntil("the sixth sees all others", lone.leasectl.status().peers.alive) { $0 == 5 }
            }
            try await Task.sleep(for: .seconds(2))
            #expect(try owners.map { try $0.leasectl.status().lease } == before)
            #expect(try lone.leasectl.status().state == "exhausted")
            #expect(owners.allSatisfy { !$0.log.contains("was revoked") })
        }
    }
}
