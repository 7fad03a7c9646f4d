internal import Formats
internal import TestNeeds
import Testing

extension Node {
    private struct Connection: Decodable {
        var from, to, fromAddress, toAddress, `protocol`, state: String
        var port: Int?
        var count: Int
    }

    /// The rows of `leasectl connections`, such as "till.n2 db.n1 tcp/7000 open".
    func connections(_ words: String...) throws -> Set<String> {
        let rows: [Connection] = try leasectl.decode(["connections"] + words)
        return Set(rows.map { "\($0.from) \($0.to) \($0.protocol)\($0.port.map { "/\($0)" } ?? "") \($0.state)" })
    }
}

extension Integration {
    @Suite(.serialized) struct ConnectionCommandTests {
        @Test(arguments: [Backend.vxlan, .hostGateway, .auto])
        func `both ends show their connections, and the printed rule lets a denied one pass`(backend: Backend)
            async throws
        {
            let company = try await Company(backend, flags: ["--ipv6"])
            let (hq, shop, other, pods) = (company.hq, company.shop, company.lab.nodes[2], company.pods)
            let servers = try [0, 2].map { try pods[$0].answerCallers(log: "\(company.lab.folder)/callers\($0)") }
            for (node, name) in [(hq, "db"), (shop, "till"), (other, "web")] { try node.publish(name) }
            for node in [shop, other] { try await node.expectNames("db", "till", "web") }
            try await company.enable()
            try await company.restrict()
            // Probes and doctor's test packets must not show.
            _ = try shop.doctor()

            try hq.namespace.set("net/netfilter/nf_conntrack_acct", to: "1")
            let (from, to) = (try #require(pods[1].ipv6), try #require(pods[2].ipv6))
            try await waitUntil("the till reaches the database", pods[1].call(pods[0])) { $0.succeeded }
            #expect(try !pods[1].call(pods[2]).succeeded)
            try pods[1].namespace.letter("denied", to: to).send()
            func rows(on node: Node) throws -> Set<String> { try node.connections().filter { !$0.contains("icmp") } }
            #expect(try rows(on: hq) == ["till.n2 db.n1 tcp/7000 open"])
            #expect(try hq.leasectl.must("connections").output.contains("BYTES"))
            #expect(
                try rows(on: shop) == [
                    "till.n2 db.n1 tcp/7000 open", "till.n2 web.n3 tcp/7000 unanswered",
                    "\(from) \(to) udp/7001 unanswered",
                ])
            #expect(try rows(on: other) == ["till.n2 web.n3 tcp/7000 denied", "\(from) \(to) udp/7001 denied"])
            #expect(try shop.connections("db").allSatisfy { $0.contains("db.n1") })
            #expect(try shop.leasectl.must("connections").output.contains("n3:\n  sudo leasectl connections"))
            #expect(try shop.leasectl.run("connections", "nobody").status == .exited(4))

            let rule = try #require(
                try other.leasectl.must("connections").lines.first { $0.hasPrefix("allow n2 web.n3") })
            try company.command(rule)
            try await waitUntil("the till reaches the web server", pods[1].call(pods[2])) { $0.succeeded }
            #expect(try other.connections("web").contains("till.n2 web.n3 tcp/7000 open"))
            withExtendedLifetime(servers) {}
        }

        @Test func `an open cluster shows its connections, and every key is documented`() async throws {
            let company = try await Company()
            let server = try company.pods[0].answerCallers(log: "\(company.lab.folder)/callers")
            try await waitUntil("the call passes", company.pods[1].call(company.pods[0])) { $0.succeeded }
            let run = try company.hq.leasectl.must("connections", "-o", "jsonl")
            #expect(run.errors == "")
            #expect(run.output.contains(#""port":7000"#))
            let documented = try DocumentationPage(topic: "reference/json").rows(under: "connections").map { $0[0] }
            for key in try run.lines.flatMap({ try JSONValue(parsing: $0.utf8).members.map(\.key) }) {
                #expect(documented.contains { $0.contains("`\(key)`") }, "\(key)")
            }
            withExtendedLifetime(server) {}
        }

        @Test func `a server's segment for a forgotten connection asks for no rule`() async throws {
            let company = try await Company()
            try await company.enable()
            try await company.restrict()
            let segments = """
                import socket, struct, sys
                sender = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP)
                for port, flags in (43122, 0x10), (80, 0x02):
                    sender.sendto(struct.pack("!HHIIBBHHH", 5432, port, 1, 1, 0x50, flags, 512, 0, 0), (sys.argv[1], 0))
                """
            try company.pods[1].namespace.run("python3", "-c", segments, company.pods[2].address)
            let denied = try company.lab.nodes[2].connections().filter { $0.contains("tcp") }
            #expect(denied == ["\(company.pods[1].address) \(company.pods[2].address) tcp/80 denied"])
        }

        @Test func `a full set of denials still drops, and the command says that some are missing`() async throws {
            let company = try await Company()
            try await company.enable()
            try await company.restrict()
            let scan = """
                import socket, sys, time
                sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
                for port in range(10000, 15000):
                    sender.sendto(b"scan", (sys.argv[1], port))
                    if port % 100 == 0: time.sleep(0.01)
                """
            try company.pods[1].namespace.run("python3", "-c", scan, company.pods[2].address)
            let run = try company.lab.nodes[2].leasectl.must("connections")
            #expect(run.errors.contains("some denials are missing"))
            #expect(!run.output.contains("  allow n2 n3 udp"))
            try await company.expectShopsApart()
        }
    }
}
