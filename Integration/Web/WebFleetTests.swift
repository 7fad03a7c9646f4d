internal import Addressing
internal import ControlAPI
import Testing

extension WebServer {
    /// Waits until the page has all these texts.
    /// - Returns: the page.
    @discardableResult fileprivate func waitForPage(with texts: String...) async throws -> String {
        var page = ""
        try await waitUntil("the page is right", within: .seconds(120)) {
            page = try get("/").body
            return texts.first { !page.contains($0) }.map { "\($0) in \(page)" }
        }
        return page
    }
}

extension Integration {
    /// One machine's page and metrics about a fleet of real daemons.
    @Suite(.serialized) struct WebFleetTests {
        @Test func `the page names a blocked tunnel between two other machines, until it is open again`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let pods = try lab.nodes.map { try $0.addPod() }
            let web = try await WebServer(beside: lab.nodes[0])
            try await web.waitForPage(with: "All 3 machines are working", "This cluster is open")
            #expect(try pods[1].ping(pods[2]).succeeded)

            let rule = "ip saddr \(lab.nodes[1].address) udp dport 8472 drop"
            try lab.nodes[2].namespace.run(
                "nft", "table inet broken { chain i { type filter hook input priority 0; \(rule); }; }")
            #expect(try !pods[1].ping(pods[2], limit: 1).succeeded)
            try await web.waitForPage(
                with: "1 fault affects 2 of 3 machines", "No path between <b>n2 and n3</b>", "8472", "class=\"cure\"")
            #expect(try pods[0].ping(pods[2]).succeeded)

            try lab.nodes[2].namespace.run("nft", "delete table inet broken")
            try await web.waitForPage(with: "All 3 machines are working")
            #expect(try pods[1].ping(pods[2]).succeeded)
        }

        @Test func `the fleet is asked only while someone watches`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, socket) = (lab.nodes[0], "\(lab.folder)/logged.sock")
            let relay = try BackgroundProcess(
                ["socat", "-v", "UNIX-LISTEN:\(socket),fork", "UNIX-CONNECT:\(node.runFolder)/feltd.sock"],
                log: "\(lab.folder)/requests")
            func count(_ method: String) -> Int { relay.log.ranges(of: #""method":"\#(method)""#).count }
            let web = try await WebServer(beside: node, socket: socket)
            /// Scrapes for longer than the page waits between two rounds.
            func scrape() async throws {
                let before = count("status")
                try await waitUntil("feltd was read seven times") {
                    for path in ["/metrics", "/healthz", "/readyz", "/api/members"] { _ = try web.get(path) }
                    return count("status") >= before + 7 ? nil : "more readings"
                }
            }
            try await scrape()
            #expect(count("fleet") == 0)

            let start = ContinuousClock.now
            var browsers = try (0..<5).map { try web.follow("browser-\($0)") }
            try await waitUntil("all have the reports", browsers.map(\.log)) {
                $0.allSatisfy { $0.contains("2 of 2 machines reported") }
            }
            try await waitUntil("the fleet is asked again", count("fleet")) { $0 >= 2 }
            #expect(Double(count("fleet")) <= 1 + (ContinuousClock.now - start) / .seconds(4))

            browsers = []
            try await waitUntil("the browsers are gone", web.get("/metrics").body) {
                $0.contains("felt_web_stream_clients 0\n")
            }
            let asked = count("fleet")
            try await scrape()
            #expect(count("fleet") == asked)
        }

        @Test func `a managed cluster's page and metrics show its roster, and no secret`() async throws {
            let (lab, code) = try await Lab.chain(nodes: 2)
            try lab.restrictShops()
            let admin = lab.nodes[0]
            let open = try #require(try admin.leasectl.changeRoster("invite").token)
            let cancelled = try admin.leasectl.changeRoster("invite")
            try admin.leasectl.must("invite", "cancel", try #require(cancelled.invitation))
            try lab.addNode(token: cancelled.token).start()
            let web = try await WebServer(beside: admin)
            let page = try await web.waitForPage(
                with: "All 2 machines are working", "<b>shops</b>: n2", "may reach <b>n1</b>: udp/\(Mailbox.port)",
                "admits 1 more machine", "calls itself <b>n3</b>", "1 waiting for approval")
            let metrics = try web.get("/metrics").body
            for line in ["machines_waiting 1", "invitations_open 1", "machines_behind 0"] {
                #expect(metrics.contains("\nfelt_roster_\(line)\n"), "\(metrics)")
            }
            for secret in [code, open] { #expect(!(page + metrics).contains(secret)) }

            let shop = try await WebServer(beside: lab.nodes[1])
            try await lab.expectMail(to: admin, from: [lab.nodes[1]], arrives: [lab.nodes[1]])
            #expect(try shop.get("/trace?part=1&address=n1:\(Mailbox.port)/udp").body.contains("is allowed by"))
            #expect(try shop.get("/trace?part=1&address=n1:22").body.contains("tcp/22 is denied"))
        }

        @Test func `the page shows the name and the address that DNS has for a machine`() async throws {
            let lab = try Lab(nodes: 2)
            let near = lab.nodes[0]
            let far = lab.nodes[1]
            let resolvers = try Resolvers(in: lab)
            far.calledName = "Shop+2.example.org"
            try await lab.startCluster()
            let dns = try lab.startDNS()
            let server = try near.serveNames()
            let web = try await WebServer(beside: near)
            let name = "shop-2.felt.internal"
            let address = "\(try far.subnetEnv().subnet.base)"
            try await resolvers.expect(name, [address], in: near.namespace)
            try await web.waitForPage(with: ">\(name)<", ">\(address)<")

            try await resolvers.expect(name, [try far.publish("shop-2")], in: near.namespace)
            try await waitUntil("the container has taken the name", web.get("/").body) { !$0.contains(">\(name)<") }
            withExtendedLifetime((dns, server)) {}
        }

        @Test func `an auto cluster is called auto, and a dual-stack machine shows both subnets`() async throws {
            let lab = try Lab(nodes: 2)
            try await lab.joinByToken(.auto, flags: ["--ipv6"])
            let web = try await WebServer(beside: lab.nodes[0])
            let status: StatusInfo = try lab.nodes[1].leasectl.decode(["status"])
            try await web.waitForPage(
                with: "All 2 machines are working", "<dt>Backend</dt><dd><b>auto</b>",
                try #require(status.lease).description, try #require(status.pool.ipv6Subnet).description)
            #expect(try web.get("/metrics").body.contains(#"backend="auto""#))

            try lab.nodes[1].stop()
            try await web.waitForPage(with: "1 of 2 machines is known to work", "its feltd was stopped")
        }
    }
}
