internal import ControlAPI
internal import Formats
internal import Glibc
internal import TestNeeds
import TestSupport
import Testing

/// Runs a command on a machine with a script for systemctl, which notes each start of feltd.
private func paste(_ command: String, on machine: Machine, startsFeltd: Bool = true) throws -> Command {
    let tools = "\(machine.node.folder)/tools"
    let confinement = try SystemdUnit("feltd.service").confinement.joined(separator: " ")
    let feltd = startsFeltd ? "env FELTD_CONFIG=/etc/felt/feltd.json \(confinement) feltd" : "true"
    let runs = startsFeltd ? "grep -qs '^State:.[^Z]' /proc/$(cat /run/feltd.pid 2>/dev/null)/status" : "true"
    let systemctl = """
        #!/bin/sh
        case "$*" in
        start*feltd.service)
            echo >>\(tools)/starts
            setsid flock --no-fork /run/feltd.lock \(feltd) </dev/null >>\(machine.node.logFile) 2>&1 &
            echo $! >/run/feltd.pid ;;
        stop*feltd | stop*feltd.service | disable*feltd.service)
            flock -n /run/feltd.lock true || { kill $(cat /run/feltd.pid); flock /run/feltd.lock true; } ;;
        is-active*feltd.service) ! flock -n /run/feltd.lock true ;;
        show*SubState*) \(runs) || echo failed ;;
        esac

        """
    try makeFolder(tools)
    try writeText(systemctl, to: "\(tools)/systemctl", mode: 0o755)
    try writeText("#!/bin/sh\ngrep ^feltd: \(machine.node.logFile)\n", to: "\(tools)/journalctl", mode: 0o755)
    try writeText("#!/bin/sh\n", to: "\(tools)/systemd-sysusers", mode: 0o755)
    return try machine.run(["sh", "-c", "mkdir -p /run/systemd/system; PATH=\(tools):$PATH; \(command)"])
}

extension String {
    /// The last command that the text offers for pasting, for a shell that is root's already.
    fileprivate var advice: String {
        let line = split(separator: "\n").last { $0.hasPrefix("  ") && $0.contains("sudo ") }
        return String(line ?? "false").replacing("sudo ", with: "")
    }
}

extension Integration {
    /// `feltd up` on machines whose service is set up already.
    @Suite(.serialized) struct UpAgainTests {
        private func starts(on machine: Machine) throws -> Int {
            try readText("\(machine.node.folder)/tools/starts").count
        }

        @Test func `feltd restarts only if a setting has changed`() async throws {
            let lab = try Lab(nodes: 1)
            let machine = try await Machine(lab.nodes[0])
            let steps = [
                ("feltd up --name hq --join-timeout 0.1", 1), ("feltd up --name hq", 1),
                ("feltd up --metered=false", 1),
                ("feltd up", 1), ("feltd up --name shop", 2),
                // Somebody has edited the file, or an earlier `feltd up` was interrupted.
                ("sed -i s/shop/till/ /etc/felt/feltd.json; feltd up --name till", 3),
            ]
            var previous = 0
            for (command, count) in steps {
                let up = try paste(command, on: machine)
                #expect(up.succeeded, "\(up)")
                #expect(try starts(on: machine) == count, "\(command)")
                #expect(up.output.contains("feltd was not restarted") == (count == previous), "\(up)")
                previous = count
            }
            #expect(try lab.nodes[0].leasectl.members().map(\.node) == ["till"])
            #expect(try !machine.mustRun(["cat", "/etc/felt/feltd.json"]).output.contains("metered"))
        }

        /// A cluster of one, and a second machine that has joined it with `feltd up`.
        private func member(_ flags: String = "") async throws -> (Lab, Machine) {
            let lab = try await Lab.cluster(nodes: 1)
            let machine = try await Machine(lab.addNode())
            let token = try lab.nodes[0].leasectl.must("token").lines[0]
            let up = try paste("echo \(token) | feltd up --join - --name shop \(flags)", on: machine)
            try #require(up.succeeded, "\(up)")
            return (lab, machine)
        }

        private func stored(on machine: Machine) throws -> String {
            try machine.mustRun(["sh", "-c", "cat /etc/felt/*"]).output
        }

        @Test func `a stored relay-ports is left out, and --unset removes it`() async throws {
            let (lab, machine) = try await member()
            let text = #"{"name": "shop", "join": "file:/etc/felt/token", "relay-ports": "51900-51909"}"#
            try writeText(text, to: "\(machine.node.folder)/etc/felt/feltd.json")
            let restart = try paste("systemctl stop feltd.service; systemctl start feltd.service", on: machine)
            try #require(restart.succeeded, "\(restart)")
            try await machine.node.waitReady()
            #expect(machine.node.log.contains("setting-left-out"))
            let (near, far) = (try lab.nodes[0].addPod(), try machine.node.addPod())
            try await waitUntil("the pods reach each other", near.ping(far)) { $0.succeeded }

            let up = try paste("feltd up --unset relay-ports", on: machine)
            #expect(up.succeeded, "\(up)")
            #expect(try !stored(on: machine).contains("relay-ports"))
            let again = try paste("feltd up --relay-ports 51900-51909", on: machine)
            #expect(again.succeeded, "\(again)")
            #expect(try !stored(on: machine).contains("relay-ports"))
        }

        @Test func `a setting that can be seen to fail is refused, and feltd is left alone`() async throws {
            let (lab, machine) = try await member()
            let other = try machine.start(["socat", "-u", "UDP6-RECV:9000", "-"], log: "\(lab.folder)/socat")
            try await waitUntil("the port is taken", machine.mustRun(["ss", "-lun"]).output) { $0.contains(":9000") }
            let before = try stored(on: machine)
            let wrong = [
                "--iface eth9", "--iface-regex ^wlan", "--backend host-gw", "--vni 7", "--subnet 10.9.0.0/24",
                "--bind 192.168.50.99", "--bind :9000", "--key-file /etc/felt/none",
            ]
            for flags in wrong + ["--iface eth9 --dry-run"] {
                let up = try paste("feltd up \(flags)", on: machine)
                #expect(up.status == .exited(1), "\(up)")
                #expect(up.errors.hasSuffix("; feltd was not restarted\n"), "\(up)")
            }
            #expect(try stored(on: machine) == before)
            #expect(try starts(on: machine) == 1)
            try other.stop(SIGKILL)

            // An interface may get its address later, and feltd's own port is not taken.
            try machine.node.namespace.shell("ip link add wlan0 type bridge")
            for flags in ["--iface wlan0", "--iface-regex ^wlan", "--bind \(machine.node.address)"] {
                let up = try paste("feltd up --dry-run \(flags)", on: machine)
                #expect(up.output.contains("would: restart feltd"), "\(up)")
            }
        }

        @Test func `an edited file is never restored, and status warns if it is wrong`() async throws {
            let (lab, machine) = try await member("--allow-from 192.168.50.200 --ip-forward")
            let (host, pod) = (try lab.addHost(), try machine.node.addPod())
            try host.run("ip", "route", "add", pod.address, "via", machine.node.address)
            func hostReachesPod() throws -> Bool {
                try Command.run(host.inside(["ping", "-c", "1", "-w", "2", pod.address])).succeeded
            }
            try await waitUntil("the host is let in", hostReachesPod()) { $0 }
            func edit(_ members: String) throws {
                let text = #"{"name": "shop", "join": "file:/etc/felt/token"\#(members)}"#
                try writeText(text, to: "\(machine.node.folder)/etc/felt/feltd.json")
            }
            try edit("")
            try #require(
                try paste("systemctl stop feltd.service; systemctl start feltd.service", on: machine).succeeded)
            try await waitUntil("the host is shut out", hostReachesPod()) { !$0 }

            for wrong in [#", "ifcae": "eth0""#, #", "iface": "eth9""#, #", "vni": 7"#, #", "bind": ":80""#] {
                try edit(wrong)
                let up = try paste("feltd up", on: machine)
                #expect(up.status == .exited(64), "\(up)")
                #expect(try stored(on: machine).contains(wrong))
                let status = try machine.run(["leasectl", "status"])
                #expect(status.succeeded, "\(status)")
                #expect(status.output.contains("/etc/felt/feltd.json stops feltd at its next start"), "\(status)")
            }
            #expect(try starts(on: machine) == 2)
            #expect(try !hostReachesPod())
            try edit(#", "iface": "eth0", "mtu": 1400"#)
            #expect(try !machine.mustRun(["leasectl", "status"]).output.contains("next start"))
        }

        @Test func `other machines see a broken edit, and --unset mends it`() async throws {
            let (lab, machine) = try await member()
            let hq = lab.nodes[0].leasectl
            func expectWarning(_ isExpected: Bool) async throws {
                try await waitUntil("--strict follows the edit", hq.run("status", "--all", "--strict")) {
                    $0.status == .exited(isExpected ? 5 : 0) && $0.output.contains("next start") == isExpected
                }
                #expect(try hq.run("status", "--all").succeeded)
            }
            try machine.mustRun(["sed", "-i", #"1s/{/{"mtu": 1400,/"#, "/etc/felt/feltd.json"])
            try await expectWarning(false)
            try machine.mustRun(["mv", "/etc/felt/feltd.json", "/etc/felt/saved"])
            try await expectWarning(true)
            try machine.mustRun(["mv", "/etc/felt/saved", "/etc/felt/feltd.json"])
            try await expectWarning(false)
            try machine.mustRun(["sed", "-i", #"1s/{/{"bind": ":80",/"#, "/etc/felt/feltd.json"])
            try await expectWarning(true)

            #expect(try paste("feltd up --bind :81", on: machine).status == .exited(64))
            let mended = try paste("feltd up --unset bind", on: machine)
            #expect(mended.succeeded, "\(mended)")
            try await expectWarning(false)
        }

        /// A pipe whose writer is silent stands for the disk.
        @Test func `feltd keeps answering while its settings cannot be read`() async throws {
            let (lab, machine) = try await member()
            try machine.mustRun(["sh", "-c", "cd /etc/felt; mkfifo pipe; mv pipe feltd.json"])
            let writer = try machine.start(
                ["sh", "-c", "exec 3<>/etc/felt/feltd.json; echo open; exec sleep 100"], log: "\(lab.folder)/writer")
            try await waitUntil("the pipe is open", writer.log) { $0.contains("open") }
            let status = try machine.run(["leasectl", "status"])
            #expect(status.succeeded, "\(status)")
            let all = try lab.nodes[0].leasectl.run("status", "--all")
            #expect(all.succeeded, "\(all)")
            try writer.stop(SIGKILL)
        }

        @Test func `status and feltd agree on whether a token may lead into another cluster`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let machine = try await Machine(lab.addNode())
            try #require(try paste("feltd up --name shop --join-timeout 0.1", on: machine).succeeded)
            let token = try lab.nodes[0].leasectl.must("token").lines[0]
            try machine.mustRun(["sed", "-i", #"1s/{/{"join": "\#(token)",/"#, "/etc/felt/feltd.json"])
            #expect(try !machine.mustRun(["leasectl", "status"]).output.contains("next start"))
            try machine.node.addPod()
            try await waitUntil("status warns", machine.run(["leasectl", "status"]).output) {
                $0.contains("next start: the token in --join belongs to another cluster")
            }
            let up = try paste("feltd up", on: machine)
            #expect(up.errors.contains("belongs to another cluster"), "\(up)")
        }

        @Test func `a join that contradicts the cluster leaves no twin, and its advice joins`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let machine = try await Machine(lab.addNode())
            let first = try paste("feltd up --name shop --network 10.99.0.0/16 --join-timeout 0.1", on: machine)
            try #require(first.succeeded, "\(first)")
            let token = try lab.nodes[0].leasectl.must("token").lines[0]
            let refused = try paste("echo \(token) | feltd up --join - --vni 7 --ip-masq", on: machine)
            #expect(refused.status == .exited(1), "\(refused)")
            #expect(refused.errors.advice == "  echo \(token) | feltd up --join - --ip-masq --unset network")

            let alone = try paste("feltd up --unset network", on: machine)
            try #require(alone.succeeded, "\(alone)")
            #expect(try machine.node.leasectl.status().cluster != lab.nodes[0].leasectl.status().cluster)
            let joined = try paste(refused.errors.advice, on: machine)
            #expect(joined.succeeded, "\(joined)")
            try machine.mustRun(["ping", "-c", "1", "-w", "10", lab.nodes[0].addPod().address])
        }

        @Test func `a member refuses the key file of another cluster, and takes that of its own`() async throws {
            let (lab, machine) = try await member()
            try lab.writeKey(to: "\(lab.folder)/wrong")
            let refused = try paste("feltd up --key-file \(lab.folder)/wrong", on: machine)
            #expect(refused.status == .exited(1), "\(refused)")
            #expect(refused.errors.contains("this machine's cluster never had"), "\(refused)")
            #expect(try starts(on: machine) == 1)
            let accepted = try paste("feltd up --key-file \(lab.keyFile)", on: machine)
            #expect(accepted.succeeded, "\(accepted)")
            try machine.mustRun(["ping", "-c", "1", "-w", "10", lab.nodes[0].addPod().address])
        }

        /// Replaces the cluster's key, and writes the new one into a file.
        private func rotateKey(on node: Node, into file: String) throws {
            let old = try node.leasectl.keys().sealing
            let new = try node.leasectl.addKey()
            try node.leasectl.must("key", "use", new.id, "--wait")
            try node.leasectl.must("key", "remove", old, "--wait")
            try writeText(try #require(new.key), to: file)
        }

        @Test func `after a missed rotation, a key file is refused, and the advised token works`() async throws {
            let (lab, machine) = try await member()
            #expect(try paste("systemctl stop feltd.service", on: machine).succeeded)
            try await waitUntil("it is missed", lab.nodes[0].leasectl.status().peers.alive) { $0 == 0 }
            try rotateKey(on: lab.nodes[0], into: "\(lab.folder)/current")
            let refused = try paste("feltd up --key-file \(lab.folder)/current", on: machine)
            let advice = try #require(refused.errors.firstMatch(of: /`echo TOKEN (.*)`/), "\(refused)").1

            let current = try lab.nodes[0].leasectl.keys().sealing
            let token = try lab.nodes[0].leasectl.must("token").lines[0]
            let up = try paste("echo \(token) \(advice)", on: machine)
            #expect(up.succeeded, "\(up)")
            try machine.mustRun(["ping", "-c", "1", "-w", "10", lab.nodes[0].addPod().address])
            try await lab.waitKeys([lab.nodes[0]], sealing: current, holding: [current])
            try await waitUntil("it has caught up", machine.node.leasectl.keys().keys.map(\.id)) { $0 == [current] }
        }

        @Test func `a machine that has left is told to use a token, and carries no key between clusters`() async throws
        {
            let (lab, machine) = try await member()
            let other = try lab.addNode()
            try lab.writeKey(to: "\(lab.folder)/other")
            other.options = DaemonOptions()
            other.options.keyFile = "\(lab.folder)/other"
            try await other.bringUp()
            let keys = try [lab.nodes[0], other, other].map { [try $0.leasectl.keys().sealing] }
            let token = try other.leasectl.must("token").lines[0]
            #expect(try paste("feltd up --key-file \(lab.keyFile) && leasectl leave --wait", on: machine).succeeded)

            let refused = try paste("feltd up --key-file \(lab.folder)/other --join \(other.address)", on: machine)
            #expect(refused.errors.contains("echo TOKEN"), "\(refused)")
            let moved = try paste("echo \(token) | feltd up --join -", on: machine)
            #expect(moved.succeeded, "\(moved)")
            #expect(moved.output.contains("Note: this machine ignores a key in its key file"), "\(moved)")
            try machine.mustRun(["ping", "-c", "1", "-w", "10", other.addPod().address])
            #expect(try [lab.nodes[0], other, machine.node].map { try $0.leasectl.keys().keys.map(\.id) } == keys)
        }

        @Test func `doctor's advice for a lost key file keeps the machine in its cluster`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let machine = try await Machine(lab.addNode())
            let join = "feltd up --name shop --key-file /etc/key --join \(lab.nodes[0].address)"
            let steps = "cp -p \(lab.keyFile) /etc/key; \(join); rm /etc/key; feltd up --mtu 1400 && leasectl doctor"
            let doctor = try paste(steps, on: machine)
            let advice = try #require(doctor.output.firstMatch(of: /restore the file[^`]*`([^`]*)`/), "\(doctor)").1
            let up = try paste(String(advice), on: machine)
            #expect(up.succeeded, "\(up)")
            try machine.mustRun(["ping", "-c", "1", "-w", "10", lab.nodes[0].addPod().address])
        }

        @Test func `the manual brings back a machine that has removed the cluster's key`() async throws {
            let (lab, machine) = try await member()
            let before = try machine.node.leasectl.status()
            let current = try machine.node.leasectl.keys().sealing
            // Release 0.5.1 did this to a machine with a wrong key file.
            try lab.nodes[0].stop()
            try await waitUntil("it is alone", machine.node.leasectl.status().peers.alive) { $0 == 0 }
            try rotateKey(on: machine.node, into: "\(lab.folder)/wrong")
            try await lab.nodes[0].bringUp()

            let token = try lab.nodes[0].leasectl.must("token").lines[0]
            let steps = try DocumentationBlock.labelled("wrong key")[0].text.replacing("TOKEN", with: token)
            let back = try paste("set -e\n\(steps)", on: machine)
            #expect(back.succeeded, "\(back)")
            try machine.mustRun(["ping", "-c", "1", "-w", "10", lab.nodes[0].addPod().address])
            #expect(try machine.node.leasectl.status().nodeID == before.nodeID)
            #expect(try machine.node.leasectl.status().lease == before.lease)
            for node in lab.nodes { #expect(try node.leasectl.keys().keys.map(\.id) == [current]) }
        }

        @Test func `a subnet that is taken is named with its holder, and a free one is used`() async throws {
            let (lab, machine) = try await member()
            let taken = try #require(try lab.nodes[0].leasectl.status().lease)
            let up = try paste("feltd up --subnet \(taken)", on: machine)
            #expect(up.succeeded, "\(up)")
            #expect(up.output.contains("Warning: --subnet \(taken) is taken by n1."), "\(up)")
            let free = try lab.freeSubnet()
            let moved = try paste("feltd up --subnet \(free)", on: machine)
            #expect(moved.output.hasPrefix("shop has the subnet \(free)"), "\(moved)")
            #expect(!moved.output.contains("Warning"), "\(moved)")
        }

        @Test func `a machine that has left says so at once, and its advice returns`() async throws {
            let (lab, machine) = try await member()
            try machine.mustRun(["leasectl", "leave", "--wait"])
            var advice: Substring = ""
            for command in ["feltd up", "feltd up --mtu 1400"] {
                let start = ContinuousClock.now
                let up = try paste(command, on: machine)
                #expect(ContinuousClock.now - start < .seconds(30))
                #expect(up.status == .exited(1), "\(up)")
                advice = try #require(up.errors.firstMatch(of: /has left its cluster.*`sudo (.*)`/), "\(up)").1
            }
            #expect(try paste("\(advice) && feltd up", on: machine).succeeded)
            try machine.mustRun(["ping", "-c", "1", "-w", "10", lab.nodes[0].addPod().address])
        }

        @Test func `two commands at once both store their setting`() async throws {
            let (_, machine) = try await member()
            let both = try paste("feltd up --mtu 1400 & feltd up --ip-masq && wait $!", on: machine)
            #expect(both.succeeded, "\(both)")
            let file = try readText(machine.node.subnetFile)
            #expect(file.contains("FLANNEL_MTU=1400"))
            #expect(file.contains("FLANNEL_IPMASQ=true"))
        }

        @Test func `a member needs no token, and a new machine does`() async throws {
            let (lab, machine) = try await member()
            let pod = try lab.nodes[0].addPod()
            for damage in [": >/etc/felt/token", "head -c 90 /dev/zero >/etc/felt/token", "rm /etc/felt/token"] {
                let up = try paste("\(damage); systemctl stop feltd.service; feltd up", on: machine)
                #expect(up.succeeded, "\(up)")
                #expect(up.output.contains(#"Note: "join" in /etc/felt/feltd.json"#), "\(up)")
                try machine.mustRun(["ping", "-c", "1", "-w", "10", pod.address])
            }
            let fresh = try paste("systemctl stop feltd.service; rm /var/lib/felt/*; feltd up", on: machine)
            #expect(fresh.status == .exited(64), "\(fresh)")
        }

        @Test(arguments: [("10.244.0.0/16", Backend.vxlan), ("10.99.0.0/16", .vxlan), ("10.244.0.0/16", .hostGateway)])
        func `a running machine that has left joins another cluster`(network: String, backend: Backend) async throws {
            let (lab, machine) = try await member()
            let other = try lab.addNode()
            other.options = DaemonOptions()
            other.options.network = network
            other.options.backend = backend
            try await other.bringUp()
            let join = "echo \(try other.leasectl.must("token").lines[0]) | feltd up --join -"
            try writeText("docker shops\n", to: "\(machine.node.stateFolder)/runtime-network")
            #expect(try !paste("feltd up", on: machine).output.contains("leasectl network"))
            let early = try paste(join, on: machine)
            #expect(early.errors.contains("leasectl leave"), "\(early)")
            let moved = try paste("leasectl leave --wait && \(join) --dry-run && \(join)", on: machine)
            #expect(moved.succeeded, "\(moved)")
            #expect(moved.output.advice == "  leasectl network docker --name shops", "\(moved)")
            #expect(try starts(on: machine) == 2)
            try machine.mustRun(["ping", "-c", "1", "-w", "10", other.addPod().address])
            #expect(try lab.nodes[0].leasectl.must("list").lines.allSatisfy { !$0.contains("shop") })
        }

        @Test func `a member that pastes an invitation is told how to get its groups`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let admin = lab.nodes[0]
            try await lab.enableRoster()
            let machine = try await Machine(lab.addNode())
            func line(_ group: String) throws -> String {
                let command = try #require(try admin.leasectl.changeRoster("invite", "--group", group).command)
                return command.replacing("sudo ", with: "") + " --name shop1"
            }
            let first = try line("north")
            #expect(try !paste(first, on: machine).output.contains("member already"))
            try await waitUntil("it is listed", machine.node.leasectl.roster().machines.last?.state) { $0 == .listed }
            let repeated = try paste(first, on: machine)
            #expect(try starts(on: machine) == 1, "\(repeated)")

            let second = try line("shops")
            let up = try paste(second, on: machine)
            #expect(up.output.contains("has not put it into shops"), "\(up)")
            let fix = try #require(up.output.firstMatch(of: /sudo leasectl (node groups .*)/), "\(up)").1
            #expect(try admin.leasectl.run(fix.split(separator: " ").map(String.init)).succeeded)
            #expect(try admin.leasectl.roster().machines.last?.groups == ["north", "shops"])
            #expect(try !paste(second, on: machine).output.contains("member already"))
        }

        @Test func `a shop that was given the recovery line says so, and joins with an invitation`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let admin = lab.nodes[0]
            try await lab.enableRoster()
            let machine = try await Machine(lab.addNode())
            func line(_ words: String...) throws -> String {
                let printed = try #require(try admin.leasectl.run(words).lines.last)
                return printed.replacing("sudo feltd up", with: "feltd up --name shop1")
            }
            let recovery = try line("access", "recovery-line")
            #expect(recovery.contains("--join - # RECOVERY LINE"))
            let mistaken = try paste(recovery, on: machine)
            #expect(mistaken.succeeded, "\(mistaken)")
            #expect(mistaken.output.hasPrefix("This machine has NOT joined: it was given the recovery line"))

            let joined = try paste(try line("invite"), on: machine)
            #expect(joined.output.contains("It was given the invitation"), "\(joined)")
            try machine.mustRun(["ping", "-c", "1", "-w", "10", admin.addPod().address])
        }

        /// The fake feltd is refused after more and more connections, so the refusal arrives between any two
        /// of the command's questions. A restored machine has a roster, and a fresh one has none.
        @Test(arguments: [nil, 7] as [UInt64?])
        func `the recovery line has one exit status, whenever the refusal arrives`(version: UInt64?) async throws {
            let lab = try await Lab.cluster(nodes: 1)
            try await lab.enableRoster()
            let line = try #require(try lab.nodes[0].leasectl.changeRoster("access", "recovery-line").recoveryLine)
            let machine = try await Machine(lab.addNode())
            func answers(refusal: String?) throws -> FakeFeltd.Behaviour {
                let cluster = FakeCluster(size: 1)
                var status = cluster.status
                status.ready = false
                status.access = AccessStatus(admin: nil, version: version, refusal: refusal)
                let answer = ["\"result\":" + (try JSONValue(encoding: status).line)]
                return .answers(cluster.answers.merging(["status": answer]) { $1 })
            }
            let (waiting, refused) = (try answers(refusal: nil), try answers(refusal: "it has no invitation"))
            let fake = try FakeFeltd(waiting, path: "\(machine.node.runFolder)/feltd.sock")
            for questions in 3..<7 {
                fake.become(waiting)
                let turn = fake.connections + questions
                let refusing = Task.detached {
                    while fake.connections < turn, !Task.isCancelled { await Task.yield() }
                    fake.become(refused)
                }
                defer { refusing.cancel() }
                let up = try paste(line.replacing("sudo ", with: ""), on: machine, startsFeltd: false)
                #expect(up.succeeded, "\(up)")
                #expect(up.output.contains("sudo leasectl access recover -"), "\(up)")
            }
        }
    }
}

/// `feltd up` on machines that use WireGuard.
@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.wireGuard)) struct WireGuardUpTests {
    @Test func `feltd up needs no flag to encrypt, refuses VXLAN on a member, and trusts the LAN when it is told to`()
        async throws
    {
        let lab = try Lab(nodes: 2)
        let (hq, shop) = (try await Machine(lab.nodes[0]), try await Machine(lab.nodes[1]))
        func up(_ command: String, on machine: Machine) throws {
            let up = try paste(command, on: machine)
            try #require(up.succeeded, "\(up)")
        }
        try up("feltd up --name n1", on: hq)
        try up("echo \(hq.mustRun(["leasectl", "token"]).lines[0]) | feltd up --join - --name n2", on: shop)
        for node in lab.nodes { try node.addPod() }
        try await lab.expectEncrypted(from: hq.node, to: shop.node)

        let state = ["sh", "-c", "cat /etc/felt/* /run/feltd.pid"]
        let before = try shop.mustRun(state).output
        let refused = try paste("feltd up --backend vxlan", on: shop)
        #expect(refused.status == .exited(1), "\(refused)")
        #expect(refused.errors.contains("would reach nobody"), "\(refused)")
        #expect(try shop.mustRun(state).output == before)

        for machine in [hq, shop] { try up("feltd up --backend auto", on: machine) }
        try await waitRouted(hq.node, shop.node, over: "eth0")
        try up("feltd up --unset backend", on: shop)
        try await waitRouted(hq.node, shop.node, over: "flannel-wg")
        try await lab.expectEncrypted(from: hq.node, to: shop.node)
    }

    @Test func `the site counts its hub, and the hub says that it could not verify a new port`() async throws {
        let lab = try Lab(nodes: 2)
        try lab.putBehindNAT(lab.nodes[1])
        let hub = try await Machine(lab.nodes[0])
        let site = try await Machine(lab.nodes[1])
        let first = try paste("feltd up --name hq --backend wireguard --join-timeout 0.1", on: hub)
        try #require(first.succeeded, "\(first)")
        let token = try hub.mustRun(["leasectl", "token"]).lines[0]
        for command in ["echo \(token) | feltd up --join - --name shop --metered", "feltd up --ip-masq"] {
            let up = try paste(command, on: site)
            #expect(up.output.contains(" and reaches 1 other machine."), "\(up)")
            #expect(!up.output.contains("could not verify"), "\(up)")
            try await waitUntil("the site has a contact") {
                let status: StatusInfo = try site.node.leasectl.decode(["status"])
                return status.uplink?.contact == "hq" ? nil : "the contact hq"
            }
        }

        let moved = try paste("feltd up --bind :9473", on: hub)
        #expect(moved.succeeded, "\(moved)")
        #expect(!moved.output.contains(" and reaches "), "\(moved)")
        #expect(moved.output.contains("Warning: could not verify"), "\(moved)")
        #expect(moved.output.advice == "  feltd up --unset bind")
        #expect(try paste(moved.output.advice, on: hub).succeeded)
        let pod = try lab.nodes[0].addPod()
        try site.mustRun(["ping", "-c", "1", "-w", "50", pod.address])
    }
}
