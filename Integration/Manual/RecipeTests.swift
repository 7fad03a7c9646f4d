internal import FoundationEssentials
internal import TestNeeds
import Testing

extension Integration {
    /// Pastes the guide's recipes into machines with Docker. The images hold Debian's builds of the real programs.
    @Suite(.serialized, .needs(.runtimes, .recipePrograms)) struct RecipeTests {
        /// The pages' runnable blocks, by label.
        enum Step: String, CaseIterable {
            case createCluster = "proxy create"
            case joinCluster = "proxy join"
            case restrictVPS = "proxy rules"
            case startProxy = "proxy start"
            case allowPorts = "ports rules"
            case publishPorts = "ports start"
            case composeFile = "compose file"
            case startBack = "compose back"
            case startFront = "compose front"
            case prometheusSettings = "prometheus settings"
            case startPrometheus = "prometheus start"
            case queryPrometheus = "prometheus query"

            var text: String {
                get throws { try DocumentationBlock.labelled(rawValue).map(\.text).joined(separator: "\n") + "\n" }
            }
        }

        @Test func `a proxy on a VPS serves a container at home, and reaches nothing else there`() async throws {
            let lab = try Lab(nodes: 2)
            let (vps, home) = try await vpsAndHome(in: lab)
            let visitor = try lab.addHost("visitor")
            try vps.importImage("caddy", with: ["caddy"], running: "caddy")
            let nginx = """
                daemon off; user root; pid /tmp/pid; events {}
                http { access_log off; server { listen 80; listen 81; return 200 "at home"; } }
                """
            try home.importImage(
                "nginx", with: ["nginx"], files: ["nginx.conf": nginx, "var/lib/nginx/.keep": ""],
                running: "nginx -e stderr -c /nginx.conf")

            let token = try joinToken(in: vps.paste(Step.createCluster.text))
            try home.paste(Step.joinCluster.text.replacing("felt1-AT…", with: token))
            try home.paste("docker run -d --network felt --name other nginx")
            try home.paste("setsid busybox httpd -p 2222 -h \(lab.folder) </dev/null >/dev/null 2>&1")
            var others = [
                "other.home.felt.internal:80", "public-site.home.felt.internal:81", "home.felt.internal:2222",
            ]
            func connect(to target: String) throws -> Command {
                try vps.docker.machine.run(["socat", "-u", "/dev/null", "TCP:\(target),connect-timeout=3"])
            }
            for target in others {
                try await waitUntil("the VPS reaches \(target)", connect(to: target)) { $0.succeeded }
            }

            // What Compose does for a private service called app.
            try home.paste("docker run -d --network felt --network-alias app --name blog-app-1 nginx")
            others.append("blog-app-1.home.felt.internal:80")
            try await waitUntil("the VPS reaches the service", connect(to: others[3])) { $0.succeeded }

            try home.paste(Step.restrictVPS.text)
            // Caddy signs the certificate for such a name itself, and asks no authority.
            try vps.paste(Step.startProxy.text.replacing("app.example.org", with: "app.localhost"))
            let request = [
                "curl", "-sSk", "-m", "10", "--noproxy", "*", "--resolve", "app.localhost:443:\(vps.node.address)",
                "https://app.localhost/",
            ]
            try await waitUntil("a visitor gets the page", Command.run(visitor.inside(request))) {
                $0.output == "at home"
            }
            for target in others {
                let attempt = try connect(to: target)
                #expect(attempt.errors.contains("timed out"), "\(attempt)")
            }
            let widening = try vps.docker.machine.run(["leasectl", "allow", "vps", "home"])
            #expect(widening.status == .exited(5), "\(widening)")
        }

        @Test func `a stream proxy on a VPS publishes TCP and UDP ports at home, and follows a recreated container`()
            async throws
        {
            let lab = try Lab(nodes: 2)
            let (vps, home) = try await vpsAndHome(in: lab)
            let visitor = try lab.addHost("visitor", address: "192.168.50.200")
            // nginx's own image has the module built in.
            let module = "/usr/lib/nginx/modules/ngx_stream_module.so"
            let start = "nginx -e stderr -g 'load_module \(module); daemon off; user root; pid /tmp/pid;'"
            try vps.importImage(
                "nginx", with: ["nginx"], libraries: [module], files: ["start": "exec \(start)\n"], running: "sh /start"
            )
            // The first server answers only after its client has finished sending.
            let game = """
                socat -t 3 TCP-LISTEN:27015,fork 'SYSTEM:busybox cat >/dev/null; echo $ROUND' &
                socat TCP-LISTEN:27016,fork 'SYSTEM:echo console' &
                exec socat UDP-RECVFROM:27015,fork 'SYSTEM:read line; echo $ROUND $line'
                """
            try home.importImage("game", with: ["socat"], files: ["start": game], running: "sh /start")
            try home.importImage(
                "mail", with: ["socat"], running: "socat TCP-LISTEN:25,fork 'EXEC:busybox head -n 1'")
            try home.importImage("nginx", running: "sleep 1000")
            let token = try joinToken(in: vps.paste(Step.createCluster.text))
            try home.paste(Step.joinCluster.text.replacing("felt1-AT…", with: token))
            try home.paste("docker run -d --network felt --name game -e ROUND=first game")
            try home.paste("docker run -d --network felt --name mail mail")
            let console = ["socat", "-u", "TCP:game.home.felt.internal:27016,connect-timeout=3", "-"]
            try await waitUntil("the VPS reaches the console", vps.docker.machine.run(console)) { $0.succeeded }

            try home.paste(Step.restrictVPS.text + Step.allowPorts.text)
            try vps.paste(Step.publishPorts.text)
            func ask(_ transport: String, _ port: Int, saying line: String = "") throws -> [String] {
                let client = "echo \(line) | socat -T 5 -t 3 - \(transport):\(vps.node.address):\(port)"
                return try visitor.attempt(["sh", "-c", client]).lines
            }
            // This datagram is longer than the tunnel's MTU.
            let move = String(repeating: "x", count: 1_460)
            func expectGame(inRound round: String) async throws {
                try await waitUntil("TCP answers", ask("TCP", 27_015)) { $0 == [round] }
                try await waitUntil("UDP answers", ask("UDP", 27_015, saying: move)) { $0 == ["\(round) \(move)"] }
            }
            try await expectGame(inRound: "first")
            try await waitUntil("the mail server learns the visitor's address", ask("TCP", 25)) {
                $0.joined().hasPrefix("PROXY TCP4 192.168.50.200 ")
            }
            #expect(try vps.docker.machine.run(console).errors.contains("timed out"))

            let address = try await home.docker.address(of: "game")
            try home.paste("docker rm -f game; docker run -d --network felt --ip \(address) -e ROUND=stranger game")
            try home.paste("docker run -d --network felt --name game -e ROUND=second game")
            try await expectGame(inRound: "second")
        }

        @Test func `one Caddy with subdomains serves two sites to another machine and its containers`() async throws {
            let lab = try Lab(nodes: 2)
            let machines = try await cluster(["home", "laptop"], in: lab)
            let (home, laptop) = (machines[0], machines[1])
            let sites = ["grafana", "wiki"]
            let settings = sites.map { "http://\($0).proxy.home.felt.internal {\n respond \($0)\n}\n" }.joined()
            try home.importImage(
                "caddy", with: ["caddy"], files: ["Caddyfile": settings], running: "caddy run --config /Caddyfile")
            try laptop.importImage("client", running: "true")
            try home.paste("docker run -d --network felt --name proxy --label felt.subdomains=true caddy")
            for site in sites {
                let url = "http://\(site).proxy.home.felt.internal"
                let request = ["curl", "-sS", "-m", "5", "--noproxy", "*", url]
                try await waitUntil("\(site) answers", laptop.docker.machine.run(request)) { $0.output == site }
                #expect(
                    try laptop.paste("docker run --rm --network felt client busybox wget -qO- \(url)").output == site)
            }
        }

        @Test func `a Compose application finds its Redis on the other machine, and after Redis has moved`()
            async throws
        {
            let lab = try Lab(nodes: 2)
            let machines = try await cluster(["front", "back"], in: lab)
            let (front, back) = (machines[0], machines[1])
            let counter = "#!/bin/sh\necho\nexec redis-cli -u $REDIS_URL incr visits\n"
            try front.importImage(
                "my-blog", with: ["redis-cli"], files: ["www/cgi-bin/index.cgi": counter],
                running: "busybox httpd -f -p 8080 -h /www")
            for machine in machines {
                try machine.importImage("redis", with: ["redis-server"], running: "redis-server --protected-mode no")
            }
            try writeText(try Step.composeFile.text, to: "\(lab.folder)/compose.yaml")
            func compose(_ commands: String, on machine: InstalledMachine) throws {
                try machine.paste(commands.replacing("docker compose", with: "docker-compose"))
            }
            func expectVisitIsCounted() async throws {
                let visit = "curl -s -m 5 --noproxy '*' http://\(front.node.address)/"
                try await waitUntil("a visit is counted", back.paste(visit).lines) { Int($0.joined()) != nil }
            }

            try compose(Step.startBack.text, on: back)
            try compose(Step.startFront.text, on: front)
            try await expectVisitIsCounted()
            // Only a container on Felt's network reaches another machine's, and not one on Docker's default bridge.
            let redis = try await back.docker.address(of: "blog-cache-1")
            let ping = "busybox sh -c 'redis-cli -h \(redis) ping & busybox sleep 3'"
            #expect(try front.paste("docker run --rm my-blog \(ping)").lines == [])
            #expect(try !front.paste("leasectl names").lines.contains { $0.hasPrefix("cache ") })

            let subnet = try back.node.subnetEnv().subnet
            try back.paste("leasectl move --force --wait")
            try await waitUntil("subnet.env has another subnet", back.node.subnetEnv().subnet) { $0 != subnet }
            try back.paste("leasectl network docker")
            try await expectVisitIsCounted()

            try compose("docker compose --profile back down --timeout 0", on: back)
            try compose(Step.startBack.text, on: front)
            let moved = try Step.composeFile.text.replacing("cache.back.", with: "cache.front.")
            try writeText(moved, to: "\(lab.folder)/compose.yaml")
            try compose(Step.startFront.text, on: front)
            try await expectVisitIsCounted()
        }

        @Test func `a dead machine stays down in Prometheus, and vanishes only from the shared name`() async throws {
            let lab = try Lab(nodes: 3)
            let machines = try await cluster(["hq", "shop1", "shop2"], in: lab)
            let hq = machines[0]
            for shop in machines.dropFirst() {
                try shop.importImage(
                    "app", files: ["www/metrics": "sales_total 1\n"], running: "busybox httpd -f -p 8080 -h /www")
                try shop.paste("docker run -d --network felt --name app --label felt.shared=true app")
            }
            try hq.importImage("prom/prometheus", with: ["prometheus"], running: "prometheus")
            let sharedJob = """
                  - job_name: shared
                    dns_sd_configs: [{names: [app.felt.internal], type: A, port: 8080, refresh_interval: 5s}]

                """
            try writeText(try Step.prometheusSettings.text + sharedJob, to: "\(lab.folder)/prometheus.yml")
            try hq.paste(Step.startPrometheus.text)
            func instances(where query: String) throws -> [String] {
                let answer = try hq.paste(Step.queryPrometheus.text.replacing("up == 0", with: query))
                return try JSONDecoder().decode(QueryAnswer.self, from: Data(answer.output.utf8)).data.result
                    .compactMap { $0.metric["instance"] }
            }
            try await waitUntil("both jobs scrape both shops", instances(where: "up == 1")) { $0.count == 4 }
            // The page warns that publishing on 127.0.0.1 does not keep members out.
            try machines[1].paste("curl -sf -m 10 --noproxy '*' http://prometheus.hq.felt.internal:9090/-/ready")

            try lab.partition([hq.node, machines[1].node], [machines[2].node])
            try await waitUntil("the shared name's target vanishes", within: .seconds(120)) {
                try instances(where: #"up{job="shared"}"#).count == 1 ? nil : "two targets"
            }
            try await waitUntil("shop2 is down", instances(where: "up == 0")) { $0 == ["app.shop2.felt.internal:8080"] }
        }

        private struct QueryAnswer: Decodable {
            struct Series: Decodable { let metric: [String: String] }
            struct Vector: Decodable { let result: [Series] }

            let data: Vector
        }

        /// Two machines in no cluster. Only WireGuard passes NAT, so on a kernel without it they share a LAN.
        private func vpsAndHome(in lab: Lab) async throws -> (vps: InstalledMachine, home: InstalledMachine) {
            if Need.wireGuard.missing().isEmpty { try lab.putBehindNAT(lab.nodes[1]) }
            let vps = try await InstalledMachine("vps", on: lab.nodes[0], home: lab.folder)
            let home = try await InstalledMachine("home", on: lab.nodes[1], home: lab.folder)
            for machine in [vps, home] {
                try machine.paste("echo \(vps.node.address) app.example.org >>/etc/hosts")
                // Without WireGuard, a machine with --public-ip must name its backend.
                if !Need.wireGuard.missing().isEmpty {
                    try machine.paste("echo FELTD_BACKEND=vxlan >>/etc/default/feltd")
                }
            }
            return (vps, home)
        }

        /// Machines in one cluster, each with Docker's network `felt`.
        private func cluster(_ names: [String], in lab: Lab) async throws -> [InstalledMachine] {
            var machines: [InstalledMachine] = []
            var command = "feltd up"
            for (name, node) in zip(names, lab.nodes) {
                let machine = try await InstalledMachine(name, on: node, home: lab.folder)
                command = "echo \(try joinToken(in: machine.paste(command))) | feltd up --join -"
                try machine.paste("leasectl network docker")
                machines.append(machine)
            }
            return machines
        }

        private func joinToken(in command: Command) throws -> String {
            let tokens = command.output.split(whereSeparator: \.isWhitespace).filter { $0.hasPrefix("felt1-") }
            return String(try #require(tokens.last))
        }
    }
}

extension InstalledMachine {
    /// Makes an image from busybox, some of the test machine's programs with their libraries, and executable files.
    func importImage(
        _ name: String, with programs: [String] = [], libraries: [String] = [], files: [String: String] = [:],
        running command: String
    ) throws {
        let root = "\(node.folder)/images/\(name)"
        try RootFolder.make(root)
        let accounts = ["etc/passwd": "root:x:0:0::/:\n", "etc/group": "root:x:0:\n"]
        for (path, text) in files.merging(accounts, uniquingKeysWith: { own, _ in own }) {
            try Command.mustRun(["install", "-D", "/dev/null", "\(root)/\(path)"])
            try writeText(text, to: "\(root)/\(path)", mode: 0o755)
        }
        for program in programs {
            try paste(
                """
                cp $(command -v \(program)) \(root)/bin/\(program)
                cp --parents $(ldd \(root)/bin/\(program) | grep -o '/[^ ]*') \(root)
                """)
        }
        for library in libraries { try paste("cp --parents \(library) \(root)") }
        try RootFolder.archive(root, to: "\(root).tar")
        try docker.mustRun(["import", "--change", "CMD exec \(command)", "\(root).tar", name])
    }
}
