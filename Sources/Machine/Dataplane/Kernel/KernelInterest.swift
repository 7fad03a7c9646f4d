internal import Addressing
package import LeaseLedger
package import Netlink

/// Decides which kernel notifications may mean that the data plane has to be reconciled. If in doubt, it says yes.
package struct KernelInterest: Hashable, Sendable {
    /// The indices of the tunnels' devices, by name. 0 for one that does not exist.
    private var devices: [String: Int32] = [:]
    /// The devices whose neighbours and forwarding entries are ours.
    private var neighbourDevices: [Int32] = []
    private let underlay: Underlay
    private let networks: [AnyIPBlock]
    /// The peers' addresses, if it matters how they are reached.
    private let peers: [AnyIPAddress]
    /// The addresses that plain routes take as their source once the machine has them.
    private var sources: [AnyIPAddress] = []
    /// Whether the neighbours on the underlay's link matter, as they do with --backend auto.
    private let watchesLink: Bool
    /// The own subnet, if its bridges need proxy entries for guests.
    private let guestSubnet: IPv4Block?

    package init(_ input: PlanInput, devices: [BackendKind: Int32]) {
        underlay = input.underlay
        watchesLink = input.configuration.isAutomatic
        guestSubnet = input.guests?.subnet
        networks = input.configuration.networks
        peers = input.configuration.usesPlainRoutes ? input.peers.map(\.directAddress) : []
        if !peers.isEmpty, input.peers.contains(where: \.involvesIPv6) {
            sources = input.configuration.ownPrefixes.map { $0.base.advanced(by: 1) }
        }
        if let guests = input.guests, !guests.clients.isEmpty { self.devices[guests.gateway.device] = 0 }
        for tunnel in input.configuration.tunnels {
            if let name = tunnel.device { self.devices[name] = devices[tunnel.kind] ?? 0 }
            if tunnel.hasNeighbours, let index = devices[tunnel.kind] { neighbourDevices.append(index) }
        }
    }

    /// The notifications that the kernel can drop.
    /// - Parameter requester: the port of the socket that changes the entries.
    package func gateRule(requester: UInt32) -> NotificationGate.Rule {
        // Routes outside the network matter if they may lead to peers.
        NotificationGate.Rule(
            requester: requester, deviceIndex: neighbourDevices.count == 1 && !watchesLink ? neighbourDevices[0] : nil,
            networks: peers.isEmpty ? networks : [])
    }

    package func concerns(_ notification: NetlinkNotification) -> Bool {
        switch notification {
        case .overrun: true
        case .removed(let object): concerns(object)
        case .link(let link):
            isOurs(link.index) || devices[link.name] != nil || link.name == underlay.name
                || guestSubnet != nil && link.kind == "bridge"
        case .address(let entry):
            entry.interfaceIndex == underlay.interfaceIndex
                || isOurs(entry.interfaceIndex) && entry.address.v6?.isLinkLocal != true
                || sources.contains(entry.address) || guestSubnet?.contains(entry.address) == true
        case .neighbour(let entry): neighbourDevices.contains(entry.interfaceIndex)
        case .forwarding(let entry): neighbourDevices.contains(entry.interfaceIndex)
        case .route(let route):
            // The default route, routes into the network, and routes to peers.
            route.destination.prefixLength == 0
                || route.table == Route.mainTable && networks.contains { $0.contains(route.destination) }
                || peers.contains { route.destination.contains($0) }
        case .setting(let index): isOurs(index) || index == Self.allInterfaces
        }
    }

    /// An underlay that is about to replace the present one is read as a whole.
    package func concerns(_ change: LinkChange) -> Bool {
        watchesLink && change.interfaceIndex == underlay.interfaceIndex
    }

    /// Whether the notification is about our own device or its addresses. These never change the underlay.
    package func isOwn(_ notification: NetlinkNotification) -> Bool {
        switch notification {
        case .removed(let object): isOwn(object)
        case .link(let link): devices[link.name] == link.index
        case .address(let entry): devices.values.contains(entry.interfaceIndex)
        default: false
        }
    }

    /// Whether another program may have put a route in front of one of ours. Then the whole table has to be read.
    package func mayBeInFront(_ notification: NetlinkNotification) -> Bool {
        switch notification {
        case .overrun: true
        case .route(let route):
            route.routeProtocol != DesiredState.routeProtocol && route.table == Route.mainTable
                && networks.contains { $0.contains(route.destination) }
        default: false
        }
    }

    /// NETCONFA_IFINDEX_ALL (linux/netconf.h).
    private static let allInterfaces: Int32 = -1

    private func isOurs(_ index: Int32) -> Bool {
        devices.values.contains(index) || index == underlay.interfaceIndex
    }
}
