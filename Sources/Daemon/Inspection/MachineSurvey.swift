package import Addressing
package import ControlAPI
internal import Dataplane
package import Netlink
internal import POSIX

/// Finds the problems that only the machine's kernel and files show. It sends nothing to another machine, and asks no
/// runtime. feltd runs it when somebody asks for its status, so it costs nothing at rest.
package struct MachineSurvey: Sendable {
    /// What is needed to tell whether names work.
    package struct Names: Sendable {
        let status: NamesStatus
        let files: NameFiles
        /// Whether the services for names should be running by now, even if they never have.
        let areDue: Bool

        package init(status: NamesStatus, files: NameFiles, areDue: Bool) {
            self.status = status
            self.files = files
            self.areDue = areDue
        }
    }

    private let network: IPv4Block
    private let instance: Instance
    private let database: String

    package var ownSubnet: IPv4Block?
    package var ipv6Subnet: AnyIPBlock?
    package var guestAddresses: [IPv4Address] = []
    /// The subnets that other machines hold.
    package var peerSubnets: [IPv4Block] = []
    /// The addresses of the peers that do not answer.
    package var silentPeers: [AnyIPAddress] = []
    /// Nil if feltd leaves the kernel alone.
    package var underlay: (name: String, address: AnyIPAddress)?
    /// The indices of the tunnels' devices.
    package var tunnels: [Int32] = []
    /// Nil with --no-names.
    package var names: Names?

    private static let maxLookups = 64

    package init(network: IPv4Block, instance: Instance, database: String) {
        self.network = network
        self.instance = instance
        self.database = database
    }

    /// Blocks for some milliseconds, and for a second if dnsmasq hangs.
    package func problems() -> [Problem] {
        // An unreadable kernel is a problem of the data plane.
        ((try? kernelProblems()) ?? []) + (names.map(problems) ?? [])
    }

    // MARK: The kernel

    private func kernelProblems() throws(NetlinkError) -> [Problem] {
        guard let underlay else { return [] }
        var socket = try NetlinkSocket()
        let links = try socket.links()
        let addresses = try socket.allAddresses()
        var found: [Problem] = []
        if !addresses.contains(where: { $0.address == underlay.address }) { found.append(.addressLost) }
        for peer in silentPeers.prefix(Self.maxLookups) where peer.family == underlay.address.family {
            if try socket.lookup(peer) == nil { found.append(.routeMissing) }
        }
        if let count = Self.setting("netfilter/nf_conntrack_count"),
            let limit = Self.setting("netfilter/nf_conntrack_max"), Self.isFull(count, of: limit)
        {
            found.append(.conntrackFull)
        }
        let containers = AttachedAddress.all(in: network, links: links, besides: underlay.name, &socket)
        if !containers.stranded(outside: ownSubnet).isEmpty { found.append(.containersStale) }
        let foreign = try socket.routes { route in
            route.routeProtocol != DesiredState.routeProtocol && route.destination.v4.map(network.contains) == true
        }
        // The route of a stranded container may hide a part of the subnet's next owner.
        let others = foreign.filter { route in !containers.contains { route.destination.contains(.v4($0.address)) } }
        if others.contains(where: hidesPartOfPeer) { found.append(.overlapRoute) }
        guard let ownSubnet else { return found }
        if foreign.contains(where: { $0.leadsAway(from: ownSubnet, overlay: tunnels) }) { found.append(.hiddenSubnet) }
        let own = containers.filter { ownSubnet.contains($0.address) }
        if own.contains(where: { guestAddresses.contains($0.address) }) { found.append(.guestAddressTaken) }
        let misled = try own.misled(links, &socket)
        let cut = try misled.unrouted(links, &socket)
        let unforwarded = own.filter { Forwarding(of: $0.device) == .off }
        // Docker's internal networks may be cut off on purpose.
        let isInDoubt = !misled.isEmpty || !unforwarded.isEmpty
        let closed = isInDoubt ? (try? IsolatedNetworks.read(in: AnyIPBlock(ownSubnet)).subnets) ?? [] : []
        if !cut.outside(closed).isEmpty { found.append(.containersCut) }
        if cut.isEmpty, !misled.outside(closed).isEmpty { found.append(.hiddenSubnet) }
        if !unforwarded.outside(closed).isEmpty { found.append(.forwarding) }
        guard let ipv6Subnet, !own.isEmpty else { return found }
        if Self.setting("ipv6/conf/all/forwarding") == 0 { found.append(.ipv6Forward) }
        let lost = own.lostGateways(in: ipv6Subnet, links, addresses, &socket)
        if !lost.isEmpty { found.append(.containersCut) }
        if !Self.bridges(withOnly: ownSubnet, lacking: ipv6Subnet, links, addresses).isEmpty {
            found.append(.ipv6Bridge)
        }
        return found
    }

    /// feltd's probes notice a route that hides a whole subnet, but not one for some of its addresses.
    private func hidesPartOfPeer(_ route: Route) -> Bool {
        guard let block = route.destination.v4, !tunnels.contains(route.interfaceIndex) else { return false }
        return peerSubnets.contains { $0.contains(block) && $0 != block }
    }

    /// The count of a table that overflows stays just below its size, as entries expire. Size 0 is no limit.
    package static func isFull(_ count: Int, of limit: Int) -> Bool { limit > 0 && count >= limit - limit / 20 }

    /// The bridges that have a node's whole IPv4 subnet and nothing of its IPv6 subnet.
    package static func bridges(
        withOnly ipv4: IPv4Block, lacking ipv6: AnyIPBlock, _ links: [Link], _ addresses: [InterfaceAddress]
    ) -> [String] {
        let withIPv4 = Set(addresses.filter { $0.block.v4 == ipv4 }.map(\.interfaceIndex))
        let withIPv6 = Set(addresses.filter { ipv6.contains($0.address) }.map(\.interfaceIndex))
        return links.filter { $0.hasCarrier && withIPv4.contains($0.index) && !withIPv6.contains($0.index) }.map(\.name)
    }

    private static func setting(_ name: String) -> Int? { Int(text("/proc/sys/net/\(name)").prefix { $0.isNumber }) }

    private static func text(_ path: String) -> String {
        String(decoding: (try? Files.read(path, limit: 64 << 10)) ?? [], as: UTF8.self)
    }

    // MARK: Names

    private func problems(of names: Names) -> [Problem] {
        let port = names.status.divertedPort
        let wanted = port == nil || !names.areDue ? nil : MadeNetwork(beside: database)
        let watchers: [Problem] =
            names.files.deadWatchers(of: instance, wanted: wanted).isEmpty ? [] : [.namesWatcherDown]
        // A dnsmasq that has run also answers for the machines' own names. Otherwise only containers' names are missed.
        let hasNames = names.status.total > 0
        let mustAnswer = port == nil ? hasNames && names.areDue : hasNames || names.areDue
        guard mustAnswer else { return watchers }
        guard let port, NameQuery(.text, of: names.status.suffix, to: "127.0.0.1", port: port)?.answer() != nil else {
            return watchers + [Requirement.path(of: "dnsmasq") == nil ? .namesNoDnsmasq : .namesUnanswered]
        }
        let servers = ResolverSettings(Self.text("/etc/resolv.conf")).servers
        return servers.contains(where: NameQuery.hasRoute) ? watchers : watchers + [.namesNoNameserver]
    }
}

/// An address of the cluster's network at the other end of a veth: that of a container.
package struct AttachedAddress: Hashable, Sendable {
    package let address: IPv4Address
    /// The container's bridge, or its veth if it has none.
    package let device: String
    fileprivate let veth: Int32
    fileprivate let bridge: Int32?

    fileprivate var routedDevice: Int32 { bridge ?? veth }

    private static let maxContainers = 1_024

    /// Leaves out a container that has just ended.
    /// - Parameter underlay: the machine's own interface, which may be a veth or a bridge itself.
    package static func all(
        in network: IPv4Block, links: [Link], besides underlay: String?, _ socket: inout NetlinkSocket
    ) -> [AttachedAddress] {
        let names = Dictionary(links.map { ($0.index, $0.name) }) { first, _ in first }
        var found: [AttachedAddress] = []
        for link in links.filter({ $0.kind == "veth" }).prefix(maxContainers) {
            let device = link.master.flatMap { names[$0] } ?? link.name
            guard device != underlay, let addresses = try? socket.addresses(beyond: link) else { continue }
            found += addresses.compactMap(\.address.v4).filter(network.contains).map {
                AttachedAddress(address: $0, device: device, veth: link.index, bridge: link.master)
            }
        }
        return found
    }
}

/// The IPv6 address that a bridge lacks, although its containers send their packets there. A bridge loses it when it goes
/// down.
package struct LostGateway: Hashable, Sendable {
    package let bridge: String
    /// With its prefix length.
    package let address: String
}

extension [AttachedAddress] {
    /// The addresses of the containers that have none in the machine's subnet.
    package func stranded(outside subnet: IPv4Block?) -> [AttachedAddress] {
        let connected = Set(filter { subnet?.contains($0.address) == true }.map(\.veth))
        return filter { !connected.contains($0.veth) }
    }

    /// The containers whose packets the kernel does not send to their bridge or veth.
    fileprivate func misled(_ links: [Link], _ socket: inout NetlinkSocket) throws(NetlinkError) -> [AttachedAddress] {
        // Behind another kind of master, such as Open vSwitch, the route names a third device.
        let bridges = Set(links.filter { $0.kind == "bridge" }.map(\.index))
        var strays: [AttachedAddress] = []
        for container in self where container.bridge.map(bridges.contains) ?? true {
            let route = try socket.lookup(.v4(container.address))
            if route?.interfaceIndex != container.routedDevice { strays.append(container) }
        }
        return strays
    }

    /// The misled containers for which the main table is at fault, and not a routing rule.
    package func unrouted(_ links: [Link], _ socket: inout NetlinkSocket) throws(NetlinkError) -> [AttachedAddress] {
        let strays = try misled(links, &socket)
        guard !strays.isEmpty else { return [] }
        let routes = try socket.routes()
        return strays.filter { container in
            let matches = routes.filter { $0.destination.contains(.v4(container.address)) }
            let longest = matches.map(\.destination.prefixLength).max()
            // Of routes with one prefix, the kernel lists first the one that it uses.
            let used = matches.first { $0.destination.prefixLength == longest }
            return used?.interfaceIndex != container.routedDevice
        }
    }

    /// - Parameter addresses: those of the machine's own interfaces.
    package func lostGateways(
        in subnet: AnyIPBlock, _ links: [Link], _ addresses: [InterfaceAddress], _ socket: inout NetlinkSocket
    ) -> [LostGateway] {
        let own = Dictionary(grouping: addresses, by: \.interfaceIndex)
        var lost: [LostGateway] = []
        for container in self {
            // A bridge that is up without any address of the cluster is that of an isolated network.
            guard let bridge = links.first(where: { $0.index == container.bridge && $0.kind == "bridge" }),
                !bridge.isUp || own[bridge.index, default: []].contains(where: { $0.address.family == .v4 }),
                !own[bridge.index, default: []].contains(where: { subnet.contains($0.address) }),
                let veth = links.first(where: { $0.index == container.veth }),
                let found = try? socket.addresses(beyond: veth, family: .v6),
                let block = found.first(where: { subnet.contains($0.address) })?.block
            else { continue }
            let gateway = LostGateway(
                bridge: bridge.name, address: "\(block.base.advanced(by: 1))/\(block.prefixLength)")
            if !lost.contains(gateway) { lost.append(gateway) }
        }
        return lost
    }

    package func outside(_ networks: [AnyIPBlock]) -> [AttachedAddress] {
        filter { container in !networks.contains { $0.contains(.v4(container.address)) } }
    }
}
