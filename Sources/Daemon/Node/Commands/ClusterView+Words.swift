internal import Access
internal import Addressing
internal import ControlAPI
internal import Formats
internal import Gossip
internal import Inspection
internal import LeaseLedger

/// Resolves an operator's word to a machine or a group.
extension ClusterView {
    static let groupPrefix = "group:"

    /// The effect of a command on the machine that it names.
    enum Use: Hashable {
        case ordinary
        /// The machine loses its place. The command may be a repetition, after a successor has taken the name.
        case removal
        /// The machine passes its place on. The successor often has the same name.
        case replacement(by: NodeID)
    }

    /// The machine that a word means in a managed cluster. Every command finds its machines here.
    ///
    /// Lists show the name that a machine gives itself, while the roster knows whose name it is. If the two disagree, the
    /// command is refused with both IDs. The name of a waiting machine is only a claim, and leads nowhere.
    /// - Parameters:
    ///   - given: by default that of this node's roster.
    ///   - prefersLive: see `NodeChoice.pick`. It only chooses among machines that rightly share the name.
    /// - Returns: for a replacement, the successor if the name has passed to it.
    func machine(
        _ text: String, for use: Use = .ordinary, in given: WordIndex? = nil, prefersLive: Bool? = nil
    ) throws(ControlError) -> NodeID {
        let index = try wordIndex(given)
        let (roster, names) = (index.roster, index.names)
        let word = text.trimmed
        if word == NodeChoice.own { return nodeID }
        let shown = index.members(called: word).filter { !roster.hasRemoved($0) }
        if let node = try machine(identifiedBy: word, in: index) {
            guard let other = shown.subtracting([node]).min() else { return node }
            throw ControlError(
                .conflict,
                "\(quoted(word)) is the ID of \(node), and the name of \(other); give another number of digits")
        }
        let (listed, removed) = (names.listed(word), names.removed(word))
        var present = listed.union(shown)
        var mayBeRepetition = use == .removal
        if case .replacement(let successor) = use {
            mayBeRepetition = removed.contains { roster.removal(of: $0)?.successor == successor }
            let hasName = present.remove(successor) != nil
            if present.isEmpty, mayBeRepetition || hasName && removed.isEmpty { return successor }
        }
        if present.isEmpty {
            let latest = removed.filter { roster.removal(of: $0)?.successor.map(removed.contains) != true }
            return try pick(word, from: latest, prefersLive: nil)
        }

        // A listed machine that has renamed itself owns the name only once the admin has listed that.
        let owners = present.filter { listed.contains($0) || roster.machines[$0] == nil }
        let ids = present.sorted().map(\.short).listed(4)
        if owners.isEmpty, names.isGroup(word) {
            throw ControlError(
                .notFound, "\(quoted(word)) is a group; for the machine that calls itself so, give \(ids)")
        }
        let hasSuccessor = owners.contains { owner in
            (roster.machines[owner]?.name ?? word).lowercased() == word.lowercased()
                || removed.contains { roster.successor(of: $0) == owner }
        }
        if !removed.isEmpty, mayBeRepetition || !hasSuccessor && prefersLive != true {
            throw ControlError(
                .conflict,
                "a machine called \(quoted(word)) (\(removed.sorted().map(\.short).listed(4))) is removed already; if you "
                    + "mean the present one, give its ID: \(ids)")
        }
        let shareName = owners == present && present.allSatisfy { name(of: $0).lowercased() == word.lowercased() }
        return try pick(word, from: present, prefersLive: shareName ? prefersLive : nil)
    }

    private func machine(identifiedBy text: String, in index: WordIndex) throws(ControlError) -> NodeID? {
        let word = text.lowercased()
        if let node = NodeID(hexadecimal: word) { return node }
        guard word.utf8.count >= 8, word.allSatisfy(\.isHexDigit) else { return nil }
        var found = index.members(beginningWith: word)
        if found.isEmpty {
            let others = index.roster.removals.map(\.nodeID) + (gossip.access?.waiting.map(\.nodeID) ?? [])
            found = Set(others.filter { $0.description.hasPrefix(word) })
        }
        return found.isEmpty ? nil : try pick(word, from: found, prefersLive: nil)
    }

    private func pick(_ word: String, from nodes: Set<NodeID>, prefersLive: Bool?) throws(ControlError) -> NodeID {
        let choices = nodes.map { node -> NodeChoice in
            var choice = NodeChoice(name: word, nodeID: node.identifier, isLive: gossip.isLive(node))
            if let record = gossip.ledger?.table[node]?.record {
                choice.details = ["calls itself \(quoted(record.name))", "at \(record.publicIP)"]
            }
            return choice
        }
        guard let found = try NodeChoice.pick(word, from: choices, prefersLive: prefersLive),
            let node = NodeID(hexadecimal: found.nodeID.rawValue)
        else { throw ControlError(.notFound, "there is no machine \(quoted(word)); see: leasectl access") }
        return node
    }

    /// Anybody can knock under any name, so only a listed machine is found by its name.
    func machineToApprove(_ text: String) throws(ControlError) -> NodeID {
        let index = try wordIndex()
        let (word, names) = (text.trimmed.lowercased(), index.names)
        let isID = try machine(identifiedBy: word, in: index) != nil || text.trimmed == NodeChoice.own
        let waiting = gossip.access?.waiting.filter { $0.name.lowercased() == word }.map(\.nodeID) ?? []
        let unlisted = names.removed(word).union(waiting).union(index.members(called: word)).subtracting(
            index.roster.machines.keys)
        guard !isID, !unlisted.isEmpty else { return try machine(text, in: index) }
        throw ControlError(
            .conflict,
            "any machine can call itself \(quoted(text)); check its address in `leasectl access`, and give its ID: "
                + unlisted.union(names.listed(word)).union(index.members(called: word)).sorted().map(\.description)
                .listed(4))
    }

    /// The end of a refusal: how to pass a listed machine's place to the only live one of its name. Empty without such a
    /// pair. A listed machine that has renamed itself so does not count.
    func replacementAdvice(for word: String, in given: WordIndex? = nil) -> String {
        guard let index = try? wordIndex(given) else { return "" }
        let (roster, listed) = (index.roster, index.names.listed(word.trimmed))
        let newcomers = index.members(called: word.trimmed).filter {
            roster.machines[$0] == nil && !roster.hasRemoved($0)
        }
        let live = listed.union(newcomers).filter(gossip.isLive)
        let absent = listed.subtracting(live).sorted()
        let inRules = absent.first { node in roster.rules.contains { $0.names(node) } }
        guard live.count == 1, let new = live.first, let old = inRules ?? absent.first else { return "" }
        return
            "; if \(new.short) has taken the place of \(old.short), run: leasectl node approve \(new) --replace \(old)"
    }

    /// The machine of --replace. Nil without one, and if the name has passed to the successor.
    func machine(replacedBy successor: NodeID, _ request: MachineRequest) throws(ControlError) -> NodeID? {
        guard let word = request.replace else { return nil }
        let node = try machine(word, for: .replacement(by: successor))
        guard node != successor else { return nil }
        guard !gossip.isLive(node) else {
            throw ControlError(
                .conflict, "\(label(of: node)) is alive, so no machine has taken its place; stop or remove it first")
        }
        return node
    }

    /// The machine or vacancy of `invite --replace`. A successor is found only by its ID, because the command may be a
    /// repetition.
    func machine(toVacate text: String) throws(ControlError) -> NodeID {
        try checkAdmin()
        guard let roster else { throw describe(AccessError.notManaged) }
        let names = RosterNames(roster)
        let predecessor = names.removed(text.trimmed).sorted().first { node in
            roster.successor(of: node).map(names.listed(text.trimmed).contains) == true
        }
        let named = if let predecessor { predecessor } else { try machine(text, for: .removal) }
        let node = roster.successor(of: named) ?? named
        guard node != roster.admin else {
            throw ControlError(
                .conflict,
                "\(label(of: node)) is the admin; to replace it, run on the new machine the recovery line, and then: "
                    + "leasectl access recover -")
        }
        guard node == named || node.isVacancy || roster.hasRemoved(node) else {
            throw ControlError(
                .conflict,
                "\(label(of: node)) has taken that place already; to replace this machine too, run: "
                    + "leasectl invite --replace \(node.short)")
        }
        guard memberIDs.contains(node) || roster.hasRemoved(node) else { throw describe(AccessError.notMember(node)) }
        return node
    }

    /// The parties that a word may mean, a group first. Never empty.
    /// - Parameter given: by default that of this node's roster.
    func meanings(of text: String, in given: WordIndex? = nil) throws(ControlError) -> [AllowRule.Party] {
        let index = try wordIndex(given)
        let (word, names) = (text.trimmed.lowercased(), index.names)
        if word == "all" { return [.all] }
        if names.isGroup(word) { return [.group(word)] + index.namesakes(ofGroup: word).sorted().map { .machine($0) } }
        if word.hasPrefix(Self.groupPrefix), case let group = String(word.dropFirst(Self.groupPrefix.count)),
            names.isGroup(group)
        {
            return [.group(group)]
        }
        do throws(ControlError) {
            return [.machine(try machine(text, in: index))]
        } catch {
            guard error.code == .notFound else { throw error }
            throw ControlError(
                .notFound,
                "there is no group or machine \(quoted(text)); a group begins with `leasectl node groups` or `leasectl invite --group`"
            )
        }
    }

    /// The party of a new rule. A word that names a group and a machine means the group only if it has done so in the
    /// rules so far, or if the group holds nothing but that machine.
    /// - Parameter given: by default that of this node's roster.
    func party(_ text: String, in given: WordIndex? = nil) throws(ControlError) -> AllowRule.Party {
        let index = try wordIndex(given)
        let meanings = try meanings(of: text, in: index)
        guard meanings.count > 1, case .group(let group) = meanings[0] else { return meanings[0] }
        let (roster, machines) = (index.roster, index.namesakes(ofGroup: group))
        let inGroup = Set(policy(of: roster).groups.filter { $0.value.contains(group) }.keys)
        let namesMachine = roster.rules.contains { rule in machines.contains(where: rule.names) }
        guard !namesMachine, roster.groupsInRules.contains(group) || inGroup == machines else { throw ambiguity(group) }
        return meanings[0]
    }

    /// See `WordIndex.namesakes`. Empty in an open cluster.
    func namesakes(ofGroup group: String) -> Set<NodeID> { (try? wordIndex())?.namesakes(ofGroup: group) ?? [] }

    func ambiguity(_ word: String) -> ControlError {
        ControlError(.conflict, "\(quoted(word)) names a group and a machine; \(disambiguation(word))")
    }

    func disambiguation(_ word: String) -> String {
        let machines = namesakes(ofGroup: word).sorted().map(\.short)
        return "write \(Self.groupPrefix)\(word) for the group, or \(machines.listed(4)) for the machine"
    }
}
