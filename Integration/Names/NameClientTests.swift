import TestNeeds
import Testing

extension Integration {
    /// A client takes Felt's answers for those of its own server, and draws conclusions about that server from them.
    @Suite(.serialized) struct NameClientTests {
        @Test func `each kind of answer keeps EDNS, and returns a server's cookie but invents none`() async throws {
            let lab = try await Lab.cluster(nodes: 1) {
                $0.extra = ["--ipv6-network", "fd12:3456:789a::/48"]
            }
            let node = lab.nodes[0]
            let (pod, server, db) = (try node.addPod(), try node.serveNames(), try node.publish("db"))
            try await Resolvers(in: lab).expect("db.felt.internal", [db], in: pod.namespace)
            let script = #"""
                import ipaddress, socket, sys
                server, address = sys.argv[1:]
                client = socket.socket(socket.AF_INET6 if ":" in server else socket.AF_INET, socket.SOCK_DGRAM)
                client.settimeout(5)
                client.connect((server, 53))
                def option(length):
                    return bytes([0, 10, 0, length, *range(length)]) if length else b""
                def opt_end(options):
                    # The version, the DO bit, and the options.
                    return bytes([0, 0x80, 0, 0, len(options)]) + options
                reverse = ipaddress.ip_address(address).reverse_pointer
                for name, kind in [("db.felt.internal", 1), ("db.felt.internal", 28), (reverse, 12),
                                   ("none.felt.internal", 1), ("9" + reverse, 12)]:
                    labels = b"".join(bytes([len(label)]) + label for label in name.encode().split(b"."))
                    for sent, expected in [(0, 0), (8, 0), (24, 24)]:
                        question = b"\0\1\1\0\0\1\0\0\0\0\0\1" + labels + bytes([0, 0, kind, 0, 1])
                        client.send(question + b"\0\0\x29\4\xd0\0" + opt_end(option(sent)))
                        answer = client.recv(2048)
                        if answer[11] != 1 or not answer.endswith(opt_end(option(expected))):
                            print(name, kind, sent, answer.hex())
                    print(answer[3] & 15, answer[7])
                """#
            for space in [pod.namespace, node.namespace] {
                for address in ["192.168.50.254", "2001:db8::53"] {
                    try await waitUntil(
                        "the answers for \(address) are complete",
                        space.attempt(["python3", "-c", script, address, db])
                    ) { $0.lines == ["0 1", "0 0", "0 1", "3 0", "3 0"] }
                }
            }
            #expect(server.status == nil)
        }

        @Test(.needs(.resolved))
        func `systemd-resolved keeps asking for DNSSEC after a look-up of Felt's names`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            let machine = try await Machine(node)
            try await node.bringUp()
            let (server, db) = (try node.serveNames(), try node.publish("db"))
            try await Resolvers(in: lab).expect("db.felt.internal", [db], in: node.namespace)
            // It answers 192.0.2.1 if the query has the DO bit, and 192.0.2.0 otherwise.
            let site = #"""
                import socket
                server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
                server.bind(("192.168.50.254", 53))
                print("listening", flush=True)
                while True:
                    query, client = server.recvfrom(2048)
                    end = query.index(0, 12) + 5
                    wants_dnssec = query[11] and query[end + 7] >> 7
                    record = b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4" + bytes([192, 0, 2, wants_dnssec])
                    header = query[:2] + b"\x81\x80\0\1\0\1\0\0" + query[10:12]
                    opt = query[end:end + 9] + bytes(2) if query[11] else b""
                    server.sendto(header + query[12:end] + record + opt, client)
                """#
            let dns = try BackgroundProcess(lab.fabric.inside(["python3", "-c", site]), log: "\(lab.folder)/dns.log")
            try await waitUntil("the site's server listens", dns.log) { $0.contains("listening") }
            let resolved = try machine.startResolved(settings: "DNSSEC=allow-downgrade")
            try await waitUntil("resolved asks for DNSSEC", machine.askResolved("before.test")) {
                $0.lines == ["192.0.2.1"]
            }
            #expect(try machine.askResolved("db.felt.internal").lines == [db])
            #expect(try machine.askResolved("none.felt.internal").lines == [])
            #expect(try machine.askResolved("after.test").lines == ["192.0.2.1"])
            #expect([server, dns, resolved].allSatisfy { $0.status == nil })
        }
    }
}
