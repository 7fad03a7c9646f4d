internal import Glibc
internal import TestNeeds
import Testing

extension Node {
    fileprivate var keyIDs: [String] { get throws { try leasectl.keys().keys.map(\.id) } }

    fileprivate var warnsOfKeyFile: Bool {
        get throws { try leasectl.run("status").output.contains("no key was added or withdrawn") }
    }

    /// Waits until the first pods of two nodes reach each other.
    fileprivate func waitReaches(_ other: Node) async throws {
        for node in [self, other] where node.pods.isEmpty { try node.addPod() }
        try await waitUntil("\(name) reaches \(other.name)", pods[0].ping(other.pods[0], limit: 1)) { $0.succeeded }
    }
}

extension Integration {
    /// A key file admits a machine, and does nothing else.
    @Suite(.serialized) struct KeyFileAdmissionTests {
        @Test func `a wrong or missing key file changes nothing on members, and status warns of a wrong key`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let (first, second) = (lab.nodes[0], lab.nodes[1])
            let (right, keys) = (try readText(lab.keyFile), try first.keyIDs)
            try await first.waitReaches(second)
            #expect(try !first.warnsOfKeyFile)

            try lab.writeKey(to: lab.keyFile)
            try #require(first.daemon).signal(SIGHUP)
            #expect(try first.warnsOfKeyFile)
            #expect(try first.leasectl.must("status").output.contains("leasectl key"))
            try await second.waitStored()
            try await second.restart(SIGKILL)
            try #require(try second.keyIDs == keys)
            #expect(try second.warnsOfKeyFile)
            try await lab.waitKeys(lab.nodes, sealing: keys[0], holding: Set(keys))

            unlink(lab.keyFile)
            try await second.restart()
            try await first.waitReaches(second)
            #expect(
                try second.doctor().findings.filter { $0.id == "setting-tolerated" }.map(\.subject) == ["--key-file"])

            try writeText(right, to: lab.keyFile)
            for node in lab.nodes { #expect(try !node.warnsOfKeyFile) }
        }

        @Test func `a member that has lost its database ignores a wrong key file`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (first, second) = (lab.nodes[0], lab.nodes[1])
            let keys = try first.keyIDs
            try second.stop()
            try Command.mustRun(["sh", "-c", #"rm "$0"/felt.db*"#, second.stateFolder])
            try second.useAnotherKey()
            try await second.bringUp()
            try #require(try second.keyIDs == keys)
            try await first.waitReaches(second)
        }

        @Test func `a new machine with a wrong key file joins once the file is right, and keeps its subnet`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 1)
            let subnet = try lab.freeSubnet()
            let (first, late) = (lab.nodes[0], try lab.addNode())
            late.options.join = [first.address]
            late.options.extra = ["--subnet", subnet, "--join-timeout", "1"]
            try late.useAnotherKey()
            try await late.bringUp()
            try late.addPod()
            let before = try late.leasectl.status()
            let keys = try first.keyIDs

            try writeText(readText(lab.keyFile), to: #require(late.options.keyFile))
            for _ in 1...2 {
                try await late.restart()
                try #require(try late.leasectl.status().cluster == first.leasectl.status().cluster)
                try await lab.waitKeys(lab.nodes, sealing: keys[0], holding: Set(keys))
                try await late.waitReaches(first)
                #expect(try late.leasectl.status().nodeID == before.nodeID)
                #expect(try late.leasectl.status().lease == before.lease)
            }
        }

        @Test func `a token's cluster does not learn the key of another cluster's file`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let (first, late) = (lab.nodes[0], try lab.addNode())
            let keys = try first.keyIDs
            late.options.join = try first.leasectl.must("token").lines
            try late.useAnotherKey()
            try await late.bringUp()
            try await late.waitReaches(first)
            for node in lab.nodes { #expect(try node.keyIDs == keys) }
        }
    }
}

@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.formerRelease)) struct FormerKeyFileTests {
    @Test(arguments: [true, false])
    func `going back applies no key file that was edited, before the last start or after it`(restarts: Bool)
        async throws
    {
        let lab = try await Lab.cluster(nodes: 2)
        let node = lab.nodes[1]
        let keys = try node.keyIDs
        try await node.waitStored()
        try lab.writeKey(to: lab.keyFile)
        if restarts { try await node.restart(SIGKILL) }
        node.program = try Binaries.former("feltd")
        try await node.restart(restarts ? SIGKILL : SIGTERM)
        try #require(try node.keyIDs == keys)
        try await node.waitReaches(lab.nodes[0])
    }
}
