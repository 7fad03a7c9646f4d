internal import FoundationEssentials
internal import Glibc
import Testing

extension Integration {
    /// Logs, process lists, metrics and files that an operator shares must reveal no key.
    @Suite(.serialized) struct SecretTests {
        @Test func `secrets are in no log, process argument, environment, answer, metric or bundle`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let web = try await WebServer(beside: node)
            let secrets = try secrets(of: lab)
            func check(_ text: String, _ place: String) {
                for secret in secrets { #expect(!text.contains(secret), "\(place) has a secret") }
            }
            for words in [
                ["status"], ["members"], ["list"], ["events"], ["routes"], ["doctor"], ["key", "list"],
                ["db", "check"],
            ] {
                for format in ["table", "json"] {
                    check(try node.leasectl.run(["-o", format] + words).report, words.joined(separator: " "))
                }
            }
            check(try node.leasectl.must("export").output, "export")
            let backup = "\(lab.folder)/backup.db"
            try node.leasectl.must("backup", backup)
            // The dump has binary values in hexadecimal.
            let dump = try Command.mustRun(["sqlite3", backup, ".dump"]).output
            check(dump + dump.lowercased(), "the backup")
            let archive = "\(lab.folder)/bundle.tar"
            try node.leasectl.must("bundle", archive)
            let files = try Command.mustRun(["tar", "tf", archive]).lines
            #expect(files.contains("felt-bundle/kernel/routes.txt") && files.count > 15, "\(files)")
            let bundle = try Command.mustRun(["tar", "xOf", archive]).output
            #expect(bundle.contains("10.244.0.0/16") && bundle.contains("flannel.1"))
            check(bundle, "bundle")
            for page in ["/", "/metrics", "/api/status", "/api/leases", "/api/members", "/api/events"] {
                let answer = try web.get(page)
                #expect(answer.status == 200, "\(page)")
                check(answer.body, page)
            }
            check(node.log, "the log")
            check(web.log, "felt-web's log")
            for pid in [try #require(node.daemon).pid, web.pid] {
                check(try readText("/proc/\(pid)/cmdline"), "the arguments of \(pid)")
                check(try readText("/proc/\(pid)/environ"), "the environment of \(pid)")
            }
            check(try Command.mustRun(["ps", "-ww", "-eo", "args"]).output, "the process list")
        }

        @Test func `files with secrets can be read by their owner only`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            node.options.keyFile = nil
            try await node.bringUp()
            for name in ["keys", "keys.copy", "identity", "cluster", "felt.db"]
            where fileExists("\(node.stateFolder)/\(name)") {
                #expect(try fileMode("\(node.stateFolder)/\(name)") == 0o600, "\(name)")
            }
            #expect(fileExists("\(node.stateFolder)/keys") && fileExists("\(node.stateFolder)/identity"))
        }

        /// The cluster's key in every encoding, a token that contains it, and each identity.
        private func secrets(of lab: Lab) throws -> [String] {
            let key = try #require(try readText(lab.keyFile).split(separator: "\n").first.map(String.init))
            let bytes = try #require(Data(base64Encoded: key))
            let plain = key.replacing("=", with: "")
            let token = try #require(try lab.nodes[0].leasectl.must("token").lines.first)
            let identities = try lab.nodes.map { node in
                let line = try readText("\(node.stateFolder)/identity").split(separator: "\n").first {
                    $0.hasPrefix("private-key ")
                }
                return String(try #require(line).dropFirst("private-key ".count))
            }
            return [
                plain, plain.replacing("+", with: "-").replacing("/", with: "_"),
                bytes.map { String($0 >> 4, radix: 16) + String($0 & 15, radix: 16) }.joined(), token,
            ] + identities
        }
    }
}
