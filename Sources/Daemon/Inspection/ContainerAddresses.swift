package import Addressing
internal import Netlink

/// The containers' addresses as the kernel shows them, whatever a runtime says.
package enum ContainerAddresses {
    private static let maxInterfaces = 1_024

    /// Returns the addresses of each namespace that veths lead to. An address counts only if this machine routes it
    /// there, because a container may choose its own.
    package static func read() -> [Set<AnyIPAddress>] {
        guard var socket = try? NetlinkSocket(), let links = try? socket.links() else { return [] }
        var found: [Int32?: Set<AnyIPAddress>] = [:]
        for link in links.filter({ $0.kind == "veth" }).prefix(maxInterfaces) {
            let addresses = IPFamily.allCases.flatMap { (try? socket.addresses(beyond: link, family: $0)) ?? [] }
            for address in addresses.map(\.address) where address.v6?.isLinkLocal != true {
                guard (try? socket.lookup(address))?.interfaceIndex == link.master ?? link.index else { continue }
                found[link.peerNamespace, default: []].insert(address)
            }
        }
        return Array(found.values)
    }
}
