import Addressing
import ControlAPI
import Formats
import POSIX
import Problems
import Testing

@Suite struct FixTests {
    private let root = OperatorShell()
    private let user = OperatorShell(usesSudo: true)

    @Test func `each machine's command names that machine's own instance`() throws {
        let hub = OperatorShell(instance: try Instance(parsing: "shop"))
        let peers = [Fix.Peer(node: "a", host: "192.0.2.1"), Fix.Peer(node: "b", host: "192.0.2.2", instance: "hq")]
        #expect(
            Fix.doctor.on(peers, andHere: true).text(for: hub)
                == "leasectl --instance shop doctor; ssh 192.0.2.1 leasectl doctor; "
                + "ssh 192.0.2.2 leasectl --instance hq doctor")
        #expect(Fix.run(.restart).on(peers[1]).text(for: root) == "ssh 192.0.2.2 systemctl restart feltd@hq")
    }

    @Test func `a step of a trace words its fix for the operator's shell`() throws {
        var step = TraceStep("route", expected: "a route", actual: nil, problem: "it is missing", fix: .doctor)
        step.wordFix(for: OperatorShell(instance: try Instance(parsing: "shop"), usesSudo: true))
        #expect(step.remedy == "sudo leasectl --instance shop doctor")
    }

    @Test func `feltd up is never run for a named instance`() throws {
        let fix = Fix.run("\(.up) --ipv6")
        #expect(fix.text(for: user) == "sudo feltd up --ipv6")
        #expect(fix.text(for: OperatorShell(instance: try Instance(parsing: "shop"))).hasPrefix("# restart "))
        #expect(fix.on(Fix.Peer(node: "b", host: "192.0.2.2", instance: "hq")).text(for: root).hasPrefix("# on b: "))
    }

    @Test func `a command for a machine without an address is a comment of one line, after those for the others`() {
        let peers = [Fix.Peer(node: "far\nreboot", instance: "$(id)"), Fix.Peer(node: "near", host: "192.0.2.3")]
        #expect(
            Fix.doctor.on(peers).text(for: root) == "ssh 192.0.2.3 leasectl doctor   # on far_reboot: leasectl doctor")
    }

    @Test func `only a command that needs root gets sudo`() {
        #expect(Fix.run("ip route", needsRoot: false).text(for: user) == "ip route")
        #expect(
            Fix.byHand("correct it, then run: \(.restart)").text(for: user).hasSuffix("sudo systemctl restart feltd"))
    }

    /// The scripts stand in for ssh and sudo. `role` prints who runs it.
    @Test(arguments: [false, true])
    func `an ordinary user's paste runs every part of the command as root`(isRemote: Bool) throws {
        let folder = "/tmp/felt-cure-\(UInt64.random(in: .min ... .max))"
        try Files.makeDirectories(folder)
        defer { _ = try? ChildProcess.run(["rm", "-rf", folder], limit: .seconds(10)) }
        let scripts = [
            "sudo": #"ROLE=root exec "$@""#, "ssh": #"[ "$1" = -t ] && shift 2 && exec sh -c "$*""#,
            "role": #"echo "${ROLE:-user} $*""#,
        ]
        for (name, text) in scripts {
            try Files.write(Array("#!/bin/sh\n\(text)\n".utf8), to: "\(folder)/\(name)", mode: 0o755)
        }
        let cases: [(command: Wording, output: String)] = [
            ("role 'a  b'", "root a  b\n"), ("role a && role 'b; c'", "root a\nroot b; c\n"),
            ("role \"$(role a)\" | cat", "root root a\n"), ("if role a; then role b; fi", "root a\nroot b\n"),
        ]
        for (command, output) in cases {
            let fix = Fix.run(command, note: "it's a note").on(isRemote ? Fix.Peer(node: "b", host: "b") : nil)
            let line = "PATH=\(folder):/usr/bin:/bin; \(fix.text(for: user))"
            #expect(try ChildProcess.run(["sh", "-c", line], limit: .seconds(10)).output == output, "\(line)")
        }
    }

    @Test func `a fix keeps its terms in JSON`() throws {
        let fix = Fix.run("\(.leasectl) doctor", note: "or \(.restart)").on(Fix.Peer(node: "b", instance: "hq"))
        #expect(try JSONLine.decode(Fix.self, from: JSONLine.encode(fix)) == fix)
    }
}
