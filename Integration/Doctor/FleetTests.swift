internal import Addressing
internal import ControlAPI
internal import Glibc
internal import Problems
import Testing

extension Node {
    /// `leasectl status --all`, by the machines' names.
    func reports() throws -> [String: MachineReport] {
        let reports: [MachineReport] = try leasectl.decode(["status", "--all"])
        return Dictionary(reports.map { ($0.node, $0) }) { first, _ in first }
    }

    /// Waits until `leasectl status --all` finds nothing wrong, and every path is proven.
    func waitForHealthyFleet(of count: Int) async throws {
        try await waitUntil("\(name) sees a healthy fleet", reports()) { reports in
            reports.count == count && reports.values.allSatisfy { $0.problems == [] && $0.unusualPaths == [] }
        }
    }
}

extension Integration {
    /// What one machine says about all the others, compared with what their containers can do.
    @Suite(.serialized) struct FleetTests {
        private func row(_ name: String, in command: Command) -> Substring {
            command.output.split(separator: "\n").first { $0.split(separator: " ").prefix(2).contains(name[...]) } ?? ""
        }

        @Test func `a broken tunnel between two other machines is shown once, and its advice fixes it`() async throws {
            let lab = try await Lab.cluster(nodes: 3)
            let (hq, near, far) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            for node in lab.nodes { try node.addPod() }
            try await hq.waitForHealthyFleet(of: 3)
            #expect(try row("n2", in: hq.leasectl.must("status", "--all")).hasSuffix("2 LAN  -"))

            let rule = "ip saddr \(near.address) udp dport 8472 drop"
            try far.namespace.run("nft", "table ip mine { chain i { type filter hook input priority 0; \(rule); }; }")
            #expect(try !near.pods[0].ping(far.pods[0], limit: 1).succeeded)
            try await waitUntil("both ends report it", hq.reports()) { reports in
                ["n2", "n3"].allSatisfy { reports[$0]?.paths?.faults.first?.path.side != nil }
            }
            try hq.leasectl.must("status")
            try hq.leasectl.must("status", "n1")
            let all = try hq.leasectl.run("status", "--all")
            #expect(all.status == .exited(5), "\(all)")
            #expect(row("n2", in: all).hasSuffix("1 LAN, 1 none  has no path to n3"), "\(all)")
            let fault = "n2 and n3: both are running, but VXLAN packets (UDP port 8472) do not arrive at n3"
            #expect(all.lines.filter { $0.contains("VXLAN") } == [fault], "\(all)")
            let one = try hq.leasectl.run("status", "n2")
            #expect(one.status == .exited(5), "\(one)")
            #expect(row("n3", in: one).contains("none  vxlan"), "\(one)")
            #expect(try hq.leasectl.run("status", "n9").status == .exited(4))

            for words in [["list"], ["list", "-w"], ["members"], ["top", "--once"]] {
                let view = try near.leasectl.run(words)
                #expect(row("n3", in: view).contains(" none"), "\(view)")
                #expect(row("n1", in: view).contains(" LAN"), "\(view)")
            }
            #expect(try near.leasectl.must("graph").output.contains("[label=\"no path\", style=dashed]"))
            #expect(try near.leasectl.run("ping", "n3").output.contains("do not arrive at n3"))

            let advice = try #require(all.lines.first { $0.hasPrefix("do: ") }).dropFirst(4)
            #expect(advice == "ssh \(far.address) leasectl doctor --from \(near.address)")
            try await lab.administrator.carryOut(String(advice), on: hq)
            try await hq.waitForHealthyFleet(of: 3)
            #expect(try lab.pingMatrix() == [])
            let events: [EventInfo] = try near.leasectl.decode(["events"])
            let ofPaths = events.filter { $0.kind.rawValue.hasPrefix("path") }.map { "\($0.kind) \($0.node ?? "")" }
            #expect(ofPaths == ["pathLost n3", "pathRegained n3"])
        }

        @Test func `a machine that stops forwarding its containers' packets fails the fleet`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (near, far) = (try hq.addPod(), try shop.addPod())
            try await waitUntil("feltd has seen the container", shop.leasectl.status().state) { $0 == "used" }
            try shop.namespace.set("net/ipv4/ip_forward", to: "0")
            #expect(try !near.ping(far, limit: 1).succeeded)
            // The next audit would notice it, too.
            try await shop.restart()
            try await waitUntil("n1 hears of it", hq.leasectl.run("status", "--all")) { all in
                all.status == .exited(5) && row("n2", in: all).hasSuffix("does not forward its containers' packets")
            }
            // The interfaces that the flag has opened stay open without it.
            for flags in [["--forward-containers"], []] {
                shop.options.extra = flags
                try await shop.restart()
                try await waitUntil("the pods reach each other", near.ping(far)) { $0.succeeded }
                try await hq.waitForHealthyFleet(of: 2)
            }
        }

        @Test func `a machine that hangs fails the fleet within the timeout, and one that is off does not`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            let (hq, shop) = (lab.nodes[0], lab.nodes[2])
            try await hq.waitForHealthyFleet(of: 3)
            // An answer serves for a second.
            try await Task.sleep(for: .milliseconds(1_100))
            try shop.whilePaused {
                let all = try hq.leasectl.run("status", "--all", "--timeout", "1")
                #expect(all.status == .exited(5), "\(all)")
                #expect(row("n3", in: all).hasSuffix("unknown (counts as alive, but did not report)"), "\(all)")
            }
            try await hq.waitForHealthyFleet(of: 3)
            try shop.stop(SIGKILL)
            try await waitUntil("n3 counts as off", hq.leasectl.run("status", "--all")) { all in
                all.succeeded && row("n3", in: all).contains("unknown (was last heard")
            }
            #expect(try hq.reports()["n3"]?.problems == nil)
            // The next instance has never heard it.
            try await hq.restart()
            try await waitUntil("n1 still knows since when", hq.leasectl.run("status")) {
                $0.succeeded && $0.output.contains("n3: has not answered for ")
            }
            try hq.stop()
            #expect(try hq.leasectl.run("status", "--all").status == .exited(3))
        }

        @Test func `a script that asks without pause costs the other machines little`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            try await lab.nodes[0].waitForHealthyFleet(of: 2)
            let before = try lab.nodes[1].leasectl.count("datagramsReceived")
            let loop = "for i in $(seq 40); do \"$@\" status --all >/dev/null; done"
            let start = ContinuousClock.now
            try Command.mustRun(["sh", "-ec", loop, "sh"] + lab.nodes[0].leasectl.base)
            let seconds = (ContinuousClock.now - start) / .seconds(1)
            #expect(try lab.nodes[1].leasectl.count("datagramsReceived") - before < 10 + 5 * seconds)
        }

        @Test func `status fails on a machine that has left, and on one that is alone with a new identity`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3)
            let (hq, leaver, moved) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try await moved.waitStored()
            try leaver.leasectl.must("leave", "--force", "--wait")
            let left = try leaver.leasectl.run("status")
            #expect(left.status == .exited(5) && left.output.contains("has left the cluster"), "\(left)")

            try await waitUntil("the fleet is content", hq.leasectl.run("status", "--all")) { all in
                all.succeeded && row("n2", in: all).hasSuffix("has left the cluster")
            }
            #expect(try row("n2", in: hq.leasectl.must("members")).hasSuffix("has left the cluster"))

            // A machine that only lacks its uplink works as well as it can.
            try moved.stop()
            try lab.partition([hq, leaver], [moved])
            try await moved.bringUp()
            try await waitUntil("n3 is content", moved.leasectl.run("status")) { $0.succeeded }
            try moved.stop()
            try moved.changeHardware()
            try await moved.bringUp()
            let alone = try moved.leasectl.run("status")
            #expect(alone.status == .exited(5) && alone.output.contains("no peer has confirmed"), "\(alone)")
            try lab.heal()
            try await waitUntil("n3 has found a peer", moved.leasectl.run("status")) { $0.succeeded }
            try hq.addPod()
            try moved.addPod()
            try await waitUntil("the pods reach each other", hq.pods[0].ping(moved.pods[0])) { $0.succeeded }
        }

        @Test func `any member of a managed cluster may ask, and a removed machine gets no answer`() async throws {
            let (lab, _) = try await Lab.chain(nodes: 3)
            let (admin, shop, removed) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try lab.restrictShops()
            try await removed.waitForHealthyFleet(of: 3)
            for words in [["members"], ["list", "-w"], ["status", "--all", "-w"], ["top", "--once"]] {
                let view = try shop.leasectl.run(words)
                #expect(row("n3", in: view).contains(" shops"), "\(view)")
            }
            let explanation: Explanation = try shop.leasectl.decode(["explain", "n3"])
            #expect(explanation.claims.map(\.owns) == [true], "\(explanation)")
            let ping = try shop.leasectl.must("ping", "n1").output
            #expect(ping.contains("through VXLAN on the LAN, unencrypted"), "\(ping)")
            #expect(ping.contains("Other traffic is only as allowed by `allow shops n1"), "\(ping)")
            #expect(try shop.leasectl.must("ping", "n3").output.contains("Other traffic is denied"))

            try admin.leasectl.must("node", "remove", "n3", "--force", "--wait", "--timeout", "30")
            try await Task.sleep(for: .milliseconds(1_100))
            #expect(try removed.reports().values.filter(\.answered).map(\.node) == ["n3"])
            try await shop.waitForHealthyFleet(of: 2)
            #expect(try shop.leasectl.run("status", "n3").errors.contains("was removed"))
        }

        @Test func `every view calls an auto cluster auto`() async throws {
            let lab = try Lab(nodes: 2)
            lab.configure { $0.backend = .auto }
            try await lab.nodes.bringUp()
            let node = lab.nodes[0]
            try await waitUntil("a plain route is in use", node.leasectl.run("ping", "n2")) {
                $0.output.contains("by a plain route on the LAN")
            }
            for words in [["status"], ["list", "-w"], ["top", "--once"]] {
                let view = try node.leasectl.run(words)
                #expect(view.output.contains("auto") && !view.output.contains("vxlan"), "\(view)")
            }
        }

        @Test(arguments: [Backend.vxlan, .hostGateway])
        func `a machine's name leads to the machine, unless its own container has it`(backend: Backend) async throws {
            let lab = try await Lab.cluster(nodes: 2, backend: backend)
            let (near, far, resolvers) = (lab.nodes[0], lab.nodes[1], try Resolvers(in: lab))
            let (dns, server) = (try lab.startDNS(), try near.serveNames())
            try near.addPod()
            try far.addPod()
            let address = "\(try far.subnetEnv().subnet.base.advanced(by: backend == .vxlan ? 0 : 1))"
            try await resolvers.expect("n2.felt.internal", [address], in: near.namespace)
            let machine = Pod(namespace: far.namespace, address: address)
            let sshd = try machine.answerCallers(log: "\(far.folder)/callers")
            try await waitUntil("TCP reaches it", Pod(namespace: near.namespace, address: "").call(machine)) {
                !$0.output.isEmpty
            }
            for command in ["ping", "status"] { try near.leasectl.must(command, "n2.felt.internal") }

            let container = try far.publish("n2")
            try await resolvers.expect("n2.felt.internal", [container], in: near.namespace)
            try far.publish("web")
            try await resolvers.expect("n2.felt.internal", [address], in: near.namespace)
            try far.leasectl.must("release", "--force", "--wait")
            try await resolvers.expect("n2.felt.internal", [], in: near.namespace)
            withExtendedLifetime((dns, server, sshd)) {}
        }
    }
}
