internal import Addressing
internal import ControlAPI
internal import TestNeeds
import Testing

extension Integration {
    /// The names below a container's own, asked on another machine.
    @Suite(.serialized) struct SubdomainTests {
        @Test func `subdomains resolve only below a name that asks for them, and follow it`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (near, far, resolvers) = (lab.nodes[0], lab.nodes[1], try Resolvers(in: lab))
            let (pod, server) = (try near.addPod().namespace, try near.serveNames())
            func expect(_ name: String, _ addresses: String...) async throws {
                for space in [pod, near.namespace] {
                    try await resolvers.expect("\(name).felt.internal", addresses, in: space)
                }
            }
            let proxy = try far.publish("proxy *.proxy db")
            let longest = String(repeating: "x", count: 63) + "." + String(repeating: "y", count: 54)
            for subdomain in ["grafana", "A.b.C", longest] { try await expect("\(subdomain).proxy.n2", proxy) }
            for name in ["a.db.n2", "a.proxy", "a.n2", "a.proxy.n1", "a.prxy.n2"] { try await expect(name) }
            #expect(try near.names().map(\.subdomains) == [nil, true])
            let listed = try near.leasectl.must("names", "grafana.proxy.n2", "-o", "wide")
            #expect(listed.output.contains("*.proxy.n2.felt.internal"))

            try far.publish("proxy")
            try await expect("grafana.proxy.n2")
            let moved = try far.publish("proxy *.proxy", host: 99)
            try await expect("grafana.proxy.n2", moved)
            try await expect("proxy.n2", proxy, moved)
            for host: UInt32 in [2, 99] { try far.publish("other", host: host) }
            for name in ["grafana.proxy.n2", "proxy.n2"] { try await expect(name) }
            #expect(server.status == nil)
        }

        @Test(.needs(.programs("dig", from: .applications)))
        func `dig gets both families over UDP and TCP, also through a forwarding resolver`() async throws {
            let lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--ipv6-network", "fd12:3456:789a::/48"] }
            let (near, far) = (lab.nodes[0], lab.nodes[1])
            let (server, ipv4) = (try near.serveNames(), try far.publish("proxy *.proxy"))
            let ipv6 = "\(try #require(try far.subnetEnv().ipv6Subnet).base.advanced(by: 2))"
            try writeText("\(ipv6) proxy *.proxy\n", to: "\(far.runFolder)/names.d/six")
            let options = ["-k", "-C", "/dev/null", "--pid-file=", "--no-resolv", "--port=5300", "--cache-size=0"]
            let forwarder = try BackgroundProcess(
                near.namespace.inside(["dnsmasq", "--server=/felt.internal/127.0.0.1#8453"] + options),
                log: "\(lab.folder)/forwarder.log")
            let (first, second) = ("Grafana.proxy.n2.felt.internal.", "a.b.proxy.n2.felt.internal.")
            for route in ["-p 53", "-p 8453", "-p 8453 +tcp +keepopen", "-p 5300", "-p 5300 +tcp +keepopen"] {
                func dig(_ words: String) throws -> String {
                    let run = try near.namespace.attempt(["sh", "-c", "dig @127.0.0.1 +time=1 \(route) \(words)"])
                    return run.output.split(whereSeparator: \.isWhitespace).joined(separator: " ")
                }
                try await waitUntil("\(route) gives both", dig("+noall +answer \(first) A \(second) AAAA")) {
                    $0 == "\(first) 1 IN A \(ipv4) \(second) 1 IN AAAA \(ipv6)"
                }
                #expect(try dig("\(first) HTTPS").contains("status: NOERROR"))
                #expect(try dig("a.prxy.n2.felt.internal").contains("status: NXDOMAIN"))
            }
            let reverse = try near.namespace.run("dig", "@127.0.0.1", "+short", "-x", ipv4)
            #expect(reverse.lines == ["proxy.n2.felt.internal."])
            #expect([server, forwarder].allSatisfy { $0.status == nil })
        }
    }
}
