package import Addressing
internal import LeaseLedger
package import Netlink

/// Keeps the rules of a plan in place, and does not touch them if they are.
///
/// Create and use it on one thread; calls block until the tools have ended.
package struct FirewallDriver {
    private let instance: Instance
    private let members: MemberSets
    private let bridges: TrustedBridges
    private var tables: TrafficTableDriver
    private var bootRules: BootRules?
    private var access: AccessTableDriver
    /// The families whose filter vouched for sources at the last check.
    private var vouching: Set<IPFamily> = []
    private var firewalld: [IPFamily: FirewalldDriver] = [:]
    /// The families whose table lacked the pairs of senders and sources at the last check.
    private var unpaired: Set<IPFamily> = []
    /// The plan and the interfaces with which the last check of each family began.
    private var checked: [IPFamily: (plan: FirewallPlan, interfaces: Interfaces)] = [:]
    /// The families in which unwanted rules of an earlier instance have been looked for.
    private var swept: Set<IPFamily> = []
    /// Whether `leasectl network` has chosen the options of one of Docker's bridges. See `DockerIsolation`.
    package var isOwnDockerBridge: @Sendable (String) -> Bool = { _ in false }
    /// A warning that the rules are weaker than planned, although the last check succeeded.
    package private(set) var note: String?
    /// Names a rule of the owner's that Felt's rules cannot stand behind, and the fix.
    package private(set) var skippedRule: String?
    /// The tables in which the last check has left `ConnectionCounters`.
    /// Empty if the kernel has refused some of them.
    package var countingTables: [FirewallTable] {
        guard let own = tables.countingTable, !access.lacksCounters else { return [] }
        return [own, access.countingTable].compactMap(\.self)
    }
    /// The guests for which the last check has found or written rules.
    package private(set) var guardedGuests: GuestPlan?
    /// The rules that a check leaves to the caller. Nil if it puts them into the network's own tables.
    package private(set) var untracking: Untracking?

    package init(
        instance: Instance, members: MemberSets = MemberSets(), bridges: TrustedBridges = TrustedBridges(),
        bootRules: BootRules? = nil
    ) {
        self.instance = instance
        self.members = members
        self.bridges = bridges
        self.bootRules = bootRules
        tables = TrafficTableDriver(instance: instance, members: members, bridges: bridges)
        access = AccessTableDriver(instance: instance, bridges: bridges)
    }

    /// Whether the interfaces, the members or firewalld's files have changed since the last check. Starts no program.
    package var isOutdated: Bool {
        if members.hasOutdatedList || firewalld.values.contains(where: \.hasNewSave) { return true }
        return checked.values.contains { plan, interfaces in
            (try? Interfaces(for: plan, beside: Array(interfaces.networks.dropFirst()))) != interfaces
        }
    }

    /// Checks the rules and repairs those that differ from the plan.
    /// - Parameter leavesUntracking: whether the caller has chains for `untracking` and for counting the connections
    ///   that are tried, which saves each packet two.
    /// - Returns: whether anything was changed.
    package mutating func keep(_ plan: FirewallPlan, leavesUntracking: Bool = false) throws(FirewallError) -> Bool {
        untracking = leavesUntracking ? Untracking() : nil
        // A tool may hang for half a minute, and no table must be missing for so long.
        let guardTables = FirewallCommand.Chore { [rescue = tables.rescue, access] in
            let wasLost = rescue.restoreLostTables()
            guard let rules = plan.access, rules.plan.restricts, wasLost || access.isLost(rules.identity) else {
                return
            }
            try? access.close(rules, on: plan.interfacesOfBothFamilies())
        }
        if plan.access?.plan.restricts == true { guardTables.run() }
        return try FirewallCommand.$meanwhile.withValue(guardTables) {
            Result { () throws(FirewallError) in try check(plan) }
        }.get()
    }

    /// Saves the rules that hold queries back at the next boot.
    /// - Parameter names: a diversion that the kernel has accepted.
    package mutating func holdQueriesAtBoot(of names: NameDiversion) throws(FirewallError) {
        try bootRules?.keep(names: names.bootScript)
    }

    /// Removes those rules from the kernel, and then from the file, so that a failure is tried again.
    package mutating func releaseQueries(in network: IPv4Block?) throws(FirewallError) {
        guard bootRules?.savedNames().isEmpty == false else { return }
        try NameDiversion.remove(network, of: instance)
        try bootRules?.keep(names: "")
    }

    /// Removes the image's confinement. `keep` replaces it, so only a machine without rules of its own needs this.
    /// - Returns: whether there was any.
    package func liftConfinement() throws(FirewallError) -> Bool {
        let tables = try RulesTable.confinement(of: instance)
        for table in tables { try table.removeTable() }
        return !tables.isEmpty
    }

    private mutating func check(_ plan: FirewallPlan) throws(FirewallError) -> Bool {
        note = nil
        skippedRule = nil
        guardedGuests = nil
        let trust = Result { () throws(FirewallError) in try bridges.update(for: plan) }
        // Other firewalls can take a second, so the allow rules come first if their filter is in place already.
        var early = isVouched(plan) ? keepAccess(of: plan) : nil
        let wasUnpaired = unpaired
        for family in IPFamily.allCases { members[family].forgetList() }
        vouching = []
        unpaired = []
        var ipv4: FirewallSnapshot?
        var results = [Result { () throws(FirewallError) in try keepFamily(of: plan, &ipv4) }]
        if let ipv6 = plan.forIPv6 {
            results.append(Result { () throws(FirewallError) in try keepFamily(of: ipv6, &ipv4) })
        } else if checked[.v6] != nil || !swept.contains(.v6) {
            results.append(Result { () throws(FirewallError) in try withdrawIPv6(of: plan) })
        }
        if plan.access?.plan.restricts == true, !isVouched(plan) {
            let cause = results.lazy.compactMap { if case .failure(let error) = $0 { error } else { nil } }.first
            throw close(plan, because: cause ?? .failed("the tunnel filter is missing"))
        }
        if unpaired != wasUnpaired { early = nil }
        results.append(.success(try (early ?? keepAccess(of: plan)).get()))
        // A table that could not be written says nothing about the next boot.
        let boot = tables.bootScripts[.v4].map { $0 + (tables.bootScripts[.v6] ?? "") + access.bootScript }
        if let boot { try bootRules?.keep(boot) }
        // A missing table for IPv6 matters more than a weaker one for IPv4.
        for case .failure(.unfiltered(let cause)) in results { throw .unfiltered(cause) }
        let isChanged = try results.map { result throws(FirewallError) in try result.get() }.contains(true)
        try trust.get()
        if boot?.isEmpty == false, !FirewallCommand.isInstalled("nft") {
            throw .noBootRules
        }
        if !unpaired.isEmpty, plan.filter?.vouchesForSources == false {
            note =
                "keeps strangers out, but \(TrafficTableDriver.lossOfPairs): this nft is too old for one of its rules; "
                + "upgrade nftables, or else the operating system, to get 1.0.3 or later, and restart feltd"
        }
        return isChanged
    }

    private func isVouched(_ plan: FirewallPlan) -> Bool {
        vouching.contains(.v4) && (plan.forIPv6 == nil || vouching.contains(.v6))
    }

    private mutating func keepAccess(of plan: FirewallPlan) -> Result<Bool, FirewallError> {
        Result { () throws(FirewallError) in
            guard var rules = plan.access else { return try access.withdraw(plan.runtimes.identity) }
            rules.checksSenders = !unpaired.isEmpty
            rules.counters = plan.counters
            return try access.keep(rules, on: plan.interfacesOfBothFamilies())
        }.mapError { close(plan, because: $0) }
    }

    private func close(_ plan: FirewallPlan, because cause: FirewallError) -> FirewallError {
        guard let rules = plan.access else { return cause }
        guard rules.plan.restricts else {
            return .failed("an allow rule would cut this machine's containers off: \(cause)")
        }
        return .unenforced(cause, isBarred: (try? access.close(rules, on: plan.interfacesOfBothFamilies())) != nil)
    }

    private mutating func withdrawIPv6(of plan: FirewallPlan) throws(FirewallError) -> Bool {
        tables.forget(.v6)
        let removed = try Self.cleanIPv6(plan.runtimes.identity, plan.ipv6?.network, of: instance)
        checked[.v6] = nil
        firewalld[.v6] = nil
        swept.insert(.v6)
        return !removed.isEmpty
    }

    /// Reads the other firewalls, derives the rules from that, and then writes.
    /// - Parameters:
    ///   - ipv4: what the check of IPv4 has read.
    ///   - mayHurry: whether the tools get only a short time while our own table is missing. If that is too short, the
    ///     table is written, and they run again.
    private mutating func keepFamily(
        of plan: FirewallPlan, _ ipv4: inout FirewallSnapshot?, mayHurry: Bool = true
    ) throws(FirewallError) -> Bool {
        let (family, interfaces) = (plan.network.family, try self.interfaces(for: plan))
        checked[family] = (plan, interfaces)
        let timeout = mayHurry && RulesTable.names(family).isEmpty ? TrafficTableDriver.timeout : nil
        let others = FirewallSnapshot(for: plan, on: interfaces, timeout: timeout)
        if family == .v4 { ipv4 = others }

        let previousUntracking = untracking
        var rules = plan.trafficRules(beside: others, on: interfaces)
        if untracking != nil {
            rules.countsTries = false
            if let address = rules.untracked.take() { untracking?.add(plan.filter?.vxlan ?? [], at: address) }
        }
        // VXLAN over IPv4 also carries IPv6, whose sources are then left to this table.
        if !unpaired.isEmpty { rules.filter?.pairsSenders = false }

        var isChanged = false
        var problem = others.problem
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
        // Forwarding ends before the chain that guards it, and begins after it.
        let needsGuard = interfaces.guardsAll
        if !needsGuard { attempt { try checked[family]?.interfaces.ipv6Forwarding?.apply() == true } }
        // Our own table comes first: it guards against what the other steps let in.
        var outcome = TrafficTableDriver.Outcome()
        let isGuarded = attempt {
            outcome = try tables.keep(rules)
            return outcome.isChanged
        }
        if timeout != nil, case .hung? = others.problem {
            untracking = previousUntracking
            return try keepFamily(of: plan, &ipv4, mayHurry: false) || isChanged
        }
        problem = problem ?? outcome.problem
        if outcome.lacksPairs { unpaired.insert(family) }
        if isGuarded, family == .v4 { guardedGuests = outcome.lacksDevices ? plan.guests?.withoutDevices : plan.guests }
        if isGuarded, plan.filter?.vouchesForSources == true { vouching.insert(family) }
        if isGuarded {
            if needsGuard { attempt { try checked[family]?.interfaces.ipv6Forwarding?.apply() == true } }
            attempt {
                for name in interfaces.closed { try Forwarding.forContainers.set(on: name) }
                checked[family]?.interfaces.closed = []
                return !interfaces.closed.isEmpty
            }
        }
        if family == .v4 {
            attempt {
                let isolation = try DockerIsolation(on: interfaces, isOpenedByFelt: isOwnDockerBridge)
                return try isolation.keep(in: plan.runtimes.identity, of: instance)
            }
        }
        if plan.keepsRuntimes {
            if let current = others.tables, ipv4?.problem == nil {
                let wanted = plan.runtimes.wanted(
                    in: current, ipv4: family == .v6 ? ipv4?.tables : nil, behind: isGuarded ? rules : nil,
                    on: interfaces, members: members[family].listAddresses)
                attempt { try current.replace(by: wanted) }
                skippedRule = skippedRule ?? wanted.skipped.first?.skipping(in: family)
            }
            if others.hidesFilter { problem = problem ?? Self.hiddenFilter(family) }
            if others.present.canConfigureFirewalld {
                attempt { try firewalld[family, default: FirewalldDriver()].keep(plan, on: interfaces) }
            } else {
                firewalld[family] = nil
            }
        } else if !swept.contains(family), attempt({ try !plan.runtimes.remove(among: others.present).isEmpty }) {
            swept.insert(family)
        }
        if let problem { throw problem }
        return isChanged
    }

    private static func hiddenFilter(_ family: IPFamily) -> FirewallError {
        .failed(
            "iptables cannot read the table \(family.keyword) filter, which may drop peers' packets; move the rules "
                + "that nft added there to another table, or accept peers by hand and use --no-runtime-rules")
    }

    private func interfaces(for plan: FirewallPlan) throws(FirewallError) -> Interfaces {
        var others: [AnyIPBlock] = []
        // One network's chain must not take another one's packets for transit.
        if plan.network.family == .v4, !Forwarding.isOnForAll {
            others = RulesTable.names(.v4).compactMap { try? TableListing.read($0, .v4)?.network }.map {
                AnyIPBlock($0)
            }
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
        _ network: IPv4Block?, ipv6Network: AnyIPBlock? = nil, of instance: Instance, devices: [String] = [],
        dryRun: Bool = false
    ) throws(FirewallError) -> [String] {
        let others = OtherFirewalls()
        var networks = Set([network].compactMap(\.self))
        if network == nil, others.usesTables { networks = try IPTables.read().networks }
        var found = try NameDiversion.remove(network, of: instance, dryRun: dryRun)
        found += try AccessTableDriver.clean(network, of: instance, dryRun: dryRun)
        found += try DockerIsolation.remove(network, of: instance, dryRun: dryRun)
        found += try cleanIPv6(network, ipv6Network, of: instance, dryRun: dryRun)
        for network in networks {
            found += try RuntimeRules(network: network, devices: devices).remove(among: others, dryRun: dryRun)
        }
        return try removeTable(of: instance, in: network, dryRun: dryRun).map { ["table ip \($0)"] + found } ?? found
    }

    /// Other firewalls have rules for IPv6 only beside our table, so a machine without one starts no program.
    private static func cleanIPv6(
        _ network: IPv4Block?, _ ipv6Network: AnyIPBlock?, of instance: Instance, dryRun: Bool = false
    ) throws(FirewallError) -> [String] {
        guard !RulesTable.names(.v6).isEmpty else { return [] }
        let table = try RulesTable.own(of: instance, in: network, .v6)
        guard let listing = table.listing else { return [] }
        var found = ["table ip6 \(table.name)"]
        if let identity = network ?? listing.network {
            var rules = RuntimeRules(network: identity, devices: [])
            rules.network = ipv6Network ?? AnyIPBlock(only: IPFamily.v6.unspecified)
            found += try rules.remove(among: OtherFirewalls(.v6), dryRun: dryRun)
        }
        guard !dryRun else { return found }
        var forwarding = IPv6Forwarding(wanted: .off, isShared: RulesTable.names(.v6) != [table.name])
        _ = try forwarding.apply()
        try listing.removeTable()
        return found
    }

    /// - Returns: the name of the table. Nil if there is none.
    private static func removeTable(
        of instance: Instance, in network: IPv4Block?, dryRun: Bool = false
    ) throws(FirewallError) -> String? {
        let table = try RulesTable.own(of: instance, in: network)
        guard let listing = table.listing else { return nil }
        guard !dryRun else { return table.name }
        if RulesTable.names(.v4) == [table.name] {
            for name in Forwarding.opened { try Forwarding.off.set(on: name) }
        }
        try listing.removeTable()
        if listing.hasDevices, let network = listing.network, var socket = try? FirewallSocket(.v4) {
            try? socket.forgetFlows { $0.contradicts(nil, in: [network]) }
        }
        return table.name
    }

    /// The addresses on this machine's other networks whose packets for other machines were dropped in the last minute.
    package static func droppedSources(in network: IPv4Block, of instance: Instance) -> [AnyIPAddress] {
        IPFamily.allCases.flatMap { family -> [AnyIPAddress] in
            guard let table = try? RulesTable.own(of: instance, in: network, family),
                var socket = try? FirewallSocket(family)
            else { return [] }
            return Array(((try? socket.elements(of: OtherNetworkRules.droppedSet, in: table.name)) ?? []).joined())
        }
    }

    /// The packets that a network's table has dropped since it was written.
    package static func drops(
        in network: IPv4Block, of instance: Instance
    ) throws(FirewallError) -> [PacketFilter.Drop: UInt64] {
        var counters: [(name: String, packets: UInt64)] = []
        for family in IPFamily.allCases {
            let table = try RulesTable.own(of: instance, in: network, family).listing?.table
            do { counters += try table?.counters() ?? [] } catch { throw .failed("\(error)") }
        }
        return counters.reduce(into: [:]) { drops, counter in
            if let reason = PacketFilter.Drop(rawValue: counter.name) { drops[reason, default: 0] &+= counter.packets }
        }
    }
}

extension IPTables.Rule {
    /// Tells the owner that Felt's rules do not stand behind this incomplete rule. Runs nft for its text.
    fileprivate func skipping(in family: IPFamily) -> String {
        let (place, end) = ([family.keyword, table, String(chain)], " # handle \(incompleteHandle ?? 0)")
        let listing = try? FirewallCommand.run(["nft", "--handle", "--stateless", "list", "chain"] + place)
        let line = listing?.split(separator: "\n").first { $0.hasSuffix(end) }
        let name = line.map { "`\($0.dropLast(end.count).drop(while: \.isWhitespace))`" } ?? "with\(end.dropFirst(2))"
        return "feltd cannot copy your rule \(name) in \(place.joined(separator: " ")), and an earlier rule may drop "
            + "Felt's packets; so members pass without it, and other hosts may not reach containers; move it to an "
            + "nftables table of your own"
    }
}
