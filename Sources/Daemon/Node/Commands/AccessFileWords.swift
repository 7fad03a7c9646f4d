internal import Access
internal import Addressing
internal import ControlAPI
internal import Formats
internal import Gossip
internal import Keys
internal import LeaseLedger

/// Resolves the names in an access file to machines, groups and containers. Nobody watches a file being applied, so an
/// ambiguous name is refused.
struct AccessFileWords {
    let view: ClusterView
    let roster: Roster
    /// The groups that the file declares. The roster may not have them yet.
    let declared: Set<String>
    private let names: RosterNames

    init(_ view: ClusterView, _ roster: Roster, declared: Set<String>) {
        // Words depend only on the parties that rules name. Each look-up reads the rules, so one is kept for each party.
        var roster = roster
        roster.rules = Set(roster.rules.flatMap(\.hosts)).map { AllowRule(from: $0, to: $0) }
        self.view = view
        self.roster = roster
        self.declared = declared
        names = RosterNames(roster)
    }

    func party(_ text: String, isReceiver: Bool) throws -> AllowRule.Party {
        do {
            return try view.party(text, isReceiver: isReceiver, isStrict: true) { try machines($0) }
        } catch let error as ControlError where error.code == .notFound {
            if isReceiver, let guess = view.container(resembling: text), guess.lowercased() != text.lowercased() {
                throw ControlError(
                    .notFound, "there is no machine or group \(quoted(text)); did you mean \(quoted(guess))?")
            }
            // The part behind a container's name may have a fault of its own.
            if let dot = text.firstIndex(of: ".") { _ = try machines(String(text[dot...].dropFirst())) }
            throw error
        }
    }

    private func machines(_ text: String) throws(ControlError) -> AllowRule.Party {
        let word = text.lowercased()
        let group = String(word.trimmingPrefix(ClusterView.groupPrefix))
        if word == "all" || names.isGroup(group) { return try view.party(word, in: roster) }
        guard declared.contains(group) else { return .machine(try machine(text)) }
        guard group != word || view.namesakes(ofGroup: group).isEmpty else { throw view.ambiguity(group) }
        return .group(group)
    }

    func machine(_ text: String) throws(ControlError) -> NodeID {
        let node: NodeID
        do {
            node = try view.machine(text, in: roster)
        } catch {
            if error.code == .notFound { throw unknown(text) }
            throw ControlError(error.code, error.message + view.replacementAdvice(for: text))
        }
        if roster.hasRemoved(node) { throw view.describe(AccessError.wasRemoved(node)) }
        guard view.memberIDs.contains(node) else { throw view.describe(AccessError.notMember(node)) }
        // Any newcomer can call itself like a removed machine, and would get that machine's rules.
        let removed = names.removed(text)
        guard let previous = removed.min(), !removed.contains(where: { roster.successor(of: $0) == node }) else {
            return node
        }
        throw ControlError(
            .conflict,
            "a removed machine was called \(quoted(text)); if \(node.short) has taken its place, run `leasectl node approve "
                + "\(node) --replace \((roster.successor(of: previous) ?? previous).short)`, or else write \(node)")
    }

    private func unknown(_ text: String) -> ControlError {
        let word = text.prefix(64).lowercased()
        let groups = declared.union(roster.groupsInRules).union(roster.machines.values.flatMap(\.groups))
        if groups.contains(word) { return ControlError(.notFound, "\(quoted(text)) is a group; name its machines") }
        let known = groups.union(view.memberIDs.map(view.name)).sorted()
        let nearest = known.map { (name: $0, edits: $0.lowercased().difference(from: word).count) }
            .filter { $0.edits <= min(2, word.count - 1) }.min { $0.edits < $1.edits }
        let meant = ["*", "any"].contains(word) ? "all" : nearest?.name
        let guess = meant.map { "did you mean \(quoted($0))? Otherwise " } ?? ""
        return ControlError(
            .notFound, "there is no machine or group \(quoted(text)); \(guess)declare the group with `group NAME`")
    }

    /// The plainest word that means the party in a file.
    func word(for party: AllowRule.Party) -> String {
        let spellings = spellings(of: party)
        return spellings.first { (try? self.party($0, isReceiver: true)) == party } ?? spellings.last ?? ""
    }

    private func spellings(of party: AllowRule.Party) -> [String] {
        switch party {
        case .all: return ["all"]
        case .group(let name): return [name, ClusterView.groupPrefix + name]
        case .container(let name, let host):
            return ["\(name).\(word(for: host))", view.exactWord(forContainer: name, on: host)]
        case .machine(let node):
            let name = view.rosterName(of: node) ?? view.name(of: node)
            let isOneWord = name.allSatisfy { $0.isOfPlainName || $0 == "." } && !JoinToken.isMentioned(in: name)
            let plain = isOneWord && name != NodeChoice.own ? [name] : []
            // Another machine may have taken the whole ID as its name.
            return plain + ["\(node)", String("\(node)".dropLast())]
        }
    }
}
