internal import Glibc
import Testing

extension Integration {
    @Suite(.serialized) struct NodeBanTests {
        private func isBanned(_ node: Node, on witness: Node) throws -> Bool {
            try witness.leasectl.members().contains { $0.node == node.name && $0.liveness == "banned" }
        }

        @Test func `a stolen machine is banned while it is off: its lease is freed, and it is refused when it returns`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            let (node, other, stolen) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let before = try stolen.leasectl.status()
            try stolen.stop(SIGKILL)
            let dry = try node.leasectl.must("node", "ban", "n3", "--dry-run")
            #expect(dry.output.contains("would ban n3") && dry.output.contains(before.lease ?? "no lease"))
            #expect(try node.leasectl.list().count == 3)
            #expect(try node.leasectl.run("node", "ban", "n1").status == .exited(5), "not itself")
            #expect(try node.leasectl.run("node", "ban", "nobody").status == .exited(4))
            let ban = try node.leasectl.must("node", "ban", String(before.nodeID.prefix(8)))
            #expect(ban.output.contains("rotate the key"), "\(ban)")
            for (witness, peer) in [(node, other), (other, node)] {
                try await waitUntil("\(witness.name) refuses n3 and routes nothing to it") {
                    guard try isBanned(stolen, on: witness) else { return "\(try witness.leasectl.members())" }
                    guard try witness.leasectl.list().count == 2 else { return "it still has a lease" }
                    return try KernelState(expectedOn: witness, peers: [peer], backend: .vxlan)
                        .difference(to: KernelState(observing: witness))
                }
            }
            // It has the cluster's key and its own identity.
            try stolen.start()
            try await waitUntil("it has been told and says so", stolen.log) { $0.contains("member-banned") }
            let status = try stolen.leasectl.run("status")
            #expect(status.status == .exited(5) && status.output.contains("banned"), "\(status)")
            #expect(try stolen.doctor().finding("node-banned") != nil)
            #expect(other.log.contains("n3 is banned by n1"))
            // It may have been killed before it stored its peers' names.
            let issuer = try node.leasectl.status().nodeID.prefix(8)
            #expect(stolen.log.contains("was revoked on n1") || stolen.log.contains("was revoked on \(issuer)"))
            // This node restarts while the other one that knows of the ban is down.
            try other.stop()
            try await node.restart()
            #expect(try isBanned(stolen, on: node))
            try stolen.stop(SIGKILL)
            try stolen.start()
            try await waitUntil("n1 has refused it again", node.leasectl.count("datagramsBanned")) {
                $0 > 0 || stolen.log.contains("banned")
            }
            #expect(try node.leasectl.list().map(\.node).sorted() == ["n1", "n2"])
            // While the daemon is down, the database shows the ban too.
            try node.stop()
            #expect(try isBanned(stolen, on: node))
            #expect(try node.leasectl.list().map(\.node).sorted() == ["n1", "n2"])
        }

        @Test func `a banned machine that knows the cluster key does not learn the next one`() async throws {
            let lab = try await Lab.cluster(nodes: 3, backend: .hostGateway)
            let (node, other, stolen) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let old = try node.leasectl.keys().sealing
            try lab.partition([node, other], [stolen])
            try node.leasectl.must("node", "ban", "n3")
            let new = try node.leasectl.addKey().id
            try lab.heal()
            try node.leasectl.must("key", "use", new, "--force")
            try await lab.waitKeys([node, other], sealing: new, holding: [old, new])
            // It returns as a new machine with the old key. Nobody accepts it while that key is being retired.
            try stolen.stop(SIGKILL)
            try stolen.wipe()
            try stolen.start()
            try await waitUntil("the newcomer is refused", node.leasectl.count("datagramsOutdatedStranger")) { $0 > 0 }
            #expect(try stolen.leasectl.keys().keys.map(\.id) == [old])
            #expect(try node.leasectl.members().filter { $0.liveness != "banned" }.map(\.node) == ["n1", "n2"])
        }
    }
}
