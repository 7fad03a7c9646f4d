internal import Addressing
internal import ControlAPI
internal import Inspection
internal import TestNeeds
import Testing

extension Integration {
    /// The real Compose on one machine, and a pod called db on another.
    @Suite(.serialized, .needs(.runtimes)) struct ComposeTests {
        private struct Site {
            let lab: Lab
            let resolvers: Resolvers
            let docker: ContainerRuntime
            let db: Pod
            var services: [BackgroundProcess]

            init() async throws {
                lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--ip-masq"] }
                resolvers = try Resolvers(in: lab)
                docker = try await ContainerRuntime.docker(on: lab.nodes[0], with: resolvers)
                db = try lab.nodes[1].addPod()
                try lab.nodes[1].publish("db")
                services = [
                    try db.answerCallers(log: "\(lab.folder)/db.log"), try lab.nodes[0].serveNames(),
                    try docker.watchNames(),
                ]
            }

            func expectSource(of container: String, toBe address: String) async throws {
                try await waitUntil("db sees \(address)", docker.source(of: container, calling: db.address)) {
                    $0 == address
                }
            }

            func findings() throws -> [String] {
                try docker.doctor().findings.filter { $0.id.hasPrefix("container-") || $0.id.hasPrefix("forward-") }
                    .map { "\($0.id) \($0.subject ?? "")" }.sorted()
            }
        }

        @Test
        func `the guide's project works under any name, and doctor fixes a project that leaves by its own network`()
            async throws
        {
            let site = try await Site()
            let docker = site.docker
            _ = try docker.fitNetwork()
            for name in ["app", "shop"] {
                let web = try ComposeProject(name, on: docker, ComposeProject.ofGuide).container("web")
                let address = try await docker.address(of: web)
                try await site.expectSource(of: web, toBe: address)
                _ = try docker.run(in: web, ["sysctl", "-w", "net.ipv4.conf.all.rp_filter=1"])
                #expect(try site.db.ping(address).succeeded)
                try await docker.expect("db.felt.internal", [site.db.address], in: web, site.resolvers)
            }
            #expect(try site.findings() == [])

            let file = """
                services:
                  web: {image: nginx, networks: [default, felt], dns_search: felt.internal, dns_opt: ["ndots:1"]}
                  db: {image: redis}
                networks: {felt: {external: true}}
                """
            let web = try ComposeProject("blog", on: docker, file).container("web")
            let address = try await docker.address(of: web)
            try await site.expectSource(of: web, toBe: "\(site.lab.nodes[0].subnetEnv().subnet.base)")
            try await docker.expect("db", [site.db.address], in: web, site.resolvers)
            // The projects of the guide now ask for this one instead of their own.
            try docker.startContainer("cache")
            try await docker.expect("cache", [docker.address(of: "cache")], in: "app-web-1", site.resolvers)
            let id = "container-name-shadowed"
            let shadowed = ["app-web-1", web, "shop-web-1"].map { "\(id) \($0)" }
            #expect(try site.findings() == shadowed + ["container-route \(web)"])
            try await docker.fix("container-route")
            try await site.expectSource(of: web, toBe: address)

            try await docker.fix("container-name-shadowed", of: "app-web-1") { fix in
                #expect(fix.contains("rename one of the two"))
                try docker.mustRun(["rename", "cache", "page-cache"])
            }
            try await docker.expect("cache", [docker.anyAddress(of: "app-cache-1")], in: "app-web-1", site.resolvers)
            try await docker.fix("container-name-shadowed", of: web) { fix in
                #expect(fix.contains("from its dns_search"))
                try ComposeProject("blog", on: docker, file.replacing(" dns_search: felt.internal,", with: ""))
            }
            try await docker.expect("db", [docker.anyAddress(of: "blog-db-1")], in: web, site.resolvers)
        }

        @Test func `a container has its names from its first moment, and needs no router to resolve others`()
            async throws
        {
            let site = try await Site()
            let (docker, node, peer) = (site.docker, site.lab.nodes[0], site.lab.nodes[1])
            _ = try docker.fitNetwork()
            try await site.resolvers.expect("db.felt.internal", [site.db.address], in: node.namespace)
            try docker.machine.setResolver("nameserver 192.0.2.53\n")
            try node.namespace.ip("route del default")
            for program in ["gcc", "musl-gcc"] {
                let run = try docker.mustRun([
                    "run", "--network=felt", "--name=\(program)",
                    "--ip=\(node.subnetEnv().subnet.base.advanced(by: 99))",
                    "busybox", "sh", "-c", "/resolvers/\(program) \(program).felt.internal",
                ])
                #expect(run.lines == ["\(try node.subnetEnv().subnet.base.advanced(by: 99))"])
            }

            try docker.machine.setResolver("")
            let check = ["--health-cmd=test ! -e /tmp/ill", "--health-interval=300ms", "--health-retries=1"]
            try docker.startContainer("web", options: ["--hostname=front", "--label=felt.health=true"] + check)
            try docker.startContainer("till", options: ["--dns=192.0.2.53"] + check)
            try await peer.expectNames("db", "front", "till", "web")
            try await docker.expect("db.felt.internal", [site.db.address], in: "till", site.resolvers)
            // Earlier releases fall back to public servers, and Felt diverts those queries.
            let lacksServers = try docker.version() >= ProgramVersion(28)
            #expect(try site.findings() == (lacksServers ? ["container-dns web"] : []))
            if lacksServers { try await docker.fix("container-dns") }
            try await docker.expect("db.felt.internal", [site.db.address], in: "web", site.resolvers)

            for name in ["till", "web"] { try docker.mustRun(["exec", name, "sh", "-c", ": >/tmp/ill"]) }
            try await peer.expectNames("db", "till")
            try docker.mustRun(["exec", "web", "busybox", "rm", "/tmp/ill"])
            try await peer.expectNames("db", "front", "till", "web")
            try docker.startContainer("deaf", options: ["--dns=127.0.0.1"])
            #expect(try site.findings() == ["container-dns deaf"])
            try await docker.fix("container-dns", of: "deaf") { _ in
                try docker.mustRun(["rm", "--force", "deaf"])
                try docker.startContainer("deaf", options: ["--dns=192.0.2.53"])
            }
            try await docker.expect("db.felt.internal", [site.db.address], in: "deaf", site.resolvers)
        }

        @Test func `an internal network has no names, is no fault, and stays closed after a fix`() async throws {
            let site = try await Site()
            let docker = site.docker
            _ = try docker.fitNetwork(["--compose"])
            try docker.stop()
            try await docker.start()
            let file = """
                services:
                  web: {image: nginx, networks: [back, front]}
                  vault: {image: redis, networks: [back]}
                networks: {back: {internal: true}, front: {name: outer}}
                """
            let project = try ComposeProject("app", on: docker, file)
            let (web, vault) = (project.container("web"), try await docker.address(of: project.container("vault")))
            let format = "{{.NetworkSettings.Networks.outer.IPAddress}}"
            let address = try docker.mustRun(["inspect", "--format", format, web]).lines.joined()
            try await waitUntil("only web's open address has names", site.lab.nodes[1].names()) { names in
                names.map { "\($0.name) \($0.address)" } == [
                    "app-web \(address)", "\(web) \(address)", "db \(site.db.address)",
                ]
            }
            try await site.expectSource(of: web, toBe: address)
            #expect(try site.findings() == [])

            let script = "iptables -I DOCKER-USER -i flannel.1 -j DROP"
            try docker.machine.mustRun(["sh", "-c", script])
            #expect(try !site.db.ping(address, limit: 1).succeeded)
            // The check's own container might join the internal network, so web and vault stand in for it.
            try await docker.fix("forward-drop", packets: .among([site.lab.nodes[1]]))
            #expect(try site.db.ping(address).succeeded)
            // An answer would be dropped in any case, so count what arrives.
            let count = ["awk", "/^Icmp: [0-9]/ { print $2 }", "/proc/net/snmp"]
            _ = try site.db.ping(vault, limit: 1)
            #expect(try docker.run(in: project.container("vault"), count).lines == ["0"])
            #expect(try docker.run(in: web, ["ping", "-c", "1", vault]).succeeded)
            #expect(try docker.run(in: project.container("vault"), count).lines == ["1"])

            try docker.machine.mustRun(["sh", "-c", script.replacing("-I", with: "-D")])
            try docker.mustRun(["network", "create", "side"])
            try docker.mustRun(["network", "connect", "side", web])
            let side = try docker.mustRun(["inspect", "--format", format.replacing("outer", with: "side"), web]).lines
                .joined()
            #expect(try site.db.ping(side).succeeded)
            let strict = ["sysctl", "-w", "net.ipv4.conf.all.rp_filter=1"]
            try docker.machine.mustRun(strict)
            _ = try docker.run(in: web, strict)
            #expect(try !site.db.ping(side, limit: 1).succeeded)
            try await docker.fix("container-rp-filter", packets: .among([site.lab.nodes[1]]))
            #expect(try site.db.ping(side).succeeded)

            try docker.mustRun(["kill", web])
            #expect(try site.findings() == [])
        }
    }
}
