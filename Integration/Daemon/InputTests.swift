internal import Formats
import Testing

extension Integration {
    /// What a running feltd makes of requests, imports and stored settings.
    @Suite(.serialized) struct InputTests {
        private func ask(_ node: Node, _ method: String, _ rest: String) throws -> JSONValue {
            let client = """
                import socket, sys
                client = socket.socket(socket.AF_UNIX)
                client.connect(sys.argv[1])
                client.sendall(sys.argv[2].encode() + b"\\n")
                print(client.makefile().readline())
                """
            let request = #"{"id":1,"method":"\#(method)",\#(rest)}"#
            let run = try node.namespace.run("python3", "-c", client, "\(node.runFolder)/feltd.sock", request)
            return try JSONValue(parsing: run.output.utf8)
        }

        @Test func `a misspelt, deeply nested or dry request changes nothing`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let node = lab.nodes[0]
            let lease = try #require(try node.leasectl.status().lease)
            func nested(_ depth: Int) -> String {
                #""params":\#(String(repeating: #"{"x":"#, count: depth))0\#(String(repeating: "}", count: depth))"#
            }
            #expect(try ask(node, "status", nested(JSONValue.maxDepth - 1))["result"] != nil)
            for rest in [
                #""params":{"dry_run":true}"#, #""dryRun":true"#, #""params":{"subnet":"10.244.9.0/24"}"#,
                #""params":{"dryRun":false,"dryRun":true}"#, #""params":["dryRun"]"#, nested(400), nested(9_000),
            ] {
                #expect(try ask(node, "release", rest)["error"]?["code"] == .string("badRequest"))
            }
            #expect(try node.leasectl.must("list", "self", "--timeout", "1m").output.contains(lease))

            let (old, new) = (try node.leasectl.keys().sealing, try node.leasectl.addKey().id)
            for method in ["keyUse", "keyRemove"] {
                #expect(try ask(node, method, #""params":{"id":"\#(new)","dryRun":true}"#)["result"] != nil)
            }
            #expect(try ask(node, "keyAdd", #""params":{"dryRun":true}"#)["result"] != nil)
            #expect(try ask(node, "keyRemove", #""params":{"id":"\#(old)","dryRun":true}"#)["error"] != nil)
            let keys = try node.leasectl.keys()
            #expect(keys.sealing == old && keys.keys.count == 2)
        }

        @Test func `a machine with state stays in its cluster despite wrong settings, and doctor names them`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 1)
            let node = lab.nodes[0]
            let before = try node.leasectl.status()
            let file = "\(node.folder)/token"
            try writeText("# " + node.leasectl.must("token").output, to: file, mode: 0o600)
            node.options.join = ["file:\(file)"]
            try writeText(" # cluster 00000000000000ab\n" + readText(lab.keyFile), to: lab.keyFile, mode: 0o600)
            try await node.restart()
            let after = try node.leasectl.status()
            #expect(after.cluster == before.cluster && after.lease == before.lease)
            let findings = try node.doctor().findings.filter { $0.id == "setting-tolerated" }
            #expect(findings.map(\.subject) == ["--join", "--key-file"])
            try node.stop()
            try node.wipe()
            #expect(try node.runFeltd().status == .exited(64))
        }

        @Test func `--subnet is checked against the imported network`() async throws {
            let lab = try Lab(nodes: 1)
            let (node, dump) = (lab.nodes[0], "\(lab.folder)/etcd")
            try writeText("/n/config\n" + #"{"Network":"10.50.0.0/16","Backend":{"Type":"vxlan"}}"#, to: dump)
            try node.leasectl.must("import", "--format", "flannel-etcd", "--settings-only", dump)
            node.options.network = nil
            node.options.extra = ["--subnet", "10.244.7.0/24"]
            let refused = try node.runFeltd()
            #expect(refused.status == .exited(64), "\(refused)")
            #expect(refused.report.contains("is not a subnet of network 10.50.0.0/16"), "\(refused)")
            node.options.extra = ["--subnet", "10.50.7.0/24"]
            try await node.bringUp()
            #expect(try node.leasectl.status().lease?.description == "10.50.7.0/24")
        }

        @Test func `flannel's MTU and GBP reach the device through an import from a slow pipe`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            let dump = #"/n/config\n{"Network":"10.244.0.0/16","Backend":{"Type":"vxlan","MTU":1300,"GBP":true}}"#
            let script = "(sleep 1; printf '\(dump)') | \"$@\" import --format flannel-etcd --settings-only /dev/stdin"
            try Command.mustRun(node.namespace.inside(["sh", "-c", script, "sh"] + node.leasectl.base))
            try await node.bringUp()
            let device = try node.namespace.shell("ip -d link show flannel.1").output
            #expect(device.contains("mtu 1250") && device.contains(" gbp"), "\(device)")
            #expect(try readText(node.subnetFile).contains("FLANNEL_MTU=1250"))
        }
    }
}
