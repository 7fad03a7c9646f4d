internal import ControlAPI
internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// Names that scripts publish, from names.d to real resolvers on other machines.
    @Suite(.serialized) struct NameTests {
        @Test func `the relay outlives the thread that has started it, and ends with dnsmasq`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let node = lab.nodes[0]
            // Delays the end of each thread, as a busy machine does. With -D, the child is leasectl itself.
            let slow = [
                "strace", "-D", "-f", "-o", "/dev/null", "-e", "trace=exit", "-e", "inject=exit:delay_enter=500000",
            ]
            let serve = [try Binaries.path("leasectl"), "--socket", node.leasectl.socket, "names", "serve"]
            let server = try BackgroundProcess(node.namespace.inside(slow + serve), log: "\(node.folder)/names.log")
            let db = try node.publish("db")
            try await waitUntil("db resolves", ask(["db.felt.internal"], at: "127.0.0.1", 8453, from: node.namespace)) {
                $0 == [db]
            }
            try server.stop(SIGKILL)
            try await waitUntil("the port is free", node.namespace.run("ss", "-Hlun", "sport = 8453").lines) {
                $0.isEmpty
            }
        }

        @Test func `only queries for Felt's names are diverted, and only once the machine serves names`() async throws {
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--ip-masq"] }
            let (near, far, resolvers) = (lab.nodes[0], lab.nodes[1], try Resolvers(in: lab))
            let (pod, dns, server) = (try near.addPod().namespace, try lab.startDNS(), try near.serveNames())
            try far.addPod()
            let (db, long) = (try far.publish("db"), String(repeating: "x", count: 63))
            let many = try (10..<26).map { try far.publish(long, host: $0) }
            for space in [pod, near.namespace] {
                for name in ["db.felt.internal", "DB.N2.Felt.INTERNAL"] {
                    try await resolvers.expect(name, [db], in: space)
                }
                try await resolvers.expect("\(long).n2.felt.internal", many, in: space)
                try await resolvers.expect("db.n1.felt.internal", [], in: space)
                for name in ["example.test", "db.heartfelt.internal", "db.felt.internal.test"] {
                    try await resolvers.expect(name, [Lab.outsideAddress], in: space)
                }
            }
            #expect(
                try ask(["db.felt.internal", "a.test", "db.felt.internal"], from: pod) == [db, Lab.outsideAddress, db])
            #expect(try ask(["db.felt.internal"], at: "127.0.0.1", 8453, from: near.namespace) == [db])
            for port in [53, 8453] {
                #expect(try ask(["db.felt.internal"], at: near.address, port, from: lab.fabric) == [])
            }
            #expect(try near.namespace.shell("nft list table inet felt-names").output.contains("notrack"))
            let hooks = try near.namespace.shell("nft list chains").output.matches(of: /type filter hook (\w+)/)
            #expect(
                hooks.map(\.1).sorted() == [
                    "forward", "input", "input", "output", "postrouting", "prerouting", "prerouting",
                ],
                "each of these base chains costs every packet time")
            #expect(try !far.namespace.run("nft", "list", "tables").output.contains("names"))
            for words in [["ping", "db"], ["ping", "db.felt.internal"], ["trace", "db.n2"]] {
                let run = try near.leasectl.run(words)
                #expect(run.succeeded && run.output.contains(db), "\(run)")
            }
            #expect(try near.leasectl.run("ping", "db.n1").status == .exited(4))

            for damage in ["flush ruleset", "flush chain inet felt-names suffix"] {
                try near.namespace.run("nft", damage)
                try await resolvers.expect("db.felt.internal", [db], in: pod)
            }
            let table = try near.namespace.shell("nft --handle list table inet felt-names").output
            try await near.restart()
            try await waitUntil("the table is checked", near.leasectl.run("status", "-o", "json")) {
                $0.output.contains("divertedPort")
            }
            #expect(try near.namespace.shell("nft --handle list table inet felt-names").output == table)

            try server.stop(SIGKILL)
            try near.stop(SIGKILL)
            try await resolvers.expect("example.test", [Lab.outsideAddress], in: pod)
            let next = try near.serveNames()
            try dns.stop()
            try await resolvers.expect("db.felt.internal", [db], in: pod)
            try near.leasectl.must("cleanup")
            #expect(try near.namespace.run("nft", "list", "tables").lines == [])
            // A dnsmasq before 2.89 takes a moment to read the folder again.
            try await waitUntil(
                "the names are gone", ask(["db.felt.internal"], at: near.address, 8453, from: lab.fabric)
            ) {
                $0 != [db]
            }
            #expect(next.status == nil)
        }

        /// Sends queries from one socket, and returns the last four bytes of each answer.
        private func ask(
            _ names: [String], at server: String = "192.168.50.254", _ port: Int = 53, from space: NetworkNamespace
        ) throws -> [String] {
            let script = #"""
                import socket, sys
                client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
                client.settimeout(2)
                client.connect(("\#(server)", \#(port)))
                for name in sys.argv[1:]:
                    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
                    client.send(b"\0\1\1\0\0\1" + bytes(6) + labels + b"\0\0\1\0\1")
                    print(socket.inet_ntoa(client.recv(512)[-4:]))
                """#
            return try space.attempt(["python3", "-c", script] + names).lines
        }

        @Test func `names outlast a partition, a crash and a reboot, and end with their subnet or machine`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            let (near, second, third) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let (resolvers, server) = (try Resolvers(in: lab), try near.serveNames())
            func expect(_ name: String, _ addresses: String...) async throws {
                try await resolvers.expect("\(name).felt.internal", addresses, in: near.namespace)
            }
            let label = " # felt.shared=true"
            let (two, three) = (try second.publish("db" + label), try third.publish("db till" + label))
            try near.publish("web")
            try await expect("db", two, three)
            try lab.partition([near, second], [third])
            try await expect("db", two)
            try await expect("db.n3", three)
            try await expect("till", three)
            try third.publish("db scale" + label)
            try lab.heal()
            try await expect("db", two, three)
            try await expect("till")
            try await second.expectNames("db", "db", "scale", "web")

            try third.stop(SIGKILL)
            try lab.partition([near], [second])
            try await near.restart(SIGKILL)
            #expect(try near.names().map(\.name) == ["db", "db", "scale", "web"])
            try await expect("scale", three)
            try lab.heal()

            try near.stop(SIGKILL)
            try server.stop(SIGKILL)
            try near.namespace.shell("nft flush ruleset; rm -r \(near.runFolder)")
            let rebooted = try near.serveNames()
            try await near.bringUp()
            try await expect("scale", three)
            try await second.expectNames("db", "db", "scale")

            try second.leasectl.must("move", "--force", "--wait", "--timeout", "60")
            try await expect("db.n2")
            try await expect("db.n2", second.publish("db"))
            try near.leasectl.must("node", "forget", "n3")
            try await expect("scale")
            #expect(rebooted.status == nil)
        }

        @Test func `two instances have their own names, and one can turn them off`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (others, resolvers, space) = (try lab.secondNetwork(), try Resolvers(in: lab), lab.nodes[0].namespace)
            for node in others {
                node.options.network = "10.245.0.0/16"
                node.options.extra = ["--instance", "warehouse-2", "--vni", "2", "--bind", "0.0.0.0:8475"]
            }
            try await others.bringUp()
            let (first, second) = (try lab.nodes[1].publish("db"), try others[1].publish("db"))
            var servers = [try lab.nodes[0].serveNames()]
            try await resolvers.expect("db.felt.internal", [first], in: space)
            let refused = try others[0].serveNames()
            #expect(try refused.stop(0) == .exited(5) && refused.log.contains("--dns-port"))
            others[0].options.extra += ["--dns-port", "8454"]
            try await others[0].restart()
            servers.append(try others[0].serveNames())
            try await resolvers.expect("db.felt-warehouse-2.internal", [second], in: space)

            try others[0].publish("web")
            try await others[1].expectNames("db", "web")
            others[0].options.extra.append("--no-names")
            try await others[0].restart()
            try await others[1].expectNames("db")
            try await waitUntil("its table is gone", space.run("nft", "list", "tables")) {
                !$0.output.contains("2-names")
            }
            #expect(try others[0].leasectl.run("names").status == .exited(4))
            try await resolvers.expect("db.felt.internal", [first], in: space)
            #expect(servers[0].status == nil)
        }

        @Test func `bad files and a list over the limit are reported, and the other names stay`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (near, far) = (lab.nodes[0], lab.nodes[1])
            let foreign = try near.publish((0..<300).map { "till\($0)" }.joined(separator: " "))
            try far.publish("db\n\(foreign) stolen\n\u{1B}[2J x")
            try far.publish((0..<2_000).map { "name\($0)" }.joined(separator: " "), host: 3)
            try far.namespace.shell("cd \(far.runFolder)/names.d; mkfifo pipe; truncate -s 1G huge; echo x >.hidden")
            let reasons = ["line 2", "line 3", "16 KiB", "pipe is not", "huge exceeds"]
            try await waitUntil("all are reported", far.leasectl.must("names").errors) { errors in
                reasons.allSatisfy(errors.contains) && trimmedLines(errors).count == 5 && !errors.contains("\u{1B}")
            }
            try await waitUntil("the others arrive", near.names().map(\.name)) {
                $0.count > 1_400 && $0.contains("db") && !$0.contains("stolen")
            }
            #expect(far.log.contains("line 2"))
            #expect(try near.leasectl.must("status").output.contains("in felt.internal, 300 on this machine"))
            try await lab.administrator.fix("names-skipped", on: far) { _, _ in
                try far.namespace.shell("cd \(far.runFolder)/names.d; rm pipe huge script3")
                try far.publish("db")
            }
        }

        @Test(.repeated(by: .oldNFT))
        func `doctor resolves a real name, and says what keeps it from resolving`() async throws {
            let lab = try Lab(nodes: 2)
            for node in lab.nodes { node.calledName = "shop.site\(node.index)" }
            try await lab.startCluster()
            let (node, peer, administrator) = (lab.nodes[0], lab.nodes[1], lab.administrator)
            let resolvers = try Resolvers(in: lab)
            func expectFindings(_ ids: String...) async throws {
                try await waitUntil("doctor finds \(ids)", administrator.examine(node).ids) {
                    $0.filter { $0.hasPrefix("names-") } == ids
                }
            }
            let old = ["PATH": "\(lab.folder):/usr/sbin:/usr/bin"]
            let (version, dnsmasq) = ("echo Dnsmasq version 2.80\n", "\(lab.folder)/dnsmasq")
            // As slow as on an overloaded machine.
            try writeText("#!/bin/sh\nsleep 6\n" + version, to: dnsmasq, mode: 0o755)
            #expect(
                try node.leasectl.run(["names", "serve"], environment: old).errors.contains("2.80 is too old; install"))
            try writeText("#!/bin/sh\n" + version, to: dnsmasq, mode: 0o755)
            _ = try node.doctor(files: ["etc/resolv.conf": Lab.resolvConf])
            administrator.examine = { try $0.doctor(environment: old) }
            let db = try peer.publish("db")
            func expectResolved() async throws {
                try await resolvers.expect("db.felt.internal", [db], in: node.namespace)
            }
            try await administrator.fix("names-no-dnsmasq") { _, _ in
                #expect(administrator.calls == ["apt-get install dnsmasq-base"])
                unlink("\(lab.folder)/dnsmasq")
            }
            try await expectResolved()

            try administrator.services["n1 felt-dns"]?.stop()
            try await expectFindings("names-unanswered")
            try await administrator.fix("names-unanswered")
            try await expectResolved()

            try node.namespace.ip("route add unreachable 192.0.2.53")
            try writeText("nameserver 192.0.2.53\n", to: "\(node.folder)/root/etc/resolv.conf", mode: 0o644)
            try await administrator.fix("names-no-nameserver")
            try await expectFindings()

            try node.namespace.run(
                "nft", "table ip other { chain i { type filter hook input priority 0; ct status dnat drop; }; }")
            try node.publish("web")
            try await expectFindings("names-label-shared", "names-not-diverted")
            try await administrator.fix("names-not-diverted") { fix, rules in
                #expect(rules.contains("ct status dnat drop"))
                try node.namespace.run("nft", "insert rule ip other i \(fix.commandInComment)")
            }
            try await expectResolved()
            try await administrator.fix("names-label-shared", of: "shop") { _, _ in
                peer.calledName = "store.site2"
                try await peer.restart()
            }
            try await resolvers.expect("db.store.felt.internal", [db], in: node.namespace)
        }
    }
}
