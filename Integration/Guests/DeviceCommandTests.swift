internal import Addressing
internal import ControlAPI
import Testing

extension Integration {
    /// What the commands say about devices.
    @Suite(.serialized) struct DeviceCommandTests {
        @Test func `every machine names, pings and traces a device`() async throws {
            let lab = try await Lab.shops(2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            let dry = try shop.leasectl.must("device", "add", "Printer", ShopLAN.printer, "9100/tcp", "--dry-run")
            #expect(try shop.devices() == [])
            let added = try shop.leasectl.must("device", "add", "Printer", ShopLAN.printer, "9100/tcp")
            #expect(
                added.output
                    == "printer.n2.felt.internal is 10.244.2.224, and leads to 192.168.1.50 on lan0 (tcp/9100)\n")
            #expect(dry.output == "would: " + added.output)
            #expect(added.errors == "leasectl: 10.244.2.224/27 is for guests now\n")
            try await hq.expectNames("printer")
            #expect(try hq.leasectl.must("names").lines.last == "printer 10.244.2.224 n2 alive device - yes")
            try await hq.pods[0].namespace.expectAnswer(lan.answer, from: "10.244.2.224")
            for node in lab.nodes {
                #expect(try node.leasectl.must("ping", "printer").output.hasPrefix("printer, a device of n2,"))
                #expect(try node.leasectl.must("trace", "printer.n2", "--probe").output.contains("a device of n2"))
                #expect(try node.faults() == [])
            }
            #expect(try shop.leasectl.must("trace", "printer:80").output.contains("tcp/80 is not among the services"))
            #expect(try shop.leasectl.must("status").output.contains("1 device in 10.244.2.224/27"))
            let widened = try shop.leasectl.must("device", "add", "printer", ShopLAN.printer)
            #expect(widened.errors.contains("until now it led to 192.168.1.50 on lan0 (tcp/9100)"))
            let mapped = try shop.leasectl.must("device", "add", "printer", ShopLAN.printer, "tcp/80:8080")
            #expect(mapped.errors.contains("taken as a range"))
            #expect(mapped.output.contains("tcp/80-8080"))
            #expect(try shop.leasectl.run("device", "add", "n1", ShopLAN.till).status == .exited(5))
            try shop.leasectl.must("device", "remove", "printer")
            try await hq.expectNames()
        }

        @Test func `a caller of a removed device does not reach the next one`() async throws {
            let lab = try await Lab.shops(1)
            let shop = lab.nodes[0]
            let (pod, lan) = (shop.pods[0].namespace, try await ShopLAN(behind: shop))
            let printer = try shop.addDevice("printer")
            try shop.leasectl.must("device", "remove", "printer")
            try await shop.restart()
            try await pod.expectAnswer(lan.answer, from: try shop.addDevice("till", ShopLAN.till))
            #expect(try pod.call(printer, 9_100) == [])
            try shop.addDevice("printer")
            try await pod.expectAnswer(lan.answer, from: printer)
        }

        @Test func `doctor finds a device that is off, and one whose LAN does not forward or has gone`() async throws {
            let lab = try await Lab.shops(2)
            let (pod, shop) = (lab.nodes[0].pods[0].namespace, lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            let address = try shop.addDevice("printer", ShopLAN.printer, "tcp/9100,udp/\(Mailbox.port)")
            try await pod.expectAnswer(lan.answer, from: address)
            try lan.hosts.ip("addr flush dev eth0")
            try await lab.administrator.fix("device-silent", of: "printer", on: shop) { _, _ in
                try lan.hosts.ip("addr add \(ShopLAN.printer)/24 dev eth0")
            }

            // The LAN gets other addresses, and beyond its router a stranger has the printer's.
            try shop.namespace.ip(
                "addr flush dev lan0", "addr add 192.168.2.2/24 dev lan0", "route replace default via 192.168.2.1")
            try lan.hosts.ip("addr add 192.168.2.1/24 dev eth0")
            let letters = [pod.letter("astray", to: address), shop.namespace.letter("control", to: ShopLAN.printer)]
            #expect(try await Mailbox.deliver(letters, to: [lan.box], awaiting: ["control"]) == ["control"])

            // The cable is plugged into another port, and the printer is a new one.
            try lan.hosts.ip("link set eth0 address 02:00:00:00:00:77")
            try shop.namespace.ip(
                "route replace default via 192.168.50.254", "link set lan0 down", "link set lan0 name lan1",
                "addr add \(ShopLAN.machine)/24 dev lan1", "link set lan1 up")
            try await lab.administrator.fix("device-moved", of: "printer", on: shop)
            try await pod.expectAnswer(lan.answer, from: address)
            #expect(try pod.call(address, 80) == [])

            // With ip_forward on, feltd leaves the interfaces' settings alone.
            try shop.namespace.set("net/ipv4/ip_forward", to: "1")
            try shop.namespace.set("net/ipv4/conf/lan1/forwarding", to: "0")
            #expect(try pod.call(address, 9_100) == [])
            try await lab.administrator.fix("device-unforwarded", of: "lan1", on: shop)
            try await pod.expectAnswer(lan.answer, from: address)
        }

        private static func forwardChain(_ rules: String) -> String {
            "nft 'table inet own { chain on { type filter hook forward priority 0; \(rules); }; }'"
        }

        @Test(arguments: [
            (Backend.vxlan, forwardChain("policy drop; ip saddr 10.244.0.0/16 ip daddr 10.244.0.0/16 accept")),
            (.hostGateway, forwardChain("oifname lan0 reject")),
            (.vxlan, "iptables -t mangle -A FORWARD -o lan0 -j DROP"),
        ])
        func `doctor finds a firewall that blocks a device`(backend: Backend, firewall: String) async throws {
            let lab = try await Lab.shops(2, backend: backend)
            let (pod, shop) = (lab.nodes[0].pods[0].namespace, lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            let (printer, till) = (
                try shop.addDevice("printer", ShopLAN.printer, "tcp/9100"), try shop.addDevice("till", ShopLAN.till)
            )
            try await pod.expectAnswer(lan.answer, from: till)
            try shop.namespace.shell(firewall)
            #expect(try pod.call(printer, 9_100) == [])
            let findings = try shop.doctor().findings.filter { $0.id == "device-blocked" }
            #expect(findings.map(\.subject) == ["printer", "till"])
            try await lab.administrator.fix("device-blocked", of: "printer", on: shop)
            for device in [printer, till] { try await pod.expectAnswer(lan.answer, from: device) }
            #expect(try pod.call(printer, 80) == [])
            #expect(try shop.pods[0].namespace.call(ShopLAN.printer, 80) == [])
        }

        @Test func `doctor names every device of a full block`() async throws {
            let lab = try await Lab.shops(2)
            let shop = lab.nodes[1]
            _ = try await ShopLAN(behind: shop)
            let names = (100..<130).map { "d\($0)" }
            for name in names { try shop.addDevice(name, "192.168.1.\(name.dropFirst())") }
            try shop.namespace.shell(Self.forwardChain("oifname lan0 drop"))
            let findings = try shop.doctor().findings
            #expect(findings.filter { $0.id == "device-silent" }.map(\.subject) == names)
            #expect(findings.filter { $0.id == "device-blocked" }.map(\.subject) == names)
        }

        @Test func `doctor says when it cannot test a device's way through the firewall`() async throws {
            let lab = try await Lab.shops(3)
            let (pod, shop) = (lab.nodes[0].pods[0].namespace, lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            let printer = try shop.addDevice("printer", ShopLAN.printer, "tcp/9100")
            func unchecked() throws -> [String] {
                try shop.doctor().unknown.filter { $0.what.contains("devices' way") }.map(\.reason)
            }
            func dropEarly(_ condition: String) throws {
                let chain = "chain on { type filter hook prerouting priority raw; \(condition) drop; }"
                try shop.namespace.shell("nft 'table ip early { \(chain); }'")
            }
            try await pod.expectAnswer(lan.answer, from: printer)
            // One peer is enough, whichever it is.
            for peer in [lab.nodes[0], lab.nodes[2]] {
                try dropEarly("ip saddr \(try peer.subnetEnv().subnet) ip daddr \(printer)")
                #expect(try unchecked() == [])
                try shop.namespace.shell("nft delete table ip early")
            }

            try dropEarly("ip daddr \(printer)")
            #expect(try pod.call(printer, 9_100) == [])
            #expect(try unchecked() == ["no peer's test packet was forwarded to printer"])
            try shop.namespace.shell("nft delete table ip early; iptables-legacy -A FORWARD -o lan0 -j DROP")
            #expect(try pod.call(printer, 9_100) == [])
            let match = try #require(try unchecked().first?.split(separator: "`").dropFirst().first)
            try shop.namespace.shell("iptables-legacy -I FORWARD \(match) -j ACCEPT")
            try await pod.expectAnswer(lan.answer, from: printer)
            #expect(try pod.call(printer, 80) == [])

            for peer in [lab.nodes[0], lab.nodes[2]] { try peer.stop() }
            try await waitUntil("n2 is alone", shop.leasectl.status().peers.alive) { $0 == 0 }
            #expect(try unchecked() == ["no peer is reachable that could send a test packet"])
        }

        @Test(arguments: ["*", "guests"])
        func `a restored backup brings no removed device back`(files: String) async throws {
            let lab = try await Lab.shops(2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (pod, lan) = (hq.pods[0].namespace, try await ShopLAN(behind: shop))
            let (printer, till) = (try shop.addDevice("printer"), try shop.addDevice("till", ShopLAN.till))
            try await shop.backUp()
            try await shop.restore(files)
            try await pod.expectAnswer(lan.answer, from: till)

            try shop.leasectl.must("device", "remove", "till")
            try await hq.expectNames("printer")
            try await shop.restore(files)
            try await waitUntil("n1 shows it", hq.leasectl.run("status", "--all").output) { $0.contains("its devices") }
            #expect(try shop.leasectl.run("status").output.contains("suspended after a restore: printer"))
            try await hq.expectNames()
            for _ in 1...2 {
                for address in [printer, till] { #expect(try pod.call(address, 9_100) == []) }
                try await shop.restart()
            }

            try await lab.administrator.fix("guest-suspended", of: "printer", on: shop)
            try await shop.restart()
            try await pod.expectAnswer(lan.answer, from: printer)
            #expect(try pod.call(till, 9_100) == [])
            try shop.leasectl.must("device", "remove", "till")
            try await waitUntil("n2 has no problem", hq.leasectl.run("status", "--all")) { $0.succeeded }
        }

        @Test func `nor does a restored machine that works alone for a while`() async throws {
            let lab = try await Lab.shops(2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (pod, lan) = (hq.pods[0].namespace, try await ShopLAN(behind: shop))
            try shop.addDevice("printer")
            let till = try shop.addDevice("till", ShopLAN.till)
            try await pod.expectAnswer(lan.answer, from: till)
            try await shop.backUp()
            try shop.leasectl.must("device", "remove", "till")
            try await hq.expectNames("printer")
            try hq.stop()
            try await shop.restore()
            try shop.addDevice("printer", ShopLAN.printer, "tcp/9100")
            try await shop.restart()
            try await hq.bringUp()
            try await waitUntil("both are suspended", shop.devices().map(\.suspended)) { $0 == [true, true] }
            try await pod.expectAnswer([], from: till)
        }

        @Test func `a removal survives a restore and a change beside a peer that missed it`() async throws {
            let lab = try await Lab.shops(3)
            let (hq, shop, late) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let (pod, lan) = (hq.pods[0].namespace, try await ShopLAN(behind: shop))
            try shop.addDevice("printer")
            let till = try shop.addDevice("till", ShopLAN.till)
            try await shop.backUp()
            try await waitUntil("n2 hears both", shop.leasectl.status().peers.alive) { $0 == 2 }
            try await pod.expectAnswer(lan.answer, from: till)
            try late.stop()
            try shop.leasectl.must("device", "remove", "till")
            try await hq.expectNames("printer")
            try hq.stop()
            try await shop.restore()
            try await late.bringUp()
            try shop.leasectl.must("device", "remove", "printer")
            try await late.expectNames("till")
            try await hq.bringUp()
            try await waitUntil("the till is suspended", shop.devices().map(\.suspended)) { $0 == [true] }
            try await pod.expectAnswer([], from: till)
        }

        @Test func `a removal without the database takes effect, and suspends no other device`() async throws {
            let lab = try await Lab.shops(2)
            let (hq, shop) = (lab.nodes[0], lab.nodes[1])
            let (local, lan) = (shop.pods[0].namespace, try await ShopLAN(behind: shop))
            let (printer, till) = (try shop.addDevice("printer"), try shop.addDevice("till", ShopLAN.till))
            try shop.addDevice("printer", ShopLAN.printer, "tcp/9100")
            try await hq.expectNames("printer", "till")
            try hq.stop()
            try shop.stop()
            try shop.namespace.shell("rm \(shop.stateFolder)/felt.db*")
            try shop.start()
            try await local.expectAnswer(lan.answer, from: till)
            try await waitUntil("feltd answers", shop.leasectl.run("device", "remove", "till")) { $0.succeeded }
            #expect(try local.call(till, 9_100) == [])
            try await hq.bringUp()
            try await hq.expectNames("printer")
            try await hq.pods[0].namespace.expectAnswer(lan.answer, from: printer)
            #expect(try shop.devices().map(\.suspended) == [false])
        }

        @Test func `bad input gets one line, and changes nothing`() async throws {
            let lab = try await Lab.shops(1)
            let shop = lab.nodes[0]
            let lan = try await ShopLAN(behind: shop)
            try shop.addDevice("printer")
            let before = try readText("\(shop.stateFolder)/guests")
            let targets = [
                ShopLAN.machine, "224.0.0.1", "127.0.0.2", "169.254.1.1", "10.244.9.9", "198.51.100.7", "192.168.1.255",
                "192.168.1.0", "0.0.0.0", "192.168.1.0/24", "fd00::1", "printer.local", "192.168.1.50\" accept",
            ]
            let names = ["", "a.b", "a b", "a\nb", "drücker", "$(id)", "_", String(repeating: "a", count: 64)]
            let lines =
                targets.map { ["printer", $0] } + names.map { [$0, ShopLAN.till] }
                + ["9100", "tcp/0", "tcp/9-1", "http", ""].map { ["printer", ShopLAN.printer, $0] }
            for words in lines {
                let run = try shop.leasectl.run(["device", "add"] + words)
                #expect(run.status == .exited(64), "\(run)")
                #expect(run.errors.count(where: \.isNewline) == 1, "\(run)")
            }
            #expect(try shop.leasectl.run("device", "remove", "till").status == .exited(4))
            let key = String(repeating: "A", count: 43) + "="
            for words in [["--public-key", key], ["--public-key", "x"], ["--endpoint", "a;b"], ["--dns", "hq"]] {
                let run = try shop.leasectl.run(["client", "add", "laptop"] + words)
                #expect(run.status == .exited(64), "\(run)")
                #expect(run.output == "")
            }
            #expect(try readText("\(shop.stateFolder)/guests") == before)
            try await shop.pods[0].namespace.expectAnswer(lan.answer, from: "10.244.1.224")
        }

        @Test func `a full block is refused, and a damaged file is left alone`() async throws {
            let lab = try Lab(nodes: 1)
            let shop = lab.nodes[0]
            shop.options.extra = ["--subnet-len", "26", "--subnet", "10.244.1.0/26"]
            try await shop.bringUp()
            let addresses = try (1...6).map { try shop.addDevice("d\($0)", "192.168.50.\(100 + $0)") }
            #expect(addresses == [56, 57, 58, 59, 60, 62].map { "10.244.1.\($0)" })
            #expect(try shop.leasectl.run("device", "add", "more", "192.168.50.99").status == .exited(6))

            let path = "\(shop.stateFolder)/guests"
            let whole = try readText(path)
            let damages = [String(whole.dropLast(40)), whole.replacing("\"format\": 1", with: "\"format\": 2")]
            for text in damages + [whole.replacing("\"services\": []", with: "\"services\": [\"sctp/9\"]")] {
                try writeText(text, to: path)
                try await shop.restart()
                #expect(try !shop.kernel().contains { $0.contains(addresses[0]) })
                #expect(try shop.leasectl.run("device", "add", "more", "192.168.50.99").status == .exited(5))
                #expect(try readText(path) == text)
                #expect(try shop.leasectl.run("device").status == .exited(5))
                #expect(try readText(shop.subnetFile).hasSuffix("FELT_GUESTS=10.244.1.56/29\n"))
            }
            try await lab.administrator.fix("guests-unserved", saying: ["guests"]) { _, _ in
                try writeText(whole, to: path)
                try await shop.restart()
            }
            #expect(try shop.devices().map(\.address?.description) == addresses)
        }
    }
}
