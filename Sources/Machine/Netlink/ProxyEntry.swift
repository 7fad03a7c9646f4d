package import Addressing
internal import CNetlink
internal import Glibc

/// An address for which this machine answers ARP requests on a device (NTF_PROXY).
package struct ProxyEntry: Hashable, Sendable {
    package let interfaceIndex: Int32
    package let address: IPv4Address
    /// The program that made the entry, as in a route. 0 if it names none.
    package let routeProtocol: UInt8

    package init(interfaceIndex: Int32, address: IPv4Address, routeProtocol: UInt8) {
        self.interfaceIndex = interfaceIndex
        self.address = address
        self.routeProtocol = routeProtocol
    }
}

extension NetlinkSocket {
    /// The proxy entries of all devices.
    package mutating func proxyEntries() throws(NetlinkError) -> [ProxyEntry] {
        var header = ndmsg()
        header.ndm_family = UInt8(AF_INET)
        header.ndm_flags = UInt8(NTF_PROXY)
        return try dump("proxy entries", RTM_GETNEIGH, header, nil) { message in
            let attributes = message.attributes(after: MemoryLayout<ndmsg>.size)
            guard let entry = message.header(ndmsg.self), entry.ndm_flags & UInt8(NTF_PROXY) != 0,
                let address = attributes.first(where: { Int($0.type) == NDA_DST })?.value.ip?.v4
            else { return nil }
            let maker = attributes.first { Int($0.type) == NDA_PROTOCOL }?.value.first
            return ProxyEntry(interfaceIndex: entry.ndm_ifindex, address: address, routeProtocol: maker ?? 0)
        }
    }
}
