import Testing

extension Integration {
    @Suite(.serialized) struct PingTests {
        @Test(arguments: [(Backend.vxlan, true), (.vxlan, false), (.auto, false), (.hostGateway, true)])
        func `ping counts each lost packet`(backend: Backend, hasContainer: Bool) async throws {
            let lab = try Lab(nodes: 2)
            let (near, far) = (lab.nodes[0], lab.nodes[1])
            lab.configure { $0.backend = backend }
            try await lab.nodes.bringUp()
            if hasContainer { try far.addPod() }
            try await waitUntil("n2 answers", near.leasectl.run("ping", "n2")) { $0.succeeded }

            let rule = "ip daddr 10.244.0.0/16 icmp type echo-request numgen inc mod 2 == 1 drop"
            try far.namespace.run(
                "nft", "table ip lossy { chain c { type filter hook input priority -10; \(rule); }; }")
            let ping = try near.leasectl.run("ping", "-c", "4", "n2")
            #expect(ping.lines.count { $0.contains("no answer") } == 2, "\(ping)")
            #expect(ping.lines.last == "4 sent, 2 lost (50 %)", "\(ping)")
            #expect(ping.succeeded)
        }
    }
}
