internal import TestNeeds
import Testing

extension Integration {
    /// Hosts on a machine's LAN with an address in its subnet.
    @Suite(.serialized) struct DeviceTests {
        @Test(arguments: [Backend.vxlan, .hostGateway, .auto])
        func `two printers with one address are reached apart, and nothing else on their LANs`(backend: Backend)
            async throws
        {
            let lab = try await Lab.shops(2, backend: backend) { lab in
                for node in lab.nodes { try node.namespace.set("net/ipv4/conf/all/rp_filter", to: "1") }
            }
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let lans = [try await ShopLAN(behind: hq), try await ShopLAN(behind: shop)]
            let services = "tcp/9100,udp/\(Mailbox.port)"
            let addresses = try lab.nodes.map { try $0.addDevice("printer", ShopLAN.printer, services) }
            #expect(addresses == ["10.244.1.224", "10.244.2.224"])
            for (lan, address) in zip(lans, addresses) {
                for caller in [hq.pods[0].namespace, hq.namespace] {
                    try await caller.expectAnswer(lan.answer, from: address)
                }
            }
            for caller in [hq.pods[0].namespace, shop.pods[0].namespace, shop.namespace] {
                #expect(try caller.call(addresses[1], 80) == [])
            }
            #expect(try !hq.pods[0].ping(addresses[1], limit: 1).succeeded)

            // A device on the LAN that the machines share.
            let scanner = try lab.addHost("scanner", address: "192.168.50.77")
            let scannerBox = try await lab.mailbox(in: scanner)
            let stranger = try lab.addHost("stranger")
            try stranger.ip("route add 10.244.0.0/16 via \(shop.address)")
            try lans[1].hosts.ip("route add 10.244.0.0/16 via \(ShopLAN.machine)")
            let way = backend == .vxlan ? "via 10.244.2.0 dev flannel.1 onlink" : "via \(shop.address)"
            try hq.namespace.ip("route add \(ShopLAN.till) \(way)")
            let pod = hq.pods[0]
            let letters = [
                pod.namespace.letter("printer", to: addresses[1]),
                pod.namespace.letter("scanner", to: try shop.addDevice("scanner", "192.168.50.77")),
                pod.namespace.letter("till", to: ShopLAN.till),
                hq.namespace.letter("machine to till", to: ShopLAN.till),
                stranger.letter("stranger", to: addresses[1]), lans[1].hosts.letter("call", to: pod.address),
            ]
            let boxes = [lans[1].box, scannerBox, try await lab.mailbox(in: pod.namespace)]
            let open: Set = ["printer", "scanner"]
            #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: open) == open)
            for node in lab.nodes { try node.leasectl.must("routes", "--diff") }
        }

        @Test(.repeated(by: .oldNFT))
        func `a removal ends open connections, and the last one leaves no rule behind`() async throws {
            let lab = try await Lab.shops(2)
            let (pod, shop) = (lab.nodes[0].pods[0].namespace, lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            try await waitUntil("lan0 forwards", shop.namespace.setting("net/ipv4/conf/lan0/forwarding")) { $0 == "2" }
            let before = try shop.kernel() + [readText(shop.subnetFile)]
            var streams: [String: BackgroundProcess] = [:]
            for name in ["narrowed", "retargeted", "removed", "last"] {
                streams[name] = try await pod.listen(to: shop.addDevice(name), log: "\(lab.folder)/\(name)")
            }
            #expect(try readText(shop.subnetFile).hasSuffix("FELT_GUESTS=10.244.2.224/27\n"))
            #expect(try shop.addDevice("narrowed", ShopLAN.printer, "tcp/9100") == "10.244.2.224")
            try shop.addDevice("retargeted", ShopLAN.till)
            try shop.leasectl.must("device", "remove", "removed")
            for (name, stream) in streams { #expect(try await stream.isFlowing == (name == "last"), "\(name)") }
            for name in ["narrowed", "retargeted", "last"] { try shop.leasectl.must("device", "remove", name) }
            #expect(try await streams["last"]?.isFlowing == false)
            #expect(try pod.call("10.244.2.227", 9_100) == [])
            #expect(try shop.kernel() + [readText(shop.subnetFile)] == before)

            // A sender that has begun before the device was added.
            let letter = pod.letter("early", to: "10.244.2.228", from: ":40000")
            try letter.send()
            #expect(try shop.addDevice("printer") == "10.244.2.228")
            #expect(try await Mailbox.deliver([letter], to: [lan.box], awaiting: ["early"]) == ["early"])
        }

        @Test func `a device outlasts a restart, a power cut and a move, and cleanup ends it`() async throws {
            let lab = try await Lab.shops(2)
            let (pod, shop) = (lab.nodes[0].pods[0].namespace, lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            let address = try shop.addDevice("printer", ShopLAN.printer, "tcp/9100-9101")
            var stream = try await pod.listen(to: address, log: "\(lab.folder)/stream")
            try shop.stop()
            #expect(try pod.call(address, 9_100) == lan.answer)
            try shop.leasectl.must("routes", "--diff")
            try await shop.bringUp()
            #expect(try shop.leasectl.status().dataplane.changes == 0)
            #expect(try await stream.isFlowing)

            try shop.loseKernel()
            try await shop.bringUp()
            try await pod.expectAnswer(lan.answer, from: address)
            try shop.namespace.run("nft", "flush ruleset")
            try await pod.expectAnswer(lan.answer, from: address)
            #expect(try pod.call(address, 80) == [])

            try shop.leasectl.must("reserve", "self", "10.244.9.0/24", "--force", "--wait")
            try await pod.expectAnswer(lan.answer, from: "10.244.9.224")
            #expect(try !shop.kernel().contains { $0.contains(address) })

            stream = try await shop.namespace.listen(to: "10.244.9.224", log: "\(lab.folder)/own")
            try shop.stop()
            try shop.leasectl.must("cleanup")
            #expect(try !shop.kernel().contains { $0.contains("10.244.9.") })
            #expect(try shop.namespace.run("conntrack", "-L", "-d", "10.244.9.224").lines == [])
        }

        @Test func `a device does not lead to the machine when that gets the device's address`() async throws {
            let lab = try await Lab.shops(2)
            let (pod, shop) = (lab.nodes[0].pods[0].namespace, lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            let address = try shop.addDevice("printer")
            try await pod.expectAnswer(lan.answer, from: address)
            try shop.namespace.ip("addr add \(ShopLAN.printer)/24 dev lan0")
            let letters = [pod.letter("astray", to: address), pod.letter("control", to: "10.244.2.0")]
            let box = try await lab.mailbox(in: shop.namespace)
            #expect(try await Mailbox.deliver(letters, to: [box], awaiting: ["control"]) == ["control"])
        }

        @Test func `no container loses its address to the first guest`() async throws {
            let lab = try await Lab.shops(2)
            let (pod, shop) = (lab.nodes[0].pods[0], lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            try shop.pods[0].namespace.ip("addr add 10.244.2.224/24 dev eth0")
            try shop.publish("stopped", host: 225)
            try await shop.expectNames("stopped")
            #expect(try shop.addDevice("printer") == "10.244.2.226")
            #expect(try pod.ping("10.244.2.224").succeeded)
            try await shop.pods[0].namespace.expectAnswer(lan.answer, from: "10.244.2.226")

            let late = try shop.addPod().namespace
            try late.ip("addr flush dev eth0", "addr add 10.244.2.226/24 dev eth0", "route add default via 10.244.2.1")
            #expect(try shop.faults() == ["guest-address-taken"])
            try await lab.administrator.fix("guest-address-taken", of: "printer", on: shop) { fix, _ in
                #expect(fix.contains("10.244.2.224/27"))
                try late.ip(
                    "addr flush dev eth0", "addr add 10.244.2.3/24 dev eth0", "route add default via 10.244.2.1")
            }

            // Without a bridge that spans the block, a route keeps Docker's Compose networks out of it.
            try shop.namespace.ip("link delete cni0")
            try await waitUntil("the block is reserved", shop.namespace.ip("route show 10.244.2.224/27").output) {
                $0.hasPrefix("unreachable")
            }
        }

        @Test(arguments: Backend.allCases)
        func `allow rules treat a device as a part of its machine, in both directions`(backend: Backend) async throws {
            let lab = try await Lab.shops(3, backend: backend)
            let (hq, shop, other) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let lan = try await ShopLAN(behind: shop)
            try lan.hosts.ip("route add 10.244.0.0/16 via \(ShopLAN.machine)")
            let address = try shop.addDevice("printer", ShopLAN.printer, "--calls")
            let servers = try [hq, shop, other].map { try $0.pods[0].answerCallers(log: "\($0.folder)/callers") }
            try await lan.hosts.expectAnswer([address], from: other.pods[0].address, 7_000)
            try await lab.enableRoster()
            for rule in [["n1", "n2", "tcp/9100"], ["n2", "n1", "tcp/7000,udp/7001"], ["all", "all", "--remove"]] {
                #expect(try hq.leasectl.run(["allow"] + rule + ["--wait"]).succeeded)
            }
            try await hq.pods[0].namespace.expectAnswer(lan.answer, from: address)
            #expect(try hq.pods[0].namespace.call(address, 80) == [])
            #expect(try other.pods[0].namespace.call(address, 9_100) == [])
            for node in [hq, shop] { try await lan.hosts.expectAnswer([address], from: node.pods[0].address, 7_000) }
            #expect(try lan.hosts.call(other.pods[0].address, 7_000) == [], "\(servers.map(\.log))")

            let tap = try PacketTap(in: lan.hosts)
            try other.pods[0].namespace.shell("echo probe | socat -u - UDP4-SENDTO:\(address):8473")
            let box = try await lab.mailbox(in: hq.pods[0].namespace)
            let letters = [ShopLAN.printer, ShopLAN.till].map { lan.hosts.letter($0, to: hq.pods[0].address, from: $0) }
            #expect(try await Mailbox.deliver(letters, to: [box], awaiting: [ShopLAN.printer]) == [ShopLAN.printer])
            #expect(!tap.take().contains { Array($0.bytes).contains("probe".utf8) })
        }

        @Test(arguments: [NFTFault.missing, .lacksPairs])
        func `a device has its limits whatever nft does`(fault: NFTFault) async throws {
            let lab = try await Lab.shops(2) { try $0.nodes[1].giveNFT(fault) }
            let (pod, lan) = (lab.nodes[0].pods[0].namespace, try await ShopLAN(behind: lab.nodes[1]))
            let address = try lab.nodes[1].addDevice("printer", ShopLAN.printer, "tcp/9000-9100")
            try await pod.expectAnswer(lan.answer, from: address)
            #expect(try pod.call(address, 80) == [])
        }
    }
}
