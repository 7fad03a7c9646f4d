internal import Gossip
internal import LeaseLedger
internal import TestNeeds
import Testing

extension Integration {
    /// What Documentation/internals/threat-model.md says about an attacker who has the cluster's key.
    @Suite(.serialized) struct KeyHolderTests {
        @Test(.needs(.releaseBuild))
        func `an endless stream of made-up members is bounded and reported, and a real node still joins`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            lab.configure()
            let (node, other, late) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try await [node, other].bringUp()
            let subnets = try [node, other].map { "\(try $0.subnetEnv().subnet)" }.sorted()
            var holder = try KeyHolder(in: lab.addHost(), of: lab, to: node)
            let liar = holder.madeUp(0)
            holder.say(liar, as: liar)
            // Gossip accepts 4,096 members in a network with this few subnets.
            for number in 1..<4_600 { holder.say(holder.madeUp(number), as: liar) }
            try await waitUntil("n1 has too many members", node.leasectl.count("membersRefused")) { $0 > 0 }
            try await waitUntil("n1 says so", node.log) { $0.contains("members-full:") }
            #expect(try node.leasectl.members().count <= 4_097)
            try await waitUntil("n1 has checked a wrong signature") {
                let forged = holder.forged(5_000)
                holder.say(forged, as: forged)
                return try node.leasectl.count("recordsForged") > 0 ? nil : "it has counted none"
            }
            #expect(try node.leasectl.count("membersEvicted") == 0, "a wrongly signed record makes no room")
            // The made-up members never answer. The first ones that are found dead make room.
            late.options.join = [node.address]
            try await late.bringUp()
            try await waitUntil("n1 has let n3 in", node.leasectl.members().first { $0.node == "n3" }) {
                $0?.liveness == "alive"
            }
            #expect(try node.leasectl.count("membersEvicted") >= 1)
            let kept = try node.leasectl.list().filter { ["n1", "n2"].contains($0.node) }.map(\.subnet).sorted()
            #expect(kept == subnets)
            #expect(try node.leasectl.members().first { $0.node == "n2" }?.liveness == "alive")
            #expect(try node.memory("VmRSS") < 64 << 10, "KiB")
        }
    }
}
