import Testing

extension Lab {
    /// Waits until these nodes report that `id` seals, and that all of them are known to have exactly `ids`.
    func waitKeys(_ nodes: [Node], sealing id: String, holding ids: Set<String>) async throws {
        for node in nodes {
            try await waitUntil("\(node.name) sees \(id) seal everywhere", node.leasectl.keys()) { keys in
                let others = keys.nodes.filter { holder in nodes.contains { $0.name == holder.node } }
                return keys.sealing == id && others.count == nodes.count
                    && others.allSatisfy { $0.keys.first == id && Set($0.keys) == ids }
            }
        }
    }
}

extension Integration {
    @Suite(.serialized) struct KeyRotationTests {
        @Test func `a key is rotated on a running cluster without losing a node, and a restart keeps it`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            let node = lab.nodes[0]
            let leases = try node.leasectl.list().map(\.subnet).sorted()
            let before = try node.leasectl.keys()
            let old = before.sealing
            #expect(before.keys.map(\.id) == [old] && before.keys.first?.holders == 3)
            let new = try node.leasectl.addKey()
            try await lab.waitKeys(lab.nodes, sealing: old, holding: [old, new.id])
            let repeated = try node.leasectl.run("key", "add", #require(new.key), "--wait", "-o", "name")
            #expect(repeated.lines == [new.id], "\(repeated)")
            #expect(repeated.succeeded)
            #expect(try node.leasectl.run("key", "remove", old).status == .exited(5), "the sealing key stays")
            // Any node can do this.
            try lab.nodes[1].leasectl.must("key", "use", new.id)
            try await lab.waitKeys(lab.nodes, sealing: new.id, holding: [old, new.id])
            try lab.nodes[2].leasectl.must("key", "remove", old)
            try await lab.waitKeys(lab.nodes, sealing: new.id, holding: [new.id])
            #expect(try node.leasectl.run("key", "use", old).status == .exited(4))

            for node in lab.nodes {
                #expect(try fileMode("\(node.stateFolder)/keys") == 0o600)
                let status = try node.leasectl.status()
                #expect(status.peers.alive == 2 && status.ready && status.cluster == before.cluster)
                #expect(!node.log.contains("unreachable"), "nobody was lost on the way")
            }
            // The key file still names only the old key. The rotation stands.
            try await lab.nodes[1].restart()
            try await lab.waitKeys(lab.nodes, sealing: new.id, holding: [new.id])
            #expect(try node.leasectl.list().map(\.subnet).sorted() == leases)

            // The secret must only be where it is needed.
            let secret = try #require(new.key)
            for node in lab.nodes {
                for words in [["status"], ["members", "-o", "json"], ["key", "list", "-o", "json"]] {
                    #expect(try !node.leasectl.run(words).report.contains(secret))
                }
                #expect(!node.log.contains(secret))
            }
        }

        @Test func `a rotation with --wait needs no checks in between`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let here = lab.nodes[0].leasectl
            let old = try here.keys().sealing
            let added = try here.must("key", "add", "--generate", "-o", "name", "--wait", "--timeout", "50")
            let new = try #require(added.lines.first)
            for node in lab.nodes { #expect(try node.leasectl.keys().keys.map(\.id).contains(new), "\(node.name)") }
            try here.must("key", "use", new, "--wait", "--timeout", "50")
            for node in lab.nodes { #expect(try node.leasectl.keys().sealing == new, "\(node.name)") }
            try here.must("key", "remove", old, "--wait", "--timeout", "50")
            for node in lab.nodes { #expect(try node.leasectl.keys().keys.map(\.id) == [new], "\(node.name)") }
            try await lab.waitKeys(lab.nodes, sealing: new, holding: [new])
        }

        @Test func `a node that missed a rotation returns through a member that has restarted meanwhile`() async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let (member, absent) = (lab.nodes[0], lab.nodes[1])
            let old = try member.leasectl.keys().sealing
            try absent.stop()
            let new = try member.leasectl.addKey()
            try member.leasectl.must("key", "use", new.id, "--force")
            // Each move skips numbers. After a restart, the other node does not believe the member's incarnation.
            for _ in 0..<5 { try member.leasectl.must("move", "--force", "--wait") }
            try await member.restart()
            try await absent.bringUp()
            try await lab.waitKeys(lab.nodes, sealing: new.id, holding: [old, new.id])
        }

        @Test func `a machine at the address of a member that missed a rotation gets no warning`() async throws {
            let lab = try Lab(nodes: 2)
            try await lab.bringUpByToken()
            let (here, reinstalled) = (lab.nodes[0], lab.nodes[1])
            try reinstalled.stop()
            try reinstalled.wipe()
            try here.leasectl.must("key", "use", here.leasectl.addKey().id)
            reinstalled.options.join = try here.leasectl.must("token").lines
            try await reinstalled.bringUp()
            // The previous identity is sent the ring 5 s and 15 s after the rotation.
            try await Task.sleep(for: .seconds(16))
            #expect(!reinstalled.log.contains("keys-unreadable"))
        }

        @Test func `a node that was given another key while it was isolated joins once it uses the cluster's key`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            lab.configure()
            let (known, stranger) = (Array(lab.nodes.prefix(2)), lab.nodes[2])
            try lab.partition(known, [stranger])
            try await lab.nodes.bringUp()
            let theirs = try known[0].leasectl.keys().sealing
            let own = try stranger.leasectl.addKey()
            try stranger.leasectl.must("key", "use", own.id)
            try lab.heal()
            try await waitUntil("they cannot talk", known.map { try $0.leasectl.count("datagramsUnknownKey") }) {
                $0 != [0, 0]
            }
            #expect(try stranger.leasectl.status().peers.alive == 0)
            try stranger.leasectl.must("key", "use", theirs)
            try await lab.waitConverged()
            try await lab.waitKeys(lab.nodes, sealing: theirs, holding: [theirs, own.id])
        }

        @Test
        func `a node that missed a rotation catches up while the old key exists, and later needs a token`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            let (here, away) = (lab.nodes[0], lab.nodes[2])
            // The first node makes a key of its own; its token lets the others join.
            try await lab.bringUpByToken()
            let subnet = try away.subnetEnv().subnet
            let old = try here.leasectl.keys().sealing
            try away.stop()
            let second = try here.leasectl.addKey().id
            // A command waits only a moment for the peers, and the next one is refused while a live peer is behind.
            let running = Array(lab.nodes.prefix(2))
            try await lab.waitKeys(running, sealing: old, holding: [old, second])
            // A node that is down does not delay the rotation.
            try here.leasectl.must("key", "use", second)
            try away.start()
            try await lab.waitKeys(lab.nodes, sealing: second, holding: [old, second])
            try await away.waitReady()
            #expect(try away.subnetEnv().subnet == subnet)

            try away.stop()
            let third = try here.leasectl.addKey().id
            try await lab.waitKeys(running, sealing: second, holding: [old, second, third])
            try here.leasectl.must("key", "use", third)
            try await lab.waitKeys(running, sealing: third, holding: [old, second, third])
            #expect(try !here.leasectl.must("key", "remove", old).errors.contains("n3"))
            let removal = (try here.leasectl.base + ["key", "remove", second]).joined(separator: " ")
            let asked = try Command.run([
                "sh", "-c", "echo n | script --quiet --return --command '\(removal)' /dev/null",
            ])
            #expect(asked.status == .exited(5) && asked.output.contains("Remove the key?"), "\(asked)")
            let warning = try here.leasectl.must("key", "remove", second).errors
            #expect(warning.contains(": n3;") && warning.contains("leasectl token"))
            // A node that still has an old key would admit it and pass the new one on.
            try await lab.waitKeys(running, sealing: third, holding: [third])
            try away.start()
            try await waitUntil("n1 has refused its old key", here.leasectl.count("datagramsUnknownKey")) { $0 > 0 }
            let holders = try here.leasectl.keys().nodes
            #expect(holders.first { $0.node == "n3" }?.keys.contains(third) == false, "\(holders)")
            try away.stop()
            away.options.join = try here.leasectl.must("token").lines
            try away.start()
            try await lab.waitKeys(lab.nodes, sealing: third, holding: [third])
            try await away.waitReady()
            #expect(try away.subnetEnv().subnet == subnet, "its lease was its own all the time")
        }
    }
}
