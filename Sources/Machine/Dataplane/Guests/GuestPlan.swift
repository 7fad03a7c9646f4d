package import Addressing
internal import Netlink

/// The guests that this node serves in its present subnet. The routes, the firewall and the names all follow this value.
package struct GuestPlan: Hashable, Sendable {
    package let subnet: IPv4Block
    package let block: IPv4Block
    package let gateway: ClientGateway
    package private(set) var devices: [Guests.Device]
    /// The clients that are served. A client whose configuration names another subnet, key or port is left out.
    package internal(set) var clients: [Guests.Client]
    /// The interfaces to which devices have been followed. See `DeviceTracker`.
    let followed: [DeviceLink: DeviceTracker.Memory]

    /// Selects the guests that the node can serve. Nil without guests, and without a subnet that has room for them.
    package init?(
        _ guests: Guests, in subnet: IPv4Block?, gateway: ClientGateway,
        followed: [DeviceLink: DeviceTracker.Memory] = [:]
    ) {
        guard !guests.isEmpty, let subnet, let block = subnet.guestBlock else { return nil }
        let addresses = Set(subnet.guestAddresses)
        func fits(_ host: UInt32) -> Bool { addresses.contains(subnet.base.advanced(by: host)) }
        self.subnet = subnet
        self.block = block
        self.gateway = gateway
        self.followed = followed
        devices = guests.devices.filter { fits($0.host) && !guests.suspended.contains($0.name) }
        clients = guests.clients.filter {
            let isCurrent = $0.subnet == subnet && $0.machineKey == gateway.publicKey
            let isServed = fits($0.host) && !guests.suspended.contains($0.name)
            return isServed && isCurrent && ($0.port == nil || $0.port == gateway.port)
        }
    }

    package func address(of device: Guests.Device) -> IPv4Address { subnet.base.advanced(by: device.host) }
    package func address(of client: Guests.Client) -> IPv4Address { subnet.base.advanced(by: client.host) }

    package var links: Set<DeviceLink> { Set(devices.map(\.link)) }
    package var addresses: [IPv4Address] { devices.map(address) + clients.map(address) }

    var withoutDevices: GuestPlan {
        var plan = self
        plan.devices = []
        return plan
    }

    /// The interfaces that a device's packets may pass.
    func interfaces(of device: Guests.Device) -> [String] {
        [device.link.interface, followed[device.link]?.interface].compactMap(\.self)
    }

    /// Returns the plan with only the guests for which the firewall has rules. Without rules, a client could use the
    /// machine as its gateway to any network.
    /// - Parameter kept: the guests of the kernel's present table.
    package func guarded(by kept: GuestPlan?) -> GuestPlan {
        let translated = Set(kept.map { $0.devices.map($0.address) } ?? [])
        var plan = self
        plan.devices.removeAll { !translated.contains(address(of: $0)) }
        plan.clients.removeAll { kept?.clients.contains($0) != true }
        return plan
    }

    /// - Parameters:
    ///   - source: the address from which this machine's own programs call a device. Nil lets the kernel choose.
    ///   - outlet: the index of `NetworkPlan.deviceOutlet`.
    ///   - isOutletUnderlay: whether that is the underlay, which may go down.
    ///   - isOnBridge: whether a wider network of containers includes the block.
    func routes(
        from source: AnyIPAddress?, outlet: Int32, isOutletUnderlay: Bool, clientDevice: Int32, isOnBridge: Bool
    ) -> [Route] {
        func route(to address: IPv4Address, device: Int32, metric: UInt32 = 0) -> Route {
            var route = Route(
                to: AnyIPBlock(only: .v4(address)), via: nil, interfaceIndex: device,
                routeProtocol: DesiredState.routeProtocol)
            route.scope = Route.linkScope
            route.metric = metric
            return route
        }
        var routes = devices.map { route(to: address(of: $0), device: outlet) }
        for index in routes.indices { routes[index].preferredSource = source }
        if isOutletUnderlay {
            routes += devices.map { route(to: address(of: $0), device: Link.loopbackIndex, metric: 1) }
        }
        routes += clients.map { route(to: address(of: $0), device: clientDevice) }
        // Docker gives no Compose project a network with such a route. On a bridge it would cut off the containers that
        // still have an address of the block.
        guard !isOnBridge else { return routes }
        var reservation = DesiredState.refusal(of: AnyIPBlock(block), Route.unreachable)
        reservation.scope = Route.linkScope
        return routes + [reservation]
    }
}

extension NetworkPlan {
    /// The tunnel into which the routes to devices' addresses lead. Nil for the underlay.
    ///
    /// The kernel needs such a route to answer ARP for an address, and to let the machine's own programs call it. No
    /// packet takes it while the rules translate the address. Without the rules, nobody answers there.
    package var deviceOutlet: TunnelTraits? { tunnels.first { $0.device != nil } }
}

/// This machine's end of its clients' tunnels.
package struct ClientGateway: Hashable, Sendable {
    package let device: String
    package let port: UInt16
    let privateKey: [UInt8]
    package let publicKey: [UInt8]

    /// The smallest MTU of IPv6, which passes every network that a laptop may be in.
    package static let mtu: UInt32 = 1_280

    package init(instance: Instance = .unnamed, port: UInt16 = 0, privateKey: [UInt8] = [], publicKey: [UInt8] = []) {
        device = instance.clientDevice
        self.port = port
        self.privateKey = privateKey
        self.publicKey = publicKey
    }
}

extension Instance {
    /// The WireGuard device for clients. A device name has 15 bytes at most.
    package var clientDevice: String { name.map { "wgc-\($0)" } ?? "felt-clients" }

    /// Whether this is the `clientDevice` of any instance.
    package static func isClientDevice(_ name: String) -> Bool {
        name == unnamed.clientDevice || name.hasPrefix("wgc-")
    }
}
