import TestNeeds
import Testing

extension Integration {
    /// Files near the limit of 64 MiB, with 256 MiB of address space.
    @Suite(.serialized, .needs(.releaseBuild)) struct LargeImportTests {
        private static let writer = #"""
            import base64, json, sys
            own = {"/n/config": '{"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}}'}
            dump = own | {f"/other/{n}": "x" * 46_000 for n in range(1_000)}
            def coded(text): return base64.b64encode(text.encode()).decode()
            def repeated(item): return '{"a": [' + ",".join([item] * (66_000_000 // (len(item) + 1))) + "]}"
            with open(sys.argv[1], "w", encoding="utf-8") as file: file.write(eval(sys.argv[2]))
            """#

        @Test(
            arguments: [
                (#""\ufeff" + "".join(f"{key}\n{value}\n" for key, value in dump.items())"#, nil),
                (
                    "json.dumps({'kvs': [{'key': coded(key), 'value': coded(value)} for key, value in dump.items()]})",
                    nil
                ),
                ("repeated('[0]')", "750000 values"),
                ("repeated(json.dumps({'k' * 40: 'v' * 40}))", "too much memory"),
                ("repeated(json.dumps('x' * 4_000 + chr(10)))", "too much memory"),
                ("repeated('1' * 65_000_000)", "4 MiB"),
                ("json.dumps({f'{n:030}': 0 for n in range(850_000)})", "100000 keys"),
                ("' ' * 68_000_000", "64 MiB"),
            ] as [(String, String?)])
        func `a large file is imported, or refused with the limit that it exceeds`(content: String, limit: String?)
            throws
        {
            let lab = try Lab(nodes: 1)
            let (node, file) = (lab.nodes[0], "\(lab.folder)/dump")
            try Command.mustRun(["/usr/bin/python3", "-c", Self.writer, file, content])
            let words = ["import", "--dry-run", "--format", "flannel-etcd", "--settings-only", file]
            let run = try Command.run(
                node.namespace.inside(["prlimit", "--as=\(256 << 20)"] + node.leasectl.base + words),
                limit: .seconds(240))
            #expect(run.status == .exited(limit == nil ? 0 : 64), "\(run.errors.suffix(300))")
            #expect(run.report.contains(limit ?? "10.244.0.0/16"))
        }
    }
}
