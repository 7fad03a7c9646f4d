internal import ControlAPI
internal import Glibc
import Testing

extension Integration {
    /// Operators' commands at awkward moments.
    @Suite(.serialized) struct RosterMishapTests {
        @Test func `a recovery asks for --force if its only witness may be a removed machine`() async throws {
            let lab = try await Lab.cluster(nodes: 4)
            let (late, code) = (lab.nodes[2], try await lab.enableRoster())
            try late.stop(SIGKILL)
            try lab.nodes[0].leasectl.must("node", "remove", "n4", "--wait", "--timeout", "30")
            for node in lab.nodes.prefix(2) { try node.stop(SIGKILL) }
            try await late.bringUp()
            try await lab.waitRoster([late, lab.nodes[3]])
            try await waitUntil("it hears only n4", late.leasectl.status().peers.alive) { $0 == 1 }
            let refused = try late.leasectl.run("access", "recover", "-", input: code)
            #expect(refused.status == .exited(5) && refused.errors.contains("does not hear n2"), "\(refused)")
            #expect(try late.leasectl.run("access", "recover", "--force", "-", input: code).succeeded)
            let witness = lab.nodes[1]
            try await witness.bringUp()
            try await lab.waitRoster([late, witness])
            let removed = lab.nodes[3]
            for node in [witness, late, removed] { try node.addPod() }
            try await lab.expectMail(to: witness, from: [late, removed], arrives: [late, removed])
            try await lab.administrator.fix("trusts-removed", of: "n4", on: witness, packets: .among([late, witness]))
            try await lab.expectMail(to: witness, from: [late, removed], arrives: [late])
        }

        @Test func `doctor names a member that follows another admin, until it is invited`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (admin, other) = (lab.nodes[0], lab.nodes[1])
            try lab.partition([admin], [other])
            for node in lab.nodes { try node.leasectl.must("access", "enable") }
            try lab.heal()
            try await waitUntil("doctor knows", admin.doctor().ids) {
                $0.contains("access-split") && !$0.contains("gossip-blocked")
            }
            try await lab.administrator.fix("access-split") { _, invitation in
                other.options.join = [String(try #require(invitation.firstMatch(of: /echo (\S+)/)).1)]
                try await other.restart()
                try await lab.waitRoster()
            }
        }

        @Test func `a machine that has just joined outlasts its invitation, and its predecessor's removal`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let admin = lab.nodes[0].leasectl
            try await lab.enableRoster()
            let invitation = try admin.changeRoster("invite", "--uses", "5")
            let id = try #require(invitation.invitation)
            #expect(try admin.changeRoster("node", "remove", "n2").notes.contains { $0.contains("cancel \(id)") })
            let node = try lab.addNode(token: invitation.token)
            node.calledName = "n2"
            try node.start()
            try await waitUntil("the admin has heard it", admin.members()) { $0.count == 2 }
            try admin.must("invite", "cancel", id)
            #expect(try admin.run("node", "remove", "n2", "--force").status == .exited(5))
            #expect(try admin.roster().machines.map(\.state) == [.admin, .listed, .removed])
        }

        @Test func `a restored admin fails status while its merged roster is too large, and then merges`() async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let (admin, member) = (lab.nodes[0], lab.nodes[1])
            func allow(_ number: Int, _ flags: String...) throws -> Command {
                let services = (0..<64).map { "udp/\(1_000 + 64 * number + $0)-65000" }.joined(separator: ",")
                return try admin.leasectl.run(["allow", "n1", "n2", services] + flags)
            }
            try await lab.enableRoster()
            var count = 0
            while count < 100, try allow(count).succeeded { count += 1 }
            try #require(try allow(count).errors.contains("the roster is full"))
            // The backup has room for two rules. The members get two, and the restored admin a third.
            for number in [0, 1] { try #require(try allow(number, "--remove").succeeded) }
            try admin.stop()
            let restore = try admin.copyState()
            try await admin.bringUp()
            for number in [100, 101] { try #require(try allow(number).succeeded) }
            try await lab.waitRoster()
            for node in lab.nodes { try node.stop() }
            try restore()
            try await admin.bringUp()
            try #require(try allow(102).succeeded)
            try await member.bringUp()
            try await waitUntil("status says what to remove", admin.leasectl.run("status")) {
                $0.status == .exited(5) && $0.output.contains("added since the restore")
            }
            try await waitUntil("the member sees it too", member.leasectl.run("status", "--all")) {
                $0.status == .exited(5) && $0.output.contains("too large")
            }

            try #require(try allow(102, "--remove").succeeded)
            try await waitUntil("it has the members' rules", admin.leasectl.roster().rules.count) { $0 == count + 1 }
            try await lab.waitRoster()
            try await waitUntil("all is well", admin.leasectl.run("status", "--all")) { $0.succeeded }
        }

        @Test func `an expired invitation stays expired after a restart`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let member = lab.nodes[1]
            try await lab.enableRoster()
            try lab.nodes[0].leasectl.must("invite", "--expires", "8s", "--wait", "--timeout", "30")
            try lab.nodes[0].stop(SIGKILL)
            try await waitUntil("it has expired", member.leasectl.roster().invitations.map(\.expiresInSeconds)) {
                $0 == [0]
            }
            try await member.restart()
            #expect(try member.leasectl.roster().invitations.map(\.expiresInSeconds) == [0])
        }

        @Test func `the recovery code is never lost, and the cluster's key is never shown`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let admin = lab.nodes[0].leasectl
            let full = try Command.run(
                ["sh", "-c", #""$@" >/dev/full"#, "sh"] + admin.base + ["access", "enable", "-o", "name"])
            #expect(full.status == .exited(1) && full.errors.contains("No space left"), "\(full)")
            let code = try #require(trimmedLines(full.errors).last)
            #expect(try admin.run("access", "recover", "-", input: code).succeeded)
            #expect(try admin.addKey().key == nil)
        }

        @Test func `rules are shown without ambiguity, and a removal names what still allows the traffic`() async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let admin = lab.nodes[0].leasectl
            try await lab.enableRoster()
            for services in ["tcp/5000-6000", "tcp/5432", "udp/5432"] { try admin.must("allow", "n2", "n1", services) }
            let notes = try admin.changeRoster("allow", "n2", "n1", "tcp/5432", "--remove").notes
            #expect(notes.first == "some of that traffic is still allowed by `allow n2 n1 tcp/5000-6000`")
            try admin.must("node", "groups", "n2", "n1")
            let shown = try #require(try admin.roster().rules.last?.to)
            #expect(try shown == admin.status().nodeID.prefix(8))
            try admin.must("allow", "n2", shown, "udp/5432", "--remove")
            #expect(try admin.changeRoster("node", "groups", "n2", "shops").notes.first == "it leaves n1")
            #expect(try admin.run("node", "groups", "n2", "").status == .exited(64))
        }
    }
}
