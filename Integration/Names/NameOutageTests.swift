internal import Addressing
internal import Glibc
import Testing

extension Integration {
    /// Names while the site's DNS server, the default route or a former installation is gone.
    @Suite(.serialized) struct NameOutageTests {
        /// Sends a query for each name, and returns the answer's code and the labels of its last record's name.
        private func askReverse(_ addresses: [String], from space: NetworkNamespace) throws -> [String] {
            let script = #"""
                import ipaddress, socket, sys
                for address in sys.argv[1:]:
                    client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
                    client.settimeout(1)
                    name = ipaddress.ip_address(address).reverse_pointer.upper().encode()
                    query = b"\0\1\1\0\0\1" + bytes(6) + b"".join(bytes([len(l)]) + l for l in name.split(b"."))
                    client.sendto(query + b"\0\0\14\0\1", ("192.168.50.254", 53))
                    answer = client.recv(512)
                    rest, labels = answer[len(query) + 17:], []
                    while rest[:1] not in (b"", b"\0"):
                        labels.append(rest[1:1 + rest[0]].decode())
                        rest = rest[1 + rest[0]:]
                    print(".".join(labels) or ["empty", "", "", "unknown", "", "outside"][answer[3] & 15])
                """#
            return try space.attempt(["python3", "-c", script] + addresses).lines
        }

        @Test(arguments: [
            (
                "10.244.0.0/16", ["10.244.0.0", "10.244.255.255"],
                ["10.243.255.255", "10.245.0.0", "110.244.1.1", "10.24.4.1"]
            ),
            (
                "100.0.0.0/9",
                ["100.0.0.0", "100.9.10.1", "100.10.0.100", "100.99.255.255", "100.100.1.1", "100.127.255.255"],
                ["100.128.0.0", "101.0.0.1", "10.0.0.1"]
            ),
            ("172.20.96.0/20", ["172.20.96.0", "172.20.111.255"], ["172.20.95.255", "172.20.112.0", "172.20.10.1"]),
        ])
        func `the cluster's reverse zones are answered here, and no others`(
            network: String, inside: [String], outside: [String]
        )
            async throws
        {
            let lab = try await Lab.cluster(nodes: 1) {
                $0.network = network
                $0.extra = ["--ip-masq", "--ipv6-network", "fd12:3456:789a:8000::/49", "--subnet-len", "24"]
            }
            let node = lab.nodes[0]
            // It refuses whatever reaches it.
            let options = ["-k", "-C", "/dev/null", "--pid-file=", "--no-resolv", "--no-hosts"]
            let router = try BackgroundProcess(lab.fabric.inside(["dnsmasq"] + options), log: "\(lab.folder)/dns.log")
            let (pod, server) = (try node.addPod(), try node.serveNames())
            let ipv6 = try #require(pod.ipv6)
            try node.publish("db\n\(ipv6) db")
            let unknown = inside + ["fd12:3456:789a:8000::", "fd12:3456:789a:ffff::9"]
            let others = outside + ["fd12:3456:789a:7fff::1", "fd12:3456:789b:8000::1"]
            let expected =
                ["db.n1.felt.internal", "db.n1.felt.internal"] + unknown.map { _ in "unknown" }
                + others.map { _ in "outside" }
            for space in [pod.namespace, node.namespace] {
                try await waitUntil(
                    "each is \(expected)", askReverse([pod.address, ipv6] + unknown + others, from: space)
                ) {
                    $0 == expected
                }
            }
            let rules = try node.namespace.shell("nft list table inet felt-names").lines.filter {
                $0.contains("goto divert")
            }
            #expect(!rules.isEmpty && rules.allSatisfy { $0.contains(" of the name; ") })
            try node.namespace.shell("nft list ruleset | nft --check --file -")
            #expect(router.status == nil)
            #expect(server.status == nil)
        }

        /// Starts feltd with an nft that refuses a table of both families with these words, as a kernel without their
        /// module would.
        private func start(_ lab: Lab, refusing words: String) async throws -> Node {
            let (node, folder) = (lab.nodes[0], "\(lab.folder)/bin")
            let script = #"""
                #!/bin/sh
                PATH=${PATH#*:}
                case "$*" in *"-f -") ;; *) exec nft "$@" ;; esac
                rules=$(cat)
                case $rules in *"table inet"*"\#(words)"*)
                    echo "/dev/stdin:1:1-9: Error: Could not process rule: No such file or directory" >&2
                    exit 1
                esac
                printf '%s\n' "$rules" | nft "$@"
                """#
            try makeFolder(folder)
            try writeText(script, to: "\(folder)/nft", mode: 0o755)
            lab.configure()
            node.wrapper = ["sh", "-c", #"PATH=$0:$PATH exec "$@""#, folder]
            try await node.bringUp()
            return node
        }

        @Test func `names resolve on a kernel without nft_nat`() async throws {
            let lab = try Lab(nodes: 1)
            let node = try await start(lab, refusing: "dnat ip6")
            let (server, db) = (try node.serveNames(), try node.publish("db"))
            try await Resolvers(in: lab).expect("db.felt.internal", [db], in: node.namespace)
            let table = try node.namespace.shell("nft --handle list table inet felt-names").output
            #expect(!table.contains("dnat ip6"))
            try await node.restart()
            try await waitUntil("the table is checked", node.leasectl.run("status", "-o", "json")) {
                $0.output.contains("divertedPort")
            }
            #expect(try node.namespace.shell("nft --handle list table inet felt-names").output == table)
            #expect(server.status == nil)
        }

        @Test func `doctor names the module without which no query can be diverted`() async throws {
            let lab = try Lab(nodes: 1)
            let node = try await start(lab, refusing: "redirect")
            let server = try node.serveNames()
            try await waitUntil("the server gives up", server.status) { $0 != nil }
            #expect(server.log.contains("the kernel lacks nft_redir"))
            let finding = try node.doctor().findings.first { $0.id == "names-not-diverted" }
            #expect(finding?.fix.hasPrefix("modprobe nft_redir ") == true)
        }

        @Test(arguments: [true, false])
        func `names resolve without a route to the DNS server, and other queries still fail at once`(
            hasFibModule: Bool
        ) async throws {
            let node = try await start(Lab(nodes: 1), refusing: hasFibModule ? "no rule has this" : "fib ")
            let rules = try node.namespace.shell("ip rule; ip -6 rule").output
            let (server, db) = (try node.serveNames(), try node.publish("db"))
            // A routing rule would slow down every packet.
            try await waitUntil("names are diverted", node.namespace.shell("ip -6 rule").output) {
                $0.contains("38453")
            }
            #expect(try !node.namespace.shell("ip rule").output.contains("38453"))
            try node.namespace.ip("route del default")
            let script = #"""
                import socket, sys
                family, kind, _, _, server = socket.getaddrinfo(sys.argv[1], 53, type=socket.SOCK_DGRAM)[0]
                for name in (b"\2db\4felt\10internal", b"\7example\4test"):
                    client = socket.socket(family, kind)
                    client.settimeout(2)
                    client.connect(server)
                    try:
                        client.send(b"\0\1\1\0\0\1" + bytes(6) + name + b"\0\0\1\0\1")
                    except OSError:
                        print("not sent")
                    else:
                        print(socket.inet_ntoa(client.recv(512)[-4:]))
                """#
            for address in ["192.0.2.53", "2001:db8::53"] {
                try await waitUntil(
                    "\(address) seems to answer", node.namespace.attempt(["python3", "-c", script, address])
                ) {
                    $0.lines == [db, "not sent"]
                }
            }
            try await waitUntil(
                "a link-local server seems to answer",
                node.namespace.attempt(["python3", "-c", script, "fe80::1%eth0"])
            ) { $0.lines.first == db }
            #expect(try !node.namespace.attempt(["ip", "route", "get", "192.0.2.53"]).succeeded)
            #expect(try node.namespace.shell("nft list table inet felt-names").output.contains("fib ") == hasFibModule)
            try server.stop()
            try node.stop()
            try node.leasectl.must("cleanup")
            #expect(try node.namespace.shell("ip rule; ip -6 rule").output == rules)
            #expect(try !node.namespace.shell("ip route show table all").output.contains("local default"))
        }

        @Test func `a name server that starts before the node is ready finds its folder, and learns the names`()
            async throws
        {
            let lab = try Lab(nodes: 2)
            let (first, late) = (lab.nodes[0], lab.nodes[1])
            try await first.bringUp()
            try lab.partition([first], [late])
            late.options.join = try first.leasectl.must("token").lines
            try late.start()
            let (server, db) = (try late.serveNames(), try first.publish("db"))
            try await waitUntil("dnsmasq has a folder to follow") {
                fileExists("\(late.folder)/run/hosts") ? nil : "the folder"
            }
            try lab.heal()
            try await Resolvers(in: lab).expect("db.felt.internal", [db], in: late.namespace)
            try server.stop()
        }

        @Test func `a query waits for a name only while a container starts, and dnsmasq ends with its helper`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 1)
            let node = lab.nodes[0]
            let (server, db) = (try node.serveNames(), try node.publish("db"))
            try await Resolvers(in: lab).expect("db.felt.internal", [db], in: node.namespace)
            let address = try node.subnetEnv().subnet.base.advanced(by: 9)
            let script = #"""
                import os, select, socket
                def query(label, kind):
                    name = bytes([len(label)]) + label + b"\4felt\10internal\0"
                    return b"\0\1\1\0\0\1" + bytes(6) + name + bytes([0, kind, 0, 1])
                def show(answer):
                    print(answer[3] & 15, socket.inet_ntoa(answer[-4:]) if answer[7] else "none")
                client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
                client.settimeout(2)
                client.connect(("127.0.0.1", 8453))
                for asked in (query(b"web", 1), query(b"db", 28)):
                    client.send(asked)
                    show(client.recv(512))
                    stream = socket.create_connection(("127.0.0.1", 8453), 2)
                    stream.sendall(bytes([0, len(asked)]) + asked)
                    show(stream.recv(stream.recv(2, socket.MSG_WAITALL)[1], socket.MSG_WAITALL))
                os.system("ip link add one type veth peer name two")
                client.send(query(b"WEB", 1))
                client.send(query(b"db", 28))
                show(client.recv(512))
                print("answered" if select.select([client], [], [], 0.3)[0] else "waits")
                os.system("echo \#(address) web >\#(node.runFolder)/names.d/late")
                client.settimeout(4)
                show(client.recv(512))
                """#
            let run = try node.namespace.attempt(["python3", "-c", script])
            #expect(run.lines == ["3 none", "3 none", "0 none", "0 none", "0 none", "waits", "0 \(address)"], "\(run)")
            for child in try readText("/proc/\(server.pid)/task/\(server.pid)/children").split(separator: " ") {
                if let child = Int32(child) { kill(child, SIGTERM) }
            }
            try await waitUntil("dnsmasq has ended", server.status) { $0 != nil }
        }

        @Test func `a machine that is installed again replaces its former names, even while it is down`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (near, far) = (lab.nodes[0], lab.nodes[1])
            let (resolvers, server) = (try Resolvers(in: lab), try near.serveNames())
            func expect(_ addresses: String..., for names: String...) async throws {
                for name in names { try await resolvers.expect("\(name).felt.internal", addresses, in: near.namespace) }
            }
            let former = try far.publish("db till")
            try await expect(former, for: "db.n2", "till")
            try far.stop(SIGKILL)
            try far.wipe()
            try far.namespace.ip("link del flannel.1")
            try await far.bringUp()
            let present = try far.publish("db", host: 3)
            try await expect(present, for: "db", "db.n2")
            try await expect(for: "till", "till.n2")
            try far.stop(SIGKILL)
            try await waitUntil("both are down", near.leasectl.members()) {
                $0.count { $0.liveness == "unreachable" } == 2
            }
            try await expect(present, for: "db", "db.n2")
            try await near.restart()
            try await expect(present, for: "db", "db.n2")
            #expect(server.status == nil)
        }
    }
}
