internal import Glibc
import Testing

extension Integration {
    @Suite(.serialized) struct NodeBanTests {
        private func isBanned(_ node: Node, on witness: Node) throws -> Bool {
            try witness.leasectl.members().contains { $0.node == node.name && $0.liveness == "banned" }
        }

        @Test func `a stolen machine is banned while it is off: its lease is freed, and it is refused when it returns`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            let (node, other, stolen) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let old = try node.leasectl.keys().sealing
            let before = try stolen.leasectl.status()
            try stolen.stop(SIGKILL)
            let dry = try node.leasectl.must("node", "ban", "n3", "--dry-run")
            #expect(dry.output.contains("would ban n3") && dry.output.contains(before.lease ?? "no lease"))
            #expect(try node.leasectl.list().count == 3)
            #expect(try node.leasectl.keys().keys.map(\.id) == [old])
            #expect(try node.leasectl.run("node", "ban", "n1").status == .exited(5), "not itself")
            #expect(try node.leasectl.run("node", "ban", "nobody").status == .exited(4))
            let ban = try node.leasectl.must("node", "ban", String(before.nodeID.prefix(8)))
            #expect(ban.output.contains("admit no new machine any more"), "\(ban)")
            for (witness, peer) in [(node, other), (other, node)] {
                try await waitUntil("\(witness.name) refuses n3 and routes nothing to it") {
                    guard try isBanned(stolen, on: witness) else { return "\(try witness.leasectl.members())" }
                    guard try witness.leasectl.list().count == 2 else { return "it still has a lease" }
                    return try KernelState(expectedOn: witness, peers: [peer], backend: .vxlan)
                        .difference(to: KernelState(observing: witness))
                }
            }
            // Even with the new key, its identity is refused.
            stolen.options.join = try node.leasectl.must("token").lines
            try stolen.start()
            try await waitUntil("it has been told and says so", stolen.log) { $0.contains("member-banned") }
            let status = try stolen.leasectl.run("status")
            #expect(status.status == .exited(5) && status.output.contains("banned"), "\(status)")
            #expect(try stolen.doctor().finding("banned") != nil)
            #expect(other.log.contains("n3 is banned by n1"))
            // It may have been killed before it stored its peers' names.
            let issuer = try node.leasectl.status().nodeID.prefix(8)
            #expect(stolen.log.contains("was revoked on n1") || stolen.log.contains("was revoked on \(issuer)"))
            // This node restarts while the other one that knows of the ban is down.
            try other.stop()
            try await node.restart()
            #expect(try isBanned(stolen, on: node))
            try stolen.stop(SIGKILL)
            try stolen.start()
            try await waitUntil("n1 has refused it again", node.leasectl.count("datagramsBanned")) {
                $0 > 0 || stolen.log.contains("banned")
            }
            #expect(try node.leasectl.list().map(\.node).sorted() == ["n1", "n2"])
            // While the daemon is down, the database shows the ban too.
            try node.stop()
            #expect(try isBanned(stolen, on: node))
            #expect(try node.leasectl.list().map(\.node).sorted() == ["n1", "n2"])
        }

        /// Sets a stopped machine up again with the key that it had, and expects that no member lets it in.
        private func expectRefusal(of stolen: Node, by members: [Node], counter: String) async throws {
            try stolen.wipe()
            let before = try members[0].leasectl.count(counter)
            let known = try members[0].leasectl.members().map(\.nodeID)
            try stolen.start()
            try await waitUntil("it has been refused", members[0].leasectl.count(counter)) { $0 > before + 1 }
            for member in members { #expect(try member.leasectl.members().map(\.nodeID) == known) }
            #expect(try stolen.leasectl.keys().keys.count == 1)
            try stolen.stop(SIGKILL)
        }

        @Test func `a banned machine that is on does not learn the new key, and its token admits it no more`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            try await lab.bringUpByToken()
            let (node, other, stolen) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let old = try node.leasectl.keys().sealing
            try node.leasectl.must("node", "ban", "n3")
            let new = try node.leasectl.keys().sealing
            try #require(new != old)
            #expect(try other.leasectl.keys().keys.map(\.id) == [new])
            try await waitUntil("it has been told", stolen.leasectl.status().state) { $0 == "banned" }
            #expect(try stolen.leasectl.keys().keys.map(\.id) == [old])
            try stolen.stop(SIGKILL)
            try await expectRefusal(of: stolen, by: [node, other], counter: "datagramsUnknownKey")

            // A member's old token does no harm.
            try await other.restart(SIGKILL)
            try await lab.waitKeys([node, other], sealing: new, holding: [new])
            // A new machine joins with a renewed key file.
            let late = try lab.addNode()
            let file = "\(lab.folder)/renewed"
            try lab.writeKey(to: file)
            try writeText(node.leasectl.must("key", "export").output, to: file)
            late.options.keyFile = file
            late.options.join = [node.address]
            try await late.bringUp()
            let members = [node, other, late]
            try await lab.waitKeys(members, sealing: new, holding: [new])
            let banned = try #require(try node.leasectl.members().first { $0.liveness == "banned" })
            for member in members {
                #expect(try member.leasectl.must("node", "ban", banned.nodeID).output.contains("keeps key \(new)"))
            }
            // Its own ban of another machine works too.
            try late.leasectl.must("node", "ban", "n2")
            let last = try late.leasectl.keys().sealing
            #expect(last != new)
            try await lab.waitKeys([node, late], sealing: last, holding: [last])
            let pods = try [node, late].map { try $0.addPod() }
            #expect(try pods[0].ping(pods[1]).succeeded)
        }

        /// Bans n3 while n2 is off.
        private func banWhileOneIsOff(in lab: Lab) async throws {
            let (node, away, stolen) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try await away.waitStored()
            try away.stop()
            let ban = try node.leasectl.run("node", "ban", "n3")
            try #require(ban.status == .exited(5), "\(ban)")
            #expect(ban.output.contains("have not confirmed: n2"))
            #expect(ban.output.contains("leasectl access enable"))
            try stolen.stop(SIGKILL)
            try await expectRefusal(of: stolen, by: [node], counter: "datagramsOutdatedStranger")
        }

        @Test func `a ban while a member is off exits with 5, and a repeat finishes it when the member is back`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3, backend: .hostGateway)
            let (node, away, stolen) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let old = try node.leasectl.keys().sealing
            try await banWhileOneIsOff(in: lab)
            let provisional = try node.leasectl.keys().sealing
            try await node.restart(SIGKILL)
            #expect(try node.leasectl.run("node", "ban", "n3").status == .exited(5))
            #expect(try node.leasectl.keys().sealing == provisional)
            // It still has the old key file.
            try await away.bringUp()
            try await lab.waitKeys([node, away], sealing: provisional, holding: [old, provisional])
            try await waitUntil("n2 knows of the ban", isBanned(stolen, on: away)) { $0 }
            try away.leasectl.must("node", "ban", "n3")
            let last = try away.leasectl.keys().sealing
            #expect(![old, provisional].contains(last))
            try node.leasectl.must("node", "ban", "n3")
            try await lab.waitKeys([node, away], sealing: last, holding: [last])
            try await expectRefusal(of: stolen, by: [node, away], counter: "datagramsUnknownKey")
        }

        @Test func `a member that was off during a ban returns after access has been enabled`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (node, away, stolen) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try await banWhileOneIsOff(in: lab)
            try node.leasectl.must("access", "enable")
            try await node.restart()
            try await away.bringUp()
            let key = try node.leasectl.keys().sealing
            try await waitUntil("n2 has the roster's key", away.leasectl.keys().sealing) { $0 == key }
            let pods = try [node, away].map { try $0.addPod() }
            #expect(try pods[0].ping(pods[1], limit: 20).succeeded)
            try await expectRefusal(of: stolen, by: [node], counter: "datagramsOutdatedStranger")
        }

        @Test func `such a member gets the door key even if NAT drops its own datagrams`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (node, away) = (lab.nodes[0], lab.nodes[1])
            let old = try away.leasectl.keys().sealing
            try await banWhileOneIsOff(in: lab)
            try node.namespace.run(
                "nft", "table ip router { chain in { type filter hook input priority 0; udp dport 8473 drop; }; }")
            try node.leasectl.must("access", "enable")
            try await away.bringUp()
            try await waitUntil("n2 has the door key", away.leasectl.keys().sealing) { $0 != old }
        }
    }
}
