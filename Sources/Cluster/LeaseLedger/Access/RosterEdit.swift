/// An operator's change to the members, their groups or the rules.
///
/// An admin with a restored disk reuses version numbers, and a few invitations can take it past a version that it has
/// lost. A roster therefore keeps its latest edits. Members refuse a version that lacks an edit that they know, and the
/// admin replays its own edits on top of the lost edits.
package struct RosterEdit: Hashable, Sendable {
    package enum Change: Hashable, Sendable {
        case allow(AllowRule)
        case disallow(AllowRule)
        case groups(NodeID, [String])
        case remove(NodeID)
        case undoRemoval(NodeID)
    }

    /// A unique number that tells two equal changes apart.
    package let id: UInt64
    package let change: Change

    package init(id: UInt64, change: Change) {
        self.id = id
        self.change = change
    }

    fileprivate var concernsContainer: Bool {
        switch change {
        case .allow(let rule), .disallow(let rule): rule.to.container != nil
        case .groups, .remove, .undoRemoval: false
        }
    }
}

extension Roster {
    /// How many edits there have been in this generation.
    package var editCount: UInt32 { earlierEdits + UInt32(edits.count) }

    /// Returns the edits of another roster that this roster lacks, the oldest first.
    package func missingEdits(of other: Roster) -> [RosterEdit] {
        let known = Set(edits)
        return other.edits.dropFirst(max(0, Int(earlierEdits) - Int(other.earlierEdits))).filter { !known.contains($0) }
    }

    /// Returns the edits since the last apply that the next version would undo, in whole or in part.
    /// - Returns: nil if the roster no longer has them all.
    package func editsUndone(by next: Roster) -> [RosterEdit.Change]? {
        guard let editsAtApply else { return [] }
        guard (earlierEdits...editCount).contains(editsAtApply) else { return nil }
        let (removed, added) = (rules.subtracting(next.rules), next.rules.subtracting(rules))
        return edits.indices.dropFirst(Int(editsAtApply - earlierEdits)).filter { place in
            switch edits[place].change {
            case .allow(let rule): [rule].subtracting(removed) != [rule]
            case .disallow(let rule): [rule].subtracting(added) != [rule]
            case .groups(let node, let groups): undoesGroups(groups, of: node, at: place, in: next)
            case .remove, .undoRemoval: false
            }
        }.map { edits[$0].change }
    }

    /// Whether the next version undoes an edit of a machine's groups. An edit holds all of the machine's groups, so
    /// only a comparison with an earlier edit shows which groups it changed.
    private func undoesGroups(_ groups: [String], of node: NodeID, at place: Int, in next: Roster) -> Bool {
        guard let current = machines[node]?.groups, let wanted = next.machines[node]?.groups else { return false }
        let differing = Set(groups).symmetricDifference(wanted)
        let undone = Set(current).symmetricDifference(wanted).intersection(differing)
        for case .groups(node, let earlier) in edits[..<place].reversed().map(\.change) {
            return !undone.isDisjoint(with: Set(earlier).symmetricDifference(groups))
        }
        return !undone.isEmpty
    }

    /// Whether this roster knows every removal and edit of another version of its admin.
    ///
    /// A stored roster may have rules for containers without their edits, because its admin once ran 0.3. That undoes
    /// nothing while those rules are the same.
    package func covers(_ other: Roster) -> Bool {
        guard missingRemovals(of: other).isEmpty else { return false }
        let missing = missingEdits(of: other)
        return missing.isEmpty || missing.allSatisfy(\.concernsContainer) && containerRules == other.containerRules
    }

    private var containerRules: Set<AllowRule> { Set(rules.filter { $0.to.container != nil }) }
}
