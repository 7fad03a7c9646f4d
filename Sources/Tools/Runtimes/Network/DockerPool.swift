internal import Addressing
internal import Formats

/// The free addresses of one family in a Docker network. Pure.
///
/// Docker gives a container the lowest free address. It can be asked for another, but that address then stays fixed,
/// and the container cannot start while another has it. So a container gets its previous address back only if all free
/// addresses below it, the gaps, are reserved while it connects.
struct DockerPool {
    private let subnet: AnyIPBlock
    /// In ascending order.
    private let free: [AnyIPAddress]

    /// Limits the search to 2048 addresses. A Linux bridge has at most 1024 ports.
    private static let maxHostBits = 11

    /// Reads the output of `docker network inspect`. Nil if the network lacks the family.
    init?(_ family: IPFamily, in network: JSONValue) {
        func block(_ value: JSONValue?) -> AnyIPBlock? { try? AnyIPBlock(parsing: value?.string ?? "") }
        let configs = network["IPAM"]?["Config"]?.elements ?? []
        guard let config = configs.first(where: { block($0["Subnet"])?.family == family }),
            let subnet = block(config["Subnet"])
        else { return nil }
        var values = (config["AuxiliaryAddresses"]?.members ?? []).map(\.value.string) + [config["Gateway"]?.string]
        for container in network["Containers"]?.members ?? [] {
            values.append(container.value[family == .v4 ? "IPv4Address" : "IPv6Address"]?.string)
        }
        let used = Set(values.compactMap { try? AnyIPAddress(parsing: ($0 ?? "").prefix { $0 != "/" }) })
        let range = block(config["IPRange"]) ?? subnet
        let size: UInt32 = 1 << min(family.bitWidth - range.prefixLength, Self.maxHostBits)
        self.subnet = subnet
        free = (0..<size).dropFirst().dropLast().map(range.base.advanced).filter { !used.contains($0) }
    }

    /// Chooses a container's previous address if that is free, and otherwise the lowest that no other container had.
    func address(previous: AnyIPAddress?, others: Set<AnyIPAddress>) -> AnyIPAddress? {
        free.first { $0 == previous } ?? free.first { !others.contains($0) }
    }

    /// The options of a second network that reserves the gaps below an address. Empty if there are none.
    ///
    /// Networks with the same subnet share its addresses if their ranges differ (allocateSubnet in libnetwork).
    func reservingGaps(below address: AnyIPAddress) -> [String] {
        let gaps = free.prefix { $0 < address }
        guard let first = gaps.first else { return [] }
        let options = ["--subnet", "\(subnet)", "--ip-range", "\(AnyIPBlock(only: first))", "--gateway", "\(first)"]
        return options + gaps.dropFirst().flatMap { ["--aux-address", "\($0)=\($0)"] }
    }
}
