/// An index of the machine and group names in a roster. Case does not matter.
///
/// Machines name themselves, so a name belongs to the machine that was listed with it, also after a rename or a
/// removal. Only a newcomer or a successor can share a name: it often has its predecessor's.
package struct RosterNames: Sendable {
    private var listedByName: [String: Set<NodeID>] = [:]
    private var listedByLabel: [String: Set<NodeID>] = [:]
    private var removedByName: [String: Set<NodeID>] = [:]
    private var successorsByName: [String: Set<NodeID>] = [:]
    private var groups: Set<String>

    package init(_ roster: Roster) {
        for (node, machine) in roster.machines {
            for name in machine.names { listedByName[name.lowercased(), default: []].insert(node) }
            listedByLabel[Self.label(of: machine.name), default: []].insert(node)
        }
        for removal in roster.standingRemovals {
            for name in removal.machine.names.map({ $0.lowercased() }) {
                removedByName[name, default: []].insert(removal.nodeID)
                if let successor = removal.successor { successorsByName[name, default: []].insert(successor) }
            }
        }
        groups = roster.groupsInRules.union(roster.invitedGroups).union(roster.machines.values.flatMap(\.groups))
    }

    /// Returns the listed machines that have or had the name.
    package func listed(_ name: String) -> Set<NodeID> { listedByName[name.lowercased()] ?? [] }

    package func removed(_ name: String) -> Set<NodeID> { removedByName[name.lowercased()] ?? [] }

    /// Returns the machines whose DNS label collides with this name's. Empty if `node` is one of them.
    package func collidingMachines(for name: String, of node: NodeID) -> Set<NodeID> {
        let owners = sharingLabel(with: name)
        return owners.contains(node) ? [] : owners
    }

    /// Returns the machines that are listed with this name's DNS label.
    package func sharingLabel(with name: String) -> Set<NodeID> { listedByLabel[Self.label(of: name)] ?? [] }

    /// Whether the machine's containers would take the DNS names of another machine's or of a group's with this name.
    package func isTaken(_ name: String, for node: NodeID) -> Bool {
        let owners = sharingLabel(with: name)
        return !owners.contains(node) && (!owners.isEmpty || isGroup(Self.label(of: name)))
    }

    /// Returns a name's DNS label for comparison. Names with the same `NameLabel` have the same label here.
    private static func label(of name: String) -> String {
        String(name.prefix { $0 != "." }.lowercased().map { $0.isLetter || $0.isNumber || $0 == "_" ? $0 : "-" })
    }

    package func isGroup(_ name: String) -> Bool { groups.contains(name.lowercased()) }

    /// Whether the name has a meaning in allow rules, or would hide a group in DNS.
    package func isReserved(_ name: String) -> Bool {
        isGroup(Self.label(of: name)) || ["all", "self"].contains(name.lowercased())
    }

    /// Whether a machine may take the name: it or its predecessor has had it, or the name is not otherwise in use, not
    /// even in DNS.
    package func isFree(_ name: String, for node: NodeID) -> Bool {
        if listed(name).contains(node) { return true }
        let isInherited = successorsByName[name.lowercased()]?.contains(node) == true
        let isUnused = removed(name).isEmpty && collidingMachines(for: name, of: node).isEmpty
        return listed(name).isEmpty && (isUnused || isInherited) && !isReserved(name)
    }
}

extension Roster {
    package var groupsInRules: Set<String> {
        var names: Set<String> = []
        for case .group(let name) in rules.flatMap(\.hosts) { names.insert(name) }
        return names
    }
}

extension Roster.Machine {
    package mutating func rename(to new: String) {
        let previous = (formerNames + [name]).filter { !$0.isEmpty && $0 != new }
        formerNames = previous.prefix(1) + previous.dropFirst().suffix(Roster.maxPreviousNames - 1)
        name = new
    }
}

extension AllowRule {
    package func names(_ node: NodeID) -> Bool { hosts.contains(.machine(node)) }
}
