internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// Who reaches what on a machine with Docker and a firewall.
    @Suite(.serialized, .needs(.runtimes, .firewalls)) struct AccessTests {
        /// A sample, and every combination with the newer programs of FELT_RUNTIMES.
        static var setups: [(Firewall?, Backend)] {
            guard getenv("FELT_RUNTIMES") != nil else { return [(.ufw, .vxlan), (nil, .hostGateway)] }
            return [Firewall?.none, .ufw, .firewalld].flatMap { firewall in Backend.allCases.map { (firewall, $0) } }
        }

        private static let targets = [
            ("published port", "192.168.50.1"), ("unpublished port", "10.244.7.3"), ("internal network", "10.244.7.34"),
            ("second LAN", Lab.secondLANHost),
        ]

        /// Everything else is closed.
        private static func open(behind firewall: Firewall?) -> Set<String> {
            let local = firewall == .ufw ? [] : ["local container: published port"]
            return Set(
                ["neighbour", "member", "former member"].map { "\($0): published port" } + local
                    + ["local container: second LAN"])
        }

        @Test(arguments: setups)
        func `Felt opens containers to members, and nothing else to anyone`(firewall: Firewall?, backend: Backend)
            async throws
        {
            let lab = try Lab(nodes: 3)
            let (node, member, former) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let (neighbour, behind) = (try lab.addHost("neighbour"), try lab.addNamespace("behind"))
            lab.configure { $0.backend = backend }
            node.options.extra = ["--subnet", "10.244.7.0/24"]
            #expect(try SystemdUnit("feltd.service")["Environment"].contains("FELTD_FORWARD_CONTAINERS=true"))
            node.options.environment["FELTD_FORWARD_CONTAINERS"] = "true"
            let docker = try await ContainerRuntime(.docker, on: node)
            Firewall.prepare(docker.machine)
            var senders = [("neighbour", neighbour), ("member", member.namespace), ("former member", former.namespace)]
            var services: [BackgroundProcess] = []
            var boxes = [try await lab.mailbox(in: behind)]
            defer { withExtendedLifetime(services) {} }

            func boot() async throws {
                try node.namespace.set("net/ipv4/ip_forward", to: "0")
                try lab.connectSecondLAN(behind, to: node)
                services = try await firewall?.start(on: docker.machine) ?? []
            }
            func listen() async throws {
                for name in ["published", "unpublished", "internal"] {
                    boxes.append(try await Mailbox(docker.inside(name), log: "\(lab.folder)/mail-\(boxes.count)"))
                }
            }
            func expect(_ open: Set<String>, _ phase: Comment) async throws {
                let all = senders.map { ($0, $1.inside([])) } + [("local container", try docker.inside("local"))]
                let letters = all.flatMap { name, inside in
                    Self.targets.map { Mailbox.Letter(text: "\(name): \($0)", sender: inside, address: $1) }
                }
                let surplus = try await Mailbox.deliver(letters, to: boxes, awaiting: open).subtracting(open)
                #expect(surplus == [], phase)
            }
            let without = Self.open(behind: firewall)
            let with = without.union(["member: unpublished port"])

            try await boot()
            try await startContainers(docker)
            try await listen()
            for (_, space) in senders {
                try space.ip(
                    "route add 10.0.0.0/8 via \(node.address)", "route add 192.168.60.0/24 via \(node.address)")
            }
            try await expect(without, "before Felt")

            try await node.bringUp()
            try await [member, former].bringUp()
            for index in 1...2 {
                senders[index].1 = try lab.nodes[index].addPod().namespace
                guard backend == .vxlan else { continue }
                try lab.nodes[index].namespace.ip("route replace 192.168.60.0/24 via 10.244.7.0 dev flannel.1 onlink")
            }
            try await expect(with.union(["former member: unpublished port"]), "before the ban")
            // It keeps its routes.
            try former.stop(SIGKILL)
            try node.leasectl.must("node", "ban", former.name, "--force")
            try await waitUntil("the ban counts", node.namespace.ip("route show proto 70").lines) { $0.count == 1 }
            try await expect(with, "with Felt")

            try await docker.reboot()
            try await boot()
            try await node.bringUp()
            try await docker.start()
            try docker.mustRun(["start", "published", "unpublished", "internal", "local"])
            try await listen()
            try await expect(with, "after a reboot")

            if firewall == .ufw {
                try docker.machine.mustRun(["ufw", "route", "deny", "to", "10.244.7.3"])
                try await expect(without, "with a rule of the administrator")
                try docker.machine.mustRun(["ufw", "route", "delete", "deny", "to", "10.244.7.3"])
            }

            try node.stop()
            try docker.machine.mustRun(["leasectl", "cleanup"], environment: node.options.environment)
            try await expect(without, "after cleanup")
        }

        /// Two networks as Compose makes them from the machine's subnet, and Docker's default one.
        private func startContainers(_ docker: ContainerRuntime) async throws {
            try await docker.start()
            try docker.install()
            try docker.mustRun(["network", "create", "--subnet", "10.244.7.0/27", "front"])
            try docker.mustRun(["network", "create", "--subnet", "10.244.7.32/27", "--internal", "back"])
            let port = ["--publish", "\(Mailbox.port):\(Mailbox.port)/udp"]
            try docker.startContainer("published", network: "front", options: ["--ip", "10.244.7.2"] + port)
            try docker.startContainer("unpublished", network: "front", options: ["--ip", "10.244.7.3"])
            try docker.startContainer("internal", network: "back", options: ["--ip", "10.244.7.34"])
            try docker.startContainer("local", network: "bridge")
        }
    }
}
