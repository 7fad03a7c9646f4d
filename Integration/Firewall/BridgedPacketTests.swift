internal import Addressing
internal import TestNeeds
import Testing

extension Node {
    /// Connects a virtual machine to one of this machine's bridges, whose packets then pass the firewall.
    fileprivate func attach(_ guest: NetworkNamespace, to bridge: String, address: String) throws {
        for tables in ["iptables", "ip6tables"] { try namespace.set("net/bridge/bridge-nf-call-\(tables)", to: "1") }
        let port = "\(bridge)-\(address.split(separator: ".")[3])"
        try namespace.ip("link add \(port) up master \(bridge) type veth peer name eth0 netns \(guest)")
        try guest.ip("addr add \(address)/24 dev eth0", "link set eth0 up")
    }

    /// Two virtual machines that route subnets of the cluster's network to each other, like the nodes of kind.
    fileprivate func addRoutingGuests(to bridge: String, lan: String) throws -> [Pod] {
        let held = try lab.nodes.map { try $0.subnetEnv().subnet.description }
        let subnets = (1...9).map { "10.244.\($0)" }.filter { !held.contains("\($0).0/24") }
        return try [(0, 1), (1, 0)].map { own, other in
            let space = try lab.addNamespace("\(bridge)vm\(own)")
            let address = "\(subnets[own]).2"
            try attach(space, to: bridge, address: "\(lan).\(100 + own)")
            try space.ip(
                "addr add \(address)/32 dev lo",
                "route add \(subnets[other]).0/24 via \(lan).\(100 + other) src \(address)")
            return Pod(namespace: space, address: address)
        }
    }
}

extension Integration {
    /// br_netfilter shows Felt's rules the packets that a bridge passes between virtual machines.
    @Suite(.serialized) struct BridgedPacketTests {
        private func expectCall(from caller: Pod, to pod: Pod, in lab: Lab) async throws {
            let server = try pod.answerCallers(log: "\(lab.folder)/calls")
            try await waitUntil("\(pod.address) sees \(caller.address)", within: .seconds(15)) {
                let call = try caller.call(pod)
                return call.lines == [caller.address] ? nil : call.report
            }
            try server.stop()
        }

        @Test(arguments: [Backend.vxlan, .auto])
        func `virtual machines that use the cluster's addresses reach each other`(backend: Backend) async throws {
            let lab = try Lab(nodes: 1)
            let host = lab.nodes[0]
            try host.bridgeUplink()
            try host.namespace.ip("link add virbr0 up type bridge", "addr add 192.168.122.1/24 dev virbr0")
            host.options.backend = backend
            host.options.extra = ["--ip-masq"]
            try await host.bringUp()
            let pairs = try [("virbr0", "192.168.122"), ("br0", "192.168.50")].map {
                try host.addRoutingGuests(to: $0, lan: $1)
            }
            for pair in pairs { try await expectCall(from: pair[0], to: pair[1], in: lab) }
            try await lab.enableRoster()
            try host.leasectl.must("allow", "all", "all", "--remove", "--wait")
            for pair in pairs { try await expectCall(from: pair[0], to: pair[1], in: lab) }
        }

        @Test func `a member in a virtual machine is not seen as its hypervisor, which still refuses strangers`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            let (host, peer, guest) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try host.bridgeUplink()
            try guest.namespace.ip("link del eth0")
            try host.attach(guest.namespace, to: "br0", address: guest.address)
            try guest.namespace.ip("route add default via 192.168.50.254")
            try await lab.joinByToken(.hostGateway, flags: ["--ip-masq", "--ipv6", "--ip-forward"])
            let (caller, pod) = (guest.pods[0], peer.pods[0])
            try await expectCall(from: caller, to: pod, in: lab)
            try await pod.namespace.expectCall(
                from: caller.namespace.inside([]), at: pod.ipv6, seenAs: caller.ipv6, in: lab)

            // The hypervisor would pass this on by the same bridge, under its own address.
            let stranger = try lab.addHost()
            try stranger.ip("route add 10.244.0.0/16 via \(host.address)")
            func reachesPod() throws -> Bool {
                let tap = try PacketTap(in: pod.namespace)
                _ = try stranger.attempt(["ping", "-n", "-c", "1", "-W", "1", "-s", "333", pod.address])
                return tap.take().contains { $0.bytes.count == 361 }
            }
            #expect(try !reachesPod())
            host.options.extra += ["--allow-from", "192.168.50.200"]
            try await host.restart()
            #expect(try reachesPod())

            try await lab.enableRoster()
            try host.leasectl.must("allow", "n3", "n2")
            try host.leasectl.must("allow", "all", "all", "--remove", "--wait")
            try await expectCall(from: caller, to: pod, in: lab)
            try await pod.namespace.expectCall(
                from: caller.namespace.inside([]), at: pod.ipv6, seenAs: caller.ipv6, in: lab)
        }

        @Test(arguments: Backend.allCases)
        func `a peer calls a port that is forwarded to a virtual machine behind a second bridge`(backend: Backend)
            async throws
        {
            let lab = try Lab(nodes: 2)
            let host = lab.nodes[0]
            try await lab.joinByToken(backend)
            // As with Proxmox's firewall, a bridge without an address lies between the guest and its own bridge.
            let guest = Pod(namespace: try lab.addNamespace("vm"), address: "192.168.122.5")
            try host.namespace.ip(
                "link add vmbr1 up type bridge", "addr add 192.168.122.1/24 dev vmbr1", "link add fwbr up type bridge",
                "link add fwln up master fwbr type veth peer name fwpr", "link set fwpr up master vmbr1")
            try host.attach(guest.namespace, to: "fwbr", address: guest.address)
            try guest.namespace.ip("route add default via 192.168.122.1")
            let gateway = "\(try host.subnetEnv().gateway)"
            try host.namespace.shell("iptables -t nat -A PREROUTING -d \(gateway) -p tcp -j DNAT --to \(guest.address)")
            let server = try guest.answerCallers(log: "\(lab.folder)/calls")
            defer { withExtendedLifetime(server) {} }
            let caller = lab.nodes[1].pods[0]
            try await caller.namespace.expectAnswer([caller.address], from: gateway, 7_000)
        }

        @Test func `on an untrusted bridge, a forged answer that NAT would redirect reaches nobody`() async throws {
            try await expectForgedAnswersStayOut(flags: [])
        }

        @Test(.needs(.wireGuard)) func `with required encryption, such a forged answer reaches nobody either`()
            async throws
        {
            try await expectForgedAnswersStayOut(flags: ["--require-encryption"])
        }

        private func expectForgedAnswersStayOut(flags: [String]) async throws {
            let lab = try Lab(nodes: 1)
            let host = lab.nodes[0]
            try host.setBridgeNetfilter(true)
            let stranger = try host.addBridgeWithCard("vmbr1")
            try await lab.joinByToken(.auto, flags: flags)
            let (pod, forged) = (host.pods[0], try lab.freeSubnet().replacing("0/24", with: "2"))
            let gateway = "\(try host.subnetEnv().gateway)"
            try stranger.ip("addr add \(forged)/32 dev lo")
            let boxes = [try await lab.mailbox(in: pod.namespace), try await lab.mailbox(in: host.namespace)]
            // The container has called the forged address, under each of the machine's own.
            var letters = [stranger.letter("control", to: host.address)]
            for (port, address) in [(5_001, gateway), (5_002, pod.address), (5_003, host.address)] {
                let call = "-s \(pod.address) --sport \(Mailbox.port) -d \(forged) --dport \(port)"
                try host.namespace.shell("conntrack -I -p udp -t 300 \(call) --src-nat \(address):7002")
                var answer = stranger.letter(address, to: address, from: "\(forged):\(port)")
                answer.port = 7_002
                letters.append(answer)
            }
            #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: ["control"]) == ["control"])

            try host.stop()
            try host.namespace.run("nft", "insert rule ip felt arriving accept")
            _ = try await Mailbox.deliver(letters, to: boxes, awaiting: Set(letters.map(\.text)))
        }

        /// Two machines with auto. The first has a bridged uplink and br_netfilter.
        private func bridgedShops(flags: [String] = []) async throws -> Lab {
            try await Lab.shops(2, backend: .auto) { lab in
                try lab.nodes[0].bridgeUplink()
                try lab.nodes[0].namespace.set("net/bridge/bridge-nf-call-iptables", to: "1")
                lab.nodes[0].options.extra += flags
            }
        }

        @Test(arguments: ["192.168.50.200", "192.168.9.7"])
        func `a neighbour's containers reach a printer on a bridged uplink`(target: String) async throws {
            let lab = try await bridgedShops()
            let (shop, neighbour) = (lab.nodes[0], lab.nodes[1])
            let printer = Pod(namespace: try lab.addHost("printer"), address: target)
            try printer.namespace.ip("addr add 192.168.9.7/32 dev lo")
            try shop.namespace.ip("route add 192.168.9.7 via 192.168.50.200")
            let server = try printer.answerCallers(log: "\(lab.folder)/calls")
            defer { withExtendedLifetime(server) {} }
            func expectPlainRoute() async throws {
                try await waitUntil("the route is plain", neighbour.namespace.ip("route show 10.244.1.0/24")) {
                    $0.output.contains(" dev eth0 ")
                }
            }
            try await expectPlainRoute()
            let address = try shop.addDevice("printer", target)
            for caller in [shop.pods[0].namespace, neighbour.pods[0].namespace, neighbour.namespace] {
                try await caller.expectAnswer([shop.address], from: address, 7_000)
            }
            try await shop.restart()
            try await neighbour.pods[0].namespace.expectAnswer([shop.address], from: address, 7_000)
            try await waitUntil("doctor is content", shop.faults()) { $0.isEmpty }
            try shop.leasectl.must("device", "remove", "printer")
            try await expectPlainRoute()
        }

        @Test func `a host on a bridged uplink calls a neighbour's container under the machine's address`() async throws
        {
            let lab = try await bridgedShops(flags: ["--allow-from", "192.168.50.200"])
            let (host, pod) = (try lab.addHost(), lab.nodes[1].pods[0])
            try host.ip("route add 10.244.0.0/16 via \(lab.nodes[0].address)")
            let server = try pod.answerCallers(log: "\(lab.folder)/calls")
            defer { withExtendedLifetime(server) {} }
            // By then a plain route would have passed its test.
            try await Task.sleep(for: .seconds(5))
            try await host.expectAnswer(["10.244.1.0"], from: pod.address, 7_000)
        }

        @Test func `under allow rules, a container cannot send to a peer from another subnet`() async throws {
            let (lab, _) = try await Lab.chain(nodes: 2)
            try lab.restrictShops()
            let (target, forger) = (lab.nodes[0].pods[0], lab.nodes[1].pods[0])
            let forged = try lab.freeSubnet().replacing("0/24", with: "2")
            let tap = try PacketTap(in: lab.nodes[0].namespace)
            for source in [forged, forger.address] {
                try DatagramSender(in: forger.namespace, to: target.address, as: source).send([1, 2, 3])
            }
            // Within VXLAN, the source begins at byte 62.
            var sources: Set<String> = []
            try await waitUntil("the honest packet has left its machine") {
                for packet in tap.take() {
                    sources.insert(packet.bytes.dropFirst(62).prefix(4).map(String.init).joined(separator: "."))
                }
                return sources.contains(forger.address) ? nil : "\(sources)"
            }
            #expect(!sources.contains(forged))
        }
    }
}
