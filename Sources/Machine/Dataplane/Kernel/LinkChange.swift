package import Addressing
package import Netlink

/// What the kernel says about who is on a link.
package enum LinkChange: Hashable, Sendable {
    /// All resolved neighbours of a link with a carrier. Nil if it has no hardware addresses, like a VPN's device.
    case table([AnyIPAddress: MACAddress]?, on: Int32)
    /// Nil if the address does not answer.
    case neighbour(AnyIPAddress, MACAddress?, on: Int32)
    /// The kernel has dropped an unused entry.
    case expired(AnyIPAddress, on: Int32)
    case carrierLost(on: Int32)

    package var interfaceIndex: Int32 {
        switch self {
        case .table(_, let index), .neighbour(_, _, let index), .expired(_, let index), .carrierLost(let index): index
        }
    }

    package init?(_ notification: NetlinkNotification) {
        switch notification {
        case .neighbour(let entry): self = .neighbour(entry.address, entry.mac, on: entry.interfaceIndex)
        case .removed(.neighbour(let entry)): self = .expired(entry.address, on: entry.interfaceIndex)
        case .link(let link) where !link.isUp || !link.hasCarrier: self = .carrierLost(on: link.index)
        case .removed(.link(let link)): self = .carrierLost(on: link.index)
        default: return nil
        }
    }

    /// The link's present state. A link that cannot be read counts as lost.
    package init(reading underlay: Underlay) {
        let index = underlay.interfaceIndex
        var socket = try? NetlinkSocket()
        guard let link = try? socket?.link(index: index), link.isUp, link.hasCarrier,
            let entries = try? socket?.neighbours(of: index, family: underlay.address.family, where: { _ in true })
        else {
            self = .carrierLost(on: index)
            return
        }
        var table: [AnyIPAddress: MACAddress] = [:]
        for entry in entries { table[entry.address] = entry.mac }
        self = .table(link.mac?.isUnicast == true ? table : nil, on: index)
    }
}
