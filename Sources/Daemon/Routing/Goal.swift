internal import Access
internal import Addressing
internal import DataPath
package import Dataplane
internal import Gossip
internal import LeaseLedger

/// Everything that this machine's kernel should hold: the routes, the tunnels, the firewall and the redirection of DNS
/// queries. Every change of the goal starts a reconciliation, so no other code has to start one.
package struct Goal: Equatable, Sendable {
    /// The variable inputs of a goal. `Routing` compares them after each input, and derives a new goal only if they
    /// differ.
    struct Sources: Equatable {
        /// Change counters for gossip's tables and for `LinkProofs`, which are too large to compare.
        var gossipRevision: UInt64
        var linkRevision: UInt64
        /// The goal's clock. A path's proof ages without an event, so its age takes effect only at the next audit.
        let auditedAt: Instant
        let underlay: Underlay
        let sideInterfaces: [String]
        /// The loopback port to which WireGuard sends the packets that travel in frames.
        let framePort: UInt16?
        /// The port at which this machine answers DNS queries for containers' names.
        let namePort: UInt16?
        /// See `FirewallPlan.awaitsNames`.
        let awaitsNames: Bool
        /// The containers' addresses by name. Nil with --no-names.
        let namedAddresses: [String: Set<AnyIPAddress>]?
        let blockedCalls: Set<NameDiversion.Call>
        let guests: Guests
        let followedDevices: [DeviceLink: DeviceTracker.Memory]
        /// The guests for which the firewall has rules. Only they get routes.
        let guardedGuests: GuestPlan?
        let flannelLeases: [FlannelLease]
        let flannelGateways: [IPv4Block: IPv4Address]
        var plainRoutes: [IPv4Block: PlainRouteState]
        var routeMTUs: [IPv4Block: UInt32]
        let hasSeenNarrowPath: Bool
        let isStopping: Bool

        /// Whether the two differ only in inputs that concern individual peers, if at all.
        func differsOnlyInPeers(from other: Sources) -> Bool {
            var same = other
            same.gossipRevision = gossipRevision
            same.linkRevision = linkRevision
            same.plainRoutes = plainRoutes
            same.routeMTUs = routeMTUs
            return same == self
        }
    }

    package let input: PlanInput
    package let holding: Reconciler.Situation.Holding
    /// Whether unknown entries stay in the kernel (fail static). Until a peer has sent its state, routes that an
    /// earlier instance left may be right.
    package let keepsUnknown: Bool
    /// The wanted firewall rules. Nil while `holding` is undecided.
    package let firewall: FirewallPlan?

    /// - Parameters:
    ///   - earlier: the goal from which the entries of the peers outside `scope` are taken.
    ///   - evidence: what is known of the path to a peer.
    init(
        _ sources: Sources, _ settings: NetworkSettings, _ gossip: Gossip, _ options: Routing.Options,
        after earlier: Goal?, scope: PeerScope,
        evidence: (NodeRecord) -> PeerEvidence
    ) {
        let (own, table) = (gossip.ledger?.own ?? options.firstRecord, gossip.ledger?.table ?? RecordTable())
        let subnet = gossip.ledger?.heldClaim?.subnet
        // The VXLAN device has the address from the start, unless another node turned out to have the same one.
        var configuration = options.dataplane(settings, gossip.ledger?.own.backend.vtepMAC ?? options.vtepMAC, subnet)
        configuration.forwardsContainers = options.forwardsContainers
        configuration.needsFilter = options.filtersTunnels
        configuration.followIPv6(of: own, among: table, clusterID: options.clusterID)
        if own.link?.declinesPlainRoutes == true { configuration.declinesPlainRoutes = true }
        configuration.flannelGateways = sources.flannelGateways
        if sources.isStopping, own.isBehindNAT { configuration.wireGuard?.isAttended = false }
        // Sends keepalives, because a router drops a NAT mapping after a while without packets.
        if gossip.ledger?.own.isBehindNAT == true { configuration.wireGuard?.keepalive = 25 }

        let guests = GuestPlan(
            sources.guests, in: subnet, gateway: options.clientGateway, followed: sources.followedDevices)
        let flannel = sources.flannelLeases.map { PeerLease($0, settings) }
        var input: PlanInput
        if let nodes = scope.nodes, let earlier, earlier.input.configuration == configuration {
            input = earlier.input
            input.update(
                nodes, table: table, own: own.nodeID, flannel: flannel, plainRoutes: sources.plainRoutes,
                evidence: evidence)
        } else {
            input = PlanInput(
                configuration, underlay: sources.underlay, table: table, own: own.nodeID, flannel: flannel,
                plainRoutes: sources.plainRoutes, evidence: evidence)
        }
        input.routeMTUs = sources.routeMTUs
        input.guests = guests?.guarded(by: sources.guardedGuests)
        self.input = input
        holding = gossip.holding
        keepsUnknown = gossip.mayLackPeers
        firewall = holding == .undecided ? nil : Self.firewall(input, guests, sources, gossip, options)
    }

    private static func firewall(
        _ input: PlanInput, _ guests: GuestPlan?, _ sources: Sources, _ gossip: Gossip, _ options: Routing.Options
    ) -> FirewallPlan {
        let configuration = input.configuration
        var names = sources.namePort.map {
            NameDiversion(configuration, suffix: configuration.instance.nameSuffix, port: $0, underlay: input.underlay)
        }
        names?.blockedCalls = sources.blockedCalls
        guard configuration.changesKernel else {
            return FirewallPlan(onlyNames: names, in: configuration.settings.pool.network)
        }
        var runtimes = Self.runtimeRules(input, options)
        runtimes.pathAddresses = gossip.ledger?.own.endpoints.map(\.address) ?? []
        runtimes.sideInterfaces = sources.sideInterfaces
        runtimes.namePort = sources.namePort
        var plan = FirewallPlan(
            masquerades: options.masquerades, runtimes: runtimes, keepsRuntimes: options.keepsRuntimeRules,
            sharedPort: configuration.wireGuard?.sharing)
        plan.names = names
        plan.awaitsNames = sources.awaitsNames
        plan.movedFlows = Self.movedFlows(gossip, from: options.port, wireGuard: configuration.wireGuard?.publicPort)
        plan.ipv6 = FirewallPlan.IPv6(configuration, underlay: input.underlay)
        plan.forwardsContainers = configuration.forwardsContainers
        plan.untracked = options.tracksTunnel ? nil : input.underlay.address
        plan.filter = PacketFilter(
            configuration, admitsOnlyMembers: options.filtersTunnels, allowed: options.allowedSources)
        plan.filter?.clampsSegments = sources.hasSeenNarrowPath || !sources.routeMTUs.isEmpty
        plan.filter?.hasIPv6Gateways = input.underlay.address.family == .v6 || configuration.secondAddress != nil
        if let access = input.access {
            var rules = AccessRules(access, configuration, probePort: options.port, allowed: options.allowedSources)
            if let containers = sources.namedAddresses {
                rules.named = addresses(openedBy: access, containers, guests, in: configuration.ownPrefixes)
            }
            plan.enforce(rules)
        }
        if let guests { plan.admit(guests) }
        return plan
    }

    /// The addresses of the containers and devices that rules name. Other names do not concern the firewall.
    private static func addresses(
        openedBy access: AccessPlan, _ containers: [String: Set<AnyIPAddress>], _ guests: GuestPlan?,
        in subnets: [AnyIPBlock]
    ) -> [String: Set<AnyIPAddress>] {
        var named: [String: Set<AnyIPAddress>] = [:]
        for name in access.policy.containers(on: access.own) {
            var addresses = (containers[name] ?? []).filter { address in subnets.contains { $0.contains(address) } }
            if let guests, let device = guests.devices.first(where: { $0.name == name }) {
                addresses.insert(.v4(guests.address(of: device)))
            }
            if !addresses.isEmpty { named[name] = addresses }
        }
        return named
    }

    /// Returns the flows that get another source port. WireGuard has a flow of its own unless both nodes use gossip's
    /// port for it. That flow takes the adjacent port.
    private static func movedFlows(_ gossip: Gossip, from port: UInt16, wireGuard: UInt16?) -> [MovedFlow] {
        var flows: [MovedFlow] = []
        for (endpoint, moved) in gossip.movedPorts.sorted(by: { $0.key < $1.key }) {
            flows.append(MovedFlow(to: endpoint, usualPort: port, port: moved))
            let peer = gossip.ledger?.table.all.filter { $0.record.endpoints.contains(endpoint) }
                .min { $0.nodeID < $1.nodeID }
            guard let wireGuard, let offer = peer?.record.wireGuard else { continue }
            let device = Endpoint(address: endpoint.address, port: offer.port)
            if device != endpoint || wireGuard != port {
                flows.append(MovedFlow(to: device, usualPort: wireGuard, port: moved ^ 1))
            }
        }
        return flows
    }

    private static func runtimeRules(_ input: PlanInput, _ options: Routing.Options) -> RuntimeRules {
        let (configuration, ingress) = (input.configuration, input.ingress)
        var rules = RuntimeRules(
            network: configuration.settings.pool.network, ownSubnet: configuration.ownSubnet, devices: ingress.devices,
            usesPlainRoutes: ingress.acceptsPlainRoutes,
            ports: [options.port] + ingress.ports.filter { $0 != options.port }, underlay: input.underlay.name,
            bridge: options.bridge)
        // In an insecure cluster, every host that reaches the port is a member.
        if !options.isInsecure { rules.pathPorts = rules.ports.filter { $0 != configuration.settings.vxlanPort } }
        return rules
    }
}

extension Gossip {
    var holding: Reconciler.Situation.Holding {
        if let subnet = ledger?.heldClaim?.subnet { return .subnet(subnet) }
        return switch ledger?.phase {
        case .idle: .none(isWanted: false)
        case .exhausted: .none(isWanted: true)
        default: .undecided
        }
    }

    /// Whether entries that an earlier instance left in the kernel may belong to members that this node does not know
    /// yet. False if they could also belong to a machine that has been removed.
    var mayLackPeers: Bool {
        guard !isSynchronised else { return false }
        guard let roster = access?.roster else { return true }
        guard access?.isOutside == false else { return false }
        return roster.removals.isEmpty && roster.invitations.allSatisfy { $0.state.isStanding || $0.state == .spent }
    }
}
