internal import Glibc
internal import LeaseLedger
internal import TestNeeds
import TestSeed
import Testing

extension Integration {
    @Suite(.serialized, .repeated(by: .freshSeeds)) struct DatagramTests {
        @Test func `invalid, truncated, altered and replayed datagrams are counted and dropped, and add no member`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let seed = testSeed
            print("datagrams: seed \(seed)")
            let captured = try await PacketTap.capture(3, from: lab.nodes[1], at: node)
            let before = try node.leasectl.status()
            let sender = try DatagramSender(in: lab.addHost(), to: node.address)
            // The replays come first: after many forgeries from an address, feltd opens nothing more from there.
            for datagram in captured { for _ in 0..<10 { sender.send(datagram) } }
            try await waitUntil("the replays are counted", node.leasectl.count("datagramsReplayed")) {
                $0 > before.gossip["datagramsReplayed", default: 0]
            }
            var random = SplitMix64(seed: seed)
            for _ in 0..<2_000 {
                let length = Int.random(in: 0...1_500, using: &random)
                sender.send((0..<length).map { _ in UInt8.random(in: 0...255, using: &random) })
            }
            for datagram in captured {
                for length in 0..<datagram.count { sender.send(Array(datagram.prefix(length))) }
                for index in datagram.indices {
                    var altered = datagram
                    altered[index] ^= 1 << UInt8(index % 8)
                    sender.send(altered)
                }
            }
            try await waitUntil("the counters have risen", node.leasectl.status().gossip) { gossip in
                ["datagramsRejected", "datagramsForged", "datagramsTooShort", "datagramsReplayed"].allSatisfy {
                    gossip[$0, default: 0] > before.gossip[$0, default: 0]
                }
            }
            let after = try node.leasectl.status()
            #expect(after.ready && after.peers.alive == 1 && after.pool.used == 2)
            #expect(try node.leasectl.members().count == 2)
            #expect(node.daemon?.status == nil)
        }

        @Test func `replayed datagrams of a dead node, sent from its address, do not revive it`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            let (node, dead) = (lab.nodes[0], lab.nodes[1])
            let captured = try await PacketTap.capture(3, from: dead, at: node)
            try dead.stop(SIGKILL)
            // Cuts the node off, so that it neither answers nor reports its port as closed.
            try lab.partition([node, lab.nodes[2]], [dead])
            let sender = try DatagramSender(in: lab.addHost(), to: node.address, as: dead.address)
            let kernel = try KernelState(observing: node)
            let before = try node.leasectl.count("datagramsReplayed")
            try await waitUntil("n1 lists n2 as unreachable in spite of its voice") {
                for datagram in captured { sender.send(datagram) }
                let lease = try node.leasectl.lease(of: dead)
                return lease?.liveness == "unreachable" ? nil : "\(lease?.liveness ?? "no lease")"
            }
            for _ in 0..<50 { for datagram in captured { sender.send(datagram) } }
            try await waitUntil("the replays are counted", node.leasectl.count("datagramsReplayed")) {
                $0 - before >= 50
            }
            #expect(try node.leasectl.lease(of: dead)?.liveness == "unreachable")
            #expect(try kernel.difference(to: KernelState(observing: node)) == nil)
        }

        @Test func `a node with another key is not admitted and disturbs nobody`() async throws {
            let lab = try Lab(nodes: 3)
            lab.configure()
            let (node, stranger) = (lab.nodes[0], lab.nodes[2])
            try stranger.useAnotherKey()
            try await lab.nodes.bringUp()
            try await waitUntil("n1 has refused datagrams", node.leasectl.count("datagramsUnknownKey")) { $0 > 0 }
            #expect(try node.leasectl.members().map(\.node).sorted() == ["n1", "n2"])
            #expect(try stranger.leasectl.members().map(\.node) == ["n3"])
        }

        // MARK: Without a seed

        @Test func `machines with the same key find each other without a seed, and one with another key finds no peer`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            for node in lab.nodes { node.options.extra = ["--discover"] }
            try lab.nodes[2].useAnotherKey()
            try await lab.nodes.bringUp()
            for node in lab.nodes.prefix(2) {
                try await waitUntil("\(node.name) has found the other", node.leasectl.members().map(\.node).sorted()) {
                    $0 == ["n1", "n2"]
                }
            }
            #expect(try lab.nodes[2].leasectl.members().map(\.node) == ["n3"])
            #expect(try lab.nodes[0].subnetEnv().subnet != lab.nodes[1].subnetEnv().subnet)
        }

        @Test func `without --discover no peer is found and nothing is announced`() async throws {
            let lab = try Lab(nodes: 2)
            let tap = try PacketTap(in: lab.nodes[1].namespace)
            lab.nodes[1].options.extra = ["--discover"]
            try await lab.nodes.bringUp()
            try await Task.sleep(for: .seconds(5))
            #expect(try lab.nodes[0].leasectl.members().map(\.node) == ["n1"])
            #expect(tap.gossip(from: lab.nodes[0].address).isEmpty)
        }
    }
}
