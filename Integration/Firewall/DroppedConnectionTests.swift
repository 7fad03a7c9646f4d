internal import Addressing
internal import ControlAPI
internal import Problems
import Testing

extension Integration {
    /// `status` notices a firewall that cuts containers off, whichever program has written it.
    @Suite(.serialized) struct DroppedConnectionTests {
        private static func chain(_ hook: String, _ body: String) -> String {
            "nft 'table inet mine { chain c { type filter hook \(hook); \(body); }; }'"
        }

        private static let stateful = "policy drop; ct state established accept"

        /// The commands that build a firewall, and what `status` says. Containers listen on TCP's ports 7000 and 7002.
        private static let walls: [(commands: String, problems: [Problem])] = [
            (chain("forward priority 0", stateful), [.forwardDrop]),
            ("iptables -t mangle -A PREROUTING -i flannel.1 -p tcp -j DROP", [.forwardDrop]),
            (chain("prerouting priority raw", "iifname cni0 meta l4proto tcp drop"), [.forwardDrop]),
            (chain("forward priority 0", "\(stateful); iifname cni0 accept"), [.forwardDrop]),
            ("iptables-legacy -t mangle -A FORWARD -p udp -j DROP", [.forwardDrop]),
            ("iptables -t mangle -A FORWARD -i cni0 -m conntrack --ctstate NEW -j DROP", [.connectionsRefused]),
            (chain("forward priority 0", "ct state invalid drop; oifname cni0 th dport { 7000, 7001, 7002 } drop"), []),
            (chain("forward priority 0", "\(stateful); iifname cni0 accept; th dport { 7001, 7002 } accept"), []),
        ]

        @Test func `a wall fails the fleet once connections are tried, and a list of ports does not`() async throws {
            let lab = try await Lab.cluster(nodes: Self.walls.count + 2)
            let (hq, idle, shops) = (lab.nodes[0], lab.nodes[1], Array(lab.nodes.dropFirst(2)))
            let pods = try lab.nodes.map { try $0.addPod() }
            let listeners = try pods.map { try $0.answerCallers(log: "\(lab.folder)/callers") }
            let (accepted, received) = ("\(lab.folder)/accepted", "\(lab.folder)/received")
            let idleServices = try pods.flatMap { pod in
                try [
                    ["socat", "TCP-LISTEN:7002,fork", "SYSTEM:touch \(accepted)"],
                    ["socat", "-u", "UDP-RECV:7001", "OPEN:\(received),creat,append"],
                ].map { try BackgroundProcess(pod.namespace.inside($0), log: "\(lab.folder)/callers") }
            }
            defer { withExtendedLifetime(listeners + idleServices) {} }
            for pod in pods.dropFirst() { try await waitUntil("it answers", pods[0].call(pod)) { !$0.lines.isEmpty } }
            try await hq.waitForHealthyFleet(of: lab.nodes.count)

            try idle.namespace.run("sh", "-euc", Self.walls[0].commands)
            for (shop, wall) in zip(shops, Self.walls) { try shop.namespace.run("sh", "-euc", wall.commands) }
            let start = ContinuousClock.now
            try await waitUntil("the walls show", within: .seconds(120)) {
                for shop in shops {
                    for (caller, callee) in [(pods[0], shop.pods[0]), (shop.pods[0], pods[0])] {
                        let target = "TCP:\(callee.address):7000,connect-timeout=0.1"
                        _ = try caller.namespace.attempt(["socat", "-u", "/dev/null", target])
                    }
                    let port = shop === shops.last ? 7003 : 7001
                    try pods[0].namespace.shell("echo x | socat -u - UDP:\(shop.pods[0].address):\(port)")
                }
                let reports = try hq.reports()
                let found = shops.map { reports[$0.name]?.ownProblems }
                for (problems, wall) in zip(found, Self.walls) where wall.problems != [.forwardDrop] {
                    #expect(problems?.contains(.forwardDrop) != true, "\(wall.commands)")
                }
                #expect(reports[idle.name]?.ownProblems?.contains(.forwardDrop) != true)
                return found == Self.walls.map(\.problems) && .now - start > .seconds(35) ? nil : "\(found)"
            }
            #expect(try hq.leasectl.run("status", "--all").status == .exited(5))
            #expect(try pods[0].call(shops[0].pods[0]).lines.isEmpty)

            // doctor only notes what a list closes, and no application has noticed a test.
            let listed = shops[Self.walls.count - 1]
            #expect(try listed.doctor().ids == [])
            #expect(try listed.leasectl.must("doctor").output.contains("closes tcp/7000 and other ports"))
            #expect(try pods[0].call(listed.pods[0]).lines.isEmpty)
            try hq.namespace.shell("test ! -e \(accepted) && ! grep -q felt \(received)")

            // A list that drops the answers too lets no TCP through. That is only a note while UDP passes.
            try hq.namespace.shell("iptables -t mangle -A FORWARD -p tcp -m multiport ! --dports 7000,7002 -j DROP")
            #expect(try hq.leasectl.must("doctor").output.contains("closes tcp/7000, tcp/7002"))
            try hq.namespace.shell("iptables -t mangle -A FORWARD -p udp -j DROP")
            #expect(try hq.doctor().ids == ["forward-drop"])
            try hq.namespace.shell("iptables -t mangle -F")

            // doctor names a rule for TCP alone. Its own test then ends the problem.
            let finding = try lab.administrator.find("forward-drop", of: "ip mangle PREROUTING", on: shops[1])
            #expect(finding.fix.contains("opens every TCP port"))
            try await lab.administrator.carryOut(finding.fix, on: shops[1])
            #expect(try shops[1].doctor().ids == [])
            #expect(try !pods[0].call(shops[1].pods[0]).lines.isEmpty)
            // feltd's next test ends a failure too, although nobody calls.
            for shop in shops + [idle] {
                try shop.namespace.shell(
                    "nft delete table inet mine; iptables-legacy -t mangle -F; iptables -t mangle -F")
            }
            try await waitUntil("the fleet is well", hq.leasectl.run("status", "--all")) { $0.succeeded }
        }
    }

    @Suite(.serialized) struct DroppedWayTests {
        @Test func `calls through a tunnel do not hide that those on plain routes are dropped`() async throws {
            let lab = try Lab(nodes: 3)
            let (node, neighbour, distant) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            distant.options.extra += ["--no-plain-routes"]
            try await lab.joinByToken(.auto)
            try await waitRouted(node, neighbour, over: "eth0")
            try await waitRouted(node, distant, over: "flannel.1")
            let listener = try node.pods[0].answerCallers(log: "\(lab.folder)/callers")
            defer { withExtendedLifetime(listener) {} }

            try node.namespace.shell("iptables -t mangle -A FORWARD -i eth0 -m conntrack --ctstate NEW -j DROP")
            try await waitUntil("the wall shows", within: .seconds(120)) {
                _ = try [neighbour, distant].map { try $0.pods[0].call(node.pods[0]) }
                let problems = try node.reports()[node.name]?.ownProblems
                return problems == [.forwardDrop] ? nil : "\(problems ?? [])"
            }
            #expect(try !distant.pods[0].call(node.pods[0]).lines.isEmpty)
            #expect(try neighbour.pods[0].call(node.pods[0]).lines.isEmpty)
            #expect(try node.reports()[node.name]?.ownProblems == [.forwardDrop])
        }
    }

    @Suite(.serialized) struct OwnersChoiceTests {
        @Test func `neither the owner's lists, nor doctor's packets, nor those without a route raise an alarm`()
            async throws
        {
            let lab = try Lab(nodes: 5)
            lab.nodes[4].options.extra += ["--no-plain-routes"]
            try await lab.joinByToken(.auto)
            let proxy = lab.nodes[0]
            let open = lab.nodes[1]
            let exposed = lab.nodes[2]
            let database = lab.nodes[3]
            let distant = lab.nodes[4]
            for node in [proxy, open, exposed] { try await waitRouted(database, node, over: "eth0") }
            for node in [proxy, open] { try await waitRouted(exposed, node, over: "eth0") }
            func start(_ words: [String], on node: Node) throws -> BackgroundProcess {
                try BackgroundProcess(node.pods[0].namespace.inside(words), log: "\(lab.folder)/callers")
            }
            var programs = try [proxy, exposed, database].map {
                try $0.pods[0].answerCallers(log: "\(lab.folder)/callers")
            }
            defer { withExtendedLifetime(programs) {} }
            programs += try [proxy, exposed].map { try start(["socat", "TCP-LISTEN:7002,fork", "PIPE"], on: $0) }
            programs.append(try start(["socat", "-u", "UDP-RECV:7001", "/dev/null"], on: proxy))
            for node in [proxy, exposed, database] {
                try await waitUntil("it answers", open.pods[0].call(node.pods[0])) { !$0.lines.isEmpty }
            }
            try await open.waitForHealthyFleet(of: lab.nodes.count)

            let admitted = try exposed.subnetEnv().subnet
            for (node, rules) in [
                (proxy, "tcp dport 7000 accept; drop"),
                (exposed, "iifname eth0 tcp dport 7002 accept; iifname eth0 drop"),
                (database, "iifname cni0 accept; ip saddr \(admitted) tcp dport 7000 accept; drop"),
            ] {
                let chain = "type filter hook forward priority 0; ct state established accept; \(rules);"
                try node.namespace.run("nft", "table inet mine { chain c { \(chain) }; }")
            }
            func notes(of node: Node) throws -> String {
                let doctor = try node.leasectl.run("doctor")
                #expect(doctor.succeeded, "\(doctor)")
                return doctor.output
            }
            let held = try lab.nodes.map { try "\($0.subnetEnv().subnet)" }
            let unheld = try #require((1...6).first { !held.contains("10.244.\($0).0/24") })
            func keepCalling(for duration: Duration) async throws {
                let end = ContinuousClock.now + duration
                while .now < end {
                    let nobody = "10.244.\(unheld).2"
                    for host in [exposed.pods[0].address, database.pods[0].address, nobody] {
                        let target = "TCP:\(host):7000,connect-timeout=0.2"
                        #expect(try !open.pods[0].namespace.attempt(["socat", "-u", "/dev/null", target]).succeeded)
                    }
                    _ = try open.pods[0].namespace.attempt(["sh", "-c", "echo x | socat -u - UDP:\(nobody):7001"])
                    let status = try open.leasectl.run("status", "--all", "--strict")
                    try #require(status.succeeded, "\(status)")
                    try await Task.sleep(for: .seconds(1))
                }
            }

            let listed = try notes(of: proxy)
            #expect(listed.contains("closes tcp/7002"))
            #expect(listed.contains("udp/7001"))
            #expect(!listed.contains("--no-plain-routes"))
            try await keepCalling(for: .seconds(21))
            _ = try notes(of: proxy)
            try await keepCalling(for: .seconds(8))

            let chosen = try notes(of: database)
            // doctor asks the peers in the order of their random IDs, and names n3 only if another has failed first.
            #expect(chosen.contains(/lets tcp\/7000 pass between containers( here and on n3)?; inet mine c/))
            #expect(try !exposed.pods[0].call(database.pods[0]).lines.isEmpty)
            #expect(try !distant.pods[0].call(exposed.pods[0]).lines.isEmpty)
            #expect(try notes(of: exposed).contains("only on plain routes, and `feltd up --no-plain-routes`"))
            exposed.options.extra += ["--no-plain-routes"]
            try await exposed.restart()
            try await waitUntil("the advice helps", open.pods[0].call(exposed.pods[0])) { !$0.lines.isEmpty }
        }
    }

    @Suite(.serialized) struct DroppedQueryTests {
        @Test func `under allow rules a wall shows by allowed calls alone, and so does one for queries`() async throws {
            let (lab, _) = try await Lab.chain(nodes: 3)
            let (hq, shop, quiet) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try hq.leasectl.must("allow", "n1", "n2", "tcp/7000")
            try lab.restrictShops()
            let servers = [try lab.startDNS(), try hq.serveNames(), try shop.serveNames()]
            defer { withExtendedLifetime(servers) {} }
            let (db, resolvers) = (try shop.publish("db"), try Resolvers(in: lab))
            let listener = try shop.pods[0].answerCallers(log: "\(lab.folder)/callers")
            defer { withExtendedLifetime(listener) {} }
            for node in [hq, shop] { try await resolvers.expect("db.felt.internal", [db], in: node.pods[0].namespace) }
            #expect(try shop.doctor().ids == [])

            let wall = "table inet mine { chain f { type filter hook forward priority 0; policy drop; }; }"
            for node in [shop, quiet] { try node.namespace.run("nft", wall) }
            let input = "iifname != cni0 accept; ct state established accept"
            try hq.namespace.run(
                "nft", "table inet mine { chain i { type filter hook input priority 0; policy drop; \(input); }; }")
            let query =
                #"printf '\0\1\1\0\0\1\0\0\0\0\0\0\2db\4felt\10internal\0\0\1\0\1' | socat -u - UDP:192.168.50.254:53"#
            try await waitUntil("both walls show", within: .seconds(120)) {
                for node in [shop, quiet] { _ = try hq.pods[0].call(node.pods[0]) }
                try hq.pods[0].namespace.shell(query)
                let reports = try quiet.reports()
                let found = lab.nodes.map { reports[$0.name]?.ownProblems }
                return found == [[.namesNotDiverted], [.forwardDrop], []] ? nil : "\(found)"
            }

            let finding = try lab.administrator.find("names-not-diverted", of: "inet mine i", isAlone: true)
            try await lab.administrator.carryOut(finding.fix)
            try await resolvers.expect("db.felt.internal", [db], in: hq.pods[0].namespace)
            try shop.namespace.run("nft", "delete table inet mine")
            try await quiet.expectProblems([], on: hq)
        }

        @Test func `a filter of forged sources that comes later spares the answers, and keeps its place`() async throws
        {
            let lab = try await Lab.cluster(nodes: 1)
            let node = lab.nodes[0]
            let server = try node.serveNames()
            defer { withExtendedLifetime(server) {} }
            func input() throws -> [String] { try node.namespace.run("iptables", "-S", "INPUT").lines.map { "\($0)" } }
            try node.namespace.shell(
                "ip route replace 100.100.100.100 dev eth0 && iptables -A INPUT -p tcp --dport 23 -j DROP")
            try await waitUntil("Felt has its rules", input()) { $0.joined().contains("--ctreplsrcport") }
            try node.namespace.shell(
                "iptables -N vpn && iptables -A vpn -s 100.64.0.0/10 ! -i vpn0 -j DROP && iptables -I INPUT -j vpn")
            let query =
                #"printf '\0\1\1\0\0\1\0\0\0\0\0\0\2n1\4felt\10internal\0\0\1\0\1' | socat - UDP:100.100.100.100:53 | wc -c"#
            try await waitUntil("a name resolves", node.namespace.shell(query)) { $0.output != "0\n" }
            #expect(try input().firstIndex(of: "-A INPUT -j vpn") == 2)
        }
    }
}
