package import Addressing
package import ControlAPI
package import Formats
package import LeaseLedger

/// flannel's keys in etcd, <prefix>/config and <prefix>/subnets/A.B.C.D-LEN, with JSON values.
package struct FlannelDocument {
    package struct Lease: Hashable {
        package var key: String
        package var subnet: IPv4Block
        package var publicIP: IPv4Address
        package var vtepMAC: MACAddress?
    }

    package var settings: NetworkSettings
    package var leases: [Lease] = []
    /// The settings that each node has for itself, by the name of feltd's flag.
    package var nodeSettings: [String: String] = [:]
    /// A sentence for each key that Felt does not carry over.
    package var leftOut: [String] = []

    package static let prefix = "/coreos.com/network"

    /// The keys with their values, in etcd's order.
    package static func entries(_ settings: NetworkSettings, _ leases: [LeaseInfo]) -> [(key: String, value: JSONValue)]
    {
        let pool = settings.pool
        var backend = JSONValue.object(["Type": .string(settings.backend.label)])
        if settings.backend == .vxlan {
            backend["VNI"] = .number(settings.vni)
            backend["Port"] = .number(settings.vxlanPort)
            if settings.directRouting { backend["DirectRouting"] = .bool(true) }
        }
        let config = JSONValue.object([
            "Network": .string("\(pool.network)"), "SubnetLen": .number(pool.subnetLength),
            "SubnetMin": .string("\(pool.subnetMin)"), "SubnetMax": .string("\(pool.subnetMax)"), "Backend": backend,
        ])
        var seen: Set<IPv4Block> = []
        // Of several claims on a subnet the first is the owner's. Flannel has one lease for each subnet.
        // The export is of the IPv4 network, which a machine with IPv6 alone cannot be a part of.
        let rows = leases.filter { seen.insert($0.subnet).inserted && $0.publicIP.family == .v4 }.map { lease in
            var value = JSONValue.object([
                "PublicIP": .string("\(lease.publicIP)"), "PublicIPv6": .null,
                "BackendType": .string(lease.backend.rawValue),
            ])
            if let address = lease.vtepMAC {
                value["BackendData"] = .object(["VNI": .number(settings.vni), "VtepMAC": .string("\(address)")])
            }
            let name = lease.subnet.description.replacing("/", with: "-")
            return (key: "\(prefix)/subnets/\(name)", value: value)
        }
        return [(key: "\(prefix)/config", value: config)] + rows.sorted { $0.key < $1.key }
    }

    /// - Parameters:
    ///   - bytes: an object of keys and values, or the output of `etcdctl get --prefix`, also with `-w json`.
    ///   - wanted: the prefix of the network's keys. Needed only if there are several networks.
    package init(parsing bytes: [UInt8], file: String, prefix wanted: String? = nil) throws {
        let dump = try EtcdDump(parsing: bytes, file: file)
        let config = try dump.json(Self.configuration(in: dump, file: file, prefix: wanted))
        let flannel: FlannelConfiguration
        do { flannel = try FlannelConfiguration(config.value.members) } catch {
            throw DocumentError(file, at: "\(config.name).\(error.key)", error.text)
        }
        var values = flannel.settings.mapValues(\.text)
        guard let backend = values.removeValue(forKey: "backend").flatMap({ BackendKind(label: $0) }) else {
            throw config.error(
                "names no Backend.Type: without a Backend flannel uses udp, which Felt does not have; move flannel to "
                    + "vxlan first")
        }
        do { settings = try Self.clusterSettings(backend, taking: &values) } catch { throw config.error("\(error)") }
        // flannel draws a machine's two subnets independently, so its IPv6 leases cannot be kept.
        let ipv6 = ["ipv6", "ipv6-network"].filter { values.removeValue(forKey: $0) != nil }.compactMap {
            flannel.settings[$0]
        }
        nodeSettings = values
        leftOut =
            (flannel.unsupported + flannel.leftOut).map { "leave out \($0.key): \($0.text)" }
            + ipv6.map {
                "leave out \($0.key): IPv6 leases are not taken over; feltd --ipv6 gives containers new addresses"
            }
        try readLeases(of: config.name, in: dump)
    }

    private static func configuration(in dump: EtcdDump, file: String, prefix wanted: String?) throws -> EtcdDump.Entry
    {
        let key = wanted.map { $0 + ($0.hasSuffix("/") ? "config" : "/config") }
        let found = dump.entries.filter { entry in key.map { entry.key == $0 } ?? entry.key.hasSuffix("/config") }
        guard let first = found.first else {
            throw DocumentError(file, "has no key \(key ?? prefix + "/config"); \(EtcdDump.advice)")
        }
        guard found.count > 1 else { return first }
        let prefixes = Set(found.map { String($0.key.dropLast("/config".count)) }).sorted()
        guard prefixes.count > 1 else { throw DocumentError(file, at: first.key, "is there twice; remove one") }
        throw DocumentError(
            file, "has \(prefixes.count) networks (\(prefixes.listed(8))); choose one with --etcd-prefix \(prefixes[0])"
        )
    }

    /// Removes the values that it uses.
    private static func clusterSettings(
        _ backend: BackendKind, taking values: inout [String: String]
    ) throws -> NetworkSettings {
        let network = try IPv4Block(parsing: values.removeValue(forKey: "network") ?? "")
        try network.checkRoutable()
        let pool = try SubnetPool(
            network: network, subnetLength: values.removeValue(forKey: "subnet-len").flatMap { Int($0) },
            subnetMin: values.removeValue(forKey: "subnet-min").map { try IPv4Address(parsing: $0) },
            subnetMax: values.removeValue(forKey: "subnet-max").map { try IPv4Address(parsing: $0) })
        var settings = NetworkSettings(pool: pool, backend: backend)
        settings.vni = values.removeValue(forKey: "vni").flatMap { UInt32($0) } ?? settings.vni
        settings.vxlanPort = values.removeValue(forKey: "vxlan-port").flatMap { UInt16($0) } ?? settings.vxlanPort
        settings.directRouting = values.removeValue(forKey: "direct-routing") == "true"
        return settings
    }

    private mutating func readLeases(of config: String, in dump: EtcdDump) throws {
        let folder = String(config.dropLast("config".count)) + "subnets/"
        var keys: [IPv4Block: String] = [:]
        for entry in dump.entries where entry.key != config {
            // A file that is cut off may end in the first part of a lease's key.
            guard entry.key.hasPrefix(folder) || entry.key == dump.entries.last?.key && folder.hasPrefix(entry.key)
            else {
                leftOut.append("leave out \(entry.key): it is not a lease of this network")
                continue
            }
            let place = try dump.json(entry)
            let lease = try Self.lease(place)
            guard settings.pool.slot(of: lease.subnet) != nil else {
                throw place.error("is not a subnet that \(config) hands out; correct one of the two")
            }
            if let other = keys.updateValue(lease.key, forKey: lease.subnet) {
                throw place.error("is there twice, also as \(other); remove one")
            }
            leases.append(lease)
        }
    }

    private static func lease(_ entry: DocumentPlace) throws -> Lease {
        // Dual-stack keys have an IPv6 subnet behind an ampersand. Felt uses only the IPv4 one.
        let name = entry.name.split(separator: "/").last?.split(separator: "&").first ?? ""
        guard let subnet = try? IPv4Block(parsing: name.replacing("-", with: "/")) else {
            throw entry.error("is not a subnet such as \(prefix)/subnets/10.5.52.0-24; correct the key")
        }
        guard let place = try entry.member("PublicIP", anyCase: true) else {
            throw entry.error("has no \"PublicIP\"; remove the key or export it again")
        }
        let text = try place.text
        guard let publicIP = try? IPv4Address(parsing: text) else {
            throw place.error("\(quoted(text)) is not an IPv4 address; correct it, or remove the key")
        }
        let vtepMAC = try entry.member("BackendData", anyCase: true).flatMap { data in
            try data.member("VtepMAC", anyCase: true)?.parsed { try MACAddress(parsing: $0) }
        }
        return Lease(
            key: entry.name, subnet: subnet, publicIP: publicIP, vtepMAC: vtepMAC)
    }
}
