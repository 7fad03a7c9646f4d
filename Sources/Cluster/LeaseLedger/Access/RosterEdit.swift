/// An operator's change of who is a member or who reaches whom.
///
/// An admin with a restored disk counts its versions again, and a few invitations can take it past a version that it has
/// lost. So a roster keeps its latest edits. Members refuse a version that lacks one of theirs, and the admin repeats its
/// own on top of the lost ones.
package struct RosterEdit: Hashable, Sendable {
    package enum Change: Hashable, Sendable {
        case allow(AllowRule)
        case disallow(AllowRule)
        case groups(NodeID, [String])
        case remove(NodeID)
        case undoRemoval(NodeID)
    }

    /// Tells two equal changes apart.
    package let id: UInt64
    package let change: Change

    package init(id: UInt64, change: Change) { (self.id, self.change) = (id, change) }
}

extension Roster {
    /// The edits of another roster that this one knows nothing of, the oldest first.
    package func missingEdits(of other: Roster) -> [RosterEdit] {
        let known = Set(edits)
        return other.edits.dropFirst(max(0, Int(earlierEdits) - Int(other.earlierEdits))).filter { !known.contains($0) }
    }

    /// Whether this roster knows every removal and edit of another version of its admin.
    package func covers(_ other: Roster) -> Bool {
        missingRemovals(of: other).isEmpty && missingEdits(of: other).isEmpty
    }
}
