internal import Access
internal import Addressing
package import ControlAPI
internal import Dataplane
internal import Formats
internal import Gossip
internal import LeaseLedger

/// `access apply` and `access export`.
package struct AccessFileOperations: Sendable {
    let view: ClusterView

    package init(view: ClusterView) { self.view = view }

    /// A file whose words have been resolved.
    private struct Wanted {
        var rules: [(line: Int, rule: AllowRule)] = []
        var members: [String: Set<NodeID>] = [:]
        var expectations: [(line: Int, traffic: AllowRule, isAllowed: Bool)] = []
    }

    private typealias Fault = (line: Int, error: ControlError)

    package func apply(_ request: AccessFileRequest) throws -> Decision<AccessResult> {
        try view.checkAdmin()
        guard let old = view.roster else { throw view.describe(AccessError.notManaged) }
        let file = AccessFile(parsing: request.text)
        let wanted = try resolve(file, in: old)
        var proposal = try RosterProposal(
            .apply(wanted.rules.map(\.rule), members: wanted.members), in: view, dryRun: request.dryRun)
        let new = proposal.roster ?? old
        // The next run reads the file against the new roster. A word that is in doubt there is refused now.
        _ = try resolve(file, in: new)
        let policy = view.policy(of: new)
        // A version may only note that a file was applied.
        proposal.result.changed = policy != view.policy(of: old)
        let risks = proposal.result.changed ? risks(from: old, to: new, wanted) : []
        let refusals = request.force == true ? [] : risks.map { "\($0); to go on, add --force" }
        let faults = failedExpectations(of: wanted, in: new) + refusals.map { (0, ControlError(.conflict, $0)) }
        for (line, rule) in wanted.rules {
            proposal.result.notes += view.notes(onContainerIn: rule, policy).map { "line \(line): \($0)" }
        }
        try refuse(faults)
        for (line, traffic, isAllowed) in wanted.expectations {
            let notes = view.notes(onExpectation: traffic, isAllowed: isAllowed, policy)
            proposal.result.notes += notes.map { "line \(line): \($0)" }
        }

        proposal.result.message =
            proposal.result.changed
            ? "the rules and groups become those of the file" : "the rules and groups are those of the file already"
        proposal.result.notes += risks
        if view.gossip.settings?.backend.carriesPackets == false {
            proposal.result.notes.append("this cluster's backend carries no packets, so no machine enforces the rules")
        }
        return proposal.decision
    }

    private func resolve(_ file: AccessFile, in roster: Roster) throws(ControlError) -> Wanted {
        let words = AccessFileWords(view, roster, declared: Set(file.groups.map(\.name)))
        var (wanted, faults) = (Wanted(), file.faults)
        func attempt<Value>(_ line: Int, _ resolve: () throws -> Value) -> Value? {
            do { return try resolve() } catch {
                faults.append((line, error as? ControlError ?? ControlError(.failed, "\(error)")))
                return nil
            }
        }
        for group in file.groups {
            guard let members = group.members else { continue }
            wanted.members[group.name] = Set(
                members.compactMap { word in attempt(group.line) { try words.machine(word) } })
        }
        for entry in file.traffic {
            let from = attempt(entry.line) { try words.party(entry.from, isReceiver: false) }
            let to = attempt(entry.line) { try words.party(entry.to, isReceiver: true) }
            guard let from, let to else { continue }
            let traffic = AllowRule(from: from, to: to, services: entry.services)
            if entry.kind == .rule {
                wanted.rules.append((entry.line, traffic))
            } else {
                wanted.expectations.append((entry.line, traffic, entry.kind == .mustBeAllowed))
            }
        }
        try refuse(faults)
        return wanted
    }

    /// Lists all faults. A wrong form decides the exit status before an unknown name, and that before a conflict.
    private func refuse(_ faults: [Fault]) throws(ControlError) {
        let codes = faults.map(\.error.code)
        guard let code = [.badRequest, .notFound].first(where: codes.contains) ?? codes.first else { return }
        var error = ControlError(code, "nothing was changed")
        error.details = faults.sorted { $0.line < $1.line }.map { line, error in
            (line == 0 ? "" : "line \(line): ") + error.message
        }
        throw error
    }

    // MARK: Checks of the result

    private func failedExpectations(of wanted: Wanted, in roster: Roster) -> [Fault] {
        let present = view.policy(of: roster)
        let members = view.memberIDs.sorted()
        return wanted.expectations.compactMap { line, traffic, isAllowed in
            var policy = present
            var newcomers: [NodeID: String] = [:]
            for (party, node) in [(traffic.from, NodeID(bits: 1)), (traffic.to.host, NodeID(bits: 2))] {
                if case .group(let name) = party { policy.groups[node] = [name] }
                newcomers[node] = "a newcomer in \(policy.groups[node]?.first ?? "no group")"
            }
            let nodes = members + newcomers.keys.sorted()
            let aliases = view.aliases(of: traffic.to, present)
            guard let found = policy.violation(of: traffic, isAllowed: isAllowed, among: nodes, aliases: aliases) else {
                return nil
            }
            let (sender, receiver) = (
                newcomers[found.sender] ?? view.name(of: found.sender),
                newcomers[found.receiver] ?? view.name(of: found.receiver)
            )
            let reason = found.rule.map { "`\(policy.words(of: $0))` allows it" } ?? "no rule allows all of it"
            let target = traffic.to.container.map { "\($0) on \(receiver)" } ?? receiver
            return (line, ControlError(.conflict, "the expectation fails from \(sender) to \(target): \(reason)"))
        }
    }

    /// Describes the consequences of the change that only --force permits.
    private func risks(from old: Roster, to new: Roster, _ wanted: Wanted) -> [String] {
        let difference = RosterDifference(from: old, to: new, table: view.gossip.ledger?.table ?? RecordTable())
        let before = view.policy(of: old)
        let undone = old.editsUndone(by: new).map { Set($0.compactMap { command(of: $0, before) }).sorted() }
        let since = "given since a file was last applied"
        let undoing =
            undone?.map { "it undoes `\($0)`, which was \(since)" }
            ?? ["so many commands were \(since) that it may undo some; compare it with `access export`"]
        let expelling = wanted.members.sorted { $0.key < $1.key }.compactMap { group, members -> String? in
            let expelled = before.members(of: .group(group)).subtracting(members)
            func expels(_ nodes: Set<NodeID>) -> String {
                "it expels \(nodes.map(view.name).sorted().listed(8)) from \(group)"
            }
            guard !expelled.isEmpty else { return nil }
            if old.invitedGroups.contains(group) { return "\(expels(expelled)), which an open invitation fills" }
            if members.isEmpty { return "\(expels(expelled)), because `group \(group) =` names no machine" }
            // The admin lists a newcomer a moment after it has joined.
            let newcomers = expelled.filter { old.machines[$0]?.hasJoinedSinceApply ?? true }
            return newcomers.isEmpty ? nil : "\(expels(newcomers)), and so undoes a join since a file was last applied"
        }
        return difference.isolation + undoing + expelling
    }

    private func command(of change: RosterEdit.Change, _ policy: AccessPolicy) -> String? {
        switch change {
        case .allow(let rule): policy.words(of: rule)
        case .disallow(let rule): policy.words(of: rule) + " --remove"
        case .groups(let node, let groups):
            "node groups \(view.name(of: node)) \(groups.isEmpty ? "-" : groups.joined(separator: ","))"
        case .remove, .undoRemoval: nil
        }
    }

    // MARK: Export

    package func export() throws(ControlError) -> AccessExport {
        guard let roster = view.roster else { throw view.describe(AccessError.notManaged) }
        let policy = view.policy(of: roster)
        let groups = roster.groupsInRules.union(roster.invitedGroups).union(policy.groups.values.joined())
        let words = AccessFileWords(view, roster, declared: groups)
        // Members that have come by an invitation show that the next one will bring more.
        let invited = Set(
            view.memberIDs.compactMap { roster.invitation(roster.machines[$0]?.invitation) }.flatMap(\.groups))
        let groupLines = groups.sorted().map { group -> String in
            let members = policy.members(of: .group(group))
            let isFilled = roster.invitedGroups.contains(group) || invited.contains(group)
            guard !members.isEmpty, !isFilled else { return "group \(group)" }
            return "group \(group) = " + members.map { words.word(for: .machine($0)) }.sorted().joined(separator: " ")
        }
        let ruleLines = roster.rules.map { rule in
            let services = rule.services.isEmpty ? "any" : rule.services.words
            return "allow \(words.word(for: rule.from)) \(words.word(for: rule.to)) \(services)"
        }
        let parts = [groupLines, ruleLines.sorted()].filter { !$0.isEmpty }
        return AccessExport(text: parts.map { $0.joined(separator: "\n") + "\n" }.joined(separator: "\n"))
    }
}

extension ClusterView {
    /// The rules of a roster, with the groups and names of all present members.
    func policy(of roster: Roster) -> AccessPolicy {
        var policy = AccessPolicy(rules: roster.rules)
        for node in memberIDs {
            let record = gossip.ledger?.table[node]?.record
            policy.groups[node] = roster.machines[node]?.groups ?? record.map(roster.groups)
            policy.names[node] = rosterName(of: node) ?? name(of: node)
        }
        return policy
    }
}
