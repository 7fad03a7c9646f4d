internal import Addressing
package import LeaseLedger

/// A change to the roster that an operator requests.
package enum AccessChange: Sendable {
    /// Lists the members of an open cluster, and makes this machine their admin.
    case enable(recoverySeed: [UInt8])
    /// Makes this machine the admin of a new generation.
    case recover(recoverySeed: [UInt8], removing: NodeID?, options: RecoveryOptions = RecoveryOptions())
    case showRecoveryLine
    case invite(Roster.Invitation, at: ClusterTime = .zero)
    case cancel(Roster.Invitation.ID)
    /// Lists a machine. The machine that it replaces is removed, and passes on its subnet, groups and rules.
    case approve(NodeID, replacing: NodeID? = nil, undoingRemoval: Bool = false)
    case remove(NodeID)
    /// Removes a machine, and keeps its place for the machine that uses the invitation. A vacancy only gets the
    /// invitation, instead of its earlier one. The place takes the name if the machine has had it.
    case vacate(NodeID, for: Roster.Invitation, name: String = "")
    /// Lists the machines' current addresses, before a record is removed.
    case listAddresses
    /// Drops the last known addresses of a removed machine.
    case forgetAddresses(NodeID)
    case groups(NodeID, [String])
    /// Lists machines under these names, which other machines may have had.
    case names([NodeID: String])
    /// Gives a machine the groups and rules of the machine that it replaces.
    case replace(NodeID, with: NodeID)
    case allow(AllowRule)
    case disallow(AllowRule)
    /// Replaces all rules, and the members of some groups.
    case apply([AllowRule], members: [String: Set<NodeID>])
    /// Replaces the cluster's keys. The first key encrypts.
    case keys([[UInt8]])
}

package enum AccessError: Error, Hashable, Sendable {
    case notManaged
    case alreadyManaged
    case notAdmin
    case wrongRecoveryCode
    case removesItself
    case wasRemoved(NodeID)
    case wasReplaced(NodeID, by: NodeID)
    case notMember(NodeID)
    case noSuchInvitation
    case noSuchRule
    case tooManyServices
    case tooManyGroups(NodeID)
    case full
}

/// The next version of a roster, while the admin writes it.
struct RosterDraft {
    private(set) var roster: Roster
    /// The cluster keys of the next version. Nil if `sign` must create a new key, as when a machine that may hold the
    /// keys has lost its membership.
    private(set) var keys: [[UInt8]]?
    private let table: RecordTable
    private let waiting: [WaitingMachine]
    private let previousLength: Int
    private var newEdits: [RosterEdit.Change] = []
    private var appliesFile = false

    private static let maxRemovals = 256
    private static let maxClosedInvitations = 32
    private static let maxExpiredInvitations = 128
    /// How many of the latest removals keep the details that an approval restores, and how many services their rules
    /// may have in total.
    private static let maxRestorable = (removals: 32, services: 256)
    private static let maxEdits = (edits: 64, services: 256)

    init(_ roster: Roster, keys: [[UInt8]]?, table: RecordTable, waiting: [WaitingMachine]) {
        self.roster = roster
        self.keys = keys
        self.table = table
        self.waiting = waiting
        previousLength = SignedRecord.signatureLength + roster.encoded.count
    }

    mutating func apply(_ change: AccessChange) throws(AccessError) {
        switch change {
        case .enable:
            roster.rules = [.everything]
            roster.removals = table.banned.sorted { $0.key < $1.key }.map { Roster.Removal($0.key, name: $0.value) }
            for node in table.all.map(\.nodeID) + [roster.admin] { list(node) }
            listSubnets()
            listAddresses()
            roster.isRecoveryLineShown = true
        case .recover(_, let removed, let options): try recover(removing: removed, options)
        case .showRecoveryLine: roster.isRecoveryLineShown = true
        case .invite(let invitation, let time): invite(invitation, at: time)
        case .cancel(let id):
            guard let invitation = roster.invitation(id) else { throw .noSuchInvitation }
            // A machine that has just joined stays, as it would a second later.
            _ = listUsers(of: invitation)
            close(id, as: .cancelled)
            endApprovals(by: id)
        case .approve(let node, let previous, let undoingRemoval):
            guard undoingRemoval || !roster.hasRemoved(node) else { throw .wasRemoved(node) }
            try approve(node, replacing: previous ?? vacancy(awaiting: node))
        case .remove(let node): try remove(node)
        case .vacate(let node, let invitation, let name): try vacate(node, for: invitation, name: name)
        case .listAddresses: listAddresses()
        case .forgetAddresses(let node):
            if let place = roster.removals.lastIndex(where: { $0.nodeID == node }) {
                roster.removals[place].machine.endpoints = []
            }
        case .groups(let node, let groups):
            try listMember(node)
            setGroups(of: node, groups)
        case .names(let names): try rename(names)
        case .replace(let old, let new): try replace(old, with: new)
        case .allow(let rule): try allow([rule])
        case .disallow(let rule): try disallow(rule)
        case .apply(let rules, let members):
            appliesFile = true
            for rule in roster.rules.subtracting(rules) { try disallow(rule) }
            try allow(rules)
            try setMembers(members)
            // Record the apply even if nothing else changes: the next apply is compared with what happens from now on.
            roster.editsAtApply = roster.editCount
            for node in roster.machines.keys { roster.machines[node]?.hasJoinedSinceApply = false }
        case .keys(let new): keys = new
        }
    }

    /// Starts the new admin's generation. Restores none of the groups and rules that an earlier removal has kept for an
    /// undo, because the operator may have withdrawn that access since.
    private mutating func recover(removing removed: NodeID?, _ options: RecoveryOptions) throws(AccessError) {
        roster.version = 0
        roster.earlierRemovals = 0
        // The next apply must still see the edits since the last apply, or that some of them are lost.
        let sinceApply = Int(roster.editCount) - Int(roster.editsAtApply ?? roster.editCount)
        roster.earlierEdits = sinceApply > roster.edits.count ? 1 : 0
        roster.edits = roster.edits.suffix(max(0, sinceApply))
        if roster.editsAtApply != nil { roster.editsAtApply = 0 }
        roster.dropUnknownFields()
        let admin = roster.admin
        if roster.hasRemoved(admin), let removal = roster.removal(of: admin) { relist(removal, in: []) }
        list(admin)
        if let previous = options.replacing, previous != admin {
            if !roster.hasRemoved(previous) { try replaceMachine(previous, by: admin) }
            if !options.keepsSubnet { passSubnet(of: previous, to: admin) }
        }
        if let removed { try remove(removed) }
        let listed = roster.machines
        // The table may come from an old backup, so names and subnets wait for the next review.
        reviewInvitations(expiredBy: nil)
        for invitation in roster.invitations { close(invitation.id, as: .cancelled) }
        for replacement in roster.replacements { endApprovals(by: replacement.invitation.id) }
        // A thief must not prevent the recovery by filling the roster. Newcomers then wait for approval.
        if SignedRecord.signatureLength + roster.encoded.count > Roster.maxBytes { roster.machines = listed }
    }

    // MARK: Machines

    /// Returns the roster entry for a machine that is listed, has a record, or has knocked. Nil for any other machine.
    private func machine(_ node: NodeID) -> Roster.Machine? {
        if let listed = roster.machines[node] { return listed }
        let (record, knocked) = (table[node]?.record, waiting.last { $0.nodeID == node })
        guard let name = record?.name ?? knocked?.name else { return nil }
        // The table holds this machine's own record, even if its voucher belongs to a previous identity.
        let isMember = record.map { table.authority?.admits($0) != false } == true
        let id = isMember ? record?.access?.voucher?.invitation : knocked?.invitation
        var machine = Roster.Machine(name: name, groups: roster.invitation(id)?.groups ?? [], invitation: id)
        machine.hasJoinedSinceApply = roster.editsAtApply != nil && !machine.groups.isEmpty
        return machine
    }

    private mutating func list(_ node: NodeID) { roster.machines[node] = machine(node) ?? Roster.Machine(name: "") }

    private mutating func listMember(_ node: NodeID) throws(AccessError) {
        guard !roster.hasRemoved(node) else { throw .wasRemoved(node) }
        guard roster.machines[node] != nil || table[node] != nil else { throw .notMember(node) }
        list(node)
    }

    /// Names a listed machine that has no name because its record is unknown here.
    mutating func name(_ node: NodeID, _ name: String) {
        if roster.machines[node]?.name.isEmpty == true { roster.machines[node]?.name = name }
    }

    private mutating func rename(_ names: [NodeID: String]) throws(AccessError) {
        for (node, name) in names {
            try listMember(node)
            roster.machines[node]?.rename(to: name)
        }
        // A former name must no longer lead to its former machine.
        let taken = Set(names.values.map { $0.lowercased() })
        for node in roster.machines.keys {
            roster.machines[node]?.formerNames.removeAll { taken.contains($0.lowercased()) }
        }
    }

    private mutating func approve(_ node: NodeID, replacing previous: NodeID?) throws(AccessError) {
        if roster.hasRemoved(node), let removal = roster.removal(of: node) {
            let (groups, rules) = restorable(removal)
            relist(removal, in: groups)
            try pass(groups, rules, from: node, to: node)
            passSubnet(of: node, to: node)
        }
        list(node)
        guard let previous, previous != node else { return }
        // A repeated command must not bring back the rules that the operator has removed since.
        if roster.hasRemoved(previous), let successor = roster.removal(of: previous)?.successor {
            guard successor == node else { throw .wasReplaced(previous, by: successor) }
            return
        }
        let fillsVacancy = roster.hasVacancy(previous)
        if fillsVacancy, let id = roster.machines[node]?.invitation, id == roster.machines[previous]?.invitation {
            endApprovals(by: id, as: .spent)
        }
        try replaceMachine(previous, by: node)
        passSubnet(of: previous, to: node)
        if fillsVacancy || node.isVacancy { passNames(of: previous, to: node) }
    }

    private mutating func relist(_ removal: Roster.Removal, in groups: [String]) {
        var machine = removal.machine
        machine.groups = groups
        machine.subnet = nil
        roster.machines[removal.nodeID] = machine
        newEdits.append(.undoRemoval(removal.nodeID))
    }

    /// Returns the groups and rules that a removed machine gets back. If they have passed to a successor, it gets only
    /// the groups and rules that the successor still has.
    private func restorable(_ removal: Roster.Removal) -> (groups: [String], rules: [AllowRule]) {
        guard let successor = roster.successor(of: removal.nodeID) else {
            return (removal.machine.groups, removal.rules)
        }
        let kept = roster.hasRemoved(successor) ? roster.removal(of: successor) : nil
        let groups = (kept?.machine ?? roster.machines[successor])?.groups ?? []
        let current = (kept?.rules ?? roster.rules).map { $0.moved(from: successor, to: removal.nodeID) }
        return (
            removal.machine.groups.filter(groups.contains),
            removal.rules.subtracting(removal.rules.subtracting(current))
        )
    }

    /// Removes a machine, and gives its groups and rules to a listed machine.
    private mutating func replaceMachine(_ previous: NodeID, by heir: NodeID) throws(AccessError) {
        guard machine(previous) != nil || roster.hasRemoved(previous) else { throw .notMember(previous) }
        try remove(previous)
        guard let place = roster.removals.lastIndex(where: { $0.nodeID == previous }) else { return }
        roster.removals[place].successor = heir
        let removal = roster.removals[place]
        try pass(removal.machine.groups, removal.rules, from: previous, to: heir)
    }

    /// Gives a listed machine the subnet that another had at its removal, if that is still free.
    private mutating func passSubnet(of previous: NodeID, to heir: NodeID) {
        guard let subnet = roster.removal(of: previous)?.machine.subnet,
            !roster.machines.values.contains(where: { $0.subnet == subnet })
        else { return }
        if let owner = table.owner(of: subnet)?.nodeID, owner != heir, !roster.hasRemoved(owner) { return }
        roster.machines[heir]?.subnet = subnet
        roster.machines[heir]?.isMoving = true
    }

    /// Gives a listed machine the names that another had at its removal. If it calls itself otherwise, they become its
    /// former names at the next review.
    private mutating func passNames(of previous: NodeID, to heir: NodeID) {
        guard let machine = roster.removal(of: previous)?.machine else { return }
        roster.machines[heir]?.name = machine.name
        roster.machines[heir]?.formerNames = machine.formerNames
    }

    private mutating func replace(_ old: NodeID, with new: NodeID) throws(AccessError) {
        try listMember(new)
        let rules = takeRules(of: old)
        newEdits += rules.map { .disallow($0) }
        try pass(machine(old)?.groups ?? [], rules, from: old, to: new)
    }

    private mutating func pass(_ groups: [String], _ rules: [AllowRule], from old: NodeID, to new: NodeID)
        throws(AccessError)
    {
        if !groups.isEmpty { setGroups(of: new, groups) }
        for rule in rules.map({ $0.moved(from: old, to: new) }) {
            // A rule between two removed machines is restored when the second machine returns.
            let other = roster.removals.lastIndex { rule.names($0.nodeID) && roster.machines[$0.nodeID] == nil }
            if let other {
                if !roster.removals[other].rules.contains(rule) { roster.removals[other].rules.append(rule) }
            } else {
                try allow([rule])
            }
        }
    }

    private mutating func setGroups(of node: NodeID, _ groups: [String]) {
        guard roster.machines[node]?.groups != groups else { return }
        roster.machines[node]?.groups = groups
        newEdits.append(.groups(node, groups))
    }

    /// Sets the members of the given groups. Other groups do not change.
    private mutating func setMembers(_ members: [String: Set<NodeID>]) throws(AccessError) {
        for node in Set(roster.machines.keys).union(table.all.map(\.nodeID)).sorted() {
            let previous = Set(machine(node)?.groups ?? [])
            let groups = previous.subtracting(members.keys).union(members.filter { $0.value.contains(node) }.keys)
            guard groups != previous else { continue }
            guard groups.count <= Roster.maxGroups else { throw .tooManyGroups(node) }
            try listMember(node)
            setGroups(of: node, groups.sorted())
        }
    }

    private mutating func takeRules(of node: NodeID) -> [AllowRule] {
        defer { roster.rules.removeAll { $0.names(node) } }
        return roster.rules.filter { $0.names(node) }
    }

    private mutating func remove(_ node: NodeID) throws(AccessError) {
        guard node != roster.admin else { throw .removesItself }
        guard !roster.hasRemoved(node) else { return }
        var removal = Roster.Removal(node, name: "")
        if let known = machine(node) {
            removal.machine = known
            removal.machine.isMoving = false
        } else {
            // Cancel all open invitations, because an unknown machine may hold any of them.
            for invitation in roster.invitations { close(invitation.id, as: .cancelled) }
        }
        if let record = table[node]?.record {
            if RosterNames(roster).isFree(record.name, for: node) { removal.machine.rename(to: record.name) }
            removal.machine.subnet = removal.machine.subnet ?? table.standingClaim(of: node)?.claim.subnet
            removal.machine.endpoints = Self.endpoints(of: record)
        }
        newEdits.append(.remove(node))
        add(removal)
    }

    private static func endpoints(of record: NodeRecord) -> [Endpoint] {
        let published = record.endpoints.prefix(NodeRecord.maxEndpoints)
        let others = record.publicIPs.filter { address in !published.contains { $0.address == address } }
        return published + others.prefix(2).map { Endpoint(address: $0, port: record.endpoint.port) }
    }

    private mutating func add(_ removal: Roster.Removal) {
        var removal = removal
        removal.rules += takeRules(of: removal.nodeID).filter { !removal.rules.contains($0) }
        roster.removals.append(removal)
        roster.machines[removal.nodeID] = nil
        guard !removal.nodeID.isVacancy else {
            // A vacancy has never had the keys.
            if let id = removal.invitation { endApprovals(by: id) }
            return
        }
        if let id = removal.invitation { close(id, as: .cancelled) }
        keys = nil
    }

    /// Lists the newcomers, their names and their subnets.
    mutating func review(expiredBy time: ClusterTime?) {
        let previous = roster
        reviewInvitations(expiredBy: time)
        listNames()
        listSubnets()
        // A new address alone is not worth a version, which every member has to confirm.
        let lacksAddress = roster.machines.contains { !$0.key.isVacancy && $0.value.endpoints.isEmpty }
        if roster != previous || lacksAddress { listAddresses() }
    }

    private mutating func listAddresses() {
        for record in table.all { roster.machines[record.nodeID]?.endpoints = Self.endpoints(of: record.record) }
    }

    private mutating func listNames() {
        var names = RosterNames(roster)
        for (node, machine) in roster.machines.sorted(by: { $0.key < $1.key }) {
            guard let name = table[node]?.record.name, name != machine.name,
                machine.name.isEmpty || names.isFree(name, for: node)
            else { continue }
            roster.machines[node]?.rename(to: name)
            names = RosterNames(roster)
        }
    }

    private mutating func listSubnets() {
        for (node, machine) in roster.machines {
            let subnet = subnet(of: node, machine)
            roster.machines[node]?.subnet = subnet
            if subnet == nil || subnet == table.standingClaim(of: node)?.claim.subnet {
                roster.machines[node]?.isMoving = false
            }
        }
    }

    /// Returns the subnet to list for a machine. It keeps its subnet while it is absent, however long, and while it has
    /// yet to claim it.
    private func subnet(of node: NodeID, _ machine: Roster.Machine) -> IPv4Block? {
        guard let record = table[node]?.record else { return table.isForgotten(node) ? nil : machine.subnet }
        if record.role.wantsNone { return nil }
        if machine.isMoving || record.claim == nil { return machine.subnet }
        guard let claimed = table.standingClaim(of: node)?.claim.subnet else { return nil }
        let isOwner = table.owner(of: claimed)?.nodeID == node && table.reservation(of: claimed) == nil
        return claimed == machine.subnet || isOwner ? claimed : nil
    }

    // MARK: Vacancies

    private mutating func vacate(_ node: NodeID, for invitation: Roster.Invitation, name: String) throws(AccessError) {
        let vacancy = roster.hasVacancy(node) ? node : NodeID(vacancyOf: invitation.id)
        if vacancy != node { try approve(vacancy, replacing: node) }
        // A thief may have renamed the machine.
        if let known = roster.machines[vacancy]?.names.first(where: { $0.lowercased() == name.lowercased() }) {
            roster.machines[vacancy]?.rename(to: known)
        }
        if let earlier = roster.machines[vacancy]?.invitation { endApprovals(by: earlier) }
        roster.machines[vacancy]?.invitation = invitation.id
        roster.invitations.append(invitation)
    }

    /// Returns the vacancy that an approval gives to a machine: its own former place, or that of its invitation.
    private func vacancy(awaiting node: NodeID) -> NodeID? {
        guard roster.machines[node] == nil else { return nil }
        return roster.vacancy(leftBy: node) ?? machine(node)?.invitation.flatMap(roster.vacancy(of:))
    }

    /// Gives each vacancy to a machine that has knocked with its invitation, and ends the expired invitations. Several
    /// machines wait only if the admin was off. The one heard last wins, because the others may have been reinstalled.
    mutating func fillVacancies(at time: ClusterTime, heardSince: Instant) {
        for (invitation, vacancy) in roster.replacements {
            if invitation.hasExpired(at: time) {
                endApprovals(by: invitation.id, as: .expired)
                continue
            }
            let heir = waiting.last {
                $0.invitation == invitation.id && $0.heardAt >= heardSince && roster.removal(of: $0.nodeID) == nil
            }
            if let heir, roster.machines[heir.nodeID] == nil { try? approve(heir.nodeID, replacing: vacancy) }
        }
    }

    // MARK: Invitations

    /// Adds an invitation. An admin that is cut off leaves expired invitations open, so this closes the oldest beyond
    /// `maxExpiredInvitations`. Otherwise a periodic job could fill the roster.
    private mutating func invite(_ invitation: Roster.Invitation, at time: ClusterTime) {
        let expired = roster.invitations.filter { $0.state == .open && $0.hasExpired(at: time) }
        for old in expired.dropLast(Self.maxExpiredInvitations) {
            _ = listUsers(of: old)
            close(old.id, as: .expired)
        }
        roster.invitations.append(invitation)
    }

    /// Lists newcomers, and closes the invitations that are used up, or that expired by the given time.
    private mutating func reviewInvitations(expiredBy time: ClusterTime?) {
        for invitation in roster.invitations where invitation.state == .open {
            guard let users = listUsers(of: invitation) else {
                close(invitation.id, as: .overused)
                continue
            }
            if users == invitation.uses { close(invitation.id, as: .spent) }
            if let time, invitation.hasExpired(at: time) { close(invitation.id, as: .expired) }
        }
    }

    /// - Returns: the number of machines that have used the invitation. Nil if there are more than it allows: then none
    ///   is listed, because the invited machines cannot be told from the others.
    private mutating func listUsers(of invitation: Roster.Invitation) -> Int? {
        let users = roster.users(of: invitation.id, in: table)
        guard users.count <= invitation.uses else { return nil }
        for node in users where invitation.state == .open && !roster.hasRemoved(node) { list(node) }
        return users.count
    }

    private mutating func close(_ id: Roster.Invitation.ID, as state: Roster.Invitation.State) {
        guard let place = roster.invitations.firstIndex(where: { $0.id == id && $0.state == .open }) else { return }
        var closed = roster.invitations.remove(at: place)
        closed.state = state
        roster.invitations.append(closed)
        if state != .spent { keys = nil }
    }

    /// Ends an invitation that needs approval. It has given nobody a key, so the keys stay.
    private mutating func endApprovals(by id: Roster.Invitation.ID, as state: Roster.Invitation.State = .cancelled) {
        guard var invitation = roster.invitation(id), invitation.state == .needsApproval else { return }
        invitation.state = state
        roster.invitations = roster.invitations.filter { $0.id != id } + [invitation]
    }

    // MARK: Rules

    /// Adds each rule as a separate entry, without the services that its two parties already have.
    private mutating func allow(_ rules: [AllowRule]) throws(AccessError) {
        var known = Set(roster.rules.flatMap(\.parts))
        for var rule in rules {
            for case .machine(let node) in rule.hosts { try listMember(node) }
            guard rule.services.count <= AllowRule.maxServices else { throw .tooManyServices }
            let new = rule.parts.filter { known.insert($0).inserted }
            guard !new.isEmpty else { continue }
            rule.services = new.flatMap(\.services)
            roster.rules.append(rule)
            newEdits.append(.allow(rule))
        }
    }

    private mutating func disallow(_ rule: AllowRule) throws(AccessError) {
        newEdits.append(.disallow(rule))
        guard !rule.services.isEmpty else {
            guard roster.rules.contains(rule) else { throw .noSuchRule }
            return roster.rules.removeAll { $0 == rule }
        }
        for service in Set(rule.services) {
            let place = roster.rules.firstIndex {
                $0.from == rule.from && $0.to == rule.to && $0.services.contains(service)
            }
            guard let place else { throw .noSuchRule }
            roster.rules[place].services.removeAll { $0 == service }
            if roster.rules[place].services.isEmpty { roster.rules.remove(at: place) }
        }
    }

    // MARK: Restored disks

    /// Merges two versions that the same admin has signed. An ancestor of the draft adds nothing; a version that the
    /// admin's restored disk had lost does.
    /// - Parameter own: the version whose edits were made later. The draft must start from the higher of the two
    ///   versions.
    /// - Parameter recent: edits that are known to be later than `theirs`, even if it has dropped those in their places.
    mutating func merge(own: Roster, theirs: Roster, recent: Set<RosterEdit> = []) {
        let lower = roster == own ? theirs : own
        let missing = recent.subtracting(theirs.edits).union(theirs.missingEdits(of: own))
        let later = own.edits.filter(missing.contains)
        let lacksEdits = roster == own ? !own.missingEdits(of: theirs).isEmpty : !later.isEmpty
        mergeMachines(lower)
        guard lacksEdits else { return }
        roster.rules = theirs.rules
        for (node, machine) in theirs.machines { roster.machines[node]?.groups = machine.groups }
        for edit in own.missingEdits(of: theirs) { repeatMembership(edit.change, listedIn: theirs) }
        for edit in later {
            repeatMembership(edit.change, listedIn: own)
            repeatRules(edit.change)
        }
        roster.rules.removeAll { rule in
            rule.hosts.contains {
                if case .machine(let node) = $0 { roster.machines[node] == nil } else { false }
            }
        }
        removeSecondHeirs(own: own, theirs: theirs)
        roster.edits = theirs.edits + later
        roster.earlierEdits = theirs.earlierEdits
        newEdits = []
    }

    /// A restored admin may have filled a vacancy again. The machine that the members know keeps the place.
    private mutating func removeSecondHeirs(own: Roster, theirs: Roster) {
        for (place, removal) in roster.removals.enumerated() where removal.nodeID.isVacancy {
            guard let first = theirs.removal(of: removal.nodeID)?.successor,
                let second = own.removal(of: removal.nodeID)?.successor, theirs.machines[second] == nil,
                second != first
            else { continue }
            roster.removals[place].successor = first
            try? remove(second)
        }
    }

    private mutating func repeatMembership(_ change: RosterEdit.Change, listedIn source: Roster) {
        switch change {
        case .remove(let node) where source.machines[node] == nil: try? remove(node)
        case .undoRemoval(let node) where roster.machines[node] == nil:
            roster.machines[node] = source.machines[node]
            roster.machines[node]?.subnet = nil
        default: break
        }
    }

    /// Replays a change of rules or groups. A change that no longer applies is skipped.
    private mutating func repeatRules(_ change: RosterEdit.Change) {
        switch change {
        case .allow(let rule): try? allow([rule])
        case .disallow(let rule) where rule.services.isEmpty: try? disallow(rule)
        case .disallow(let rule):
            for service in rule.services { try? disallow(AllowRule(from: rule.from, to: rule.to, services: [service])) }
        case .groups(let node, let groups): roster.machines[node]?.groups = groups
        case .remove, .undoRemoval: break
        }
    }

    /// Takes over the removals, closed invitations and machines of a roster with a lower stamp.
    private mutating func mergeMachines(_ other: Roster) {
        // This roster no longer names every machine that was removed since.
        guard Int(other.earlierRemovals) + other.removals.count >= roster.earlierRemovals else { return }
        let (missedHere, missedThere) = (roster.missingRemovals(of: other), other.missingRemovals(of: roster))
        let approved = Set((roster.invitations + other.invitations).filter { $0.state == .needsApproval }.map(\.id))
        // The side that missed a removal may have let that machine in again, under another identity.
        func mayBeRemoved(_ machine: Roster.Machine, _ missed: [Roster.Removal]) -> Bool {
            guard let id = machine.invitation, !approved.contains(id) else { return false }
            return missed.contains { $0.invitation == id }
        }
        roster.machines = roster.machines.filter {
            other.machines[$0.key] != nil || !mayBeRemoved($0.value, missedHere)
        }
        for removal in missedHere { add(removal) }
        for invitation in other.invitations where !invitation.state.isStanding {
            close(invitation.id, as: invitation.state)
            endApprovals(by: invitation.id)
        }
        for (node, machine) in other.machines
        where roster.machines[node] == nil && !roster.hasRemoved(node) && !mayBeRemoved(machine, missedThere) {
            roster.machines[node] = machine
            roster.machines[node]?.subnet = nil
        }
    }

    // MARK: Signing

    /// - Returns: the new version, with a new key if it needs one.
    mutating func sign(
        as identity: LeaseLedger.Identity, _ crypto: any AccessCryptography
    ) throws(AccessError) -> Edition {
        roster.version += 1
        for change in newEdits {
            let unique = AccessPurpose.edit.message {
                $0.raw(crypto.entropy)
                $0.integer(roster.version)
                $0.integer(UInt64(roster.edits.count))
            }
            roster.edits.append(RosterEdit(id: crypto.shortDigest(unique), change: change))
        }
        if appliesFile { roster.editsAtApply = roster.editCount }
        prune()
        // The last 4 KiB are kept for changes that shut a machine out.
        let room = Roster.maxBytes - (keys == nil ? 0 : 4 << 10)
        let narrows = keys == nil || newEdits.contains { if case .disallow = $0 { true } else { false } }
        if narrows, SignedRecord.signatureLength + roster.encoded.count > max(room, previousLength) { dropDetails() }
        let keys = keys ?? [crypto.digest(AccessPurpose.newKey.message(crypto.entropy + roster.encoded))]
        roster.keyDigests = crypto.digests(ofKeys: keys)
        let bytes = SignedRoster(roster, crypto, sign: identity.sign).bytes
        guard bytes.count <= max(room, previousLength), let signed = SignedRoster(verifying: bytes, crypto) else {
            throw .full
        }
        return Edition(signed, keys: keys)
    }

    /// Drops the edits and the details of removals, which only help after a mistake. A full roster must not prevent a
    /// change that takes access away.
    private mutating func dropDetails() {
        roster.earlierEdits += UInt32(roster.edits.count)
        roster.edits = []
        roster.removals = roster.removals.map { Roster.Removal($0.nodeID, name: $0.name, invitation: $0.invitation) }
    }

    private mutating func prune() {
        let surplus = max(0, roster.removals.count - Self.maxRemovals)
        roster.removals.removeFirst(surplus)
        roster.earlierRemovals += UInt32(surplus)
        let old = Set(roster.invitations.filter { !$0.state.isStanding }.dropLast(Self.maxClosedInvitations))
        roster.invitations.removeAll(where: old.contains)
        var edited = 0
        let kept = roster.edits.suffix(Self.maxEdits.edits).reversed().prefix { edit in
            switch edit.change {
            case .allow(let rule), .disallow(let rule): edited += rule.services.count
            case .groups(_, let groups): edited += groups.count
            case .remove, .undoRemoval: break
            }
            return edited <= Self.maxEdits.services
        }
        roster.earlierEdits += UInt32(roster.edits.count - kept.count)
        roster.edits = kept.reversed()
        var services = 0
        for (age, place) in roster.removals.indices.reversed().enumerated() {
            let own = roster.removals[place].rules.reduce(0) { $0 + max(1, $1.services.count) }
            if services + own > Self.maxRestorable.services {
                roster.removals[place].rules = []
            } else {
                services += own
            }
            guard age >= Self.maxRestorable.removals else { continue }
            roster.removals[place].rules = []
            roster.removals[place].machine.groups = []
            roster.removals[place].machine.subnet = nil
        }
    }
}

extension AllowRule {
    /// The rule, split into one rule for each service.
    fileprivate var parts: [AllowRule] {
        services.isEmpty ? [self] : services.map { AllowRule(from: from, to: to, services: [$0]) }
    }

    fileprivate func moved(from old: NodeID, to new: NodeID) -> AllowRule {
        AllowRule(from: from.moved(from: old, to: new), to: to.moved(from: old, to: new), services: services)
    }
}
