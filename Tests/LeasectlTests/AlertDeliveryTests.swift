import Glibc
import POSIX
import TestSupport
import Testing

@testable import ControlAPI

/// `leasectl alert` as a process, with real commands.
@Suite final class AlertDeliveryTests {
    private var cluster = WatchedCluster()
    private let folder: String

    init() throws {
        var template = Array("/tmp/felt-alert-XXXXXX".utf8CString)
        folder = String(cString: try #require(mkdtemp(&template)))
    }

    deinit {
        for name in Files.entries(of: folder) { unlink("\(folder)/\(name)") }
        rmdir(folder)
    }

    /// Kills the watcher after its first heartbeat or failed delivery.
    /// - Returns: its log.
    private func watch(sending command: String = "cat >>inbox") throws -> String {
        let feltd = try cluster.serve()
        defer { feltd.stop() }
        unlink("\(folder)/beat")
        var watcher = try ChildProcess([
            LeasectlRun.program, "alert", "--socket", feltd.path, "--state-dir", folder, "--after", "0",
            "--run", "cd \(folder); \(command)", "--heartbeat", "touch \(folder)/beat",
        ])
        for _ in 0..<1_200 {
            if Files.exists("\(folder)/beat") { break }
            if watcher.errorText.contains("trying again") { break }
            if watcher.wait(until: .now + .milliseconds(50)) { break }
        }
        return watcher.errorText
    }

    @Test func `restarts lose neither a message nor an open fault, and the log has no secret`() throws {
        cluster.liveness[2] = .unreachable
        let log = try watch(sending: "echo SECRET; echo SECRET >&2; exit 7")
        #expect(log.contains("exited with 7"))
        #expect(!log.contains("SECRET"))
        #expect(!Files.exists("\(folder)/beat"))
        #expect(try watch() == "leasectl: sent: Felt: shop2 does not answer\n")
        #expect(try watch() == "")
        #expect(Files.exists("\(folder)/beat"))
        cluster.liveness = [:]
        #expect(try watch() == "leasectl: sent: Felt: shop2 recovered\n")
        #expect(try InputFile.text("\(folder)/inbox").ranges(of: "Felt: ").count == 2)
    }

    @Test func `a damaged state file does not stop the alerts`() throws {
        try Files.write(Array("{".utf8), to: "\(folder)/alerts.json")
        cluster.liveness[2] = .left
        #expect(try watch().contains("sent: Felt: shop2 is stopped"))
    }

    @Test func `--test shows the command's error`() throws {
        let run = try cluster.run(["alert", "--test", "-o", "json", "--run", "cat >&2; exit 22"])
        #expect(run.status == 1)
        #expect(run.errors.hasPrefix(#"{"text":"Felt: test from shop1\"#))
        #expect(run.errors.hasSuffix("exited with 22\n"))
    }

    @Test func `a metered machine does not watch`() throws {
        cluster.metered[1] = 0
        #expect(try watch().contains("on an unmetered machine"))
    }
}
