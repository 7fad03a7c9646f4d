import Addressing
import LeaseLedger
import Netlink
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Dataplane

/// The tables that feltd writes over netlink where nft fails.
@Suite struct FallbackTableTests {
    /// Rules with every option that adds a kind of statement.
    private func allRules(_ family: IPFamily) throws -> [TrafficRules] {
        let isIPv4 = family == .v4
        let network: AnyIPBlock = try block(isIPv4 ? "10.244.0.0/17" : "fd12:3456:789a::/48")
        let own: AnyIPBlock = try block(isIPv4 ? "10.244.89.0/24" : "fd12:3456:789a:59::/64")
        let machine: AnyIPAddress = try address(isIPv4 ? "10.244.64.1" : "2001:db8::1")
        let allowed: [AnyIPBlock] = try ["0.0.0.0/0", "192.0.2.1/32", "2001:db8:1::/61"].map { try block($0) }
        var all: [TrafficRules] = []
        for variant in 0..<8 {
            var configuration = try configuration(network: "10.244.0.0/17", directRouting: variant & 1 != 0)
            configuration.requiresEncryption = variant == 6
            configuration.isAutomatic = variant == 3
            if !isIPv4 {
                configuration.ipv6Pool = IPv6Pool(configuration.settings, clusterID: 7)
                configuration.hasIPv6 = true
            }
            var filter = PacketFilter(configuration, allowed: allowed)
            filter.network = network
            filter.pairsSenders = false
            filter.clampsSegments = true
            filter.vouchesForSources = variant & 2 != 0
            var rules = TrafficRules(
                identity: try block("10.244.0.0/17"), network: network, ownSubnet: variant == 5 ? nil : own,
                keepsSources: true, guardedInterface: "eth0", sharedPort: .init(8473, wireGuard: 61000), filter: filter)
            rules.untracked = machine
            if isIPv4 {
                let peer = Endpoint(address: try AnyIPAddress(parsing: "203.0.113.7"), port: 8473)
                rules.movedFlows = [MovedFlow(to: peer, usualPort: 8473, port: 40_001)]
            }
            rules.masqueradedNetworks = [try AnyIPBlock(parsing: isIPv4 ? "172.17.0.0/16" : "fd17::/64")]
            rules.published = isIPv4 ? [] : [machine, try AnyIPAddress(parsing: "2001:db8::2")]
            rules.interfaces = Interfaces(
                networks: [network], uplinks: ["eth0", "a\"b"], uplinkBridges: ["eth0"], sideBridges: ["eth0"],
                stackedExits: [.init(name: "eth1", bridge: "eth0")],
                bareStacks: [.init(name: "mv0", bridge: "br1", hasContainers: true)], pointToPointExits: ["a\"b"],
                recognisesBridged: true, exits: ["eth0", "eth1", "a\"b"],
                flannelSubnets: isIPv4 ? [try AnyIPBlock(parsing: "10.42.0.0/24")] : [],
                overlaps: [.init(name: "eth1", address: machine, lan: own)], guarded: ["eth0", "br0"],
                guardedBridges: ["br0"], guardsAll: variant == 4, separatesExits: variant == 7)
            if let subnet = own.v4, variant & 1 != 0 {
                rules.guests = GuestPlan(try Guests.sample(in: subnet), in: subnet, gateway: ClientGateway())
                rules.filter?.callers = rules.guests?.callers ?? []
            }
            rules.counters = own.v4.map {
                ConnectionCounters(network: rules.identity, subnet: $0, ingress: filter.ingress, guests: rules.guests)
            }
            all.append(rules)
        }
        return all
    }

    /// For `add element`, nft would read the sets of all programs.
    @Test(.needs(.namespaces)) func `a table's elements are part of its definition`() throws {
        let contents = try #require(try allRules(.v4).map(\.contents).first { $0.sets.contains(.sources) })
        let script = contents.script(for: "felt", elements: ["sources": ["192.0.2.7", "10.244.7.0"]])
        #expect(!script.contains("add element"))
        try inPrivateNamespace {
            try shell("nft -f - <<'END'\n\(script)END")
            #expect(try shell("nft list set ip felt sources").contains("elements = { 10.244.7.0, 192.0.2.7 }"))
        }
    }

    @Test(.needs(.namespaces), arguments: IPFamily.allCases) func `netlink and nft write the same table`(
        family: IPFamily
    ) throws {
        try inPrivateNamespace {
            for contents in try allRules(family).map(\.contents) {
                try contents.load(as: "felt", bridges: ["br-0123456789ab"])
                // Only nft remembers how a set was declared.
                let type = family == .v4 ? "ipv4_addr" : "ipv6_addr"
                let byNFT = try shell("nft list ruleset").replacing(
                    "typeof \(family.keyword) saddr", with: "type \(type)"
                ).replacing("typeof iifname", with: "type ifname")
                try contents.write(as: "felt", bridges: ["br-0123456789ab"]) { _ in [] }
                let byNetlink = try shell("nft list ruleset")
                let difference = byNetlink.split(separator: "\n").difference(from: byNFT.split(separator: "\n"))
                #expect(Array(difference) == [])
                #expect(try TableListing.read("felt", family).map(contents.matches) == true)
            }
        }
    }

    @Test(.needs(.namespaces))
    func `a table for thousands of members and hundreds of bridges is written at once`() throws {
        try inPrivateNamespace {
            var rules = try allRules(.v4)[0]
            rules.interfaces.guarded = (0..<400).map { "br\($0)" }
            let members = (0..<5_000).map { AnyIPAddress.v4(IPv4Address(bits: 0xC612_0001 + $0)) }
            try rules.contents.write(as: "felt") { _ in members }
            #expect(try TableListing.read("felt", .v4).map(rules.contents.matches) == true)
            var socket = try FirewallSocket(.v4)
            #expect(try socket.elements(of: "machines", in: "felt").count == 5_000)
        }
    }

    @Test(.needs(.namespaces)) func `a refusal names its rule and leaves the table as it was`() throws {
        try inPrivateNamespace {
            let good = try allRules(.v4)[0].contents
            try good.write(as: "felt") { _ in [] }
            var bad = good
            bad.chains[3].rules.append("ip saddr @missing accept")
            let failure = #expect(throws: TableDraft.Failure.self) { try bad.write(as: "felt") { _ in [] } }
            #expect(failure?.part == .rule("ip saddr @missing accept"))
            #expect(failure?.isUnsupported == true)
            #expect(try TableListing.read("felt", .v4).map(good.matches) == true)
        }
    }

    @Test(.needs(.namespaces)) func `without counters and NAT a table drops what it dropped before`() throws {
        try inPrivateNamespace {
            let whole = try allRules(.v4)[0].contents
            let nat = ["postrtg", "sources", "confined_target"].map(TableDraft.Part.chain)
            try whole.leavingOut(Set(nat + [.counters])).write(as: "felt") { _ in [] }
            let listing = try shell("nft list ruleset")
            #expect(!listing.contains("counter"))
            #expect(!listing.contains("type nat"))
            #expect(
                listing.ranges(of: "drop comment").count == whole.chains.flatMap(\.rules).count { $0.hasSuffix("drop") }
            )
        }
    }

    @Test func `a socket table shows the ports that peers can reach`() throws {
        let table = """
              sl  local_address rem_address   st
               0: 00000000:0050 00000000:0000 0A 00000000:00000000
               1: 0100007F:0051 00000000:0000 0A 00000000:00000000
               2: 0207F40A:0052 00000000:0000 0A 00000000:00000000
               3: 0207F40A:0053 0208F40A:9000 01 00000000:00000000
               4: 0207F40A:0050 0209F40A:9000 01 00000000:00000000
               5: 0207F40A:0050 020AF40A:9000 03 00000000:00000000
               0: 00000000000000000000000000000000:0054 00000000000000000000000000000000:0000 0A 00000000:00000000
               1: 00000000000000000000000001000000:0055 00000000000000000000000000000000:0000 0A 00000000:00000000
               2: 0000000000000000FFFF00000207F40A:0054 0000000000000000FFFF0000020BF40A:9000 01 00000000:00000000
            """
        let listeners = Listener.all(in: table, at: try IPv4Address(parsing: "10.244.7.2"), isTCP: true)
        #expect(listeners.map(\.port) == [80, 82, 84])
        #expect(listeners.map { $0.clients.map(\.description) } == [["10.244.9.2"], [], ["10.244.11.2"]])
    }

    @Test(arguments: [
        "", "ip saddr", "ip saddr nowhere drop", "iifname \"*\" drop", "@th,1,8 0", "udp dport x", "queue to 1",
    ])
    func `a rule that cannot be translated is an error, unless it is empty`(rule: String) throws {
        var draft = TableDraft(FirewallTable(family: 2, name: "felt"), replaces: false)
        let failure = Result { try draft.addRule(rule, to: "chain", comment: "") }
        #expect(((try? failure.get()) != nil) == rule.isEmpty)
    }

    @Test(.needs(.namespaces, .programs("python3")), arguments: [false, true])
    func `WireGuard's packets reach the device with and without a checksum`(overNetlink: Bool) throws {
        try withUnderlay {
            var rules = TrafficRules(network: try block("10.244.0.0/16"), ownSubnet: nil)
            rules.sharedPort = .init(8473, wireGuard: 61000)
            if overNetlink {
                try rules.contents.write(as: "felt") { _ in [] }
            } else {
                try rules.contents.load(as: "felt")
            }
            try shell("rules=$(nft list ruleset) && nft flush ruleset && echo \"$rules\" | nft -f -")
            let sender = """
                import socket, struct
                def checksum(data):
                    return (0xFFFF - sum(struct.unpack(f">{len(data) // 2}H", data)) % 0xFFFF).to_bytes(2, "big")
                device = socket.socket(type=socket.SOCK_DGRAM)
                device.bind(("", 61000))
                device.settimeout(5)
                wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
                wire.bind(("eth0", 0))
                mac = wire.getsockname()[4]
                wire.bind(("peer0", 0))
                ends = socket.inet_aton("192.168.50.2") + socket.inet_aton("192.168.50.1")
                for text in (b"with", b"none"):
                    udp, data = struct.pack(">3H", 4000, 8473, 16), bytes([4, 0, 0, 0]) + text
                    udp += checksum(ends + struct.pack(">2H", 17, 16) + udp + data) if text == b"with" else bytes(2)
                    ip = struct.pack(">2BHI2B", 0x45, 0, 36, 0, 64, 17)
                    wire.send(mac + bytes([2, 0, 0, 0, 0, 1, 8, 0]) + ip + checksum(ip + ends) + ends + udp + data)
                    print(device.recv(99)[4:].decode())
                """
            #expect(try shell("python3 -c '\(sender)'") == "with\nnone\n")
        }
    }

    @Test(.needs(.namespaces, .programs("python3")))
    func `WireGuard's packets reach the device over IPv6 after conntrack has summed them`() throws {
        try withUnderlay {
            var rules = TrafficRules(network: try block("10.244.0.0/16"), ownSubnet: nil)
            rules.network = try AnyIPBlock(parsing: "fd44::/48")
            rules.sharedPort = .init(8473, wireGuard: 61000)
            try rules.contents.load(as: "felt")
            #expect(try TableListing.read("felt", .v6).map(rules.contents.matches) == true)
            try shell(
                "ip addr add fd00::1/64 dev eth0 nodad && "
                    + "nft 'table ip6 other { chain c { type filter hook input priority 0; ct state new counter; }; }'")
            let sender = """
                import socket, struct
                device = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
                device.bind(("", 61000))
                device.settimeout(5)
                wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
                wire.bind(("eth0", 0))
                mac = wire.getsockname()[4]
                wire.bind(("peer0", 0))
                ends = b"".join(socket.inet_pton(socket.AF_INET6, end) for end in ("fd00::2", "fd00::1"))
                udp, data = struct.pack(">3H", 4000, 8473, 156), bytes([1]) + bytes(147)
                summed = ends + struct.pack(">2H", 17, 156) + udp + data
                udp += (0xFFFF - sum(struct.unpack(f">{len(summed) // 2}H", summed)) % 0xFFFF).to_bytes(2, "big")
                ip = struct.pack(">IH2B", 6 << 28, 156, 17, 64) + ends
                wire.send(mac + bytes([2, 0, 0, 0, 0, 1, 0x86, 0xDD]) + ip + udp + data)
                print(len(device.recv(999)))
                """
            #expect(try shell("python3 -c '\(sender)'").contains("148"))
        }
    }
}
