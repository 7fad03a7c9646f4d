internal import ControlAPI
internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    @Suite(.serialized) struct RemovalTests {
        @Test(arguments: Backend.allCases)
        func `enabling access and removing a machine cost the others no packet`(backend: Backend) async throws {
            let lab = try await Lab.cluster(nodes: 3, backend: backend)
            try await lab.removeThirdUnderTraffic()
        }

        @Test func `a removed machine does not return through a member that was off`() async throws {
            let lab = try await Lab.cluster(nodes: 4)
            let (admin, witness, late, stolen) = (lab.nodes[0], lab.nodes[1], lab.nodes[2], lab.nodes[3])
            for node in lab.nodes { try node.addPod() }
            try await lab.enableRoster()
            try late.stop(SIGKILL)
            #expect(
                try admin.leasectl.changeRoster("node", "remove", "n4", "--force", "--wait", "--timeout", "30").behind
                    .map(\.node) == ["n3"])
            let (old, new) = (try admin.leasectl.keys().sealing, try admin.leasectl.addKey().id)
            try admin.leasectl.must("key", "use", new, "--wait", "--timeout", "30")
            try admin.leasectl.must("key", "remove", old, "--wait", "--timeout", "30")
            try admin.stop()

            // The late machine returns at another address, and meets the stolen one first.
            try lab.partition([admin, witness], [late, stolen])
            try late.changeAddress(to: "192.168.50.33")
            try await late.bringUp()
            try await lab.waitRoster([late, stolen])
            #expect(try stolen.leasectl.run("node", "ban", "n1", "--force").status == .exited(5))
            try lab.heal()
            try await lab.waitRoster([witness, late])
            #expect(try late.leasectl.keys().sealing == new && stolen.leasectl.keys().sealing != new)
            try await waitUntil("the others' pods reach each other", Lab.pingMatrix(of: [witness, late])) { $0.isEmpty }
            try await lab.expectShutOut(stolen, of: late, besides: witness)

            try stolen.stop()
            try stolen.wipe()
            stolen.options.join = [late.address]
            try stolen.start()
            try await stolen.waitRefused("admits only invited machines")
            #expect(try late.leasectl.members().map(\.node) == ["n1", "n2", "n3"])
            try await admin.bringUp()
            try await waitUntil("all have heard", admin.leasectl.changeRoster("node", "remove", "n4")) {
                !$0.changed && $0.behind.isEmpty
            }
        }

        @Test func `an admin that hears nobody still removes a machine`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (admin, subnet) = (lab.nodes[0], "\(try lab.nodes[1].subnetEnv().subnet)")
            try await lab.enableRoster()
            try lab.nodes[1].stop(SIGKILL)
            try await admin.restart()
            #expect(try admin.hasRoute(toward: subnet))
            try admin.leasectl.must("node", "remove", "n2", "--force")
            try await waitUntil("the route is gone", admin.hasRoute(toward: subnet)) { !$0 }
            try admin.stop(SIGKILL)
            #expect(try admin.leasectl.list().map(\.node) == ["n1"])
            #expect(try admin.leasectl.roster().machines.map(\.state) == [.admin, .removed])
        }

        @Test func `a replacement inherits groups and rules, and a name that two machines have had removes neither`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            let admin = lab.nodes[0].leasectl
            try await lab.enableRoster()
            try admin.must("node", "groups", "n2", "shops")
            try admin.must("allow", "n2", "n1", "tcp/22")
            try lab.nodes[1].stop()
            try await waitUntil("n2 has left", admin.status().peers.left) { $0 == 1 }
            try admin.must("node", "replace", "n2", "n3", "--wait", "--timeout", "30")
            #expect(
                try admin.roster().machines.last?.groups == ["shops"]
                    && admin.roster().rules.map(\.from) == ["all", "n3"])
            lab.nodes[2].calledName = "n2"
            try await lab.nodes[2].restart()
            try await waitUntil("the new name is known", admin.roster().machines.last?.presentName) { $0 == "n2" }
            #expect(
                try admin.run("node", "remove", "n2").status == .exited(5) && admin.run("leave").status == .exited(5))
            #expect(try admin.must("node", "remove", "n3").output.contains("`allow n3 n1 tcp/22` is removed"))
            try await lab.nodes[2].waitRefused("the admin has removed it")
            #expect(try lab.nodes[2].doctor().ids == ["refused"])
        }

        @Test func `an admin that has lost its identity takes over again with the recovery code`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (admin, code) = (lab.nodes[0], try await lab.enableRoster())
            try admin.stop()
            unlink("\(admin.stateFolder)/identity")
            try admin.start()
            try await admin.waitRefused("access recover -")
            #expect(try admin.leasectl.run("access", "recover", "--force", "-", input: code).succeeded)
            try await lab.waitRoster()
            try admin.leasectl.must("invite")
        }

        @Test func `only the admin commands other machines`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            try await lab.enableRoster()
            let commands = [
                "node remove n3", "node ban n3", "node groups n3 a", "node approve n3", "revoke n3", "release n3",
                "move n3", "invite",
                "token", "allow all all --remove", "key add --generate", "access enable",
            ]
            for command in commands {
                let refused = try lab.nodes[1].leasectl.run(command.split(separator: " ").map(String.init))
                #expect(
                    refused.status == .exited(5) && refused.errors.contains("n1") && refused.output.isEmpty,
                    "\(refused)")
            }
            try lab.nodes[1].leasectl.must("move", "--wait", "--timeout", "30")
            try lab.nodes[0].leasectl.must("move", "n3", "--wait", "--timeout", "30")
            let subnet = try #require(try lab.nodes[2].leasectl.status().lease)
            try lab.nodes[0].leasectl.must("revoke", "n3")
            try await waitUntil("n3 has another subnet", lab.nodes[2].leasectl.status().lease) {
                $0 != nil && $0 != subnet
            }
            try await lab.waitConverged()
        }

        @Test func `the recovery code replaces a stolen admin`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (stolen, heir, other) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            for node in lab.nodes { try node.addPod() }
            let code = try await lab.enableRoster()
            #expect(
                try Command.run(["grep", "-rqF", "-D", "skip", String(code.suffix(19)), lab.folder]).status
                    == .exited(1))
            let token = try stolen.leasectl.changeRoster("invite", "--wait").token
            for wrong in ["", "felt-recovery" + String(repeating: "-0000", count: 8)] {
                #expect(try heir.leasectl.run("node", "remove", "n1", "--force", input: wrong).status == .exited(5))
            }
            let removal = try heir.leasectl.run("node", "remove", "n1", "--force", input: code)
            #expect(removal.succeeded, "\(removal)")
            try await lab.waitRoster([heir, other])
            try await stolen.waitRefused("the admin has removed it")
            try await lab.expectShutOut(stolen, of: other, besides: heir)

            try stolen.stop()
            let accomplice = try lab.addNode(token: token)
            try accomplice.start()
            try await accomplice.waitRefused("cancelled")
            // The code stays valid.
            #expect(try other.leasectl.run("access", "recover", "-", input: code.uppercased()).succeeded)
            try await waitUntil("n3 is the admin", heir.leasectl.roster().admin) { $0 == "n3" }
            try other.stop()
            try await waitUntil("n3 has left", heir.leasectl.status().peers.left) { $0 == 1 }
            #expect(
                try heir.leasectl.run("access", "recover", "-", input: code).succeeded, "no other member can know more")
            #expect(try heir.leasectl.run("access", "recover", "-", input: code).errors.contains("does not hear n3"))
        }

        @Test func `a member whose keys file is damaged starts, and keeps a removed machine out`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (admin, member, removed) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let pods = try lab.nodes.map { try $0.addPod() }
            try await lab.enableRoster()
            try await waitUntil("every pod reaches every other", lab.pingMatrix()) { $0.isEmpty }
            try admin.leasectl.must("node", "remove", "n3", "--force")
            try await lab.waitRoster([admin, member])
            try lab.partition([admin], [member, removed])
            member.options.join = [removed.address]
            for damage in [": >keys", "rm keys && : >felt.db"] {
                try member.stop(SIGKILL)
                try member.namespace.shell("cd \(member.stateFolder) && \(damage)")
                try member.start()
                try await waitUntil("it answers", member.leasectl.roster().admin) { $0 == "n1" }
                // The removed machine calls every few seconds.
                try await Task.sleep(for: .seconds(10))
                #expect(try !pods[2].ping(pods[1].address, limit: 1).succeeded, "after \(damage)")
                #expect(try !member.leasectl.members().contains { $0.node == "n3" && $0.liveness == "alive" })
                try member.namespace.shell("cd \(member.stateFolder) && cmp keys keys.copy")
            }
            #expect(member.log.contains("keys-from-copy"))
            try lab.heal()
            try await waitUntil("n1 reaches n2", pods[0].ping(pods[1].address, limit: 1)) { $0.succeeded }
        }

        @Test func `a member that loses its keys file does not fall back to the old key`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (admin, member, stolen) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try await lab.enableRoster()
            for node in [member, stolen] { try node.stop() }
            try stolen.wipe()
            for name in ["keys", "keys.copy"] { unlink("\(member.stateFolder)/\(name)") }
            try lab.partition([admin], [member, stolen])
            try await [member, stolen].bringUp()
            #expect(try stolen.leasectl.members().count == 1 && member.leasectl.members().count == 3)
            try await waitUntil("doctor says what it waits for", member.doctor().ids) { $0.contains("access-waiting") }
            try await lab.administrator.fix("access-waiting", on: member, packets: .among([admin, member])) { _, _ in
                try lab.heal()
            }
            try await lab.waitRoster([admin, member])
        }
    }
}

extension Lab {
    func removeThirdUnderTraffic() async throws {
        let pods = try nodes.map { try $0.addPod() }
        try await waitUntil("every pod reaches every other", pingMatrix()) { $0.isEmpty }
        let (lasting, third) = (
            try stream(from: pods[0], to: pods[1], interval: "0.01"),
            try stream(from: pods[1], to: pods[2], interval: "0.01")
        )
        try await third.flow()
        try await enableRoster()
        try await third.finishWithoutLoss()
        #expect(try nodes[0].leasectl.run("node", "remove", "n3").status == .exited(5), "a container runs there")
        try nodes[0].leasectl.must("node", "remove", "n3", "--force")
        try await nodes[2].waitRefused("the admin has removed it")
        try await expectShutOut(nodes[2], of: nodes[1], besides: nodes[0])
        try await lasting.finishWithoutLoss()
    }

    /// The removed machine still has its routes, so only the receiver can stop its packets.
    fileprivate func expectShutOut(_ removed: Node, of receiver: Node, besides member: Node) async throws {
        let subnet = "\(try removed.subnetEnv().subnet)"
        try await waitUntil("\(receiver.name) has no route to it", receiver.hasRoute(toward: subnet)) { !$0 }
        let box = try await mailbox(in: receiver.pods[0].namespace)
        let letters = [removed, member].map { $0.pods[0].namespace.letter($0.name, to: receiver.pods[0].address) }
        #expect(try await Mailbox.deliver(letters, to: [box], awaiting: [member.name]) == [member.name])
    }
}

@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardRemovalTests {
    @Test func `enabling access loses no relayed packet, and a removed machine loses its tunnel`() async throws {
        let lab = try Lab(nodes: 3)
        for node in lab.nodes.dropFirst() { try lab.putBehindNAT(node, .symmetric) }
        lab.configure {
            $0.backend = .wireGuard
            $0.join = [lab.nodes[0].address]
        }
        try await lab.nodes.bringUp()
        try await lab.removeThirdUnderTraffic()
    }
}
