internal import Glibc
import Testing

extension Integration {
    /// The database and the identity are damaged, lost or replaced while feltd is down.
    @Suite(.serialized) struct StoreFileTests {
        /// Damage to felt.db and its log between two runs.
        enum Damage: String, CaseIterable {
            case truncated = "truncate -s 3000 felt.db && rm -f felt.db-wal"
            case emptied = ": > felt.db && rm -f felt.db-wal"
            case zeroed = "dd if=/dev/zero of=felt.db bs=4096 count=8 conv=notrunc status=none && rm -f felt.db-wal"
            case zeroedBehindItsLog = "dd if=/dev/zero of=felt.db bs=4096 count=8 conv=notrunc status=none"
            case scribbledOn = """
                rm -f felt.db-wal && yes scribble | dd of=felt.db bs=1024 seek=5 count=18 conv=notrunc status=none
                """
            case headerOverwritten = """
                rm -f felt.db-wal && yes scribble | head -c 512 | dd of=felt.db conv=notrunc status=none
                """
            case deleted = "rm -f felt.db felt.db-wal felt.db-shm"
            case logAlone = "rm -f felt.db"
        }

        @Test(arguments: Damage.allCases)
        func `a node whose database is damaged gets its claim and its peers back`(damage: Damage) async throws {
            let lab = try Lab(nodes: 3)
            // Only the first node still knows addresses. The second has lost them, and has no seed.
            try await lab.bringUpByToken()
            let victim = lab.nodes[1]
            let before = try victim.leasectl.status()
            let leases = try victim.leasectl.list()
            try victim.stop(SIGKILL)
            victim.options.join = []
            try victim.namespace.shell("cd \(victim.stateFolder) && \(damage.rawValue)")
            try await victim.bringUp()
            try await waitUntil("the others are known again", victim.leasectl.list()) {
                Set($0.map(\.subnet)) == Set(leases.map(\.subnet))
            }
            try await lab.waitConverged()
            let after = try victim.leasectl.status()
            #expect(after.nodeID == before.nodeID && after.lease == before.lease && after.cluster == before.cluster)
            try victim.leasectl.must("db", "check")
            guard damage != .deleted else { return }
            let kept = folderNames(victim.stateFolder).first { $0.hasPrefix("felt.db.corrupt-") }
            #expect(kept != nil, "\(folderNames(victim.stateFolder))")
            #expect(victim.log.contains("store-set-aside"))
        }

        @Test(arguments: [[], ["--observer"]])
        func `a stored record with a damaged signature is dropped`(flags: [String]) async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            lab.configure()
            node.options.extra = flags
            try await lab.nodes.bringUp()
            try await waitUntil("the peer is known", node.leasectl.lease(of: lab.nodes[1])) { $0 != nil }
            for member in lab.nodes { try member.stop() }
            try Command.mustRun(["sqlite3", "\(node.stateFolder)/felt.db", "UPDATE peers SET signature = zeroblob(64)"])
            try await node.bringUp()
            try await waitUntil("the record is dropped", node.log) { $0.contains("stored-record-damaged") }
            #expect(try node.leasectl.lease(of: lab.nodes[1]) == nil)
        }

        @Test func `a node whose database is damaged finds its peers, although they restarted during its absence`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            try await lab.bringUpByToken()
            let victim = lab.nodes[2]
            let before = try victim.leasectl.status()
            for node in lab.nodes {
                try node.stop()
                node.options.join = []
            }
            try victim.namespace.shell("cd \(victim.stateFolder) && \(Damage.zeroed.rawValue)")
            try await lab.nodes.prefix(2).bringUp()
            try await Task.sleep(for: .seconds(10))
            try await victim.bringUp()
            try await waitUntil("it sees both peers alive", victim.leasectl.members()) { members in
                members.count { $0.liveness == "alive" } == 3
            }
            #expect(try victim.leasectl.status().lease == before.lease)
        }

        @Test(arguments: [("felt.db*", true), ("*", false)])
        func `restoring an old database brings back no old numbers and no old subnet`(files: String, isPinned: Bool)
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let (peer, victim) = (lab.nodes[0], lab.nodes[1])
            let first = try #require(try peer.leasectl.lease(of: victim))
            try victim.stop()
            try Command.mustRun(["cp", "-a", victim.stateFolder, "\(victim.folder)/old"])
            let pin = try lab.freeSubnet()
            if isPinned { victim.options.extra = ["--subnet", pin] }
            try await victim.bringUp()
            if !isPinned { try victim.leasectl.must("drain", "--wait", "--timeout", "30") }
            try await waitUntil("another subnet is held, and the peer knows", peer.leasectl.lease(of: victim)?.subnet) {
                try $0 != first.subnet && $0 == victim.leasectl.status().lease
            }
            try victim.stop()
            let heard = try #require(try peer.leasectl.lease(of: victim))
            #expect(heard.nodeID == first.nodeID && (!isPinned || heard.subnet == pin))
            victim.options.extra = []
            try victim.namespace.shell("cp -a \(victim.folder)/old/\(files) \(victim.stateFolder)")
            try await victim.bringUp()
            try await waitUntil("the peer has the node's newest record", peer.leasectl.list()) { leases in
                let lease = leases.first { $0.node == victim.name }
                return leases.count == 2 && lease.map { $0.seq > heard.seq && $0.subnet == heard.subnet } == true
            }
            try await waitUntil("it holds what it held last", victim.leasectl.status().lease) { $0 == heard.subnet }
            try await lab.waitConverged()
        }

        @Test func `a node given another node's database keeps its own subnet, and so does the other`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (peer, victim) = (lab.nodes[0], lab.nodes[1])
            let before = try lab.nodes.map { try $0.leasectl.status() }
            try victim.stop()
            try victim.namespace.shell("rm \(victim.stateFolder)/felt.db*")
            try peer.leasectl.must("backup", "\(victim.stateFolder)/felt.db")
            try await victim.bringUp()
            try await lab.waitConverged()
            let after = try lab.nodes.map { try $0.leasectl.status() }
            #expect(after.map(\.nodeID) == before.map(\.nodeID) && after.map(\.lease) == before.map(\.lease))
            #expect(victim.log.contains("store-of-another-node"))
        }

        @Test(arguments: ["rm identity", "truncate -s 40 identity", "echo rubbish > identity"])
        func `a lost or damaged identity is replaced with a warning, and its claim stays`(damage: String) async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let victim = lab.nodes[1]
            let before = try victim.leasectl.status()
            try victim.stop()
            try victim.namespace.shell("cd \(victim.stateFolder) && \(damage)")
            try await victim.bringUp()
            let after = try victim.leasectl.status()
            #expect(after.nodeID != before.nodeID && after.lease != before.lease)
            for node in lab.nodes {
                try await waitUntil("\(node.name) knows both claims", node.leasectl.list()) { leases in
                    let old = leases.first { $0.nodeID == before.nodeID }
                    return leases.count == 3 && old?.subnet == before.lease && old?.liveness != "alive"
                }
            }
            #expect(victim.log.contains("identity-lost") || victim.log.contains("identity-damaged"))
        }
    }
}
