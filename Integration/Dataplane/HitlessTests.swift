internal import Glibc
import Testing

extension Integration {
    /// Restarting feltd disturbs nothing that works.
    @Suite(.serialized) struct HitlessTests {
        enum Restart: CaseIterable {
            case afterSIGTERM
            case afterSIGKILL
            /// The program file is replaced by another build while feltd runs.
            case upgrade
        }

        @Test(arguments: Restart.allCases, Backend.allCases)
        func `a restart loses no packet and does not change the kernel`(restart: Restart, backend: Backend) async throws
        {
            let lab = try await Lab.cluster(nodes: 3, backend: backend)
            try await restartWithoutLoss(lab, by: restart)
            try await lab.waitConverged(backend: backend)
        }

        @Test func `a restart with a thousand stored peers loses no packet and does not change the kernel`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3) { $0.network = "10.244.0.0/14" }
            // The peers are stored some time after the node has met them.
            for node in lab.nodes { try node.stop() }
            try lab.nodes[1].rememberPeers(1_000)
            for node in lab.nodes { try node.start() }
            for node in lab.nodes {
                try await waitUntil("\(node.name) has entries for 1,002 peers", node.leasectl.status().dataplane) {
                    $0.inSync && $0.desired == 3 * 1_002 + 2
                }
            }
            for way in [Restart.afterSIGTERM, .afterSIGKILL] {
                try await restartWithoutLoss(lab, by: way)
            }
        }

        @Test func `with --ip-masq a restart leaves the traffic rules alone as well`() async throws {
            let lab = try await Lab.cluster(nodes: 3) { $0.extra = ["--ip-masq"] }
            let node = lab.nodes[1]
            let put = "the traffic rules have been put in place"
            try await waitUntil("the rules are there") { node.log.contains(put) ? nil : "nothing in the log" }
            _ = try node.addPod()
            try await waitUntil("the pod's bridge is trusted", trafficRules(of: node)) { $0.contains(#"{ "cni0" }"#) }
            for way in Restart.allCases {
                let rules = try trafficRules(of: node)
                let before = node.log.ranges(of: put).count
                try await restartWithoutLoss(lab, by: way)
                #expect(try trafficRules(of: node) == rules)
                // This repair must be the only time that the rules were written since the start.
                try node.namespace.run("nft", "flush", "ruleset")
                try await waitUntil("the rules are back") {
                    let count = node.log.ranges(of: put).count
                    return count > before ? nil : "put \(count) times, \(before) of them before the restart"
                }
                #expect(node.log.ranges(of: put).count == before + 1)
            }
        }

        /// Includes the handles, by which the kernel distinguishes rules with the same text.
        private func trafficRules(of node: Node) throws -> String {
            try node.namespace.run("nft", "-a", "list", "table", "ip", "felt").output
        }

        /// Restarts the second node. Meanwhile the other nodes' pods ping each other and the second node's pod, in both
        /// directions.
        private func restartWithoutLoss(_ lab: Lab, by way: Restart) async throws {
            let node = lab.nodes[1]
            let subnet = try node.subnetEnv().subnet
            let pods = try lab.nodes.map { try $0.pods.first ?? $0.addPod() }
            try await waitUntil("every pod reaches every other", lab.pingMatrix()) { $0.isEmpty }
            let monitor = try await KernelMonitor(on: node)
            let before = try KernelState(observing: node)
            let heard = try await monitor.changes().count
            let streams = try [(0, 2), (0, 1), (1, 2), (2, 1)].map { from, to in
                try lab.stream(from: pods[from], to: pods[to], interval: "0.01")
            }
            for stream in streams { try await stream.flow() }

            try await restart(node, by: way, in: lab)
            try await waitUntil("\(node.name) is in sync", node.leasectl.status().dataplane) { $0.inSync }
            // By then the node has exchanged its first messages with its peers.
            for stream in streams { try await stream.flow() }

            for stream in streams { try await stream.finishWithoutLoss() }
            #expect(try node.subnetEnv().subnet == subnet)
            #expect(try node.leasectl.status().dataplane.changes == 0)
            #expect(Array(try await monitor.changes().dropFirst(heard)) == [])
            #expect(try before.difference(to: KernelState(observing: node)) == nil)
        }

        private func restart(_ node: Node, by way: Restart, in lab: Lab) async throws {
            switch way {
            case .afterSIGTERM: #expect(try node.stop() == .exited(0))
            case .afterSIGKILL: #expect(try node.stop(SIGKILL) == .signalled(SIGKILL))
            case .upgrade:
                // Replaces the file at the path of the running program, as a package manager does.
                let path = "\(lab.folder)/feltd"
                try Command.mustRun(["cp", try Binaries.path("feltd"), path])
                try node.stop()
                node.program = path
                try await node.bringUp()
                // A different file with the same program: bytes after the end of an ELF file are ignored.
                try node.namespace.shell(
                    "cp \(path) \(path).new && echo rebuilt >> \(path).new && mv \(path).new \(path)")
                #expect(try node.stop() == .exited(0))
            }
            try await node.bringUp()
        }
    }
}
