internal import ControlAPI
internal import Glibc
internal import TestNeeds
import Testing

/// The rows of the guide's table "Replace the admin". Each has a test below.
private enum Situation: String, CaseIterable {
    case lostWithoutBackup = "lost, and you have no backup"
    case lostWithBackup = "lost, and you have a backup"
    case memberTakesOver = "lost or stolen, and a member is to take over"
    case stolenWithBackup = "stolen or broken into, and you have a backup"

    static func rows() throws -> [[String]] {
        try DocumentationPage(topic: "guide/access").rows(under: "Replace the admin")
    }

    /// Runs the row's command in a lab whose admin is n1.
    func recover(on node: Node, code: String) throws -> Command {
        let cell = try #require(try Self.rows().first { $0[0] == rawValue }?.last)
        let words = cell.replacing("`", with: "").split(separator: " ").map { $0 == "hq" ? "n1" : String($0) }
        try #require(words.first == "leasectl")
        return try Command.run(["sh", "-c", #"printf %s "$0" | "$@""#, code] + node.leasectl.base + words.dropFirst())
    }
}

extension Integration {
    /// The operator logs in on the admin's replacement, and nowhere else.
    @Suite(.serialized) struct LostAdminTests {
        @Test func `every situation in the guide's table has a test`() throws {
            #expect(try Situation.rows().map { $0[0] } == Situation.allCases.map(\.rawValue))
        }

        @Test func `an old backup on other hardware undoes no removal and no rule, and cuts off no newer shop`()
            async throws
        {
            let (lab, code) = try await Lab.chain(nodes: 3)
            try await lab.restoreAdminFromOldBackup(code: code)
        }

        @Test func `a fresh machine becomes the admin of shops behind NAT, with the recovery line and the code`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            let admin = lab.nodes[0]
            for shop in lab.nodes.dropFirst() { try lab.putBehindNAT(shop, .symmetric) }
            lab.configure { $0.join = [admin.address] }
            try await lab.nodes.bringUp()
            try await waitUntil("the admin knows all", admin.leasectl.status().peers.alive) { $0 == 2 }
            let code = try await lab.enableRoster()
            let line = try #require(try admin.leasectl.changeRoster("access", "recovery-line").recoveryLine)
            try admin.leasectl.must("allow", "n2", "n1", "tcp/5432", "--wait", "--timeout", "30")
            let subnet = try admin.leasectl.status().lease
            try admin.stop(SIGKILL)
            try admin.wipe()

            let machine = try await Machine(admin)
            let command = line.replacing("sudo ", with: "") + " --name hq"
            let up = try machine.start(["sh", "-c", command], log: "\(lab.folder)/up")
            try await waitUntil("it says what to do", up.log) { $0.contains("sudo leasectl access recover -") }
            let wrong = try admin.leasectl.run("access", "recover", "-", input: String(repeating: "0", count: 32))
            #expect(wrong.status == .exited(5) && wrong.errors.contains("typing error"), "\(wrong)")
            let recovery = try Situation.lostWithoutBackup.recover(on: admin, code: code)
            #expect(recovery.succeeded && recovery.output.contains("it replaces \"n1\""), "\(recovery)")
            for shop in lab.nodes.dropFirst() {
                try await waitUntil("\(shop.name) follows hq", shop.leasectl.roster().admin) { $0 == "hq" }
                try await waitUntil("hq has its subnet again", shop.leasectl.list()) { leases in
                    leases.contains { $0.node == "hq" && $0.subnet == subnet && $0.liveness == "alive" }
                }
            }
            #expect(try admin.leasectl.roster().rules.map(\.to) == ["all", "hq"])
        }

        @Test func `the file of leasectl backup starts no open cluster, and a token brings the admin back`()
            async throws
        {
            let (lab, code) = try await Lab.chain(nodes: 3)
            let (admin, shops) = (lab.nodes[0], Array(lab.nodes.dropFirst()))
            try lab.restrictShops()
            let token = try admin.leasectl.must("token").lines
            try await admin.waitStored()
            try admin.leasectl.must("backup", "\(lab.folder)/backup.db")
            try admin.stop()
            try admin.wipe()
            try Command.mustRun([
                "install", "-D", "-m", "600", "\(lab.folder)/backup.db", "\(admin.stateFolder)/felt.db",
            ])
            for extra in [[], [], ["--insecure"]] {
                admin.options = DaemonOptions(extra: extra)
                let refused = try admin.runFeltd()
                #expect(refused.status == .exited(64) && refused.errors.contains("managed cluster"), "\(refused)")
            }

            // The invitation is open, so the machine is let in, and then takes the admin's place.
            admin.options = DaemonOptions(join: token)
            try await admin.bringUp()
            try await waitUntil("the former admin is silent", admin.leasectl.status().peers.alive) { $0 == 2 }
            let recovery = try admin.leasectl.run("access", "recover", "-", input: code)
            #expect(recovery.succeeded && recovery.output.contains("it replaces"), "\(recovery)")
            try await lab.expectMail(to: admin, from: shops, arrives: shops)
            try admin.leasectl.must("invite")
        }
    }

    @Suite(.serialized) struct StolenAdminTests {
        @Test func `after a theft the operator sees what the thief has changed, and goes on with the backup`()
            async throws
        {
            let (lab, code) = try await Lab.chain(nodes: 3)
            let (admin, shops) = (lab.nodes[0], Array(lab.nodes.dropFirst()))
            try lab.restrictShops()
            try await admin.waitStored()
            try admin.stop()
            let restore = try admin.copyState()
            try await admin.bringUp()
            try admin.leasectl.must("allow", "all", "all")
            try admin.leasectl.must("node", "remove", "n3", "--force", "--wait", "--timeout", "30")
            try admin.stop()
            try restore()
            try admin.changeHardware()
            try admin.start()
            try await admin.waitRefused("leasectl access recover -")

            let recovery = try Situation.stolenWithBackup.recover(on: admin, code: code)
            #expect(recovery.succeeded, "\(recovery)")
            for change in [
                "`allow all all` is added", "`allow all all` is removed", "was removed, and is a member again",
            ] {
                #expect(recovery.output.contains(change), "\(recovery)")
            }
            try await lab.expectMail(to: admin, from: shops, arrives: shops)
            try admin.leasectl.must("allow", "n1", "n2", "--wait", "--timeout", "30")
            try await lab.expectMail(to: shops[0], from: [admin, shops[1]], arrives: [admin])
        }

        @Test func `a backup with the same machine ID closes an intruder's ports, also after a restart`() async throws {
            let (lab, code) = try await Lab.chain(nodes: 2)
            let (admin, shop) = (lab.nodes[0], lab.nodes[1])
            try lab.restrictShops()
            try await admin.waitStored()
            try admin.stop()
            let restore = try admin.copyState()
            try await admin.bringUp()
            try admin.leasectl.must("allow", "all", "all", "--wait", "--timeout", "30")
            try admin.stop()
            try restore()
            try await admin.bringUp()
            try await waitUntil("it has the members' roster", admin.leasectl.roster().rules.count) { $0 == 2 }
            try await lab.waitRoster()
            try await admin.restart()
            try await lab.waitRoster()
            try await lab.expectMail(to: shop, from: [admin], arrives: [admin])

            let recovery = try Situation.stolenWithBackup.recover(on: admin, code: code)
            #expect(recovery.output.contains("`allow all all` is removed"), "\(recovery)")
            try await waitUntil("n2 follows", shop.leasectl.roster()) { $0.generation == 2 && $0.applying == nil }
            try await lab.expectMail(to: shop, from: [admin, shop], arrives: [shop])
            #expect(!fileExists("\(admin.stateFolder)/roster.backup"))
        }

        @Test func `a shop that takes over keeps its containers connected, until the printed command moves it`()
            async throws
        {
            let (lab, code) = try await Lab.chain(nodes: 3)
            let (stolen, heir, shop) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try lab.restrictShops()
            let subnet = try stolen.leasectl.status().lease
            let recovery = try Situation.memberTakesOver.recover(on: heir, code: code)
            #expect(recovery.output.contains("n3 gains udp/\(Mailbox.port) to n2"), "\(recovery)")
            try await stolen.waitRefused("removed")
            try await lab.expectMail(to: heir, from: [stolen, shop], arrives: [shop])
            let printed = try #require(recovery.output.firstMatch(of: /`(leasectl reserve .*?)`/), "\(recovery)").1
            try await lab.administrator.carryOut(String(printed), on: heir)
            try await waitUntil("it has the subnet", heir.leasectl.status().lease) { $0 == subnet }
        }

        @Test func `a member that has become the admin takes the lost one's place with the printed command`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            let (lost, heir, shop) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let code = try await lab.enableRoster()
            for rule in [["n1", "n3"], ["n3", "n1"], ["all", "all", "--remove", "--wait"]] {
                #expect(try lost.leasectl.run(["allow"] + rule).succeeded)
            }
            let subnet = try lost.leasectl.status().lease
            try lost.stop(SIGKILL)
            try await waitUntil("the admin is missed", heir.leasectl.status().peers.unreachable) { $0 == 1 }
            let recovery = try heir.leasectl.run("access", "recover", "-", input: code)
            let printed = (recovery.output + recovery.errors).firstMatch(
                of: /`(leasectl access recover --replace .*?)`/)
            try await lab.administrator.carryOut("echo \(code) | \(#require(printed, "\(recovery)").1)", on: heir)
            try await waitUntil("it has the subnet", heir.leasectl.status().lease) { $0 == subnet }
            // Only the rules that have passed on connect the two.
            try await lab.checkPackets(.among([heir, shop]))
            try lost.start()
            try await lost.waitRefused("removed")
        }

        @Test func `a replaced recovery code appoints no admin, and the new one does`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (old, member) = (try await lab.enableRoster(), lab.nodes[1].leasectl)
            let admin = lab.nodes[0].leasectl
            let result: AccessResult = try admin.decode(
                admin.run("-o", "json", "access", "recover", "--new-code", "--wait", "-", input: old))
            let new = try #require(result.recoveryCode)
            #expect(try member.run("access", "recover", "-", input: old).status == .exited(5))
            #expect(try member.run("access", "recover", "-", input: new).succeeded)
            try await waitUntil("n2 is the admin", admin.roster().admin) { $0 == "n2" }
        }
    }
}

@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardLostAdminTests {
    @Test func `pods behind NAT reach a rebuilt admin and each other through it`() async throws {
        let lab = try Lab(nodes: 3)
        let (admin, shops) = (lab.nodes[0], Array(lab.nodes.dropFirst()))
        for shop in shops { try lab.putBehindNAT(shop, .symmetric) }
        lab.configure {
            $0.backend = .wireGuard
            $0.join = [admin.address]
        }
        try await lab.nodes.bringUp()
        for node in lab.nodes { try node.addPod() }
        try await waitUntil("every pod reaches every other", lab.pingMatrix()) { $0.isEmpty }
        let code = try await lab.enableRoster()
        let line = try #require(try admin.leasectl.changeRoster("access", "recovery-line").recoveryLine)
        try admin.stop(SIGKILL)
        try admin.wipe()
        admin.options = DaemonOptions(network: nil, backend: nil, join: [String(line.split(separator: " ")[1])])
        try admin.start()
        try await admin.waitRefused("leasectl access recover -")
        let recovery = try admin.leasectl.run("--timeout", "30", "access", "recover", "-", input: code)
        #expect(recovery.succeeded, "\(recovery)")
        try await waitUntil("every pod reaches every other again", lab.pingMatrix()) { $0.isEmpty }
    }
}

extension Lab {
    /// The admin's backup is older than the removal of n3, the allow rules and a new shop.
    func restoreAdminFromOldBackup(code: String) async throws {
        let (admin, member, removed) = (nodes[0], nodes[1], nodes[2])
        try await admin.waitStored()
        try admin.stop()
        let restore = try admin.copyState()
        try await admin.bringUp()
        try restrictShops()
        try admin.leasectl.must("node", "remove", "n3", "--force")
        let newer = try addNode(token: admin.leasectl.changeRoster("invite", "--group", "shops", "--wait").token)
        newer.program = member.program
        try await newer.bringUp()
        try newer.addPod()
        try await waitUntil("n4 is listed", member.leasectl.roster().machines) {
            $0.contains { $0.node == "n4" && $0.state == .listed }
        }
        try admin.stop()
        try restore()
        try admin.changeHardware()
        try partition([admin], [member, removed, newer])
        try admin.start()
        try await admin.waitRefused("leasectl access recover -")
        let blind = try admin.leasectl.run("access", "recover", "--force", "-", input: code)
        #expect(blind.status == .exited(5) && blind.errors.contains("does not hear n2"), "\(blind)")

        try heal()
        try await waitUntil("the members refuse it", admin.leasectl.status().peers.alive) { $0 == 0 }
        let box = try await mailbox(in: admin.pods[0].namespace)
        let letters = [removed.pods[0].namespace, admin.namespace].map { $0.letter("\($0)", to: admin.pods[0].address) }
        let own: Set = ["\(admin.namespace)"]
        #expect(try await Mailbox.deliver(letters, to: [box], awaiting: own) == own, "the old roster opens nothing")
        _ = consume box
        let fix = try administrator.find("refused").fix
        #expect(fix.contains("leasectl access recover -"))
        let recovery = try Situation.lostWithBackup.recover(on: admin, code: code)
        #expect(recovery.output.contains("`allow all all` is removed"), "\(recovery)")
        try await expectMail(to: admin, from: [member, removed, newer], arrives: [member, newer])
        try admin.leasectl.must("allow", "n1", "n2", "--wait", "--timeout", "30")
        try await expectMail(to: member, from: [admin, removed, newer], arrives: [admin])

        // Its database still has the former identity's claim on the same subnet.
        let subnet = try admin.leasectl.status().lease
        try await admin.restart()
        #expect(try admin.leasectl.status().lease == subnet)
        try await expectMail(to: admin, from: [member, removed, newer], arrives: [member, newer])
    }
}
