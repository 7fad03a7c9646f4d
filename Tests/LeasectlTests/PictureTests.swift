import Addressing
import Documents
import Glibc
import TestSupport
import Testing

@testable import ControlAPI
@testable import Health
@testable import Terminal
@testable import leasectl

/// `leasectl graph`, `top` and `bundle`, and shell completion.
@Suite struct PictureTests {
    @Test(arguments: ["dot", "mermaid", "svg"]) func `graph draws every node, and hostile names do no harm`(
        format: String
    )
        throws
    {
        let feltd = try Sample.feltd()
        let run = try LeasectlRun(["-o", format, "graph", "--socket", feltd.path])
        #expect(run.status == 0, "\(run)")
        #expect(run.output.contains("alpha") && run.output.contains("10.244.200.0/24"), "\(run)")
        #expect(!run.output.contains("\u{1B}"))
        #expect(format != "svg" || run.output.hasSuffix("</svg>\n"))
    }

    @Test func `names cannot escape from their quotes`() throws {
        let member = MemberInfo(
            node: "a\"];<b>&\\", nodeID: "1", address: "192.0.2.1:8473", liveness: .alive, incarnation: 1, version: "")
        let graph = ClusterGraph(Fleet(status: nil, leases: [], members: [member]))
        #expect(graph.dot.contains(#"a\"];<b>&\\\\"#) || graph.dot.contains(#"a\"];<b>&\\"#))
        #expect(graph.mermaid.contains("a&quot;];&lt;b&gt;&amp;"))
        #expect(graph.svg.contains("a&quot;];&lt;b&gt;&amp;"))
    }

    @Test func `top prints one screen without a terminal, and needs one for more`() throws {
        let feltd = try FakeFeltd([
            "list": [#""result":[\#(Sample.alpha),\#(Sample.hostile)]"#], "status": [#""result":\#(Sample.status)"#],
            "members": [#""result":\#(Sample.members)"#], "events": [#""result":[\#(Sample.event)]"#],
        ])
        let once = try LeasectlRun(["top", "--once", "--socket", feltd.path])
        #expect(once.output.contains("alpha") && !once.output.contains("\u{1B}"), "\(once)")
        let live = try LeasectlRun(["top", "--socket", feltd.path])
        #expect(live.status == 64 && live.errors.contains("needs a terminal"), "\(live)")
    }

    @Test(arguments: [(20, 5), (80, 24), (200, 60)]) func `the output of top fits the screen`(width: Int, height: Int) {
        var sample = TopSample()
        sample.members = (0..<200).map {
            MemberInfo(
                node: "node-\u{1B}\($0)", nodeID: "\($0)", address: "192.0.2.1:8473",
                liveness: $0 % 3 == 0 ? .suspect : .alive, incarnation: 1, version: "")
        }
        let lines = sample.lines(after: nil, width: width, height: height).map(\.text)
        // 200 machines fill every screen.
        #expect(lines.count == height)
        #expect(lines.contains { $0.hasPrefix("node-") })
        #expect(lines.allSatisfy { TextWidth.of($0) <= width && !$0.contains("\u{1B}") })
    }

    @Test func `a bundle contains no secret and does not overwrite a file`() throws {
        let feltd = try Sample.feltd()
        let file = "/tmp/felt-bundle-\(getpid())-\(UInt64.random(in: 0 ... .max)).tar"
        defer { unlink(file) }
        let place = ["--socket", feltd.path, "--database", "/tmp/felt-none/felt.db", "--timeout", "0.2"]
        let made = try LeasectlRun(["bundle", file] + place)
        #expect(made.status == 0, "\(made)")
        #expect(try LeasectlRun(["bundle", file] + place).status == 5)
        #expect(try LeasectlRun(["bundle", "--dry-run", file + "2"] + place).output.contains("kernel/routes.txt"))
        let bytes = try DocumentFile.read(file)
        #expect(bytes.count.isMultiple(of: 512))
        #expect(!String(decoding: bytes, as: UTF8.self).contains("felt1-secret"))
    }

    @Test(
        arguments: [
            ("token felt1-AbC_d-9 end", "token [left out] end"),
            ("key=3q2+7w0AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=,", "[left out],"),
            ("\(String(repeating: "0123456789abcdef", count: 4))\n", "[left out]\n"),
            ("\"privateKey\": \"short\"", "[left out]"),
            ("nodeID 0123456789abcdef0123456789abcdef", "nodeID 0123456789abcdef0123456789abcdef"),
            ("/usr/lib/systemd/system/systemd-networkd.service.d/A1b2-and-more.conf", nil),
        ] as [(String, String?)])
    func `text that looks like a secret is removed`(text: String, expected: String?) {
        #expect(Redaction.of(text) == expected ?? text)
    }

    @Test func `a shell completes the names and subnets of the running daemon`() throws {
        let feltd = try Sample.feltd()
        let environment = ["LEASECTL_SOCKET": feltd.path, "SAP_SHELL": "bash", "SAP_SHELL_VERSION": "5"]
        let run = try LeasectlRun(
            ["---completion", "get", "--", "positional@0", "2", "0", "leasectl", "get", ""], environment: environment)
        #expect(run.output.contains("alpha") && run.output.contains("10.244.1.0/24"), "\(run)")
        #expect(!run.output.contains("\u{1B}"))
    }
}
