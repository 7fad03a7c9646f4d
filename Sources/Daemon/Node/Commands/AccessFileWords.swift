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
    /// The groups that the file declares. The roster may not have them yet.
    let declared: Set<String>
    private let index: WordIndex

    private static let unknownWord = ControlError(.notFound, "there is no such machine or group")

    private var roster: Roster { index.roster }
    private var names: RosterNames { index.names }

    init(_ view: ClusterView, _ roster: Roster, declared: Set<String>) {
        // Words depend only on the parties that rules name. Each look-up reads the rules, so one is kept for each party.
        var roster = roster
        roster.rules = Set(roster.rules.flatMap(\.hosts)).map { AllowRule(from: $0, to: $0) }
        self.view = view
        self.declared = declared
        index = WordIndex(view, roster)
    }

    func party(_ text: String, isReceiver: Bool) throws -> AllowRule.Party {
        do {
            return try findParty(text, isReceiver: isReceiver)
        } catch let error as ControlError where error.code == .notFound {
            if isReceiver, let guess = view.container(resembling: text), guess.lowercased() != text.lowercased() {
                throw ControlError(
                    .notFound, "there is no machine or group \(quoted(text)); did you mean \(quoted(guess))?")
            }
            // The part behind a container's name may have a fault of its own.
            if let dot = text.firstIndex(of: ".") { _ = try explaining(String(text[dot...].dropFirst()), machines) }
            throw error == Self.unknownWord ? unknown(text) : error
        }
    }

    func machine(_ text: String) throws -> NodeID { try explaining(text, findMachine) }

    /// Adds a suggestion if the word is unknown. That compares it with all names, so trials do without.
    private func explaining<Found>(_ text: String, _ find: (String) throws -> Found) throws -> Found {
        do { return try find(text) } catch let error as ControlError where error == Self.unknownWord {
            throw unknown(text)
        }
    }

    private func findParty(_ text: String, isReceiver: Bool) throws -> AllowRule.Party {
        try view.party(text, isReceiver: isReceiver, isStrict: true, in: index, machines: machines)
    }

    private func machines(_ text: String) throws(ControlError) -> AllowRule.Party {
        let word = text.lowercased()
        let group = String(word.trimmingPrefix(ClusterView.groupPrefix))
        if word == "all" || names.isGroup(group) { return try view.party(word, in: index) }
        guard declared.contains(group) else { return .machine(try findMachine(text)) }
        guard group != word || index.namesakes(ofGroup: group).isEmpty else { throw view.ambiguity(group) }
        return .group(group)
    }

    private func findMachine(_ text: String) throws(ControlError) -> NodeID {
        let node: NodeID
        do {
            node = try view.machine(text, in: index)
        } catch {
            if error.code == .notFound { throw Self.unknownWord }
            throw ControlError(error.code, error.message + view.replacementAdvice(for: text, in: index))
        }
        if roster.hasRemoved(node) { throw view.describe(AccessError.wasRemoved(node)) }
        guard index.memberIDs.contains(node) else { throw view.describe(AccessError.notMember(node)) }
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
        let known = groups.union(index.memberIDs.map(view.name)).sorted()
        let nearest = known.filter { abs($0.count - word.count) <= 2 }.map {
            (name: $0, edits: $0.lowercased().difference(from: word).count)
        }
        .filter { $0.edits <= min(2, word.count - 1) }.min { $0.edits < $1.edits }
        let meant = ["*", "any"].contains(word) ? "all" : nearest?.name
        let guess = meant.map { "did you mean \(quoted($0))? Otherwise " } ?? ""
        return ControlError(
            .notFound, "there is no machine or group \(quoted(text)); \(guess)declare the group with `group NAME`")
    }

    /// The plainest word that means the party in a file.
    func word(for party: AllowRule.Party) -> String {
        let spellings = spellings(of: party)
        return spellings.first { (try? findParty($0, isReceiver: true)) == party } ?? spellings.last ?? ""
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
