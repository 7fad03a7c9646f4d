internal import Access
internal import Addressing
internal import ControlAPI
internal import Gossip
internal import LeaseLedger

/// Which machine or group an operator's word means.
extension ClusterView {
    private static let groupPrefix = "group:"

    /// Finds a machine by its nodeID or by a name that belongs to it. A nodeID precedes all names, which the machines
    /// choose. The name of a waiting machine is only a claim, and leads nowhere.
    /// - Parameters:
    ///   - given: by default this node's roster.
    ///   - prefersLive: see `NodeChoice.pick`.
    func machine(_ text: String, in given: Roster? = nil, prefersLive: Bool? = nil) throws(ControlError) -> NodeID {
        guard let roster = given ?? roster else { throw describe(AccessError.notManaged) }
        if let node = try machine(identifiedBy: text, in: roster) { return node }
        let (word, names) = (text.trimmed, RosterNames(roster))
        let called = members(called: word)
        var owners = names.listed(word).union(called.filter { roster.machines[$0] == nil })
        // Only a successor takes a removed machine's name over, and not another machine that once shared it.
        let hasSuccessor = owners.contains { (roster.machines[$0]?.name ?? word).lowercased() == word.lowercased() }
        if !hasSuccessor { owners.formUnion(names.removed(word)) }
        // The last are members whose new name the admin has yet to list.
        for nodes in [owners, names.removed(word), names.isGroup(word) ? [] : called] where !nodes.isEmpty {
            return try pick(word, from: nodes, prefersLive: prefersLive)
        }
        throw ControlError(.notFound, "there is no machine \(quoted(text)); see: leasectl access")
    }

    private func machine(identifiedBy text: String, in roster: Roster) throws(ControlError) -> NodeID? {
        let word = text.trimmed.lowercased()
        if text.trimmed == NodeChoice.own { return gossip.nodeID }
        if let node = NodeID(hexadecimal: word) { return node }
        guard word.utf8.count >= 8 else { return nil }
        let others = roster.removals.map(\.nodeID) + (gossip.access?.waiting.map(\.nodeID) ?? [])
        for nodes in [memberIDs.union(roster.machines.keys), Set(others)] {
            let found = nodes.filter { $0.description.hasPrefix(word) }
            if !found.isEmpty { return try pick(word, from: found, prefersLive: nil) }
        }
        return nil
    }

    /// The members that call themselves so.
    private func members(called name: String) -> Set<NodeID> {
        let (word, records) = (name.lowercased(), gossip.ledger?.table.all.map(\.record) ?? [])
        let isMember = { (node: NodeID) in node != gossip.nodeID || gossip.access?.isOutside != true }
        return Set(records.filter { $0.name.lowercased() == word }.map(\.nodeID).filter(isMember))
    }

    private func pick(_ word: String, from nodes: Set<NodeID>, prefersLive: Bool?) throws(ControlError) -> NodeID {
        let choices = nodes.map { NodeChoice(name: word, nodeID: "\($0)", isLive: gossip.isLive($0)) }
        guard let found = try NodeChoice.pick(word, from: choices, prefersLive: prefersLive),
            let node = NodeID(hexadecimal: found.nodeID)
        else { throw ControlError(.notFound, "there is no machine \(quoted(word)); see: leasectl access") }
        return node
    }

    /// Finds a machine that is to lose its place. A name must not mean any other machine, not even a removed one:
    /// otherwise the command would hit the successor when it is repeated.
    func machineToShutOut(_ text: String, prefersLive: Bool? = nil) throws(ControlError) -> NodeID {
        guard let roster else { throw describe(AccessError.notManaged) }
        if let node = try machine(identifiedBy: text, in: roster) { return node }
        let (word, node) = (text.trimmed, try machine(text, prefersLive: prefersLive))
        if roster.hasRemoved(node) { return node }
        guard RosterNames(roster).removed(word).isEmpty else {
            throw ControlError(
                .conflict,
                "a machine called \(quoted(text)) is removed already; if you mean the present one, give its ID: \(node.short)"
            )
        }
        _ = try pick(word, from: members(called: word).union([node]), prefersLive: prefersLive)
        return node
    }

    /// Anybody can knock under any name, so only a listed machine is found by its name.
    func machineToApprove(_ text: String) throws(ControlError) -> NodeID {
        guard let roster else { throw describe(AccessError.notManaged) }
        if let node = try machine(identifiedBy: text, in: roster) { return node }
        let (word, names) = (text.trimmed.lowercased(), RosterNames(roster))
        let waiting = gossip.access?.waiting.filter { $0.name.lowercased() == word }.map(\.nodeID) ?? []
        let unlisted = names.removed(word).union(waiting).union(members(called: word)).subtracting(roster.machines.keys)
        guard !unlisted.isEmpty else { return try machine(text) }
        throw ControlError(
            .conflict,
            "any machine can call itself \(quoted(text)); check its address in `leasectl access`, and give its ID: "
                + unlisted.sorted().map(\.description).listed(4))
    }

    /// The machine of --replace. Nil without one, and if the name has passed to the successor.
    func machine(replacedBy successor: NodeID, _ request: MachineRequest) throws(ControlError) -> NodeID? {
        guard let roster, let word = request.replace else { return nil }
        let others = RosterNames(roster).listed(word.trimmed).subtracting([successor])
        var node = try machine(identifiedBy: word, in: roster)
        if node == nil, !others.isEmpty { node = try pick(word.trimmed, from: others, prefersLive: nil) }
        if node == nil { node = try machine(word) }
        guard let node, node != successor else { return nil }
        guard !gossip.isLive(node) else {
            throw ControlError(
                .conflict, "\(label(of: node)) is alive, so no machine has taken its place; stop or remove it first")
        }
        return node
    }

    /// The parties that a word may mean, a group first. Never empty.
    func meanings(of text: String) throws(ControlError) -> [AllowRule.Party] {
        guard let roster else { throw describe(AccessError.notManaged) }
        let (word, names) = (text.trimmed.lowercased(), RosterNames(roster))
        if word == "all" { return [.all] }
        if names.isGroup(word) { return [.group(word)] + names.listed(word).sorted().map { .machine($0) } }
        if word.hasPrefix(Self.groupPrefix), case let group = String(word.dropFirst(Self.groupPrefix.count)),
            names.isGroup(group)
        {
            return [.group(group)]
        }
        do throws(ControlError) {
            return [.machine(try machine(text))]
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
    func party(_ text: String) throws(ControlError) -> AllowRule.Party {
        let meanings = try meanings(of: text)
        guard let roster, meanings.count > 1, case .group(let group) = meanings[0] else { return meanings[0] }
        let machines = RosterNames(roster).listed(group)
        let inGroup = Set((gossip.ledger?.table.policy?.groups ?? [:]).filter { $0.value.contains(group) }.keys)
        let namesMachine = roster.rules.contains { rule in machines.contains(where: rule.names) }
        guard !namesMachine, roster.groupsInRules.contains(group) || inGroup == machines else { throw ambiguity(group) }
        return meanings[0]
    }

    func ambiguity(_ word: String) -> ControlError {
        ControlError(.conflict, "\(quoted(word)) names a group and a machine; \(disambiguation(word))")
    }

    func disambiguation(_ word: String) -> String {
        let machines = roster.map { RosterNames($0).listed(word).sorted().map(\.short) } ?? []
        return "write \(Self.groupPrefix)\(word) for the group, or \(machines.listed(4)) for the machine"
    }
}
