internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// doctor's advice on a machine that is no member, or no longer one.
    @Suite(.serialized) struct DoctorJoiningTests {
        /// The token in the line that `feltd up` prints on a member.
        private func token(printedOn member: Node) async throws -> String {
            let output = try await Machine(member).mustRun(["feltd", "up"]).output
            return String(try #require(output.firstMatch(of: /echo (\S+) \| sudo feltd up --join -/), "\(output)").1)
        }

        @Test func `a fresh machine is told how to join, and no printed command founds a cluster`() async throws {
            let lab = try Lab(nodes: 2)
            let (first, fresh) = (lab.nodes[0], lab.nodes[1])
            for node in lab.nodes { node.options = DaemonOptions(network: nil, backend: nil) }
            try await first.bringUp()
            #expect(try !fresh.leasectl.run("list").errors.contains("start"))
            let advice = try lab.administrator.find("daemon-down", saying: ["no cluster yet"], isAlone: true, on: fresh)
                .fix
            #expect(advice.contains("only on the first machine of a new one, run `feltd up`"))
            let named = try fresh.doctor(["--instance", "shop"])
            #expect(named.findings.map { $0.fix.contains("feltd up") } == [false], "\(named)")

            // It has tried to join, and nobody has answered.
            try lab.partition([first], [fresh])
            fresh.options.join = try first.leasectl.must("token").lines
            try fresh.start()
            try await waitUntil("it waits", fresh.leasectl.status().state) { $0 == "joining" }
            try fresh.stop()
            try lab.heal()
            fresh.options.join = []
            try await lab.administrator.fix("daemon-down", isAlone: true, on: fresh) { fix, _ in
                #expect(fix == advice)
                #expect(fresh.daemon == nil)
                fresh.options.join = [try await token(printedOn: first)]
                try await fresh.bringUp()
            }
            // The founder has a cluster, and is only started.
            try fresh.stop()
            try first.stop()
            try await lab.administrator.fix("daemon-down", on: first)
        }

        @Test(arguments: [false, true])
        func `a machine that has left says so, and returns`(isManaged: Bool) async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[1]
            if isManaged { try await lab.enableRoster() }
            try node.leasectl.must("leave", "--wait")
            try await lab.administrator.fix("departed", isAlone: true, on: node)
        }

        @Test func `a machine that has left sends no probes, so no port counts as blocked`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (first, leaver) = (lab.nodes[0], lab.nodes[1])
            try leaver.leasectl.must("leave", "--wait")
            try await waitUntil("it has left", first.leasectl.list()) { $0.count == 1 }
            // A daemon that starts tests all of its paths.
            try leaver.stop()
            try first.namespace.run(
                "nft", "table ip watch { chain i { type filter hook input priority -100; udp dport 8472 counter; }; }")
            try leaver.start()
            try await waitUntil("it runs again", first.leasectl.status().peers.alive) { $0 == 1 }
            try await Task.sleep(for: .seconds(10))
            #expect(try first.namespace.run("nft", "list table ip watch").output.contains("packets 0 "))
            let status = try first.leasectl.must("status", "--all", "--strict").output
            #expect(!status.contains("8472"), "\(status)")
            let doctor = try first.leasectl.run("doctor").output
            #expect(!doctor.contains("--no-tunnel-filter"), "\(doctor)")
        }

        @Test(arguments: [false, true])
        func `nobody is told to start a machine that has left`(isKilled: Bool) async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (first, leaver) = (lab.nodes[0], lab.nodes[1])
            try leaver.leasectl.must("leave", "--wait")
            if isKilled {
                try leaver.stop(SIGKILL)
                try await waitUntil("it is missed", first.leasectl.status().peers.unreachable) { $0 == 1 }
                #expect(try !first.leasectl.run("doctor").output.contains("n2"))
            } else {
                try leaver.stop()
            }
            try first.stop()
            try await first.bringUp()
            #expect(try first.leasectl.status().peers.left == 1)
            #expect(try !first.leasectl.run("doctor").output.contains("n2"))
        }

        @Test func `doctor explains whatever fails the strict status, and its own exit code stays`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (first, other) = (lab.nodes[0], lab.nodes[1])
            try await lab.enableRoster()
            for node in lab.nodes { try node.addPod() }
            func waitStrict(passes: Bool) async throws {
                try await waitUntil("the strict status changes", first.leasectl.run("status", "--all", "--strict")) {
                    $0.succeeded == passes
                }
            }
            func followWarning(_ words: String) async throws {
                try await waitStrict(passes: false)
                let report = try first.doctor()
                #expect(report.ok, "\(report)")
                let text = try first.leasectl.must("doctor", "--root", "\(first.folder)/root").output
                #expect(text.contains(words), "\(text)")
                #expect(text.contains("the warnings above fail `status --all --strict`"), "\(text)")
                try await lab.administrator.carryOut(#require(report.warnings.first).fix)
            }
            try await waitStrict(passes: true)
            #expect(try first.doctor().warnings.isEmpty)

            try other.stop()
            try await followWarning("n2 is stopped")
            try await waitStrict(passes: true)

            let route = "\(try other.subnetEnv().subnet) via 192.168.50.9 dev eth0"
            try other.namespace.ip("route prepend \(route)")
            try await waitUntil("doctor passes n2's report on", first.doctor()) { report in
                report.warnings.contains { $0.code == "hidden-subnet" && $0.fix.hasPrefix("ssh ") }
            }
            try other.namespace.ip("route del \(route)")

            try other.stop()
            try await waitUntil("it is forgotten", first.leasectl.run("node", "forget", "n2")) {
                $0.succeeded
            }
            try await followWarning("is still a member")
            try await waitStrict(passes: true)
        }

        @Test func `a machine that was banned by mistake joins as a new one`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (first, node) = (lab.nodes[0], lab.nodes[1])
            try first.leasectl.must("node", "ban", "n2")
            try await waitUntil("it has been told", node.leasectl.status().state) { $0 == "banned" }
            try await lab.administrator.fix("banned", isAlone: true, on: node) { _, _ in
                #expect(fileExists("\(node.stateFolder)/identity.banned"))
                node.options.join = [try await token(printedOn: first)]
                try await node.bringUp()
            }
        }

        @Test(arguments: [0, 1])
        func `a machine to join is not heard because of a firewall there, or here`(place: Int) async throws {
            let lab = try Lab(nodes: 2)
            let (seed, node) = (lab.nodes[0], lab.nodes[1])
            node.options.join = [seed.address]
            node.options.extra = ["--join-timeout", "1"]
            try lab.nodes[place].namespace.run(
                "nft", "table inet broken { chain i { type filter hook input priority 0; udp dport 8473 drop; }; }")
            try await lab.nodes.bringUp()
            try await lab.administrator.fix("seeds-silent", saying: [seed.address], on: node)
        }
    }

    /// doctor's advice about feltd itself, and the programs that it needs.
    @Suite(.serialized) struct DoctorDaemonTests {
        @Test(.needs(.noSanitizer))
        func `a daemon that hangs, a tolerated setting, an old nft and a clock in 1970`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, administrator) = (lab.nodes[0], lab.administrator)
            let key = try readText(lab.keyFile)
            try writeText(" # cluster 00000000000000ab\n" + key, to: lab.keyFile)
            kill(try #require(node.daemon).pid, SIGSTOP)
            try await administrator.fix("daemon-down", saying: ["did not answer"])

            try await administrator.fix("setting-tolerated", of: "--key-file", isAlone: true) { fix, _ in
                try writeText(key, to: lab.keyFile)
                try await administrator.carryOut(fix.commandInComment)
            }

            let (nft, clock) = ("\(lab.folder)/nft", "\(lab.folder)/clock")
            try writeText("#!/bin/sh\necho nftables v0.9.3\n", to: nft, mode: 0o755)
            administrator.examine = { try $0.doctor(environment: ["PATH": "\(lab.folder):/usr/sbin:/usr/bin"]) }
            try await administrator.fix("program-too-old", of: "nft", isAlone: true) { _, _ in
                #expect(administrator.calls.last == "apt-get install nftables")
                unlink(nft)
            }

            try writeText("\(-time(nil))\n", to: clock)
            let environment = try FaultLibrary(in: lab.folder).environment(["CLOCK": clock])
            administrator.examine = { try $0.doctor(environment: environment) }
            try await administrator.fix("clock-unset", isAlone: true) { _, _ in
                #expect(administrator.calls.last == "timedatectl set-ntp true")
                try writeText("0\n", to: clock)
            }
        }

        @Test func `a misspelt variable that would stop feltd at its next start`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, variables) = (lab.nodes[0], "\(lab.folder)/variables")
            try writeText("", to: variables)
            node.options.environment["FELT_ENVIRONMENT_FILE"] = variables
            try await node.restart()
            try writeText("FELTD_IFCAE=eth0\n", to: variables)
            try await waitUntil("doctor finds it", node.doctor()) { $0.finding("setting-fatal") != nil }
            try await lab.administrator.fix("setting-fatal", saying: ["FELTD_IFCAE"]) { _, _ in
                try writeText("", to: variables)
            }
        }

        @Test func `settings for alerts are noted until their unit is enabled`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, administrator) = (lab.nodes[0], lab.administrator)
            #expect(try node.doctor(files: ["etc/felt/alert.env": "FELT_ALERT_RUN=true\n"]).ids == [])
            try makeFolder("\(node.folder)/root/run/systemd/system")
            try await administrator.fix("alerts-off", isAlone: true) { _, _ in
                #expect(administrator.calls.last == "systemctl enable --now felt-alert")
                _ = try node.doctor(files: ["etc/systemd/system/multi-user.target.wants/felt-alert.service": ""])
            }
        }

        @Test func `a machine without nft is cut off by allow rules until nft is installed`() async throws {
            let lab = try Lab(nodes: 2)
            let (admin, shop) = (lab.nodes[0], lab.nodes[1])
            try shop.giveNFT(.missing)
            try await lab.startCluster()
            try await lab.enableRoster()
            for rule in [["n1", "n2"], ["n2", "n1"], ["all", "all", "--remove"]] {
                #expect(try admin.leasectl.run(["allow"] + rule).succeeded)
            }
            try await waitUntil("it is cut off", shop.leasectl.run("status").output) { $0.contains("cut off") }
            try await lab.administrator.fix("rules-unenforced", on: shop) { _, _ in
                #expect(lab.administrator.calls == ["apt-get install nftables"])
                try shop.giveNFT(nil)
            }
        }

        @Test func `errors and advice name the instance`() async throws {
            let node = try await Lab.cluster(nodes: 1).nodes[0]
            let missing = try node.leasectl.run("--instance", "shop", "explain", "nobody")
            #expect(missing.errors.contains("leasectl --instance shop members"), "\(missing)")
            let doctor = try node.leasectl.run("--instance", "shop", "doctor", "--root", node.folder)
            let last = try #require(doctor.lines.last)
            #expect(last.contains("only this machine; `leasectl --instance shop status --all`"))
        }
    }
}
