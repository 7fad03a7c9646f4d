internal import Addressing
internal import Formats
internal import Glibc
import Testing

extension Integration {
    @Suite(.serialized) struct OperationTests {
        @Test
        func `subnet.env has flannel's format and mode 0644, and feltd notifies the service manager when it is ready`()
            async throws
        {
            let lab = try Lab(nodes: 1)
            let (node, socket) = (lab.nodes[0], "\(lab.folder)/notify")
            let manager = try BackgroundProcess(["socat", "-u", "UNIX-RECV:\(socket)", "-"], log: "\(lab.folder)/told")
            try await waitUntil("the service manager listens", fileExists(socket)) { $0 }
            node.options.environment["NOTIFY_SOCKET"] = socket
            try node.start()
            try await waitUntil("READY=1 has come", manager.log) { $0.contains("READY=1") }
            // The notification comes after the file is written.
            let env = try node.subnetEnv()
            #expect("\(env.network)" == "10.244.0.0/16")
            #expect(env.subnet.prefixLength == 24 && env.mtu == 1450 && !env.masquerade)
            #expect(try fileMode(node.subnetFile) == 0o644)
            #expect(
                try KernelState(expectedOn: node, peers: [], backend: .vxlan)
                    .difference(to: KernelState(observing: node)) == nil)
            let status = try node.leasectl.status()
            #expect(status.ready && status.lease == "\(env.subnet)")
            #expect(try fileMode("\(node.runFolder)/feltd.sock") == 0o660)
            #expect(try fileMode("\(node.stateFolder)/identity") == 0o600)
            // The documented limit is two seconds. The rest is for a busy machine.
            #expect(try node.stop(limit: .seconds(5)) == .exited(0))
        }

        @Test func `while its subnet file cannot be written, feltd says so and is not ready`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            let folder = "\(node.folder)/env"
            try writeText("", to: folder)
            try node.start()
            try await waitUntil("the log names the file", node.log) {
                $0.contains(node.subnetFile) && $0.contains("--subnet-file")
            }
            #expect(try !node.leasectl.status().ready)
            #expect(try node.stop() == .exited(0))
            try Command.mustRun(["rm", folder])
            try await node.bringUp()
            #expect(try fileMode(node.subnetFile) == 0o644)
        }

        @Test func `while the daemon is down, leasectl reads the database and says so`() async throws {
            let node = try await Lab.cluster(nodes: 2).nodes[0]
            let before = try node.leasectl.list()
            try node.stop()
            #expect(try node.leasectl.must("-o", "json", "list").errors.contains("not running"))
            #expect(try node.leasectl.list().map(\.subnet) == before.map(\.subnet))
            try node.leasectl.must("get", "n2")
            #expect(try node.leasectl.run("status").status == .exited(3))
            #expect(try node.leasectl.run("get", "nobody").status == .exited(4))
        }

        @Test func `a joiner without settings takes the cluster's`() async throws {
            let lab = try Lab(nodes: 2)
            lab.configure {
                $0.network = "10.9.0.0/16"
                $0.backend = .hostGateway
            }
            try await lab.nodes[0].bringUp()
            lab.nodes[1].options.network = nil
            lab.nodes[1].options.backend = nil
            try await lab.nodes[1].bringUp()
            #expect("\(try lab.nodes[1].subnetEnv().network)" == "10.9.0.0/16")
            try await lab.waitConverged(backend: .hostGateway)
        }

        @Test func `a joiner whose settings contradict the cluster's refuses to start and names each difference`()
            async throws
        {
            let lab = try Lab(nodes: 2)
            lab.configure()
            try await lab.nodes[0].bringUp()
            let joiner = lab.nodes[1]
            joiner.options.network = "10.99.0.0/16"
            joiner.options.extra = ["--vni", "7", "--subnet-len", "26"]
            let run = try joiner.runFeltd()
            #expect(run.status == .exited(64))
            for part in ["--network", "10.99.0.0/16", "10.244.0.0/16", "--vni", "7", "--subnet-len", "26", "24"] {
                #expect(run.errors.contains(part), "\(part) is not in \(run.errors)")
            }
            #expect(!fileExists(joiner.subnetFile))
            #expect(try KernelState(observing: joiner).routes == [])
            #expect(try !KernelState.hasDevice("flannel.7", in: joiner.namespace))
            #expect(try lab.nodes[0].leasectl.list().count == 1)
            // With corrected settings it joins, using what the refused start has stored.
            joiner.options = lab.nodes[0].options
            try await joiner.bringUp()
            try await lab.waitConverged()
        }

        @Test func `two running machines with the same identity end with two identities and two subnets`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            lab.configure()
            try await lab.nodes.prefix(2).bringUp()
            // The fingerprint is the same, as with identical hardware or containers on one machine.
            try Command.mustRun(["cp", "-a", lab.nodes[1].stateFolder, lab.nodes[2].stateFolder])
            try lab.nodes[2].start()
            try await waitUntil("there are three identities", lab.nodes.map { try $0.leasectl.status().nodeID }) {
                Set($0).count == 3
            }
            for node in lab.nodes { try await node.waitReady() }
            try await lab.waitConverged()
        }

        @Test func `a clone of a running machine's disk takes a new identity and subnet`() async throws {
            let lab = try Lab(nodes: 2)
            lab.configure()
            let (original, clone) = (lab.nodes[0], lab.nodes[1])
            try await original.bringUp()
            try Command.mustRun(["cp", "-a", original.stateFolder, clone.stateFolder])
            try writeText("another machine\n", to: "\(clone.folder)/machine-id")
            clone.bindMachineID = "\(clone.folder)/machine-id"
            try await clone.bringUp()
            try await lab.waitConverged()
            #expect(try original.leasectl.status().nodeID != clone.leasectl.status().nodeID)
            #expect(clone.log.contains("identity-cloned"))
        }

        @Test func `of two machines with the same VTEP MAC address one takes another and keeps it`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            for node in lab.nodes { try node.addPod() }
            func addresses() throws -> [String] { try lab.nodes.compactMap { try $0.leasectl.lease(of: $0)?.vtepMAC } }
            let (original, copy) = (lab.nodes[0], lab.nodes[1])
            let shared = try addresses()[0]
            try copy.stop()
            try Command.mustRun(["sqlite3", "\(copy.stateFolder)/felt.db", "UPDATE own SET vtep_mac = '\(shared)'"])
            try copy.start()
            // Until its feltd answers, leasectl shows the copy's stored record, with the former address.
            try await waitUntil("one of them yields", original.log + copy.log) { $0.contains("vtep-address-shared") }
            try await waitUntil("each has an address of its own", addresses()) { Set($0).count == 3 }
            try await lab.waitConverged()
            #expect(try lab.pingMatrix() == [])
            let yielded = [original, copy].filter { $0.log.contains("vtep-address-shared") }
            #expect(yielded.count == 1)
            let kept = try addresses()
            for node in yielded { try await node.restart() }
            #expect(try addresses() == kept)
        }

        // MARK: Problems are logged with an identifier that an operator can look up

        @Test(
            arguments: [
                ("configuration-refused", ["--vni", "0"], 64), ("start-failed", ["--bind", "203.0.113.7"], 1),
            ] as [(String, [String], Int32)])
        func `a failed start is logged as an event if the log is JSON`(id: String, arguments: [String], status: Int32)
            async throws
        {
            struct Line: Decodable {
                var level: String
                var id: String
                var message: String
            }
            let node = try Lab(nodes: 1).nodes[0]
            let run = try node.runFeltd(node.feltdArguments + ["--log-format", "json"] + arguments)
            #expect(run.status == .exited(status), "\(run)")
            let lines = try run.errors.split(separator: "\n").map {
                try JSONLine.decode(Line.self, from: Array($0.utf8))
            }
            let last = try #require(lines.last)
            #expect(last.id == id && last.level == "error" && last.message.contains(arguments[1]), "\(run)")
        }

        @Test func `a seed without an address and datagrams that the firewall refuses are logged once`() async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            // A label may not be empty (RFC 1035 §2.3.1), so this causes no DNS query.
            let nobody = "nobody..example"
            lab.configure()
            try await lab.nodes.bringUp()
            // Only a machine that has state starts with such a name.
            try node.stop()
            node.options.join.append(nobody)
            try await node.bringUp()
            try await waitUntil("the seed is said to be unknown", node.log) {
                $0.contains("seed-unresolved: no address is found for \(nobody)")
            }
            try node.namespace.run(
                "nft", "table ip lab { chain outgoing { type filter hook output priority 0; udp sport 8473 drop; }; }")
            try await waitUntil("the firewall is named", node.log) {
                $0.contains("datagrams-unsent:") && $0.contains("Operation not permitted")
            }
            let before = try node.leasectl.count("sendFailures")
            try await waitUntil("more have failed", node.leasectl.count("sendFailures")) { $0 >= before + 10 }
            for id in ["seed-unresolved:", "datagrams-unsent:"] {
                #expect(node.log.split(separator: "\n").count { $0.contains(id) } == 1, "\(id) \(node.log)")
            }
        }
    }
}
