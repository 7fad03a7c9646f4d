package import Addressing
internal import DataPath
package import LeaseLedger
package import Netlink

/// The kernel entries that carry out a plan.
package struct DesiredState: Hashable, Sendable {
    /// The devices' single addresses: the base of this node's IPv4 subnet, as flannel has it, and the first address of
    /// its IPv6 subnet, which the containers' bridge has too.
    package var addresses: [AnyIPAddress] = []
    package var routes: [Route] = []
    package var neighbours: [Neighbour] = []
    package var forwarding: [ForwardingEntry] = []
    package var wireGuardPeers: [WireGuardPeer] = []
    /// The public keys of the peers whose endpoints are known to work.
    package var provenKeys: Set<[UInt8]> = []
    /// The proven keys, without the peers whose paths are on demand. Such a path counts as proven even if its relay is
    /// down. WireGuard must then be free to move the endpoint to the source of the peer's packets.
    var steadyKeys: Set<[UInt8]> = []
    /// The prefixes of known peers that must get no cleartext, and can get nothing else.
    private(set) var withheld: [AnyIPBlock] = []
    private let deviceCount: Int

    /// RTPROT of the routes of all Felt networks. No other program uses it (linux/rtnetlink.h).
    package static let routeProtocol: UInt8 = 70
    /// The lowest priority, so that every route of a container comes first.
    package static let blackholeMetric = UInt32.max
    /// The metric of IPv6 routes. It is below the metric of a bridge with an outdated address (256).
    static let ipv6Metric: UInt32 = 128

    package var entryCount: Int {
        routes.count + neighbours.count + forwarding.count + wireGuardPeers.count + (1 + addresses.count)
            * deviceCount
    }

    /// - Parameters:
    ///   - devices: the indices of the tunnels' devices, as far as they exist.
    ///   - clientDevice: the index of the clients' device.
    package init(_ plan: NetworkPlan, devices: [BackendKind: Int32] = [:], clientDevice: Int32 = 0) {
        let configuration = plan.configuration
        deviceCount = plan.ingress.devices.count
        guard configuration.changesKernel else { return }
        if deviceCount > 0 {
            addresses = configuration.ownPrefixes.map(\.tunnelAddress)
        }
        for tunnel in configuration.offered.reversed() {
            tunnel.addEntries(of: plan, device: devices[tunnel.traits.kind] ?? 0, to: &self)
        }
        if configuration.blackhole { routes += configuration.ownPrefixes.map { Self.refusal(of: $0, Route.blackhole) } }
        routes += Self.fences(configuration)
        if let guests = plan.guests {
            let source = addresses.first { $0.family == .v4 }
            let tunnel = plan.deviceOutlet.map { devices[$0.kind] ?? 0 }
            routes += guests.routes(
                from: source, outlet: tunnel ?? plan.underlay.interfaceIndex, isOutletUnderlay: tunnel == nil,
                clientDevice: clientDevice, isOnBridge: plan.hasGuestsOnBridge)
        }
        withheld = plan.peers.filter { !$0.pairing.allowsCleartext && (try? $0.path.get()) == nil }.flatMap(\.prefixes)
    }

    /// Replaces the entries of a part of the plan.
    mutating func replace(_ old: DesiredState, with new: DesiredState) {
        func replace<Entry: Hashable>(_ list: WritableKeyPath<DesiredState, [Entry]>) {
            guard old[keyPath: list] != new[keyPath: list] else { return }
            self[keyPath: list].removeAll(where: Set(old[keyPath: list]).contains)
            self[keyPath: list] += new[keyPath: list]
        }
        replace(\.routes)
        replace(\.neighbours)
        replace(\.forwarding)
        replace(\.wireGuardPeers)
    }

    /// Returns the routes that keep packets for a peer without a route from following the default route in cleartext:
    /// IPv4 with auto or --require-encryption, and IPv6 always. IPv6 is refused, so that programs turn to IPv4 at once.
    /// With only --backend wireguard, the firewall alone does this: an old Docker refuses a pool that a route covers.
    static func fences(_ configuration: DataplaneConfiguration) -> [Route] {
        let fencesIPv4 = configuration.isAutomatic || configuration.requiresEncryption
        return configuration.networks.filter { $0.family == .v6 || fencesIPv4 }.map {
            refusal(of: $0, $0.family == .v6 ? Route.unreachable : Route.blackhole)
        }
    }

    /// A route for the addresses of an `IPv6Trial`. It has no preferred source, so the kernel answers a probe from an
    /// address on the link.
    static func trialRoute(to block: AnyIPBlock, via gateway: AnyIPAddress? = nil, device: Int32) -> Route {
        var route = Route(to: block, via: gateway, interfaceIndex: device, routeProtocol: routeProtocol)
        route.metric = ipv6Metric
        return route
    }

    static func refusal(of block: AnyIPBlock, _ type: UInt8) -> Route {
        var route = Route(to: block, via: nil, interfaceIndex: 0, routeProtocol: routeProtocol)
        route.metric = blackholeMetric
        route.type = type
        return route
    }
}

extension AnyIPBlock {
    /// The address that the tunnels' devices have in this subnet. See `DesiredState.addresses`.
    var tunnelAddress: AnyIPAddress { base.advanced(by: family == .v6 ? 1 : 0) }
}

extension NetworkPlan {
    /// Visits the paths that need a route: for containers' packets, or for probes.
    func forEachPrefix(through tunnel: BackendKind, _ body: (AnyIPBlock, Path) -> Void) {
        for peer in peers {
            for path in peer.standby where path.tunnel == tunnel && path.lane != nil {
                body(AnyIPBlock(peer.subnet), path)
            }
            for prefix in peer.prefixes {
                if let path = peer.path(for: prefix.family), path.tunnel == tunnel { body(prefix, path) }
            }
        }
    }

    /// The route to a peer's prefix. It has its own MTU if the path is narrower than the tunnel.
    func route(to prefix: AnyIPBlock, on path: Path, via gateway: AnyIPAddress?, device: Int32) -> Route {
        var route = Route(to: prefix, via: gateway, interfaceIndex: device, routeProtocol: DesiredState.routeProtocol)
        // A tunnel's device has no network of its own in which a gateway could lie.
        route.isOnLink = gateway?.family == .v4 && device != underlay.interfaceIndex
        // IPv6 routes have no scope.
        if gateway == nil, prefix.v4 != nil { route.scope = Route.linkScope }
        route.metric = prefix.v4.map(metric) ?? DesiredState.ipv6Metric
        // With br_netfilter, IPv6 fragments are joined and split anew for this route, and must fit the peer's bridge.
        let limit = prefix.family == .v6 ? min(path.mtu, mtu) : path.mtu
        if path.isStandby, let lane = path.lane, let host = AnyIPBlock(containing: prefix.base, prefixLength: 32) {
            route.destination = host
            route.typeOfService = lane.typeOfService
        } else if limit < mtu(of: path.tunnel) {
            // Below IPv6's minimum, the tunnel's packets are fragmented.
            route.limit(toMTU: prefix.family == .v6 ? max(limit, IPFamily.v6.minMTU) : limit)
        }
        return route
    }

    /// Returns the metric of the route to a subnet: 0 in networks of up to 1,024 subnets, like flannel's routes. In
    /// larger networks each route has its own metric: the kernel's insertion is quadratic if many gateways share a
    /// device and a metric (its fib_info hash ignores the gateway).
    private func metric(of subnet: IPv4Block) -> UInt32 {
        let pool = configuration.settings.pool
        guard pool.subnetLength - pool.network.prefixLength > 10 else { return 0 }
        return 1 + (subnet.base.bits - pool.network.base.bits) >> UInt32(32 - pool.subnetLength)
    }
}
