internal import Glibc
import Testing

extension Integration {
    @Suite(.serialized) struct RejoinTests {
        /// Pastes the join line on a stopped node, and pings a pod of the cluster from there.
        private func join(_ node: Node, with token: String, reaching pod: Pod) async throws {
            let machine = try await Machine(node)
            let line = "echo \(token) | feltd up --join - --name \(node.name)"
            let up = try machine.start(["sh", "-c", line], log: "\(node.folder)/up-\(UInt32.random(in: 0 ... .max))")
            try await waitUntil("it has joined", up.log) { $0.contains("has the subnet") }
            try machine.mustRun(["ping", "-c", "1", "-w", "20", pod.address])
            try machine.end()
        }

        @Test func `a machine that has left stays away at a restart, and returns with the join line`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (first, node) = (lab.nodes[0], lab.nodes[1])
            try node.leasectl.must("leave", "--wait", "--timeout", "30")
            try node.stop()
            try node.start()
            try await waitUntil("it stays away", node.leasectl.status().state) { $0 == "departed" }
            try node.stop()
            try await join(node, with: first.leasectl.must("token").lines[0], reaching: first.addPod())
        }

        @Test func `a machine that has left and was removed returns with a new invitation`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (admin, node) = (lab.nodes[0], lab.nodes[1])
            try await lab.enableRoster()
            try node.leasectl.must("leave", "--wait", "--timeout", "30")
            try node.stop()
            try admin.leasectl.must("node", "remove", "n2")
            try await join(node, with: admin.leasectl.must("token").lines[0], reaching: admin.addPod())
        }

        @Test func `a machine that has founded a cluster by mistake follows the join line, unless it has a container`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            let (first, fresh, busy) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            for node in lab.nodes { node.options = DaemonOptions() }
            try await lab.nodes.bringUp()
            try busy.addPod()
            try await waitUntil("its subnet is in use", busy.leasectl.status().state) { $0 == "used" }
            for node in [fresh, busy] { try node.stop() }
            let token = try first.leasectl.must("token").lines[0]
            try await join(fresh, with: token, reaching: first.addPod())
            busy.options.join = [token]
            let refused = try busy.runFeltd()
            #expect(refused.status == .exited(64) && refused.errors.contains("leasectl leave"), "\(refused)")
        }
    }
}
