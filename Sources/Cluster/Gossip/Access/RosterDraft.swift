internal import Addressing
package import LeaseLedger

/// What an operator can change.
package enum AccessChange: Sendable {
    /// Lists the members of an open cluster, and makes this machine their admin.
    case enable(recoverySeed: [UInt8])
    /// Makes this machine the admin of a new generation.
    case recover(recoverySeed: [UInt8], removing: NodeID?)
    case invite(Roster.Invitation)
    case cancel(Roster.Invitation.ID)
    case approve(NodeID)
    case remove(NodeID)
    case groups(NodeID, [String])
    /// Gives a machine the groups and rules of the one that it replaces.
    case replace(NodeID, with: NodeID)
    case allow(AllowRule)
    case disallow(AllowRule)
    /// The cluster's keys, the sealing key first.
    case keys([[UInt8]])
}

package enum AccessError: Error, Hashable, Sendable {
    case notManaged
    case alreadyManaged
    case notAdmin
    case wrongRecoveryCode
    case removesItself
    case wasRemoved(NodeID)
    case notMember(NodeID)
    case noSuchInvitation
    case noSuchRule
    case tooManyServices
    case full
}

/// The next version of a roster, while the admin writes it.
struct RosterDraft {
    private(set) var roster: Roster
    /// Nil if a machine that may hold the keys has lost its membership, so that the cluster needs a new key.
    private(set) var keys: [[UInt8]]?
    private let table: RecordTable
    private let pending: [PendingMachine]
    private let formerLength: Int

    private static let mostRemovals = 256
    private static let mostClosedInvitations = 32

    init(_ roster: Roster, keys: [[UInt8]]?, table: RecordTable, pending: [PendingMachine]) {
        (self.roster, self.keys, self.table, self.pending) = (roster, keys, table, pending)
        formerLength = SignedRecord.signatureLength + roster.encoded.count
    }

    mutating func apply(_ change: AccessChange) throws(AccessError) {
        switch change {
        case .enable:
            roster.rules = [.everything]
            roster.removals = table.banned.sorted { $0.key < $1.key }.map { Roster.Removal($0.key, name: $0.value) }
            for node in table.all.map(\.nodeID) + [roster.admin] { list(node) }
            listSubnets()
        case .recover(_, let removed): try recover(removing: removed)
        case .invite(let invitation): roster.invitations.append(invitation)
        case .cancel(let id):
            guard let invitation = roster.invitation(id) else { throw .noSuchInvitation }
            // A machine that has just joined stays, as it would a second later.
            _ = listUsers(of: invitation)
            close(id, as: .cancelled)
        case .approve(let node):
            guard !roster.hasRemoved(node) else { throw .wasRemoved(node) }
            list(node)
        case .remove(let node): try remove(node)
        case .groups(let node, let groups):
            try listMember(node)
            roster.machines[node]?.groups = groups
        case .replace(let old, let new): try replace(old, with: new)
        case .allow(let rule): try allow(rule)
        case .disallow(let rule): try disallow(rule)
        case .keys(let new): keys = new
        }
    }

    private mutating func recover(removing removed: NodeID?) throws(AccessError) {
        (roster.version, roster.earlierRemovals) = (0, 0)
        roster.dropUnknownFields()
        if let removed { try remove(removed) }
        list(roster.admin)
        let listed = roster.machines
        review(expiredBy: nil)
        for invitation in roster.invitations { close(invitation.id, as: .cancelled) }
        // A thief must not prevent the recovery by filling the roster. Newcomers then wait for approval.
        if SignedRecord.signatureLength + roster.encoded.count > Roster.longest { roster.machines = listed }
    }

    // MARK: Machines

    /// What is known of a machine that is listed, has a record, or has knocked.
    private func machine(_ node: NodeID) -> Roster.Machine? {
        if let listed = roster.machines[node] { return listed }
        let (record, knocked) = (table[node]?.record, pending.first { $0.nodeID == node })
        guard let name = record?.name ?? knocked?.name else { return nil }
        let id = record?.access?.voucher?.invitation ?? knocked?.invitation
        return Roster.Machine(name: name, groups: roster.invitation(id)?.groups ?? [], invitation: id)
    }

    private mutating func list(_ node: NodeID) { roster.machines[node] = machine(node) ?? Roster.Machine(name: "") }

    private mutating func listMember(_ node: NodeID) throws(AccessError) {
        guard !roster.hasRemoved(node) else { throw .wasRemoved(node) }
        guard roster.machines[node] != nil || table[node] != nil else { throw .notMember(node) }
        list(node)
    }

    private mutating func replace(_ old: NodeID, with new: NodeID) throws(AccessError) {
        try listMember(new)
        if let groups = machine(old)?.groups, !groups.isEmpty { roster.machines[new]?.groups = groups }
        func moved(_ party: AllowRule.Party) -> AllowRule.Party { party == .machine(old) ? .machine(new) : party }
        let rules = roster.rules.filter { [$0.from, $0.to].contains(.machine(old)) }
        roster.rules.removeAll(where: rules.contains)
        for rule in rules { try allow(AllowRule(from: moved(rule.from), to: moved(rule.to), services: rule.services)) }
    }

    private mutating func remove(_ node: NodeID) throws(AccessError) {
        guard node != roster.admin else { throw .removesItself }
        guard roster.machines[node] != nil || !roster.hasRemoved(node) else { return }
        let known = machine(node)
        // An unknown machine may hold any of them.
        if known == nil { for invitation in roster.invitations { close(invitation.id, as: .cancelled) } }
        add(Roster.Removal(node, name: known?.name ?? "", invitation: known?.invitation))
    }

    private mutating func add(_ removal: Roster.Removal) {
        roster.removals.append(removal)
        roster.machines[removal.nodeID] = nil
        roster.rules.removeAll { [$0.from, $0.to].contains(.machine(removal.nodeID)) }
        if let id = removal.invitation { close(id, as: .cancelled) }
        keys = nil
    }

    // MARK: Invitations

    /// Lists newcomers and subnets, and closes the invitations that are used up, or that expired by the given time.
    mutating func review(expiredBy time: ClusterTime?) {
        for invitation in roster.invitations where invitation.state == .open {
            guard let users = listUsers(of: invitation) else {
                close(invitation.id, as: .overused)
                continue
            }
            if users == invitation.uses { close(invitation.id, as: .spent) }
            if let time, invitation.hasExpired(at: time) { close(invitation.id, as: .expired) }
        }
        listSubnets()
    }

    /// - Returns: their number. Nil if there are too many: then nothing tells the invited machines from the others.
    private mutating func listUsers(of invitation: Roster.Invitation) -> Int? {
        let users = roster.users(of: invitation.id, in: table)
        guard users.count <= invitation.uses else { return nil }
        for node in users where invitation.state == .open && !roster.hasRemoved(node) { list(node) }
        return users.count
    }

    private mutating func listSubnets() {
        for (node, machine) in roster.machines {
            guard let record = table[node]?.record else {
                if machine.subnet.flatMap(table.owner) != nil { roster.machines[node]?.subnet = nil }
                continue
            }
            if machine.name.isEmpty { roster.machines[node]?.name = record.name }
            let subnet = record.claim?.subnet
            roster.machines[node]?.subnet = subnet.flatMap(table.owner)?.nodeID == node ? subnet : nil
        }
    }

    private mutating func close(_ id: Roster.Invitation.ID, as state: Roster.Invitation.State) {
        guard let place = roster.invitations.firstIndex(where: { $0.id == id && $0.state == .open }) else { return }
        var closed = roster.invitations.remove(at: place)
        closed.state = state
        roster.invitations.append(closed)
        if state != .spent { keys = nil }
    }

    // MARK: Rules

    private mutating func allow(_ rule: AllowRule) throws(AccessError) {
        for case .machine(let node) in [rule.from, rule.to] { try listMember(node) }
        guard rule.services.count <= AllowRule.mostServices else { throw .tooManyServices }
        var rule = rule
        // Each command adds its own rule, without the services that the two parties have already.
        var known = Set(roster.rules.filter { $0.from == rule.from && $0.to == rule.to }.flatMap(\.services))
        let isForAll = rule.services.isEmpty
        rule.services = rule.services.filter { known.insert($0).inserted }
        if isForAll ? !roster.rules.contains(rule) : !rule.services.isEmpty { roster.rules.append(rule) }
    }

    private mutating func disallow(_ rule: AllowRule) throws(AccessError) {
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

    /// Takes over the removals, closed invitations and machines of a roster with a lower stamp. An earlier version adds
    /// nothing. A version that the admin's restored disk knew nothing of does.
    mutating func merge(_ other: Roster) {
        // This roster no longer names every machine that was removed since.
        guard Int(other.earlierRemovals) + other.removals.count >= roster.earlierRemovals else { return }
        let (missedHere, missedThere) = (roster.missingRemovals(of: other), other.missingRemovals(of: roster))
        // The side that missed a removal may have let that machine in again, under another identity.
        func mayBeRemoved(_ machine: Roster.Machine, _ missed: [Roster.Removal]) -> Bool {
            machine.invitation != nil && missed.contains { $0.invitation == machine.invitation }
        }
        roster.machines = roster.machines.filter {
            other.machines[$0.key] != nil || !mayBeRemoved($0.value, missedHere)
        }
        for removal in missedHere { add(removal) }
        for invitation in other.invitations where invitation.state != .open {
            close(invitation.id, as: invitation.state)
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
        prune()
        roster.version += 1
        // The last 4 KiB are kept for changes that shut a machine out.
        let room = Roster.longest - (keys == nil ? 0 : 4 << 10)
        let keys = keys ?? [crypto.digest(AccessPurpose.newKey.message(crypto.entropy + roster.encoded))]
        roster.keyDigests = crypto.digests(ofKeys: keys)
        let bytes = SignedRoster(roster, crypto, sign: identity.sign).bytes
        guard bytes.count <= max(room, formerLength), let signed = SignedRoster(verifying: bytes, crypto) else {
            throw .full
        }
        return Edition(signed, keys: keys)
    }

    private mutating func prune() {
        let surplus = max(0, roster.removals.count - Self.mostRemovals)
        roster.removals.removeFirst(surplus)
        roster.earlierRemovals += UInt32(surplus)
        let old = Set(roster.invitations.filter { $0.state != .open }.dropLast(Self.mostClosedInvitations))
        roster.invitations.removeAll(where: old.contains)
    }
}
