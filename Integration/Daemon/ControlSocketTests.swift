internal import Glibc
import Testing

extension Integration {
    @Suite(.serialized) struct ControlSocketTests {
        /// Runs a command as a user who is not root. By default its group is Debian's nogroup.
        private func stranger(_ command: [String], group: String = "65534") -> [String] {
            ["setpriv", "--reuid=65534", "--regid=\(group)", "--clear-groups"] + command
        }

        /// A node whose control socket is open to the group of `stranger`.
        private func startForReaders() async throws -> Node {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            node.options.extra += ["--control-group", "nogroup"]
            // As with SupplementaryGroups in the unit: feltd may give its socket only to a group of its own.
            node.wrapper = ["setpriv", "--groups=nogroup"]
            try await node.bringUp()
            for folder in [lab.folder, node.folder] { try #require(chmod(folder, 0o755) == 0) }
            return node
        }

        @Test func `members of --control-group may read, but neither change anything nor see a secret`() async throws {
            let node = try await startForReaders()
            let leasectl = try node.leasectl.base
            let list = try Command.run(stranger(leasectl + ["list"]))
            #expect(list.succeeded && list.output.contains(node.name), "\(list)")
            #expect(try Command.run(stranger(leasectl + ["status", "--all"])).succeeded)
            let token = try Command.run(stranger(leasectl + ["token"]))
            #expect(token.status == .exited(1) && token.errors.contains("only root"), "\(token)")
            let outsider = try Command.run(stranger(leasectl + ["status", "--all"], group: "65533"))
            #expect(outsider.status == .exited(3))
            #expect(outsider.errors.contains("use sudo, or join the group nogroup"), "\(outsider)")
            // What a reader may not see is unknown, and no fault.
            let doctor = try Command.run(node.namespace.inside(stranger(leasectl + ["doctor"])))
            #expect(doctor.succeeded && doctor.output.contains("run leasectl as root"), "\(doctor)")
        }

        @Test func `readers that use up all connections do not lock out root`() async throws {
            let node = try await startForReaders()
            let flood = """
                import contextlib, socket, sys, time
                clients = [socket.socket(socket.AF_UNIX) for _ in range(200)]
                for client in clients:
                    client.connect(sys.argv[1])
                    # feltd closes each connection above its limit.
                    with contextlib.suppress(ConnectionError):
                        client.send(b'{"id":1,')
                print("full", flush=True)
                time.sleep(60)
                """
            let reader = try BackgroundProcess(
                stranger(["python3", "-c", flood, "\(node.runFolder)/feltd.sock"]), log: "\(node.folder)/flood")
            try await waitUntil("all are connected", reader.log) { $0.contains("full") }
            for _ in 0..<10 { try node.leasectl.must("status") }
        }

        @Test func `a group that does not exist fails the start, and the message names it`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            let run = try node.runFeltd(node.feltdArguments + ["--control-group", "no-such-group"])
            #expect(run.status == .exited(64), "\(run)")
            #expect(run.errors.contains("no-such-group") && run.errors.contains("--control-group"))
        }

        @Test func `hooks receive events`() async throws {
            let lab = try Lab(nodes: 1)
            let (node, told) = (lab.nodes[0], "\(lab.folder)/told")
            try makeFolder("\(lab.folder)/hooks")
            try writeText(
                "#!/bin/sh\ncat >> \(told); echo >> \(told)\n", to: "\(lab.folder)/hooks/10-tell", mode: 0o755)
            node.options.extra += ["--hooks", "\(lab.folder)/hooks"]
            try node.start()
            try await waitUntil("the hook is told of the claim", readText(told)) { $0.contains("\"kind\":\"claimed\"") }
        }
    }
}
