internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// The disk is full or read-only, or the database is replaced while the daemon runs.
    @Suite(.serialized, .needs(.noSanitizer)) struct StoreDiskTests {
        private func problem(of node: Node) throws -> String? { try node.leasectl.status().store?.problem }

        /// The ways to make writes fail, and the words that feltd reports for each.
        enum Trouble: CaseIterable {
            case full
            case readOnly
            case inputOutputError
            case readOnlyError
            case noSpaceError

            var words: String { [.full, .noSpaceError].contains(self) ? "no space" : "input/output error" }

            private var code: Int32? {
                switch self {
                case .full, .readOnly: nil
                case .inputOutputError: EIO
                case .readOnlyError: EROFS
                case .noSpaceError: ENOSPC
                }
            }

            func begin(_ node: Node) throws {
                if let code {
                    try writeText("\(code)\n", to: "\(node.folder)/error")
                } else if self == .full {
                    try node.namespace.shell("cat /dev/zero > \(node.stateFolder)/filler 2> /dev/null || true")
                } else {
                    try remount(node, "ro")
                }
            }

            func end(_ node: Node) throws {
                for file in ["\(node.folder)/error", "\(node.stateFolder)/filler"] { unlink(file) }
                if self == .readOnly { try remount(node, "rw") }
            }

            /// `ip netns exec` gives each process its own mounts, so those of a running feltd are changed as well.
            private func remount(_ node: Node, _ options: String) throws {
                let mount = ["mount", "-o", "remount,\(options)", node.stateFolder]
                try Command.mustRun(mount)
                guard let pid = node.daemon?.pid else { return }
                try Command.mustRun(["nsenter", "--target", "\(pid)", "--mount"] + mount)
            }
        }

        /// A lab whose first node has a small disk of its own, on which writes can be made to fail.
        private func labWithDisk(nodes: Int, size: String = "512k") throws -> (Lab, victim: Node) {
            let lab = try Lab(nodes: nodes)
            lab.configure()
            let victim = lab.nodes[0]
            try makeFolder(victim.stateFolder)
            try Command.mustRun([
                "mount", "-t", "tmpfs", "-o", "size=\(size),mode=700", "felt-disk", victim.stateFolder,
            ])
            let faults = [
                "DIR": victim.stateFolder, "ERROR": "\(victim.folder)/error", "STALL": "\(victim.folder)/stall",
            ]
            victim.options.environment = try FaultLibrary(in: lab.folder).environment(faults)
            return (lab, victim)
        }

        /// Kills feltd and restarts it on a disk that refuses writes, until feltd reports the problem.
        private func restart(_ node: Node, in trouble: Trouble) async throws {
            try node.stop(SIGKILL)
            unlink("\(node.stateFolder)/felt.db-shm")
            try trouble.begin(node)
            try node.start()
            try await waitUntil("the status tells of the disk", problem(of: node)) { $0 != nil }
        }

        @Test(arguments: [Trouble.full, .inputOutputError, .readOnlyError, .noSpaceError])
        func `while the disk refuses writes, feltd keeps routing, says why, and recovers by itself`(trouble: Trouble)
            async throws
        {
            let (lab, victim) = try labWithDisk(nodes: 3, size: "256k")
            try await lab.nodes.prefix(2).bringUp()
            try trouble.begin(victim)
            // A third node joins. The victim must store it and cannot.
            try lab.nodes[2].start()
            try await waitUntil("the status tells of the disk", problem(of: victim)) {
                $0?.contains(trouble.words) == true
            }
            try await lab.waitConverged()
            #expect(try victim.leasectl.run("status").status == .exited(5))
            let writes = try #require(try victim.leasectl.status().store).writes
            try trouble.end(victim)
            try await waitUntil("the store has recovered", problem(of: victim)) { $0 == nil }
            #expect(try #require(try victim.leasectl.status().store).writes > writes)
            try victim.stop(SIGKILL)
            #expect(try victim.leasectl.list().count == 3)
            try victim.leasectl.must("db", "check")
        }

        @Test func `while a write hangs, status answers and doctor names the disk`() async throws {
            let (lab, victim) = try labWithDisk(nodes: 2)
            try await victim.bringUp()
            try writeText("", to: "\(victim.folder)/stall")
            // A second node joins. The victim must store it.
            try await lab.nodes[1].bringUp()
            try await waitUntil("doctor names the disk", victim.doctor(["--timeout", "5"])) {
                $0.finding("store-slow") != nil
            }
            try await lab.administrator.fix("store-slow") { _, _ in
                try victim.leasectl.must("status")
                unlink("\(victim.folder)/stall")
            }
        }

        @Test func `while the disk hangs at the start, status says what feltd waits for`() async throws {
            let (lab, victim) = try labWithDisk(nodes: 1)
            try await victim.bringUp()
            try victim.stop()
            try writeText("", to: "\(victim.folder)/stall")
            try victim.start()
            try await waitUntil("the status names the disk", victim.leasectl.run("status").report) {
                $0.contains("waits for the disk")
            }
            try await lab.administrator.carryOut(try lab.administrator.find("store-slow").fix)
            unlink("\(victim.folder)/stall")
            try await victim.waitReady()
        }

        @Test(arguments: [Trouble.full, .readOnly])
        func `a start on a disk that refuses writes waits, keeps the routes, and then continues`(trouble: Trouble)
            async throws
        {
            let (lab, victim) = try labWithDisk(nodes: 2)
            try await lab.startCluster()
            let lease = try victim.leasectl.status().lease
            let routes = try KernelState(observing: victim)
            try await restart(victim, in: trouble)
            try await Task.sleep(for: .seconds(2))
            #expect(try !victim.leasectl.status().ready)
            let all = try victim.leasectl.run("status", "--all")
            #expect(!all.succeeded && (all.output + all.errors).contains("disk"), "\(all)")
            #expect(routes.difference(to: try KernelState(observing: victim)) == nil)
            try trouble.end(victim)
            try await victim.waitReady()
            try await lab.waitConverged()
            #expect(try victim.leasectl.status().lease == lease && problem(of: victim) == nil)
            try victim.leasectl.must("db", "check")
        }

        @Test func `a machine that gets another address while its disk refuses writes is reached there`() async throws {
            let (lab, victim) = try labWithDisk(nodes: 2)
            try await lab.nodes.bringUp()
            try await restart(victim, in: .readOnly)
            try victim.changeAddress(to: "192.168.50.77")
            try await waitUntil("it has seen the new address", victim.log) {
                $0.contains("the underlay is now eth0 192.168.50.77")
            }
            try Trouble.readOnly.end(victim)
            try await victim.waitReady()
            try await waitUntil("the other has heard of it", lab.nodes[1].leasectl.lease(of: victim)?.publicIP) {
                $0 == "192.168.50.77"
            }
            for node in lab.nodes { try node.addPod() }
            try await waitUntil("packets go there", lab.pingMatrix()) { $0.isEmpty }
        }

        @Test(arguments: [
            "rm felt.db felt.db-wal felt.db-shm", "mv felt.db gone && cp ../old/felt.db felt.db",
            "cp felt.db new && mv new felt.db",
        ])
        func `a database that is replaced while feltd runs is written again`(exchange: String) async throws {
            let lab = try Lab(nodes: 3)
            lab.configure()
            let victim = lab.nodes[0]
            try await lab.nodes.prefix(2).bringUp()
            try makeFolder("\(victim.folder)/old")
            try victim.leasectl.must("backup", "\(victim.folder)/old/felt.db")
            let lease = try victim.leasectl.status().lease
            try victim.namespace.shell("cd \(victim.stateFolder) && \(exchange)")
            try lab.nodes[2].start()
            try await waitUntil("feltd has noticed", victim.log) { $0.contains("store-replaced") }
            try await lab.waitConverged()
            try await waitUntil("the new database has all of it", victim.leasectl.run("-o", "json", "db", "check")) {
                $0.succeeded && $0.output.contains("\"records\": 3")
            }
            try await victim.restart(SIGKILL)
            #expect(try victim.leasectl.status().lease == lease)
            try await lab.waitConverged()
        }
    }
}
