internal import Addressing
internal import Problems
internal import TestNeeds
import Testing

extension Integration {
    /// Debian 13's Compose starts a service with its network's ID, and its Docker connects that to no other network.
    @Suite(.serialized, .needs(.runtimes)) struct BoundContainerTests {
        private let lab: Lab
        private let docker: ContainerRuntime
        private let peer: Pod
        private var node: Node { lab.nodes[0] }
        private let web = "blog-web-1"

        init() async throws {
            lab = try await Lab.cluster(nodes: 2)
            peer = try lab.nodes[1].addPod()
            docker = try await ContainerRuntime(.docker, on: lab.nodes[0])
            try await docker.start()
            try docker.install()
            try docker.addComposePlugin()
            _ = try docker.fitNetwork()
            let file = """
                services:
                  web: {image: busybox, command: sleep 3600, networks: [felt], stop_signal: SIGKILL}
                  idle: {image: busybox, command: sleep 0, networks: [felt]}
                networks: {felt: {external: true}}
                """
            try ComposeProject("blog", on: docker, file)
            try docker.startContainer("plain")
        }

        private func expectReached(_ container: String) async throws {
            let address = try await docker.address(of: container)
            try await waitUntil("the peer reaches \(container)", peer.ping(address, limit: 1)) { $0.succeeded }
        }

        private func setMTU(_ mtu: Int) async throws {
            for node in lab.nodes { try node.namespace.ip("link set eth0 mtu \(mtu + 50)") }
            try await waitUntil("subnet.env has the MTU \(mtu)", node.subnetEnv().mtu) { $0 == mtu }
        }

        private func moveSubnet() async throws -> Command {
            let previous = try node.subnetEnv().subnet
            try node.leasectl.must("move", "--force", "--wait")
            try await waitUntil("subnet.env has another subnet", node.subnetEnv().subnet) { $0 != previous }
            return try docker.machine.run(["leasectl", "network", "docker"])
        }

        @Test func `another MTU disconnects nothing, and status warns only while the kept one is too large`()
            async throws
        {
            try await setMTU(1_350)
            #expect(try docker.fitNetwork().output.contains(" unchanged"))
            try await expectReached(web)
            try await lab.nodes[1].expectProblems([.networkMTU], on: node)
            #expect(try node.leasectl.must("status").output.contains("--force-recreate --no-deps web"))
            try await setMTU(1_450)
            try await lab.nodes[1].expectProblems([], on: node)

            try await setMTU(1_350)
            try await docker.fix("network-mtu", packets: .among([lab.nodes[1]]))
            for container in [web, "plain"] {
                try await expectReached(container)
                #expect(try docker.run(in: container, ["ip", "link"]).output.contains("mtu 1350"))
            }
            #expect(try docker.mustRun(["inspect", "--format={{.State.Status}}", "blog-idle-1"]).lines == ["created"])

            try await setMTU(1_450)
            #expect(try docker.fitNetwork().output.contains(" unchanged"))
            try await lab.nodes[1].expectProblems([], on: node)
        }

        @Test func `status warns while nobody masquerades for a kept network, and its command lasts`() async throws {
            func restartFeltd(masquerading: Bool) async throws {
                try node.stop()
                node.options.extra = ["--ip-masq=\(masquerading)"]
                try await node.bringUp()
                try await waitUntil("subnet.env has changed", readText(node.subnetFile)) {
                    $0.contains("FLANNEL_IPMASQ=\(masquerading)")
                }
            }
            func reachesLAN(_ container: String) throws -> Bool {
                try docker.run(in: container, ["ping", "-c", "1", "-w", "2", "192.168.50.254"]).succeeded
            }
            try await restartFeltd(masquerading: true)
            // Docker still masquerades too, which harms nobody.
            let replacement = try #require(docker.fitNetwork().errors.firstMatch(of: /To replace it, run: (.*)/)).1
            try await lab.nodes[1].expectProblems([], on: node)
            try docker.machine.mustRun(["sh", "-euc", String(replacement)])
            #expect(try reachesLAN(web))

            try await restartFeltd(masquerading: false)
            #expect(try docker.fitNetwork().output.contains(" unchanged"))
            #expect(try !reachesLAN(web))
            try await lab.nodes[1].expectProblems([.networkMasquerade], on: node)
            #expect(try node.leasectl.must("status").output.contains("--force-recreate --no-deps web"))
            try await docker.fix("network-masquerade", packets: .among([lab.nodes[1]]))

            for order in [[web, "plain"], ["plain", web]] {
                try docker.mustRun(["kill", "plain"])
                try docker.stop()
                try await docker.start()
                for container in order { try docker.mustRun(["start", container]) }
                for container in order { #expect(try reachesLAN(container)) }
            }
            try await lab.nodes[1].expectProblems([], on: node)
        }

        @Test func `after a change of the subnet, status fails until the service is recreated or stopped`() async throws
        {
            let moved = try await moveSubnet()
            #expect(moved.status == .exited(5), "\(moved)")
            try await expectReached("plain")
            // The unit tries again.
            _ = try docker.fitNetwork()
            try await lab.nodes[1].expectProblems([.containersDisconnected], on: node)
            let status = try node.leasectl.run("status").output
            #expect(status.contains("felt: \(web) (Compose project blog)\n"), "\(status)")
            try await docker.fix("containers-disconnected")
            try await expectReached(web)
            try await lab.nodes[1].expectProblems([], on: node)

            _ = try await moveSubnet()
            try await lab.nodes[1].expectProblems([.containersDisconnected], on: node)
            try docker.mustRun(["stop", web])
            _ = try docker.fitNetwork()
            try await lab.nodes[1].expectProblems([], on: node)
            try docker.mustRun(["start", web])
            try await lab.nodes[1].expectProblems([.containersDisconnected], on: node)
        }

        @Test func `after a prune, the printed command lets a stopped service start again`() async throws {
            try docker.mustRun(["kill", web, "plain"])
            try docker.mustRun(["network", "prune", "--force"])
            let made = try docker.machine.run(["leasectl", "network", "docker"])
            #expect(made.status == .exited(5), "\(made)")
            #expect(made.errors.contains("reconnected plain\n"), "\(made)")
            let recreation = try #require(made.errors.firstMatch(of: /a new network: (.*)/)).1
            try docker.machine.mustRun(["sh", "-euc", String(recreation)])
            try docker.mustRun(["start", web, "plain"])
            for container in [web, "plain"] { try await expectReached(container) }
        }

        @Test func `the printed command keeps replicas, and recreates a sidecar with its service`() async throws {
            let file = """
                services:
                  app: {image: busybox, command: sleep 3600, networks: [felt], stop_signal: SIGKILL}
                  side: {image: busybox, command: sleep 3600, network_mode: "service:app", stop_signal: SIGKILL}
                networks: {felt: {external: true}}
                """
            try ComposeProject("shop", on: docker, file)
            try docker.mustRun(["compose", "-f", "\(node.folder)/blog/0.yaml", "up", "-d", "--scale=web=2", "web"])
            _ = try await moveSubnet()
            try await docker.fix("containers-disconnected")
            for container in [web, "blog-web-2", "shop-side-1"] { try await expectReached(container) }
        }
    }
}
