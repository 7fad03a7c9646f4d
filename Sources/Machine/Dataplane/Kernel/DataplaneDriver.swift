package import Addressing
internal import DataPath
internal import Glibc
internal import LeaseLedger
package import Netlink

/// Reconciles the kernel of a network namespace with the cluster's state.
///
/// Not Sendable: it is made and used on one thread, and works in that thread's namespace. All calls block until the
/// kernel has answered. `reconcile` reads the kernel's state and sends the difference, so it depends on no state of the
/// driver that could become wrong. `update` is a shortcut for changed peers.
package final class DataplaneDriver {
    /// The state that the kernel was last given, and the input from which it was derived.
    private struct Applied {
        var input: PlanInput
        let evidence: KernelEvidence
        var plan: NetworkPlan
        var desired: DesiredState
        let devices: [BackendKind: Link]
        var report: ReconcileReport
        /// The peers whose WireGuard endpoints may just have been moved. See `ReconcileReport.hasMovedEndpoints`.
        var moved: Set<NodeID>
    }

    let kernel: KernelSession
    let drivers: [BackendKind: any TunnelDriver]
    let clients: ClientDriver
    private let proxies: ProxyDriver
    private var claim: NetworkClaim?
    /// The state on which `update` builds. Nil unless the kernel accepted all of it, and holds nothing else.
    private var applied: Applied?
    /// The entries that the kernel was last asked for, even if it holds more or refused a part.
    private var lastDesired: DesiredState?
    /// Changes sent since the driver was made.
    package var changesSent: Int { kernel.changesSent }
    /// The port of the socket that sends them. The kernel names it in notifications.
    package var requester: UInt32 { kernel.port }

    /// - Parameter readingOnly: the driver needs no privileges, and must not be used to change the kernel.
    package init(readingOnly: Bool = false) throws(DataplaneError) {
        guard readingOnly || NetlinkSocket.mayChangeNetwork else { throw .notPermitted }
        let kernel = try KernelSession()
        self.kernel = kernel
        clients = ClientDriver(kernel)
        proxies = ProxyDriver(kernel)
        drivers = Dictionary(uniqueKeysWithValues: Tunnels.all.map { ($0.kind, $0.makeDriver(kernel)) })
    }

    // MARK: Reconciling

    /// Derives the plan, reads the kernel's state and sends the difference.
    /// - Parameters:
    ///   - input: only the MTU of its underlay is read again.
    ///   - keepsUnknown: keeps entries for subnets that no known peer holds. A node that has just started may not know
    ///     all peers.
    ///   - findsForeignRoutes: also finds others' routes before ours, which takes reading the whole main table.
    /// - Throws: if nothing could be done at all.
    package func reconcile(
        _ input: PlanInput, keepsUnknown: Bool = false, findsForeignRoutes: Bool = true
    ) throws(DataplaneError) -> ReconcileReport {
        applied = nil
        var (input, report) = (input, ReconcileReport())
        var configuration: DataplaneConfiguration { input.configuration }
        guard configuration.changesKernel else {
            report.effectiveMTU = try configuration.effectiveMTU(over: input.underlay)
            return report
        }
        try configuration.checkDeviceName(over: input.underlay)
        input.underlay = try current(input.underlay)
        report.effectiveMTU = try configuration.effectiveMTU(over: input.underlay)
        let ipv6Notes = [input.dropUnusableIPv6(), try input.ipv6GatewayNote(kernel)]
        report.notes = ([configuration.mtuNote(over: input.underlay)] + ipv6Notes).compactMap(\.self)
        // Entries name a device by its index, so the devices come first.
        var devices: [BackendKind: Link] = [:]
        for tunnel in Tunnels.all {
            devices[tunnel.kind] = try drivers[tunnel.kind]?.reconcileDevice(input, report: &report)
        }
        report.devices = devices.mapValues(\.index)
        let tunnels = configuration.tunnels
        if tunnels.count > 1 { for device in devices.values { acceptAnyReturnPath(on: device.name) } }
        report.notes += ForwardingSettings(
            configuration: configuration, underlay: input.underlay, bridge: try bridge(of: configuration)
        ).apply()
        try reconcileGuests(&input, report: &report)
        var evidence = try evidence(input, devices)
        evidence.unavailable = Set(tunnels.filter { $0.device != nil && devices[$0.kind] == nil }.map(\.kind))
        // The other tunnels go on beside a device that is left out on purpose.
        let hasAlternative = report.failures.isEmpty && evidence.unavailable.count < tunnels.count
        if let lastResort = tunnels.first, evidence.unavailable.contains(lastResort.kind), !hasAlternative {
            return report
        }
        let plan = try NetworkPlan(input, evidence)
        let desired = DesiredState(plan, devices: report.devices, clientDevice: report.clientDevice)
        lastDesired = desired
        report.describe(plan, desired)
        for (kind, device) in devices { try drivers[kind]?.addPeers(desired, to: device, report: &report) }
        try reconcileEntries(
            desired, of: plan, devices: devices, keepsUnknown: keepsUnknown, findsForeignRoutes: findsForeignRoutes,
            report: &report)
        for (kind, device) in devices where !keepsUnknown {
            try drivers[kind]?.removePeers(besides: desired, from: device, report: &report)
        }
        if let note = try ownSubnetNote(configuration, devices: devices.values.map(\.index)) {
            report.notes.append(note)
        }
        report.notes += evidence.foreignAddresses.map { DataplaneNote(flannelAt: $0, on: configuration.deviceName) }
        // `update` would not know which forwarding entries a flannel on the same device needs.
        let isExclusive = evidence.foreignAddresses.isEmpty
        if !keepsUnknown, report.failures.isEmpty, evidence.unavailable.isEmpty, isExclusive {
            applied = Applied(
                input: input, evidence: evidence, plan: plan, desired: desired, devices: devices, report: report,
                moved: report.hasMovedEndpoints ? Set(input.peers.map(\.nodeID)) : [])
        }
        return report
    }

    /// Takes the clients out of the input if they cannot connect.
    private func reconcileGuests(_ input: inout PlanInput, report: inout ReconcileReport) throws(DataplaneError) {
        let ownership = input.configuration.ownership
        let addresses = input.guests == nil ? [] : try kernel.withSocket { try $0.addresses() }
        report.guests = input.guests
        do {
            report.clientDevice =
                try clients.reconcile(input.guests, ownership, addresses: addresses, report: &report) ?? 0
        } catch {
            report.notes.append(DataplaneNote(subject: DataplaneNote.clients, message: "\(error)"))
            input.guests?.clients = []
            // A device that stayed would keep its previous peers.
            _ = try? clients.reconcile(nil, ownership, addresses: addresses, report: &report)
        }
        try proxies.reconcile(input.guests, ownership, addresses: addresses, report: &report)
    }

    /// Plans only the peers that have changed, and sends what they require without reading the kernel's entries. Other
    /// programs' changes are left to `reconcile`.
    /// - Returns: nil if that is not enough. Then call `reconcile`.
    package func update(_ input: PlanInput) throws(DataplaneError) -> ReconcileReport? {
        guard var last = applied.take(), last.input.configuration == input.configuration,
            last.input.underlay == input.underlay, last.input.guests == input.guests
        else { return nil }
        let pending = last.report.pendingPaths == 0 ? [] : last.plan.peers.filter { $0.pending != nil }
        let nodes = input.peersToPlan(since: last.input, unsettled: last.moved.union(pending.map(\.nodeID)))
        var (part, evidence) = (input, last.evidence)
        part.peers = input.peers.only(nodes)
        try gather(&evidence, part, last.devices)
        // These concern the other peers' routes, too.
        guard evidence.ownGateways == last.evidence.ownGateways, evidence.foreignAddresses.isEmpty else { return nil }
        var plan = try NetworkPlan(part, evidence)
        plan.addPeers(of: last.plan, besides: nodes)

        var report = last.report
        let old = DesiredState(last.plan.only(nodes), devices: report.devices, clientDevice: report.clientDevice)
        let new = DesiredState(plan.only(nodes), devices: report.devices, clientDevice: report.clientDevice)
        last.desired.replace(old, with: new)
        lastDesired = last.desired
        report.changesSent = 0
        report.hasMovedEndpoints = false
        report.describe(plan, last.desired)
        report.scope = PeerScope(nodes)
        for (kind, device) in last.devices { try drivers[kind]?.addPeers(new, to: device, report: &report) }
        if new != old {
            let held = ObservedState(routes: old.routes, neighbours: old.neighbours, forwarding: old.forwarding)
            try kernel.send(difference(new, held, network: input.configuration.settings.pool.network), report: &report)
        }
        guard report.failures.isEmpty else { return nil }
        for (kind, device) in last.devices {
            try drivers[kind]?.removePeers(besides: last.desired, from: device, report: &report)
        }
        last.input = input
        last.plan = plan
        last.report = report
        last.moved = report.hasMovedEndpoints ? nodes : []
        applied = last
        return report
    }

    /// Whether notifications of neighbours and forwarding entries only echo the last reconciliation.
    package func isConfirmed(by notifications: [NetlinkNotification]) -> Bool {
        lastDesired?.isConfirmed(by: notifications) == true
    }

    /// Call this before the firewall's rules replace those of the boot. A failure is left to `reconcile`.
    package func raiseFence(_ configuration: DataplaneConfiguration) throws(DataplaneError) {
        _ = try kernel.withSocket { try $0.commit(DesiredState.fences(configuration).map { .addRoute($0) }) }
    }

    /// The plan that a reconciliation would carry out now. Changes nothing.
    package func plan(_ input: PlanInput) throws(DataplaneError) -> NetworkPlan {
        var input = input
        if input.configuration.changesKernel { input.underlay = try current(input.underlay) }
        _ = input.dropUnusableIPv6()
        var devices: [BackendKind: Link] = [:]
        for tunnel in input.configuration.tunnels {
            if let name = tunnel.device { devices[tunnel.kind] = try kernel.link(named: name) }
        }
        return try NetworkPlan(input, try evidence(input, devices))
    }

    private func evidence(_ input: PlanInput, _ devices: [BackendKind: Link]) throws(DataplaneError) -> KernelEvidence {
        var evidence = KernelEvidence()
        for network in input.configuration.networks {
            let own = input.configuration.ownPrefixes[network.family]
            evidence.lans += try kernel.withSocket { try LAN.all(overlapping: network, besides: own, &$0) }
                .map(\.block).filter { $0.prefixLength > network.prefixLength }
        }
        if let block = input.guests?.block {
            evidence.hasGuestsOnBridge = try kernel.withSocket { try $0.addresses() }.contains {
                $0.prefixLength < block.prefixLength && $0.block.contains(AnyIPBlock(block))
            }
        }
        try gather(&evidence, input, devices)
        return evidence
    }

    private func gather(
        _ evidence: inout KernelEvidence, _ input: PlanInput, _ devices: [BackendKind: Link]
    ) throws(DataplaneError) {
        for tunnel in input.configuration.tunnels {
            try drivers[tunnel.kind]?.gather(&evidence, input, device: devices[tunnel.kind])
        }
    }

    /// The underlay with its present MTU.
    private func current(_ underlay: Underlay) throws(DataplaneError) -> Underlay {
        guard let link = try kernel.withSocket({ try $0.link(index: underlay.interfaceIndex) }) else {
            throw .underlayGone(underlay)
        }
        var underlay = underlay
        underlay.mtu = link.mtu
        return underlay
    }

    /// The device, other than a tunnel's, that has an address in this node's subnet.
    private func bridge(of configuration: DataplaneConfiguration) throws(DataplaneError) -> String? {
        guard let own = configuration.ownSubnet else { return nil }
        return try kernel.withSocket { socket in
            let holder = try socket.addresses().first { own.contains($0.address) && $0.prefixLength < 32 }
            return try holder.flatMap { try socket.link(index: $0.interfaceIndex)?.name }
        }
    }

    /// Warns of another program's route that leads packets for this machine's own containers away.
    private func ownSubnetNote(
        _ configuration: DataplaneConfiguration, devices: [Int32]
    ) throws(DataplaneError) -> DataplaneNote? {
        // The first address is the bridge's own, which the local table delivers.
        guard let own = configuration.ownSubnet, case let container = own.base.advanced(by: 2) else { return nil }
        return try kernel.withSocket { socket in
            guard let route = try socket.route(to: .v4(container)), route.leadsAway(from: own, overlay: devices) else {
                return nil
            }
            let device = try socket.link(index: route.interfaceIndex)?.name ?? "?"
            let text = "\(route.destination)" + (route.gateway.map { " via \($0)" } ?? "") + " dev \(device)"
            return DataplaneNote(
                subject: "route \(text)",
                message: "leads packets for this machine's own containers away: remove it with `ip route del \(text)`")
        }
    }

    private func reconcileEntries(
        _ desired: DesiredState, of plan: NetworkPlan, devices: [BackendKind: Link],
        keepsUnknown: Bool, findsForeignRoutes: Bool, report: inout ReconcileReport
    ) throws(DataplaneError) {
        let configuration = plan.configuration
        let network = configuration.settings.pool.network
        let (observed, flannels) = try kernel.withSocket { socket in
            let observed = try socket.observe(plan, devices: devices, findsForeignRoutes: findsForeignRoutes)
            guard findsForeignRoutes else { return (observed, [Route]()) }
            let routes = try socket.routes(routeProtocol: Route.bootProtocol)
            return (
                observed, desired.flannelRoutes(among: routes, configuration, devices: observed.devices.map(\.index))
            )
        }
        var changes = difference(desired, observed.takingOver(flannels), network: network)
        if keepsUnknown { changes = desired.withoutRemovalsOfUnknown(changes, ownSubnet: configuration.ownSubnet) }
        try kernel.send(changes, report: &report)
        // The kernel drops the routes through a device with the device's last address.
        guard desired.addresses.isEmpty, !observed.addresses.isEmpty else { return }
        guard changes.contains(where: { if case .removeAddress = $0 { true } else { false } }) else { return }
        let left = try kernel.withSocket { try $0.observe(plan, devices: devices) }
        try kernel.send(difference(desired, left, network: network), report: &report)
    }

    /// The network's devices that have our alias or serve its addresses.
    package func devices(of ownership: Ownership) throws(DataplaneError) -> [Link] {
        try kernel.withSocket { try $0.tunnelDevices(of: ownership).own }
    }

    // MARK: Removing

    /// The changes that remove everything that `reconcile` put into the kernel: the network's routes of our protocol,
    /// its devices that have our alias or such a route, and the guests' entries and device.
    package func leftovers(of ownership: Ownership) throws(DataplaneError) -> [KernelChange] {
        try entriesAndTunnels(of: ownership) + proxies.leftovers(of: ownership) + clients.leftovers(of: ownership)
    }

    private func entriesAndTunnels(of ownership: Ownership) throws(DataplaneError) -> [KernelChange] {
        try kernel.withSocket { socket in
            let found = try socket.tunnelDevices(of: ownership)
            let routes = try socket.allRoutes(routeProtocol: DesiredState.routeProtocol) {
                ownership.owns($0, among: found)
            }
            let routed = Set(routes.map(\.interfaceIndex))
            let marked = found.own.filter { $0.alias == ownership.instance.deviceAlias }
            let devices =
                marked + (found.own + found.ownerless).filter { routed.contains($0.index) && !marked.contains($0) }
            return routes.map { .removeRoute($0) } + devices.map { .deleteLink(index: $0.index, name: $0.name) }
        }
    }

    package func cleanup(_ ownership: Ownership) throws(DataplaneError) -> ReconcileReport {
        var report = ReconcileReport()
        try kernel.send(try leftovers(of: ownership), report: &report)
        return report
    }

    /// Replaces the network's devices and routes by routes that refuse its packets.
    package func disconnect(_ input: PlanInput) throws(DataplaneError) -> ReconcileReport {
        applied = nil
        var report = ReconcileReport()
        report.effectiveMTU = try input.configuration.effectiveMTU(over: input.underlay)
        let fences = input.configuration.networks.map { DesiredState.refusal(of: $0, Route.blackhole) }
        let removals = try leftovers(of: input.configuration.ownership).filter {
            if case .removeRoute(let route) = $0 { [Route.unicast, Route.local].contains(route.type) } else { true }
        }
        try kernel.send(fences.map { .putRoute($0) } + removals, report: &report)
        return report
    }

    /// Removes the remains of a network that this instance served before it was set up for another one, unless a
    /// running feltd serves that network.
    package func removePrevious(_ network: IPv4Block, ipv6Network: AnyIPBlock? = nil, of instance: Instance)
        throws(DataplaneError)
    {
        guard !NetworkClaim.all().contains(where: { $0.network.overlaps(network) }),
            let pool = try? SubnetPool(network: network)
        else { return }
        _ = try cleanup(Ownership(instance: instance, settings: NetworkSettings(pool: pool), ipv6Network: ipv6Network))
        _ = try? FirewallDriver.clean(network, ipv6Network: ipv6Network, of: instance)
    }

    /// Makes the routes and the device look as if flannel had made them. Traffic is not interrupted. Flannel may run
    /// already, and may have taken over some of them.
    /// - Parameter leftovers: the changes that would remove them.
    package func handOverToFlannel(_ leftovers: [KernelChange], of instance: Instance = .unnamed) throws(DataplaneError)
        -> ReconcileReport
    {
        var routes: [Route] = []
        var others: [KernelChange] = []
        for change in leftovers {
            switch change {
            case .removeRoute(let route) where route.gateway?.v4 != nil && route.typeOfService == 0:
                routes.append(route)
            case .deleteLink(let index, let name) where name != instance.clientDevice:
                others.append(.configureLink(index: index, name: name, settings: LinkSettings(alias: "")))
            default: others.append(change)
            }
        }
        var report = ReconcileReport()
        try kernel.send(routes.map { .putRoute($0.asOfFlannel) }, report: &report)
        // EEXIST: flannel's route is already there, behind ours.
        report.failures.removeAll { $0.code == EEXIST }
        let refused = Set(report.failures.map(\.change))
        try kernel.send(
            routes.filter { !refused.contains(.putRoute($0.asOfFlannel)) }.map { .removeRoute($0) } + others,
            report: &report)
        return report
    }

    // MARK: Conflicts

    /// Reserves this network and subnet file against other feltd instances while the driver exists.
    /// - Throws: if another feltd has one of them.
    package func claim(_ contents: NetworkClaim.Contents) throws(DataplaneError) {
        guard claim?.contents != contents else { return }
        claim = nil
        claim = try NetworkClaim(contents)
    }

    /// Throws if another Felt network, whose feltd is stopped, has routes or an address in this network's range. Those
    /// that fit this network's settings count as its own: a feltd that lost its files adopts them.
    /// - Parameter isMember: whether the node has run in this network before.
    package func checkLeftovers(_ configuration: DataplaneConfiguration, isMember: Bool = false) throws(DataplaneError)
    {
        let network = configuration.settings.pool.network
        let (links, served) = try kernel.withSocket { socket in
            let links = try socket.links()
            return (links, try socket.served(by: links))
        }
        for link in links where !configuration.mayHaveUsed(link, isMember: isMember) {
            guard let block = served[link.index]?.first(where: { $0.overlaps(network) }) else { continue }
            throw .networkLeft(network, block: block, on: link.name, alias: link.alias ?? "")
        }
    }

    /// Throws if the bridge has addresses, but none in these networks: another network's containers use it.
    package func checkBridge(_ name: String, for networks: [IPv4Block]) throws(DataplaneError) {
        let addresses = try kernel.withSocket { socket in
            try socket.link(named: name).map { try socket.addresses(of: $0.index) } ?? []
        }
        guard let first = addresses.first,
            !addresses.contains(where: { entry in networks.contains { $0.contains(entry.address) } })
        else { return }
        throw .bridgeTaken(name, by: "another network (it has \(first.address)/\(first.prefixLength))")
    }

    /// Throws if another program has the device name, the VNI or the UDP port that this network needs. Changes nothing.
    package func checkConflicts(_ configuration: DataplaneConfiguration, underlay: Underlay) throws(DataplaneError) {
        let input = PlanInput(configuration, underlay: underlay, peers: [])
        for tunnel in configuration.tunnels.reversed() {
            try drivers[tunnel.kind]?.checkConflicts(input) { NetworkClaim.all().filter { $0 != claim?.contents } }
        }
    }

    /// Throws if flannel serves this network on this machine with another subnet than this node's. An import would have
    /// made them equal.
    /// - Parameter written: the contents of the subnet file.
    package func checkFlannel(_ configuration: DataplaneConfiguration, written: FlannelSetup?) throws(DataplaneError) {
        let isOwn = { (found: FlannelSetup) in configuration.ownSubnet?.contains(found.address) == true }
        let written = written.flatMap { isOwn($0) ? nil : $0 }
        let found = try kernel.withSocket {
            try $0.flannelSetup(in: configuration.settings.pool.network, written: written)
        }
        if let found, !isOwn(found) { throw .flannelInPlace(found) }
    }

    /// Throws if flannel serves the network that the subnet file names, because flannel writes that file too.
    package func checkSubnetFile(_ path: String, of network: IPv4Block, written: FlannelSetup?) throws(DataplaneError) {
        if try kernel.withSocket({ try $0.flannelSetup(in: network, written: written) }) != nil {
            throw .subnetFileTaken(path)
        }
    }

}
