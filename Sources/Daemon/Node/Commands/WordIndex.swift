internal import Access
internal import Addressing
internal import ControlAPI
internal import Gossip
internal import LeaseLedger
internal import Names

/// The names and IDs of a managed cluster's machines. Making it reads every record, so all words of a file share one.
struct WordIndex {
    let roster: Roster
    let names: RosterNames
    let memberIDs: Set<NodeID>
    private var membersByName: [String: Set<NodeID>] = [:]
    private var membersByShortID: [String: Set<NodeID>] = [:]
    private var namesByLabel: [String: [String]] = [:]

    init(_ view: ClusterView, _ roster: Roster) {
        self.roster = roster
        names = RosterNames(roster)
        memberIDs = view.memberIDs
        let outsider = view.gossip.access?.isOutside == true ? view.gossip.nodeID : nil
        for record in view.gossip.ledger?.table.all.map(\.record) ?? [] where record.nodeID != outsider {
            membersByName[record.name.lowercased(), default: []].insert(record.nodeID)
        }
        for node in memberIDs.union(roster.machines.keys) { membersByShortID[node.short, default: []].insert(node) }
        for name in memberIDs.map(view.name) {
            if let label = NameLabel(machine: name) { namesByLabel[label.description, default: []].append(name) }
        }
    }

    /// The members that call themselves so.
    func members(called name: String) -> Set<NodeID> { membersByName[name.lowercased()] ?? [] }

    /// The members and listed machines whose ID begins with these eight or more digits.
    func members(beginningWith digits: String) -> Set<NodeID> {
        membersByShortID[String(digits.prefix(8)), default: []].filter { $0.description.hasPrefix(digits) }
    }

    /// The members' names that have this label in DNS, where a name ends at its first dot.
    func names(labelled label: String) -> [String] { namesByLabel[label] ?? [] }

    /// The machines that have a group's name too, in the roster or in the lists.
    func namesakes(ofGroup group: String) -> Set<NodeID> { members(called: group).union(names.listed(group)) }
}

extension ClusterView {
    /// - Parameter given: by default, the index is made from this node's roster.
    func wordIndex(_ given: WordIndex? = nil) throws(ControlError) -> WordIndex {
        guard let index = given ?? roster.map({ WordIndex(self, $0) }) else { throw describe(AccessError.notManaged) }
        return index
    }
}
