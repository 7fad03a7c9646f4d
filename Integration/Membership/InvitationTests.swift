internal import ControlAPI
internal import Glibc
import Testing

extension Integration {
    @Suite(.serialized) struct InvitationTests {
        @Test func `the pasted line adds a machine while the admin is off, and tells a second machine why not`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            try await lab.enableRoster()
            let line = try #require(try lab.nodes[0].leasectl.must("invite", "--group", "shops", "--wait").lines.last)
                .replacing("sudo ", with: "")
            try lab.nodes[0].stop(SIGKILL)
            let (invited, second) = (try await Machine(lab.addNode()), try await Machine(lab.addNode()))
            let up = try invited.start(["sh", "-c", "\(line) --name shop"], log: "\(lab.folder)/up")
            try await waitUntil("it has joined", up.log) { $0.contains("It was given the invitation") }
            #expect(!up.log.contains("To add a machine"), "\(up.log)")
            try invited.mustRun(["ping", "-c", "1", "-w", "10", lab.nodes[1].addPod().address])
            let refused = try second.run(["sh", "-c", line])
            #expect(refused.status == .exited(1) && refused.errors.contains("its invitation is used up"), "\(refused)")

            try await lab.nodes[0].bringUp()
            try await waitUntil("the admin has listed it", lab.nodes[1].leasectl.roster()) {
                $0.invitations.isEmpty
                    && $0.machines.contains { $0.node == "shop" && $0.state == .listed && $0.groups == ["shops"] }
            }
            #expect(up.status == nil)
        }

        @Test func `a refused machine says why, and joins once it is approved`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let admin = lab.nodes[0].leasectl
            let old = try admin.must("token").lines[0]
            try await lab.enableRoster()
            let (brief, cancelled) = (
                try admin.changeRoster("invite", "--expires", "1s"), try admin.changeRoster("invite", "--group", "a")
            )
            try admin.must("invite", "cancel", #require(cancelled.invitation))
            try await waitUntil("it has expired", admin.roster().invitations) {
                $0.allSatisfy { $0.expiresInSeconds == 0 }
            }
            let node = try lab.addNode(token: old)
            for (token, reason) in [
                (old, "only invited machines"), (brief.token, "has expired"), (cancelled.token, "was cancelled"),
            ] {
                if node.daemon != nil { try node.stop() }
                node.options.join = [try #require(token)]
                try node.start()
                try await node.waitRefused(reason)
            }
            try await lab.administrator.fix("refused", isAlone: true, on: node) { fix, _ in
                #expect(try admin.members().count == 1)
                try await lab.administrator.carryOut(fix.commandInComment, on: lab.nodes[0])
            }
            try await lab.waitConverged()
            #expect(try admin.roster().machines.last?.groups == ["a"])
        }

        @Test func `removing a machine closes its invitation, and names the others that used it`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let admin = lab.nodes[0].leasectl
            try await lab.enableRoster()
            let token = try admin.changeRoster("invite", "--uses", "9", "--expires", "never").token
            let (honest, stolen) = (try lab.addNode(token: token), try lab.addNode(token: token))
            try await [honest, stolen].bringUp()
            try await waitUntil("both are listed", admin.roster().machines) { $0.count { $0.state == .listed } == 2 }
            #expect(try admin.changeRoster("node", "remove", "n3").notes.contains { $0.contains("n2") })
            try await lab.waitRoster([lab.nodes[0], honest])
            try stolen.stop()
            try stolen.wipe()
            try stolen.start()
            try await stolen.waitRefused("was cancelled")
            // A listed machine restarts with its closed invitation, and without the admin.
            try lab.nodes[0].stop()
            try await honest.restart()
            #expect(try honest.leasectl.members().map(\.node) == ["n1", "n2"])
        }

        @Test func `bad input and dry runs change nothing`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let admin = lab.nodes[0].leasectl
            #expect(try admin.run("invite").errors.contains("leasectl access enable"))
            try await lab.enableRoster()
            let before = try admin.roster()
            let commands: [(String, Int32)] = [
                ("invite --uses 0", 64), ("invite --uses 70000", 64), ("invite --expires soon", 64),
                ("invite --expires 0", 64), ("invite --expires 7", 64), ("invite --group ,", 64),
                ("invite --group all", 64), ("invite --group a;b", 64), ("invite -o svg", 64), ("invite cancel x", 64),
                ("invite cancel 00000000", 4), ("allow n1 n2 5432", 64), ("allow n1 n2 ,", 64), ("allow shosp n1", 4),
                ("allow n1 n2 --remove", 4), ("node groups nobody a", 4), ("node remove nobody", 4),
                ("node remove self", 5),
                ("access recover felt-recovery-0000", 64), ("invite --dry-run", 0), ("node remove n2 --dry-run", 0),
                ("allow all all --remove --dry-run", 0), ("node groups n2 a --dry-run", 0),
            ]
            for (command, status) in commands {
                let result = try admin.run(command.split(separator: " ").map(String.init))
                #expect(
                    result.status == .exited(status) && trimmedLines(result.errors).count == (status == 0 ? 0 : 1),
                    "\(result)")
            }
            let after = try admin.roster()
            #expect(
                after.invitations.isEmpty && after.rules == before.rules
                    && after.machines.map(\.state) == [.admin, .listed])
            #expect(after.machines.allSatisfy { $0.groups.isEmpty })
        }

        @Test func `an insecure cluster cannot be managed`() async throws {
            let lab = try await Lab.cluster(nodes: 1) {
                $0.keyFile = nil
                $0.extra = ["--insecure"]
            }
            #expect(try lab.nodes[0].leasectl.run("access", "enable").status == .exited(5))
        }
    }
}
