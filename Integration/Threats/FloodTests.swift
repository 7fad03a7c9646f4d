internal import Agent
internal import Glibc
internal import LeaseLedger
import Testing

extension Integration {
    /// What Documentation/internals/threat-model.md says about an outsider who sends at full speed.
    @Suite(.serialized) struct FloodTests {
        @Test func `a flood of forgeries with the right key's id is limited, and members stay alive`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let genuine = try await PacketTap.capture(1, from: lab.nodes[1], at: node)[0]
            let sender = try DatagramSender(in: lab.addHost(), to: node.address)
            var forged = Array(genuine.prefix(8)) + [UInt8](repeating: 7, count: 1_300)
            for round in 0..<20_000 {
                forged[20] = UInt8(round & 255)
                sender.send(forged)
            }
            try await waitUntil("most were not even tried", node.leasectl.status().gossip) {
                $0["datagramsForged", default: 0] > 0 && $0["datagramsLimited", default: 0] > 0
            }
            let status = try node.leasectl.status()
            #expect(status.ready && status.peers.alive == 1)
            #expect(!node.log.contains("is unreachable"))
            let lines = node.log.split(separator: "\n").filter { $0.contains("datagrams-rejected") }
            #expect((1...20).contains(lines.count), "\(lines.count) lines about 20,000 datagrams")
        }

        @Test func `at line rate the budget limits what is tried, members are probed, and a new node joins`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            lab.configure()
            let (victim, member, late) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try await [victim, member].bringUp()
            let genuine = try await PacketTap.capture(1, from: member, at: victim)[0]
            var datagrams = [32, 200, 1_300].map { Array(genuine.prefix(8)) + [UInt8](repeating: 7, count: $0) }
            datagrams += [7, 64, 1_400].map { [UInt8](repeating: 0x46, count: $0) }
            let before = try victim.leasectl.status().gossip
            let began = BootClock().now
            let flood = try Flood(datagrams, in: lab.addHost(), to: victim.address)
            late.options.join = [victim.address]
            try await late.bringUp()
            func risen(_ counter: String) throws -> Double {
                try victim.leasectl.count(counter) - before[counter, default: 0]
            }
            try await waitUntil("ten more probes", risen("probes")) { $0 >= 10 }
            try await waitUntil("most forgeries were not even tried", risen("datagramsLimited")) { $0 > 0 }
            let tried = try risen("datagramsForged")
            let seconds = (BootClock().now - began).inSeconds
            let sent = await flood.stop()
            // OpenBudget allows 200 a second from one address, with a burst of 200.
            #expect(tried > 0 && tried <= 200 * (seconds + 1), "\(tried) of \(sent) in \(seconds) s")
            #expect(try risen("datagramsNotFelt") > 0 && risen("datagramsTooShort") > 0)
            for node in lab.nodes {
                // The flood may have cost a probe its answer, and a suspicion takes a moment to refute.
                try await waitUntil("\(node.name) hears the others", node.leasectl.status().peers.alive) { $0 == 2 }
                #expect(!node.log.contains("memberUnreachable"), "\(node.log)")
            }
            let lines = victim.log.split(separator: "\n").filter { $0.contains("datagrams-rejected") }
            #expect(Double(lines.count) <= seconds / 10 + 2, "\(lines.count) lines in \(seconds) s")
        }
    }
}
