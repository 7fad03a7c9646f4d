internal import ControlAPI
internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// Power cuts and full disks while a roster is written.
    @Suite(.serialized, .needs(.noSanitizer)) struct RosterCrashTests {
        enum Write: CaseIterable {
            case enableOnAdmin, enableOnMember, removalOnAdmin, removalOnMember, recovery, join
        }

        @Test(arguments: Write.allCases)
        func `a change that is cut off at any write has happened as a whole or not at all`(write: Write) async throws {
            let lab = try Lab(nodes: 3)
            lab.configure {
                $0.backend = nil
                $0.extra = ["--backend", "alloc"]
            }
            try await lab.nodes.bringUp()
            let (admin, member) = (lab.nodes[0], lab.nodes[1])
            try await waitUntil("the admin knows all", admin.leasectl.list()) {
                $0.count { $0.class == "confirmed" } == 3
            }
            let isEnabling = [.enableOnAdmin, .enableOnMember].contains(write)
            let code = isEnabling ? "" : try await lab.enableRoster()
            var victim = [.enableOnAdmin, .removalOnAdmin].contains(write) ? admin : member
            if write == .join { victim = try lab.addNode(token: admin.leasectl.changeRoster("invite", "--wait").token) }
            try makeFolder(victim.stateFolder)
            let oldKey = try admin.leasectl.keys().sealing
            for node in lab.nodes where node.daemon != nil { try node.stop() }
            let nodes = lab.nodes.filter { $0.index != 3 }
            for node in nodes { try Command.mustRun(["cp", "-a", node.stateFolder, "\(node.folder)/before"]) }

            /// Repeating it is harmless.
            func command() throws {
                switch write {
                case .enableOnAdmin, .enableOnMember: _ = try admin.leasectl.run("access", "enable")
                case .removalOnAdmin, .removalOnMember: _ = try admin.leasectl.run("node", "remove", "n3", "--force")
                case .recovery: _ = try member.leasectl.run("access", "recover", "--force", "-", input: code)
                case .join: break
                }
            }

            // Unlink, write, sync, rename, unlink.
            for operation in 1...5 {
                for node in nodes {
                    try node.wipe()
                    try Command.mustRun(["cp", "-a", "\(node.folder)/before", node.stateFolder])
                }
                victim.options.environment = try FaultLibrary(in: lab.folder).environment([
                    "DIR": victim.stateFolder, "NAME": "keys", "AT": "\(operation)",
                    operation == 2 ? "TORN" : "POWER": "1",
                ])
                for node in nodes { try node.start() }
                try await waitUntil("the fault has ended \(victim.name) at operation \(operation)") {
                    try command()
                    return victim.daemon?.status == .signalled(SIGKILL) ? nil : "it runs"
                }
                victim.options.environment = [:]
                try await victim.restart()
                if victim === admin {
                    let roster = try admin.leasectl.roster()
                    let hasHappened = isEnabling ? roster.managed : roster.machines.contains { $0.state == .removed }
                    #expect(hasHappened == (operation == 5))
                    #expect(try hasHappened == (admin.leasectl.keys().sealing != oldKey))
                }
                try await waitUntil("the change has happened") {
                    if try write == .join || member.leasectl.keys().sealing != oldKey { return nil }
                    try command()
                    return "the old key seals"
                }
                try await lab.waitRoster(nodes)
                for node in nodes { try node.stop(SIGKILL) }
            }
        }

        @Test func `a full disk stops a change on the admin, but keeps no removed machine in on a member`() async throws
        {
            let lab = try Lab(nodes: 3)
            for node in lab.nodes {
                try makeFolder(node.stateFolder)
                node.options.environment = try FaultLibrary(in: lab.folder).environment([
                    "DIR": node.stateFolder, "NAME": "keys", "ERROR": "\(node.folder)/error",
                ])
            }
            try await lab.startCluster()
            try await lab.enableRoster()
            let (admin, member, subnet) = (lab.nodes[0], lab.nodes[1], "\(try lab.nodes[2].subnetEnv().subnet)")
            for node in [admin, member] { try writeText("\(ENOSPC)", to: "\(node.folder)/error") }
            let failed = try admin.leasectl.run("node", "remove", "n3")
            #expect(failed.status == .exited(1) && failed.errors.contains("nothing has changed"), "\(failed)")
            #expect(try member.hasRoute(toward: subnet))

            unlink("\(admin.folder)/error")
            #expect(try admin.leasectl.changeRoster("node", "remove", "n3").behind.map(\.node) == ["n2"])
            try await waitUntil("the route is gone", member.hasRoute(toward: subnet)) { !$0 }
            unlink("\(member.folder)/error")
            try await lab.waitRoster([admin, member])
            for node in [admin, member] {
                try await waitUntil("the store works", node.leasectl.status().store?.problem) { $0 == nil }
            }
        }
    }
}
