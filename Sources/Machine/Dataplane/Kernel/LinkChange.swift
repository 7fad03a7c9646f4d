package import Addressing
package import Netlink

/// The kernel's update about a link's neighbours or carrier.
package enum LinkChange: Hashable, Sendable {
    /// The resolved neighbours of a link with a carrier. Nil if the link has no hardware addresses, like a VPN's
    /// device.
    case table([AnyIPAddress: MACAddress]?, on: Int32)
    /// A neighbour and its MAC address, which is nil if the neighbour does not answer.
    case neighbour(AnyIPAddress, MACAddress?, on: Int32)
    /// The kernel has dropped an unused entry.
    case expired(AnyIPAddress, on: Int32)
    case carrierLost(on: Int32)
    /// A bridge keeps its carrier while any port has one.
    case port(Int32, hasCarrier: Bool, on: Int32)

    package var interfaceIndex: Int32 {
        switch self {
        case .table(_, let index), .neighbour(_, _, let index), .expired(_, let index), .carrierLost(let index),
            .port(_, _, let index):
            index
        }
    }

    package static func all(in notification: NetlinkNotification) -> [LinkChange] {
        switch notification {
        case .neighbour(let entry): [.neighbour(entry.address, entry.mac, on: entry.interfaceIndex)]
        case .removed(.neighbour(let entry)): [.expired(entry.address, on: entry.interfaceIndex)]
        case .link(let link): (link.isUp && link.hasCarrier ? [] : [.carrierLost(on: link.index)]) + port(link)
        case .removed(.link(let link)): [.carrierLost(on: link.index)]
        default: []
        }
    }

    /// The ports of virtual machines and of containers that end say nothing about the LAN.
    private static func port(_ link: Link) -> [LinkChange] {
        guard let master = link.master, link.isUp, link.kind != "tun" else { return [] }
        return [.port(link.index, hasCarrier: link.hasCarrier, on: master)]
    }

    /// The link's current state. Empty if it cannot be read: that says nothing about the link.
    package static func read(_ underlay: Underlay) -> [LinkChange] { (try? state(of: underlay)) ?? [] }

    private static func state(of underlay: Underlay) throws(NetlinkError) -> [LinkChange] {
        let index = underlay.interfaceIndex
        var socket = try NetlinkSocket()
        guard let link = try socket.link(index: index), link.isUp, link.hasCarrier else {
            return [.carrierLost(on: index)]
        }
        let entries = try socket.neighbours(of: index, family: underlay.address.family, where: { _ in true })
        var table: [AnyIPAddress: MACAddress] = [:]
        for entry in entries { table[entry.address] = entry.mac }
        let ports = link.kind == "bridge" ? try socket.links().filter { $0.master == index } : []
        return [.table(link.mac?.isUnicast == true ? table : nil, on: index)] + ports.flatMap(port)
    }

    /// Makes the kernel resolve these addresses anew.
    package static func forget(_ addresses: Set<AnyIPAddress>, on underlay: Underlay) {
        change(addresses, on: underlay) { .removeNeighbour($0) }
    }

    /// Makes the kernel ask whether these addresses still answer. Packets keep flowing meanwhile.
    package static func confirm(_ addresses: Set<AnyIPAddress>, on underlay: Underlay) {
        change(addresses, on: underlay) { entry in
            // Without a hardware address, the request cannot overwrite a newer one.
            var request = entry
            request.mac = nil
            return .putNeighbour(request)
        }
    }

    private static func change(
        _ addresses: Set<AnyIPAddress>, on underlay: Underlay, by request: (Neighbour) -> KernelChange
    ) {
        var socket = try? NetlinkSocket()
        let entries = try? socket?.neighbours(of: underlay.interfaceIndex, family: underlay.address.family) {
            !$0.isPermanent && addresses.contains($0.address)
        }
        _ = try? socket?.commit((entries ?? []).map(request))
    }
}
