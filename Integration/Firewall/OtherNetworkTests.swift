internal import Addressing
internal import Glibc
internal import TestNeeds
import Testing

extension Node {
    /// Makes a network with one container in both families, and masquerades it as Docker does.
    fileprivate func addMasqueradedNetwork(_ number: Int) throws -> NetworkNamespace {
        let container = try addNetwork(number)
        try namespace.ip("addr add fd18:\(number)::1/64 dev br-\(number) nodad")
        try container.ip("addr add fd18:\(number)::2/64 dev eth0 nodad", "route add default via fd18:\(number)::1")
        try namespace.shell(
            """
            iptables -t nat -A POSTROUTING -s 172.18.\(number).0/24 ! -o br-\(number) -j MASQUERADE
            ip6tables -t nat -A POSTROUTING -s fd18:\(number)::/64 ! -o br-\(number) -j MASQUERADE
            """)
        return container
    }

    /// The lines of `status` about dropped networks. Empty without that warning.
    fileprivate func droppedWarning() throws -> String {
        guard try codes().contains("other-network-dropped") else { return "" }
        return try leasectl.run("status").output
    }

    /// feltd reuses a survey without problems for a moment, so the warning may come late.
    fileprivate func waitForWarning(with text: String) async throws {
        try await waitUntil("status prints \(text)", droppedWarning()) { $0.contains(text) }
    }
}

extension BackgroundProcess {
    /// Kills the program that nsenter has started on a `Machine`. nsenter passes no signal on.
    fileprivate func stopChild() throws {
        let children = try readText("/proc/\(pid)/task/\(pid)/children").split(separator: " ")
        for child in children.compactMap({ pid_t($0) }) { kill(child, SIGKILL) }
        try stop(0)
    }
}

extension Integration {
    /// The machine's other networks keep what they have on the machine, and reach no other machine.
    @Suite(.serialized) struct OtherNetworkTests {
        private func expect(
            _ open: Set<String>, of letters: [Mailbox.Letter], at boxes: [Mailbox],
            sourceLocation: SourceLocation = #_sourceLocation
        ) async throws {
            let arrived = try await Mailbox.deliver(letters, to: boxes, awaiting: open)
            #expect(arrived == open, sourceLocation: sourceLocation)
        }

        @Test(arguments: [(Backend.vxlan, true), (.vxlan, false), (.hostGateway, true), (.auto, true)])
        func `another network reaches other machines only with --allow-from`(backend: Backend, hasNFT: Bool)
            async throws
        {
            let lab = try Lab(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            if !hasNFT { try node.giveNFT(nil) }
            try node.setBridgeNetfilter(true)
            try await lab.joinByToken(backend, flags: ["--ip-masq", "--ipv6", "--ip-forward"])
            let (web, other) = (try node.addMasqueradedNetwork(1), try node.addMasqueradedNetwork(2))
            let (near, far, subnet) = (node.pods[0], peer.pods[0], try node.subnetEnv().subnet)
            let (far6, forged) = (try #require(far.ipv6), "\(subnet.base.advanced(by: 77))")
            try other.ip("addr add \(forged)/32 dev lo", "addr add 172.18.1.77/32 dev lo")
            try node.namespace.shell(
                """
                iptables -t nat -A PREROUTING -d 198.51.100.7 -j DNAT --to \(far.address)
                iptables -t nat -A PREROUTING -d \(subnet.base.advanced(by: 1)) -p icmp -j DNAT --to 172.18.1.2
                """)
            var boxes: [Mailbox] = []
            for space in [near.namespace, far.namespace, peer.namespace] {
                boxes.append(try await lab.mailbox(in: space))
            }
            let letters = [
                web.letter("near", to: near.address), web.letter("LAN", to: peer.address),
                web.letter("translated", to: "198.51.100.7"), near.namespace.letter("container", to: far.address),
                node.namespace.letter("machine", to: far.address), web.letter("far", to: far.address),
                web.letter("far, IPv6", to: far6), web.letter("far machine", to: "\(try peer.subnetEnv().gateway)"),
                other.letter("other", to: far.address), other.letter("other, IPv6", to: far6),
                other.letter("forged container", to: far.address, from: forged),
                other.letter("forged neighbour", to: far.address, from: "172.18.1.77"),
            ]
            let open: Set = ["near", "LAN", "translated", "container", "machine"]
            try await near.exchanges(with: far)
            try await expect(open, of: letters, at: boxes)
            // The answers of a container with a published port.
            try await far.namespace.reaches("\(subnet.base.advanced(by: 1))")
            try await node.waitForWarning(with: "172.18.1.2 on br-1")
            let warning = try node.droppedWarning()
            #expect(warning.contains("--allow-from 172.18.1.0/24 --allow-from 172.18.2.0/24 --allow-from fd18:1::/64"))
            #expect(warning.contains("systemctl enable --now felt-names@docker"))

            node.options.extra += ["--allow-from", "172.18.1.0/24", "--allow-from", "fd18:1::/64"]
            try await node.restart()
            try await web.reaches(far6)
            try await expect(open.union(["far", "far, IPv6", "far machine"]), of: letters, at: boxes)
            try await node.waitForWarning(with: "172.18.2.2 on br-2")
            let rest = try node.droppedWarning()
            #expect(!rest.contains("on br-1"))
            #expect(rest.contains("--allow-from 172.18.1.0/24 --allow-from fd18:1::/64 --allow-from 172.18.2.0/24"))
        }

        @Test func `another network cannot call the machine in a peer's name`() async throws {
            let lab = try Lab(nodes: 2)
            try await lab.joinByToken(.vxlan)
            let (node, far) = (lab.nodes[0], lab.nodes[1].pods[0])
            let (other, own) = (try node.addNetwork(1), "\(try node.subnetEnv().gateway)")
            try other.ip("addr add \(far.address)/32 dev lo")
            let letters = [
                other.letter("honest", to: own), other.letter("forged", to: own, from: far.address),
                far.namespace.letter("peer", to: own),
            ]
            try await expect(["honest", "peer"], of: letters, at: [try await lab.mailbox(in: node.namespace)])
        }

        @Test func `another network cannot write the machine's VXLAN packets`() async throws {
            let lab = try Lab(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            try await lab.joinByToken(.vxlan)
            let (web, near, far) = (try node.addMasqueradedNetwork(1), node.pods[0], peer.pods[0])
            let mac = try peer.namespace.run("cat", "/sys/class/net/flannel.1/address").lines[0]
            // The peer's VXLAN device also listens at an address that the cluster does not know.
            try peer.namespace.ip("addr add 192.168.50.102/24 dev eth0")
            try web.ip(
                "link add vx up type vxlan id 1 dstport 8472 remote 192.168.50.102",
                "addr add \(near.address)/32 dev vx",
                "neigh add \(far.address) lladdr \(mac) dev vx", "route add \(far.address) dev vx")
            let boxes = [try await lab.mailbox(in: far.namespace), try await lab.mailbox(in: peer.namespace)]
            let letters = [web.letter("tunnelled", to: far.address), web.letter("control", to: peer.address)]
            try await expect(["control"], of: letters, at: boxes)

            try node.stop()
            try node.namespace.run("nft", "delete table ip felt")
            try await expect(["control", "tunnelled"], of: letters, at: boxes)
        }

        @Test func `virtual machines that use the cluster's range among themselves raise no warning`() async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            try node.setBridgeNetfilter(true)
            try await lab.joinByToken(.hostGateway, flags: ["--ip-masq"])
            let (first, second) = (try node.addNetwork(1), try lab.addNamespace("second"))
            let (taken, own) = (lab.nodes[1].pods[0].address, node.pods[0].address)
            try node.namespace.ip("link add vm up master br-1 type veth peer name eth0 netns \(second)")
            try second.ip(
                "link set eth0 up", "addr add 172.18.1.3/24 dev eth0", "addr add \(taken)/32 dev lo",
                "route add \(own) via 172.18.1.2")
            try first.ip("route add \(taken) via 172.18.1.3", "addr add \(own)/32 dev lo")
            let letters = [first.letter("machine", to: taken), first.letter("pod", to: taken, from: own)]
            try await expect(["machine", "pod"], of: letters, at: [try await lab.mailbox(in: second)])
            #expect(try node.droppedWarning() == "")
        }

        @Test func `a host of --allow-from may use either of two cards in its LAN`() async throws {
            let lab = try Lab(nodes: 1)
            let (node, host) = (lab.nodes[0], try lab.addHost())
            try node.setBridgeNetfilter(false)
            try lab.fabric.ip("link add wifi up master br0 type veth peer name wlan0 netns \(node.namespace)")
            try node.namespace.ip(
                "link set wlan0 address \(Node.bridgeMAC) up", "addr add 192.168.50.101/24 dev wlan0 metric 600")
            try await lab.startCluster { $0.extra = ["--allow-from", "192.168.50.200"] }
            let pod = try node.addPod()
            try host.ip(
                "neigh replace \(node.address) lladdr \(Node.bridgeMAC) dev eth0",
                "route add \(pod.address) via \(node.address)")
            try await host.reaches(pod.address)
        }

        @Test(arguments: [false, true])
        func `--allow-from admits a source only on the interface that routes back to it`(isBridged: Bool) async throws {
            let lab = try Lab(nodes: 2)
            let (node, stranger) = (lab.nodes[0], try lab.addHost("stranger"))
            try node.setBridgeNetfilter(true)
            try node.namespace.ip("addr add 2001:db8:50::1/64 dev eth0 nodad")
            if isBridged {
                try node.bridgeUplink()
                try node.namespace.ip("addr add 2001:db8:50::1/64 dev br0 nodad")
            }
            _ = try node.addMasqueradedNetwork(1)
            let allowed = ["172.18.1.0/24", "fd18:1::/64", "10.8.0.0/24", "fd08::/64"]
            node.options.extra = allowed.flatMap { ["--allow-from", $0] }
            try await lab.joinByToken(.vxlan, flags: ["--ip-masq", "--ipv6", "--ip-forward"])
            let (near, far) = (node.pods[0], lab.nodes[1].pods[0])
            let near6 = try #require(near.ipv6)
            try node.namespace.ip("route add fd08::/64 via 2001:db8:50::200")
            try stranger.ip(
                "addr add 2001:db8:50::200/64 dev eth0 nodad", "route replace default via \(node.address)",
                "route add \(near6) via 2001:db8:50::1")
            for address in ["172.18.1.77", "fd18:1::77", "10.8.0.7", "fd08::7"] {
                try stranger.ip("addr add \(address) dev eth0\(address.contains(":") ? " nodad" : "")")
            }
            let mac = try node.namespace.run("cat", "/sys/class/net/flannel.1/address").lines[0]
            let tunnel = try lab.addNamespace("tunnel")
            func tunnelledLetter(_ text: String, from sender: String) throws -> Mailbox.Letter {
                try stranger.ip(
                    "link add vx netns \(tunnel) type vxlan id 1 dstport 8472 local \(sender) remote \(node.address)")
                try tunnel.ip(
                    "link set vx up", "addr add \(far.address)/32 dev vx", "route add \(near.address) dev vx",
                    "neigh add \(near.address) lladdr \(mac) dev vx")
                return tunnel.letter(text, to: near.address)
            }
            let boxes = [try await lab.mailbox(in: near.namespace), try await lab.mailbox(in: far.namespace)]
            let letters = [
                stranger.letter("near", to: near.address, from: "10.8.0.7"),
                stranger.letter("far", to: far.address, from: "10.8.0.7"),
                stranger.letter("IPv6", to: near6, from: "[fd08::7]"),
                stranger.letter("forged, near", to: near.address, from: "172.18.1.77"),
                stranger.letter("forged, far", to: far.address, from: "172.18.1.77"),
                stranger.letter("forged, IPv6", to: near6, from: "[fd18:1::77]"),
            ]
            try await near.exchanges(with: far)
            let tunnelled = try tunnelledLetter("tunnelled", from: "10.8.0.7")
            try await expect(["near", "far", "IPv6", "tunnelled"], of: letters + [tunnelled], at: boxes)
            try tunnel.ip("link del vx")
            let forged = try tunnelledLetter("forged, tunnelled", from: "172.18.1.77")
            try await expect(["near"], of: [letters[0], forged], at: boxes)
        }
    }

    /// Real runtimes, whose containers may be on Felt's network and on a second one.
    @Suite(.serialized, .needs(.runtimes), .repeated(by: .newestRuntimes)) struct SecondNetworkRuntimeTests {
        @Test(arguments: ContainerRuntime.Kind.chosen.filter { $0 != .lxd })
        func `only containers on felt reach other machines, whichever network has their default route`(
            kind: ContainerRuntime.Kind
        ) async throws {
            let lab = try Lab(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            let runtime = try await ContainerRuntime(kind, on: node)
            try await lab.startCluster { $0.extra = ["--no-names"] }
            let far = try peer.addPod()
            try await runtime.start()
            try runtime.install()
            _ = try runtime.fitNetwork()
            try runtime.mustRun(["network", "create", "--subnet", "172.19.0.0/24", "app"])
            try runtime.startContainer("web", network: kind == .docker ? "bridge" : "podman")
            try runtime.startContainer("both", network: "app", options: ["--ip", "172.19.0.9"])
            try runtime.mustRun(["network", "connect", "felt", "both"])
            _ = try runtime.run(in: "both", ["sh", "-c", "ip route flush 0/0; ip route add default via 172.19.0.1"])
            let box = try await lab.mailbox(in: far.namespace)
            func letter(_ container: String) throws -> Mailbox.Letter {
                Mailbox.Letter(text: container, sender: try runtime.inside(container), address: far.address)
            }
            func expect(_ open: Set<String>, of letters: [Mailbox.Letter]) async throws {
                let control = node.namespace.letter("control", to: far.address)
                let arrived = try await Mailbox.deliver(
                    letters + [control], to: [box], awaiting: open.union(["control"]))
                #expect(arrived.subtracting(["control"]) == open)
            }
            var bound = try letter("both")
            bound.text = "bound"
            bound.source = try await runtime.address(of: "both")

            try await expect([], of: [letter("both")])
            try await node.waitForWarning(with: "systemctl enable --now felt-names@\(kind)")
            var watcher = try runtime.watchNames()
            try await expect(["both", "bound"], of: [letter("both"), bound])
            #expect(try node.droppedWarning() == "")
            var other = try letter("both")
            other.text = "other"
            other.source = "172.19.0.9"
            let viaFelt = "\(far.address) via \(try node.subnetEnv().gateway)"
            _ = try runtime.run(in: "both", ["sh", "-c", "ip route add \(viaFelt)"])
            try await expect(["other"], of: [other])
            _ = try runtime.run(in: "both", ["sh", "-c", "ip route del \(viaFelt)"])
            try await expect([], of: [letter("web")])
            let network = kind == .docker ? "172.17.0.0/16" : "10.88.0.0/16"
            try await node.waitForWarning(with: "feltd up --allow-from \(network)")

            let ping = try BackgroundProcess(
                try runtime.inside("both") + ["stdbuf", "-oL", "ping", "-O", "-n", "-i", "0.02", far.address],
                log: "\(lab.folder)/ping")
            func waitForAnswers(_ count: Int) async throws {
                let before = ping.log.split(separator: "\n").count
                try await waitUntil("the ping goes on", ping.log.split(separator: "\n").count) { $0 > before + count }
            }
            func endWatcher() throws {
                try watcher.stopChild()
            }
            try await waitForAnswers(5)
            try await node.restart(SIGKILL)
            try endWatcher()
            try await waitForAnswers(150)
            try await node.restart()
            watcher = try runtime.watchNames()
            try await waitForAnswers(50)
            let numbers = ping.log.matches(of: /bytes from \S+ icmp_seq=(\d+)/).compactMap { Int($0.1) }
            #expect(Set(numbers).count == numbers.max())

            // While no watcher runs, the address passes to a container that is not on felt.
            try endWatcher()
            try ping.stopChild()
            // Otherwise podman 3 does not free the address.
            if runtime.isPodman3 { try runtime.mustRun(["network", "disconnect", "app", "both"]) }
            try runtime.mustRun(["kill", "both"])
            try runtime.mustRun(["rm", "--force", "both"])
            try runtime.startContainer("heir", network: "app", options: ["--ip", "172.19.0.9"])
            try await waitUntil("feltd has noticed", runtime.run(in: "heir", ["ping", "-c1", "-W1", far.address])) {
                !$0.succeeded
            }
            try await expect([], of: [letter("heir")])
        }
    }
}
