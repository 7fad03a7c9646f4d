internal import Addressing
internal import Netlink
internal import POSIX
internal import Synchronization

/// Keeps the table of `TrafficRules` in place, whatever nft does.
///
/// nft loads the table as planned. If nft is old or missing, crashes, hangs or refuses a rule, feltd writes a fallback
/// over netlink: the same rules without `PacketFilter.pairsSenders`. That also shows which parts the kernel refuses. If
/// the filter can do without them, they are left out, and nft tries again.
struct TrafficTableDriver {
    struct Outcome {
        var isChanged = false
        /// Whether the kernel's table lacks the planned pairs of senders and sources.
        var lacksPairs = false
        /// Whether the table could be written only without the devices, which must then get no routes.
        var lacksDevices = false
        /// Why the table is weaker than planned. Nil if it is not, or if nft is only too old for the pairs.
        var problem: FirewallError?
    }

    /// How long nft may keep a machine without its rules. Then the fallback stands in while nft gets more time.
    static let timeout = Duration.seconds(2)
    static let lossOfPairs = "a member can send from another member's addresses"

    private let instance: Instance
    private let members: MemberSets
    private let bridges: TrustedBridges
    /// The parts that this kernel has refused.
    private var unsupported: Set<TableDraft.Part> = []
    /// The rules as the kernel listed them after the last check. Comments alone would hide an edit.
    private var placed: [IPFamily: [FirewallTable.Rule]] = [:]
    /// The guests' block at the last change of the table.
    private var guestBlock: IPv4Block?
    let rescue: TableRescue
    /// The table for IPv4. Nil unless it has all of its `ConnectionCounters`.
    private(set) var countingTable: FirewallTable?
    /// The nft script of each family that felt-guard.service loads at boot.
    private(set) var bootScripts: [IPFamily: String] = [:]

    init(instance: Instance, members: MemberSets, bridges: TrustedBridges = TrustedBridges()) {
        self.instance = instance
        self.members = members
        self.bridges = bridges
        rescue = TableRescue(members: members, bridges: bridges)
    }

    /// - Throws: if the kernel has neither the table nor its fallback.
    mutating func keep(_ rules: TrafficRules) throws(FirewallError) -> Outcome {
        do {
            return try keepWhole(rules)
        } catch {
            guard case .unfiltered(let cause) = error, rules.guests?.devices.isEmpty == false else { throw error }
            // No part of a device's rules can be left out, because the rest would open more than its services.
            var reduced = rules
            reduced.guests = rules.guests?.withoutDevices
            reduced.filter?.callers = []
            var outcome = try keepWhole(reduced)
            outcome.lacksDevices = true
            outcome.problem = .weakened(cause, losses: ["this machine's devices are cut off"])
            return outcome
        }
    }

    private mutating func keepWhole(_ rules: TrafficRules) throws(FirewallError) -> Outcome {
        let family = rules.network.family
        var table = try RulesTable.own(of: instance, in: rules.identity, family)
        let hadDevices = table.listing?.hasDevices == true
        if let previous = placed[family], previous != table.listing?.rules { table.listing = nil }
        // Listing the flows walks the kernel's whole table, even if it is empty, as after a boot.
        let hadFlows = KernelSetting(name: "netfilter/nf_conntrack_count").value ?? 0 > 0
        var outcome = try place(rules, in: table)
        rescue.expect(fallback(for: rules), as: table.name, in: family)
        placed[family] = (outcome.isChanged ? try TableListing.read(table.name, family) : table.listing)?.rules
        // The flows end by themselves on a kernel that cannot list them.
        if outcome.isChanged, rules.masquerades, hadFlows, let subnet = rules.ownSubnet,
            var socket = try? FirewallSocket(family)
        {
            try? socket.forgetUnansweredFlows(from: subnet, leaving: rules.network)
        }
        if outcome.isChanged, hadFlows, hadDevices || rules.guests?.devices.isEmpty == false {
            do { try forgetFlowsOfDevices(contradicting: rules) } catch {
                // The chain of the remaining devices drops such flows anyway.
                let problem = FirewallError.failed("a removed device's open connections may go on: \(error)")
                if rules.guests?.devices.isEmpty != false { outcome.problem = outcome.problem ?? problem }
            }
        }
        if family == .v4 {
            guestBlock = rules.guests?.block
            let countsAll = unsupported.allSatisfy(\.rewritesPackets)
            countingTable = countsAll ? FirewallTable(family: FirewallTable.ipv4, name: table.name) : nil
        }
        outcome.problem = outcome.problem ?? loss(in: rules)
        bootScripts[family] = rules.contentsAtBoot?.leavingOut(unsupported).script(for: table.name) ?? ""
        return outcome
    }

    private func forgetFlowsOfDevices(contradicting rules: TrafficRules) throws(NetlinkError) {
        let blocks = [guestBlock, rules.ownSubnet?.v4?.guestBlock].compactMap(\.self)
        var socket = try FirewallSocket(.v4)
        try socket.forgetFlows { $0.contradicts(rules.guests, in: blocks) }
    }

    /// Call this when the table of a family is no longer wanted.
    mutating func forget(_ family: IPFamily) {
        try? members[family].keep([], in: "")
        rescue.forget(family)
        bootScripts[family] = nil
        placed[family] = nil
    }

    private mutating func place(_ rules: TrafficRules, in table: RulesTable) throws(FirewallError) -> Outcome {
        let (members, bridges, rescue) = (members[rules.network.family], bridges, rescue)
        var planned = rules.contents.leavingOut(unsupported)
        func keepSets(of contents: TableContents) throws(FirewallError) {
            bridges.keep(in: FirewallTable(family: UInt8(rules.network.family.number), name: table.name))
            do { try members.keep(contents.sets, in: table.name) } catch { throw .failed("\(error)") }
        }
        func load(timeout: Duration?) -> FirewallError? {
            do {
                let elements = members.words(for: planned.sets, replacing: table.name)
                try planned.load(as: table.name, bridges: bridges.names, members: elements, timeout: timeout)
                return nil
            } catch {
                return error
            }
        }
        if table.listing.map(planned.matches) == true {
            try keepSets(of: planned)
            return Outcome()
        }
        let hasFallback = table.listing.map(fallback(for: rules).matches) == true
        func relyOnFallback(_ contents: TableContents) throws(FirewallError) {
            try keepSets(of: contents)
            rescue.expect(contents, as: table.name, in: rules.network.family)
        }
        if hasFallback { try relyOnFallback(fallback(for: rules)) }
        var failure = load(timeout: hasFallback ? nil : Self.timeout)
        if let cause = failure, !hasFallback {
            do { try writeFallback(for: rules, as: table.name) } catch {
                throw .unfiltered(FirewallTable.isUnsupported ? .noNFTables : .failed("\(cause); \(error)"))
            }
            try relyOnFallback(fallback(for: rules))
            let refused = planned
            planned = planned.leavingOut(unsupported)
            if cause == .hung("nft") && fallback(for: rules) != planned || planned != refused {
                failure = load(timeout: nil)
            }
        }
        guard let failure else {
            try keepSets(of: planned)
            return Outcome(isChanged: true)
        }
        return outcomeOfFallback(for: rules, as: table.name, because: failure, isNew: !hasFallback)
    }

    // MARK: The fallback

    private func fallback(for rules: TrafficRules) -> TableContents { rules.unpaired.contents.leavingOut(unsupported) }

    private mutating func writeFallback(for rules: TrafficRules, as table: String) throws(TableDraft.Failure) {
        let members = members[rules.network.family]
        /// The rule whose refusal has been put down to its counters, without them.
        var suspect: TableDraft.Part?
        while true {
            let contents = fallback(for: rules)
            do {
                return try contents.write(as: table, bridges: bridges.names) {
                    members.elements(of: $0, replacing: table).flatMap(\.self)
                }
            } catch {
                guard var part = error.part else { throw error }
                if part == suspect { unsupported.remove(.counters) }
                if case .rule(let rule) = part, rule.contains("counter name") {
                    suspect = .rule(contents.uncounted(rule))
                    part = .counters
                }
                let isSpared =
                    part == .counters || part.rewritesPackets || error.isUnsupported && contents.canSpare(part)
                guard isSpared, unsupported.insert(part).inserted else { throw error }
            }
        }
    }

    private func outcomeOfFallback(
        for rules: TrafficRules, as table: String, because cause: FirewallError, isNew: Bool
    ) -> Outcome {
        var outcome = Outcome(isChanged: isNew, lacksPairs: rules.contents.sets.contains(where: \.hasPairs))
        // The table of the allow rules has pairs of its own.
        guard outcome.lacksPairs, rules.filter?.vouchesForSources == false else { return outcome }
        let isOnlyOld = cause.isRefusal && FirewallCommand.accepts(fallback(for: rules).script(for: table))
        if !isOnlyOld { outcome.problem = .weakened(cause, losses: [Self.lossOfPairs]) }
        return outcome
    }

    /// Returns an error that says what does not work without the parts that the kernel has refused. The machine can do
    /// without counters, moved flows and clamped segments.
    private func loss(in rules: TrafficRules) -> FirewallError? {
        guard !unsupported.isEmpty else { return nil }
        var needed = rules
        needed.counters = nil
        needed.movedFlows = []
        needed.filter?.clampsSegments = false
        let (whole, written) = (needed.contents, needed.contents.leavingOut(unsupported.subtracting([.counters])))
        let incomplete = whole.chains.filter { !written.chains.contains($0) }.map(\.name)
            .filter { $0 != PacketFilter.untranslatingChain }
        guard !incomplete.isEmpty else { return nil }
        guard incomplete.allSatisfy({ $0.hasPrefix("wireguard_") }) else {
            return .failed(
                "strangers stay out, but the kernel lacks a module for the chains \(incomplete.joined(separator: ", "))"
            )
        }
        return .failed(
            "this kernel does not let feltd rewrite packets, as in an unprivileged container, so WireGuard cannot share "
                + "gossip's port; give feltd --wireguard-port 51820")
    }
}

/// Puts the fallback in place of a table that is removed while its driver waits for a tool. The next check, which the
/// removal has caused, sees to the rest.
final class TableRescue: Sendable {
    private let members: MemberSets
    private let bridges: TrustedBridges
    private let tables = Mutex<[IPFamily: (name: String, fallback: TableContents)]>([:])

    init(members: MemberSets, bridges: TrustedBridges) {
        self.members = members
        self.bridges = bridges
    }

    func expect(_ fallback: TableContents, as name: String, in family: IPFamily) {
        tables.withLock { $0[family] = (name, fallback) }
    }

    func forget(_ family: IPFamily) { tables.withLock { $0[family] = nil } }

    /// - Returns: whether a table was lost.
    func restoreLostTables() -> Bool {
        var wasLost = false
        for (family, table) in tables.withLock({ $0 })
        where table.fallback.chains.contains(where: { !$0.rules.isEmpty }) {
            guard (try? FirewallTable(family: UInt8(family.number), name: table.name).rules()) == [] else { continue }
            wasLost = true
            let members = members[family]
            try? table.fallback.write(as: table.name, bridges: bridges.names) {
                members.elements(of: $0, replacing: table.name).flatMap(\.self)
            }
            try? members.keep(table.fallback.sets, in: table.name)
        }
        return wasLost
    }
}

extension TrafficRules {
    /// Whether the kernel takes rules that change packets, which a shared port needs. Since Linux 7.1, it takes none in
    /// a user namespace.
    package static var mayRewritePackets: Bool {
        // The initial user namespace maps every ID. It is spared the trial, which would delay each start.
        if (try? Files.read("/proc/self/uid_map"))?.contains("4294967295".utf8) == true { return true }
        var draft = TableDraft(FirewallTable(family: FirewallTable.ipv4, name: "felt-test"), replaces: false)
        do {
            try draft.addChain("test", hook: nil)
            try draft.addRule("udp sport set 1", to: "test", comment: "test")
            draft.discard()
            try draft.write()
            return true
        } catch {
            return error.part?.rewritesPackets != true
        }
    }

    fileprivate var unpaired: TrafficRules {
        var rules = self
        rules.filter?.pairsSenders = false
        return rules
    }

    /// The rules that hold back cleartext. Nil if none has to be. Their sets are empty, so they need no pairs.
    fileprivate var contentsAtBoot: TableContents? {
        guard var filter = unpaired.filter, filter.ingress.isFenced else { return nil }
        filter.clampsSegments = false
        filter.callers = []
        let interfaces = Interfaces(
            uplinks: interfaces.uplinks, uplinkBridges: interfaces.uplinkBridges, sideBridges: interfaces.sideBridges,
            stackedExits: interfaces.stackedExits, bareStacks: interfaces.bareStacks,
            recognisesBridged: interfaces.recognisesBridged, overlaps: interfaces.overlaps)
        var contents = TrafficRules(identity: identity, network: network, filter: filter, interfaces: interfaces)
            .contents
        if !filter.guardsExits { contents.chains.append(filter.leaving(interfaces)) }
        return contents
    }
}

extension TableContents {
    /// Whether the table keeps out as many strangers without this part.
    fileprivate func canSpare(_ part: TableDraft.Part) -> Bool {
        switch part {
        case .counters: true
        case .chain(let name): chains.contains { $0.name == name && $0.hook?.hasPrefix("nat ") == true }
        case .rule(let rule) where rule.hasPrefix(PacketFilter.isSizeError): true
        case .rule(let rule): !rule.hasSuffix("drop") && (!rule.contains("goto ") || leadsOnlyToCounters(rule))
        }
    }

    private func leadsOnlyToCounters(_ rule: String) -> Bool {
        chains.contains { rule.hasSuffix("goto \($0.name)") && $0.rules.allSatisfy { $0.hasSuffix("return") } }
    }

    /// The rule without its counters. A refused rule is known by this text, whether or not counters are left out.
    fileprivate func uncounted(_ rule: String) -> String {
        guard rule.contains("counter name") else { return rule }
        return counters.reduce(rule) { $0.replacing("counter name \"\($1)\" ", with: "") }
    }

    func leavingOut(_ parts: Set<TableDraft.Part>) -> TableContents {
        guard !parts.isEmpty else { return self }
        var contents = self
        contents.chains.removeAll { parts.contains(.chain($0.name)) }
        for index in contents.chains.indices {
            let kept = contents.chains[index].rules.filter { !parts.contains(.rule(uncounted($0))) }
            contents.chains[index].rules = parts.contains(.counters) ? kept.map(uncounted) : kept
        }
        if parts.contains(.counters) { contents.counters = [] }
        return contents
    }
}

extension TableDraft.Part {
    /// Whether the part is a rule that changes packets. Since Linux 7.1, a user namespace may load no such rule.
    fileprivate var rewritesPackets: Bool { if case .rule(let rule) = self { rule.contains(" set ") } else { false } }
}

/// The nftables table of one network.
struct RulesTable {
    var name: String
    /// The table's contents in the kernel. Nil if there is no table.
    var listing: TableListing?

    /// The tables of all Felt networks.
    static func names(_ family: IPFamily) -> [String] {
        ((try? FirewallTable.all()) ?? []).filter { $0.isOwn && $0.family == family.number }.map(\.name)
    }

    /// The tables with which the image's felt-guard confines containers at a boot. They name no network.
    static func confinement(of instance: Instance) throws(FirewallError) -> [TableListing] {
        var tables: [TableListing] = []
        for family in IPFamily.allCases where names(family).contains(instance.table) {
            guard let listing = try TableListing.read(instance.table, family), listing.network == nil,
                listing.chains.map(\.name).sorted() == ["arriving", "leaving"]
            else { continue }
            tables.append(listing)
        }
        return tables
    }

    /// The instance's table. If another unnamed network has taken that, a table with this network's name. A table
    /// without rules belongs to nobody.
    static func own(of instance: Instance, in network: IPv4Block?, _ family: IPFamily = .v4) throws(FirewallError)
        -> RulesTable
    {
        let common = RulesTable(name: instance.table, listing: try TableListing.read(instance.table, family))
        guard instance == .unnamed, let network else { return common }
        let name = "\(instance.table)-\(network.base)-\(network.prefixLength)"
        if let listing = try TableListing.read(name, family) { return RulesTable(name: name, listing: listing) }
        return common.listing?.network?.overlaps(network) == false ? RulesTable(name: name, listing: nil) : common
    }
}
