internal import Addressing
internal import ControlAPI
internal import Inspection
internal import TestNeeds
import Testing

extension Integration {
    /// Debian's podman, Docker and systemd-nspawn on two nodes, set up as in the manual.
    /// The images are one static program, made here.
    @Suite(.serialized, .needs(.runtimes)) struct RuntimeTests {
        private func machines(_ lab: Lab, _ more: [String] = []) async throws -> [Machine] {
            lab.configure { $0.extra = more }
            var machines: [Machine] = []
            for node in lab.nodes { machines.append(try await Machine(node)) }
            for node in lab.nodes { try node.start() }
            for node in lab.nodes { try await node.waitReady() }
            try await lab.waitConverged(backend: .vxlan)
            try RootFolder.make("\(lab.folder)/root")
            try RootFolder.archive("\(lab.folder)/root", to: "\(lab.folder)/image.tar")
            return machines
        }

        /// The address of a container's only interface, which must be in its node's subnet.
        private func address(_ command: Command, on node: Node) throws -> String {
            guard command.succeeded else { throw LabError(command.report) }
            let subnet = try node.subnetEnv().subnet
            let words = command.output.split { " /\n".contains($0) }
            let address = words.first { (try? IPv4Address(parsing: $0)).map(subnet.contains) == true }
            return String(try #require(address, "no address of \(subnet): \(command.report)"))
        }

        @Test(.repeated(by: .newestRuntimes), arguments: ContainerRuntime.Kind.chosen)
        func
            `containers on a network of leasectl's are reached under their own addresses, whatever happens to their machine`(
                kind: ContainerRuntime.Kind
            ) async throws
        {
            try await Lab.with(nodes: 2) { lab in
                lab.configure { $0.extra = kind == .docker ? ["--ip-masq"] : [] }
                var runtimes: [ContainerRuntime] = []
                for node in lab.nodes { runtimes.append(try await ContainerRuntime(kind, on: node)) }
                for node in lab.nodes { try node.start() }
                for node in lab.nodes { try await node.waitReady() }
                // As Docker does on the same machine.
                if kind == .lxd { try lab.nodes[0].namespace.shell("iptables -P FORWARD DROP") }
                for runtime in runtimes {
                    try await runtime.start()
                    try runtime.install()
                    #expect(try runtime.fitNetwork().output.contains(" made"))
                    #expect(try runtime.fitNetwork().output.contains(" unchanged"))
                    try runtime.startContainer("web")
                }
                try await expectConnected(runtimes)
                try await waitUntil("a container reaches the LAN") {
                    let ping = try runtimes[0].run(in: "web", ["ping", "-n", "-c", "1", "-W", "1", "192.168.50.254"])
                    return ping.succeeded ? nil : ping.report
                }

                let (runtime, node) = (runtimes[0], lab.nodes[0])
                if kind != .podman {
                    try runtime.stop()
                    try await runtime.start()
                    try runtime.restartContainer("web")
                    try await expectConnected(runtimes)
                }

                let old = try node.subnetEnv().subnet
                let move = try node.leasectl.run(["move", "--force", "--wait", "--timeout", "60"])
                #expect(move.output.contains("run `leasectl network RUNTIME` there"), "\(move.report)")
                #expect(move.succeeded, "\(move.report)")
                try await waitUntil("subnet.env names another subnet") {
                    try node.subnetEnv().subnet == old ? "\(old)" : nil
                }
                let changed: Command
                if kind == .podman {
                    changed = try await runtime.fix("overlap-podman")
                } else {
                    changed = try await runtime.fix("containers-stale") { _ in
                        // It keeps its former address until then.
                        if kind == .lxd { try runtime.restartContainer("web") }
                    }
                }
                #expect(changed.output.contains(" changed") && changed.errors.contains("web"), "\(changed.report)")
                try await expectConnected(runtimes)

                try await runtime.reboot()
                try node.start()
                try await node.waitReady()
                try await runtime.start()
                #expect(try runtime.fitNetwork().output.contains(" unchanged"))
                try runtime.restartContainer("web")
                try await expectConnected(runtimes)
            }
        }

        @Test(.repeated(by: .newestRuntimes), arguments: ContainerRuntime.Kind.chosen)
        func `fixed addresses stay with another MTU, and keep their host parts in another subnet`(
            kind: ContainerRuntime.Kind
        ) async throws {
            let node = try Lab(nodes: 1).nodes[0]
            let runtime = try await ContainerRuntime(kind, on: node)
            func fit(_ subnet: Int, mtu: Int) throws -> Command {
                let lease = "NETWORK=10.244.0.0/16 SUBNET=10.244.\(subnet).1/24 MTU=\(mtu) IPMASQ=false"
                try writeText(lease.split(separator: " ").map { "FLANNEL_\($0)\n" }.joined(), to: node.subnetFile)
                return try runtime.fitNetwork()
            }
            try await runtime.start()
            try runtime.install()
            _ = try fit(7, mtu: 1_450)
            let mac = "02:00:00:00:00:77"
            if kind == .lxd {
                // dnsmasq derives an address from the MAC address, and these two of `first` and `till` give the same.
                func options(mac: String) -> [String] { ["--config", "volatile.eth0.hwaddr=\(mac)"] }
                try runtime.startContainer("first", options: options(mac: "02:00:00:00:00:01"))
                try runtime.startContainer("fixed", options: options(mac: "02:00:00:00:00:10"))
                try runtime.mustRun(["stop", "--force", "fixed"])
                try runtime.mustRun([
                    "config", "device", "set", "fixed", "eth0", "ipv4.address=10.244.7.77", "hwaddr=\(mac)",
                ])
                try runtime.mustRun(["start", "fixed"])
                try runtime.mustRun(["project", "create", "shop", "--config", "features.images=false"])
                try runtime.startContainer("till", options: ["--project", "shop"] + options(mac: "02:00:00:00:00:fe"))
            } else {
                for name in ["first", "gap", "third"] { try runtime.startContainer(name) }
                try runtime.startContainer("fixed", options: ["--ip", "10.244.7.77", "--mac-address", mac])
                try runtime.startContainer("off", options: ["--ip", "10.244.7.88"])
                try runtime.mustRun(["kill", "gap", "off"])
            }
            let names = ["first", "fixed"] + (kind == .lxd ? [] : ["third"])
            var before: [String] = []
            for name in names { before.append(try await runtime.address(of: name)) }
            for subnet in [7, 9] {
                let changed = try fit(subnet, mtu: 1_400)
                if kind == .lxd {
                    // These containers' init does not shut down when it is asked to.
                    let advice = try #require(changed.errors.split(separator: "`").dropFirst().first)
                    #expect(advice.contains("--project shop till"))
                    try runtime.machine.mustRun([
                        "sh", "-euc", String(advice).replacing("restart", with: "restart --force"),
                    ])
                }
                if runtime.isPodman3 {
                    #expect(changed.errors.contains("recreate fixed, off") == (subnet == 9), "\(changed)")
                }
                for (name, address) in zip(names, before) {
                    let present = try await runtime.address(of: name)
                    if kind == .lxd, name == "first", subnet == 9 {
                        // The runtime's DHCP server chooses anew.
                        #expect(present.hasPrefix("10.244.9."))
                    } else {
                        #expect(present == address.replacing(".7.", with: ".\(subnet)."), "\(name) has \(present)")
                    }
                }
                let links = try runtime.run(in: "fixed", ["ip", "link"]).output
                #expect(links.contains(mac) || runtime.isPodman3)
                #expect(links.contains("mtu 1400"))
            }
            guard kind != .lxd, !runtime.isPodman3 else { return }
            try runtime.mustRun(["start", "off"])
            #expect(try await runtime.address(of: "off") == "10.244.9.88")
        }

        /// Gives a machine without feltd a lease with both families, and runs `leasectl network`.
        @discardableResult private func fit(_ runtime: ContainerRuntime, mtu: Int) throws -> Command {
            let lease = [
                "NETWORK=10.244.0.0/16", "SUBNET=10.244.7.1/24", "IPV6_NETWORK=fd00::/24", "IPV6_SUBNET=fd00:7::1/64",
                "MTU=\(mtu)", "IPMASQ=false",
            ]
            let text = lease.map { "FLANNEL_\($0)\n" }.joined()
            try writeText(text, to: runtime.machine.node.subnetFile)
            return try runtime.fitNetwork()
        }

        /// The addresses of the containers, as a client keeps them that resolves names only once.
        private func resolve(_ names: [String], on runtime: ContainerRuntime) async throws -> [String: String] {
            var containers: [String: String] = [:]
            for name in names {
                containers[try await runtime.address(of: name)] = name
                let shown = try runtime.run(in: name, ["ip", "-6", "address"]).output
                if let match = shown.firstMatch(of: /fd00:7:[0-9a-f:]+/) { containers["[\(match.0)]"] = name }
            }
            return containers
        }

        /// Expects that a connection to each address arrives at its container.
        private func expectArrivals(at containers: [String: String], on runtime: ContainerRuntime) async throws {
            let servers = try Set(containers.values).map(runtime.answerWithName)
            for (address, name) in containers {
                var answer: [String] = []
                try await waitUntil("\(address) answers") {
                    let call = try runtime.machine.run(["socat", "-u", "TCP:\(address):7001,connect-timeout=2", "-"])
                    answer = call.lines
                    return answer.isEmpty ? call.report + servers.map(\.log).joined() : nil
                }
                #expect(answer == [name], "at \(address)")
            }
        }

        @Test(.repeated(by: .newestRuntimes), arguments: ContainerRuntime.Kind.chosen)
        func `a client that keeps an address reaches the same container after the network was replaced`(
            kind: ContainerRuntime.Kind
        ) async throws {
            let runtime = try await ContainerRuntime(kind, on: try Lab(nodes: 1).nodes[0])
            try await runtime.start()
            try runtime.install()
            try fit(runtime, mtu: 1_450)
            for name in ["old", "blog", "admin"] { try runtime.startContainer(name) }
            let containers = try await resolve(["blog", "admin"], on: runtime)
            try runtime.mustRun(kind == .lxd ? ["stop", "--force", "old"] : ["kill", "old"])
            try fit(runtime, mtu: 1_400)
            if kind == .lxd { for name in ["admin", "blog"] { try runtime.restartContainer(name) } }
            try await expectArrivals(at: containers, on: runtime)
        }

        @Test func `Docker's containers keep their addresses above gaps, and the gaps stay free`() async throws {
            let docker = try await ContainerRuntime(.docker, on: try Lab(nodes: 1).nodes[0])
            try await docker.start()
            try docker.install()
            try fit(docker, mtu: 1_450)
            // Their IPv4 and IPv6 addresses are in different orders.
            try docker.startContainer("db", options: ["--ip", "10.244.7.2", "--ip6", "fd00:7::2"])
            try docker.startContainer("proxy", options: ["--ip", "10.244.7.77"])
            for name in ["gone", "blog", "admin"] { try docker.startContainer(name) }
            var containers = try await resolve(["db", "proxy", "blog", "admin"], on: docker)
            try docker.mustRun(["kill", "db", "gone"])
            #expect(try !fit(docker, mtu: 1_400).errors.contains("new addresses"))

            // As a power cut during a replacement leaves it.
            try docker.mustRun([
                "network", "create", "--driver=macvlan", "--opt=parent=felt0", "--subnet=10.244.7.0/24",
                "--ip-range=10.244.7.2/32", "--gateway=10.244.7.2", "felt.gaps",
            ])
            #expect(try !fit(docker, mtu: 1_380).errors.contains("fixed"))
            #expect(try !docker.mustRun(["network", "ls"]).output.contains("gaps"))
            #expect(try !docker.mustRun(["inspect", "blog", "admin"]).output.contains("IPv4Address"))

            try docker.mustRun(["start", "db"])
            try docker.startContainer("new")
            containers["10.244.7.3"] = "new"
            containers["[fd00:7::4]"] = "new"
            try await expectArrivals(at: containers, on: docker)
        }

        @Test func `after its network was replaced, Docker starts the containers in any order`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            let docker = try await ContainerRuntime(.docker, on: node)
            @discardableResult func fit(mtu: Int) throws -> Command {
                try writeText(
                    "FLANNEL_NETWORK=10.244.0.0/16\nFLANNEL_SUBNET=10.244.7.1/24\nFLANNEL_MTU=\(mtu)\nFLANNEL_IPMASQ=false\n",
                    to: node.subnetFile)
                return try docker.fitNetwork()
            }
            let options = ["--stop-timeout", "0"]
            try await docker.start()
            try docker.install()
            try fit(mtu: 1_450)
            for name in ["gap", "web"] { try docker.startContainer(name, options: options) }
            try docker.mustRun(["rm", "--force", "gap"])
            try fit(mtu: 1_400)
            for name in ["second", "third"] { try docker.startContainer(name, options: options) }

            for order in [["web", "second", "third"], ["third", "second", "web"]] {
                try docker.stop()
                try await docker.start()
                for name in order { try docker.mustRun(["start", name]) }
                #expect(try docker.run(in: "web", ["ping", "-c", "1", "-w", "5", "10.244.7.3"]).succeeded)
            }

            try docker.mustRun(["create", "--name=db", "--network=felt", "--ip=10.244.7.2", "busybox", "sleep", "3600"])
            let advice = try #require(fit(mtu: 1_450).errors.firstMatch(of: /to start db, run: (.*)/)).1
            try docker.machine.mustRun(["sh", "-euc", String(advice)])
            #expect(try await docker.address(of: "db") == "10.244.7.2")
        }

        @Test(arguments: [(#"{"bridge": "none"}"#, ""), ("{}", "--bip=172.30.0.1/24")])
        func `dockerd starts again after --compose, and its former file is kept`(file: String, option: String)
            async throws
        {
            let node = try Lab(nodes: 1).nodes[0]
            try await node.bringUp()
            let docker = try await ContainerRuntime(.docker, on: node)
            try docker.machine.mustRun(["sh", "-c", "mkdir -p /etc/docker; echo '\(file)' >/etc/docker/daemon.json"])
            try await docker.start(script: "exec dockerd \(option)")
            _ = try docker.fitNetwork(["--compose"])
            try docker.stop()
            try await docker.start(script: "exec dockerd \(option)")
            #expect(try docker.machine.mustRun(["cat", "/etc/docker/daemon.json.before-felt"]).lines == [file])
        }

        @Test func `a run without flags keeps the pool in the file that dockerd reads`() async throws {
            let node = try Lab(nodes: 1).nodes[0]
            try await node.bringUp()
            let docker = try await ContainerRuntime(.docker, on: node)
            let file = "\(node.folder)/daemon.json"
            try writeText("{}", to: file)
            try await docker.start(script: "exec dockerd --config-file=\(file)")
            let other = try docker.machine.run([
                "leasectl", "network", "docker", "--compose", "--daemon-file=/run/other",
            ])
            #expect(other.errors.contains("dockerd reads"), "\(other)")
            _ = try docker.fitNetwork(["--compose", "--daemon-file", file])
            try docker.stop()
            try await docker.start(script: "exec dockerd --config-file=\(file)")
            #expect(try docker.fitNetwork().output.contains(" unchanged"))
            try docker.mustRun(["network", "create", "shop_default"])
        }

        @Test func `Docker's default bridge uses the subnet with the options that leasectl prints`() async throws {
            let block = try #require(DocumentationBlock.labelled("docker").first)
            try await expectConnectedByDocker { docker in
                try await docker.start(script: block.text)
                try docker.install()
                return "bridge"
            } check: { docker in
                let link = try docker.run(in: "web", ["ip", "link", "show", "dev", "eth0"])
                #expect(link.output.contains("mtu 1450"))
            }
        }

        @Test func `the networks of unmodified Compose projects are reached from the other machine`() async throws {
            try await expectConnectedByDocker { docker in
                try await docker.start()
                try docker.install()
                _ = try docker.fitNetwork(["--compose"])
                try docker.stop()
                try await docker.start()
                // What `docker compose up` does in a folder called shop.
                try docker.mustRun(["network", "create", "shop_default"])
                return "shop_default"
            }
        }

        @Test func `with auto, eight Compose projects get a network`() async throws {
            try await Lab.with(nodes: 1) { lab in
                lab.configure { $0.backend = .auto }
                let node = lab.nodes[0]
                try await node.bringUp()
                try await waitUntil("plain routes have their test route", node.namespace.ip("route show tos 0x1c")) {
                    !$0.lines.isEmpty
                }

                let docker = try await ContainerRuntime(.docker, on: node)
                try await docker.start()
                guard try docker.version() >= ProgramVersion(20, 10, 15) else {
                    return try await expectComposeRefused(by: docker, for: "10.244.0.0/16")
                }
                _ = try docker.fitNetwork(["--compose"])
                try docker.stop()
                try await docker.start()
                for project in 1...8 { try docker.mustRun(["network", "create", "shop\(project)_default"]) }
            }
        }

        @Test func `a VPN's route over the subnet stops --compose, unless it is in another table`() async throws {
            try await Lab.with(nodes: 1) { lab in
                let node = lab.nodes[0]
                try await node.bringUp()
                try node.namespace.ip("link add vpn up type bridge")
                try node.namespace.ip("route add 10.128.0.0/9 dev vpn")
                let docker = try await ContainerRuntime(.docker, on: node)
                try await docker.start()
                try await expectComposeRefused(by: docker, for: "10.128.0.0/9")

                try node.namespace.ip("route delete 10.128.0.0/9 dev vpn")
                if try docker.version() < ProgramVersion(23) {
                    try node.namespace.ip("route add 0.0.0.0/1 dev vpn")
                    try await expectComposeRefused(by: docker, for: "0.0.0.0/1")
                    try node.namespace.ip("route delete 0.0.0.0/1 dev vpn")
                }
                try node.namespace.ip("route add 10.128.0.0/9 dev vpn table 52")
                _ = try docker.fitNetwork(["--compose"])
                try docker.stop()
                try await docker.start()
                try docker.mustRun(["network", "create", "shop_default"])
            }
        }

        /// Also checks that dockerd starts again.
        private func expectComposeRefused(by docker: ContainerRuntime, for route: String) async throws {
            let refused = try docker.machine.run(["leasectl", "network", "docker", "--compose"])
            #expect(!refused.succeeded && refused.errors.contains("the route to \(route) covers"), "\(refused.report)")
            try docker.stop()
            try await docker.start()
        }

        @Test func `after a change of the subnet doctor says how Compose projects get networks of the new one`()
            async throws
        {
            try await Lab.with(nodes: 1) { lab in
                let node = lab.nodes[0]
                try await node.bringUp()
                let docker = try await ContainerRuntime(.docker, on: node)
                try await docker.start()
                _ = try docker.fitNetwork(["--compose"])
                try node.leasectl.must("move", "--force", "--wait")
                try await waitUntil("doctor finds the former subnet", docker.finding("overlap-docker")) { $0 != nil }
                try await docker.fix("overlap-docker")
            }
        }

        @Test func `the command that ends the output of network starts a container with the promised name`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let docker = try await ContainerRuntime(.docker, on: lab.nodes[0])
            try await docker.start()
            try docker.install()
            let advice = try docker.fitNetwork().errors
            let watcher = try docker.watchNames()
            let command = try #require(advice.split(separator: "\n").last).split(separator: " ").map(String.init)
            #expect(command.starts(with: ["sudo", "docker", "run"]))
            // The lab has no registry.
            try docker.mustRun(command.dropFirst(2).dropLast() + ["busybox", "sleep", "3600"])
            try await waitUntil("the other machine knows the name", lab.nodes[1].names()) { names in
                names.contains { advice.contains(" as \($0.fullName),") }
            }
            #expect(try docker.fitNetwork().errors == "", "\(watcher.log)")
        }

        @Test func `a network for Docker takes no other bridge, and leaves none if Docker fails`() async throws {
            try await Lab.with(nodes: 1) { lab in
                let node = lab.nodes[0]
                try await node.bringUp()
                let docker = try await ContainerRuntime(.docker, on: node)
                try await docker.start()
                func refusal(_ more: [String] = []) throws -> String {
                    let refused = try docker.machine.run(["leasectl", "network", "docker"] + more)
                    #expect(!refused.succeeded, "\(refused.report)")
                    return refused.errors
                }
                #expect(try refusal(["--name", "docker"]).contains("there is a bridge docker0 already"))
                try node.namespace.ip("link add felt0 type bridge")
                #expect(try refusal().contains("there is a bridge felt0 already"))
                #expect(try !node.namespace.ip("address show dev felt0").output.contains("inet "))
                try node.namespace.ip("link delete felt0")

                // Docker's own rules are gone, for example because of `iptables -F`. Then it cannot make networks.
                try node.namespace.shell("iptables -t nat -F; iptables -t nat -X DOCKER")
                #expect(try refusal().contains("DOCKER"))
                #expect(try !KernelState.hasDevice("felt0", in: node.namespace))
                try docker.stop()
                try await docker.start()
                // By hand and by the service at once.
                let both = try docker.machine.mustRun([
                    "sh", "-c",
                    "for i in 1 2; do leasectl network docker >/run/$i 2>&1 & done; wait; cat /run/1 /run/2",
                ])
                #expect(both.output.contains(" made") && both.output.contains(" unchanged"), "\(both)")

                // A stopped container does not keep its network from being pruned.
                try docker.install()
                let fixed = "\(try node.subnetEnv().subnet.base.advanced(by: 9))"
                try docker.startContainer("web", options: ["--ip", fixed])
                try docker.mustRun(["stop", "--time", "0", "web"])
                try docker.mustRun(["network", "prune", "--force"])
                #expect(try await docker.fix("network-missing").output.contains(" made"))
                try docker.mustRun(["start", "web"])
                #expect(try await docker.address(of: "web") == fixed)
            }
        }

        /// NetworkManager does that to a bridge that it manages, when it is turned off.
        @Test func `a Docker bridge that has lost its address and its ports is set up again`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, peer) = (lab.nodes[0], try lab.nodes[1].addPod())
            let docker = try await ContainerRuntime(.docker, on: node)
            try await docker.start()
            try docker.install()
            _ = try docker.fitNetwork()
            try docker.startContainer("web", options: ["--stop-timeout", "0"])
            let breakage = "ip address flush dev felt0; ip link set $(ls /sys/class/net/felt0/brif) nomaster"
            try docker.machine.mustRun(["sh", "-euc", breakage])
            #expect(try !docker.run(in: "web", ["ping", "-c", "1", "-w", "1", peer.address]).succeeded)

            let fix = try #require(try docker.finding("containers-cut")).fix
            let restart = "systemctl restart docker && "
            try #require(fix.hasPrefix(restart), "\(fix)")
            try docker.stop()
            try await docker.start()
            try docker.machine.mustRun(["sh", "-euc", String(fix.dropFirst(restart.count))])
            #expect(try docker.run(in: "web", ["ping", "-c", "1", "-w", "10", peer.address]).succeeded)
        }

        /// Starts a container on each of two nodes, and expects that they reach each other.
        /// - Parameter start: starts Docker, and returns the name of the containers' network.
        private func expectConnectedByDocker(
            start: (ContainerRuntime) async throws -> String, check: (ContainerRuntime) throws -> Void = { _ in }
        ) async throws {
            try await Lab.with(nodes: 2) { lab in
                lab.configure { $0.extra = ["--ip-masq"] }
                var runtimes: [ContainerRuntime] = []
                for node in lab.nodes {
                    try node.start()
                    try await node.waitReady()
                    let docker = try await ContainerRuntime(.docker, on: node)
                    try docker.startContainer("web", network: try await start(docker))
                    try check(docker)
                    runtimes.append(docker)
                }
                try await expectConnected(runtimes)
            }
        }

        /// Each container must reach the other by ping and by TCP, and be seen under its own address.
        private func expectConnected(_ runtimes: [ContainerRuntime]) async throws {
            var addresses: [String] = []
            for runtime in runtimes {
                addresses.append(try await runtime.address(of: "web"))
                if runtime.kind == .docker { try runtime.dropAsNewDocker("web", addresses.last ?? "") }
            }
            for (from, to) in [(0, 1), (1, 0)] {
                try await waitUntil("\(addresses[from]) reaches \(addresses[to])") {
                    let ping = try runtimes[from].run(in: "web", ["ping", "-n", "-c", "1", "-W", "1", addresses[to]])
                    return ping.succeeded ? nil : ping.report
                }
                let listener = try runtimes[to].answerCallers(of: "web")
                try await waitUntil("\(addresses[to]) sees the address of who calls") {
                    let call = try runtimes[from].run(
                        in: "web", ["socat", "-T", "2", "-", "TCP:\(addresses[to]):7000,connect-timeout=2"])
                    return call.lines == [addresses[from]] ? nil : call.report + listener.log
                }
            }
        }

        @Test func `containers of systemd-nspawn on two nodes ping each other`() async throws {
            try await Lab.with(nodes: 2) { lab in
                let machines = try await machines(lab)
                var targets: [String] = []
                for machine in machines {
                    for block in try DocumentationBlock.labelled("nspawn") { try machine.mustRun(block) }
                    let subnet = try machine.node.subnetEnv().subnet
                    targets.append("\(subnet.base.advanced(by: 2))")
                }
                var running: [BackgroundProcess] = []
                for (index, machine) in machines.enumerated() {
                    let root = "\(machine.node.folder)/app"
                    try RootFolder.make(root)
                    let env = try machine.node.subnetEnv()
                    // Does what networkd would configure in the container.
                    let script = """
                        ip address add \(targets[index])/24 dev host0 && ip link set host0 mtu \(env.mtu) up &&
                        ip route add default via \(env.gateway) && until ping -c 1 -W 1 \(targets[1 - index]); do sleep 1; done
                        echo reached; exec sleep 600
                        """
                    running.append(
                        try machine.start(
                            [
                                "systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--directory=\(root)",
                                "--machine=app\(index)", "--network-bridge=felt0", "/bin/sh", "-c", script,
                            ], log: "\(machine.node.folder)/nspawn.log"))
                }
                for container in running {
                    try await waitUntil("one container reaches the other") {
                        if let status = container.status { throw LabError("it has ended: \(status)\n\(container.log)") }
                        return container.log.contains("reached") ? nil : container.log
                    }
                }
            }
        }
    }
}
