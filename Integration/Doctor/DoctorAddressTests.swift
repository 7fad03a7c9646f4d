import Testing

extension Integration {
    /// The address at which the sites call their one public machine.
    @Suite(.serialized) struct DoctorAddressTests {
        @Test func `a machine behind a port forward is told to publish its address`() async throws {
            let lab = try Lab(nodes: 2)
            try lab.putBehindNAT(lab.nodes[0], .open).goPublic(as: 1)
            try lab.putBehindNAT(lab.nodes[1]).goPublic(as: 2)
            lab.configure { $0.join = ["203.0.113.1"] }
            let (hub, shop) = (lab.nodes[0], lab.nodes[1])
            hub.options.join = []
            try await lab.nodes.bringUp()
            try await waitUntil("status names the flag", hub.leasectl.run("status")) {
                $0.output.contains("--public-ip")
            }
            #expect(try !shop.leasectl.run("status").output.contains("--public-ip"))
            try await lab.administrator.fix("public-ip-missing", saying: ["203.0.113.1"], packets: .among([]))
            try await waitUntil("the shop has the address", shop.leasectl.must("list").output) {
                $0.contains("203.0.113.1")
            }
        }

        @Test func `the only public machine learns that its sites have lost it, and how they find it`() async throws {
            let lab = try Lab(nodes: 3)
            let (hub, shops) = (lab.nodes[0], Array(lab.nodes[1...]))
            try hub.namespace.goPublic(as: 1)
            for (number, shop) in shops.enumerated() { try lab.putBehindNAT(shop).goPublic(as: 10 + number) }
            lab.configure { $0.join = ["203.0.113.1"] }
            hub.options.join = []
            try await lab.nodes.bringUp()
            try hub.namespace.goPublic(as: 2)
            try await waitUntil("doctor names the address", hub.leasectl.run("doctor").output) {
                $0.contains("no machine behind NAT connects to this one at 203.0.113.2")
                    && $0.contains("feltd up --join 203.0.113.2")
            }
            for shop in shops {
                shop.options.join = ["203.0.113.2"]
                try await shop.restart()
            }
            try await waitUntil("the shops are back", hub.leasectl.must("members").lines) {
                $0.count { $0.contains(" alive ") } == 3
            }
        }
    }
}
