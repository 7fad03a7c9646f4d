internal import Addressing

/// The parsed contents of a subnet.env in flannel's format.
struct SubnetEnv: Equatable {
    let network: IPv4Block
    /// The leased subnet.
    let subnet: IPv4Block
    /// The subnet's first address, which the bridge has.
    let gateway: IPv4Address
    let mtu: Int
    let masquerade: Bool
    private(set) var ipv6Network: AnyIPBlock?
    private(set) var ipv6Subnet: AnyIPBlock?

    init(reading path: String) throws {
        try self.init(parsing: try readText(path))
    }

    /// Accepts only the four lines of an IPv4 lease and the two of IPv6, in flannel's order, and then Felt's line for guests.
    init(parsing text: String) throws {
        let keys = ["FLANNEL_NETWORK", "FLANNEL_SUBNET", "FLANNEL_MTU", "FLANNEL_IPMASQ"]
        var lines = text.split(separator: "\n", omittingEmptySubsequences: false)
        if lines.dropLast().last?.hasPrefix("FELT_GUESTS=") == true { lines.remove(at: lines.count - 2) }
        if lines.count == 7 {
            ipv6Network = try AnyIPBlock(parsing: lines.remove(at: 2).trimmingPrefix("FLANNEL_IPV6_NETWORK="))
            let first = lines.remove(at: 2).trimmingPrefix("FLANNEL_IPV6_SUBNET=")
            guard first.hasSuffix("::1/64") else { throw LabError("\(first) is not the first address of a /64") }
            ipv6Subnet = try AnyIPBlock(parsing: first.replacing("::1/", with: "::/"))
        }
        guard lines.count == 5, lines[4].isEmpty, zip(keys, lines).allSatisfy({ $1.hasPrefix($0 + "=") }) else {
            throw LabError("subnet.env is not as flannel writes it:\n\(text)")
        }
        let values = lines.prefix(4).map { $0.split(separator: "=", maxSplits: 1).last.map(String.init) ?? "" }
        let parts = values[1].split(separator: "/")
        guard parts.count == 2, let length = Int(parts[1]), let mtu = Int(values[2]),
            let masquerade = ["true": true, "false": false][values[3]]
        else { throw LabError("subnet.env has a wrong value:\n\(text)") }
        network = try IPv4Block(parsing: values[0])
        gateway = try IPv4Address(parsing: parts[0])
        guard let subnet = IPv4Block(containing: gateway, prefixLength: length),
            subnet.base.advanced(by: 1) == gateway
        else { throw LabError("FLANNEL_SUBNET is not the subnet's first address:\n\(text)") }
        self.subnet = subnet
        self.mtu = mtu
        self.masquerade = masquerade
    }
}
