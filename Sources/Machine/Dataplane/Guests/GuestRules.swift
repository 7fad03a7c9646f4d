internal import Addressing
internal import LeaseLedger
internal import Netlink

/// The guests' part of `TrafficRules`. The filter and the allow rules come earlier, and see a guest as a container.
struct GuestRules {
    let guests: GuestPlan
    let network: AnyIPBlock
    var interfaces = Interfaces()

    private typealias Chain = TableContents.Chain

    /// The table has this chain exactly if it translates devices' addresses. `devices` is a reserved word in nft.
    static let deviceChain = "known_devices"

    var chains: [TableContents.Chain] { sources + devices + callers + clients + resolvers }

    /// The request of `leasectl ping`, which passes like it does under allow rules.
    private static var testEcho: String {
        let (text, digits) = (TestTraffic.echoText, TestTraffic.echoText.map(\.hexadecimal))
        return "icmp type echo-request meta length \(28 + text.count) @th,64,64 0x\(digits.prefix(8).joined())"
    }

    /// The chain that translates the sources of guests' connections. It runs before `sources` and `postrtg`, because
    /// the first chain that sets a connection's source decides. The source port stays if it is free, because devices
    /// answer to a fixed or an agreed port.
    private var sources: [Chain] {
        var rules = guests.devices.map {
            "ct status dnat ct original ip daddr \(guests.address(of: $0)) masquerade"
        }
        rules += guests.devices.filter(\.calls).map {
            "ip saddr \($0.link.target) ip daddr \(network) snat to \(guests.address(of: $0))"
        }
        for client in guests.clients {
            // With host-gw, a machine pings from its own address, which the client would not take from the tunnel.
            rules.append("ip saddr != \(network) ip daddr \(guests.address(of: client)) masquerade")
            guard let resolver = client.resolver, !network.contains(.v4(resolver)) else { continue }
            rules.append("ip saddr \(guests.address(of: client)) ip daddr \(resolver) masquerade fully-random")
        }
        guard !rules.isEmpty else { return [] }
        let hook = "nat hook postrouting priority srcnat - 2"
        return [Chain(name: "guest_sources", hook: hook, rules: interfaces.skippingBridged + rules)]
    }

    // MARK: Devices

    /// NAT decides once for each connection, so every packet is judged again by the present devices. That happens in
    /// postrouting, which the machine's own packets pass too.
    private var devices: [Chain] {
        guard !guests.devices.isEmpty else { return [] }
        let targets = guests.devices.map { "ip daddr \(guests.address(of: $0)) dnat to \($0.link.target)" }
        let isTranslated = "ct status dnat ct original ip daddr \(guests.block) ct reply ip saddr != \(network)"
        func isLed(to device: Guests.Device) -> String {
            "ct original ip daddr \(guests.address(of: device)) ct reply ip saddr \(device.link.target)"
        }
        let known = guests.devices.map { "\(isLed(to: $0)) goto device_\($0.host)" }
        // A device may be a DNS server. The machine answers the queries for Felt's names in its place.
        let diverted = ["oifname \"lo\" accept", "ct direction reply meta iif 0 accept"]
        return [
            Chain(name: "targets", hook: "nat hook prerouting priority dstnat - 2", rules: targets),
            Chain(name: "own_targets", hook: "nat hook output priority -102", rules: targets),
            Chain(
                name: "to_devices", hook: "filter hook postrouting priority filter - 2",
                rules: ["\(isTranslated) goto \(Self.deviceChain)"]),
            Chain(name: Self.deviceChain, rules: known + diverted + ["drop"]),
            // The machine's own ports stay closed, even if it gets a device's target or address.
            Chain(
                name: "not_for_machine", hook: "filter hook input priority filter - 2",
                rules: guests.devices.flatMap {
                    ["ip daddr \(guests.address(of: $0)) drop", "ct direction original \(isLed(to: $0)) drop"]
                }),
        ] + guests.devices.map(services)
    }

    private func services(of device: Guests.Device) -> Chain {
        let link = device.link
        let isAstray = guests.interfaces(of: device).map { "oifname != \($0.asInterface)" }.joined(separator: " ")
        var rules = [
            "ct direction original \(isAstray) drop",
            "ct direction original rt ip nexthop != \(link.nextHop) drop",
        ]
        guard !device.services.isEmpty else { return Chain(name: "device_\(device.host)", rules: rules) }
        func open(_ transport: String, _ ports: ClosedRange<UInt16>) {
            let range = ports.count == 1 ? "\(ports.lowerBound)" : "\(ports.lowerBound)-\(ports.upperBound)"
            rules.append("ct direction original \(transport) dport \(range) accept")
            rules.append("ct direction reply \(transport) sport \(range) accept")
        }
        for service in device.services {
            switch service {
            case .tcp(let ports): open("tcp", ports)
            case .udp(let ports): open("udp", ports)
            case .icmp: rules.append("meta l4proto 1 accept")
            }
        }
        rules += ["ct state related accept", "\(Self.testEcho) accept", "icmp type echo-reply accept", "drop"]
        return Chain(name: "device_\(device.host)", rules: rules)
    }

    /// The chain that drops packets which only claim to come from a device. On another interface, the address of a
    /// device with --calls belongs to another host. The filter would admit it from any bridge that looks like a
    /// runtime's.
    private var callers: [Chain] {
        var rules = guests.devices.filter(\.calls).map { device in
            let isAstray = guests.interfaces(of: device).map { "iifname != \($0.asInterface)" }.joined(separator: " ")
            return "ip saddr \(device.link.target) ip daddr \(network) \(isAstray) ct direction original drop"
        }
        rules += guests.devices.flatMap(impostors)
        guard !rules.isEmpty else { return [] }
        return [Chain(name: "from_devices", hook: "filter hook prerouting priority mangle", rules: rules)]
    }

    /// Returns the rules that check the MAC address on an interface to which a device was followed. Another host that
    /// takes the device's address there can neither answer nor connect until feltd notices. A router is not checked:
    /// with VRRP it sends from another MAC address than it answers ARP with.
    private func impostors(of device: Guests.Device) -> [String] {
        guard let seen = guests.followed[device.link], device.link.gateway == nil else { return [] }
        let isImpostor =
            "iifname \(seen.interface.asInterface) ip saddr \(device.link.target) ether saddr != \(seen.mac)"
        let answers = "\(isImpostor) ct direction reply ct original ip daddr \(guests.address(of: device)) drop"
        return [answers] + (device.calls ? ["\(isImpostor) ip daddr \(network) ct direction original drop"] : [])
    }

    // MARK: Clients

    /// A client chooses its own routes, so its limits must hold here. They apply before any destination is translated.
    private var clients: [Chain] {
        guard !guests.clients.isEmpty else { return [] }
        let device = guests.gateway.device.asInterface
        var outgoing = ["iifname != \(device) accept", "ip daddr \(network) accept"]
        for client in guests.clients {
            guard let resolver = client.resolver else { continue }
            outgoing += ["udp", "tcp"].map {
                "ip saddr \(guests.address(of: client)) ip daddr \(resolver) \($0) dport 53 accept"
            }
        }
        let incoming = ["oifname != \(device) accept", "ct direction reply accept", "\(Self.testEcho) accept"]
        return [
            Chain(name: "from_clients", hook: "filter hook prerouting priority mangle", rules: outgoing + ["drop"]),
            Chain(name: "to_clients", hook: "filter hook forward priority filter - 12", rules: incoming + ["drop"]),
        ]
    }

    /// A client cannot send its endpoint's address into the tunnel, so it asks such a DNS server at the machine's address
    /// in the cluster. This comes after the runtimes' chains, since the server may be a container with a published port.
    private var resolvers: [Chain] {
        let rules = guests.clients.flatMap { client -> [String] in
            guard let resolver = client.resolver, !network.contains(.v4(resolver)) else { return [] }
            let isForMachine = "ip saddr \(guests.address(of: client)) ip daddr \(guests.subnet.base)"
            return ["udp", "tcp"].map { "\(isForMachine) \($0) dport 53 dnat to \(resolver)" }
        }
        guard !rules.isEmpty else { return [] }
        return [Chain(name: "client_resolvers", hook: "nat hook prerouting priority dstnat + 2", rules: rules)]
    }
}

extension GuestPlan {
    /// The conditions for the packets of devices that may call containers, in nft's syntax.
    var callers: [String] {
        devices.filter(\.calls).flatMap { device in
            interfaces(of: device).map { "iifname \($0.asInterface) ip saddr \(device.link.target)" }
        }
    }
}

extension TrackedFlow {
    /// Whether the kernel translates the connection otherwise than the rules would now. Then a removed device would go on
    /// answering, and a sender that began before its device was added would never reach it.
    /// - Parameter blocks: where guests are, or have been.
    func contradicts(_ guests: GuestPlan?, in blocks: [IPv4Block]) -> Bool {
        func isInBlock(_ address: AnyIPAddress) -> Bool { blocks.contains { $0.contains(address) } }
        func device(at address: AnyIPAddress) -> Guests.Device? {
            guests?.devices.first { guests?.address(of: $0) == address.v4 }
        }
        let expected = device(at: request.destination).map { AnyIPAddress.v4($0.link.target) } ?? request.destination
        if isInBlock(request.destination), reply.source != expected { return true }
        guard isInBlock(reply.destination), reply.destination != request.source else { return false }
        return device(at: reply.destination).map { !$0.calls || $0.link.target != request.source.v4 } ?? true
    }
}
