import Testing

extension Integration {
    @Suite(.serialized) struct FileLimitTests {
        @Test func `feltd works again after its limit of open files was too low for a moment`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let prlimit = ["prlimit", "--pid", "\(try #require(node.daemon).pid)"]
            try Command.mustRun(prlimit + ["--nofile=1:"])
            // Wakes the event loop, and the thread that watches the kernel.
            _ = try lab.nodes[1].leasectl.run("status", "--all", "--timeout", "1")
            try node.namespace.ip("link add spare type bridge")
            try await Task.sleep(for: .seconds(1))
            try Command.mustRun(prlimit + ["--nofile=1024:"])
            try await node.waitReady(within: .seconds(20))
            try lab.nodes[1].leasectl.must("move", "--wait")
            try await lab.waitConverged()
            #expect(!node.log.contains("monitor-failed"))
        }
    }
}
