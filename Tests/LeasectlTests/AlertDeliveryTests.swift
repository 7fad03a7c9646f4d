import Glibc
import POSIX
import TestSupport
import Testing

@testable import ControlAPI
@testable import Formats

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
    private func watch(sending command: String = "cat >>inbox", _ options: [String] = []) throws -> String {
        let feltd = try cluster.serve()
        defer { feltd.stop() }
        unlink("\(folder)/beat")
        var watcher = try ChildProcess(
            [
                LeasectlRun.program, "alert", "--socket", feltd.path, "--state-dir", folder, "--after", "0",
                "--run", "cd \(folder); \(command)", "--heartbeat", "touch \(folder)/beat",
            ] + options)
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

    @Test func `--test names the expected containers that are missing`() throws {
        cluster.containers[2] = ["db"]
        let expected = ["db.shop2", "till.shop2", "till.shop9"].flatMap { ["--expect", $0] }
        let run = try cluster.run(["alert", "--test", "--run", "true"] + expected)
        #expect(run.status == 0)
        #expect(run.errors.matches(of: /--expect (\S+) is missing/).map(\.1) == ["till.shop2", "till.shop9"])
    }

    @Test func `a reminder lists the open and the ignored faults, and its interval outlasts a restart`() throws {
        let options = ["--remind", "1h", "--ignore", "shop3", "-o", "json"]
        func passAnHour() throws {
            var state = try JSONValue(parsing: Files.read("\(folder)/alerts.json"))
            state["tracker"]?["remindedAt"] = .number(time(nil) - 3_600)
            try Files.write(Array(state.line.utf8), to: "\(folder)/alerts.json")
        }
        #expect(try watch(options) == "")
        try passAnHour()
        #expect(try watch(options) == "")
        cluster.liveness = [2: .unreachable, 3: .left]
        #expect(try watch(options) == "leasectl: sent: Felt: shop2 does not answer\n")
        try passAnHour()
        #expect(try watch(sending: "cat >inbox", options) == "leasectl: sent: Felt: reminder: 1 open, 1 ignored\n")
        #expect(try watch(options) == "")
        let message = try JSONValue(parsing: Files.read("\(folder)/inbox"))
        #expect(message["faults"] == .array([]))
        #expect(message["reminder"]?["ignored"]?.elements.first?["message"] == .string("shop3 is stopped"))
        #expect(message["text"]?.string?.contains("Hidden by --ignore:\nshop3: is stopped\n") == true)
    }

    /// The record has shop2 as down, and the undelivered message about that.
    @Test(arguments: ["efae8c87", "3a6b6ca3"])
    func `the state of an earlier release keeps its message and its open fault`(release: String) throws {
        let recorded = Files.parent(of: Files.parent(of: #filePath)) + "/Recorded/\(release)/alerts.json"
        try Files.write(Files.read(recorded), to: "\(folder)/alerts.json")
        #expect(try watch().matches(of: /sent: Felt: shop2 .*?(answer|forgotten)/).map(\.1) == ["answer", "forgotten"])
    }

    @Test(arguments: [
        ("", true), ("--socket /none", true), ("--ignore shop2 shop4", false), ("--ignore shop2 # closed", false),
        ("--ignore :dwon", false), ("--expect till", false), ("--remind 0", false), ("--expect till.shop2", false),
    ])
    func `the unit is ready only if its options fit, even without feltd`(options: String, isReady: Bool) throws {
        cluster.hasNames = false
        let feltd = try cluster.serve()
        defer { feltd.stop() }
        let manager = Socket.open(AF_UNIX, SOCK_DGRAM)
        defer { close(manager) }
        let address = try #require(UnixSocketAddress(path: "\(folder)/notify"))
        #expect(address.withPointer { bind(manager, $0, $1) } == 0)
        // The first heartbeat or message ends the watcher.
        let words = [
            "alert", "--after", "0", "--run", "kill $PPID", "--heartbeat", "kill $PPID", "--socket", feltd.path,
        ]
        let run = try LeasectlRun(
            words + options.split(separator: " ").map(String.init), environment: ["NOTIFY_SOCKET": address.path])
        var bytes = [UInt8](repeating: 0, count: 64)
        let count = recv(manager, &bytes, bytes.count, Int32(MSG_DONTWAIT))
        #expect(String(decoding: bytes.prefix(max(0, count)), as: UTF8.self) == (isReady ? "READY=1" : ""))
        #expect(run.status == (isReady ? -SIGTERM : 64), "\(run)")
    }

    @Test(arguments: [
        ("true \"URL\"# my phone", true), ("true # my phone", false), (#"true "a# b""#, false),
        ("true URL#top -s", false), ("true $# ${HOME# }", false),
    ])
    func `a comment that systemd has joined to the command gets a note`(command: String, isNoted: Bool) throws {
        let run = try LeasectlRun(["alert", "--test", "--socket", "/none"], environment: ["FELT_ALERT_RUN": command])
        #expect(run.status == 0, "\(run)")
        #expect(run.errors.contains("ends in a comment") == isNoted, "\(run)")
    }

    @Test func `the watcher's commands can notify the service manager too`() throws {
        let feltd = try cluster.serve()
        defer { feltd.stop() }
        let command = "echo $NOTIFY_SOCKET >\(folder)/seen; kill $PPID"
        _ = try LeasectlRun(
            ["alert", "--after", "0", "--run", command, "--heartbeat", command, "--socket", feltd.path],
            environment: ["NOTIFY_SOCKET": "\(folder)/notify"])
        #expect(try Files.read("\(folder)/seen") == Array("\(folder)/notify\n".utf8))
    }

    @Test func `a metered machine does not watch`() throws {
        cluster.metered[1] = 0
        #expect(try watch().contains("on an unmetered machine"))
    }
}
