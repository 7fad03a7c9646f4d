internal import Problems
import Testing

extension Integration {
    /// Settings and codes that have no effect any more, but may be stored on a machine that is upgraded.
    @Suite(.serialized) struct RetiredNameTests {
        @Test func `machines with --relay-ports or its variable start and route`() async throws {
            let lab = try Lab(nodes: 2)
            lab.nodes[0].options.extra = ["--relay-ports", "51900-51909"]
            lab.nodes[1].options.environment["FELTD_RELAY_PORTS"] = "51900-51909"
            try await lab.startCluster()
            for node in lab.nodes {
                #expect(node.log.contains("setting-left-out"), "\(node.name)")
                try node.addPod()
            }
            try await waitUntil("every pod reaches every other", lab.pingMatrix()) { $0.isEmpty }
        }

        @Test func `status and alert accept --ignore :rules-ignored, and still report a fault`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (ignore, inbox) = (["--ignore", ":rules-ignored"], "\(lab.folder)/inbox")
            try shop.addPod()
            try shop.namespace.set("net/ipv4/conf/cni0/forwarding", to: "0")
            try await hq.expectProblems([.forwarding], on: shop)
            let all = try hq.leasectl.run(["status", "--all"] + ignore)
            #expect(all.status == .exited(5), "\(all)")

            try writeText("", to: inbox)
            let words = ["alert", "-o", "json", "--after", "1m", "--run", "cat >>\(inbox)"] + ignore
            let watcher = try BackgroundProcess(try hq.leasectl.base + words, log: "\(lab.folder)/alert")
            try await waitUntil("the alert arrives", within: .seconds(150)) {
                try readText(inbox).contains("forwarding-off") ? nil : watcher.log
            }
        }
    }
}
