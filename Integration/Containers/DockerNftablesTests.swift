internal import Addressing
internal import TestNeeds
import Testing

extension Integration {
    /// Docker's nftables backend. No Debian release has it yet, so the test writes the chains that Docker 29.7 would, for
    /// a Docker that leaves the firewall alone. With a real one in FELT_RUNTIMES, it uses that.
    @Suite(.serialized, .needs(.runtimes)) struct DockerNftablesTests {
        private let lab: Lab
        private let docker: ContainerRuntime
        private let peer: Pod
        private let isReal: Bool

        init() async throws {
            lab = try await Lab.cluster(nodes: 2) { $0.extra = ["--ip-masq"] }
            peer = try lab.nodes[1].addPod()
            docker = try await ContainerRuntime(.docker, on: lab.nodes[0])
            isReal = try docker.machine.mustRun(["dockerd", "--help"]).output.contains("--firewall-backend")
        }

        private func startWithNftables() async throws {
            try await docker.start(
                script: "exec dockerd \(isReal ? "--firewall-backend=nftables" : "--iptables=false")")
        }

        private func imitate(_ chains: String) throws {
            if !isReal { try docker.machine.mustRun(["nft", "table ip docker-bridges {\n\(chains)\n}"]) }
        }

        private func imitateNetwork(on bridge: String, isUnprotected: Bool) throws {
            let last = isUnprotected ? #"accept comment "UNPROTECTED""# : #"drop comment "UNPUBLISHED PORT DROP""#
            try imitate(
                """
                chain filter-forward-in__\(bridge) {
                    ct state established,related accept; iifname \(bridge) accept; ct status dnat accept; \(last);
                }
                chain filter-FORWARD {
                    type filter hook forward priority filter; oifname \(bridge) jump filter-forward-in__\(bridge);
                }
                """)
        }

        /// Creates one of the owner's networks, with a container of the same name.
        private func addNetwork(_ name: String, isUnprotected: Bool = false) throws {
            let options = ["name=\(name)"] + (isUnprotected ? ["gateway_mode_ipv4=nat-unprotected"] : [])
            try docker.mustRun(["network", "create", name] + options.map { "--opt=com.docker.network.bridge.\($0)" })
            try imitateNetwork(on: name, isUnprotected: isUnprotected)
            try docker.startContainer(name, network: name)
        }

        private func connects(_ container: String, to address: String) throws -> Bool {
            try docker.source(of: container, calling: address) != nil
        }

        @Test func `only Docker's other networks lose their way to unpublished ports on felt`() async throws {
            let node = lab.nodes[0]
            try await startWithNftables()
            try docker.install()
            _ = try docker.fitNetwork()
            try imitateNetwork(on: "felt0", isUnprotected: true)
            try docker.startContainer("db", options: ["--publish=7000:7000"])
            try docker.startContainer("neighbour")
            try addNetwork("blog")
            try addNetwork("open", isUnprotected: true)
            let db = try await docker.address(of: "db")
            let gateway = "\(try node.subnetEnv().gateway)"
            try imitate(
                "chain nat { type nat hook prerouting priority dstnat; ip daddr \(gateway) tcp dport 7000 dnat to \(db); }"
            )
            let servers = try ["db", "open"].map(docker.answerCallers)
            defer { withExtendedLifetime(servers) {} }

            try await waitUntil("db answers", connects("neighbour", to: db)) { $0 }
            try await waitUntil("blog is kept out", connects("blog", to: db)) { !$0 }
            #expect(try connects("blog", to: gateway))
            #expect(try connects("blog", to: docker.anyAddress(of: "open")))
            #expect(try connects("db", to: docker.anyAddress(of: "open")))
            #expect(try peer.ping(db).succeeded)
            try docker.machine.mustRun(["ping", "-c1", "-w5", db])

            // A bridge of another runtime, whose name looks like one of Docker's.
            try docker.machine.mustRun([
                "sh", "-euc",
                """
                ip netns add vm; ip link add br-lan up type bridge; ip address add 192.168.77.1/24 dev br-lan
                ip link add vm up master br-lan type veth peer name eth0 netns vm
                ip -n vm link set eth0 up; ip -n vm address add 192.168.77.2/24 dev eth0
                ip -n vm route add default via 192.168.77.1
                nsenter --net=/run/netns/vm ping -c1 -w10 \(db)
                """,
            ])

            try node.namespace.shell("nft delete table inet felt-docker.10.244.0.0")
            try await waitUntil("blog is kept out again", connects("blog", to: db)) { !$0 }
            try await lab.nodes[1].expectProblems([], on: node)
            try docker.mustRun(["network", "connect", "felt", "blog"])
            #expect(try connects("blog", to: db))

            try node.stop()
            #expect(try !connects("open", to: db))
            try docker.machine.mustRun(["leasectl", "cleanup"])
            #expect(try connects("open", to: db))
        }

        @Test func `after a switch to that backend, doctor has the network updated and leaves Docker's table alone`()
            async throws
        {
            try await docker.start(script: "exec dockerd --iptables=\(isReal)")
            try docker.install()
            _ = try docker.fitNetwork()
            try docker.stop()
            try await startWithNftables()
            try imitateNetwork(on: "felt0", isUnprotected: false)
            try docker.startContainer("db", options: ["--publish=7000:7000"])
            let server = try docker.answerCallers(of: "db")
            let db = try await docker.address(of: "db")
            #expect(try !peer.ping(db, limit: 1).succeeded, "\(server.log)")

            let fix = try #require(try docker.finding("forward-drop")).fix
            #expect(fix.hasPrefix("leasectl network docker"))
            guard isReal else { return }
            try await docker.fix("forward-drop")
            #expect(try peer.ping(db).succeeded)
        }
    }
}
