internal import Addressing
internal import ControlAPI
internal import Glibc
import Testing

extension Integration {
    /// The operator logs in on the admin, and nowhere else.
    @Suite(.serialized) struct WaitingRoomTests {
        @Test(arguments: Backend.allCases)
        func `a shop's card in a spare board shows on the admin through another member, and takes the shop's place`(
            backend: Backend
        )
            async throws
        {
            let (lab, _) = try await Lab.chain(nodes: 3, backend: backend)
            let (admin, member, shop) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try lab.restrictShops()
            try admin.leasectl.must("allow", "n2", "n3", "--wait", "--timeout", "30")
            let former = try shop.leasectl.status()
            try await shop.waitStored()
            try shop.stop()
            try admin.namespace.run(
                "nft",
                """
                table ip cut { chain arriving { type filter hook input priority 0; ip saddr \(shop.address) drop; }; }
                """)
            try shop.changeHardware()
            try shop.start()
            try await shop.waitRefused("it has a new identity")
            // Its claim survives a power cut, and a move to yet another board.
            try shop.stop(SIGKILL)
            try shop.changeHardware()
            try shop.start()
            try await shop.waitRefused("--replace \(former.nodeID.prefix(8))")

            let id = try shop.leasectl.status().nodeID
            try await waitUntil("the admin shows it", admin.leasectl.roster().machines.last?.nodeID.rawValue) {
                $0 == id
            }
            let waiting = try #require(try admin.leasectl.roster().machines.last)
            #expect(waiting.state == .waiting && waiting.address?.description == "\(shop.address):8473")
            #expect(waiting.knock?.heardBy == "n2")
            #expect(waiting.knock?.claimsToHaveBeen?.nodeID.rawValue == former.nodeID)
            #expect(try admin.leasectl.must("access").output.contains(waiting.nodeID.rawValue))
            try admin.namespace.run("nft", "delete table ip cut")
            // The lab's board still has the former instance's routes, until this one holds a subnet.
            try await waitUntil("the shop has its subnet again", shop.leasectl.status()) {
                $0.lease == former.lease && $0.dataplane.inSync
            }
            try await lab.expectMail(to: admin, from: [member, shop], arrives: [member])
            #expect(try admin.leasectl.run("node", "approve", "n3").status == .exited(5), "a name is only a claim")

            let report = try admin.doctor()
            #expect(report.findings.filter { $0.subject == "n3" }.isEmpty, "no firewall is to blame")
            try await lab.administrator.fix("machine-waiting", packets: .among([]))
            try await lab.expectMail(to: admin, from: [member, shop], arrives: [member, shop])
            try await lab.expectMail(to: shop, from: [admin, member], arrives: [member])
            #expect(try shop.leasectl.status().lease == former.lease)
            #expect(
                try !admin.leasectl.changeRoster("node", "approve", waiting.nodeID.rawValue, "--replace", "n3").changed)
        }

        @Test func `a card that is flashed again is approved as printed, and the old card is locked out`() async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let (admin, shop) = (lab.nodes[0], lab.nodes[1])
            try await lab.enableRoster()
            try admin.leasectl.must("node", "groups", "n2", "shops", "--wait", "--timeout", "30")
            let old = try shop.leasectl.status().nodeID
            let token = try #require(try admin.leasectl.changeRoster("invite", "--needs-approval").token)
            try await shop.waitStored()
            try shop.stop(SIGKILL)
            try Command.mustRun(["cp", "-a", shop.stateFolder, "\(lab.folder)/old-card"])
            try shop.wipe()
            let oldOptions = shop.options
            shop.options = DaemonOptions(network: nil, backend: nil, join: [token])
            try shop.start()
            let new = try await admin.waitForKnock(of: "n2").nodeID
            let note = "--replace \(old.prefix(8)) removes the absent member of that name, and hands its subnet"
            try await waitUntil("the admin is told before the approval", admin.leasectl.must("access").output) {
                $0.contains(note) && $0.contains("Any machine can claim any name")
            }
            let approval = try lab.administrator.find("machine-waiting").fix
            #expect(approval.hasPrefix("leasectl node approve \(new)   #"))
            #expect(approval.contains(note))
            try await lab.administrator.carryOut(approval)
            try await shop.waitReady()

            try await lab.administrator.fix("clone-name", of: "n2") { fix, _ in
                #expect(fix.hasPrefix("leasectl node remove \(old)"))
            }
            try await waitUntil("all is well", admin.leasectl.run("status", "--all", "--strict")) { $0.succeeded }
            try writeText("allow all all any\nallow n2 n1 tcp/80\n", to: "\(lab.folder)/rules")
            // Any machine can claim a name, so the old one's rules pass on only with --replace.
            let refusal = try admin.leasectl.run("access", "apply", "\(lab.folder)/rules", "--dry-run")
            #expect(refusal.report.contains("a removed machine was called"))
            try admin.leasectl.must("node", "approve", new.rawValue, "--replace", String(old.prefix(8)))
            try admin.leasectl.must("access", "apply", "\(lab.folder)/rules", "--dry-run")
            #expect(try admin.leasectl.roster().machines.first { $0.nodeID == new }?.groups == ["shops"])

            try shop.stop()
            try shop.wipe()
            try Command.mustRun(["cp", "-a", "\(lab.folder)/old-card", shop.stateFolder])
            shop.options = oldOptions
            try shop.start()
            try await shop.waitRefused("removed")
        }

        @Test func `a spare whose invitation was closed long ago is approved, and moves to its predecessor's subnet`()
            async throws
        {
            let (lab, _) = try await Lab.chain(nodes: 2)
            let (admin, shop) = (lab.nodes[0].leasectl, lab.nodes[1])
            let subnet = try shop.leasectl.status().lease
            let invitations = try (0...32).map { _ in try admin.changeRoster("invite") }
            for invitation in invitations { try admin.must("invite", "cancel", #require(invitation.invitation)) }
            let spare = try lab.addNode(token: invitations[0].token)
            try spare.start()
            let waiting = try await lab.nodes[0].waitForKnock(of: "n3")
            #expect(waiting.knock?.reason == "unknown-invitation")
            try admin.must("node", "approve", waiting.nodeID.short)
            try await spare.waitReady()

            #expect(try admin.run("node", "approve", "n3", "--replace", "n2").status == .exited(5), "n2 is alive")
            try shop.stop()
            try await waitUntil("n2 has stopped", admin.status().peers.left) { $0 == 1 }
            try admin.must("node", "approve", "n3", "--replace", "n2")
            try await waitUntil("the spare has moved", spare.leasectl.status().lease) { $0 == subnet }
            #expect(try admin.roster().machines.first { $0.node == "n3" }?.groups == ["shops"])
        }

        @Test func `a removal is taken back with the machine's groups, rules and subnet, and can be repeated`()
            async throws
        {
            let (lab, _) = try await Lab.chain(nodes: 3)
            let (admin, member, shop) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try lab.restrictShops()
            try admin.leasectl.must("allow", "n2", "n3", "--wait", "--timeout", "30")
            let id = try shop.leasectl.status().nodeID
            try shop.stop(SIGKILL)
            let notes = try admin.leasectl.changeRoster("node", "remove", "n3", "--force").notes
            #expect(notes.last == "to take this back: leasectl node approve \(id) --undo-removal")
            try shop.start()
            #expect(try await admin.waitForKnock(of: "n3").state == .removed)
            #expect(try admin.leasectl.run("node", "approve", id).status == .exited(5))
            try await lab.expectMail(to: admin, from: [member, shop], arrives: [member])

            try admin.leasectl.must("node", "approve", id, "--undo-removal")
            try await lab.expectMail(to: admin, from: [member, shop], arrives: [member, shop])
            try await lab.expectMail(to: shop, from: [admin, member], arrives: [member])
            #expect(try member.doctor().finding("trusts-removed") == nil)

            try admin.leasectl.must("node", "remove", "n3", "--force", "--wait", "--timeout", "30")
            try await lab.expectMail(to: admin, from: [member, shop], arrives: [member])
        }

        @Test func `an admin behind NAT takes back the removal of the only machine that others can reach`() async throws
        {
            let lab = try Lab(nodes: 3)
            let (admin, relay, shop) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let router = try lab.putBehindNAT(admin, .symmetric)
            try lab.putBehindNAT(shop, .symmetric)
            for node in [admin, shop] { node.options.join = [relay.address] }
            try await [relay, admin, shop].bringUp()
            try await waitUntil("the admin knows all", admin.leasectl.status().peers.alive) { $0 == 2 }
            try await lab.enableRoster()
            // It has no seed that would lead back there.
            admin.options.join = []
            try await admin.waitStored()
            try await admin.restart()
            try await lab.waitRoster()
            let id = try relay.leasectl.status().nodeID
            #expect(
                try admin.leasectl.changeRoster("node", "remove", "n2").notes.contains { $0.contains("relays to n3") })
            try admin.stop()
            try router.run("conntrack", "--flush")
            try admin.start()
            try await waitUntil("the admin runs", admin.leasectl.run("node", "approve", id, "--undo-removal")) {
                $0.succeeded
            }
            try await lab.waitRoster()
        }

        @Test func `a removal opens no port to a machine that --allow-from covers`() async throws {
            let lab = try await Lab.cluster(nodes: 2, backend: .hostGateway) {
                $0.extra = ["--allow-from", "192.168.50.0/24"]
            }
            let (admin, shop, host) = (lab.nodes[0], lab.nodes[1], try lab.addHost("printer"))
            let pod = try admin.addPod()
            try host.ip("route add \(try admin.subnetEnv().subnet) via \(admin.address)")
            try await lab.enableRoster()
            try admin.leasectl.must("allow", "all", "all", "--remove", "--wait", "--timeout", "30")
            let box = try await lab.mailbox(in: pod.namespace)
            let letters = [shop.namespace.letter("shop", to: pod.address), host.letter("host", to: pod.address)]
            #expect(try await Mailbox.deliver(letters, to: [box], awaiting: ["host"]) == ["host"])
            try shop.leasectl.must("leave", "--force", "--wait", "--timeout", "30")
            try await waitUntil("it has left", admin.leasectl.list()) { $0.count == 1 }
            #expect(try await Mailbox.deliver(letters, to: [box], awaiting: ["host"]) == ["host"])
            try shop.stop()
            try await waitUntil("it is forgotten", admin.leasectl.run("node", "forget", "n2")) { $0.succeeded }
            #expect(try await Mailbox.deliver(letters, to: [box], awaiting: ["host"]) == ["host"])
            try admin.leasectl.must("node", "remove", "n2", "--force", "--wait", "--timeout", "30")
            try await admin.restart()
            #expect(try await Mailbox.deliver(letters, to: [box], awaiting: ["host"]) == ["host"])
            try admin.leasectl.must("node", "forget", "n2")
            #expect(try await Mailbox.deliver(letters, to: [box], awaiting: ["host", "shop"]) == ["host", "shop"])
        }
    }
}
