internal import Addressing
package import ControlAPI

/// The answers of a feltd in an invented cluster of any size. It is node 1. Every twentieth node is suspect, every
/// twenty-fifth unreachable, and the last one claims the subnet of the one before it.
package struct FakeCluster: Sendable {
    package let size: Int
    /// The names of the containers, which are spread over the nodes.
    package var containers = ["web", "db", "till"]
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
            "names": result(NamePage(names: names)),
            "dataplane": result(dataplane), "watch": result(EventInfo(kind: .watching, message: "from here on")),
        ]
    }

    private var names: [NameInfo] {
        containers.enumerated().map { number, container in
            let index = number % size
            return NameInfo(
                name: container, fullName: "\(container).shop\(index + 1).felt.internal",
                address: "\(subnet(index).base.advanced(by: UInt32(2 + number / size)))", node: name(index),
                nodeID: id(index), liveness: liveness(index))
        }
    }

    package var version: VersionInfo { VersionInfo(version: "0.1.0", methods: []) }

    package var status: StatusInfo {
        func count(_ liveness: Liveness) -> Int { peers.count { self.liveness($0) == liveness } }
        var names = NamesStatus(suffix: "felt.internal", port: 8453)
        (names.total, names.revision) = (containers.count, UInt32(containers.count))
        return StatusInfo(
            cluster: "0123456789abcdef", node: name(0), nodeID: id(0), ready: true, lease: "\(subnet(0))",
            backend: "vxlan", state: "confirmed",
            peers: .init(alive: count(.alive), suspect: count(.suspect), unreachable: count(.unreachable)),
            pool: .init(
                total: 255, used: size, network: "10.244.0.0/16", first: "10.244.1.0/24", last: "10.244.255.0/24"),
            dataplane: .init(inSync: true, desired: size * 3 - 1, lastRepairSeconds: 4_210.5),
            store: .init(path: "/var/lib/felt/felt.db", writes: 17),
            gossip: ["datagramsSent": 5_120, "bytesSent": 418_200, "probes": 2_400, "probesFailed": 3], names: names)
    }

    package var leases: [LeaseInfo] {
        (0..<size).map { (index: Int) in
            let leaseClass: LeaseClass = index % 11 == 5 ? .pinned : .confirmed
            let heldSeconds = 3_600 + index * 977
            return LeaseInfo(
                subnet: subnet(index), node: name(index), nodeID: id(index), publicIP: .v4(address(index)),
                backend: "vxlan", vtepMAC: mac(index), leaseClass: leaseClass,
                liveness: liveness(index), isSelf: index == 0, seq: UInt64(7 + index), claimEpoch: 3, tenure: 0,
                heldSeconds: heldSeconds, lastSeenSeconds: index == 0 ? 0 : 1)
        }
    }

    package var members: [MemberInfo] {
        (0..<size).map { index in
            // From 0.3 ms to 40 ms.
            let microseconds = 300 + index * 7_919 % 1_500 + (index % 5 == 4 ? 14_000 + index * 331 % 23_000 : 0)
            return MemberInfo(
                node: name(index), nodeID: id(index), address: "\(address(index)):8473", liveness: liveness(index),
                incarnation: 1, rttMilliseconds: index == 0 ? nil : Double(microseconds) / 1_000, version: "felt 0.1.0")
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
        index == 0 ? .alive : index % 25 == 7 ? .unreachable : index % 20 == 3 ? .suspect : .alive
    }

    private func id(_ index: Int) -> String {
        let digits = String(UInt64(index + 1) &* 0x9E37_79B9_7F4A_7C15, radix: 16)
        return String(repeating: "0", count: 32 - digits.utf8.count) + digits
    }

    /// Spreads the subnets over the network, as Felt does.
    private func subnet(_ index: Int) -> IPv4Block {
        let holder = size > 9 && index == size - 1 ? index - 1 : index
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
