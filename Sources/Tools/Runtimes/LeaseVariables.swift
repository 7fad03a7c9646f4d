package import Addressing
internal import ControlAPI
internal import Dataplane
internal import Diagnosis
internal import Documents
internal import Formats
internal import Netlink

/// The machine's lease, read from subnet.env: lines of KEY=VALUE. Unknown keys are ignored. Every value is validated,
/// because a shell, systemd or a container runtime reads it next.
package struct LeaseVariables: Equatable {
    /// The subnet's first address, which the bridge gets.
    let gateway: IPv4Address
    package let subnet: IPv4Block
    /// The cluster's IPv4 network. Nil if the file does not name it.
    let network: IPv4Block?
    /// The machine's IPv6 subnet. Nil without IPv6.
    let ipv6Subnet: AnyIPBlock?
    let ipv6Network: AnyIPBlock?
    let mtu: UInt32?
    /// The end of the subnet, which containers must leave to guests. Nil without guests.
    package var guests: IPv4Block?
    /// Whether feltd masquerades traffic that leaves the cluster's network. Nil if the file does not say.
    let masquerading: Bool?
    var isMasqueraded: Bool { masquerading == true }

    /// - Throws: `DocumentError` naming the key.
    init(subnetFile text: String, path: String) throws(DocumentError) {
        let values = EnvironmentFile.variables(in: text).filter { !$0.value.isEmpty }
        let parts = values["FLANNEL_SUBNET"]?.split(separator: "/", omittingEmptySubsequences: false) ?? []
        guard parts.count == 2, let address = try? IPv4Address(parsing: parts[0]), let length = Int(parts[1]),
            "\(length)" == parts[1], (1...32).contains(length),
            let subnet = IPv4Block(containing: address, prefixLength: length)
        else {
            throw DocumentError(path, at: "FLANNEL_SUBNET", "must be ADDRESS/LENGTH; name the file that feltd writes")
        }
        gateway = address
        self.subnet = subnet
        network = values["FLANNEL_NETWORK"].flatMap { try? IPv4Block(parsing: $0) }
        ipv6Network = values["FLANNEL_IPV6_NETWORK"].flatMap { try? AnyIPBlock(parsing: $0) }
        ipv6Subnet = try values["FLANNEL_IPV6_SUBNET"].map { text throws(DocumentError) in
            let parts = text.split(separator: "/", omittingEmptySubsequences: false)
            guard parts.count == 2, let address = try? IPv6Address(parsing: parts[0]), let length = Int(parts[1]),
                let subnet = AnyIPBlock(containing: .v6(address), prefixLength: length)
            else { throw DocumentError(path, at: "FLANNEL_IPV6_SUBNET", "must be an IPv6 ADDRESS/LENGTH") }
            return subnet
        }
        guests = values["FELT_GUESTS"] == nil ? nil : subnet.guestBlock
        if let given = values["FLANNEL_MTU"] {
            guard let number = UInt32(given), (68...65_535).contains(number) else {
                throw DocumentError(path, at: "FLANNEL_MTU", "must be a number from 68 to 65535")
            }
            mtu = number
        } else {
            mtu = nil
        }
        masquerading = values["FLANNEL_IPMASQ"].flatMap { try? Bool(parsing: $0) }
        guard masquerading != nil || values["FLANNEL_IPMASQ"] == nil else {
            throw DocumentError(path, at: "FLANNEL_IPMASQ", "must be true or false")
        }
    }

    /// Throws if a new bridge cannot use the subnet.
    /// - Parameter length: the prefix length of the networks that the subnet is divided into. Other bridges may use
    ///   some of them, and Docker's default bridge leaves the subnet when dockerd is restarted.
    func checkFree(forNetworksOf length: Int? = nil) throws {
        guard subnet.prefixLength <= 30 else {
            throw ControlError(.conflict, "\(subnet) has no room for containers: give feltd a --subnet-len up to 30")
        }
        if let use = HostFiles().otherUse(of: subnet) { throw ControlError(.conflict, use) }
        var netlink = try NetlinkSocket()
        let links = try netlink.links()
        let name = { (address: InterfaceAddress) in links.first { $0.index == address.interfaceIndex }?.name }
        let other = try netlink.addresses().first {
            // The tunnels' devices have the subnet's base address, as a /32.
            subnet.contains($0.address) && $0.prefixLength < min(length ?? 32, 32)
                && (length == nil || name($0) != Self.dockerBridge)
        }
        guard let other, let link = name(other) else { return }
        guard link != Self.dockerBridge else {
            throw ControlError(
                .conflict,
                "Docker's default bridge docker0 has this machine's subnet \(subnet): start dockerd once with "
                    + "--bip=172.17.0.1/16 in place of its present --bip, then run this again")
        }
        throw ControlError(
            .conflict,
            "\(link) already has \(other.address)/\(other.prefixLength) of this machine's subnet \(subnet): "
                + "remove its network first, and the bridge too if it stays (ip link delete \(link))")
    }

    static let dockerBridge = "docker0"

    /// A device's address with its length, if it lies outside the cluster's network.
    func otherAddress(of device: String) throws -> String? {
        var netlink = try NetlinkSocket()
        guard let link = try netlink.links().first(where: { $0.name == device }) else { return nil }
        let address = try netlink.addresses(of: link.index).first { !(network ?? subnet).contains($0.address) }
        return address.map { "\($0.address)/\($0.prefixLength)" }
    }

    package static func read(_ path: String) throws -> LeaseVariables {
        do {
            return try LeaseVariables(
                subnetFile: String(decoding: try DocumentFile.read(path, limit: 1 << 20), as: UTF8.self), path: path)
        } catch let error as DocumentError where error.kind == .notFound {
            throw DocumentError(
                path, "does not exist: this machine holds no subnet yet; see leasectl status", kind: .notFound)
        }
    }
}

extension LocalDaemon {
    /// The file with this machine's lease. Once a flannel has written the usual one, that is feltd's own copy.
    package var subnetFile: String {
        HostFiles().text(runDirectory + "/flannel.env") == nil ? instance.subnetFile : runDirectory + "/subnet.env"
    }
}
