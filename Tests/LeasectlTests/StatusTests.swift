import TestSupport
import Testing

@testable import ControlAPI
@testable import Formats
@testable import Problems

/// What `leasectl status` says first.
@Suite struct StatusTests {
    private func run(
        _ flags: String..., in cluster: FakeCluster = FakeCluster(size: 3),
        change: (inout StatusInfo) -> Void = { _ in }
    ) throws -> LeasectlRun {
        var status = cluster.status
        change(&status)
        let answer = ["\"result\":" + (try JSONValue(encoding: status).line)]
        let feltd = try FakeFeltd(cluster.answers.merging(["status": answer]) { $1 })
        return try LeasectlRun(["status", "--socket", feltd.path] + flags)
    }

    /// The lines before the details, as root sees them.
    private func verdict(of run: LeasectlRun) -> [String] {
        run.output.split(separator: "\n", omittingEmptySubsequences: false).prefix { !$0.isEmpty }.map {
            String($0).replacing("sudo ", with: "").replacing("ssh -t", with: "ssh")
        }
    }

    @Test func `a healthy machine says so in one line, and only -o wide shows its internals`() throws {
        let plain = try run()
        #expect(verdict(of: plain) == ["shop1 is working."])
        #expect(plain.status == 0)
        #expect(!plain.output.contains("felt.db"))
        #expect(try run("-o", "wide").output.contains("/var/lib/felt/felt.db, 17 writes"))
    }

    @Test(arguments: ["no traffic is encrypted", nil])
    func `the details always say what is encrypted, and cleartext is no fault`(words: String?) throws {
        let run = try run {
            $0.dataplane.automatic = false
            $0.dataplane.unencrypted = nil
            $0.dataplane.encryption = words
        }
        #expect(run.status == 0)
        let line = try #require(run.output.firstMatch(of: /\nEncryption:? +(.*)/)).1
        #expect(line.hasPrefix(words ?? "unknown"))
    }

    @Test(arguments: [false, true])
    func `a name that a Compose service shares is a warning only if a rule opens it`(isInRule: Bool) throws {
        let run = try run {
            $0.names?.shared = [SharedName(name: "app", service: "blog-app-1", others: ["site"], isInRule: isInRule)]
            $0.codes = nil
        }
        #expect(run.status == 0)
        #expect(run.output.contains("blog-app-1, by its Compose service name, and site") == isInRule, "\(run)")
        #expect(run.output.contains("is working, but:") == isInRule, "\(run)")
    }

    @Test func `each problem has its details, and its fix or the command that finds it`() throws {
        let run = try run {
            $0.store.problem = "the disk is full"
            $0.codes = [.store, .departed]
        }
        let lines = verdict(of: run)
        #expect(
            lines.dropLast() == [
                "shop1 needs repair:", "  It cannot write its store.", "    the disk is full",
                "    do: leasectl doctor", "  It has left the cluster.",
            ])
        #expect(lines.last?.hasPrefix("    do: leasectl reserve self any --wait") == true)
        #expect(run.status == 5)
    }

    @Test func `a missing path has the fix that feltd names`() throws {
        var cluster = FakeCluster(size: 3)
        cluster.blocked = [[0, 2]]
        #expect(
            verdict(of: try run(in: cluster)) == [
                "shop1 needs repair:", "  No path to shop3: VXLAN packets (UDP port 8472) do not arrive at shop3.",
                "    do: ssh 192.168.50.3 leasectl doctor",
            ])
    }

    @Test func `a machine that is off is named, and fails nothing`() throws {
        let run = try run(in: FakeCluster(size: 8))
        #expect(verdict(of: run) == ["shop1 is working, but:", "  shop8: does not answer.", "    do: leasectl doctor"])
        #expect(run.status == 0)
    }

    @Test func `a path without proof does not count as working`() throws {
        let run = try run { $0.paths = PathSummary([.init(node: "shop2", path: PathInfo(.unproven))]) }
        #expect(verdict(of: run) == ["shop1 shows no fault, and 1 path is unproven."])
    }

    @Test func `a change that waits for the kernel does not count as working`() throws {
        let run = try run {
            $0.dataplane.inSync = false
            $0.dataplane.waitingSeconds = 1
        }
        #expect(verdict(of: run) == ["shop1 is updating its routes; ask again in a moment."])
        #expect(run.status == 5)
    }

    @Test(arguments: Problem.all.filter { $0.number != nil && $0 != .noPath })
    func `the verdict agrees with the exit status`(problem: Problem) throws {
        let run = try run { $0.codes = [problem] }
        let lines = verdict(of: run)
        #expect(lines.first == (run.status == 5 ? "shop1 needs repair:" : "shop1 is working, but:"))
        #expect(lines.contains("  It \(problem.text)."))
    }

    @Test func `a healthy fleet is only a table`() throws {
        #expect(try run("--all").output.split(separator: "\n").count == 4)
    }
}
