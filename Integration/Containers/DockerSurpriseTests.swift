internal import Addressing
internal import Inspection
internal import Problems
internal import TestNeeds
import Testing

extension Integration {
    /// Something changes around Docker's network after it was set up, and `status` and doctor say so.
    @Suite(.serialized, .needs(.runtimes)) struct DockerSurpriseTests {
        @Test func `a Compose service that joins a rule's name is opened, and status names both containers`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let (home, vps) = (lab.nodes[0], lab.nodes[1])
            let docker = try await ContainerRuntime(.docker, on: home)
            try await docker.start()
            try docker.install()
            _ = try docker.fitNetwork()
            let watcher = try docker.watchNames()
            try docker.startContainer("app")
            // What Compose does for a service called app.
            let labels = ["project=blog", "service=app"].map { "--label=com.docker.compose.\($0)" }
            try docker.startContainer("blog-app-1", options: labels + ["--network-alias=app"])
            let (plain, service) = (try await docker.address(of: "app"), try await docker.address(of: "blog-app-1"))
            let both = "blog-app-1 (\(service)), by its Compose service name, and app (\(plain))"
            try await waitUntil("doctor notes it", docker.machine.run(["leasectl", "doctor"])) {
                $0.output.contains(both)
            }
            #expect(try home.leasectl.must("status").lines.first == "n1 is working.")

            try await lab.enableRoster()
            try home.leasectl.must("allow", "n2", "app.n1", "--wait")
            try home.leasectl.must("allow", "all", "all", "--remove", "--wait")
            try await vps.expectProblems([.namesServiceShared], on: home)
            #expect(try home.leasectl.must("status").output.contains(both))
            let proxy = try vps.addPod()
            try await waitUntil("the rule opens the service", proxy.ping(service)) { $0.succeeded }

            try docker.mustRun(["rename", "app", "public-site"])
            try await vps.expectProblems([], on: home)
            try watcher.stop()
        }

        @Test func `containers that stay in the range of a former cluster fail status, and doctor's fix connects them`()
            async throws
        {
            let lab = try Lab(nodes: 2)
            let hq = lab.nodes[1]
            hq.options.network = "10.77.0.0/16"
            try await hq.bringUp()
            let pod = try hq.addPod()
            let shop = try await InstalledMachine("shop", on: lab.nodes[0], home: lab.folder)
            let docker = shop.docker
            try docker.install()
            try shop.paste("feltd up --backend vxlan; leasectl network docker")
            try docker.startContainer("till")
            try docker.startContainer("unrelated", network: "bridge")
            try await awaitStatus(0, of: shop)

            let token = try hq.leasectl.must("token").lines[0]
            try shop.paste("leasectl leave --force --wait; echo \(token) | feltd up --join -")
            let ping = ["ping", "-c", "1", "-w", "2", pod.address]
            let address = try docker.anyAddress(of: "till")
            #expect(try !pod.ping(address, limit: 1).succeeded)
            try await awaitStatus(5, of: shop, saying: Problem.containersStale.text)
            let stale = try docker.doctor().findings.filter { $0.id == "containers-stale" }
            #expect(stale.map(\.subject) == ["felt0"])

            try shop.paste(try #require(stale.first).fix)
            try await waitUntil("till reaches hq", docker.run(in: "till", ping)) { $0.succeeded }
            try await awaitStatus(0, of: shop)
        }

        @Test func `a VPN's route that comes to cover the pool of --compose fails status until it is gone`()
            async throws
        {
            let lab = try Lab(nodes: 1)
            let shop = try await InstalledMachine("shop", on: lab.nodes[0], home: lab.folder)
            let docker = shop.docker
            try shop.paste("feltd up --backend auto; leasectl network docker --compose")
            try docker.stop()
            try await docker.start()
            try await awaitStatus(0, of: shop)

            try shop.node.namespace.ip("link add vpn up type bridge")
            let routes = ["10.128.0.0/9"] + (try docker.version() < ProgramVersion(23) ? ["0.0.0.0/1"] : [])
            for (number, route) in routes.enumerated() {
                let create = ["docker", "network", "create", "project\(number)"]
                try shop.node.namespace.ip("route add \(route) dev vpn")
                #expect(try !docker.machine.run(create).succeeded)
                try await awaitStatus(5, of: shop, saying: Problem.composePoolCovered.text)
                #expect(try docker.finding("compose-pool-covered")?.subject == "\(route) dev vpn")
                try shop.node.namespace.ip("route delete \(route) dev vpn")
                try docker.machine.mustRun(create)
                try await awaitStatus(0, of: shop)
            }
        }

        @Test func `a systemctl that fails without a word is not taken for success, and the printed fix works`()
            async throws
        {
            let lab = try Lab(nodes: 1)
            let shop = try await InstalledMachine("shop", on: lab.nodes[0], home: lab.folder)
            let mute = "\(lab.folder)/mute"
            try makeFolder(mute)
            let script = "#!/bin/sh\n[ $1 != enable ] || exit 1\nPATH=${PATH#*:} exec systemctl \"$@\"\n"
            try writeText(script, to: "\(mute)/systemctl", mode: 0o755)
            try shop.paste("feltd up --backend vxlan")
            let notes = try shop.paste("PATH=\(mute):$PATH leasectl network docker").errors
            #expect(!notes.contains("enabled felt-network@docker"))
            let fix = try #require(notes.firstMatch(of: /cannot enable felt-network@docker.*; run: (.*)/)).1
            try shop.paste("\(fix); systemctl is-enabled felt-network@docker")
        }

        private func awaitStatus(_ code: Int32, of machine: InstalledMachine, saying words: String = "shop")
            async throws
        {
            try await waitUntil("status exits with \(code)", machine.docker.machine.run(["leasectl", "status"])) {
                $0.status == .exited(code) && $0.output.contains(words)
            }
        }
    }
}
