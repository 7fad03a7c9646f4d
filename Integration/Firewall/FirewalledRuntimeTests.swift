import TestNeeds
import Testing

extension Integration {
    /// podman and LXD behind a firewall's defaults. `AccessTests` covers Docker.
    @Suite(.serialized, .needs(.runtimes, .firewalls)) struct FirewalledRuntimeTests {
        @Test(arguments: [ContainerRuntime.Kind.podman, .lxd], Firewall.allCases)
        func `members reach a container and it reaches them, but a neighbour does not`(
            kind: ContainerRuntime.Kind, firewall: Firewall
        ) async throws {
            let lab = try Lab(nodes: 2)
            let (node, member, neighbour) = (lab.nodes[0], lab.nodes[1], try lab.addHost("neighbour"))
            lab.configure { $0.extra = ["--forward-containers"] }
            try node.namespace.set("net/ipv4/ip_forward", to: "0")
            let runtime = try await ContainerRuntime(kind, on: node)
            func run(_ script: String) throws {
                try runtime.machine.mustRun(["sh", "-euc", script], environment: node.options.environment)
            }
            Firewall.prepare(runtime.machine)
            let services = try await firewall.start(on: runtime.machine)
            defer { withExtendedLifetime(services) {} }
            try await lab.nodes.bringUp()
            try await runtime.start()
            try runtime.install()
            _ = try runtime.fitNetwork()
            // The guide's commands, which let containers reach the runtime's DHCP and DNS.
            switch (kind, firewall) {
            case (.lxd, .ufw): try run("ufw allow in on felt0")
            case (.lxd, .firewalld):
                try run("firewall-cmd --permanent --zone=trusted --change-interface=felt0; firewall-cmd --reload")
            case (_, .ufw): try run("ufw allow in on \(runtime.isPodman3 ? "cni-" : "")podman1 to any port 53")
            case (_, .firewalld): break
            }
            try runtime.startContainer("web")
            let (address, pod) = (try await runtime.address(of: "web"), try member.addPod())
            try neighbour.ip("route add 10.244.0.0/16 via \(node.address)")
            let inside = try runtime.inside("web")
            let boxes = [
                try await Mailbox(inside, log: "\(lab.folder)/mail-web"), try await lab.mailbox(in: pod.namespace),
            ]
            let letters = [
                neighbour.letter("neighbour", to: address), pod.namespace.letter("in", to: address),
                Mailbox.Letter(text: "out", sender: inside, address: pod.address),
            ]
            for script in ["true", firewall == .ufw ? "ufw reload" : "firewall-cmd --reload"] {
                try run(script)
                #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: ["in", "out"]) == ["in", "out"])
            }
            guard kind == .podman else { return }
            try runtime.startContainer("client")
            let answer = try runtime.mustRun(["exec", "client", "busybox", "nslookup", "-type=a", "web.dns.podman"])
            #expect(answer.output.contains(address))
        }
    }
}
