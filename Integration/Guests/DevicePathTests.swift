internal import ControlAPI
internal import TestNeeds
import Testing

extension Integration {
    /// Devices with habits of their own, and machines whose LAN changes.
    @Suite(.serialized) struct DevicePathTests {
        @Test(arguments: [(Backend.vxlan, nil), (.hostGateway, .missing), (.auto, nil)] as [(Backend, NFTFault?)])
        func `a caller keeps its source port while that is free`(backend: Backend, fault: NFTFault?) async throws {
            let lab = try await Lab.shops(2, backend: backend) { lab in
                if let fault { for node in lab.nodes { try node.giveNFT(fault) } }
            }
            let lan = try await ShopLAN(behind: lab.nodes[1])
            let address = try lab.nodes[1].addDevice("controller")
            let server = try BackgroundProcess(
                lan.hosts.inside(["socat", "TCP-LISTEN:515,fork,reuseaddr", "SYSTEM:echo $SOCAT_PEERPORT; sleep 1"]),
                log: "\(lab.folder)/ports")
            func portSeen(of caller: NetworkNamespace, _ port: Int) throws -> [String] {
                let target = "TCP:\(address):515,connect-timeout=1,reuseaddr,sourceport=\(port)"
                return try caller.attempt(["socat", "-T", "0.3", "-u", target, "-"]).lines
            }
            try await waitUntil("it listens", lab.nodes[0].pods[0].namespace.call(address, 515)) { !$0.isEmpty }
            let callers = lab.nodes.flatMap { [$0.pods[0].namespace, $0.namespace] }
            for (port, caller) in zip(721..., callers) {
                #expect(try portSeen(of: caller, port) == ["\(port)"], "\(caller) \(server.log)")
            }
            let stream = try BackgroundProcess(
                callers[0].inside(["socat", "-u", "TCP:\(address):9101,sourceport=730", "-"]), log: "\(lab.folder)/one")
            try await waitUntil("the first caller is served", stream.log) { !$0.isEmpty }
            let second = try BackgroundProcess(
                callers[2].inside(["socat", "-u", "TCP:\(address):9101,sourceport=730", "-"]), log: "\(lab.folder)/two")
            try await waitUntil("so is a second one with that port", second.log) { !$0.isEmpty }
        }

        @Test(arguments: [
            "link set lan0 arp off", "neigh add \(ShopLAN.till) lladdr 02:00:00:00:00:07 dev lan0 nud noarp",
        ])
        func `watching a device harms no modem that has a MAC address but answers no ARP`(setUp: String) async throws {
            let shop = try await Lab.shops(1).nodes[0]
            let lan = try await ShopLAN(behind: shop)
            // Without ARP, an interface sends to its own MAC address.
            try lan.hosts.ip("link set eth0 address 02:00:00:00:00:07 arp off", "addr add 192.168.9.7/32 dev lo")
            try shop.namespace.ip(
                "link set lan0 address 02:00:00:00:00:07", setUp, "route add 192.168.9.0/24 via \(ShopLAN.till)")
            try await shop.namespace.expectAnswer(lan.answer, from: ShopLAN.till)
            let address = try shop.addDevice("plc", "192.168.9.7")
            #expect(try shop.faults() == [])
            // The kernel gives a neighbour up after three requests, one a second.
            try await Task.sleep(for: .seconds(4))
            #expect(try shop.pods[0].namespace.call(address, 9_100) == lan.answer)
            #expect(try shop.devices().map(\.state) != [.silent])
            try shop.leasectl.must("device", "remove", "plc")
            #expect(try shop.namespace.call(ShopLAN.till, 9_100) == lan.answer)
        }

        @Test(.needs(.programs("busybox", from: .testAll)))
        func `Felt's names resolve where a device is the DNS server`() async throws {
            let lab = try await Lab.shops(1)
            let shop = lab.nodes[0]
            let lan = try await ShopLAN(behind: shop)
            let options = ["-k", "-C", "/dev/null", "--pid-file=", "--no-resolv", "--address=/#/\(Lab.outsideAddress)"]
            let services = try [
                shop.serveNames(), BackgroundProcess(lan.hosts.inside(["dnsmasq"] + options), log: "\(lab.folder)/dns"),
            ]
            defer { withExtendedLifetime(services) {} }
            let server = try shop.addDevice("pihole", ShopLAN.printer, "udp/53")
            for caller in [shop.pods[0].namespace, shop.namespace] {
                for (name, address) in [
                    ("example.org", Lab.outsideAddress), ("db.felt.internal", try shop.publish("db")),
                ] {
                    let query = ["busybox", "nslookup", "-type=a", name, server]
                    try await waitUntil("\(caller) resolves \(name)", caller.attempt(query)) {
                        $0.output.contains(address)
                    }
                }
            }
        }

        @Test(arguments: [Backend.vxlan, .hostGateway])
        func `containers find a device despite arp_ignore, and never the machine in its place`(backend: Backend)
            async throws
        {
            let lab = try await Lab.shops(2, backend: backend) { lab in
                try lab.nodes[1].namespace.set("net/ipv4/conf/all/arp_ignore", to: "1")
            }
            let shop = lab.nodes[1]
            let lan = try await ShopLAN(behind: shop)
            let address = try shop.addDevice("printer")
            let callers = [lab.nodes[0].pods[0].namespace, shop.pods[0].namespace, shop.namespace]
            for caller in callers { try await caller.expectAnswer(lan.answer, from: address) }

            // A bridge loses its proxy entries when it goes down.
            try shop.namespace.ip("link set cni0 down", "link set cni0 up")
            try await waitUntil("the entry is back", within: .seconds(10)) {
                try shop.namespace.ip("neigh show proxy").output.contains(address) ? nil : "the entry"
            }
            try shop.stop()
            try shop.namespace.run("nft", "flush ruleset")
            let box = try await lab.mailbox(in: shop.namespace)
            let letters = callers.flatMap { [$0.letter("astray", to: address), $0.letter("\($0)", to: "10.244.2.1")] }
            let controls = Set(callers.map { "\($0)" })
            #expect(try await Mailbox.deliver(letters, to: [box], awaiting: controls) == controls)
        }
    }
}
