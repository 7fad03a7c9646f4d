package import Addressing
package import LeaseLedger
package import Netlink

/// The rules that this network needs in the machine's firewalls.
package struct FirewallPlan: Hashable, Sendable {
    /// The settings that differ in the rules for IPv6.
    package struct IPv6: Hashable, Sendable {
        let network: AnyIPBlock
        let ownSubnet: AnyIPBlock?
        /// The IPv6 forwarding that the node wants. Off without --ipv6.
        let forwarding: Forwarding
        /// Where VXLAN and plain routes end. Nil unless this node or a peer has IPv6 alone.
        let underlayAddress: AnyIPAddress?
        /// See `IPv6Role`.
        fileprivate(set) var isHost = false

        package init?(_ configuration: DataplaneConfiguration, underlay: Underlay) {
            guard let pool = configuration.ipv6Pool else { return nil }
            network = pool.network
            ownSubnet = configuration.ownPrefixes[.v6]
            forwarding = ownSubnet == nil ? .off : configuration.forwards ? .on : .forContainers
            underlayAddress = underlay.address.family == .v6 ? underlay.address : configuration.secondAddress
        }

        package mutating func follow(_ role: inout IPv6Role) { isHost = role.follow(forwarding, in: network) }
    }

    package var network: AnyIPBlock { runtimes.network }
    package var ipv6: IPv6?
    /// --ip-masq.
    package var masquerades: Bool
    package var runtimes: RuntimeRules
    /// Whether feltd keeps the rules of `runtimes` in other firewalls. False with --no-runtime-rules.
    package var keepsRuntimes: Bool
    package var sharedPort: TrafficRules.SharedPort?
    package var movedFlows: [MovedFlow] = []
    package var filter: PacketFilter?
    /// The allow rules. Nil in an open cluster.
    package private(set) var access: AccessRules?
    package var policy: AccessPolicy? { access?.plan.policy }
    package var guests: GuestPlan? { runtimes.guests }
    /// --forward-containers.
    package var forwardsContainers = false
    /// The address at which VXLAN may stay out of connection tracking. Nil with --track-tunnel.
    package var untracked: AnyIPAddress?
    /// The table that redirects DNS queries for Felt's names. Nil on a machine where nothing answers names.
    package var names: NameDiversion?
    /// Whether the rules that have held queries back since the boot stay, although there are no `names` yet.
    package var awaitsNames = false
    /// True if Felt wants no rules besides `names`, as with --backend alloc.
    package private(set) var hasOnlyNames = false

    /// The rules that count containers' connections. Nil without a subnet or tunnels, and for IPv6.
    package var counters: ConnectionCounters? {
        guard let filter, let subnet = runtimes.ownSubnet?.v4 else { return nil }
        return ConnectionCounters(network: runtimes.identity, subnet: subnet, ingress: filter.ingress, guests: guests)
    }

    /// Whether the rules keep strangers out.
    package var hasFilter: Bool { filter?.admitsOnlyMembers == true }

    /// Whether the rules have to be tried before the devices and routes. WireGuard's first packet opens this site's
    /// router only for the port that it leaves from, and a route that is removed must not let cleartext out. No
    /// tunnel opens before its allow rules, and a restart must not take the guests' routes away.
    package var comesFirst: Bool {
        access?.plan.restricts == true || sharedPort != nil || filter?.ingress.refusesCleartext == true
            || guests != nil
    }

    package init(
        masquerades: Bool, runtimes: RuntimeRules, keepsRuntimes: Bool, sharedPort: TrafficRules.SharedPort? = nil
    ) {
        self.masquerades = masquerades
        self.runtimes = runtimes
        self.keepsRuntimes = keepsRuntimes
        self.sharedPort = sharedPort
    }

    package init(onlyNames names: NameDiversion?, in network: IPv4Block) {
        self.init(masquerades: false, runtimes: RuntimeRules(network: network, devices: []), keepsRuntimes: false)
        self.names = names
        hasOnlyNames = true
    }

    /// Allow rules are worthless without the filter, so they override --no-tunnel-filter.
    package mutating func enforce(_ rules: AccessRules) {
        access = rules
        guard rules.plan.restricts else { return }
        filter?.admitsOnlyMembers = true
        filter?.vouchesForSources = true
    }

    /// Call this after the filter and the allow rules are set.
    package mutating func admit(_ guests: GuestPlan) {
        runtimes.guests = guests
        filter?.callers = guests.callers
        access?.guests = guests
        guard !guests.clients.isEmpty else { return }
        runtimes.ports.append(guests.gateway.port)
        runtimes.pathPorts.append(guests.gateway.port)
        runtimes.clientPort = guests.gateway.port
    }

    /// The contents of Felt's own table for the plan's family.
    func trafficRules(beside others: FirewallSnapshot, on interfaces: Interfaces) -> TrafficRules {
        var rules = TrafficRules(
            identity: runtimes.identity, network: network, ownSubnet: runtimes.ownSubnet, masquerades: masquerades,
            guardedInterface: keepsRuntimes && others.present.hasFirewalld ? runtimes.underlay : nil,
            sharedPort: sharedPort, filter: filter, interfaces: interfaces)
        if network.family == .v6 { rules.published = runtimes.pathAddresses }
        if network.family == .v4 { rules.movedFlows = movedFlows }
        rules.guests = guests
        rules.counters = counters
        rules.keepsSources = keepsRuntimes && others.masquerades
        if mayUntrack, others.passesUntrackedPackets { rules.untracked = untracked }
        if rules.keepsSources, !rules.masqueradesAllNetworks {
            rules.masqueradedNetworks = others.masqueraded(among: interfaces.otherBridgeNetworks, toward: network)
        }
        return rules
    }

    /// Whether this family has VXLAN packets that could stay out of connection tracking.
    var mayUntrack: Bool { filter?.vxlan.isEmpty == false && untracked?.family == network.family }

    func interfacesOfBothFamilies() throws(FirewallError) -> Interfaces {
        do {
            var interfaces = try Interfaces(for: self, beside: [])
            if let ipv6 = forIPv6 { interfaces.overlaps += try Interfaces(for: ipv6, beside: []).overlaps }
            return interfaces
        } catch {
            throw .failed("\(error)")
        }
    }

    /// The same plan for IPv6. Nil if neither the containers nor the paths use it.
    var forIPv6: FirewallPlan? {
        guard let ipv6 else { return nil }
        var plan = self
        plan.runtimes.pathAddresses.removeAll { $0.family == .v4 }
        plan.runtimes.guests = nil
        plan.filter?.callers = []
        if filter?.ingress.networks[.v6] == nil {
            guard ipv6.underlayAddress != nil || !plan.runtimes.pathAddresses.isEmpty else { return nil }
            plan.runtimes.devices = []
            plan.runtimes.usesPlainRoutes = false
            plan.runtimes.bridge = nil
        }
        plan.runtimes.network = ipv6.network
        plan.runtimes.ownSubnet = ipv6.ownSubnet
        plan.runtimes.opensUnderlay = ipv6.underlayAddress != nil
        plan.masquerades = ipv6.network.base.isPrivate
        plan.untracked = untracked == nil ? nil : ipv6.underlayAddress
        plan.filter?.network = ipv6.network
        plan.filter?.hasVXLAN = ipv6.underlayAddress != nil
        return plan
    }
}

/// The result of one check of the firewall.
package struct FirewallReport: Sendable {
    package let plan: FirewallPlan
    /// Whether any rule was changed.
    package let outcome: Result<Bool, FirewallError>
    /// The guests for which the check has found or written rules.
    package var guardedGuests: GuestPlan?
    /// A warning that the rules are weaker than planned, although the check succeeded.
    package var note: String?
    /// Names a rule of the owner's that Felt's rules cannot stand behind, and the fix.
    package var skippedRule: String?
    /// The tables with `ConnectionCounters`. Those that count a packet first come first.
    package var countingTables: [FirewallTable] = []
    /// Why queries for names cannot be diverted. The other rules do not depend on that.
    package var namesProblem: String?
    /// The kernel module whose absence is that problem.
    package var missingModule: String?

    package init(_ plan: FirewallPlan, _ outcome: Result<Bool, FirewallError>) {
        self.plan = plan
        self.outcome = outcome
    }

    package var problem: FirewallError? { if case .failure(let error) = outcome { error } else { nil } }
}
