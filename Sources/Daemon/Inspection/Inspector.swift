package import Addressing
package import ControlAPI
internal import Dataplane
package import Formats
package import Netlink
internal import Problems

/// Compares the kernel with what it should hold, in the network namespace of the calling thread. For one thread only.
package struct Inspector {
    private let kernel: KernelReader
    package let wanted: DataplaneInfo
    private let leases: [LeaseInfo]
    private let isRunning: Bool
    private let networks: [AnyIPBlock]
    /// The nodeIDs of the peers whose published address may be a stranger's here. No step examines that address.
    package var peersElsewhere: Set<NodeIdentifier> = []
    /// Node names, by subnet, first address and MAC address.
    private let nodes: [String: String]

    /// - Parameters:
    ///   - wanted: for a trace, at least the entries for the address's subnet.
    ///   - leases: as `list` returns them, the winner of a subnet first.
    ///   - isRunning: whether feltd runs and repairs differences.
    package init(wanted: DataplaneInfo, leases: [LeaseInfo], isRunning: Bool) throws(NetlinkError) {
        kernel = try KernelReader()
        self.wanted = wanted
        self.leases = leases
        self.isRunning = isRunning
        networks = [AnyIPBlock(wanted.network), wanted.ipv6Network].compactMap(\.self)
        var nodes: [String: String] = [:]
        for lease in leases.reversed() {
            nodes["\(lease.subnet)"] = lease.node
            if let subnet = lease.ipv6Subnet { nodes["\(subnet)"] = lease.node }
            nodes["\(lease.subnet.base)"] = lease.node
        }
        for route in wanted.routes {
            if let via = route.via?.description, nodes[via] == nil { nodes[via] = nodes["\(route.subnet)"] }
        }
        for neighbour in wanted.neighbours { nodes["\(neighbour.mac)"] = nodes["\(neighbour.address)"] }
        self.nodes = nodes
    }

    // MARK: Trace

    /// Follows a packet from this machine to an address, step by step.
    package func trace(_ address: AnyIPAddress) throws(NetlinkError) -> TraceInfo {
        let found = try kernel.socket.route(to: address)
        let actual = found.map(kernel.text)
        let network = networks[address.family]
        guard network?.contains(address) == true || leases.contains(where: { $0.contains(address) }) else {
            let step = TraceStep(
                "route", expected: "outside \(network ?? AnyIPBlock(wanted.network)): as this machine routes it",
                actual: actual,
                problem: found == nil ? "this machine has no route to \(address)" : nil,
                fix: .byHand("add one, such as a default route"))
            return TraceInfo(address, kind: "outside", steps: [step])
        }
        guard let owner = leases.first(where: { $0.contains(address) }), let subnet = owner.block(in: address.family)
        else {
            let step = TraceStep(
                "route", expected: "no node holds a subnet with \(address)", actual: actual,
                problem: "nobody holds \(address)", fix: .run("\(.leasectl) list", note: "shows who holds what"))
            return TraceInfo(address, kind: "unowned", steps: [step])
        }
        if owner.isSelf { return TraceInfo(address, kind: "own", owner: owner, steps: [localStep(found, subnet)]) }
        var trace = TraceInfo(
            address, kind: "peer", owner: owner, steps: try peerSteps(to: address, found, subnet, owner))
        trace.access = wanted.access(to: owner, at: address)
        return trace
    }

    private func localStep(_ found: Route?, _ subnet: AnyIPBlock) -> TraceStep {
        let overlay = wanted.tunnels.compactMap(\.device)
        let isLocal =
            found.map { route in
                let entersTunnel =
                    overlay.contains(kernel.name(of: route.interfaceIndex)) && route.type == Route.unicast
                return route.gateway == nil && subnet.contains(route.destination) && (!entersTunnel || route.isForGuest)
            } ?? false
        return TraceStep(
            "route", expected: "\(subnet) on a device of this machine, without a gateway",
            actual: found.map(kernel.text),
            problem: isLocal ? nil : "no device of this machine carries \(subnet)",
            fix: .byHand("start a container: its runtime makes the bridge with \(subnet)'s first address"))
    }

    private func peerSteps(
        to address: AnyIPAddress, _ found: Route?, _ subnet: AnyIPBlock, _ owner: LeaseInfo
    ) throws(NetlinkError) -> [TraceStep] {
        guard let (route, tunnel) = wanted.path(to: subnet) else {
            let fix = Fix.run(
                "\(.leasectl) status", note: "the backends, networks and addresses of both machines must fit")
            return [wanted.skippedStep(to: owner, actual: found.map(kernel.text), fix: fix)]
        }
        let device = try link(route.device)
        var steps = [try routeStep(found, route, device)]
        if steps[0].ok, let redirect = try redirectStep(to: address, found, route) { steps = [redirect] }
        for step in tunnel.steps.compactMap(TunnelTraits.Step.init) {
            if step == .arp, peersElsewhere.contains(owner.nodeID) { continue }
            steps.append(try check(step, route, device, owner))
        }
        let hop = wanted.nextHop(of: route, to: owner)
        if peersElsewhere.contains(owner.nodeID), hop == owner.publicIP { return steps }
        let last = try underlayStep(to: hop, isTunnel: tunnel.device != nil, needed: tunnel.outerSize(route), device)
        return steps + [last]
    }

    private func check(
        _ step: TunnelTraits.Step, _ route: DataplaneInfo.Route, _ device: Link?, _ owner: LeaseInfo
    ) throws(NetlinkError) -> TraceStep {
        let family = route.via?.family ?? .v4
        let question = family == .v4 ? "ARP" : "neighbour discovery"
        func neighbour() throws(NetlinkError) -> Neighbour? {
            guard let device else { return nil }
            return try kernel.socket.neighbours(of: device.index, family: family).first { $0.address == route.via }
        }
        let expected = wanted.neighbours.first { $0.address == route.via }
        switch step {
        case .handshake: return wanted.handshakeStep(to: owner, namesEndpoint: !peersElsewhere.contains(owner.nodeID))
        case .arp:
            let (gateway, found) = (route.via?.description ?? "", try neighbour())
            // The kernel sends no ARP request before the first packet.
            let isFailed = found.map { $0.mac == nil } ?? false
            return TraceStep(
                "neighbour", expected: "\(gateway) answers \(question) on \(wanted.underlay.name)",
                actual: found?.text ?? "not asked yet",
                problem: isFailed ? "\(gateway) does not answer \(question)" : nil,
                fix: .byHand("see that the machine is up and on this link"))
        case .neighbour:
            return entryStep(
                "neighbour", expected: expected?.text, actual: try neighbour()?.text,
                missing: "the owner's inner MAC address is not known", different: "packets carry another MAC address")
        case .fdb:
            let entries = try device.map { device throws(NetlinkError) in
                try kernel.socket.forwardingEntries(of: device.index).filter { $0.mac == expected?.mac }
            }
            return entryStep(
                "fdb", expected: wanted.forwarding.first { $0.mac == expected?.mac }?.text,
                actual: entries?.isEmpty == false ? entries?.map(\.text).joined(separator: ", ") : nil,
                missing: "no machine is known behind that MAC address", different: "packets go to another machine")
        }
    }

    /// Returns a failed step if an ICMP redirect has taught the kernel another gateway than the route's. Otherwise nil.
    /// The kernel keeps that gateway outside its routing tables.
    private func redirectStep(
        to address: AnyIPAddress, _ found: Route?, _ route: DataplaneInfo.Route
    ) throws(NetlinkError) -> TraceStep? {
        guard let found, found.gateway != nil,
            let gateway = try kernel.socket.lookup(address)?.gateway, gateway != found.gateway
        else { return nil }
        return TraceStep(
            "route", expected: wanted.text(route), actual: "\(address) via \(gateway)",
            problem: "an ICMP redirect sends the packets to \(gateway)", fix: .run("ip route flush cache"))
    }

    private func routeStep(
        _ found: Route?, _ route: DataplaneInfo.Route, _ device: Link?
    ) throws(NetlinkError) -> TraceStep {
        let isRight = { (other: Route) in
            other.destination == route.subnet && other.gateway == route.via
                && other.interfaceIndex == device?.index && other.type == Route.unicast
        }
        var problem: String?
        var fix = repair
        if device?.isUp != true {
            let name = route.device ?? "the device"
            problem = device == nil ? "there is no device \(name)" : "\(name) is down"
        } else if let found, !isRight(found), try kernel.routes(into: networks).contains(where: isRight) {
            problem = "another route or a policy rule comes before ours"
            fix = .byHand("remove it (ip route del \(kernel.text(found))), or the rule that leads to it (ip rule)")
        } else if found.map(isRight) != true {
            problem =
                found.map { "the route is missing; packets take \(kernel.text($0))" }
                ?? "there is no route, or one that refuses the packet"
        }
        return TraceStep(
            "route", expected: wanted.text(route), actual: found.map(kernel.text), problem: problem, fix: fix)
    }

    private func entryStep(
        _ name: String, expected: String?, actual: String?, missing: String, different: String
    ) -> TraceStep {
        let expected = expected ?? "none"
        let problem = actual == expected ? nil : actual == nil ? missing : different
        return TraceStep(name, expected: expected, actual: actual, problem: problem, fix: repair)
    }

    /// The way over the underlay: of the packet itself, or of a tunnel's outer packet.
    /// - Parameter needed: the MTU that the packet needs.
    private func underlayStep(
        to target: AnyIPAddress, isTunnel: Bool, needed: UInt32, _ device: Link?
    ) throws(NetlinkError) -> TraceStep {
        let underlay = wanted.underlay
        let isOtherFamily = target.family != underlay.address.family
        let way =
            isTunnel && isOtherFamily
            ? "from the other family's address" : isTunnel ? "src \(underlay.address)" : "without a gateway"
        let expected = "\(target) dev \(underlay.name) \(way), MTU at least \(needed)"
        func step(_ actual: String?, _ problem: String?, _ fix: Fix? = nil) -> TraceStep {
            TraceStep("underlay", expected: expected, actual: actual, problem: problem, fix: fix)
        }
        guard let link = try link(underlay.name) else {
            return step(
                nil, "there is no device \(underlay.name)", .byHand("bring it back, or name another with --iface"))
        }
        guard let found = try kernel.socket.lookup(target, over: link.index) else {
            return step(
                nil, "\(underlay.name) has no route to \(target)",
                .byHand("add a route to \(target) over \(underlay.name)"))
        }
        let actual =
            "\(target)" + (found.gateway.map { " via \($0)" } ?? "") + " dev \(link.name)"
            + (found.preferredSource.map { " src \($0)" } ?? "") + ", MTU \(link.mtu)"
        if !link.isUp || !link.hasCarrier {
            return step(
                actual, "\(link.name) is \(link.isUp ? "without a carrier" : "down")",
                .byHand("check the cable and the interface's configuration"))
        }
        if found.type != Route.unicast {
            return step(
                actual, "\(target) does not belong to another machine",
                .byHand("give the owner an address that is reachable from here (--public-ip there)"))
        }
        if !isTunnel, !found.isDirect(over: link.index) {
            return step(
                actual, "\(target) is not on-link: it is behind a gateway",
                .byHand("check the address and the routes of \(link.name)"))
        }
        if let local = device?.tunnelBinding?.source, local != underlay.address {
            return step(actual, "the tunnel's source address is \(local)", repair)
        }
        if link.mtu < needed {
            return step(
                actual, "\(link.name) carries at most \(link.mtu) bytes: large packets are lost",
                .byHand("raise its MTU, or start feltd with a smaller --mtu"))
        }
        return step(actual, nil)
    }

    private var repair: Fix {
        isRunning
            ? .run("\(.leasectl) doctor", note: "if feltd has not repaired it by now")
            : .run("\(.systemctl) start \(.unit)")
    }

    private func link(_ name: String?) throws(NetlinkError) -> Link? {
        try name.flatMap { name throws(NetlinkError) in try kernel.socket.link(named: name) }
    }

    // MARK: Comparison

    /// Every entry that the kernel should hold or does hold. Sorted by kind and object.
    package func rows() throws(NetlinkError) -> [RouteRow] {
        guard !wanted.tunnels.isEmpty else { return [] }
        return try deviceRows() + addressRows() + routeRows() + entryRows()
    }

    private func deviceRows() throws(NetlinkError) -> [RouteRow] {
        var rows: [RouteRow] = []
        for tunnel in wanted.tunnels {
            guard let name = tunnel.device else { continue }
            let actual = try link(name)?.summary(linkName: kernel.name)
            rows.append(RouteRow("device", name, node: nil, expected: wanted.summary(of: tunnel), actual: actual))
        }
        return rows
    }

    package func routeRows() throws(NetlinkError) -> [RouteRow] {
        let actual = try kernel.routes(into: networks).map { ($0.destination.description, kernel.text($0)) }
        return rows("route", expected: wanted.routes.map { ($0.subnet.description, wanted.text($0)) }, actual: actual)
    }

    /// The devices whose neighbours and forwarding entries Felt keeps.
    private var neighbourDevices: [String] {
        wanted.tunnels.filter { $0.steps.contains(TunnelTraits.Step.neighbour.rawValue) }.compactMap(\.device)
    }

    private func addressRows() throws(NetlinkError) -> [RouteRow] {
        var rows: [RouteRow] = []
        for device in neighbourDevices {
            let all =
                try link(device).map { link throws(NetlinkError) in try kernel.socket.allAddresses(of: link.index) }
                ?? []
            for family in networks.map(\.family) {
                let addresses = all.filter { $0.isHostAddress && $0.address.family == family }.map(\.block.description)
                let own = (family == .v4 ? wanted.address : wanted.ipv6Address).map { "\($0)/\(family.bitWidth)" }
                let isForeign = family == .v4 && !all.contains { networks[.v4]?.contains($0.address) == true }
                let found = addresses.first { $0 == own } ?? (isForeign ? nil : addresses.first)
                if own != nil || found != nil {
                    rows.append(RouteRow("address", device, node: nil, expected: own, actual: found))
                }
            }
        }
        return rows
    }

    private func entryRows() throws(NetlinkError) -> [RouteRow] {
        var neighbours: [Neighbour] = []
        var forwarding: [ForwardingEntry] = []
        for device in neighbourDevices {
            guard let link = try link(device) else { continue }
            for network in networks {
                neighbours += try kernel.socket.neighbours(of: link.index, family: network.family).filter(
                    ObservedState.isOurs)
            }
            forwarding += try kernel.socket.forwardingEntries(of: link.index).filter(ObservedState.isOurs)
        }
        // Those of another network on the same device.
        let foreignMACs = Set(neighbours.filter { ObservedState.isForeign($0, to: networks) }.compactMap(\.mac))
        let wantedMACs = Set(wanted.forwarding.map(\.mac))
        neighbours.removeAll { ObservedState.isForeign($0, to: networks) }
        forwarding.removeAll { foreignMACs.contains($0.mac) && !wantedMACs.contains($0.mac) }
        return rows(
            "neighbour", expected: wanted.neighbours.map { ($0.address.description, $0.text) },
            actual: neighbours.map { ($0.address.description, $0.text) })
            + rows(
                "fdb", expected: wanted.forwarding.map { ($0.mac.description, $0.text) },
                actual: forwarding.map { ($0.mac.description, $0.text) })
    }

    /// Pairs equal entries first, then the remaining entries of each object.
    private func rows(
        _ kind: String, expected: [(object: String, text: String)], actual: [(object: String, text: String)]
    ) -> [RouteRow] {
        var current: [String: [String]] = [:]
        for (object, text) in actual { current[object, default: []].append(text) }
        var rows: [RouteRow] = []
        var missing: [(object: String, text: String)] = []
        for (object, text) in expected {
            if let place = current[object]?.firstIndex(of: text) {
                current[object]?.remove(at: place)
                rows.append(RouteRow(kind, object, node: nodes[object], expected: text, actual: text))
            } else {
                missing.append((object, text))
            }
        }
        for (object, text) in missing {
            let other = current[object]?.isEmpty == false ? current[object]?.removeFirst() : nil
            rows.append(RouteRow(kind, object, node: nodes[object], expected: text, actual: other))
        }
        for (object, texts) in current {
            rows += texts.map { RouteRow(kind, object, node: nodes[object], expected: nil, actual: $0) }
        }
        func order(_ row: RouteRow) -> (AnyIPAddress, String, String) {
            let base = try? AnyIPAddress(parsing: row.object.prefix { $0 != "/" })
            return (base ?? .unspecified, row.object, row.expected ?? row.actual ?? "")
        }
        return rows.map { (row: $0, order: order($0)) }.sorted { $0.order < $1.order }.map(\.row)
    }
}

/// A packet's way to an address. The keys are those of `leasectl trace -o json`.
package struct TraceInfo: Codable, Hashable, Sendable {
    package var address: AnyIPAddress
    /// The name of the node that holds the subnet. Null if there is none.
    @ExplicitNull package var owner: String?
    package var ownerID: NodeIdentifier?
    package var subnet: AnyIPBlock?
    package var publicIP: AnyIPAddress?
    /// own, peer, outside or unowned.
    package var kind: String
    package var steps: [TraceStep]
    package var probe: ProbeResult?
    /// The path to the owner, as feltd's own probes have found it.
    package var path: PathInfo?
    /// The allow rules' verdict on traffic to the address. Nil in an open cluster. A denial is not a fault.
    package var access: AccessVerdict?
    /// The verdict on the requested port. Nil unless a port was requested.
    package var port: PortVerdict?
    /// The device or client that has the address. Nil for any other address.
    package var guest: NameInfo?
    /// Where it leads, if it is a device of this machine.
    package var device: DeviceInfo?

    init(_ address: AnyIPAddress, kind: String, owner: LeaseInfo? = nil, steps: [TraceStep]) {
        self.address = address
        self.kind = kind
        self.owner = owner?.node
        ownerID = owner?.nodeID
        subnet = owner?.block(in: address.family)
        publicIP = owner?.publicIP
        path = owner?.path
        self.steps = steps
    }

    /// Whether every step is right, the path has not failed, and the probe was answered if there was one.
    package var isOK: Bool { steps.allSatisfy(\.ok) && probe?.ok != false && path?.fault != true }
}

/// A kernel entry as it should be and as it is. The keys are those of `leasectl routes -o json`.
package struct RouteRow: Codable, Hashable, Sendable {
    /// route, neighbour, fdb, address or device.
    package var kind: String
    /// The subnet, address, MAC address or name that identifies the entry.
    package var object: String
    /// The holder of the subnet. Null if there is none.
    @ExplicitNull package var node: String?
    /// The entry as it should be. Null if it should not exist.
    @ExplicitNull package var expected: String?
    /// The entry as the kernel has it. Null if it does not exist.
    @ExplicitNull package var actual: String?
    package var ok: Bool

    init(_ kind: String, _ object: String, node: String?, expected: String?, actual: String?) {
        self.kind = kind
        self.object = object
        self.node = node
        self.expected = expected
        self.actual = actual
        ok = expected == actual
    }
}

/// A netlink socket, and its answers as iproute2 shows them.
final class KernelReader {
    var socket: NetlinkSocket
    private var names: [Int32: String] = [:]

    init() throws(NetlinkError) { socket = try NetlinkSocket() }

    /// Felt's routes in the main table that lie in the cluster's network.
    func routes(into networks: [AnyIPBlock]) throws(NetlinkError) -> [Route] {
        try socket.allRoutes(routeProtocol: DesiredState.routeProtocol) { route in
            networks.contains { $0.contains(route.destination) }
        }
    }

    func name(of device: Int32) -> String {
        if let known = names[device] { return known }
        let name = (try? socket.link(index: device))?.name ?? "device \(device)"
        names[device] = name
        return name
    }

    func text(_ route: Route) -> String {
        var text = [Route.blackhole: "blackhole ", Route.unreachable: "unreachable "][route.type] ?? ""
        if route.type == Route.local, route.table == Route.mainTable { text = "local " }
        text += route.destination.prefixLength == 0 ? "default" : "\(route.destination)"
        if route.typeOfService != 0 { text += " tos 0x\(route.typeOfService.hexadecimal)" }
        if let gateway = route.gateway { text += " via \(gateway)" }
        if route.interfaceIndex != 0 { text += " dev \(name(of: route.interfaceIndex))" }
        if route.table != Route.mainTable { text += " table \(route.table == 255 ? "local" : "\(route.table)")" }
        if route.routeProtocol != DesiredState.routeProtocol { text += " proto \(route.routeProtocol)" }
        if route.metric != 0 { text += " metric \(route.metric)" }
        if route.isOnLink { text += " onlink" }
        return text + (route.mtu.map { " mtu \($0)" } ?? "")
    }
}

extension Neighbour {
    fileprivate var text: String {
        guard let mac else { return "\(address) FAILED" }
        return "\(address) lladdr \(mac)\(isPermanent ? " PERMANENT" : "")"
    }
}

extension ForwardingEntry {
    fileprivate var text: String {
        var text = "\(mac)" + (destination.map { " dst \($0)" } ?? "")
        if let port { text += " port \(port)" }
        if let vni { text += " vni \(vni)" }
        return text + " self" + (isPermanent ? " permanent" : "")
    }
}
