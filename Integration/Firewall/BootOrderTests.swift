internal import Addressing
internal import Glibc
internal import TestNeeds
import Testing

extension Node {
    /// Leaves the firewall as felt-guard.service does after a power cut.
    fileprivate func cutPower() throws {
        try stop()
        try namespace.shell(
            """
            ip link del flannel.1; ip route flush proto 70; ip -6 route flush proto 70; conntrack --flush
            nft flush ruleset; [ ! -e \(stateFolder)/boot.nft ] || nft -f \(stateFolder)/boot.nft
            """)
    }

    /// Loads the table with which the image's felt-guard confines the containers.
    fileprivate func confine() throws {
        let script = #"eval "$(sed -n '/^confinement()/,/^END/p' "$0"; echo '}')"; confinement ip "$@" | nft -f -"#
        try namespace.run(
            "bash", "-c", script, DocumentationPage.packageFolder + "/Packaging/image/felt-guard", "10.244.0.0/16",
            "\(try subnetEnv().subnet)")
    }

    /// Waits until the kernel tracks a flow to this address.
    fileprivate func waitForFlow(to address: String) async throws {
        try await waitUntil("the flow is tracked", namespace.run("conntrack", "-L", "-d", address).lines) {
            !$0.isEmpty
        }
    }
}

extension NetworkNamespace {
    /// Sends a line to a `Mailbox` ten times a second, always from the same port.
    fileprivate func keepSending(_ text: String, to address: String, in lab: Lab) throws -> BackgroundProcess {
        let sender = """
            import contextlib, socket, sys, time
            flow = socket.socket(socket.AF_INET6 if ":" in sys.argv[2] else socket.AF_INET, socket.SOCK_DGRAM)
            for _ in range(3000):
                with contextlib.suppress(OSError):
                    flow.sendto(sys.argv[1].encode() + b"\\n", (sys.argv[2], \(Mailbox.port)))
                time.sleep(0.1)
            """
        return try BackgroundProcess(inside(["python3", "-c", sender, text, address]), log: "\(lab.folder)/\(text)")
    }
}

extension Integration {
    /// Containers, virtual machines, the uplink and feltd may come up in any order.
    @Suite(.serialized) struct BootOrderTests {
        @Test(arguments: [(Backend.auto, false), (.auto, true), (.vxlan, true), (.vxlan, false)])
        func `while the router is away, local virtual machines reach containers, and strangers do not`(
            backend: Backend, hasAllowRules: Bool
        ) async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            try node.setBridgeNetfilter(true)
            try node.bridgeUplink()
            let (machine, exposed) = (try node.addNetwork(1), try node.addNetwork(2))
            node.options.backend = backend
            // Otherwise feltd would not wait, but take the only bridge that has a network card.
            node.options.extra = ["--iface-can-reach", "198.51.100.1"]
            try await node.bringUp()
            let pod = try node.addPod()
            if hasAllowRules {
                try await lab.enableRoster()
                try node.leasectl.must("allow", "all", "all", "--remove", "--wait")
            }
            let boxes = [try await lab.mailbox(in: pod.namespace), try await lab.mailbox(in: node.namespace)]
            try await exposed.reaches(pod.address)

            try node.cutPower()
            // Only the image has rules for this case.
            if backend == .vxlan, !hasAllowRules { try node.confine() }
            // Meanwhile one bridge has gained a network card. The uplink has none, and keeps its address.
            try node.namespace.ip("route del default")
            _ = try node.addBridgeWithCard("vmbr1")
            try node.namespace.ip("link set card master br-2")
            let neighbour = try lab.addHost()
            let forged = "\(try node.subnetEnv().subnet.base.advanced(by: 77))"
            try neighbour.ip("route add \(pod.address) via \(node.address)", "addr add \(forged)/32 dev lo")
            try node.start()
            try await waitUntil("feltd waits", node.log) { $0.contains("waiting for the network") }

            let letters = [
                machine.letter("local", to: pod.address), try node.addNetwork(3).letter("later", to: pod.address),
                exposed.letter("beside the card", to: pod.address), exposed.letter("control", to: "172.18.2.1"),
                neighbour.letter("LAN", to: pod.address), neighbour.letter("forged", to: pod.address, from: forged),
                neighbour.letter("LAN's control", to: node.address),
            ]
            let open: Set = ["local", "later", "control", "LAN's control"]
            #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: open) == open)
            try await machine.reaches(pod.address)

            try node.namespace.ip("route add default via 192.168.50.254")
            try await node.waitReady()
            #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: open) == open)
        }

        @Test func `with allow rules, a virtual machine's packets for containers do not leave for the router at boot`()
            async throws
        {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            try node.setBridgeNetfilter(true)
            let machine = try node.addNetwork(1)
            try await lab.joinByToken(.vxlan, flags: ["--ip-masq"])
            try await lab.enableRoster()
            try node.leasectl.must("allow", "all", "all", "--remove", "--wait")
            try await node.waitForRest()
            let (near, far) = (node.pods[0], lab.nodes[1].pods[0])

            try node.cutPower()
            node.options.extra += ["--iface", "late0"]
            try node.start()
            try await waitUntil("feltd waits", node.log) { $0.contains("waiting for the network") }
            try await machine.reaches(near.address)
            // The containers' bridge may not have come up yet.
            try node.namespace.ip("route del \(try node.subnetEnv().subnet)")

            let router = try PacketTap(in: lab.fabric)
            let control = "198.51.100.1"
            try machine.shell(
                "for to in \(near.address) \(far.address) \(control); do echo | socat - UDP-SENDTO:$to:9; done")
            let targets = router.take().map(\.target)
            #expect(targets.contains(control))
            #expect(!targets.contains(near.address))
            #expect(!targets.contains(far.address))
        }

        @Test(arguments: [Backend.vxlan, .hostGateway, .auto])
        func `a flow that began before its bridge was trusted passes afterwards`(backend: Backend) async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            try node.setBridgeNetfilter(true)
            try await lab.joinByToken(backend, flags: ["--ip-masq"])
            // The senders count as a container that is on Felt's network too.
            let report = "#connected \(node.pods[0].address) 172.18.1.2 172.18.2.2 172.18.3.2\n"
            try writeText(report, to: "\(node.runFolder)/names.d/script")
            let far = lab.nodes[1].pods[0]
            let box = try await lab.mailbox(in: far.namespace)
            func expectRevival(of text: String, from container: NetworkNamespace, by event: () async throws -> Void)
                async throws
            {
                let flow = try container.keepSending(text, to: far.address, in: lab)
                // Without a route, a flow is tracked only if one of Felt's tables confines it.
                if try node.namespace.run("nft", "list tables").output.contains("felt") {
                    try await node.waitForFlow(to: far.address)
                }
                #expect(!box.messages.contains(text))
                try await event()
                try await waitUntil("the flow passes", box.messages) { $0.contains(text) }
                try flow.stop()
                try node.namespace.shell("conntrack -D -d \(far.address) || true")
            }

            try node.stop()
            let container = try node.addNetwork(1)
            try await expectRevival(of: "stopped", from: container) { try await node.bringUp() }

            // A routed virtual machine, whose bridge has only the machine's own address.
            try node.stop()
            let routed = try node.addNetwork(3)
            try node.namespace.ip(
                "addr flush dev br-3", "addr add \(node.address)/32 dev br-3", "route add 172.18.3.2 dev br-3")
            try routed.ip("route replace default via \(node.address) dev eth0 onlink")
            try await expectRevival(of: "routed", from: routed) { try await node.bringUp() }
            try node.namespace.ip("link del br-3")

            try node.cutPower()
            try node.namespace.ip("addr flush dev eth0")
            try node.namespace.shell("iptables -t nat -A POSTROUTING -s 172.18.1.0/24 ! -o br-1 -j MASQUERADE")
            try await expectRevival(of: "boot", from: container) {
                try node.start()
                try await waitUntil("feltd waits", node.log) { $0.contains("waiting for the network") }
                try node.namespace.ip("addr add \(node.address)/24 dev eth0", "route add default via 192.168.50.254")
            }

            // feltd runs, but has not seen the network yet.
            let daemon = try #require(node.daemon)
            daemon.signal(SIGSTOP)
            try await expectRevival(of: "running", from: node.addNetwork(2)) { daemon.signal(SIGCONT) }
        }

        @Test(.needs(.noSanitizer)) func `a failed listing of flows is repeated`() async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[0]
            let fault = "\(node.folder)/flows"
            node.options.environment = try FaultLibrary(in: lab.folder).environment(["FLOWS": fault])
            try node.setBridgeNetfilter(true)
            try await lab.joinByToken(.vxlan, flags: ["--ip-masq"])
            try writeText("#connected \(node.pods[0].address) 172.18.1.2\n", to: "\(node.runFolder)/names.d/script")
            let far = lab.nodes[1].pods[0]
            let box = try await lab.mailbox(in: far.namespace)
            try await node.waitForRest()

            let daemon = try #require(node.daemon)
            daemon.signal(SIGSTOP)
            let flow = try node.addNetwork(1).keepSending("early", to: far.address, in: lab)
            try await node.waitForFlow(to: far.address)
            try writeText("", to: fault)
            daemon.signal(SIGCONT)
            try await node.waitForRest()
            #expect(!box.messages.contains("early"))
            unlink(fault)
            try await waitUntil("the flow passes", box.messages) { $0.contains("early") }
            try flow.stop()
        }

        @Test func `a new network ends no other flow`() async throws {
            let lab = try await Lab.cluster(nodes: 1) { $0.extra = ["--subnet", "10.244.1.0/24"] }
            let node = lab.nodes[0]
            let flows = [
                "172.18.1.2 -d 10.244.9.2", "172.18.1.2 -d 10.244.9.3 -u SEEN_REPLY",
                "172.18.1.2 -d 10.244.9.4 --src-nat 10.244.1.0", "172.18.1.2 -d 10.244.9.5 --dst-nat 192.0.2.1",
                "172.18.1.2 -d 198.51.100.1", "172.18.2.2 -d 10.244.9.6", "172.18.1.2 -d 10.244.1.2",
            ]
            for flow in flows { try node.namespace.shell("conntrack -I -p udp --sport 5 --dport 6 -t 300 -s \(flow)") }
            _ = try node.addNetwork(1)
            func tracked() throws -> [String] { try node.namespace.shell("conntrack -L -p udp --dport 6").lines }
            try await waitUntil("the dead flow is forgotten", tracked()) { !$0.joined().contains("10.244.9.2 ") }
            #expect(try tracked().count == flows.count - 1)
        }
    }
}
