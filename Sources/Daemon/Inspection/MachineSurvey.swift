package import Addressing
package import ControlAPI
internal import Dataplane
internal import Formats
internal import Glibc
package import Health
package import Netlink
internal import POSIX
package import StateFiles

/// Reads the facts that only the machine's kernel and files show. It sends nothing to another machine, and opens no
/// runtime's socket. doctor runs it, and so does feltd when somebody asks for its status, so it costs nothing at rest.
package struct MachineSurvey: Sendable {
    /// The inputs for checking whether container names work.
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

    private let network: IPv4Block?
    private let instance: Instance
    private let database: String

    package var ownSubnet: IPv4Block?
    package var ipv6Subnet: AnyIPBlock?
    /// The addresses of the peers that do not answer.
    package var silentPeers: [AnyIPAddress] = []
    /// The interface and address that the tunnels use. Nil if feltd leaves the kernel alone.
    package var underlay: (name: String, address: AnyIPAddress)?
    /// Whether some packets to peers bypass the tunnels.
    package var usesPlainRoutes = false
    /// The indices of the tunnels' devices.
    package var tunnels: [Int32] = []
    /// The inputs for checking container names. Nil with --no-names.
    package var names: Names?
    /// A folder whose proc/sys precedes the kernel's own settings, and below which the runtimes' files are read.
    package var root = ""
    /// The folder with feltd's own subnet.env.
    package var runDirectory: String?
    /// --allow-from.
    package var allowedSources: [AnyIPBlock] = []

    private static let maxLookups = 64
    /// RTPROT_KERNEL.
    private static let kernelProtocol: UInt8 = 2

    package init(network: IPv4Block?, instance: Instance, database: String) {
        self.network = network
        self.instance = instance
        self.database = database
    }

    /// Blocks for some milliseconds, and for a second if dnsmasq hangs.
    package func read(into facts: inout MachineFacts) {
        // An error is ignored here, since the data plane reports an unreadable kernel.
        if underlay != nil { try? readKernel(into: &facts) }
        if let names { read(names, into: &facts) }
        readDisk(into: &facts)
    }

    // MARK: The kernel

    package func readKernel(into facts: inout MachineFacts) throws(NetlinkError) {
        facts.ownSubnet = ownSubnet
        facts.forwards = setting("ipv4/ip_forward").map { $0 != 0 }
        if let underlay, Forwarding(of: underlay.name) == .forContainers { facts.forwards = true }
        if let count = setting("netfilter/nf_conntrack_count"), let limit = setting("netfilter/nf_conntrack_max") {
            facts.connections = (count, limit)
        }
        facts.packetCounters = Self.packetCounters(in: Self.text("/proc/thread-self/net/snmp"))
        var socket = try NetlinkSocket()
        let links = try socket.links()
        let addresses = try socket.allAddresses()
        if let own = underlay?.address {
            if !addresses.contains(where: { $0.address == own }) { facts.lostAddress = own }
            facts.unroutedPeers = try Self.unrouted(among: silentPeers, from: own)
        }
        guard let network else { return }
        facts.routes = try foreignRoutes(into: network, links, &socket)
        if let runDirectory, let dropped = DroppedNetworks(in: network, of: instance, links: links, &socket) {
            let unit = instance.nameWatcherUnit(MadeNetwork(beside: database)?.runtime ?? "docker")
            let isWatched = NameFiles(runDirectory: runDirectory).isWatched
            facts.droppedNetworks = dropped.repair(keeping: allowedSources, idleWatcher: isWatched ? nil : unit)
        }
        let bridges = ownSubnet.map { RuntimeBridges(database: database, ownSubnet: $0, root: root) }
        let owners = bridges?.owners(among: links, addresses) ?? [:]
        let attached = AttachedAddress.all(
            in: network, orOn: Set(owners.keys), links: links, besides: underlay?.name, &socket)
        let own = attached.filter { ownSubnet?.contains($0.address) == true }
        let misled = try own.misled(links, &socket)
        facts.containers = attached.map(\.container)
        facts.formerBridges = Self.bridges(of: owners, outside: network, links, addresses)
        for container in attached.stranded(outside: ownSubnet) {
            // The owner may route an address of another range, such as a public one, to a container.
            let isOwners =
                !network.contains(container.address) && !facts.formerBridges.contains { $0.name == container.device }
            if isOwners, try socket.lookup(.v4(container.address))?.interfaceIndex == container.routedDevice {
                continue
            }
            facts.strandedContainers.append(container.container)
        }
        facts.misledContainers = misled.map(\.container)
        facts.unroutedContainers = try misled.unrouted(&socket).map(\.container)
        var way = Set(own.map(\.device) + links.filter { tunnels.contains($0.index) }.map(\.name))
        if usesPlainRoutes, let underlay { way.insert(underlay.name) }
        facts.unforwardedInterfaces = way.filter { Forwarding(of: $0) == .off }.sorted()
        guard let ownSubnet else { return }
        facts.coveredPool = coveredPool(ownSubnet, links)
        readBacklog(ownSubnet, links, into: &facts)
        // Docker's internal networks are read only if they could excuse a container, because that is slow.
        if !misled.isEmpty || own.contains(where: { facts.unforwardedInterfaces.contains($0.device) }) {
            facts.closedNetworks = (try? IsolatedNetworks.read(in: AnyIPBlock(ownSubnet)).subnets) ?? []
        }
        guard let ipv6Subnet else { return }
        facts.forwardsIPv6 = setting("ipv6/conf/all/forwarding") != 0
        facts.lostGateways = own.lostGateways(in: ipv6Subnet, links, addresses, &socket)
        facts.ipv4Bridges = Self.bridges(withOnly: ownSubnet, lacking: ipv6Subnet, links, addresses)
    }

    /// The peers in the family of this machine's own address to which the kernel has no route.
    package static func unrouted(
        among peers: [AnyIPAddress], from own: AnyIPAddress
    ) throws(NetlinkError) -> [AnyIPAddress] {
        guard !peers.isEmpty else { return [] }
        var socket = try NetlinkSocket()
        var unrouted: [AnyIPAddress] = []
        for peer in peers.prefix(maxLookups) where peer.family == own.family {
            if try socket.lookup(peer) == nil { unrouted.append(peer) }
        }
        return unrouted
    }

    /// Leaves out a route through a tunnel unless it hides this machine's own containers.
    private func foreignRoutes(
        into network: IPv4Block, _ links: [Link], _ socket: inout NetlinkSocket
    ) throws(NetlinkError) -> [MachineFacts.Route] {
        let devices = Dictionary(links.map { ($0.index, $0) }) { first, _ in first }
        let routes = try socket.routes {
            $0.routeProtocol != DesiredState.routeProtocol && network.contains($0.destination)
        }
        return routes.compactMap { route in
            let leadsAway = ownSubnet.map { route.leadsAway(from: $0, overlay: tunnels) } ?? false
            guard let block = route.destination.v4, leadsAway || !tunnels.contains(route.interfaceIndex) else {
                return nil
            }
            let link = devices[route.interfaceIndex]
            let gateway = route.gateway.map { " via \($0)" } ?? ""
            let device = link.map { " dev \($0.name)" } ?? ""
            var found = MachineFacts.Route(block: block, device: link?.name ?? "-", text: "\(block)\(gateway)\(device)")
            found.leadsAway = leadsAway
            found.isOfAddress = route.routeProtocol == Self.kernelProtocol
            found.isOfContainer = route.leadsToOneContainer && link?.kind == "veth"
            return found
        }
    }

    /// The runtimes' bridges whose IPv4 addresses are all outside the cluster's network.
    private static func bridges(
        of owners: [String: MachineFacts.BridgeOwner], outside network: IPv4Block, _ links: [Link],
        _ addresses: [InterfaceAddress]
    ) -> [MachineFacts.FormerBridge] {
        links.compactMap { link in
            guard let owner = owners[link.name] else { return nil }
            let blocks = addresses.filter { $0.interfaceIndex == link.index }.compactMap(\.block.v4)
            guard let block = blocks.first, !blocks.contains(where: { network.contains($0) }) else { return nil }
            return MachineFacts.FormerBridge(name: link.name, block: block, owner: owner)
        }
    }

    private func readBacklog(_ subnet: IPv4Block, _ links: [Link], into facts: inout MachineFacts) {
        guard let backlog = NetworkBacklog(beside: database) else { return }
        let disconnected = backlog.runningOutside(subnet)
        if !disconnected.isEmpty { facts.disconnectedContainers = backlog.reconnection(of: disconnected) }
        let bridge = MadeNetwork.dockerBridge(of: backlog.network.name)
        guard !backlog.keptFor.isEmpty, let runDirectory, links.contains(where: { $0.name == bridge }) else { return }
        let lease = EnvironmentFile.variables(in: Self.text(runDirectory + "/subnet.env"))
        if let mtu = lease["FLANNEL_MTU"].flatMap({ UInt32($0) }), let kept = backlog.keptMTU, kept > mtu {
            facts.oversizedNetwork = backlog.replacement(because: "has the MTU \(kept) instead of \(mtu)")
        }
        if backlog.keptWithoutNAT == true, lease["FLANNEL_IPMASQ"] == "false" {
            facts.unmasqueradedNetwork = backlog.replacement(because: "leaves masquerading to feltd, where it is off")
        }
    }

    private func coveredPool(_ subnet: IPv4Block, _ links: [Link]) -> MachineFacts.CoveredPool? {
        let pool = ComposePool(beside: database)
        guard pool.isConfigured(as: subnet, root: root),
            let route = try? CoveringRoute.over(subnet, docker: DockerdVersion.read)
        else { return nil }
        let device = links.first { $0.index == route.interfaceIndex }.map { " dev \($0.name)" } ?? ""
        return MachineFacts.CoveredPool(route: "\(route.destination)\(device)", daemonFile: pool.daemonFile)
    }

    /// The bridges that have a node's whole IPv4 subnet and nothing of its IPv6 subnet.
    private static func bridges(
        withOnly ipv4: IPv4Block, lacking ipv6: AnyIPBlock, _ links: [Link], _ addresses: [InterfaceAddress]
    ) -> [String] {
        let withIPv4 = Set(addresses.filter { $0.block.v4 == ipv4 }.map(\.interfaceIndex))
        let withIPv6 = Set(addresses.filter { ipv6.contains($0.address) }.map(\.interfaceIndex))
        return links.filter { $0.hasCarrier && withIPv4.contains($0.index) && !withIPv6.contains($0.index) }.map(\.name)
    }

    /// A number below /proc/sys/net. Nil if the kernel lacks the setting.
    package func setting(_ name: String) -> Int? {
        [root, ""].lazy.compactMap { Int(Self.text("\($0)/proc/sys/net/\(name)").prefix { $0.isNumber }) }.first
    }

    /// Parses /proc/net/snmp, which has a line of names and a line of values for each protocol.
    package static func packetCounters(in text: String) -> [String: UInt64] {
        var counters: [String: UInt64] = [:]
        let lines = text.split(separator: "\n").map { $0.split(separator: " ") }
        for (names, values) in zip(lines, lines.dropFirst()) where names.first == values.first {
            for (name, value) in zip(names, values).dropFirst() { counters["\(names[0])\(name)"] = UInt64(value) }
        }
        return counters
    }

    private static func text(_ path: String) -> String {
        String(decoding: (try? Files.read(path, limit: 64 << 10)) ?? [], as: UTF8.self)
    }

    // MARK: The store

    package func readDisk(into facts: inout MachineFacts) {
        var system = statvfs()
        guard statvfs(Files.parent(of: database), &system) == 0 else { return }
        facts.freeDiskBytes = UInt64(system.f_bavail) * UInt64(system.f_frsize)
        facts.isDiskReadOnly = system.f_flag & UInt(ST_RDONLY) != 0
    }

    // MARK: Names

    private func read(_ names: Names, into facts: inout MachineFacts) {
        let (port, suffix) = (names.status.divertedPort, names.status.suffix)
        let wanted = port == nil || !names.areDue ? nil : MadeNetwork(beside: database)
        if !names.files.deadWatchers(of: instance, wanted: wanted).isEmpty {
            // Looks again, because an upgrade restarts the watchers just before a script asks for the status.
            usleep(250_000)
            facts.deadWatchers = names.files.deadWatchers(of: instance, wanted: wanted)
        }
        // A dnsmasq that has run also answers for the machines' own names. Otherwise it is missed once a container has a
        // name, or as soon as `leasectl network` has run if it is not even installed.
        let hasNames = names.status.total > 0
        let isMissed = hasNames || Dnsmasq.absence != nil && MadeNetwork(beside: database) != nil
        let mustAnswer = port == nil ? isMissed && names.areDue : hasNames || names.areDue
        guard mustAnswer else { return }
        guard let port, NameQuery(.text, of: suffix, to: "127.0.0.1", port: port)?.answer() != nil else {
            facts.unansweredName = suffix
            facts.dnsmasqProblem = Dnsmasq.absence
            return
        }
        let servers = ResolverSettings(Self.text("/etc/resolv.conf")).servers
        if !servers.contains(where: NameQuery.hasRoute) { facts.unaskedName = suffix }
    }
}

/// An address of the cluster's network at the other end of a veth: that of a container.
package struct AttachedAddress {
    package let address: IPv4Address
    /// The container's bridge, or its veth if it has none.
    package let device: String
    let veth: Int32
    let bridge: Int32?

    var routedDevice: Int32 { bridge ?? veth }
    var container: MachineFacts.Container { .init(address: address, device: device) }

    private static let maxContainers = 1_024

    /// Leaves out a container that has just ended.
    /// - Parameters:
    ///   - bridges: the bridges on which addresses outside the network count, too.
    ///   - underlay: the machine's own interface, which may be a veth or a bridge itself.
    package static func all(
        in network: IPv4Block, orOn bridges: Set<String> = [], links: [Link], besides underlay: String?,
        _ socket: inout NetlinkSocket
    ) -> [AttachedAddress] {
        let names = Dictionary(links.map { ($0.index, $0.name) }) { first, _ in first }
        var found: [AttachedAddress] = []
        for link in links.filter({ $0.kind == "veth" }).prefix(maxContainers) {
            let device = link.master.flatMap { names[$0] } ?? link.name
            guard device != underlay, let addresses = try? socket.addresses(beyond: link) else { continue }
            found += addresses.compactMap(\.address.v4).filter { network.contains($0) || bridges.contains(device) }.map
            {
                AttachedAddress(address: $0, device: device, veth: link.index, bridge: link.master)
            }
        }
        return found
    }
}

extension [AttachedAddress] {
    /// The addresses of the containers that have none in the machine's subnet.
    fileprivate func stranded(outside subnet: IPv4Block?) -> [AttachedAddress] {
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

    /// The containers whose packets the main table does not send to their bridge or veth.
    fileprivate func unrouted(_ socket: inout NetlinkSocket) throws(NetlinkError) -> [AttachedAddress] {
        guard !isEmpty else { return [] }
        let routes = try socket.routes()
        return filter { container in
            let matches = routes.filter { $0.destination.contains(.v4(container.address)) }
            let longest = matches.map(\.destination.prefixLength).max()
            // Of routes with one prefix, the kernel lists first the one that it uses.
            let used = matches.first { $0.destination.prefixLength == longest }
            return used?.interfaceIndex != container.routedDevice
        }
    }

    /// - Parameter addresses: those of the machine's own interfaces.
    fileprivate func lostGateways(
        in subnet: AnyIPBlock, _ links: [Link], _ addresses: [InterfaceAddress], _ socket: inout NetlinkSocket
    ) -> [MachineFacts.LostGateway] {
        let own = Dictionary(grouping: addresses, by: \.interfaceIndex)
        var lost: [MachineFacts.LostGateway] = []
        for container in self {
            // A bridge that is up without any address of the cluster is that of an isolated network.
            guard let bridge = links.first(where: { $0.index == container.bridge && $0.kind == "bridge" }),
                !bridge.isUp || own[bridge.index, default: []].contains(where: { $0.address.family == .v4 }),
                !own[bridge.index, default: []].contains(where: { subnet.contains($0.address) }),
                let veth = links.first(where: { $0.index == container.veth }),
                let found = try? socket.addresses(beyond: veth, family: .v6),
                let block = found.first(where: { subnet.contains($0.address) })?.block
            else { continue }
            let gateway = MachineFacts.LostGateway(
                bridge: bridge.name, address: "\(block.base.advanced(by: 1))/\(block.prefixLength)")
            if !lost.contains(gateway) { lost.append(gateway) }
        }
        return lost
    }
}
