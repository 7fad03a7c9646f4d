internal import ControlAPI
internal import Glibc
import TestSupport
import Testing

extension Integration {
    /// `feltd up` on machines whose service is set up already.
    @Suite(.serialized) struct UpAgainTests {
        /// Runs a command on a machine with a script for systemctl, which notes each start of feltd.
        private func paste(_ command: String, on machine: Machine, startsFeltd: Bool = true) throws -> Command {
            let tools = "\(machine.node.folder)/tools"
            let confinement = try SystemdUnit("feltd.service").confinement.joined(separator: " ")
            let feltd = startsFeltd ? "env FELTD_CONFIG=/etc/felt/feltd.json \(confinement) feltd" : "true"
            let systemctl = """
                #!/bin/sh
                case "$*" in
                start*feltd.service)
                    echo >>\(tools)/starts
                    setsid flock --no-fork /run/feltd.lock \(feltd) </dev/null >>\(machine.node.logFile) 2>&1 &
                    echo $! >/run/feltd.pid ;;
                stop*feltd.service) flock -n /run/feltd.lock true || { kill $(cat /run/feltd.pid); flock /run/feltd.lock true; } ;;
                is-active*feltd.service) ! flock -n /run/feltd.lock true ;;
                esac

                """
            try makeFolder(tools)
            try writeText(systemctl, to: "\(tools)/systemctl", mode: 0o755)
            try writeText("#!/bin/sh\n", to: "\(tools)/systemd-sysusers", mode: 0o755)
            return try machine.run(["sh", "-c", "mkdir -p /run/systemd/system; PATH=\(tools):$PATH; \(command)"])
        }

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
            (other.options.network, other.options.backend) = (network, backend)
            try await other.bringUp()
            let join = "echo \(try other.leasectl.must("token").lines[0]) | feltd up --join -"
            let early = try paste(join, on: machine)
            #expect(early.errors.contains("leasectl leave"), "\(early)")
            let moved = try paste("leasectl leave --wait && \(join) --dry-run && \(join)", on: machine)
            #expect(moved.succeeded, "\(moved)")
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
