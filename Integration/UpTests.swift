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
            #expect(try await greeting("feltd up --name shop1").contains("echo felt"))
            let changed = try await greeting("feltd up --name shop2")
            #expect(!changed.contains("echo felt") && changed.contains("run here:"), "\(changed)")
            #expect(try await greeting("feltd up").contains("echo felt"))
            #expect(try await greeting("feltd up --name shop2", isTerminal: false).contains("echo felt"))
        }

        @Test func `the command that the first machine prints adds the second one`() async throws {
            let lab = try Lab(nodes: 2)
            let machines = [try await Machine(lab.nodes[0]), try await Machine(lab.nodes[1])]
            let first = try machines[0].start(["feltd", "up", "--name", "shop1"], log: "\(lab.folder)/up1")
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
