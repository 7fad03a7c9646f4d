internal import Addressing

/// Places Felt's accept rules in a built-in chain of iptables, so that they skip none of the owner's rules that win.
///
/// A packet with an end outside the cluster is the owner's decision: Felt overrides only the policy, or an unconditional
/// refusal that acts as one. Between members, only those rules win that name something of Felt's, and those in
/// `DOCKER-USER` and of `ufw route`. The drops that runtimes generate never win.
///
/// iptables cannot skip a single rule. So Felt's rules stand as late as they can, and if winning rules still follow, the
/// packets pass a copy of those first. The copy has the runtimes' accept rules too, so that a rule behind them refuses
/// no more than it does without Felt. An incomplete rule cannot be copied, so Felt's rules stand behind it.
struct OwnerRules {
    /// The packets that Felt lets through, as conditions in the format of iptables-save.
    struct Packets {
        /// Packets that may or may not be between members.
        var ofAnyone: [String] = []
        /// Packets that always have an end outside the cluster.
        var ofOutsiders: [String] = []
        /// Containers' answers. They are like `ofAnyone`, but no runtime drops them.
        var answers: [String] = []
        /// Containers' packets to the outside, and the answers. Their rules override nothing but the policy.
        var wayOut: [String] = []
        /// Packets like those of `wayOut`, but their rules stand even while the policy accepts, because Docker changes
        /// the policy when it starts.
        var lastingWayOut: [String] = []
        /// The conditions of `lastingWayOut` that also match packets between members, which pass as early as any.
        var ofMembers: [String] = []
        /// Docker drops these, and Felt must not accept them earlier.
        var isolated: [String] = []
        /// The interfaces between which containers' packets are forwarded.
        var ways: [IPTables.Way] = []
    }

    /// Packets for this machine, and the target that accepts them.
    typealias Opening = (condition: String, target: String)

    /// The owner's refusals that a copy includes.
    private enum Selection {
        case all
        case betweenMembers
        case allButPolicy
        case ofUFWRoute
    }

    /// A copied rule, without the name of its chain.
    private struct Copy: Equatable {
        var text: String
        var mayRefuse: Bool
    }

    private let base: String
    private let table: String
    private let dropsByDefault: Bool
    private let network: AnyIPBlock
    /// Whether a rule names something of Felt's, and so wins between members.
    private let namesFelt: (IPTables.Rule) -> Bool
    private var authors: RuleAuthors
    /// The position of the first rule that a runtime has generated.
    private var runtimesStart = 0
    /// Whether a winning chain is called behind that rule. It also judges the packets that the runtime accepts.
    private var hasWinnerBehindRuntimes = false
    /// Whether another refusal of the owner's stands there. If not, no copy needs the runtimes' rules.
    private var hasRefusalBehindRuntimes = false
    /// The target that replaces ACCEPT in the copies of the runtimes' rules. Nil until it is needed.
    private var runtimesAcceptance: String?
    private var copiedChains: [Selection: [Substring: Copy?]] = [:]

    /// The comment of a copy's first rule. The name of the original follows.
    fileprivate static let origin = "copy of "

    init(
        of base: String, in table: String, _ tables: IPTables, network: AnyIPBlock,
        namesFelt: @escaping (IPTables.Rule) -> Bool
    ) {
        self.base = base
        self.table = table
        self.network = network
        self.namesFelt = namesFelt
        dropsByDefault = tables.chains[table]?[base] == "DROP"
        authors = RuleAuthors(of: table, tables)
        runtimesStart = rules.firstIndex { authors.summary(of: $0).isGenerated } ?? rules.count
        for rule in rules.dropFirst(runtimesStart) {
            let summary = authors.summary(of: rule)
            if rule.target == "DOCKER-USER", summary.hasOwnersRefusal {
                // Another runtime has put its rules above Docker's, so the packets that it accepts never get there.
                hasRefusalBehindRuntimes = true
            } else if rule.callsWinningChain {
                hasWinnerBehindRuntimes = true
            } else if summary.hasOwnersRefusal, summary.hasWrittenRule {
                hasRefusalBehindRuntimes = true
            }
        }
    }

    private var rules: [IPTables.Rule] { authors[Substring(base)] }

    /// Places the rules for forwarded packets.
    /// - Parameter members: the members' own addresses. It is called only if they matter.
    mutating func admit(_ packets: Packets, members: () -> [AnyIPAddress], into wanted: inout IPTables.Wanted) {
        let policy = positionBeforePolicy()
        guard let obstacle = [firstObstacleForMembers(&wanted), policy].compactMap(\.self).min() else { return }
        let dockerUser = rules.prefix(obstacle).firstIndex { $0.target == "DOCKER-USER" && $0.isUnconditional }
        let early = dockerUser.map { $0 + 1 } ?? obstacle
        let floor = positionBehindIncompleteRules()
        let first = early < floor && !mayStopMembers(packets, among: early..<floor) ? floor : early
        wanted.skipped += incompleteRules(among: rules.dropFirst(first))
        if early < first, let detour = detour(around: early..<first, &wanted) {
            let target = filter(members(), to: detour, &wanted)
            wanted.add(packets.isolated, to: "DROP", in: base, of: table, at: early...early)
            let conditions = packets.ofAnyone + packets.ofMembers + packets.answers
            wanted.add(conditions, to: target, in: base, of: table, at: early...early)
        }

        let forMembers = acceptance(from: first, .betweenMembers, &wanted)
        let treatsAllAlike = first >= floor && forMembers == acceptance(from: first, .allButPolicy, &wanted)
        let conditions = packets.ofAnyone + packets.answers + (treatsAllAlike ? packets.ofOutsiders : packets.ofMembers)
        let target = treatsAllAlike ? forMembers : filter(members(), to: forMembers, &wanted)
        var places = [(base, tolerated(from: first))]
        // Docker moves its own rules to the top, and only this chain stays before them. Other firewalls save and load it
        // alone, so it must lead to no chain of Felt's.
        if dockerUser != nil, first == early, target == "ACCEPT" {
            let last = authors["DOCKER-USER"].lastIndex { !$0.isUnconditional || $0.target != "RETURN" }
            let end = last.map { $0 + 1 } ?? 0
            places.append(("DOCKER-USER", end...end))
        }
        for (chain, positions) in places {
            wanted.add(packets.isolated, to: "DROP", in: chain, of: table, at: positions)
            wanted.add(conditions, to: target, in: chain, of: table, at: positions)
        }

        let generatedRefusal = rules.firstIndex { authors.summary(of: $0).hasGeneratedRefusal }
        if !treatsAllAlike, let refusal = [generatedRefusal, policy].compactMap(\.self).min() {
            let position = max(refusal, floor)
            let target = acceptance(from: position, .allButPolicy, &wanted)
            let positions = tolerated(from: position)
            wanted.add(packets.ofAnyone + packets.ofOutsiders, to: target, in: base, of: table, at: positions)
        }
        if let policy {
            let last = max(policy, floor)
            var outward = forWayOut
            let target = outward.acceptance(from: last, .allButPolicy, &wanted)
            let conditions = (treatsAllAlike ? [] : packets.answers) + packets.wayOut + packets.lastingWayOut
            wanted.add(conditions, to: target, in: base, of: table, at: last < rules.count ? last...last : toleratedEnd)
        } else {
            wanted.add(packets.lastingWayOut, in: base, of: table, at: toleratedEnd)
        }
    }

    /// Places rules for packets to Felt's ports, behind the owner's rules that refuse those by number. If another of the
    /// owner's refusals comes first, the packets pass a copy instead.
    /// - Parameter current: the position of Felt's rules now. The owner has put the rules above it there on purpose.
    mutating func admit(_ openings: [Opening], from current: Int, into wanted: inout IPTables.Wanted) {
        let last = rules.lastIndex { rule in
            authors.reached(from: [rule]) { _ in true }.contains { $0.target != "ACCEPT" && namesFelt($0) }
        }
        let behind = last.map { $0 + 1 } ?? 0
        let obstacle = (min(current, behind)..<behind).first { index in
            let unnamed = authors.reached(from: [rules[index]]) { !namesFelt($0) }
            return unnamed.contains { $0.refuses && !$0.comesWithUFW }
        }
        for (condition, target) in openings {
            guard let obstacle, incompleteRules(among: rules[obstacle..<behind]).isEmpty else {
                wanted.add([condition], to: target, in: base, at: behind...rules.count)
                continue
            }
            let copy = acceptance(from: obstacle, .betweenMembers, by: target, &wanted)
            wanted.add([condition], to: copy, in: base, at: obstacle...obstacle)
        }
    }

    /// A variant of this value for containers' packets to the outside. There, a packet that a runtime accepts passes no
    /// chain behind that runtime's rules, as without Felt.
    private var forWayOut: OwnerRules {
        var outward = self
        outward.hasRefusalBehindRuntimes = hasRefusalBehindRuntimes || hasWinnerBehindRuntimes
        outward.hasWinnerBehindRuntimes = false
        outward.copiedChains = [:]
        return outward
    }

    // MARK: Positions

    /// Returns the position at which Felt's rules precede the chain's policy and its log rules. Nil if the chain
    /// accepts the packets that no rule refuses.
    private mutating func positionBeforePolicy() -> Int? {
        let chain = Substring(base)
        let policies = [
            authors.policyRule(in: chain), authors.ufwPolicy(in: chain), dropsByDefault ? rules.count : nil,
        ]
        guard let policy = policies.compactMap(\.self).min() else { return nil }
        // These lead straight to the policy.
        let exit = rules.firstIndex(where: \.leavesChain) ?? policy
        var position = min(policy, exit)
        // The log rules before a policy are meant for what it drops.
        for (index, rule) in rules.prefix(position).enumerated().reversed() {
            let summary = authors.summary(of: rule)
            if summary.hasOwnersDecision || summary.isGenerated || rule.callsWinningChain { break }
            if summary.hasOwnersRule { position = index }
        }
        return position
    }

    /// The first rule that a runtime has generated, or that must not refuse members' packets.
    private mutating func firstObstacleForMembers(_ wanted: inout IPTables.Wanted) -> Int? {
        rules.firstIndex { rule in
            authors.summary(of: rule).isGenerated || copy(rule, .betweenMembers, &wanted) != copy(rule, .all, &wanted)
        }
    }

    /// The first position behind all incomplete rules that come before the policy.
    private mutating func positionBehindIncompleteRules() -> Int {
        let end = authors.policyRule(in: base[...]).map { $0 + 1 } ?? rules.count
        let last = rules.prefix(end).lastIndex { !incompleteRules(among: [$0]).isEmpty }
        return last.map { $0 + 1 } ?? 0
    }

    /// Leaves out the winning chains, which a copy calls itself.
    private func incompleteRules(among rules: some Sequence<IPTables.Rule>) -> [IPTables.Rule] {
        authors.reached(from: rules) { $0.isIncomplete || !$0.callsWinningChain }.filter(\.isIncomplete)
    }

    /// Whether a runtime's rule or the policy may decide about members' packets at one of these positions.
    private mutating func mayStopMembers(_ packets: Packets, among positions: Range<Int>) -> Bool {
        if let policy = authors.policyRule(in: base[...]), positions.contains(policy) { return true }
        func decides(_ rule: IPTables.Rule) -> Bool {
            let isolates = packets.isolated.contains(rule.conditions.joined(separator: " "))
            // A runtime that accepts a packet would keep it from the winning chains behind.
            let skipsWinners = hasWinnerBehindRuntimes && rule.target == "ACCEPT"
            return authors.isGenerated(rule) && !isolates && (rule.refuses || skipsWinners)
        }
        return packets.ways.contains { way in
            authors.reached(from: rules[positions]) { $0.mayMatch(way) && !$0.callsWinningChain }
                .contains(where: decides)
        }
    }

    /// Calico and kube-router put their rules first again and again, so Felt's may stay behind those.
    private mutating func tolerated(from position: Int) -> ClosedRange<Int> {
        guard position < rules.count else { return toleratedEnd }
        let ahead = Array(rules.dropFirst(position)).prefix { rule in
            let summary = authors.summary(of: rule)
            return summary.isGenerated && !summary.hasOwnersRule && !authors.isDockers(rule)
        }
        return position...position + ahead.count
    }

    /// The end of the chain. Calico and kube-router also keep rules last, so Felt's may stay above those.
    private var toleratedEnd: ClosedRange<Int> {
        let behind = rules.reversed().prefix { authors.isGenerated($0) && authors.callee(of: $0) == nil && !$0.refuses }
        return (rules.count - behind.count)...rules.count
    }

    // MARK: Felt's chains

    /// A target that passes on only the packets between members.
    private func filter(_ members: [AnyIPAddress], to target: String, _ wanted: inout IPTables.Wanted) -> String {
        var rules = ["-s \(network) -d \(network) \(wanted.mark) -j \(target)"]
        for (container, machine) in [("-d", "-s"), ("-s", "-d")] where !members.isEmpty {
            let list = wanted.chain(members.map { "\(machine) \($0) -j \(target)" }, of: table)
            rules.append("\(container) \(network) \(wanted.mark) -j \(list)")
        }
        return wanted.chain(rules, of: table)
    }

    /// A target that accepts only those packets of members which one of the owner's rules at these positions would refuse
    /// or send to the policy. The others go on to the incomplete rules behind. Nil if there is no such rule.
    private mutating func detour(around positions: Range<Int>, _ wanted: inout IPTables.Wanted) -> String? {
        let accepting = acceptance(from: positions.lowerBound, .betweenMembers, &wanted)
        var detours: [Substring: String?] = [:]
        func target(for rule: IPTables.Rule) -> String? {
            guard !rule.isIncomplete else { return nil }
            if rule.chain == base, rule.leavesChain { return accepting }
            guard !rule.callsWinningChain, !namesFelt(rule) else { return nil }
            guard let callee = authors.callee(of: rule) else {
                return rule.refuses && !authors.isGenerated(rule) ? accepting : nil
            }
            if let known = detours[callee] { return known }
            // This would also end a loop.
            detours.updateValue(nil, forKey: callee)
            let name = chain(for: authors[callee][...])
            detours.updateValue(name, forKey: callee)
            return name
        }
        func chain(for rules: ArraySlice<IPTables.Rule>) -> String? {
            let copies = rules.compactMap { rule in
                target(for: rule).map { (rule.conditions + ["-j", $0[...]]).joined(separator: " ") }
            }
            return copies.isEmpty ? nil : wanted.chain(copies, of: table)
        }
        return chain(for: rules[positions])
    }

    /// A target that accepts a packet, unless a selected rule at this position or later refuses it.
    /// - Parameter verdict: the target for the packets that pass.
    private mutating func acceptance(
        from position: Int, _ selection: Selection, by verdict: String = "ACCEPT", _ wanted: inout IPTables.Wanted
    ) -> String {
        let copies = rules.dropFirst(position).compactMap { copy($0, selection, &wanted) }
        guard let last = copies.lastIndex(where: \.mayRefuse) else { return verdict }
        let chain = wanted.chain([Self.heading(base)] + copies[...last].map(\.text), of: table)
        return wanted.chain(["\(wanted.mark) -j \(chain)", "\(wanted.mark) -j \(verdict)"], of: table)
    }

    /// Returns the rule as a copied chain has it. Nil if the rule is left out.
    private mutating func copy(_ rule: IPTables.Rule, _ selection: Selection, _ wanted: inout IPTables.Wanted) -> Copy?
    {
        guard !rule.isIncomplete else { return nil }
        let wins =
            switch selection {
            case .all: true
            case .betweenMembers: namesFelt(rule)
            case .allButPolicy: !rule.isUnconditional || rule.refuses && !rule.actsAsPolicy
            case .ofUFWRoute: false
            }
        let selection = wins ? .all : selection
        let words = rule.words.dropFirst()
        guard let callee = authors.callee(of: rule) else {
            if authors.isGenerated(rule) { return selection == .ofUFWRoute ? nil : copy(generated: rule, &wanted) }
            if rule.refuses && selection != .all || words.isEmpty { return nil }
            return Copy(text: words.joined(separator: " "), mayRefuse: rule.refuses)
        }
        // The copy calls such a chain itself.
        if rule.callsWinningChain, selection != .ofUFWRoute || callee != "DOCKER-USER" {
            return Copy(text: words.joined(separator: " "), mayRefuse: true)
        }
        guard let chain = copy(chain: callee, selection, &wanted) else {
            // Even an empty chain ends the one that goes to it.
            guard rule.isGoto else { return nil }
            return Copy(text: (words.dropLast(2) + ["-j", "RETURN"]).joined(separator: " "), mayRefuse: false)
        }
        return Copy(text: words.dropLast().joined(separator: " ") + " " + chain.text, mayRefuse: chain.mayRefuse)
    }

    /// A packet that a runtime accepts still has to pass `ufw route`, unless the owner's rules let it skip that.
    private mutating func copy(generated rule: IPTables.Rule, _ wanted: inout IPTables.Wanted) -> Copy? {
        guard hasRefusalBehindRuntimes, authors.mayShadowOwnersRules(rule) else { return nil }
        var words = rule.words.dropFirst().map(String.init)
        if rule.target == "ACCEPT", hasWinnerBehindRuntimes {
            let target = runtimesAcceptance ?? acceptance(from: runtimesStart, .ofUFWRoute, &wanted)
            words[words.count - 1] = target
            runtimesAcceptance = target
        }
        return Copy(text: words.joined(separator: " "), mayRefuse: false)
    }

    /// - Returns: the name of the copy as its text. Nil if it would be empty.
    private mutating func copy(chain: Substring, _ selection: Selection, _ wanted: inout IPTables.Wanted) -> Copy? {
        if let known = copiedChains[selection]?[chain] { return known }
        // This would also end a loop.
        copiedChains[selection, default: [:]].updateValue(nil, forKey: chain)
        var copies = authors[chain].compactMap { copy($0, selection, &wanted) }
        while copies.last?.text.hasSuffix("-j RETURN") == true { copies.removeLast() }
        guard !copies.isEmpty else { return nil }
        let name = wanted.chain([Self.heading(String(chain))] + copies.map(\.text), of: table)
        let copied = Copy(text: name, mayRefuse: copies.contains(where: \.mayRefuse))
        copiedChains[selection]?[chain] = copied
        return copied
    }

    private static func heading(_ chain: String) -> String {
        "-m comment --comment \"\(origin)\(chain.filter { $0 != "\"" && $0 != "\\" })\""
    }
}

/// Felt's copies of the owner's chains for IPv4.
package struct CopiedChains: Sendable {
    private var originals: [String: String] = [:]

    init(_ tables: IPTables) {
        for rule in tables.rules where IPTables.isFelts(chain: rule.chain) && rule.target == nil {
            guard let comment = rule.comment, comment.hasPrefix(OwnerRules.origin) else { continue }
            originals[String(rule.chain)] = String(comment.dropFirst(OwnerRules.origin.count).dropLast())
        }
    }

    /// Runs iptables-save.
    package static func read() throws(FirewallError) -> CopiedChains { CopiedChains(try IPTables.read()) }

    /// The owner's chain, if this one is a copy.
    package func original(of chain: String) -> String? { originals[chain] }
}
