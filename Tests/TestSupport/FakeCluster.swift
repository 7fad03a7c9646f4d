internal import Addressing
package import ControlAPI
internal import Formats
internal import Problems

/// The answers of a feltd in an invented cluster of any size. It is node 1. Unless the cluster is healthy, every
/// twentieth node is suspect, every twenty-fifth unreachable, and the last one claims the subnet of the one before it.
package struct FakeCluster: Sendable {
    package let size: Int
    /// The names of the containers, which are spread over the nodes.
    package var containers = ["web", "db", "till"]
    package var isHealthy = false
    /// Whether it has a roster, with groups, rules, an invitation and a waiting machine.
    package var isManaged = false
    /// Pairs of indices between which there is no path.
    package var blocked: [Set<Int>] = []
    /// Pairs of indices whose path leads through the last node.
    package var relayed: [Set<Int>] = []
    package var guests: GuestsInfo?
    /// The group of all nodes but the admin.
    package var group = "shops"
    package var release = "0.1.0"
    package var hasIPv6 = false
    /// The name of each node, by index from 0.
    private let name: @Sendable (Int) -> String

    package init(size: Int, name: @escaping @Sendable (Int) -> String = { "shop\($0 + 1)" }) {
        self.size = size
        self.name = name
    }

    /// For `FakeFeltd`.
    package var answers: [String: [String]] {
        func result(_ value: some Encodable) -> [String] {
            ["\"result\":" + ((try? JSONValue(encoding: value).line) ?? "null")]
        }
        return [
            "status": result(status), "list": result(leases), "members": result(members), "version": result(version),
            "names": result(NamePage(names: names)), "fleet": result(reports), "access": result(access),
            "dataplane": result(dataplane), "watch": result(EventInfo(kind: .watching, message: "from here on")),
        ]
    }

    private var names: [NameInfo] {
        containers.enumerated().map { number, container in
            let index = number % size
            let ipv4 = AnyIPAddress.v4(subnet(index).base.advanced(by: UInt32(2 + number / size)))
            return NameInfo(
                name: container, fullName: "\(container).shop\(index + 1).felt.internal",
                address: hasIPv6 && number == 1 ? "fdca:b6b1:fb7d:10d0:a216:3eff:fe12:3456" : ipv4, node: name(index),
                nodeID: id(index), liveness: liveness(index))
        }
    }

    package var version: VersionInfo { VersionInfo(version: release, methods: []) }

    package var status: StatusInfo {
        func count(_ liveness: Liveness) -> Int { peers.count { self.liveness($0) == liveness } }
        var names = NamesStatus(suffix: "felt.internal", port: 8453)
        names.total = containers.count
        names.revision = UInt32(containers.count)
        var status = StatusInfo(
            cluster: "0123456789abcdef", node: name(0), nodeID: id(0), ready: true, lease: "\(subnet(0))",
            backend: "vxlan", state: "confirmed",
            peers: .init(alive: count(.alive), suspect: count(.suspect), unreachable: count(.unreachable)),
            paths: paths(from: 0),
            pool: .init(
                total: 255, used: size, network: "10.244.0.0/16", first: "10.244.1.0/24", last: "10.244.255.0/24"),
            dataplane: .init(inSync: true, desired: size * 3 - 1, lastRepairSeconds: 4_210.5),
            store: .init(path: "/var/lib/felt/felt.db", writes: 17),
            gossip: ["datagramsSent": 5_120, "bytesSent": 418_200, "probes": 2_400, "probesFailed": 3], names: names)
        status.guests = guests
        if isManaged {
            status.access = AccessStatus(admin: name(0), version: 7, refusal: nil)
            status.access?.waiting = [waitingMachine]
            status.access?.waitingCount = 1
        }
        return status
    }

    package var reports: [MachineReport] {
        members.enumerated().map { index, member in
            var report = MachineReport(member)
            guard member.liveness.isLive == true else { return report }
            report.answered = true
            report.ready = true
            report.paths = paths(from: index)
            report.ownProblems = report.paths?.faults.isEmpty == true ? [] : [.noPath]
            return report
        }
    }

    package var access: AccessInfo {
        var access = AccessInfo(managed: isManaged)
        guard isManaged else { return access }
        access.admin = name(0)
        access.generation = 1
        access.version = 7
        access.machines = (0..<size).map { index in
            var machine = AccessInfo.Machine(
                node: name(index), nodeID: id(index), state: index == 0 ? "admin" : "listed")
            machine.groups = [index == 0 ? "office" : group]
            machine.liveness = liveness(index)
            machine.version = 7
            return machine
        }
        access.machines.append(waitingMachine)
        access.rules = [
            .init(from: "office", to: group, services: []), .init(from: group, to: name(0), services: ["tcp/5432"]),
        ]
        access.invitations = [.init(id: "5d41402a", groups: [group], uses: 5, used: 2, expiresInSeconds: 80_000)]
        return access
    }

    private var waitingMachine: AccessInfo.Machine {
        var machine = AccessInfo.Machine(node: name(size), nodeID: id(size), state: "pending")
        machine.address = "\(address(size)):8473"
        machine.knock = AccessInfo.Knock(reason: "expired", heardBy: name(0), ageSeconds: 12)
        return machine
    }

    private func paths(from index: Int) -> PathSummary {
        PathSummary(
            (0..<size).compactMap { peer in
                path(from: index, to: peer).map { PathSummary.Entry(node: name(peer), nodeID: id(peer), path: $0) }
            })
    }

    private func path(from index: Int, to peer: Int) -> PathInfo? {
        guard index != peer else { return nil }
        guard liveness(peer).isLive == true else { return PathInfo(.missing, cause: .down) }
        if relayed.contains([index, peer]) {
            var path = PathInfo(.relayed)
            path.via = name(size - 1)
            path.tunnel = "wireguard"
            path.encrypted = true
            path.mtu = 1_420
            return path
        }
        guard blocked.contains([index, peer]) else {
            var path = PathInfo(.direct)
            path.tunnel = "vxlan"
            path.encrypted = false
            path.mtu = 1_450
            return path
        }
        let closed = max(index, peer)
        let message = "VXLAN packets (UDP port 8472) do not arrive at \(name(closed))"
        var path = PathInfo(.missing, cause: .blocked, message: message)
        path.fault = true
        path.cure = Fix.doctor.on(Fix.Peer(node: name(closed), host: "\(address(closed))"))
        path.fix = path.cure?.text(for: OperatorShell())
        return path
    }

    package var leases: [LeaseInfo] {
        (0..<size).map { (index: Int) in
            let leaseClass: LeaseClass = index % 11 == 5 ? .pinned : .confirmed
            let heldSeconds = 3_600 + index * 977
            var lease = LeaseInfo(
                subnet: subnet(index), node: name(index), nodeID: id(index), publicIP: .v4(address(index)),
                backend: "vxlan", vtepMAC: mac(index), leaseClass: leaseClass,
                liveness: liveness(index), isSelf: index == 0, seq: UInt64(7 + index), claimEpoch: 3, tenure: 0,
                heldSeconds: heldSeconds, lastSeenSeconds: index == 0 ? 0 : 1)
            lease.path = path(from: 0, to: index)
            if hasIPv6 { lease.ipv6Subnet = "fd12:3456:789a:\(String(0x1000 + index, radix: 16))::/64" }
            return lease
        }
    }

    package var members: [MemberInfo] {
        (0..<size).map { index in
            // From 0.3 ms to 40 ms.
            let microseconds = 300 + index * 7_919 % 1_500 + (index % 5 == 4 ? 14_000 + index * 331 % 23_000 : 0)
            var member = MemberInfo(
                node: name(index), nodeID: id(index), address: "\(address(index)):8473", liveness: liveness(index),
                incarnation: 1, rttMilliseconds: index == 0 ? nil : Double(microseconds) / 1_000,
                version: "felt \(release)")
            member.path = path(from: 0, to: index)
            member.machineAddress = subnet(index).base
            member.dnsName = "shop\(index + 1).felt.internal"
            return member
        }
    }

    /// The same for every subnet. The third peer has another backend.
    package var dataplane: DataplaneInfo {
        var info = DataplaneInfo(
            network: block(0, 16), backend: "vxlan", ownSubnet: subnet(0),
            underlay: .init(name: "eth0", index: 2, address: .v4(address(0)), prefixLength: 24, mtu: 1_500))
        info.device = .init(
            name: "flannel.1", vni: 1, port: 8_472, mac: mac(0), mtu: 1_450, learning: false, gbp: false,
            udpChecksum: false)
        info.tunnels = [
            .init(
                kind: .vxlan, title: "VXLAN", device: "flannel.1", port: 8_472, mtu: 1_450, overhead: 50,
                encrypted: false, steps: ["neighbour", "fdb"]),
            .init(
                kind: .hostGW, title: "plain routes", device: nil, port: nil, mtu: 1_500, overhead: 0, encrypted: false,
                steps: ["arp"]),
        ]
        info.address = "\(subnet(0).base)"
        for index in peers {
            guard index != 3 else {
                info.skipped = [.init(subnet: subnet(3), nodeID: id(3), reason: "its backend is host-gw")]
                continue
            }
            let base = subnet(index).base
            info.routes.append(.init(subnet: "\(subnet(index))", via: "\(base)", device: "flannel.1", metric: 0))
            info.neighbours.append(.init(address: .v4(base), mac: mac(index)))
            info.forwarding.append(.init(mac: mac(index), destination: .v4(address(index))))
        }
        return info
    }

    private var peers: Range<Int> { 1..<max(size, 1) }

    private func liveness(_ index: Int) -> Liveness {
        index == 0 || isHealthy ? .alive : index % 25 == 7 ? .unreachable : index % 20 == 3 ? .suspect : .alive
    }

    private func id(_ index: Int) -> NodeIdentifier {
        let digits = String(UInt64(index + 1) &* 0x9E37_79B9_7F4A_7C15, radix: 16)
        return NodeIdentifier(rawValue: String(repeating: "0", count: 32 - digits.utf8.count) + digits)
    }

    /// Spreads the subnets over the network, as Felt does.
    private func subnet(_ index: Int) -> IPv4Block {
        let holder = !isHealthy && size > 9 && index == size - 1 ? index - 1 : index
        return block(UInt32(holder * 97 % 255 + 1), 24)
    }

    private func block(_ slot: UInt32, _ length: Int) -> IPv4Block {
        IPv4Block(containing: IPv4Address(bits: 0x0AF4_0000 | slot << 8), prefixLength: length)!
    }

    private func mac(_ index: Int) -> MACAddress {
        MACAddress(locallyAdministered: 0x6277_9A41_DB00 | UInt64(index % 0x100))
    }

    private func address(_ index: Int) -> IPv4Address {
        IPv4Address(bits: 0xC0A8_0000 | UInt32(50 + index / 250) << 8 | UInt32(index % 250 + 1))
    }
}
