package import Addressing

/// The nftables table that sends DNS queries for Felt's suffix to this machine's dnsmasq, whichever server they were
/// meant for. Other queries pass unchanged, so they work whether or not Felt does.
package struct NameDiversion: Hashable, Sendable {
    private let table: String
    private let suffix: String
    private let port: UInt16
    private let network: IPv4Block
    private let ownSubnets: [AnyIPBlock]
    private let underlay: String

    /// The bytes of UDP's and DNS's headers, which the question's name follows (RFC 1035 §4.1).
    private static let headers = 20
    /// Before the suffix come up to two labels of 63 bytes, each with its length.
    private static let offsets = [0] + Array(2...128)
    /// A runtime may forward a container's query through the bridge of another of its networks.
    private static let bridges = ["br-*", "docker0", "podman*", "cni-podman*"]

    package init(
        instance: Instance, suffix: String, port: UInt16, network: IPv4Block, ownSubnets: [AnyIPBlock], underlay: String
    ) {
        (table, self.suffix, self.port) = (Self.table(of: instance), suffix, port)
        (self.network, self.ownSubnets, self.underlay) = (network, ownSubnets, underlay)
    }

    /// Loads the table unless it is in place. Blocks until nft has ended.
    package func keep() throws(FirewallError) {
        let (contents, listing) = (contents, try TableListing.read(table, nil))
        if let other = listing?.network, other != network, NetworkClaim.all().contains(where: { $0.network == other }) {
            throw .failed("the network \(other) answers for \(suffix) on this machine; give this one an --instance")
        }
        if listing.map(contents.matches) != true { try contents.load(as: table) }
    }

    /// Removes a network's table.
    /// - Parameter network: nil if it is unknown.
    /// - Returns: a description of the table, if there is one.
    @discardableResult package static func remove(
        _ network: IPv4Block?, of instance: Instance, dryRun: Bool = false
    ) throws(FirewallError) -> [String] {
        let table = table(of: instance)
        guard let listing = try TableListing.read(table, nil) else { return [] }
        if let network, listing.network?.overlaps(network) == false { return [] }
        if !dryRun { try listing.removeTable() }
        return ["table inet \(table)"]
    }

    private static func table(of instance: Instance) -> String { instance.table + "-names" }

    /// NAT decides once for each flow. Felt's queries get a conntrack zone of their own, so that a resolver can send
    /// them and others from one socket.
    private var contents: TableContents {
        let containers =
            ownSubnets.map { "\($0.family.keyword) saddr \($0)" } + Self.bridges.map { "iifname \"\($0)\"" }
        let redirect = ["udp dport 53 ct original zone \(port) redirect to :\(port)"]
        let chains: [TableContents.Chain] = [
            .init(
                name: "suffix", rules: Self.offsets.map { "\(comparison(at: $0)) ct original zone set \(port) accept" }),
            .init(
                name: "containers",
                rules: ["iifname \(underlay.asInterface) accept"] + containers.map { "\($0) goto suffix" }),
            .init(name: "pre", hook: "filter hook prerouting priority raw", rules: ["udp dport 53 goto containers"]),
            .init(name: "outgoing", hook: "filter hook output priority raw", rules: ["udp dport 53 goto suffix"]),
            .init(name: "natpre", hook: "nat hook prerouting priority -110", rules: redirect),
            .init(name: "natout", hook: "nat hook output priority -110", rules: redirect),
            .init(
                name: "server",
                rules: ["iifname \"lo\" accept", "ct status dnat accept", "ct direction reply accept", "drop"]),
            .init(
                name: "incoming", hook: "filter hook input priority filter",
                rules: ["udp", "tcp"].map { "\($0) dport \(port) goto server" }),
        ]
        return TableContents(network: network, chains: chains, family: "inet")
    }

    /// Whether the name has the suffix at this offset, in upper or lower case. One comparison covers 16 bytes.
    private func comparison(at offset: Int) -> String {
        let name: [UInt8] = suffix.split(separator: ".").flatMap { [UInt8($0.utf8.count)] + $0.utf8 } + [0]
        return stride(from: 0, to: name.count, by: 16).map { start in
            let bytes = name[start...].prefix(16)
            let mask: [UInt8] = bytes.map { $0 >= UInt8(ascii: "a") ? 0xDF : 0xFF }
            let value = zip(bytes, mask).map { ($0 & $1).hexadecimal }.joined()
            return "@th,\((Self.headers + offset + start) * 8),\(bytes.count * 8) "
                + "& 0x\(mask.map(\.hexadecimal).joined()) == 0x\(value)"
        }.joined(separator: " ")
    }
}
