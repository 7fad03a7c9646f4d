internal import Addressing
internal import ControlAPI
import Testing

extension Integration {
    /// `status` notices a firewall that cuts containers off, whichever program has written it.
    @Suite(.serialized) struct DroppedConnectionTests {
        private static func chain(_ hook: String, _ body: String) -> String {
            "nft 'table inet mine { chain c { type filter hook \(hook); \(body); }; }'"
        }

        /// The commands that build a wall, and whether it cuts all containers off.
        private static let walls: [(commands: String, cuts: Bool)] = [
            (chain("forward priority 0", "policy drop; ct state established accept"), true),
            ("iptables -t mangle -A PREROUTING -i flannel.1 -p tcp -j DROP", true),
            (chain("prerouting priority raw", "iifname cni0 meta l4proto tcp drop"), true),
            ("iptables-legacy -t mangle -A FORWARD -p udp -j DROP", true),
            ("iptables -t mangle -A FORWARD -i cni0 -m conntrack --ctstate NEW -j DROP", true),
            (chain("forward priority 0", "ct state invalid drop; th dport { 7000, 7001 } drop"), false),
            (chain("forward priority 0", "policy drop; ct state established accept; th dport 7001 accept"), true),
        ]

        @Test func `a wall fails the fleet once connections are tried, and a narrower rule does not`() async throws {
            let lab = try await Lab.cluster(nodes: Self.walls.count + 2)
            let (hq, idle, shops) = (lab.nodes[0], lab.nodes[1], Array(lab.nodes.dropFirst(2)))
            let pods = try lab.nodes.map { try $0.addPod() }
            let listeners = try pods.map { try $0.answerCallers(log: "\(lab.folder)/callers") }
            defer { withExtendedLifetime(listeners) {} }
            for pod in pods.dropFirst() { try await waitUntil("it answers", pods[0].call(pod)) { !$0.lines.isEmpty } }
            try await hq.waitForHealthyFleet(of: lab.nodes.count)

            try idle.namespace.run("sh", "-euc", Self.walls[0].commands)
            for (shop, wall) in zip(shops, Self.walls) { try shop.namespace.run("sh", "-euc", wall.commands) }
            let cut = Set(zip(shops, Self.walls).filter(\.1.cuts).map(\.0.name))
            func failing() throws -> Set<String> {
                Set(try hq.reports().filter { $0.value.ownProblems == [.forwardDrop] }.keys)
            }
            try await waitUntil("the walls show", within: .seconds(120)) {
                for shop in shops {
                    for (caller, callee) in [(pods[0], shop.pods[0]), (shop.pods[0], pods[0])] {
                        let target = "TCP:\(callee.address):7000,connect-timeout=0.1"
                        _ = try caller.namespace.attempt(["socat", "-u", "/dev/null", target])
                    }
                    try pods[0].namespace.letter("x", to: shop.pods[0].address).send()
                }
                let found = try failing()
                #expect(found.isSubset(of: cut))
                return found == cut ? nil : "\(cut.subtracting(found))"
            }
            #expect(try hq.leasectl.run("status", "--all").status == .exited(5))
            #expect(try pods[0].call(shops[0].pods[0]).lines.isEmpty)

            // doctor names a rule for TCP alone. Its own test then ends the problem.
            let finding = try lab.administrator.find("forward-drop", of: "ip mangle PREROUTING", on: shops[1])
            try await lab.administrator.carryOut(finding.fix, on: shops[1])
            #expect(try shops[1].doctor().ids == [])
            #expect(try !pods[0].call(shops[1].pods[0]).lines.isEmpty)
            // feltd's next test ends it too, although nobody calls.
            for shop in shops + [idle] {
                try shop.namespace.shell(
                    "nft delete table inet mine; iptables-legacy -t mangle -F; iptables -t mangle -F")
            }
            try await waitUntil("the fleet is well", hq.leasectl.run("status", "--all")) { $0.succeeded }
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
    }
}
