internal import Addressing

/// Tells the owner's rules in one table of iptables from those that container runtimes generate.
struct RuleAuthors {
    /// The effects of a rule and of all chains to which it leads.
    struct Summary {
        var isGenerated = false
        var hasGeneratedRefusal = false
        var hasOwnersRule = false
        /// Whether an owner's rule does more than log.
        var hasOwnersDecision = false
        var hasOwnersRefusal = false
        /// Whether an owner's rule is not one of those that ufw comes with.
        var hasWrittenRule = false
    }

    private let rules: [Substring: [IPTables.Rule]]
    private let chains: [String: String]
    /// Docker before 28 writes the rules for these into FORWARD itself.
    private let dockerBridges: Set<Substring>
    private var policyRules: [Substring: Int?] = [:]
    private var summaries: [Substring: Summary] = [:]

    /// The chains whose rules all take precedence over Felt's, even between members.
    static let winningChains: Set<Substring> = ["DOCKER-USER", "ufw-before-forward", "ufw6-before-forward"]

    /// How the names of generated chains begin. Owners also choose names such as DOCKER-BLOCK, and `DOCKER-USER` and
    /// `CNI-ADMIN` are left to them.
    private static let runtimeChains = [
        "DOCKER-FORWARD", "DOCKER-BRIDGE", "DOCKER-CT", "DOCKER-INTERNAL", "DOCKER-INGRESS", "DOCKER-ISOLATION",
        "NETAVARK_", "CNI-FORWARD", "CNI-ISOLATION", "KUBE-FORWARD", "FLANNEL-FWD",
    ]
    /// The same for Kubernetes' services and network policies.
    private static let kubernetesChains = [
        "KUBE-SERVICES", "KUBE-EXTERNAL-SERVICES", "KUBE-PROXY-", "KUBE-FIREWALL", "KUBE-NODE", "KUBE-IPVS-",
        "KUBE-SOURCE-RANGES-", "KUBE-ROUTER-", "KUBE-POD-FW-", "KUBE-NWPLCY-", "cali-", "CILIUM_", "WEAVE-",
    ]
    private static let generatedComments = ["cali:", "kube-router", "flanneld"]

    init(of table: String, _ tables: IPTables) {
        rules = Dictionary(grouping: tables.rules.filter { $0.table == table && !$0.isFelts }, by: \.chain)
        chains = tables.chains[table] ?? [:]
        dockerBridges = Set((rules["FORWARD"] ?? []).filter { $0.target == "DOCKER" }.compactMap { $0.value(of: "-o") })
    }

    /// The rules of a chain, without Felt's.
    subscript(chain: Substring) -> [IPTables.Rule] { rules[chain] ?? [] }

    /// Returns the chain to which the rule leads. Nil if the rule's target is no chain.
    func callee(of rule: IPTables.Rule) -> Substring? { rule.target.flatMap { chains[String($0)] == nil ? nil : $0 } }

    mutating func summary(of rule: IPTables.Rule) -> Summary {
        if rule.isIncomplete {
            return Summary(hasOwnersRule: true, hasOwnersDecision: true, hasOwnersRefusal: true, hasWrittenRule: true)
        }
        if let callee = callee(of: rule) { return summary(ofChain: callee) }
        if isGenerated(rule) { return Summary(isGenerated: true, hasGeneratedRefusal: rule.refuses) }
        guard rule.target != "RETURN" || !rule.conditions.isEmpty else { return Summary() }
        let onlyLogs = rule.target == "LOG" || rule.target == "NFLOG"
        return Summary(
            hasOwnersRule: true, hasOwnersDecision: !onlyLogs, hasOwnersRefusal: rule.refuses,
            hasWrittenRule: !rule.comesWithUFW)
    }

    private mutating func summary(ofChain chain: Substring) -> Summary {
        if let known = summaries[chain] { return known }
        var all = Summary(isGenerated: Self.isGenerated(chain: chain))
        // This would also end a loop.
        summaries[chain] = all
        for rule in self[chain] {
            let one = summary(of: rule)
            if one.isGenerated { all.isGenerated = true }
            if one.hasGeneratedRefusal { all.hasGeneratedRefusal = true }
            if one.hasOwnersRule { all.hasOwnersRule = true }
            if one.hasOwnersDecision { all.hasOwnersDecision = true }
            if one.hasOwnersRefusal { all.hasOwnersRefusal = true }
            if one.hasWrittenRule { all.hasWrittenRule = true }
        }
        summaries[chain] = all
        return all
    }

    /// The index of the rule that acts as a chain's policy: it refuses every packet, or leads to such a rule.
    mutating func policyRule(in chain: Substring) -> Int? {
        if let known = policyRules[chain] { return known }
        // This would also end a loop.
        policyRules.updateValue(nil, forKey: chain)
        guard !Self.winningChains.contains(chain) else { return nil }
        let index = self[chain].firstIndex { rule in
            guard rule.isUnconditional else { return false }
            if let callee = callee(of: rule) { return policyRule(in: callee) != nil }
            return rule.actsAsPolicy && !isGenerated(rule)
        }
        policyRules.updateValue(index, forKey: chain)
        return index
    }

    /// Where ufw begins to carry out its policy. It sets the chain's policy to ACCEPT for a moment when it reloads.
    func ufwPolicy(in chain: Substring) -> Int? {
        self[chain].firstIndex { $0.target == "ufw-after-logging-forward" || $0.target == "ufw6-after-logging-forward" }
    }

    /// Returns the rules of `start`, and the rules of all chains to which they lead.
    /// - Parameter follows: whether to take a rule, and enter its chain.
    func reached(from start: some Sequence<IPTables.Rule>, where follows: (IPTables.Rule) -> Bool) -> [IPTables.Rule] {
        var found = start.filter(follows)
        var entered: Set<Substring> = []
        var next = 0
        while next < found.count {
            if let chain = callee(of: found[next]), entered.insert(chain).inserted {
                found += self[chain].filter(follows)
            }
            next += 1
        }
        return found
    }

    /// Whether a program other than kube-proxy may accept a new connection from this network on one of these ways,
    /// before a rule of the owner's refuses it. A refusal that acts as the policy does not count.
    mutating func acceptsAboveRefusal(from network: AnyIPBlock, on ways: [IPTables.Way]) -> Bool {
        func mayMatch(_ rule: IPTables.Rule) -> Bool {
            guard rule.target != "KUBE-FORWARD", rule.required("--ctstate") != "RELATED,ESTABLISHED" else {
                return false
            }
            return ways.contains(where: rule.mayMatch) && rule.required(block: "-s")?.overlaps(network) != false
        }
        func accepts(_ rule: IPTables.Rule) -> Bool {
            reached(from: [rule], where: mayMatch).contains { $0.target == "ACCEPT" && isGenerated($0) }
        }
        let behind = self["FORWARD"].drop { !accepts($0) }.dropFirst()
        return behind.contains { !$0.actsAsPolicy && summary(of: $0).hasOwnersRefusal }
    }

    /// The words of the rules that runtimes have generated.
    var generatedWords: Set<Substring> { Set(rules.values.joined().filter(isGenerated).flatMap(\.words)) }

    func isGenerated(_ rule: IPTables.Rule) -> Bool {
        guard !rule.isIncomplete else { return false }
        if Self.isGenerated(chain: rule.chain) || isDockers(rule) { return true }
        return rule.comment.map { comment in Self.generatedComments.contains { comment.hasPrefix($0) } } ?? false
    }

    /// Whether a generated rule may accept a packet before the owner's later rules see it. Network policies are left
    /// out: their verdicts depend on marks, and their programs delete copies of their rules.
    func mayShadowOwnersRules(_ rule: IPTables.Rule) -> Bool {
        guard rule.target == "ACCEPT" || rule.target == "RETURN" else { return false }
        return isDockers(rule) || Self.isRuntimes(chain: rule.chain)
    }

    /// Whether the rule is one of Docker's in a built-in chain. These have no comment, so only their form tells.
    func isDockers(_ rule: IPTables.Rule) -> Bool {
        let words = rule.words.dropFirst().map(String.init)
        switch rule.chain {
        case "FORWARD":
            if let target = rule.target, target.hasPrefix("DOCKER") {
                return target == "DOCKER-USER" || Self.isRuntimes(chain: target)
            }
            guard let bridge = rule.value(of: "-i") ?? rule.value(of: "-o"), dockerBridges.contains(bridge) else {
                return false
            }
            return [
                "-o \(bridge) -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
                "-i \(bridge) ! -o \(bridge) -j ACCEPT", "-i \(bridge) -o \(bridge) -j ACCEPT",
                "-i \(bridge) -o \(bridge) -j DROP",
            ].contains(words.joined(separator: " "))
        case "PREROUTING":
            // -d CONTAINER ! -i BRIDGE -j DROP. Docker 28.0 also names a port.
            guard words.count >= 7, words[0] == "-d", words[2...3] == ["!", "-i"], rule.target == "DROP",
                rule.comment == nil, let block = try? AnyIPBlock(parsing: words[1])
            else { return false }
            return block.prefixLength == block.family.bitWidth
        default: return false
        }
    }

    fileprivate static func isGenerated(chain: Substring) -> Bool {
        isRuntimes(chain: chain) || kubernetesChains.contains { chain.hasPrefix($0) }
    }

    private static func isRuntimes(chain: Substring) -> Bool {
        chain == "DOCKER" || runtimeChains.contains { chain.hasPrefix($0) }
    }
}

extension IPTables.Rule {
    /// Whether the rule is in a chain of ufw's, other than the chains for `ufw route` and for the owner's after.rules.
    var comesWithUFW: Bool { chain.hasPrefix("ufw") && !chain.contains("-user-") && !chain.hasSuffix("-after-forward") }

    /// Whether the rule's target may drop the packet. A queue counts, because its program decides that.
    var refuses: Bool { ["DROP", "REJECT", "TARPIT", "QUEUE", "NFQUEUE"].contains(target) }

    var actsAsPolicy: Bool { isUnconditional && (target == "DROP" || target == "REJECT") }

    /// Whether a packet that it matches leaves its chain for good without a verdict.
    var leavesChain: Bool { target == "RETURN" || isGoto }

    var callsWinningChain: Bool { RuleAuthors.winningChains.contains(target ?? "") }
}

/// Answers doctor's questions about the rules that container runtimes generate.
package enum RuntimeChains {
    package static func contain(_ name: String) -> Bool { RuleAuthors.isGenerated(chain: name[...]) }

    /// Leaves out the ports that Docker accepts because they are published. Runs iptables-save.
    package static func unpublished(_ listeners: [Listener]) -> [Listener] {
        let rules = OtherFirewalls().usesTables ? (try? IPTables.read())?.others(in: "DOCKER") ?? [] : []
        return listeners.filter { listener in
            !rules.contains {
                $0.value(of: "-d") == "\(listener.address)/32" && $0.value(of: "--dport") == "\(listener.port)"
            }
        }
    }
}
