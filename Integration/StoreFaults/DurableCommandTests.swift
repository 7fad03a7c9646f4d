internal import Glibc
internal import TestNeeds
import Testing

extension Node {
    /// Lets the test make this node's disk hang or fill up. Call it before the start.
    func injectDiskFaults() throws {
        try makeFolder(stateFolder)
        let faults = ["DIR": stateFolder, "ERROR": "\(folder)/error", "STALL": "\(folder)/stall"]
        options.environment = try FaultLibrary(in: lab.folder).environment(faults)
    }

    /// Expects that a command does not succeed while this node's disk hangs, not even when it is repeated.
    func expectNoSuccessWhileDiskHangs(_ words: [String], on sender: Node) throws {
        try writeText("", to: "\(folder)/stall")
        defer { unlink("\(folder)/stall") }
        let first = try sender.leasectl.run(words + ["--timeout", "1"])
        #expect(first.status == .exited(124), "\(first)")
        let second = try sender.leasectl.run(words + ["--timeout", "1"])
        #expect(!second.succeeded, "\(second)")
    }
}

extension Integration {
    /// A command succeeds only if a crash can no longer undo it.
    @Suite(.serialized, .needs(.noSanitizer)) struct DurableCommandTests {
        private func cluster(nodes: Int) async throws -> (Lab, victim: Node) {
            let lab = try Lab(nodes: nodes)
            try lab.nodes[0].injectDiskFaults()
            try await lab.startCluster()
            return (lab, lab.nodes[0])
        }

        @Test(arguments: [0, 1]) func `a command for a machine's subnet waits for that machine's disk`(sender: Int)
            async throws
        {
            let (lab, victim) = try await cluster(nodes: 2)
            let commands = [["reserve", "n1", try lab.freeSubnet()], ["reserve", "n1", "any"], ["move", "n1"]]
            for words in commands + [["release", "n1"]] + (sender == 0 ? [["leave"]] : []) {
                try victim.expectNoSuccessWhileDiskHangs(words, on: lab.nodes[sender])
                let repeated = try lab.nodes[sender].leasectl.run(words + ["--wait"])
                #expect(repeated.succeeded, "\(repeated)")
            }
        }

        @Test(arguments: [0, 1]) func `a full disk fails a command, and its repetition survives a crash`(sender: Int)
            async throws
        {
            let (lab, victim) = try await cluster(nodes: 2)
            let leasectl = lab.nodes[sender].leasectl
            let subnet = try lab.freeSubnet()
            try writeText("\(ENOSPC)\n", to: "\(victim.folder)/error")
            let refused = try leasectl.run("reserve", "n1", subnet)
            #expect(refused.status == .exited(sender == 0 ? 5 : 124), "\(refused)")
            #expect(refused.errors.contains("leasectl node forget"), "\(refused)")
            unlink("\(victim.folder)/error")
            try await waitUntil("the repetition succeeds", leasectl.run("reserve", "n1", subnet)) { $0.succeeded }
            try await victim.restart(SIGKILL)
            try await waitUntil("n1 has the subnet", victim.leasectl.status().lease) { $0 == subnet }
        }

        @Test func `a move survives a crash, even if a peer is slow to confirm it`() async throws {
            let (lab, victim) = try await cluster(nodes: 2)
            let subnet = try victim.leasectl.status().lease
            try lab.nodes[1].whilePaused {
                try victim.leasectl.must("move")
                try victim.stop(SIGKILL)
            }
            try await victim.bringUp()
            #expect(try victim.leasectl.status().lease != subnet)
        }

        @Test func `a command about an absent machine waits for this machine's disk`() async throws {
            let (lab, victim) = try await cluster(nodes: 3)
            for node in lab.nodes.dropFirst() { try node.stop() }
            try await waitUntil("the others are gone", victim.leasectl.status().peers.left) { $0 == 2 }
            for words in [["revoke", "n2"], ["node", "forget", "n2"], ["node", "replace", "n3", "self"]] {
                try victim.expectNoSuccessWhileDiskHangs(words, on: victim)
            }
        }

        @Test func `a repeated change of the keys waits for the disk too`() async throws {
            let (_, victim) = try await cluster(nodes: 1)
            let key = try victim.leasectl.addKey()
            try victim.expectNoSuccessWhileDiskHangs(["key", "use", key.id], on: victim)
            try victim.leasectl.must("key", "use", key.id)
        }

        @Test func `forgetting a machine of flannel's waits for the disk`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            try node.injectDiskFaults()
            let dump = """
                /coreos.com/network/config
                {"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}}
                /coreos.com/network/subnets/10.244.1.0-24
                {"PublicIP":"192.168.50.7","BackendType":"vxlan"}

                """
            try writeText(dump, to: "\(lab.folder)/dump")
            try node.leasectl.must("import", "--format", "flannel-etcd", "--settings-only", "\(lab.folder)/dump")
            try await node.bringUp()
            try node.expectNoSuccessWhileDiskHangs(["node", "forget", "192.168.50.7"], on: node)
        }

        @Test func `after a start on a dead disk, the log and the commands say what is so`() async throws {
            let (_, victim) = try await cluster(nodes: 1)
            try victim.stop()
            try writeText("\(ENOSPC)\n", to: "\(victim.folder)/error")
            try victim.start()
            try await waitUntil("the log names the disk", victim.log) { $0.contains("the store fails") }
            #expect(!victim.log.contains("routing goes on"))
            let refused = try victim.leasectl.run("leave")
            #expect(!refused.succeeded)
            #expect(refused.errors.contains("leasectl node forget"), "\(refused)")
        }
    }
}
