internal import Addressing
internal import Glibc
import Testing

extension Integration {
    /// `leasectl backup`, `export`, `import` and `db check` on real databases, with feltd up and down.
    @Suite(.serialized) struct StoreCommandTests {
        /// Peers' records are stored some seconds after they arrive.
        private func waitUntilStored(_ records: Int, _ node: Node) async throws {
            try await waitUntil(
                "\(node.name) has stored \(records) records", node.leasectl.run("-o", "json", "db", "check")
            ) {
                $0.succeeded && $0.output.contains("\"records\": \(records)")
            }
            // A peer's first record has no claim yet.
            try await node.waitStored()
        }

        @Test func `a backup made while feltd runs is complete, has no key, and restores the peers`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            try await waitUntilStored(2, node)
            let copy = "\(node.folder)/copy/felt.db"
            try makeFolder("\(node.folder)/copy")
            #expect(try node.leasectl.run("backup", "--dry-run", copy).succeeded && !fileExists(copy))
            try node.leasectl.must("backup", copy)
            #expect(try node.leasectl.run("backup", copy).status == .exited(5), "never over another file")
            let restored = Leasectl(socket: "/nonexistent", database: copy)
            #expect(try restored.list().map(\.subnet) == node.leasectl.list().map(\.subnet))
            try restored.must("db", "check")
            #expect(try Command.mustRun(["sqlite3", copy, "SELECT count(*) FROM keys"]).lines == ["0"])
            let refused = try node.leasectl.run("import", copy)
            #expect(refused.status == .exited(64) && refused.errors.contains(copy), "\(refused)")
        }

        @Test func `paths may begin with two slashes`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let copy = "/\(lab.folder)/copy.db"
            try lab.nodes[0].leasectl.must("backup", copy)
            try Leasectl(socket: "/nonexistent", database: copy).must("db", "check")
        }

        @Test func `another node of the cluster can import an export, and a changed record is refused`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (source, target) = (lab.nodes[0], lab.nodes[1])
            try await waitUntilStored(2, source)
            let document = "\(source.folder)/export.json"
            try source.leasectl.must("export", document)
            #expect(try target.leasectl.run("import", document).status == .exited(5), "feltd runs")
            let subnets = try target.leasectl.list().map(\.subnet)
            try target.stop()
            try Command.mustRun(["sh", "-c", "rm \(target.stateFolder)/felt.db*"])
            let plan = try target.leasectl.run("import", "--dry-run", document)
            #expect(plan.succeeded && plan.output.contains("would take"), "\(plan)")
            #expect(!fileExists("\(target.stateFolder)/felt.db"))
            try target.leasectl.must("import", document)
            let again = try target.leasectl.run("import", document)
            #expect(again.succeeded && again.output.contains("nothing to do"), "\(again)")
            #expect(try target.leasectl.list().map(\.subnet) == subnets)
            let text = try readText(document)
            try writeText(String(text.map { $0 == "A" ? "B" : $0 }), to: "\(source.folder)/bad.json")
            let bad = try target.leasectl.run("import", "\(source.folder)/bad.json")
            #expect(bad.status == .exited(64) && bad.errors.contains("records[0]"), "\(bad)")
            try await target.bringUp()
            try await lab.waitConverged()
        }

        @Test func `nodes move from flannel one at a time and keep their subnets`() async throws {
            let lab = try Lab(nodes: 2)
            let document = "\(lab.folder)/etcd"
            try writeText(
                """
                /coreos.com/network/config
                { "Network": "10.9.0.0/16",
                  "Backend": {"Type": "vxlan", "VNI": 7} }
                /coreos.com/network/subnets/10.9.41.0-24
                {"PublicIP":"192.168.50.1","PublicIPv6":null,"BackendType":"vxlan","BackendData":\
                {"VNI":7,"VtepMAC":"c6:00:00:00:00:01"}}
                /coreos.com/network/subnets/10.9.42.0-24
                {"PublicIP":"192.168.50.2","PublicIPv6":null,"BackendType":"vxlan","BackendData":\
                {"VNI":7,"VtepMAC":"c6:00:00:00:00:02"}}

                """, to: document)
            lab.configure {
                $0.network = nil
                $0.backend = nil
            }
            for (node, subnet) in zip(lab.nodes, ["10.9.41.0/24", "10.9.42.0/24"]) {
                let taken = try node.leasectl.must("import", "--format", "flannel-etcd", document)
                #expect(taken.output.contains("pin \(subnet)"), "\(taken)")
                try await node.bringUp()
                #expect(try node.leasectl.status().lease == subnet)
                let mac = try KernelState.linkAddress("flannel.7", in: node.namespace)
                #expect(mac == "c6:00:00:00:00:0\(node.index)")
            }
            try await lab.waitConverged(backend: .vxlan, device: "flannel.7")
            #expect(try lab.nodes[0].leasectl.list().allSatisfy { $0.class == "static" })
            try await waitUntilStored(2, lab.nodes[0])
            // The last two lines belong to the second machine and are unchanged.
            let back = try lab.nodes[0].leasectl.run("export", "--format", "flannel-etcd").lines
            #expect(try back.suffix(2) == trimmedLines(readText(document)).suffix(2))
            try lab.nodes[0].stop()
            let stranger = try lab.nodes[0].leasectl.run([
                "import", "--format", "flannel-etcd", "--public-ip", "192.168.50.9", "--dry-run", document,
            ])
            #expect(stranger.status == .exited(4) && stranger.errors.contains("192.168.50.2"), "\(stranger)")
        }
    }
}
