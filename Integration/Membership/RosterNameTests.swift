internal import ControlAPI
internal import Glibc
import Testing

extension Integration {
    @Suite(.serialized) struct RosterNameTests {
        private func rename(_ node: Node, to name: String, on admin: Leasectl) async throws {
            node.calledName = name
            try await node.restart()
            try await waitUntil("the admin knows the name", admin.members()) { $0.contains { $0.node == name } }
        }

        @Test func `a repeated removal spares the successor, whatever name or case it uses`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let admin = lab.nodes[0].leasectl
            try await lab.enableRoster()
            try admin.must("allow", "n2", "n1", "tcp/22")
            try await rename(lab.nodes[1], to: "Shop3", on: admin)
            try await waitUntil("rules show the present name", admin.roster().rules.last?.from) { $0 == "Shop3" }
            #expect(try admin.changeRoster("node", "groups", "n2", "a").message.contains("Shop3"))
            try admin.must("node", "remove", "shop3", "--force")
            let successor = try lab.addNode(token: admin.changeRoster("invite").token)
            successor.calledName = "shop3"
            try await successor.bringUp()
            for command in ["remove shop3 --force", "remove SHOP3 --force", "ban shop3 --force", "forget shop3"] {
                let repeated = try admin.run(["node"] + command.split(separator: " ").map(String.init))
                #expect(repeated.status == .exited(5) && repeated.errors.contains("is removed already"), "\(repeated)")
            }
            #expect(try !admin.changeRoster("node", "remove", "n2").changed)
            #expect(try admin.members().count == 2)
        }

        @Test func `a machine that DNS knows by another name gets a note, and its fix works`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (admin, old, new) = (lab.nodes[0].leasectl, lab.nodes[1], lab.nodes[2])
            func members() throws -> [MemberInfo] { try admin.decode(["members"]) }
            func expectDNSNames(_ labels: String...) async throws {
                try await waitUntil("DNS has \(labels)", members().compactMap(\.dnsName)) {
                    $0 == labels.map { "\($0).felt.internal" }
                }
            }
            try await lab.enableRoster()
            try await rename(old, to: "n2-old", on: admin)
            try await expectDNSNames("n1", "n2-old", "n3")
            #expect(try members().compactMap(\.dnsNote) == [])

            try await rename(new, to: "n2", on: admin)
            try await expectDNSNames("n1", "n3", "n2-old")
            try await waitUntil("doctor notes it, and succeeds", new.leasectl.run("doctor", "-o", "json")) {
                $0.succeeded && $0.output.contains("still has the DNS name n3.felt.internal")
            }
            let note = try #require(try members().compactMap(\.dnsNote).first)
            #expect(note.contains("node accept-names"))
            let fix = note.split(separator: " ").suffix(5).map(String.init)
            try old.stop()
            try await waitUntil("the admin accepts the fix", admin.run(fix)) { $0.succeeded }
            try await expectDNSNames("n1", "n2")
            #expect(try members().compactMap(\.dnsNote) == [])
        }

        @Test(arguments: ["n2", "N2.example"])
        func `a machine that takes another's name does not join the answers for its containers`(name: String)
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            let (admin, home, vps) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let (resolvers, dns, server) = (try Resolvers(in: lab), try lab.startDNS(), try admin.serveNames())
            try await lab.enableRoster()
            let real = try home.publish("db")
            try await rename(vps, to: name, on: admin.leasectl)
            let other = try vps.publish("db")
            try await resolvers.expect("db.n3.felt.internal", [other], in: admin.namespace)
            try await resolvers.expect("db.n2.felt.internal", [real], in: admin.namespace)

            try home.stop()
            try await waitUntil("it is down", admin.leasectl.members()) { $0.contains { $0.liveness == "left" } }
            try await resolvers.expect("db.n2.felt.internal", [real], in: admin.namespace)

            try await rename(vps, to: "free", on: admin.leasectl)
            try await resolvers.expect("db.free.felt.internal", [other], in: admin.namespace)
            withExtendedLifetime((dns, server)) {}
        }

        @Test func `neither a group nor a rename takes a name over`() async throws {
            let (lab, _) = try await Lab.chain(nodes: 3)
            let (admin, shop, other) = (lab.nodes[0].leasectl, lab.nodes[1], lab.nodes[2])
            try admin.must("allow", "n1", "all")
            try admin.must("allow", "all", "all", "--remove", "--wait", "--timeout", "30")
            try await rename(other, to: "n1", on: admin)
            let ambiguous = try admin.run("allow", "n1", "all")
            #expect(ambiguous.status == .exited(5))
            #expect(try ambiguous.errors.contains(other.leasectl.status().nodeID), "\(ambiguous)")
            #expect(try admin.must("release", "n2", "--dry-run").output.contains("n2"))
            try await rename(other, to: "shops", on: admin)
            #expect(try admin.run("node", "remove", "shops").status == .exited(4))
            #expect(try admin.changeRoster("node", "groups", "n3", "n1").notes.contains { $0.contains("group:n1") })
            #expect(try admin.run("allow", "n1", "all").status == .exited(5))
            try await lab.expectMail(to: shop, from: [lab.nodes[0], other], arrives: [lab.nodes[0]])
            try admin.must("allow", "group:n1", "all")
            try await lab.expectMail(to: shop, from: [lab.nodes[0], other], arrives: [lab.nodes[0], other])
        }

        @Test func `a dry run says who gains and loses what, and each change is an event`() async throws {
            let (lab, _) = try await Lab.chain(nodes: 3)
            let admin = lab.nodes[0].leasectl
            #expect(try admin.must("access").output.contains("no rule names these groups: shops"))
            try admin.must("allow", "shops", "n1", "tcp/5432")
            #expect(
                try admin.changeRoster("allow", "all", "all", "--remove", "--dry-run").traffic == [
                    "n1 loses all traffic to n2, n3", "n2, n3 lose all traffic to n2, n3",
                    "n2, n3 lose all traffic but tcp/5432 to n1",
                ])
            try admin.must("allow", "all", "all", "--remove", "--wait", "--timeout", "30")
            let typo = try admin.must("node", "groups", "n3", "shosp", "--dry-run").output
            #expect(
                typo.contains("n3 loses tcp/5432 to n1") && typo.contains("no rule names the group shosp"), "\(typo)")
            let invitation = try admin.changeRoster("invite", "--group", "shops", "--dry-run")
            #expect(invitation.traffic == ["an invited machine gains tcp/5432 to n1"])
            let events = try lab.nodes[1].leasectl.must("events").output
            for change in ["n3 is in shops", "`allow shops n1 tcp/5432` is added", "`allow all all` is removed"] {
                #expect(events.contains(change))
            }
        }
    }
}
