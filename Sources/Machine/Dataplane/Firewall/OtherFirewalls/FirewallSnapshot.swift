internal import Addressing

/// The other firewalls' rules for one family. Each check reads them once, before it writes anything.
struct FirewallSnapshot {
    let present: OtherFirewalls
    /// Whether another program changes the source addresses of connections.
    private(set) var masquerades = false
    /// The rules of the command `iptables`. Nil if they are not needed, or could not be read.
    private(set) var tables: IPTables?
    /// The rules of both of its variants. Nil if they are not needed, or one could not be read.
    private(set) var allRules: [IPTables.Rule]?
    /// Whether all rules treat new and untracked packets alike. False if in doubt.
    private(set) var passesUntrackedPackets = false
    /// Whether iptables cannot read its table `filter`, although that drops forwarded packets.
    private(set) var hidesFilter = false
    /// Why a part that feltd needs is missing.
    private(set) var problem: FirewallError?

    /// - Parameter timeout: see `FirewallCommand.run`.
    init(for plan: FirewallPlan, on interfaces: Interfaces, timeout: Duration?) {
        let family = plan.network.family
        present = OtherFirewalls(family)
        do {
            if plan.keepsRuntimes { masquerades = try present.masquerade() }
            if plan.keepsRuntimes, present.usesTables { tables = try IPTables.read(family, timeout: timeout) }
        } catch {
            problem = error
        }
        hidesFilter = tables?.lacksFilter == true && OtherFirewalls.guardsForwarding(family)
        if plan.mayUntrack || masquerades && !interfaces.otherBridgeNetworks.isEmpty {
            allRules = try? present.rulesOfBothVariants(known: tables, timeout: timeout)
        }
        if plan.mayUntrack, allRules?.contains(where: \.needsTracking) == false {
            passesUntrackedPackets = !present.hasTables || !Self.rulesetNeedsTracking(family, timeout: timeout)
        }
    }
}

extension OtherFirewalls {
    /// - Parameter tables: the rules of one variant, if they have been read already.
    func rulesOfBothVariants(known tables: IPTables? = nil, timeout: Duration? = nil) throws(FirewallError)
        -> [IPTables.Rule]
    {
        var rules: [IPTables.Rule] = []
        let variants = [(hasIPTables, "nft"), (!Self.legacyTables(family).isEmpty, "legacy")]
        for case (true, let variant) in variants {
            if let tables, tables.isLegacy == (variant == "legacy") {
                rules += tables.rules
            } else {
                let command = ["\(family.keyword)tables-\(variant)-save"]
                rules += IPTables(saved: try FirewallCommand.run(command, timeout: timeout), family).rules
            }
        }
        return rules
    }
}
