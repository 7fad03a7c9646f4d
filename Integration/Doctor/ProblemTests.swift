internal import Addressing
internal import ControlAPI
internal import Glibc
internal import Problems
internal import StateFiles
internal import TestNeeds
import Testing

extension Node {
    /// Waits until `status --all` here shows exactly these problems of a machine, and checks the exit codes on both.
    func expectProblems(_ problems: [Problem], on machine: Node) async throws {
        try await waitUntil("\(name) sees \(problems) on \(machine.name)", reports()[machine.name]?.ownProblems) {
            $0 == problems
        }
        let code: Int32 = problems.contains(where: \.failsStatus) ? 5 : 0
        try await waitUntil("status --all exits with \(code)", leasectl.run("status", "--all")) {
            $0.status == .exited(code)
        }
        try await waitUntil("status exits with \(code)", machine.leasectl.run("status")) { $0.status == .exited(code) }
    }
}

extension Integration {
    /// A fault that stops traffic on one machine shows on another, under the code that doctor gives it.
    @Suite(.serialized) struct ProblemTests {
        @Test func `a container of the former subnet is found after its bridge has moved on`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (near, old) = (try hq.addPod(), try shop.addPod())
            let former = try shop.subnetEnv().subnet
            try await hq.expectProblems([], on: shop)
            try shop.leasectl.must("move", "--force", "--wait")
            try await waitUntil("subnet.env follows", shop.subnetEnv().subnet) { $0 != former }
            // The bridge plugin does this for the next container.
            try shop.namespace.ip("addr flush dev cni0", "addr add \(shop.subnetEnv().gateway)/24 dev cni0")
            let new = try shop.addPod()
            try await waitUntil("the new container works", new.ping(near)) { $0.succeeded }
            #expect(try !old.ping(near, limit: 1).succeeded)
            try await hq.expectProblems([.containersStale], on: shop)
            try lab.administrator.find("containers-stale", of: "cni0", saying: [old.address], isAlone: true, on: shop)
            try old.namespace.ip("link del eth0")
            try await hq.expectProblems([], on: shop)
        }

        @Test func `a bridge without its address and a route to a part of a subnet fail the fleet`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (near, far) = (try hq.addPod(), try shop.addPod())
            let subnet = try shop.subnetEnv().subnet
            let gateway = "\(try shop.subnetEnv().gateway)/24"
            let cases: [(breakage: String, fix: String, problem: Problem)] = [
                ("addr flush dev cni0", "addr add \(gateway) dev cni0", .containersCut),
                ("route del \(subnet) dev cni0", "route add \(subnet) dev cni0", .containersCut),
                ("route prepend \(subnet) dev lo", "route del \(subnet) dev lo", .containersCut),
                ("rule add pref 9 to \(subnet) prohibit", "rule del pref 9", .hiddenSubnet),
                ("route add \(near.address) dev eth0", "route del \(near.address)", .overlapRoute),
                ("route add \(far.address) via \(hq.address)", "route del \(far.address)", .hiddenSubnet),
            ]
            for (breakage, fix, problem) in cases {
                try shop.namespace.ip(breakage)
                #expect(try !near.ping(far, limit: 1).succeeded)
                try await hq.expectProblems([problem], on: shop)
                if breakage.hasPrefix("rule") {
                    let report = try shop.leasectl.run("doctor", "-o", "json")
                    #expect(report.output.contains("\"code\": \"\(problem.code)\""), "\(report)")
                }
                try shop.namespace.ip(fix)
                try await waitUntil("the pods reach each other", near.ping(far)) { $0.succeeded }
                try await hq.expectProblems([], on: shop)
            }
        }

        @Test func `doctor finds a routing rule that hides the containers while feltd is down`() async throws {
            let lab = try await Lab.cluster(nodes: 1)
            let shop = lab.nodes[0]
            let pod = try shop.addPod()
            let subnet = try shop.subnetEnv().subnet
            try shop.stop()
            #expect(try shop.doctor().finding("hidden-subnet") == nil)
            try shop.namespace.ip("rule add pref 9 to \(subnet) prohibit")
            #expect(throws: (any Error).self) { try shop.namespace.run("ip", "route", "get", pod.address) }
            try await lab.administrator.carryOut(#require(shop.doctor().finding("hidden-subnet")).fix)
            try shop.namespace.run("ip", "route", "get", pod.address)
            #expect(try shop.doctor().finding("hidden-subnet") == nil)
        }

        @Test func `a route that hides a peer's gateway is shown without the missing path`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (near, far) = (try hq.addPod(), try shop.addPod())
            let half = try hq.subnetEnv().subnet.description.replacing("/24", with: "/25")
            try shop.namespace.ip("route add \(half) dev eth0")
            #expect(try !near.ping(far, limit: 1).succeeded)
            try await lab.administrator.fix("overlap-route", isAlone: true, on: shop)
        }

        @Test(arguments: ["link set cni0 down", "-6 addr flush dev cni0 scope global"])
        func `one fix gives a bridge its IPv6 address back`(breakage: String) async throws {
            let lab = try Lab(nodes: 2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            try await lab.joinByToken(.vxlan, flags: ["--ipv6"])
            try await hq.pods[0].exchanges(with: shop.pods[0])
            try shop.namespace.ip(breakage)
            try await hq.expectProblems([.containersCut], on: shop)
            try await lab.administrator.fix("containers-cut", of: "cni0", on: shop)
            try await hq.pods[0].exchanges(with: shop.pods[0])
            try await hq.expectProblems([], on: shop)
        }

        @Test func `a bridge that does not forward fails the fleet, and doctor names its setting`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (near, far) = (try hq.addPod(), try shop.addPod())
            try shop.namespace.set("net/ipv4/conf/cni0/forwarding", to: "0")
            #expect(try !near.ping(far, limit: 1).succeeded)
            try await hq.expectProblems([.forwarding], on: shop)
            try await lab.administrator.fix("forwarding-off", of: "cni0", on: shop)
        }

        @Test func `what containers are called fails nothing, but a file that cannot be read does`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (near, far) = (try hq.addPod(), try shop.addPod())
            let resolvers = try Resolvers(in: lab)
            let services = try [lab.startDNS(), hq.serveNames(), shop.serveNames()]
            defer { withExtendedLifetime(services) {} }
            try shop.publish("my-app")
            let crowd = (0..<2_000).map { "name\($0)" }.joined(separator: " ")
            for names in [String(repeating: "a", count: 64), "my.app", "café", "10.0.0.1", crowd] {
                try shop.publish(names, host: 30)
                try await hq.expectProblems([.names], on: shop)
                try await resolvers.expect("my-app.felt.internal", [far.address], in: near.namespace)
                #expect(try near.ping(far).succeeded)
                try shop.publish("other", host: 30)
                try await hq.expectProblems([], on: shop)
            }
            try shop.namespace.run("mkfifo", "\(shop.runFolder)/names.d/pipe")
            try await hq.expectProblems([.namesSkipped], on: shop)
        }

        @Test func `names that nothing answers or publishes fail the fleet`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (resolvers, dns) = (try Resolvers(in: lab), try lab.startDNS())
            var server = try shop.serveNames()
            let address = try hq.publish("web")
            try await resolvers.expect("web.felt.internal", [address], in: shop.namespace)
            try await hq.expectProblems([], on: shop)
            try server.stop()
            try await hq.expectProblems([.namesUnanswered], on: shop)
            #expect(try hq.reports()["n2"]?.problems == [.namesUnanswered])
            server = try shop.serveNames()
            try await resolvers.expect("web.felt.internal", [address], in: shop.namespace)
            try await hq.expectProblems([], on: shop)
            // A watcher that has ended leaves these files.
            let files = NameFiles(runDirectory: shop.runFolder)
            for path in [files.lock(of: "docker"), "\(files.sources)/docker"] {
                try writeText("", to: path, mode: 0o644)
            }
            try await hq.expectProblems([.namesWatcherDown], on: shop)
            withExtendedLifetime((dns, server)) {}
        }

        @Test(arguments: [true, false])
        func `a fix names the instance of the machine on which it runs`(isHubNamed: Bool) async throws {
            let lab = try Lab(nodes: 2)
            let (hub, shop) = (lab.nodes[0], lab.nodes[1])
            (isHubNamed ? hub : shop).options.extra = ["--instance", "shop"]
            try await lab.startCluster()
            try shop.addPod()
            try shop.namespace.ip("link set cni0 down")
            let all = (isHubNamed ? ["--instance", "shop"] : []) + ["status", "--all"]
            let doctor = "leasectl \(isHubNamed ? "" : "--instance shop ")doctor"
            try await waitUntil("root gets the cure", hub.leasectl.run(all)) {
                $0.lines.contains("do: ssh \(shop.address) \(doctor)")
            }
            let ofUser = try hub.leasectl.run(all, environment: ["SUDO_UID": "1000"])
            #expect(ofUser.lines.contains("do: ssh -t \(shop.address) sudo \(doctor)"), "\(ofUser)")
        }
    }

    @Suite(.serialized, .needs(.runtimes)) struct ReinstallationTests {
        @Test func `feltd up starts the watcher of names again after the package was removed and installed`()
            async throws
        {
            let lab = try Lab(nodes: 1)
            let machine = try await InstalledMachine("shop", on: lab.nodes[0], home: lab.folder)
            try machine.paste("feltd up; leasectl network docker")
            let isWatched = "systemctl is-active felt-names@docker"
            try await waitUntil("the watcher runs", try? machine.paste(isWatched)) { $0 != nil }
            // As the package's prerm does.
            try machine.paste("kill $(cat /run/systemd/felt-names@docker.pid); systemctl stop feltd; leasectl cleanup")
            try await waitUntil("the watcher has ended", try? machine.paste(isWatched)) { $0 == nil }
            try machine.paste("feltd up")
            try await waitUntil("the watcher runs again", try? machine.paste(isWatched)) { $0 != nil }
        }
    }

    /// doctor says why feltd does not hear a peer whose machine is up.
    @Suite(.serialized) struct DoctorSilenceTests {
        @Test func `a frozen feltd is not taken for a firewall`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            kill(try #require(shop.daemon).pid, SIGSTOP)
            defer { if let daemon = shop.daemon { kill(daemon.pid, SIGCONT) } }
            try await waitUntil("n1 misses n2", hq.leasectl.members()) { $0.contains { $0.liveness != "alive" } }
            let finding = try lab.administrator.find("gossip-blocked", of: "n2")
            #expect(finding.why.contains("feltd hangs there"), "\(finding)")
            #expect(finding.fix.hasPrefix("ssh \(shop.address) leasectl doctor"), "\(finding)")
        }

        @Test(arguments: ["input priority 0; ip saddr @banned drop", "output priority 0; ip daddr @banned reject"])
        func `a set of this machine that bans a peer is named, and one fix ends the ban`(rule: String) async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (near, far) = (try hq.addPod(), try shop.addPod())
            let set = "set banned { type ipv4_addr; elements = { \(shop.address) }; }"
            try hq.namespace.run("nft", "table inet mine { \(set); chain c { type filter hook \(rule); }; }")
            try await waitUntil("n1 misses n2", hq.leasectl.members()) { $0.contains { $0.liveness != "alive" } }
            let report = try hq.doctor()
            #expect(report.finding("gossip-blocked")?.what.contains("@banned") == true, "\(report)")
            #expect(!report.ids.contains { $0.hasPrefix("peer-") }, "\(report)")
            try await lab.administrator.carryOut(#require(report.finding("gossip-blocked")).fix)
            try await waitUntil("the pods reach each other", near.ping(far)) { $0.succeeded }
        }
    }
}
