internal import ControlAPI
import TestSupport
import Testing

extension Integration {
    /// `feltd up` on machines whose service is set up already.
    @Suite(.serialized) struct UpAgainTests {
        /// Runs a command on a machine with a script for systemctl, which notes each start of feltd.
        private func paste(_ command: String, on machine: Machine, startsFeltd: Bool = true) throws -> Command {
            let tools = "\(machine.node.folder)/tools"
            let confinement = try SystemdUnit("feltd.service").confinement.joined(separator: " ")
            let feltd = startsFeltd ? "\(confinement) feltd --config /etc/felt/feltd.json" : "true"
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
            let cure = try #require(up.output.firstMatch(of: /sudo leasectl (node groups .*)/), "\(up)").1
            #expect(try admin.leasectl.run(cure.split(separator: " ").map(String.init)).succeeded)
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
