package import Addressing
package import DataPath
package import Netlink
internal import POSIX

/// The kernel's actual handling of the packets for one peer, whatever the plan says.
package struct PathEnd: Sendable {
    /// Whether a routing rule, or a route that refuses packets, comes before Felt's route.
    package private(set) var isDiverted = false
    package private(set) var lacksRoute = false
    /// The packets of all peers that came out of the tunnels.
    package private(set) var received: UInt64 = 0

    package init(lacksRoute: Bool, received: UInt64) {
        self.lacksRoute = lacksRoute
        self.received = received
    }

    /// - Parameters:
    ///   - subnet: the peer's. Nil if it holds none.
    ///   - source: an address of this machine from which the packets come.
    package init(to subnet: IPv4Block?, from source: IPv4Address?, devices: [String]) throws(NetlinkError) {
        let table = (try? Files.read("/proc/thread-self/net/dev", limit: 1 << 20)) ?? []
        for line in String(decoding: table, as: UTF8.self).split(separator: "\n") {
            let fields = line.split { $0 == " " || $0 == ":" }
            if fields.count > 2, devices.contains(String(fields[0])) { received &+= UInt64(fields[2]) ?? 0 }
        }
        guard let subnet else { return }
        var socket = try NetlinkSocket()
        let taken = try socket.route(to: .v4(subnet.base.advanced(by: 2)), from: source.map { .v4($0) })
        guard taken?.routeProtocol != DesiredState.routeProtocol else { return }
        let own = try socket.routes(routeProtocol: DesiredState.routeProtocol) { $0.destination.v4 == subnet }
        lacksRoute = own.isEmpty || taken?.table == Route.mainTable
        isDiverted = !lacksRoute
    }

    /// Whether no interface has the address. False if the addresses cannot be read.
    package static func lacksAddress(_ address: IPv4Address) -> Bool {
        var socket = try? NetlinkSocket()
        return (try? socket?.addresses())?.contains { $0.address.v4 == address } == false
    }

    /// The IPv4 routes of all Felt networks.
    package static func ownRoutes() -> [Route] {
        var socket = try? NetlinkSocket()
        return (try? socket?.routes(routeProtocol: DesiredState.routeProtocol)) ?? []
    }

    /// The MTUs that feltd has given its routes.
    package static func routeMTUs() -> [IPv4Block: UInt32] {
        var socket = try? NetlinkSocket()
        let routes = (try? socket?.routes(routeProtocol: DesiredState.routeProtocol) { $0.advertisedMSS != nil }) ?? []
        return routes.reduce(into: [:]) { mtus, route in
            if let subnet = route.destination.v4 { mtus[subnet] = route.mtu }
        }
    }

    /// The subnets that feltd's routes reach without encryption, or are ready to. Only such routes have a gateway.
    package static func cleartextSubnets(in routes: [Route] = ownRoutes()) -> Set<IPv4Block> {
        let bases = Set(routes.filter { $0.gateway != nil }.map(\.destination.base))
        return Set(routes.filter { bases.contains($0.destination.base) }.compactMap(\.destination.v4))
    }

    /// Infers the state of the plain route to each subnet from feltd's routes: a route for probes takes the lane that
    /// is not in use.
    package static func plainRoutes(in routes: [Route] = ownRoutes()) -> [IPv4Block: PlainRouteState] {
        let tried = Set(routes.filter { $0.typeOfService != 0 }.map(\.destination.base))
        return routes.reduce(into: [:]) { states, route in
            guard route.typeOfService == 0, let subnet = route.destination.v4 else { return }
            let isTried = tried.contains(route.destination.base)
            if route.gateway != nil, !route.isOnLink {
                states[subnet] = isTried ? .doubted : .works
            } else if isTried {
                states[subnet] = route.isOnLink ? .unproven : .blocked
            }
        }
    }
}
