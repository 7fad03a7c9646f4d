import Testing

extension Integration {
    /// `feltd up` on machines without systemd.
    @Suite(.serialized) struct UpTests {
        @Test func `a wrong value is refused even where feltd has run`() async throws {
            let node = try await Lab.cluster(nodes: 1).nodes[0]
            try node.stop()
            let run = try await Machine(node).run(
                ["feltd", "up", "--join", "http://192.168.50.1:8473"], limit: .seconds(20))
            #expect(run.status == .exited(64), "\(run)")
            #expect(run.errors.hasPrefix("feltd: --join: \"http://192.168.50.1\" is not a host"), "\(run)")
        }

        @Test func `a join that fails leaves no key with which the machine would create a twin`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let machine = try await Machine(lab.addNode())
            let token = try lab.nodes[0].leasectl.must("token").lines[0]
            let refused = try machine.run(["sh", "-c", "echo \(token) | feltd up --join - --vni 7"])
            #expect(refused.status == .exited(64), "\(refused)")
            let up = try machine.start(["feltd", "up", "--join-timeout", "0.1"], log: "\(lab.folder)/up")
            try await waitUntil("feltd is up", up.log) { $0.contains("has the subnet") }
            #expect(try machine.node.leasectl.status().cluster != lab.nodes[0].leasectl.status().cluster)
        }

        /// The machine's systemctl knows the unit, and fails at the first attempt to change anything.
        private func up(_ flags: String = "", on machine: Machine, defaults: String) throws -> Command {
            let tools = "\(machine.node.folder)/tools"
            try makeFolder(tools)
            for tool in ["systemctl", "systemd-sysusers"] {
                let script = "#!/bin/sh\necho the service would start\n[ \"$1\" = cat ]\n"
                try writeText(script, to: "\(tools)/\(tool)", mode: 0o755)
            }
            try writeText(defaults, to: "\(machine.node.folder)/etc/default/feltd")
            return try machine.run(["sh", "-c", "mkdir -p /run/systemd/system; PATH=\(tools):$PATH feltd up \(flags)"])
        }

        @Test func `a new machine refuses a misleading line of its variables, and doctor names it`() async throws {
            let lab = try Lab(nodes: 1)
            let machine = try await Machine(lab.nodes[0])
            let refused = try up(on: machine, defaults: "# Ours\nexport FELTD_JOIN=192.168.50.9\n")
            #expect(refused.status == .exited(64), "\(refused)")
            #expect(refused.errors.hasPrefix("feltd: line 2 of /etc/default/feltd: begins with `export`"))
            let doctor = try machine.run(["leasectl", "doctor"])
            #expect(doctor.output.contains("line 2 of /etc/default/feltd: begins with `export`"), "\(doctor)")

            // Neither does the service found a cluster, if it is started without `feltd up`.
            let unit = try SystemdUnit("feltd.service")["Environment"].filter { $0.hasPrefix("FELT_") }
            let service = try machine.run(["env"] + unit + ["feltd"], limit: .seconds(20))
            #expect(service.status == .exited(64), "\(service)")
            #expect(folderNames(lab.nodes[0].stateFolder) == [])

            let misspelt = try up(on: machine, defaults: "FELTD_IPMASQ=true\n")
            #expect(misspelt.errors.contains("did you mean FELTD_IP_MASQ?"), "\(misspelt)")
            let overridden = try up("--name b", on: machine, defaults: "FELTD_NAME=a\n")
            #expect(overridden.errors.contains("overrides --name"), "\(overridden)")
            let accepted = try up("--name b", on: machine, defaults: "FELTD_JOIN=192.168.50.9\nFELTD_NAME=\n")
            #expect(accepted.errors.contains("the service would start"), "\(accepted)")
            #expect(try !machine.run(["leasectl", "doctor"]).output.contains("/etc/default/feltd"))
        }

        @Test func `a machine that has run keeps its settings, and reports a misleading line once`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let node = lab.nodes[0]
            try node.stop()
            let machine = try await Machine(node)
            let file = "\(node.folder)/etc/default/feltd"
            try writeText("FELTD_NAME=shop1 # the old till\n", to: file)
            let unit = try SystemdUnit("feltd.service")["Environment"].filter { $0.hasPrefix("FELT_") }
            let service = try machine.start(
                ["env"] + unit + ["FELTD_NAME=shop1 # the old till", "feltd", "--key-file", lab.keyFile],
                log: "\(lab.folder)/service")
            try await waitUntil("feltd is ready") {
                try machine.run(["leasectl", "status"]).succeeded ? nil : service.log
            }
            // The second line is newer than the running feltd.
            let greeting = try up(on: machine, defaults: try readText(file) + "FELT_IP_MASQ=true\n")
            #expect(greeting.output.hasPrefix("shop1 # the old till has the subnet"), "\(greeting)")
            let doctor = try machine.run(["leasectl", "doctor"]).output
            for (line, words) in [(1, "has a comment"), (2, "sets FELT_IP_MASQ")] {
                let place = "line \(line) of /etc/default/feltd"
                #expect(greeting.output.ranges(of: "Note: \(place) \(words)").count == 1, "\(greeting)")
                #expect(doctor.ranges(of: "\(place): \(words)").count == 1, "\(doctor)")
            }

            // The service is not touched for an edit with which it would not start again.
            for line in ["FELTD_BACKEND=host-gw", "FELTD_VNI=7"] {
                let refused = try up(on: machine, defaults: line)
                #expect(refused.status == .exited(64), "\(refused)")
                #expect(refused.errors.contains("feltd was not restarted"), "\(refused)")
                #expect(try machine.run(["leasectl", "doctor"]).output.contains("stops feltd at its next start"))
            }
            let contradiction = try up(on: machine, defaults: "FELTD_OBSERVER=true\nFELTD_SUBNET=10.244.7.0/24")
            #expect(contradiction.status == .exited(64), "\(contradiction)")
            #expect(contradiction.errors.contains("contradicts FELTD_SUBNET"), "\(contradiction)")
        }

        @Test func `without systemd, a new machine refuses variables that nothing has read`() async throws {
            let lab = try Lab(nodes: 1)
            let machine = try await Machine(lab.nodes[0])
            try writeText("export FELTD_NAME=till\n", to: "\(machine.node.folder)/etc/default/feltd")
            let refused = try machine.run(["feltd", "up"], limit: .seconds(20))
            #expect(refused.status == .exited(64))
            #expect(refused.errors.contains("FELTD_NAME in /etc/default/feltd: has no effect"), "\(refused)")
            let up = try machine.start(["sh", "-c", ". /etc/default/feltd; feltd up"], log: "\(lab.folder)/up")
            try await waitUntil("feltd is up", up.log) { $0.contains("till has the subnet") }
        }

        @Test func `only the first start shows the token on a terminal, unless it is asked for`() async throws {
            let lab = try Lab(nodes: 1)
            func greeting(_ command: String, isTerminal: Bool = true) async throws -> String {
                let machine = try await Machine(lab.nodes[0])
                let words = isTerminal ? ["script", "-qfc", command, "/dev/null"] : ["sh", "-c", command]
                let up = try machine.start(words, log: "\(lab.folder)/up-\(UInt32.random(in: 0 ... .max))")
                try await waitUntil("feltd is up", up.log) { $0.contains("To connect containers") }
                try machine.end()
                try await waitUntil("feltd has ended", lab.nodes[0].leasectl.run("status")) { $0.status == .exited(3) }
                return up.log
            }
            let first = try await greeting("feltd up --name shop1")
            #expect(first.contains("echo felt"))
            #expect(first.split(whereSeparator: \.isNewline).last?.hasPrefix("  sudo leasectl network ") == true)
            #expect(first.contains("It has only private addresses."))
            let changed = try await greeting("feltd up --name shop2")
            #expect(!changed.contains("echo felt") && changed.contains("run here:"), "\(changed)")
            #expect(try await greeting("feltd up").contains("echo felt"))
            #expect(try await greeting("feltd up --name shop2", isTerminal: false).contains("echo felt"))
        }

        @Test func `the command that the first machine prints adds the second one`() async throws {
            let lab = try Lab(nodes: 2)
            let machines = [try await Machine(lab.nodes[0]), try await Machine(lab.nodes[1])]
            let first = try machines[0].start(
                ["feltd", "up", "--name", "shop1", "--backend", "vxlan"], log: "\(lab.folder)/up1")
            let ending = "| sudo feltd up --join -"
            var line: Substring = ""
            try await waitUntil("the first machine prints how to add another") {
                line = first.log.split(separator: "\n").first { $0.hasSuffix(ending) } ?? ""
                return line.isEmpty ? first.log : nil
            }
            let join = line.dropLast(ending.count) + "| feltd up --join - --name shop2"
            let second = try machines[1].start(["sh", "-c", String(join)], log: "\(lab.folder)/up2")
            try await waitUntil("the second machine reaches the first") {
                second.log.contains("and reaches 1 other machine.") ? nil : second.log
            }
            let list = try machines[1].mustRun(["leasectl", "list"]).output
            #expect(list.contains("shop1") && list.contains("shop2"), "\(list)")
            // The third machine's tunnel reaches only the first.
            let node = try lab.addNode()
            let rule = "ip saddr \(lab.nodes[1].address) udp dport 8472 drop"
            try node.namespace.run("nft", "table ip mine { chain i { type filter hook input priority 0; \(rule); }; }")
            let machine = try await Machine(node)
            let third = try machine.start(["sh", "-c", String(join.dropLast()) + "3"], log: "\(lab.folder)/up3")
            try await waitUntil("the third machine counts only the first", third.log) {
                $0.contains("and reaches 1 of 2 other machines.") && $0.contains("Path to shop2: none")
            }
        }
    }
}
