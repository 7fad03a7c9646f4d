internal import Addressing
internal import Glibc
import Testing

extension Integration {
    /// `leasectl bundle` and `top` with a real daemon.
    @Suite(.serialized) struct DoctorToolTests {
        @Test(arguments: ["doctor --root /nowhere", "bundle -", "trace 10.244.0.1 --probe"])
        func `a slow command shows its progress on a terminal's standard error, and erases it`(command: String)
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let subnet = try lab.nodes[1].subnetEnv().subnet
            let words = command.replacing("10.244.0.1", with: "\(subnet.base)")
            let line = try (node.leasectl.base + [words]).joined(separator: " ") + " >/dev/null"
            func run(_ line: String, _ terminal: String) throws -> String {
                try node.namespace.attempt(["script", "-qec", line, "/dev/null"], environment: ["TERM": terminal])
                    .output
            }
            let erased = "\r\u{1B}[K"
            let shown = try run(line, "xterm")
            #expect(shown.hasPrefix(erased) && shown.contains(" …\(erased)"), "\(shown.debugDescription)")
            #expect(try run("\(line) 2>&1 | cat", "xterm").contains("\u{1B}") == false)
            #expect(try run(line, "dumb").contains("\u{1B}") == false)
        }

        @Test func `doctor is coloured on a terminal, but not with NO_COLOR`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            try node.namespace.set("net/ipv4/ip_forward", to: "0")
            let line = try node.leasectl.base.joined(separator: " ") + " doctor --root /nowhere 2>/dev/null"
            for (environment, isColoured) in [
                (["TERM": "xterm"], true), (["TERM": "xterm", "NO_COLOR": "1"], false), (["TERM": "dumb"], false),
            ] {
                let run = try node.namespace.attempt(["script", "-qec", line, "/dev/null"], environment: environment)
                #expect(run.output.contains("forwarding-off"), "\(run)")
                #expect(run.output.contains("\u{1B}[31;1mWRONG\u{1B}[0m") == isColoured, "\(run)")
                #expect(run.output.contains("\u{1B}") == isColoured, "\(run)")
            }
        }

        @Test func `top fills a terminal, ends by q and by a signal, and restores the screen`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let words = try node.leasectl.base.joined(separator: " ") + " top --interval 0.2"
            let screen = "\(lab.folder)/screen"
            let drawn = "until grep -qsF 10.244. \(screen); do sleep 0.05; done"
            for ending in ["printf q", "kill $(cat \(lab.folder)/pid) >/dev/null; sleep 1"] {
                // The process id must be that of the shell that becomes leasectl, not that of the shell that reads the
                // script.
                let line =
                    ending.contains("kill")
                    ? "sh -c 'echo \\$\\$ >\(lab.folder)/pid; exec \(words)'" : words
                unlink(screen)
                let script = "(\(drawn); \(ending)) | TERM=xterm script -qfec \"\(line)\" \(screen)"
                let run = try node.namespace.attempt(["sh", "-c", script], limit: .seconds(20))
                #expect(run.output.contains("\u{1B}[?1049h"), "\(run.report.debugDescription)")
                #expect(run.output.contains("10.244."), "\(run.report.debugDescription)")
                let restored = try #require(run.output.firstRange(of: "\u{1B}[?25h\u{1B}[?1049l"))
                #expect(!run.output[restored.upperBound...].contains("n2"), "\(run.report.debugDescription)")
            }
        }
    }
}
