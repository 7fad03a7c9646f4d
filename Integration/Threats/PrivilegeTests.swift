internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// The daemons need no more privileges than their systemd units leave them.
    @Suite(.serialized) struct PrivilegeTests {
        @Test func `feltd works with the two capabilities that its unit and the lab leave it`() async throws {
            let unit = try SystemdUnit("feltd.service")
            #expect(unit["CapabilityBoundingSet"] == ["CAP_NET_ADMIN CAP_NET_RAW"])
            let lab = try Lab(nodes: 2)
            for node in lab.nodes { node.options.extra = ["--ip-masq"] }
            try await lab.startCluster()
            for node in lab.nodes {
                let status = try readText("/proc/\(try #require(node.daemon).pid)/status")
                func field(_ name: String) -> Substring? {
                    status.split(separator: "\n").first { $0.hasPrefix(name + ":") }?.dropFirst(name.count + 2)
                }
                // They are numbers 12 and 13 (capabilities(7)).
                for name in ["CapEff", "CapPrm", "CapBnd"] { #expect(field(name) == "0000000000003000", "\(name)") }
                #expect(field("CapAmb") == "0000000000000000" && field("NoNewPrivs") == "1")
                try node.addPod()
            }
            #expect(try lab.pingMatrix() == [])
            try lab.nodes[0].namespace.ip("link del flannel.1")
            try await lab.waitConverged()
            #expect(try lab.nodes[0].namespace.run("nft", "list", "tables").output.contains("felt"))
        }

        @Test(.needs(.systemd, .releaseBuild))
        func `feltd makes no system call that its unit's filter refuses`() async throws {
            let allowed = try SystemdUnit("feltd.service").allowedSystemCalls()
            #expect(allowed.contains("sendmsg") && allowed.contains("fchown") && !allowed.contains("mount"))
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            let trace = "\(node.folder)/trace"
            // -D makes the tracer the child, so that signals reach feltd itself. libdispatch lowers the priority of its
            // background threads. Here that is refused, and they run at the normal priority.
            let refused = "setpriority"
            node.wrapper = ["strace", "-D", "-f", "-qq", "-s", "0", "-e", "inject=\(refused):error=EPERM", "-o", trace]
            node.options.extra = ["--ip-masq", "--control-group", "root"]
            try await lab.startCluster()
            _ = try node.leasectl.addKey()
            try node.namespace.ip("link del flannel.1")
            try await lab.waitConverged()
            #expect(try node.stop() == .exited(0))
            // The trace begins with the program that drops the capabilities, as systemd does before it sets the filter.
            let calls = try readText(trace).split(separator: "\n").compactMap(Self.call)
            let made = Set(calls.dropFirst().drop { $0 != "execve" })
            #expect(made.contains("recvmmsg") || made.contains("recvmsg") || made.contains("recvfrom"), "\(made)")
            #expect(made.subtracting(allowed).subtracting([refused]) == [])
        }

        /// The system call in a line of strace's output: a process id, then `name(arguments`.
        private static func call(_ line: Substring) -> String? {
            let words = line.split(separator: " ", maxSplits: 1)
            guard words.count == 2, let end = words[1].firstIndex(of: "(") else { return nil }
            let name = words[1][..<end].drop { $0 == " " }
            return !name.isEmpty && name.allSatisfy { $0.isLetter || $0.isNumber || $0 == "_" } ? String(name) : nil
        }

        @Test(.needs(.systemd), arguments: [("feltd.service", 25), ("felt-web.service", 15)])
        func `systemd-analyze rates the exposure of each unit as low`(name: String, tenths: Int) throws {
            let options = ["--offline=yes", "--no-pager", "--threshold=\(tenths)"]
            try Command.mustRun(["systemd-analyze", "security"] + options + [SystemdUnit.path(name)])
        }
    }
}
