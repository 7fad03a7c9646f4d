package import Addressing
internal import Netlink

/// The rules that this network needs in the machine's firewalls.
package struct FirewallPlan: Hashable, Sendable {
    package var network: IPv4Block { runtimes.network }
    /// --ip-masq.
    package var masquerades: Bool
    package var runtimes: RuntimeRules
    /// False with --no-runtime-rules.
    package var keepsRuntimes: Bool
    package var sharedPort: TrafficRules.SharedPort?
    package var filter: PacketFilter?
    /// --forward-containers.
    package var forwardsContainers = false
    /// The address at which VXLAN may stay out of connection tracking. Nil with --track-tunnel.
    package var untracked: IPv4Address?

    /// Whether the rules have to be tried before the devices and routes. WireGuard's first packet opens this site's
    /// router only for the port that it leaves from, and a route that is removed must not let cleartext out.
    package var comesFirst: Bool { sharedPort != nil || filter?.ingress.refusesCleartext == true }

    package init(
        masquerades: Bool, runtimes: RuntimeRules, keepsRuntimes: Bool, sharedPort: TrafficRules.SharedPort? = nil
    ) {
        self.masquerades = masquerades
        self.runtimes = runtimes
        self.keepsRuntimes = keepsRuntimes
        self.sharedPort = sharedPort
    }
}

/// Keeps the rules of a plan in place, and does not touch them if they are.
///
/// Create and use it on one thread; calls block until the tools have ended.
package struct FirewallKeeper {
    private let instance: Instance
    private let members: MemberSets
    private var bootRules: BootRules?
    private var firewalld = FirewalldKeeper()
    /// What the last check began with.
    private var checked: (plan: FirewallPlan, interfaces: Interfaces)?
    /// Whether unwanted rules of an earlier instance have been looked for.
    private var hasSwept = false

    package init(instance: Instance, members: MemberSets = MemberSets(), bootRules: BootRules? = nil) {
        (self.instance, self.members, self.bootRules) = (instance, members, bootRules)
    }

    /// Whether the machine's interfaces need other rules than at the last check. Starts no program.
    package var isOutdated: Bool {
        guard let (plan, interfaces) = checked else { return false }
        return (try? Interfaces(for: plan, beside: Array(interfaces.networks.dropFirst()))) != interfaces
    }

    /// Checks the rules and repairs those that differ from the plan.
    /// - Returns: whether anything was changed.
    package mutating func keep(_ plan: FirewallPlan) throws(FirewallError) -> Bool {
        var isChanged = false
        var problem: FirewallError?
        /// A problem with one step must not keep the others from working.
        @discardableResult func attempt(_ step: () throws -> Bool) -> Bool {
            do {
                if try step() { isChanged = true }
                return true
            } catch {
                problem = problem ?? error as? FirewallError ?? .failed("\(error)")
                return false
            }
        }
        let (others, interfaces) = (OtherFirewalls(), try self.interfaces(for: plan))
        checked = (plan, interfaces)
        var rules = TrafficRules(
            network: plan.network, ownSubnet: plan.runtimes.ownSubnet, masquerades: plan.masquerades,
            guardedInterface: plan.keepsRuntimes && others.hasFirewalld ? plan.runtimes.underlay : nil,
            sharedPort: plan.sharedPort, filter: plan.filter, interfaces: interfaces)
        attempt {
            rules.keepsSources = try plan.keepsRuntimes && others.masquerade()
            return false
        }
        if plan.filter?.vxlan.isEmpty == false, others.passUntrackedPackets { rules.untracked = plan.untracked }
        // Our own table comes first: it guards against what the other steps let in.
        var isGuarded = attempt { try keep(rules) }
        if !isGuarded, case .refused = problem, plan.filter?.admitsOnlyMembers == true {
            // An old nft or a small kernel may lack something that only the filter needs.
            rules.filter?.admitsOnlyMembers = false
            rules.untracked = nil
            isGuarded = attempt { try keep(rules) }
        }
        if isGuarded {
            attempt {
                for name in interfaces.closed { try Forwarding.forContainers.set(on: name) }
                checked?.interfaces.closed = []
                return !interfaces.closed.isEmpty
            }
        }
        if plan.keepsRuntimes {
            if others.usesTables {
                attempt { try plan.runtimes.keepTables(behind: isGuarded ? rules : nil, on: interfaces) }
            }
            if others.hasFirewalld { attempt { try firewalld.keep(plan.runtimes, on: interfaces) } }
        } else if !hasSwept {
            hasSwept = attempt { try !plan.runtimes.remove(among: others).isEmpty }
        }
        if let problem { throw problem }
        return isChanged
    }

    private func interfaces(for plan: FirewallPlan) throws(FirewallError) -> Interfaces {
        var others: [IPv4Block] = []
        // One network's chain must not take another one's packets for transit.
        if !Forwarding.isOnForAll {
            others = RulesTable.names.compactMap { try? FirewallCommand.listing(of: $0)?.network }
        }
        do { return try Interfaces(for: plan, beside: others.filter { !$0.overlaps(plan.network) }.sorted()) } catch {
            throw .failed("\(error)")
        }
    }

    /// Removes a network's rules from the machine's firewalls. For a network that no running feltd serves.
    /// - Parameters:
    ///   - network: nil if it is unknown. Then the rules of all networks are removed.
    ///   - devices: the network's tunnels.
    ///   - dryRun: removes nothing.
    /// - Returns: a description of each rule or table.
    package static func clean(
        _ network: IPv4Block?, of instance: Instance, devices: [String] = [], dryRun: Bool = false
    ) throws(FirewallError) -> [String] {
        let others = OtherFirewalls()
        var networks = Set([network].compactMap(\.self))
        if network == nil, others.usesTables { networks = try IPTables.read().networks }
        var found = try NameDiversion.remove(network, of: instance, dryRun: dryRun)
        for network in networks {
            found += try RuntimeRules(network: network, devices: devices).remove(among: others, dryRun: dryRun)
        }
        return try removeTable(of: instance, in: network, dryRun: dryRun).map { ["table ip \($0)"] + found } ?? found
    }

    /// - Returns: the name of the table. Nil if there is none.
    private static func removeTable(
        of instance: Instance, in network: IPv4Block?, dryRun: Bool = false
    ) throws(FirewallError) -> String? {
        do {
            let table = try RulesTable.own(of: instance, in: network)
            guard table.listing != nil else { return nil }
            guard !dryRun else { return table.name }
            if RulesTable.names == [table.name] { for name in Forwarding.opened { try Forwarding.off.set(on: name) } }
            try FirewallCommand.apply(TableContents.removal(of: table.name))
            return table.name
        } catch {
            // Without nft there can be no table.
            guard error.isMissingTool else { throw error }
            return nil
        }
    }

    /// Keeps our own table in place.
    mutating func keep(_ rules: TrafficRules) throws(FirewallError) -> Bool {
        let table = try RulesTable.own(of: instance, in: rules.network)
        let (contents, sets) = (rules.contents, rules.filter?.sets ?? [])
        let isChanged = table.listing.map(contents.matches) != true
        if isChanged {
            // Listing the flows walks the kernel's whole table, even if it is empty, as after a boot.
            let hadFlows = KernelSetting(name: "netfilter/nf_conntrack_count").value ?? 0 > 0
            try FirewallCommand.apply(contents.script(for: table.name) + members.script(for: sets, in: table.name))
            // The flows end by themselves on a kernel that cannot list them.
            if rules.masquerades, hadFlows, let subnet = rules.ownSubnet, var socket = try? FirewallSocket() {
                try? socket.forgetUnansweredFlows(from: subnet, leaving: rules.network)
            }
        }
        do { try members.keep(sets, in: table.name) } catch { throw .failed("\(error)") }
        var boot = ""
        if var filter = rules.filter, filter.ingress.refusesCleartext || filter.isAutomatic {
            filter.clampsSegments = false
            let interfaces = Interfaces(uplinks: rules.interfaces.uplinks, overlaps: rules.interfaces.overlaps)
            var contents = TrafficRules(network: rules.network, filter: filter, interfaces: interfaces).contents
            if !filter.ingress.refusesCleartext { contents.chains.append(filter.leaving(interfaces)) }
            boot = contents.script(for: table.name)
        }
        try bootRules?.keep(boot)
        return isChanged
    }

    /// The packets that a network's table has dropped since it was written.
    package static func drops(
        in network: IPv4Block, of instance: Instance
    ) throws(FirewallError) -> [PacketFilter.Drop: UInt64] {
        let counters = try RulesTable.own(of: instance, in: network).listing?.counters ?? []
        return counters.reduce(into: [:]) { drops, counter in
            if let reason = PacketFilter.Drop(rawValue: counter.name) { drops[reason] = counter.packets }
        }
    }
}

/// The nftables table of one network.
private struct RulesTable {
    var name: String
    /// Nil if there is no table.
    var listing: NFTListing?

    /// The tables of all Felt networks.
    static var names: [String] { ((try? FirewallTable.all()) ?? []).filter(\.isFelts).map(\.name) }

    /// The instance's table. If another unnamed network has taken that, a table with this network's name. A table
    /// without rules belongs to nobody.
    static func own(of instance: Instance, in network: IPv4Block?) throws(FirewallError) -> RulesTable {
        let common = RulesTable(name: instance.table, listing: try FirewallCommand.listing(of: instance.table))
        guard instance == .unnamed, let network else { return common }
        let name = "\(instance.table)-\(network.base)-\(network.prefixLength)"
        if let listing = try FirewallCommand.listing(of: name) { return RulesTable(name: name, listing: listing) }
        return common.listing?.network?.overlaps(network) == false ? RulesTable(name: name, listing: nil) : common
    }
}
