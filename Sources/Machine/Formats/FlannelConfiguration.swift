internal import Addressing

/// flannel's network configuration, from net-conf.json or from etcd, as settings of feltd. Follows flannel's
/// pkg/subnet/config.go and its backends: keys have any case, and null or zero stands for the default.
package struct FlannelConfiguration: Sendable {
    /// A key, such as Backend.MTU, and something about it.
    package struct Note: Error, Hashable, Sendable {
        package let key: String
        package let text: String
    }

    /// The settings that Felt carries over, by the name of feltd's flag. The text is the flag's value, and has been
    /// checked.
    package private(set) var settings: [String: Note] = [:]
    /// Keys that flannel knows and Felt has no use for, with the reason.
    package private(set) var leftOut: [Note] = []
    /// Keys that flannel does not know, or that ask for something that Felt cannot do.
    package private(set) var unsupported: [Note] = []

    /// Bytes that flannel subtracts from `MTU` for containers. Its other backends ignore the key.
    private static let overheads: [String: Int64] = ["vxlan": 50, "wireguard": 80]

    package init(_ object: [JSONValue.Member]) throws(Note) {
        let fields = try Field.all(in: object)
        let hasIPv6 = try fields.first { $0.name == "enableipv6" }?.isOn() == true
        for field in fields {
            switch field.name {
            case "network": settings["network"] = try field.network()
            case "subnetlen": settings["subnet-len"] = try field.number(in: 1...30)
            case "subnetmin": settings["subnet-min"] = try field.address()
            case "subnetmax": settings["subnet-max"] = try field.address()
            case "enableipv4": if try !field.isOn() { throw field.note("IPv4 cannot be turned off; write true") }
            case "enableipv6":
                if hasIPv6 { settings["ipv6"] = field.note("true") }
            case "ipv6network" where hasIPv6: settings["ipv6-network"] = try field.network(.v6)
            case "ipv6network", "ipv6subnetlen", "ipv6subnetmin", "ipv6subnetmax":
                leftOut.append(
                    field.note(hasIPv6 ? "each machine gets the /64 that matches its IPv4 subnet" : "IPv6 is off"))
            case "enablenftables": leftOut.append(field.note("Felt always uses nftables"))
            case "backend": try readBackend(field)
            default:
                unsupported.append(
                    field.note(
                        "unknown key; Felt reads Network, SubnetLen, SubnetMin, SubnetMax, EnableIPv6, IPv6Network, Backend"
                    ))
            }
        }
        guard settings["network"] != nil else {
            throw Note(key: "Network", text: "is missing; add one such as \"Network\": \"10.244.0.0/16\"")
        }
    }

    private mutating func readBackend(_ backend: Field) throws(Note) {
        guard case .object(let object) = backend.value else {
            throw backend.note("must be an object such as {\"Type\": \"vxlan\"}")
        }
        let fields = try Field.all(in: object, prefix: backend.key + ".")
        settings["backend"] = try fields.first { $0.name == "type" }?.backend()
        let type = settings["backend"]?.text ?? "vxlan"
        for field in fields {
            switch field.name {
            case "type": continue
            case "vni":
                // flannel would use VNI 0.
                guard let vni = try field.number(in: 1...16_777_215) else {
                    throw field.note("is not a whole number from 1 to 16777215")
                }
                settings["vni"] = vni
            case "port": settings["vxlan-port"] = try field.number(in: 1...65_535)
            case "listenport": settings["wireguard-port"] = try field.number(in: 1...65_535)
            case "directrouting": settings["direct-routing"] = field.note("\(try field.isOn())")
            case "gbp", "learning": settings[field.name] = field.note("\(try field.isOn())")
            case "mtu":
                guard let overhead = Self.overheads[type] else {
                    leftOut.append(field.note("flannel ignores it with \(type); to set an MTU, use feltd --mtu"))
                    continue
                }
                // Felt's smallest MTU is 576.
                settings["mtu"] = try field.number(in: 576...65_535) { max($0 - overhead, 576) }
            case "name", "macprefix", "dnsserverlist": leftOut.append(field.note("flannel reads it only on Windows"))
            case "listenportv6", "mode": leftOut.append(field.note("Felt has one WireGuard device"))
            case "persistentkeepaliveinterval": leftOut.append(field.note("Felt sends keepalives where NAT needs them"))
            case "psk":
                if field.value != .string("") { unsupported.append(field.note("Felt takes no pre-shared key")) }
            default:
                unsupported.append(
                    field.note("unknown key; Felt reads Type, VNI, Port, ListenPort, MTU, DirectRouting, GBP, Learning")
                )
            }
        }
    }

    /// A key as written, and its value.
    private struct Field {
        let key: String
        /// The key in lower case, without a prefix.
        let name: String
        let value: JSONValue

        static func all(in object: [JSONValue.Member], prefix: String = "") throws(Note) -> [Field] {
            let fields = object.map { Field(key: prefix + $0.key, name: $0.key.lowercased(), value: $0.value) }
            var seen: Set<String> = []
            for field in fields where !seen.insert(field.name).inserted {
                throw field.note("appears twice, in different case; remove one")
            }
            return fields.filter { $0.value != .null }
        }

        func note(_ text: String) -> Note { Note(key: key, text: text) }

        private func text() throws(Note) -> String {
            guard case .string(let text) = value else { throw note("has the wrong type; write a text in quotes") }
            return text.trimmed
        }

        func isOn() throws(Note) -> Bool {
            guard case .bool(let flag) = value else { throw note("has the wrong type; write true or false") }
            return flag
        }

        /// Reads a whole number within the range. Returns nil for zero, which stands for the default.
        func number(in range: ClosedRange<Int64>, convert: (Int64) -> Int64 = { $0 }) throws(Note) -> Note? {
            guard let number = value.wholeNumber, number == 0 || range.contains(number) else {
                throw note(
                    "\(value.line.prefix(40)) is not a whole number from \(range.lowerBound) to \(range.upperBound)")
            }
            return number == 0 ? nil : note("\(convert(number))")
        }

        /// Reads an IPv4 address. Returns nil for 0.0.0.0, which stands for the default.
        func address() throws(Note) -> Note? {
            let text = try text()
            do { return try IPv4Address(parsing: text).isUnspecified ? nil : note(text) } catch {
                throw note(error.description)
            }
        }

        /// Clears host bits, as Go's ParseCIDR does.
        func network(_ family: IPFamily = .v4) throws(Note) -> Note {
            let text = try text()
            let parts = text.split(separator: "/", omittingEmptySubsequences: false)
            guard parts.count == 2, let address = try? AnyIPAddress(parsing: parts[0]), address.family == family,
                let length = Int(parts[1]),
                let block = AnyIPBlock(containing: address, prefixLength: length)
            else { throw note("\(quoted(text)) is not an \(family) network; write it as ADDRESS/LENGTH") }
            return note(block.description)
        }

        func backend() throws(Note) -> Note {
            let type = try text().lowercased()
            guard ["vxlan", "host-gw", "wireguard", "alloc"].contains(type) else {
                throw note(
                    "Felt takes no \(quoted(type)) here; write vxlan, host-gw, wireguard or alloc, or remove Type and "
                        + "start feltd with --backend auto")
            }
            return note(type)
        }
    }
}
