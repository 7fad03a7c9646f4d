import Testing

extension Integration {
    /// feltd reacts to changes of the kernel, so a change of its own must not lead to the next one.
    @Suite(.serialized) struct RestTests {
        @Test(arguments: [Backend.vxlan, .auto])
        func `a machine with all features comes to rest, also without a default route`(backend: Backend) async throws {
            let lab = try await Lab.shops(2, backend: backend) { lab in
                if backend == .auto { lab.configure { $0.extra.append("--ipv6") } }
            }
            let node = lab.nodes[0]
            let (server, lan) = (try node.serveNames(), try await ShopLAN(behind: node))
            try node.publish("db")
            try node.addDevice("printer")
            try await lab.enableRoster()
            try node.leasectl.must("allow", "all", "all", "tcp/80")
            try node.leasectl.must("allow", "all", "all", "--remove")
            try await waitUntil("names are diverted", node.namespace.shell("nft list tables").output) {
                $0.contains("felt-names")
            }
            try await node.waitForRest()
            try node.namespace.ip("route del default")
            try await node.waitForRest()
            withExtendedLifetime((server, lan)) {}
        }
    }
}
