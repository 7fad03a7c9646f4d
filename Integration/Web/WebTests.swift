internal import Formats
internal import TestNeeds
internal import TestSupport
import Testing

extension Integration {
    /// felt-web with a real feltd, and with hostile requests.
    @Suite(.serialized) struct WebTests {
        @Test(.needs(.promtool))
        func `with a real feltd the metrics parse, and /ready follows feltd down and up again`() async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            let web = try await WebServer(beside: node)
            let before = try web.get("/readyz")
            #expect(before.status == 503 && before.body.contains("not running"))
            try await lab.startCluster()
            try await waitUntil("felt-web is ready", web.get("/readyz").status) { $0 == 200 }
            try await waitUntil("a round trip is measured", web.get("/metrics").body) {
                $0.contains("felt_peer_round_trip_seconds{")
            }
            let metrics = try web.get("/metrics").body
            try writeText(metrics, to: "\(node.folder)/metrics")
            let check = try node.namespace.shell("promtool check metrics < \(node.folder)/metrics")
            #expect(check.output + check.errors == "")
            let lines = Set(metrics.split(separator: "\n").map(String.init))
            for line in [
                "felt_up 1", "felt_ready 1", "felt_peers{liveness=\"alive\"} 1", "felt_dataplane_in_sync 1",
                "felt_pool_subnets_used 2", "felt_lease_conflicts 0",
            ] {
                #expect(lines.contains(line), "\(line) is not in \(metrics)")
            }
            // All counters of feltd.
            for counter in try node.leasectl.status().gossip.keys {
                let name = counter.reduce("") { $0 + ($1.isUppercase ? "_\($1.lowercased())" : "\($1)") }
                #expect(metrics.contains("felt_gossip_\(name)_total "), "\(counter)")
            }
            let page = try web.get("/").body
            let subnet = "\(try node.subnetEnv().subnet)"
            #expect(page.contains(">n1<") && page.contains(">n2<") && page.contains(subnet))
            #expect(try web.get("/trace?address=\(lab.nodes[1].address)").body.contains("belongs to <b>n2</b>"))
            #expect(try web.get("/api/leases").body.contains("\"node\": \"n2\""))
            let peer = try lab.nodes[1].subnetEnv()
            let trace = try JSONLine.decode(
                Trace.self, from: Array(web.get("/api/trace?address=\(peer.gateway)").body.utf8))
            #expect(trace.steps.map(\.name) == ["route", "neighbour", "fdb", "underlay"], "\(trace)")
            #expect(trace.steps.allSatisfy { $0.ok }, "\(trace)")
            // The same words as leasectl, which has read the kernel.
            let seen: Trace = try node.leasectl.decode(["trace", "\(peer.gateway)"])
            #expect(trace.steps.prefix(3).map(\.actual) == seen.steps.prefix(3).map(\.actual), "\(seen)")

            try node.stop()
            try await waitUntil("felt-web is not ready", web.get("/readyz").status) { $0 == 503 }
            #expect(try web.get("/").body.contains("feltd is not running"))
            #expect(try web.get("/metrics").body.contains("felt_up 0\n"))
            try await node.bringUp()
            try await waitUntil("felt-web is ready again", web.get("/readyz").status) { $0 == 200 }
        }

        @Test(.needs(.promtool))
        func `the alert rules are valid, fire for lasting faults, and ignore passing ones`() throws {
            let folder = "\(DocumentationPage.packageFolder)/Packaging/prometheus"
            try Command.mustRun(["promtool", "check", "rules", "--lint-fatal", "\(folder)/alerts.yml"])
            try Command.mustRun(["promtool", "test", "rules", "\(folder)/alerts.test.yml"])
            let tests = try readText("\(folder)/alerts.test.yml")
            let listed = try DocumentationPage(topic: "reference/metrics").terms(under: "Alerts")
            let alerts = try readText("\(folder)/alerts.yml").split(separator: "- alert: ").dropFirst()
                .map { String($0.prefix { $0.isLetter }) }
            #expect(difference("alerts", expected: alerts, observed: listed) == nil)
            for alert in alerts { #expect(tests.contains("- alertname: \(alert)\n"), "\(alert) has no test") }
        }

        private struct Trace: Decodable {
            struct Step: Decodable {
                var name: String
                var actual: String?
                var ok: Bool
            }

            var steps: [Step]
        }

        @Test func `a wrong or long request, or one with a body, is refused and costs no more`() async throws {
            let web = try await WebServer(beside: .answers(FakeCluster(size: 3).answers))
            let end = "Host: localhost\r\n\r\n"
            let long = String(repeating: "x", count: 3_000)
            for (request, status) in [
                ("GET /nothing HTTP/1.1\r\n\(end)", "404"), ("DELETE / HTTP/1.1\r\n\(end)", "405"),
                ("GET /\(long) HTTP/1.1\r\n\(end)", "414"),
                ("POST / HTTP/1.1\r\nContent-Length: 99999999\r\n\(end)", "413"),
                ("GET / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\(end)ffffff\r\n", "413"),
                ("GET / HTTP/1.1\r\nX: \(String(repeating: "y", count: 20_000))\r\n\(end)", "400"),
                ("GET / HTTP/1.1\r\n" + String(repeating: "X: y\r\n", count: 200) + end, "400"),
                ("GET / HTTP/1.1\r\nHost: evil.example\r\n\r\n", "421"), ("nonsense\r\n\r\n", "400"),
                ("GET / HTTP/9.9\r\n\(end)", ""), ("\u{16}\u{3}\u{1}\u{2}", ""),
            ] {
                let answer = try web.exchange(request, limit: status.isEmpty ? 2 : 20)
                if !status.isEmpty {
                    #expect(answer.hasPrefix("HTTP/1.1 \(status) "), "\(request.prefix(60)): \(answer.prefix(200))")
                }
                #expect(!answer.hasPrefix("HTTP/1.1 2") && !answer.hasPrefix("HTTP/1.1 5"))
            }
            let head = try web.exchange("HEAD / HTTP/1.1\r\nConnection: close\r\n\(end)")
            #expect(head.hasPrefix("HTTP/1.1 200 ") && head.hasSuffix("\r\n\r\n"))
            #expect(head.contains("Content-Security-Policy: default-src 'none';"))
            #expect(try web.get("/healthz").status == 200)
        }

        @Test func `a slow feltd and one of another release are reported, and the rest keeps working`() async throws {
            let web = try await WebServer(beside: .pieces([]))
            let slow = try web.get("/readyz")
            #expect(slow.status == 503 && slow.body.contains("did not answer"))
            #expect(try web.get("/").body.contains("did not answer"))
            var answers = FakeCluster(size: 3).answers
            answers["members"] = [
                #""error":{"code":"unknownMethod","message":"feltd 0.0.1 has no method members"}"#
            ]
            web.feltd.become(.answers(answers))
            try await waitUntil("it answers again", web.get("/readyz").status) { $0 == 200 }
            let page = try web.get("/").body
            #expect(page.contains("has no method members") && page.contains(">shop3<"))
        }

        @Test func `a hundred clients do not make felt-web query a feltd that is down more often`() async throws {
            let web = try await WebServer(beside: .pieces([], closes: true))
            let before = web.feltd.connections
            for _ in 0..<100 {
                #expect(try web.get("/readyz").status == 503)
            }
            // One connection a second for the clients, and those of the event watcher, which become rarer.
            #expect(web.feltd.connections - before < 50)
        }

        @Test func `at most 32 clients follow events, a slow one delays no other, and events reach them`()
            async throws
        {
            let web = try await WebServer(beside: .answers(FakeCluster(size: 200).answers))
            // This client reads nothing. Its TCP window fills up, and felt-web buffers nothing more for it.
            let request = "printf 'GET /stream HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n'; sleep 100"
            let idle = try BackgroundProcess(
                ["sh", "-c", "(\(request)) | socat -u - TCP:\(web.address)"], log: "\(web.folder)/idle")
            var others = try (1..<32).map { try web.follow("stream-\($0)") }
            let full = "felt_web_stream_clients 32\n"
            try await waitUntil("all follow", web.get("/metrics").body) { $0.contains(full) }
            let refused = try web.get("/stream")
            #expect(refused.status == 503 && refused.body.contains("32 browsers"))
            func waitUntilAllRead(_ text: String) async throws {
                try await waitUntil("all have read \(text)", others.count { $0.log.contains(text) }) { $0 == 31 }
            }
            try await waitUntilAllRead("event: nodes")
            web.feltd.push(#""result":{"kind":"lost","message":"<b>news</b>"}"#)
            try await waitUntilAllRead("&lt;b&gt;news&lt;/b&gt;")
            others = []
            withExtendedLifetime(idle) {}
            try await waitUntil("places are free again", web.get("/metrics").body) { !$0.contains(full) }
        }

        @Test func `wrong arguments and a port in use end with one clear line`() async throws {
            let program = try Binaries.path("felt-web")
            for arguments in [
                ["--listen", "nonsense"], ["--listen", "127.0.0.1"], ["--listen", "example.org:80"],
                ["--listen", "127.0.0.1:99999"],
                ["--socket", ""], ["--socket", "/" + String(repeating: "x", count: 200)], ["--frob"], ["surplus"],
            ] {
                let run = try Command.run([program] + arguments)
                #expect(run.status == .exited(64) && !run.errors.isEmpty && run.output == "", "\(run)")
            }
            let web = try await WebServer(beside: .none)
            let run = try Command.run([program, "--listen", web.address])
            #expect(run.status == .exited(1) && run.errors.contains("cannot listen on \(web.address)"), "\(run)")
        }
    }
}
