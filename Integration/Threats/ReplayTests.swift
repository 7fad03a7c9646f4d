internal import Glibc
import Testing

extension Integration {
    /// An attacker records all gossip and replays it from the original addresses.
    @Suite(.serialized) struct ReplayTests {
        @Test func `replaying all gossip after a node has died revives no node and changes no lease`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            let (node, dead, moved) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let recording = try Recording(of: lab.nodes)
            try await lab.startCluster()
            // The recording must contain a claim that is no longer valid.
            let subnet = try lab.freeSubnet()
            try moved.leasectl.must("reserve", "self", subnet, "--wait")
            try await waitUntil("n1 knows n3's new subnet") {
                recording.listen()
                return try node.leasectl.list().contains { $0.subnet == subnet } ? nil : "not yet"
            }
            try await kill(dead, in: lab, recording)
            let leases = try leases(node)
            let kernel = try KernelState(observing: node)
            // On a busy machine, the peer may have refuted a suspicion before it was killed.
            let whileRunning = revivals(of: dead, in: node)
            let attacker = try lab.addHost()
            let senders = try lab.nodes.reduce(into: [:]) { senders, speaker in
                senders[speaker.address] = try DatagramSender(in: attacker, to: node.address, as: speaker.address)
            }
            let before = try node.leasectl.count("datagramsReplayed")
            for _ in 0..<3 {
                for datagram in recording.datagrams { senders[datagram.source]?.send(datagram.payload) }
            }
            try await waitUntil("most of it was known", node.leasectl.count("datagramsReplayed")) {
                Int($0 - before) > recording.datagrams.count
            }
            #expect(try self.leases(node) == leases)
            #expect(try node.leasectl.lease(of: dead)?.liveness == "unreachable")
            #expect(try node.leasectl.lease(of: moved)?.liveness == "alive")
            #expect(try kernel.difference(to: KernelState(observing: node)) == nil)
            #expect(whileRunning >= 1 && revivals(of: dead, in: node) == whileRunning, "never after its death")
        }

        @Test func `a node that has just restarted is not deceived by a replay of a dead peer's datagrams`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            let (node, dead) = (lab.nodes[0], lab.nodes[1])
            let recording = try Recording(of: [dead])
            try await lab.startCluster()
            try await waitUntil("enough is recorded") {
                recording.listen()
                return recording.datagrams.count >= 110 ? nil : "\(recording.datagrams.count) datagrams"
            }
            try await kill(dead, in: lab, recording)
            let leases = try leases(node)
            try node.stop()
            try node.start()
            let sender = try DatagramSender(in: lab.addHost(), to: node.address, as: dead.address)
            var left = recording.datagrams.map(\.payload)[...]
            try await node.waitReady()
            for datagram in left.prefix(8) {
                sender.send(datagram)
                try await Task.sleep(for: .milliseconds(100))
            }
            left = left.dropFirst(8)
            try await waitUntil("n1 says that n2 is unreachable, in spite of its voice") {
                if let datagram = left.popFirst() { sender.send(datagram) }
                usleep(100_000)
                let liveness = try node.leasectl.lease(of: dead)?.liveness
                return liveness == "unreachable" ? nil : "\(liveness ?? "no lease")"
            }
            #expect(!left.isEmpty, "it was found out before the recording's end")
            for datagram in left { sender.send(datagram) }
            #expect(try node.leasectl.lease(of: dead)?.liveness == "unreachable")
            #expect(try self.leases(node) == leases)
        }

        /// Cuts the node off, so that it neither answers nor reports its port as closed.
        private func kill(_ dead: Node, in lab: Lab, _ recording: Recording) async throws {
            recording.listen()
            try dead.stop(SIGKILL)
            try lab.partition(lab.nodes.filter { $0 !== dead }, [dead])
            let node = lab.nodes[0]
            try await waitUntil("n1 finds \(dead.name) unreachable") {
                recording.listen()
                let lease = try node.leasectl.lease(of: dead)
                return lease?.liveness == "unreachable" ? nil : "\(lease?.liveness ?? "no lease")"
            }
        }

        /// The parts of the leases that only their owners may change.
        private func leases(_ node: Node) throws -> [String] {
            try node.leasectl.list().map { "\($0.subnet) \($0.nodeID) \($0.claimEpoch) \($0.publicIP)" }.sorted()
        }

        private func revivals(of dead: Node, in node: Node) -> Int {
            node.log.split(separator: "\n").count { $0.contains("memberAlive") && $0.contains(dead.name) }
        }
    }
}
