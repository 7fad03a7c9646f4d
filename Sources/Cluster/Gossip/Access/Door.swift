package import Addressing
package import LeaseLedger

/// A machine whose invitation was genuine, but no longer lets it in. The admin can approve it.
package struct PendingMachine: Hashable, Sendable {
    package let nodeID: NodeID
    /// As the machine gives it.
    package let name: String
    package let invitation: Roster.Invitation.ID
    package let endpoint: Endpoint
}

/// Answers knocks: members and invited machines get the keys and the roster, others a reason. Every member has a door,
/// so a join needs no admin.
struct Door: Sendable {
    private let identity: LeaseLedger.Identity
    private let crypto: any AccessCryptography
    /// The newcomers that this door has let in. They count as uses before their records arrive.
    private var admitted: [Roster.Invitation.ID: Set<NodeID>] = [:]
    /// The latest last.
    private(set) var pending: [PendingMachine] = []

    private static let mostPending = 64

    init(identity: LeaseLedger.Identity, crypto: any AccessCryptography) {
        (self.identity, self.crypto) = (identity, crypto)
    }

    /// - Returns: nil for a forged knock.
    mutating func answer(
        _ knock: Knock, from source: Endpoint, _ edition: Edition, _ situation: AccessKeeper.Situation
    ) -> DoorMessage? {
        guard crypto.verify(knock.signature, knock.signedBytes, knock.publicKey) else { return nil }
        let node = crypto.nodeID(of: knock.publicKey)
        if let reason = refuse(node, knock, from: source, edition.roster, situation) {
            var refusal = Refusal(reason: reason, stamp: edition.stamp, memberKey: identity.publicKey)
            refusal.signature = identity.sign(refusal.signedBytes(for: node))
            return .refusal(refusal)
        }
        return crypto.seal(edition.keys.flatMap(\.self), to: knock.agreementKey).map {
            .grant(edition.stamp, length: edition.signed.bytes.count, ticket: ticket(source, edition), sealedKeys: $0)
        }
    }

    /// Notes the machine as admitted or pending.
    /// - Returns: nil if it may come in.
    private mutating func refuse(
        _ node: NodeID, _ knock: Knock, from source: Endpoint, _ roster: Roster, _ situation: AccessKeeper.Situation
    ) -> Refusal.Reason? {
        if roster.machines[node] != nil { return nil }
        if roster.hasRemoved(node) { return .removed }
        guard let voucher = knock.voucher else { return .notInvited }
        guard let invitation = roster.invitation(voucher.invitation) else { return .unknownInvitation }
        guard voucher.isValid(for: node, invitation, verify: crypto.check) else { return .notInvited }
        guard let reason = obstacle(to: node, invitation, roster, situation) else {
            if situation.table[node] == nil { admitted[invitation.id, default: []].insert(node) }
            return nil
        }
        note(PendingMachine(nodeID: node, name: knock.name, invitation: invitation.id, endpoint: source))
        return reason
    }

    private func obstacle(
        to node: NodeID, _ invitation: Roster.Invitation, _ roster: Roster, _ situation: AccessKeeper.Situation
    ) -> Refusal.Reason? {
        switch invitation.state {
        case .spent: return .spent
        case .expired: return .expired
        case .cancelled: return .cancelled
        case .overused: return .overused
        case .open:
            // Expiry and uses apply to newcomers only.
            if situation.table[node] != nil { return nil }
            if invitation.hasExpired(at: situation.time) { return .expired }
            let users = roster.users(of: invitation.id, in: situation.table).union(admitted[invitation.id] ?? [])
            return users.union([node]).count > invitation.uses ? .spent : nil
        }
    }

    private mutating func note(_ machine: PendingMachine) {
        pending = pending.filter { $0.nodeID != machine.nodeID }.suffix(Self.mostPending - 1) + [machine]
    }

    /// A new roster applies. Newcomers whose invitation it closes are pending from now on.
    mutating func follow(_ roster: Roster, _ table: RecordTable) {
        admitted = admitted.filter { roster.invitation($0.key)?.state == .open }
        for record in table.all.map(\.record) where roster.machines[record.nodeID] == nil {
            guard let id = record.access?.voucher?.invitation, roster.invitation(id)?.state != .open else { continue }
            note(PendingMachine(nodeID: record.nodeID, name: record.name, invitation: id, endpoint: record.endpoint))
        }
        pending.removeAll { roster.machines[$0.nodeID] != nil || roster.hasRemoved($0.nodeID) }
    }

    func pages(_ wanted: UInt64, ticket given: UInt64, for source: Endpoint, _ edition: Edition) -> [DoorMessage] {
        guard given == ticket(source, edition) else { return [] }
        let (bytes, length) = (edition.signed.bytes, DoorMessage.pageLength)
        return (0..<DoorMessage.pageCount(ofLength: bytes.count)).filter { wanted >> $0 & 1 == 1 }.map {
            .page(ticket: given, number: UInt8($0), bytes: Array(bytes.dropFirst($0 * length).prefix(length)))
        }
    }

    /// Proves that the grant arrived at this endpoint, so that a forged source cannot have pages sent to a third party.
    private func ticket(_ source: Endpoint, _ edition: Edition) -> UInt64 {
        crypto.shortDigest(
            AccessPurpose.ticket.message {
                $0.raw(crypto.entropy)
                $0.stamp(edition.stamp)
                $0.endpoint(source)
            })
    }
}

/// Limits the work that holders of the door key can cause: each source address has its own share of a second.
struct DoorBudget: Sendable {
    private var spent: [AnyIPAddress: Int] = [:]
    private var total = 0
    private var until = Instant.zero

    private static let perAddress = 256
    private static let inAll = 8_192

    /// - Parameter cost: 1 for each datagram that is sent, 4 for a message that needs public-key operations.
    mutating func spend(_ cost: Int, for source: Endpoint, at now: Instant) -> Bool {
        if until <= now { (spent, total, until) = ([:], 0, now + .seconds(1)) }
        guard total < Self.inAll, spent[source.address, default: 0] < Self.perAddress else { return false }
        spent[source.address, default: 0] += cost
        total += cost
        return true
    }
}
