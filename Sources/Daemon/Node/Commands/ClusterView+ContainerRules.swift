internal import Access
package import Addressing
package import ControlAPI
internal import Formats
internal import Gossip
internal import Inspection
internal import LeaseLedger
internal import Names
internal import Settings

/// Rules whose receiver is a container, such as `db.hq`.
extension ClusterView {
    typealias Resolver = (String) throws -> AllowRule.Party

    /// The party that a word means, be it machines or a container.
    /// - Parameters:
    ///   - isStrict: refuses each word that could mean both. Otherwise machines win, unless a rule has the container.
    ///   - machines: finds a machine or a group.
    func party(_ text: String, isReceiver: Bool, isStrict: Bool, in given: WordIndex? = nil, machines: Resolver) throws
        -> AllowRule.Party
    {
        let found: (party: AllowRule.Party, isExact: Bool)?
        do {
            found = try container(text, in: given, machines: machines)
        } catch {
            // The part behind the dot is in doubt, which does not matter if the whole word names a machine.
            guard let plain = try meaning(of: text, machines) else { throw error }
            return plain
        }
        guard let (container, isExact) = found else { return try machines(text) }
        let plain: AllowRule.Party?
        do {
            plain = isExact ? nil : try meaning(of: text, machines)
        } catch let error as ControlError where isReceiver && error.code == .conflict {
            let exact = exactWord(forContainer: container.container ?? "", on: container.host)
            throw ControlError(
                .conflict,
                "\(quoted(text)) is or was a machine's name too; write that one's ID, or \(exact) for the container")
        }
        if let plain {
            let isInRule = roster?.rules.contains { $0.to == container } == true
            guard isReceiver, isStrict || isInRule else { return plain }
            throw ambiguity(text, between: plain, and: container)
        }
        guard isReceiver else {
            throw ControlError(
                .badRequest,
                "\(quoted(text)) is a container, and cannot be the sender: a stolen machine can call its containers "
                    + "anything; name its machine or group")
        }
        return container
    }

    /// Returns the machine or group that the word names, or nil if there is none.
    private func meaning(of text: String, _ machines: Resolver) throws -> AllowRule.Party? {
        do { return try machines(text) } catch let error as ControlError where error.code == .notFound { return nil }
    }

    /// - Returns: `isExact` if the word has a whole ID or `group:`. No machine takes such a word by calling itself so.
    func container(_ text: String, in given: WordIndex? = nil, machines: Resolver) throws -> (
        party: AllowRule.Party, isExact: Bool
    )? {
        var word = text.trimmed.lowercased()
        for ending in [".", "." + setup.configuration.instance.nameSuffix] where word.hasSuffix(ending) {
            word.removeLast(ending.count)
        }
        let parts = word.split(separator: ".", maxSplits: 1, omittingEmptySubsequences: false).map(String.init)
        guard parts.count == 2, NameLabel(parts[0])?.description == parts[0] else { return nil }
        let place = parts[1]
        let labelled = try wordIndex(given).names(labelled: place)
        let spellings = [place == Self.groupPrefix + "all" ? "all" : place] + (labelled.count == 1 ? labelled : [])
        for spelling in spellings {
            guard let host = try meaning(of: spelling, machines) else { continue }
            return (
                .container(parts[0], on: host), place.hasPrefix(Self.groupPrefix) || NodeID(hexadecimal: place) != nil
            )
        }
        return nil
    }

    /// The word for a container that no machine's name can take.
    func exactWord(forContainer name: String, on host: AllowRule.Party) -> String {
        if case .machine(let node) = host { return "\(name).\(node)" }
        return "\(name).\(Self.groupPrefix)\(AccessPolicy().name(of: host))"
    }

    func ambiguity(_ text: String, between plain: AllowRule.Party, and container: AllowRule.Party) -> ControlError {
        let exact = exactWord(forContainer: container.container ?? "", on: container.host)
        return ControlError(
            .conflict,
            "\(quoted(text)) names a machine and a container; write \(AccessPolicy().name(of: plain)) for the machine, "
                + "or \(exact) for the container")
    }

    /// Returns notes on effects that may surprise an operator whose rule names a container.
    /// - Parameter policy: with the rule.
    func notes(onContainerIn rule: AllowRule, _ policy: AccessPolicy) -> [String] {
        guard let container = rule.to.container else { return [] }
        let word = policy.name(of: rule.to)
        let hosts = policy.members(of: rule.to.host).sorted()
        let nameless = hosts.filter { gossip.ledger?.table[$0]?.record.access?.lacksNames == true }
        var notes: [String] = []
        if !nameless.isEmpty {
            notes.append("it opens nothing on \(nameless.map(name).sorted().listed(8)), because of --no-names there")
        }
        let matches = hosts.map { node in (node: node, addresses: addresses(of: container, on: node)) }
        if readings.directory != nil, nameless.count < hosts.count, matches.allSatisfy(\.addresses.isEmpty) {
            notes.append("no container or device is called \(word) now; the rule opens it once one is")
        }
        for (node, addresses) in matches where addresses.count > 1 {
            let list = addresses.map(\.description).listed(8)
            notes.append(
                "\(addresses.count) containers on \(name(of: node)) are called \(container), and all are opened: \(list)"
            )
        }
        let wider = policy.wholeMachineRules(overlapping: rule).filter { $0 != .everything }
        if !wider.isEmpty {
            notes.append("the whole machine is still open by \(wider.map { "`\(policy.words(of: $0))`" }.listed(4))")
        }
        return notes
    }

    /// Returns notes on the cases that an expectation about a container cannot check.
    func notes(onExpectation traffic: AllowRule, isAllowed: Bool, _ policy: AccessPolicy) -> [String] {
        guard traffic.to.container != nil else { return [] }
        let word = policy.name(of: traffic.to)
        var notes: [String] = []
        if readings.directory == nil {
            notes.append("this machine knows no containers' names, so rules for other names of \(word) are not checked")
        } else if aliases(of: traffic.to, policy).isEmpty {
            notes.append("no container or device is called \(word) now, so rules for its other names are not checked")
        }
        guard !isAllowed else { return notes }
        // The kernel judges the packet before the runtime forwards a published port.
        let parties = AllowRule(from: traffic.from, to: traffic.to.host)
        let wider = policy.wholeMachineRules(overlapping: parties).filter { $0.services.contains { $0 != .icmp } }
        if !wider.isEmpty {
            let rules = wider.map { "`\(policy.words(of: $0))`" }.listed(4)
            notes.append("\(rules) opens the machine's own address, where a published port may lead to \(word)")
        }
        return notes
    }

    /// Returns, for each machine, all names of each address that has the container's name.
    func aliases(of party: AllowRule.Party, _ policy: AccessPolicy) -> [NodeID: [Set<String>]] {
        guard let container = party.container else { return [:] }
        var aliases: [NodeID: [Set<String>]] = [:]
        for (node, listing) in readings.directory?.listings ?? [:] where policy.includes(party.host, node) {
            for names in Self.names(among: listing.entries).values where names.contains(container) {
                aliases[node, default: []].append(names)
            }
        }
        return aliases
    }

    /// The names by which rules can open each address.
    private static func names(among entries: [NameList.Entry]) -> [AnyIPAddress: Set<String>] {
        Dictionary(grouping: entries.filter { $0.guest != .client }, by: \.address)
            .mapValues { Set($0.map(\.label.description)) }
    }

    /// The word for a container that has the text's first label as its name.
    func container(resembling text: String) -> String? {
        let label = String(text.lowercased().prefix { $0 != "." })
        return memberIDs.filter { !addresses(of: label, on: $0).isEmpty }.map { "\(label).\(name(of: $0))" }.min()
    }

    private func addresses(of container: String, on node: NodeID) -> [IPv4Address] {
        let entries = readings.directory?.listings[node]?.entries ?? []
        return entries.filter { $0.label.description == container && $0.guest != .client }.compactMap(\.address.v4)
    }

    /// Returns the allow rules' verdict on traffic from this machine to each address that a rule opens by its name.
    package func containerVerdicts(in subnet: AnyIPBlock?) -> [String: AccessVerdict] {
        guard let table = gossip.ledger?.table, let policy = table.policy else { return [:] }
        var verdicts: [String: AccessVerdict] = [:]
        for (node, listing) in readings.directory?.listings ?? [:] where node != nodeID {
            guard subnet.map(listing.machine.subnets.contains) ?? true else { continue }
            let opened = policy.containers(on: node)
            for (address, names) in Self.names(among: listing.entries.filter { !$0.isStale })
            where !names.isDisjoint(with: opened) {
                let rules = policy.rules(from: nodeID, to: node, container: names)
                verdicts["\(address)"] = AccessVerdict(rules, in: policy)
            }
            for entry in listing.entries where entry.isStale && opened.contains(entry.label.description) {
                let whole = AccessVerdict(policy.rules(from: nodeID, to: node), in: policy)
                verdicts["\(entry.address)", default: whole].isWatcherDown = true
            }
        }
        return verdicts
    }
}

/// Questions for the result of `ClusterView.policy(of:)`, which has a name for each member.
extension AccessPolicy {
    func members(of party: AllowRule.Party) -> Set<NodeID> {
        if case .machine(let node) = party { return names[node] == nil ? [] : [node] }
        return Set(names.keys.filter { includes(party, $0) })
    }

    /// The rules that open whole machines to some of the same traffic.
    fileprivate func wholeMachineRules(overlapping rule: AllowRule) -> [AllowRule] {
        let (senders, receivers) = (members(of: rule.from), members(of: rule.to.host))
        let concerned = senders.union(receivers)
        // The first test is cheap, and rules out most. No container includes a machine.
        return rules.filter { other in
            receivers.contains { includes(other.to, $0) } && overlap(other, rule, among: concerned)
        }
    }
}
