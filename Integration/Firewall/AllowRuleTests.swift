internal import Addressing
internal import ControlAPI
internal import Glibc
internal import TestNeeds
import Testing

/// Waits until this many of the programs keep receiving.
private func wait(untilFlowing count: Int, of ends: [BackgroundProcess]) async throws {
    try await waitUntil("\(count) ends receive") {
        let before = ends.map(\.log)
        sleep(2)
        let flowing = zip(before, ends).map { $0 != $1.log }
        return flowing.count { $0 } == count ? nil : "\(flowing)"
    }
}

extension Integration {
    @Suite(.serialized) struct AllowRuleTests {
        @Test(arguments: [Backend.vxlan, .hostGateway, .auto])
        func `shops reach their ports at hq but not each other, and the tools agree`(backend: Backend) async throws {
            let company = try await Company(backend)
            let (shop, pods) = (company.shop, company.pods)
            let stream = try company.lab.stream(from: pods[0], to: pods[1], interval: "0.01")
            let server = try pods[0].answerCallers(log: "\(company.lab.folder)/callers")
            try await company.enable()
            try await company.restrict()
            try await stream.finishWithoutLoss()
            try await company.expectShopsApart()
            #expect(try pods[1].call(pods[0]).lines == [pods[1].address], "\(server.log)")
            // The paths have to be proven again, under the rules.
            try await shop.restart()
            try await waitUntil("doctor finds no fault", shop.doctor().ids) { $0.isEmpty }
            for isRunning in [true, false] {
                if !isRunning { try shop.stop() }
                #expect(try shop.leasectl.must("trace", "n1").output.contains(Company.rule))
                #expect(try shop.leasectl.must("trace", "n3").output.contains("denied"))
                let hq = pods[0].address
                #expect(try shop.leasectl.must("trace", "\(hq):7000").output.contains("tcp/7000 is allowed by"))
                #expect(try shop.leasectl.must("trace", "n1:7001").output.contains("tcp/7001 is denied"))
            }
        }

        @Test(
            .repeated(by: .oldNFT),
            arguments: [(Backend.vxlan, nil), (.hostGateway, nil), (.vxlan, NFTFault.lacksPairs)])
        func `a shop cannot borrow an address of hq, whatever the flags`(backend: Backend, nft: NFTFault?) async throws
        {
            let company = try await Company(
                backend, flags: ["--ip-masq", "--no-tunnel-filter", "--allow-from", "0.0.0.0/0"], nft: nft)
            let (hq, shop, pods, target) = (company.hq, company.shop, company.pods, company.pods[2].address)
            try await company.enable()
            try await company.restrict()
            let borrowed = "\(try hq.subnetEnv().subnet.base.advanced(by: 9))"
            let host = try company.lab.addHost("host")
            try host.ip("route add \(target) via \(company.lab.nodes[2].address)")
            let open = [company.letter(0, 2), host.letter("--allow-from", to: target)]
            // With plain routes, nothing tells a machine that forges its source from the real one.
            for space in [pods[1].namespace] + (backend == .vxlan ? [shop.namespace] : []) {
                try space.set("net/ipv4/conf/all/arp_ignore", to: "1")
                try space.ip("addr add \(borrowed)/32 dev lo", "addr add \(hq.address)/32 dev lo")
                try await company.expect(
                    open, closed: [borrowed, hq.address].map { space.letter($0, to: target, from: $0) })
                try space.ip("addr del \(hq.address)/32 dev lo")
            }
            try shop.namespace.ip("route add \(target) via \(hq.address)")
            try await company.expect(open, closed: [shop.namespace.letter("masqueraded by hq", to: target)])
        }

        @Test(arguments: Backend.allCases) func `the same rules hold for IPv6`(backend: Backend) async throws {
            let company = try await Company(backend, flags: ["--ipv6"])
            let (pods, addresses) = (company.pods, try company.pods.map { try #require($0.ipv6) })
            let borrowed = addresses[0] + "9"
            try await company.enable()
            let letters = [(1, 0), (0, 1), (1, 2), (2, 1)].map {
                pods[$0].namespace.letter("\($0)>\($1)", to: addresses[$1])
            }
            try await company.expect(letters, closed: [])
            try await company.restrict()
            for node in company.lab.nodes { try node.namespace.ip("-6 neigh flush all") }
            let forger = backend == .vxlan ? company.shop.namespace : pods[1].namespace
            try forger.ip("addr add \(borrowed)/128 dev lo preferred_lft 0")
            let forged = forger.letter("forged", to: addresses[2], from: "[\(borrowed)]")
            try await company.expect(Array(letters[..<2]), closed: letters[2...] + [forged])
            #expect(try pods[0].ping(addresses[1]).succeeded && !pods[1].ping(addresses[0], limit: 1).succeeded)
            try company.shop.leasectl.must("ping", addresses[2])
            #expect(try company.shop.leasectl.must("trace", addresses[0]).output.contains(Company.rule))

            try company.shop.stop()
            company.shop.wrapper = ["env", "PATH=/nonexistent"]
            try await company.shop.bringUp()
            // Rules that are in place need no nft.
            try await company.expect(Array(letters[..<2]), closed: Array(letters[2...]))
            try company.shop.namespace.run("nft", "flush ruleset")
            try await waitUntil("the shop is cut off", company.shop.leasectl.run("status").output) {
                $0.contains("cut off")
            }
            try await company.expect([letters[0]], closed: Array(letters[1...]))
        }

        @Test
        func `an invited shop gets its group's rights, and resolves the names of containers that it cannot reach`()
            async throws
        {
            let company = try await Company(flags: ["--ip-masq"])
            let (lab, pods) = (company.lab, company.pods)
            try await company.enable()
            try await company.restrict()
            let node = try lab.addNode(
                token: company.hq.leasectl.changeRoster("invite", "--group", "shops", "--wait").token)
            try await node.bringUp()
            let (pod, server) = (try node.addPod().namespace, try node.serveNames())
            defer { withExtendedLifetime(server) {} }
            try await company.expect(
                [pod.letter("hq", to: pods[0].address)], closed: [pod.letter("shop", to: pods[1].address)])
            try await Resolvers(in: lab).expect("till.felt.internal", [company.shop.publish("till")], in: pod)
            #expect(try pods[1].ping("192.168.50.254").succeeded)
        }

        @Test func `a connection survives until its rule is removed, and then ends in both directions`() async throws {
            let company = try await Company()
            let pods = company.pods
            func talk(_ pod: Pod, _ address: String) throws -> BackgroundProcess {
                let lines = "for n in $(seq 3000); do echo $n; sleep 0.1; done | socat - \(address)"
                return try BackgroundProcess(
                    pod.namespace.inside(["sh", "-c", lines]), log: "\(company.lab.folder)/\(address.prefix(5))")
            }
            var ends = try ["TCP", "UDP"].map { try talk(pods[0], "\($0)-LISTEN:7100") }
            try await waitUntil("hq listens", pods[0].namespace.shell("ss -Hltun sport 7100").lines) { $0.count == 2 }
            ends += try ["TCP", "UDP"].map { try talk(pods[1], "\($0):\(pods[0].address):7100") }
            try await wait(untilFlowing: 4, of: ends)
            try await company.enable()
            try company.command("allow n2 hq tcp/7100,udp/7090-7110")
            try await company.restrict()
            try await wait(untilFlowing: 4, of: ends)
            try company.command("allow n2 hq tcp/7100,udp/7090-7110 --remove")
            try await wait(untilFlowing: 0, of: ends)
        }
    }

    @Suite(.serialized) struct AllowRuleAnswerTests {
        /// Each program sends from the port at which it listens, as NTP, SIP and WireGuard do.
        @Test(arguments: [(Backend.vxlan, false), (.vxlan, true), (.hostGateway, false)])
        func `two programs that send to each other need a rule, whichever begins`(backend: Backend, overIPv6: Bool)
            async throws
        {
            let company = try await Company(backend, flags: overIPv6 ? ["--ipv6"] : [])
            let pods = company.pods
            try await company.enable()
            try await company.restrict()
            func talk(_ from: Int, _ to: Int) throws -> BackgroundProcess {
                let target =
                    overIPv6 ? "UDP6-DATAGRAM:[\(try #require(pods[to].ipv6))]" : "UDP4-DATAGRAM:\(pods[to].address)"
                let lines = "for n in $(seq 3000); do echo $n; sleep 0.1; done"
                return try BackgroundProcess(
                    pods[from].namespace.inside(["sh", "-c", "\(lines) | socat - \(target):5060,bind=:5060"]),
                    log: "\(company.lab.folder)/talk-\(from)")
            }
            let first = try talk(1, 2)
            try await waitUntil("its packets are tracked", company.shop.namespace.shell("conntrack -L")) {
                $0.output.contains("dport=5060")
            }
            let ends = [first, try talk(2, 1)]
            try await wait(untilFlowing: 0, of: ends)
            #expect(ends.allSatisfy { $0.log.isEmpty })
            try company.command("allow n3 n2 udp/5060")
            try await wait(untilFlowing: 2, of: ends)
            try company.command("allow n3 n2 udp/5060 --remove")
            try await wait(untilFlowing: 0, of: ends)
        }

        @Test func `a rule is in force when --wait returns, also after many changes`() async throws {
            let company = try await Company()
            let pods = company.pods
            try await company.enable()
            try await company.restrict()
            for _ in 0..<8 {
                try company.command("allow n2 n3 icmp")
                #expect(try pods[1].ping(pods[2]).succeeded)
                try company.command("allow n2 n3 icmp --remove")
                #expect(try !pods[1].ping(pods[2], limit: 1).succeeded)
            }
        }

        @Test(arguments: [0, 2]) func `--wait waits for a slow firewall, on the admin as on a member`(index: Int)
            async throws
        {
            let company = try await Company()
            let (slow, sender, target) = (company.lab.nodes[index], company.pods[1], company.pods[index])
            let nft = """
                #!/bin/sh
                if [ "$1" = -f ] && rm \(slow.folder)/slow 2>/dev/null; then sleep 5; touch \(slow.folder)/slept; fi
                exec /usr/sbin/nft "$@"
                """
            try writeText(nft, to: "\(slow.folder)/nft", mode: 0o755)
            slow.wrapper = ["sh", "-c", #"PATH="$0:$PATH" exec "$@""#, slow.folder]
            try await slow.restart()
            try await company.enable()
            try await company.restrict()
            let rule = ["allow", "n2", slow.name, "icmp"]
            try company.command(rule.joined(separator: " "))
            #expect(try sender.ping(target).succeeded)
            for isTakenBack in [false, true] {
                try writeText("", to: "\(slow.folder)/slow")
                if isTakenBack {
                    #expect(try company.hq.leasectl.run(rule).succeeded)
                    try await waitUntil("nft is adding the rule", fileExists("\(slow.folder)/slow")) { !$0 }
                }
                try company.command(rule.joined(separator: " ") + " --remove")
                #expect(unlink("\(slow.folder)/slept") == 0, "nft has not ended")
                #expect(try !sender.ping(target, limit: 1).succeeded)
            }
        }

        @Test func `allow says that alloc enforces nothing`() async throws {
            let lab = try Lab(nodes: 1)
            lab.configure {
                $0.backend = nil
                $0.extra = ["--backend", "alloc"]
            }
            try await lab.nodes.bringUp()
            try await lab.enableRoster()
            let notes = try lab.nodes[0].leasectl.changeRoster("allow", "all", "n1", "icmp").notes
            #expect(notes.contains { $0.contains("no machine enforces the rules") })
        }

        @Test(arguments: [[], ["--no-names"]])
        func `with alloc, the image's confinement ends when feltd runs`(flags: [String]) async throws {
            let lab = try Lab(nodes: 1)
            let machine = lab.nodes[0].namespace
            try machine.run(
                "nft",
                """
                table ip felt {
                    chain arriving { type filter hook prerouting priority 0; }
                    chain leaving { type filter hook postrouting priority 0; ip daddr 10.244.0.0/16 drop; }
                }
                """
            )
            lab.configure {
                $0.backend = nil
                $0.extra = ["--backend", "alloc"] + flags
            }
            try await lab.nodes.bringUp()
            try await waitUntil("the table is gone", machine.run("nft", "list tables").lines) {
                !$0.contains("table ip felt")
            }
        }

        @Test func `lifting the rules reopens a machine that has lost nft`() async throws {
            let company = try await Company()
            try await company.enable()
            try await company.restrict()
            company.shop.wrapper = ["env", "PATH=/nonexistent"]
            try await company.shop.restart()
            try company.command("allow all all")
            try await company.expect([company.letter(2, 1)], closed: [])
        }
    }

    @Suite(.serialized) struct AllowRuleFaultTests {
        @Test(arguments: Backend.allCases)
        func `the rules hold through a restart and a reboot, are repaired, and end with cleanup`(backend: Backend)
            async throws
        {
            let company = try await Company(backend)
            let (shop, pods) = (company.shop, company.pods)
            try await company.enable()
            try await company.restrict()
            let send = """
                import socket, time
                for _ in range(100_000):
                    socket.socket(type=socket.SOCK_DGRAM).sendto(b"forbidden\\n", ("\(pods[1].address)", \(Mailbox.port)))
                    time.sleep(0.001)
                """
            let sender = try BackgroundProcess(
                pods[2].namespace.inside(["python3", "-c", send]), log: "\(company.lab.folder)/sender")
            let stream = try company.lab.stream(from: pods[0], to: pods[1])
            try await shop.restart(SIGKILL)
            try await stream.finishWithoutLoss()

            try shop.stop(SIGKILL)
            let boot = try #require(SystemdUnit("felt-guard.service")["ExecStart"].first)
            try shop.namespace.shell("ip link set eth0 down; ip link del flannel.1; nft flush ruleset")
            try shop.namespace.shell(boot.replacing("/var/lib/felt", with: shop.stateFolder))
            try shop.namespace.ip("link set eth0 up", "route add default via 192.168.50.254")
            try await company.expect([company.letter(2, 0)], closed: [company.letter(0, 1)])
            try await shop.bringUp()
            try await company.expectShopsApart()
            #expect(sender.status == nil && !company.boxes[1].messages.contains("forbidden"))
            try sender.stop()

            let table = "inet felt-access.10.244.0.0"
            for damage in ["insert rule \(table) arriving accept", "flush chain \(table) from_denied", "flush ruleset"]
            {
                try shop.whilePaused {
                    try shop.namespace.run("nft", damage)
                    #expect(try pods[2].ping(pods[1]).succeeded)
                }
                try await waitUntil("`\(damage)` is undone", pods[2].ping(pods[1], limit: 1)) { !$0.succeeded }
            }
            try await company.expectShopsApart()
            try shop.stop()
            try shop.leasectl.must("cleanup")
            #expect(
                try shop.namespace.run("nft", "list ruleset").lines == [] && !fileExists("\(shop.stateFolder)/boot.nft")
            )
        }

        @Test(arguments: [(Backend.vxlan, "missing"), (.hostGateway, "failing"), (.vxlan, "locked out")])
        func `a machine that cannot enforce the rules accepts nothing, says so, and recovers`(
            backend: Backend, nft: String
        ) async throws {
            let company = try await Company(backend)
            let shop = company.shop
            try shop.stop()
            try shop.namespace.run("nft", "flush ruleset")
            if nft != "missing" { try shop.namespace.shell("ln -s /bin/false \(shop.folder)/nft") }
            // Stands for a kernel without nf_tables: only the owner of a table can change it.
            let lock = "echo 'add table inet felt-access.10.244.0.0-closed { flags owner; }'; sleep 300"
            let owner = try BackgroundProcess(
                shop.namespace.inside(["bash", "-c", nft == "locked out" ? "exec nft -i < <(\(lock))" : "true"]),
                log: "\(shop.folder)/owner")
            shop.wrapper = ["env", "PATH=\(shop.folder)"]
            shop.options.extra = ["--no-tunnel-filter"]
            try await shop.bringUp()
            try await company.enable()
            try await company.expect([company.letter(2, 1)], closed: [])

            let removal = try company.hq.leasectl.run("allow", "all", "all", "--remove", "--wait", "--timeout", "50s")
            #expect(removal.status == .exited(5), "\(removal)")
            #expect(removal.errors.contains("cannot be enforced on n2"), "\(removal)")
            let words = nft == "locked out" ? "tunnels and routes are removed" : "cut off"
            for restarts in [false, true] {
                if restarts { try await shop.restart() }
                try await waitUntil("status says so", shop.leasectl.run("status")) {
                    $0.status == .exited(5) && $0.output.contains(words)
                }
                try await waitUntil("hq is shut out", company.pods[0].ping(company.pods[1], limit: 1)) { !$0.succeeded }
                try await company.expect([company.letter(2, 0)], closed: [company.letter(0, 1), company.letter(2, 1)])
            }
            #expect(try shop.doctor().ids == ["rules-unenforced"])
            try owner.stop(SIGKILL)
            try shop.namespace.shell("ln -sf /usr/sbin/nft \(shop.folder)/nft")
            try await company.expectShopsApart()
        }
    }
}

extension WireGuardTests {
    @Test func `allow rules hold inside WireGuard`() async throws {
        let company = try await Company(.wireGuard)
        try await company.enable()
        try await company.restrict()
        try await company.expectShopsApart()
    }
}
