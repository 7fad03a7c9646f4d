package import Addressing

/// The rules that this network needs in the machine's firewalls.
package struct FirewallPlan: Hashable, Sendable {
    package var network: IPv4Block { runtimes.network }
    /// --ip-masq.
    package var masquerades: Bool
    package var runtimes: RuntimeRules
    /// False with --no-runtime-rules.
    package var keepsRuntimes: Bool
    package var sharedPort: TrafficRules.SharedPort?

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
/// The output of nft differs between releases. So later checks compare with what nft printed right after our rules were
/// added. Create and use it on one thread; calls block until the tools have ended.
package struct FirewallKeeper {
    private let instance: Instance
    private var kept: (rules: TrafficRules, table: String, listing: String)?
    /// Whether unwanted rules of an earlier instance have been looked for.
    private var hasSwept = false

    package init(instance: Instance) { self.instance = instance }

    /// Checks the rules and repairs those that differ from the plan.
    /// - Returns: whether anything was changed.
    package mutating func keep(_ plan: FirewallPlan) throws(FirewallError) -> Bool {
        var isChanged = false
        var problem: FirewallError?
        var others: OtherFirewalls?
        if plan.keepsRuntimes || !hasSwept { do { others = try .find() } catch { problem = error } }
        // A problem with one of the two must not keep the other from working. Our own table comes first: it guards
        // against packets that firewalld accepts afterwards.
        do throws(FirewallError) {
            if try keepTable(plan, beside: plan.keepsRuntimes ? others : nil) { isChanged = true }
        } catch {
            problem = error
        }
        do throws(FirewallError) {
            if let others, plan.keepsRuntimes {
                if try plan.runtimes.keep(among: others) { isChanged = true }
            } else if let others, try !plan.runtimes.remove(among: others).isEmpty {
                isChanged = true
            }
        } catch {
            problem = error
        }
        if let problem { throw problem }
        hasSwept = true
        return isChanged
    }

    /// Keeps our own table in place if the plan needs one.
    /// - Returns: whether anything was changed.
    private mutating func keepTable(_ plan: FirewallPlan, beside others: OtherFirewalls?) throws(FirewallError) -> Bool
    {
        let rules = TrafficRules(
            network: plan.network, ownSubnet: plan.runtimes.ownSubnet, masquerades: plan.masquerades,
            keepsSources: others?.masquerades == true,
            guardedInterface: others?.hasFirewalld == true ? plan.runtimes.underlay : nil, sharedPort: plan.sharedPort)
        guard !rules.isEmpty else { return kept != nil || !hasSwept ? try remove(for: plan.network) : false }
        return try keep(rules)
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
        let others = try OtherFirewalls.find()
        var networks = Set([network].compactMap(\.self))
        if network == nil, others.usesTables { networks = try IPTables.read().networks }
        var found: [String] = []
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
            if !dryRun { try FirewallCommand.apply(TrafficRules.removal(of: table.name)) }
            return table.name
        } catch {
            // Without nft there can be no table.
            guard error.isMissingTool else { throw error }
            return nil
        }
    }

    /// Keeps our own table in place.
    mutating func keep(_ rules: TrafficRules) throws(FirewallError) -> Bool {
        if let kept, kept.rules == rules, try FirewallCommand.listing(of: kept.table) == kept.listing { return false }
        kept = nil
        let table = try RulesTable.own(of: instance, in: rules.network)
        if let listing = table.listing, rules.isShown(as: listing, table: table.name) {
            kept = (rules, table.name, listing)
            return false
        }
        try FirewallCommand.apply(rules.script(for: table.name))
        let put = RulesTable(name: table.name, listing: try FirewallCommand.listing(of: table.name))
        // Another program may have removed rules since, and another network that found the table free at the same time
        // may have replaced it. The next check then repairs the rules or picks another name.
        if let listing = put.listing, rules.count(in: listing) == rules.count(in: rules.text(of: table.name)),
            !put.isOfAnother(than: rules.network)
        {
            kept = (rules, table.name, listing)
        }
        return true
    }

    /// Removes our own table.
    /// - Returns: whether there was one.
    mutating func remove(for network: IPv4Block) throws(FirewallError) -> Bool {
        kept = nil
        return try Self.removeTable(of: instance, in: network) != nil
    }
}

/// The nftables table of one network.
package struct RulesTable: Hashable, Sendable {
    package var name: String
    /// The output of nft. Nil if there is no table.
    package var listing: String?

    /// The instance's table. If another unnamed network has taken that, a table with this network's name.
    package static func own(of instance: Instance, in network: IPv4Block?) throws(FirewallError) -> RulesTable {
        let common = RulesTable(name: instance.table, listing: try FirewallCommand.listing(of: instance.table))
        guard instance == .unnamed, let network else { return common }
        let name = "\(instance.table)-\(network.base)-\(network.prefixLength)"
        if let listing = try FirewallCommand.listing(of: name) { return RulesTable(name: name, listing: listing) }
        return common.isOfAnother(than: network) ? RulesTable(name: name, listing: nil) : common
    }

    /// Some of our rules name the network. A table without rules belongs to nobody.
    fileprivate func isOfAnother(than network: IPv4Block) -> Bool {
        guard let listing else { return false }
        let hasRules = listing.contains("ip saddr ") || listing.contains("udp sport ")
        return hasRules && !listing.contains(" \(network) ")
    }
}

extension TrafficRules {
    /// The number of rules in the output of nft, whose format differs between releases.
    fileprivate func count(in listing: String) -> Int {
        listing.split(separator: "\n").map { $0.drop(while: \.isWhitespace) }
            .count { !$0.isEmpty && !$0.hasPrefix("type ") && !$0.hasSuffix("{") && !$0.hasPrefix("}") }
    }

    /// Whether the output of nft has exactly these rules. May return false for a table that is right.
    fileprivate func isShown(as listing: String, table: String) -> Bool {
        func lines(_ text: String) -> [String] {
            text.split(separator: "\n")
                .map { $0.split(whereSeparator: \.isWhitespace).joined(separator: " ") }.filter { !$0.isEmpty }
        }
        return lines(listing) == lines(text(of: table))
    }
}
