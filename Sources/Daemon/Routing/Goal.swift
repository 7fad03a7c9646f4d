internal import Access
internal import Addressing
package import Dataplane
internal import Gossip
internal import LeaseLedger

/// Everything that this machine's kernel should hold: the routes, the tunnels and the firewall. Whatever changes it
/// starts a reconciliation, so nothing else has to.
package struct Goal: Equatable, Sendable {
    package let input: PlanInput
    package let holding: Reconciler.Situation.Holding
    /// Fail static: until a peer has sent its state, routes that an earlier instance left may be right.
    package let keepsUnknown: Bool
    /// Nil while the holding is undecided, and if the backend does not change the kernel.
    package let firewall: FirewallPlan?

    /// - Parameters:
    ///   - clampsSegments: whether some path is narrower than the containers' MTU, or has been.
    ///   - namePort: where this machine answers for containers' names.
    ///   - guests: all of them. The input has only those whose rules are in place.
    init(
        _ input: PlanInput, _ gossip: Gossip, _ options: Routing.Options, clampsSegments: Bool, namePort: UInt16?,
        guests: GuestPlan? = nil
    ) {
        self.input = input
        holding = gossip.holding
        keepsUnknown = gossip.mayLackPeers
        let configuration = input.configuration
        guard holding != .undecided, configuration.changesKernel else {
            firewall = nil
            return
        }
        var runtimes = Self.runtimeRules(input, options)
        runtimes.pathAddresses = gossip.ledger?.own.endpoints.map(\.address) ?? []
        runtimes.namePort = namePort
        var plan = FirewallPlan(
            masquerades: options.masquerades, runtimes: runtimes, keepsRuntimes: options.keepsRuntimeRules,
            sharedPort: configuration.wireGuard?.sharing)
        plan.ipv6 = FirewallPlan.IPv6(configuration, underlay: input.underlay)
        plan.forwardsContainers = configuration.forwardsContainers
        plan.untracked = options.tracksTunnel ? nil : input.underlay.address
        plan.filter = PacketFilter(
            configuration, admitsOnlyMembers: options.filtersTunnels, allowed: options.allowedSources)
        plan.filter?.clampsSegments = clampsSegments
        plan.filter?.hasIPv6Gateways = input.underlay.address.family == .v6 || configuration.secondAddress != nil
        if let access = input.access {
            plan.enforce(AccessRules(access, configuration, probePort: options.port, allowed: options.allowedSources))
        }
        if let guests { plan.admit(guests) }
        firewall = plan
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
    /// yet. Not if they may as well belong to a machine that has been expelled.
    var mayLackPeers: Bool {
        guard !isSynchronised else { return false }
        guard let roster = access?.roster else { return true }
        guard access?.isOutside == false else { return false }
        return roster.removals.isEmpty && roster.invitations.allSatisfy { $0.state == .open || $0.state == .spent }
    }
}
