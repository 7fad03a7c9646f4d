internal import ControlAPI
internal import TestNeeds
import Testing

extension Node {
    /// firewall-cmd takes many seconds in the emulator.
    fileprivate func changeClient(_ words: [String]) throws -> Command {
        try Command.run(namespace.inside(leasectl.base + ["--timeout", "240", "client"] + words), limit: .seconds(250))
    }
}

/// A host outside the cluster that runs the configuration of `leasectl client add`, as wg-quick(8) would.
private struct Laptop {
    let space: NetworkNamespace
    let configuration: String

    var address: String { value("Address").replacing("/32", with: "") }

    init(_ name: String, of node: Node, host: Int, _ options: String...) throws {
        let added = try node.changeClient(["add", name] + options)
        guard added.succeeded else { throw LabError(added.report) }
        configuration = added.output
        space = try node.lab.addHost(name, address: "192.168.50.\(host)")
        let file = "\(node.lab.folder)/\(name).conf"
        try writeText(configuration.replacing(/(Address|MTU|DNS) = .*\n/, with: ""), to: file)
        let routes = value("AllowedIPs").split(separator: ", ").map { "ip route add \($0) dev wg0" }
        try space.shell(
            """
            set -e; ip link add wg0 up mtu \(value("MTU")) type wireguard
            wg setconf wg0 \(file)
            ip address add \(value("Address")) dev wg0; \(routes.joined(separator: "; "))
            """)
    }

    func value(_ key: String) -> String {
        configuration.split(separator: "\n").first { $0.hasPrefix("\(key) = ") }.map {
            String($0.dropFirst(key.count + 3))
        } ?? ""
    }

    /// Sends these addresses into the tunnel too, as its user can.
    func widen(to addresses: String...) throws {
        try space.run("wg", "set", "wg0", "peer", value("PublicKey"), "allowed-ips", "0.0.0.0/0")
        for address in addresses { try space.ip("route replace \(address) dev wg0") }
    }
}

/// Laptops and phones, on a kernel that has WireGuard.
@Suite(.serialized, .timeLimit(.minutes(20)), LabScope(), .needs(.wireGuard, .firewalls, .programs("busybox")))
struct WireGuardClientTests {
    @Test func `a client reaches containers and devices, and nothing else`() async throws {
        let lab = try await Lab.shops(2)
        let hq = lab.nodes[0]
        let servers = try lab.nodes.map { try $0.pods[0].answerCallers(log: "\($0.folder)/callers") }
        let lan = try await ShopLAN(behind: hq)
        let printer = try hq.addDevice("printer")
        let laptop = try Laptop("laptop", of: hq, host: 201)
        #expect(laptop.address == "10.244.1.225")
        for node in lab.nodes {
            try await laptop.space.expectAnswer([laptop.address], from: node.pods[0].address, 7_000)
        }

        try laptop.widen(to: ShopLAN.till, ShopLAN.machine, "192.168.50.254")
        var boxes = [lan.box]
        for space in [laptop.space, lab.fabric, hq.namespace] { boxes.append(try await lab.mailbox(in: space)) }
        let targets = [printer, "10.244.1.0", ShopLAN.till, ShopLAN.machine, "192.168.50.254"]
        let letters =
            targets.map { laptop.space.letter($0, to: $0) }
            + lab.nodes.map { $0.pods[0].namespace.letter($0.name, to: laptop.address) }
        let open = Set(targets.prefix(2))
        #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: open) == open, "\(servers.map(\.log))")
        try await hq.waitForRest()

        // Without feltd, nothing brings the rules back.
        try hq.stop()
        try hq.namespace.run("nft", "flush ruleset")
        let unguarded = targets.dropFirst().map { laptop.space.letter("to \($0)", to: $0) }
        #expect(try await Mailbox.deliver(unguarded, to: boxes, awaiting: ["to 10.244.1.0"]) == ["to 10.244.1.0"])
        try await hq.bringUp()
        let stream = try await laptop.space.listen(to: printer, log: "\(lab.folder)/stream")

        let files = try Command.run(["grep", "-rlF", laptop.value("PrivateKey"), hq.folder])
        #expect(files.lines == [])
        try hq.leasectl.must("client", "remove", "laptop")
        #expect(try await !stream.isFlowing)
        #expect(try !hq.kernel().contains { $0.contains("clients") || $0.contains(laptop.address) })
    }

    @Test(arguments: [nil, Backend.vxlan])
    func `nobody reads or forges what passes between a client and a device, unless the machines name VXLAN`(
        backend: Backend?
    ) async throws {
        let lab = try await Lab.shops(2) { $0.configure { $0.backend = backend } }
        let (hq, shop) = (lab.nodes[0], lab.nodes[1])
        let lan = try await ShopLAN(behind: shop)
        let (printer, laptop) = (try shop.addDevice("printer"), try Laptop("laptop", of: hq, host: 201))
        let inside = try PacketTap(in: lan.hosts)
        for caller in [hq.pods[0].namespace, laptop.space] {
            let wire = try PacketTap(in: lab.fabric)
            try await caller.expectAnswer(lan.answer, from: printer)
            try Stranger(beside: shop).impersonate(hq, to: printer)
            try await caller.expectAnswer(lan.answer, from: printer)
            #expect(wire.shows(lan.answer[0]) == (backend == .vxlan))
            #expect(Stranger.methods(at: inside) == (backend == .vxlan ? [.vxlan] : []))
        }
    }

    @Test func `a restored backup does not let a stolen laptop back in`() async throws {
        let lab = try await Lab.shops(2)
        let (hq, shop) = (lab.nodes[0], lab.nodes[1])
        let (server, pod) = (try shop.pods[0].answerCallers(log: "\(shop.folder)/callers"), shop.pods[0].address)
        let (kept, stolen) = (try Laptop("kept", of: hq, host: 201), try Laptop("stolen", of: hq, host: 202))
        try await stolen.space.expectAnswer([stolen.address], from: pod, 7_000)
        try await hq.backUp()
        try hq.leasectl.must("client", "remove", "stolen")
        try await shop.expectNames("kept")
        try await hq.restore()
        try await waitUntil("both are suspended", hq.leasectl.run("status").output) { $0.contains("suspended") }
        try await lab.administrator.fix("guest-suspended", of: "kept")
        try await kept.space.expectAnswer([kept.address], from: pod, 7_000)
        #expect(try stolen.space.call(pod, 7_000) == [], "\(server.log)")
        #expect(try hq.namespace.run("wg", "show", "felt-clients", "peers").lines.count == 1)
    }

    @Test(arguments: [Backend.hostGateway, .auto])
    func `a configuration outlasts a power cut, and status says when it is void`(backend: Backend) async throws {
        let lab = try await Lab.shops(2, backend: backend) { $0.nodes[0].options.extra.removeLast(2) }
        let (hq, shop) = (lab.nodes[0], lab.nodes[1])
        let server = try shop.pods[0].answerCallers(log: "\(shop.folder)/callers")
        let laptop = try Laptop("laptop", of: hq, host: 201)
        try await laptop.space.expectAnswer([laptop.address], from: shop.pods[0].address, 7_000)
        #expect(try hq.leasectl.run("client", "add", "laptop").status == .exited(5), "\(server.log)")
        let clients: [ClientInfo] = try hq.leasectl.decode(["client"])
        #expect(clients.map { $0.handshakeSeconds != nil } == [true])
        #expect(try hq.leasectl.lease(of: hq)?.class == LeaseClass.pinned.rawValue)
        #expect(try shop.names().map(\.kind) == ["client"])
        try shop.leasectl.must("ping", "laptop")
        try hq.leasectl.must("routes", "--diff")
        try await waitUntil("doctor is content", hq.faults()) { $0.isEmpty }

        try hq.loseKernel()
        try await hq.bringUp()
        try await laptop.space.expectAnswer([laptop.address], from: shop.pods[0].address, 7_000)

        hq.options.extra += ["--client-port", "9000"]
        try await hq.restart()
        #expect(try hq.leasectl.run("status").output.contains("need a new configuration"))
        hq.options.extra.removeLast(2)
        try await hq.restart()
        #expect(try !hq.leasectl.run("status").output.contains("need a new configuration"))

        try hq.namespace.ip("link delete cni0")
        let subnet = try lab.freeSubnet()
        #expect(try hq.leasectl.run("reserve", "self", subnet).status == .exited(5))
        try hq.leasectl.must("reserve", "self", subnet, "--force", "--wait")
        #expect(try hq.leasectl.run("status").output.contains("need a new configuration"))
        try await lab.administrator.fix("client-outdated", of: "laptop") { _, output in
            #expect(output.contains("Address = \(subnet.replacing(".0/24", with: ".224/32"))"))
        }
        try hq.stop()
        try hq.leasectl.must("cleanup")
        #expect(try !hq.kernel().contains { $0.contains("clients") || $0.contains("proxy") })
    }

    @Test(arguments: Firewall.allCases)
    func `a phone resolves names and obeys its machine's allow rules`(firewall: Firewall) async throws {
        let lab = try await Lab.shops(2)
        let (hq, shop) = (lab.nodes[0], lab.nodes[1])
        try await lab.enableRoster()
        try hq.leasectl.must("allow", "n1", "n2", "tcp/7000")
        try hq.leasectl.must("allow", "all", "all", "--remove", "--wait", "--timeout", "55")
        try hq.stop()
        let machine = try await Machine(hq)
        Firewall.prepare(machine)
        var services = try await firewall.start(on: machine)
        defer { withExtendedLifetime(services) {} }
        try hq.start()
        try await hq.waitReady(within: .seconds(240))
        services += try [hq.serveNames(), lab.startDNS()]
        let server = try shop.pods[0].answerCallers(log: "\(shop.folder)/callers")
        let phone = try Laptop("phone", of: hq, host: 201, "--dns", "192.168.50.254")
        try await phone.space.expectAnswer([phone.address], from: try shop.publish("db"), 7_000)
        let expected = [
            ("db.felt.internal", "192.168.50.254", shop.pods[0].address),
            ("db.felt.internal", "10.244.1.0", shop.pods[0].address),
            ("example.org", "192.168.50.254", Lab.outsideAddress),
        ]
        for (name, resolver, address) in expected {
            try await waitUntil(
                "\(resolver) knows \(name)", phone.space.attempt(["busybox", "nslookup", "-type=a", name, resolver])
            ) {
                $0.output.contains(address)
            }
        }
        var boxes: [Mailbox] = []
        for space in [lab.fabric, shop.pods[0].namespace, hq.pods[0].namespace] {
            boxes.append(try await lab.mailbox(in: space))
        }
        let letters = ["192.168.50.254", shop.pods[0].address, hq.pods[0].address].map {
            phone.space.letter($0, to: $0)
        }
        let open: Set = [hq.pods[0].address]
        #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: open) == open, "\(server.log)")
        #expect(try hq.changeClient(["remove", "phone"]).succeeded)
        #expect(try !hq.kernel().contains { $0.contains("8471") })
    }

    /// A laptop behind a router that forgets an idle flow after 30 s. wg-quick(8) brings its tunnel up.
    /// - Returns: also the DNS server that wg-quick has set.
    private func roamingLaptop(_ number: Int, with configuration: String, in lab: Lab) throws -> (
        space: NetworkNamespace, resolver: String
    ) {
        let router = try lab.addHost("home\(number)", address: "192.168.50.\(200 + number)")
        let (space, folder) = (try lab.addNamespace("laptop\(number)"), "\(lab.folder)/laptop\(number)")
        try router.ip(
            "link add lan up type veth peer name eth0 netns \(space)", "addr add 192.168.178.1/24 dev lan")
        try space.ip("addr add 192.168.178.2/24 dev eth0", "link set eth0 up", "route add default via 192.168.178.1")
        try router.shell(
            """
            nft 'table ip nat { chain out { type nat hook postrouting priority srcnat; oifname eth0 masquerade; }; }'
            sysctl -qw net.ipv4.ip_forward=1 net.netfilter.nf_conntrack_udp_timeout=30
            sysctl -qw net.netfilter.nf_conntrack_udp_timeout_stream=30
            """)
        try makeFolder(folder)
        try writeText(configuration, to: "\(folder)/wg0.conf", mode: 0o600)
        try writeText("\(lab.nodes[0].address) hq.example.org\n", to: "\(folder)/hosts")
        // wg-quick puts its own folder first in the PATH. The machine's real resolvconf must not run.
        try writeText("", to: "\(folder)/resolv.conf")
        try space.shell(
            """
            set -e; cp /usr/bin/wg-quick \(folder); printf '#!/bin/sh\\ncat >\(folder)/resolv.conf' >\(folder)/resolvconf
            chmod +x \(folder)/resolvconf; mount --bind \(folder)/hosts /etc/hosts; \(folder)/wg-quick up \(folder)/wg0.conf
            """)
        return (
            space,
            try readText("\(folder)/resolv.conf").split(whereSeparator: \.isWhitespace).last.map(String.init) ?? ""
        )
    }

    @Test func `a laptop behind NAT gets an answer that takes three minutes`() async throws {
        let lab = try await Lab.shops(1)
        let (hq, pod) = (lab.nodes[0], lab.nodes[0].pods[0])
        let server = try BackgroundProcess(
            pod.namespace.inside([
                "socat", "-t", "600", "TCP-LISTEN:7000,fork,reuseaddr", "SYSTEM:sleep 180; echo done",
            ]),
            log: "\(lab.folder)/server")
        try await waitUntil("it listens", pod.namespace.run("ss", "-Hltn").lines) { !$0.isEmpty }
        var calls: [BackgroundProcess] = []
        for number in 1...2 {
            var configuration = try hq.changeClient(["add", "laptop\(number)"]).output
            if number == 2 { configuration.replace(/PersistentKeepalive.*\n/, with: "") }
            let laptop = try roamingLaptop(number, with: configuration, in: lab).space
            try await waitUntil("its tunnel works", laptop.attempt(["ping", "-c1", "-W1", pod.address])) {
                $0.succeeded
            }
            calls.append(
                try BackgroundProcess(
                    laptop.inside(["socat", "-u", "TCP:\(pod.address):7000", "-"]), log: "\(lab.folder)/call\(number)"))
        }
        try await Task.sleep(for: .seconds(200))
        #expect(calls.map(\.log) == ["done\n", ""], "\(server.log)")
        try hq.leasectl.must("ping", "laptop1")
    }

    @Test func `wg-quick resolves names wherever the DNS server is, and gets no IPv6 address for Felt's`() async throws
    {
        let lab = try await Lab.shops(2) { lab in
            for node in lab.nodes { node.options.extra += ["--ipv6-network", "fd12:3456:789a::/48"] }
        }
        let (hq, shop) = (lab.nodes[0], lab.nodes[1])
        let lan = try await ShopLAN(behind: hq)
        var services = try [hq.serveNames(), lab.startDNS()]
        defer { withExtendedLifetime(services) {} }
        for space in [hq.namespace, lan.hosts, shop.pods[0].namespace] {
            let options = ["-k", "-C", "/dev/null", "--pid-file=", "--no-resolv", "--address=/#/\(Lab.outsideAddress)"]
            services.append(try BackgroundProcess(space.inside(["dnsmasq"] + options), log: "\(lab.folder)/dns.log"))
        }
        let ipv6 = try #require(try shop.giveIPv6(to: shop.pods[0].namespace))
        let database = try shop.publish("db *.db")
        try writeText("\(ipv6) db *.db\n", to: "\(shop.runFolder)/names.d/six")
        func lookUp(_ name: String, _ type: String, at server: String, from space: NetworkNamespace) throws -> String {
            try space.attempt(["busybox", "nslookup", "-type=\(type)", name, server]).output
        }
        try await waitUntil(
            "a container gets the IPv6 address",
            lookUp("db.felt.internal", "aaaa", at: "192.168.50.254", from: hq.pods[0].namespace)
        ) { $0.contains("fd12:") }

        let places = [
            // On the Internet, on the gateway in three ways, on its LAN, as a device, and in a container.
            ("192.168.50.254", hq.address), (hq.address, hq.address), (hq.address, "hq.example.org"),
            (ShopLAN.machine, hq.address), (ShopLAN.printer, "hq.example.org"),
            (try hq.addDevice("pihole", ShopLAN.till, "udp/53"), hq.address), (shop.pods[0].address, hq.address),
        ]
        for (number, (server, endpoint)) in places.enumerated() {
            let added = try hq.changeClient(["add", "laptop\(number)", "--dns", server, "--endpoint", endpoint])
            let (laptop, resolver) = try roamingLaptop(number, with: added.output, in: lab)
            for (name, address) in [("example.org", Lab.outsideAddress), ("db.felt.internal", database)] {
                try await waitUntil("\(server) knows \(name)", lookUp(name, "a", at: resolver, from: laptop)) {
                    $0.contains(address)
                }
            }
            let answer = try lookUp("db.felt.internal", "aaaa", at: resolver, from: laptop)
            #expect(!answer.contains("fd12:"))
            #expect(!answer.contains("NXDOMAIN"))
            let subdomain = "a.db.\(shop.name).felt.internal"
            #expect(try lookUp(subdomain, "a", at: resolver, from: laptop).contains(database))
            #expect(try !lookUp(subdomain, "aaaa", at: resolver, from: laptop).contains("fd12:"))
        }
    }

    @Test func `a device is reached through a relay, and by a client`() async throws {
        let lab = try await Lab.shops(3, backend: .wireGuard) { lab in
            for node in lab.nodes.dropFirst() { try lab.putBehindNAT(node, .symmetric) }
            for node in lab.nodes { node.options.join = [lab.nodes[0].address] }
        }
        let (hq, shop, other) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
        let lan = try await ShopLAN(behind: shop)
        let printer = try shop.addDevice("printer", ShopLAN.printer, "tcp/9100")
        try await other.pods[0].namespace.expectAnswer(lan.answer, from: printer)
        try await waitUntil("trace names the relay", other.leasectl.run("trace", printer).output) {
            $0.contains("via n1")
        }
        #expect(try other.pods[0].namespace.call(printer, 80) == [])
        #expect(try shop.leasectl.run("client", "add", "laptop").status == .exited(64))
        try await Laptop("laptop", of: hq, host: 201).space.expectAnswer(lan.answer, from: printer)
    }
}
