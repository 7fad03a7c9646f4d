internal import Addressing
internal import LeaseLedger

/// Answers knocks: members and invited machines get the keys and the roster, others a reason. Every member has a door,
/// so a join needs no admin.
struct Door: Sendable {
    private let identity: LeaseLedger.Identity
    private let crypto: any AccessCryptography
    /// The newcomers that this door has let in. They count as uses before their records arrive.
    private var admitted: [Roster.Invitation.ID: Set<NodeID>] = [:]

    init(identity: LeaseLedger.Identity, crypto: any AccessCryptography) {
        self.identity = identity
        self.crypto = crypto
    }

    /// - Returns: the answer, which is nil for a forged knock, and the machine if it is refused.
    mutating func answer(
        _ knock: Knock, from source: Endpoint, _ edition: Edition, _ situation: AccessTracker.Situation, _ now: Instant
    ) -> (message: DoorMessage?, refused: WaitingMachine?) {
        guard crypto.verify(knock.signature, knock.signedBytes, knock.publicKey) else { return (nil, nil) }
        let (node, roster) = (crypto.nodeID(of: knock.publicKey), edition.roster)
        if let signature = knock.recoverySignature, crypto.verify(signature, knock.recoveryBytes, roster.recoveryKey) {
            let newcomers = NewcomerList.encode(unlistedIn: roster, situation.table)
            return (grant(newcomers, to: knock, at: source, edition), nil)
        }
        guard var refused = refused(knock, from: source, roster, situation, now) else {
            if roster.machines[node] == nil, situation.table[node] == nil, let id = knock.voucher?.invitation {
                admitted[id, default: []].insert(node)
            }
            return (grant(edition.keys.flatMap(\.self), to: knock, at: source, edition), nil)
        }
        var refusal = Refusal(reason: refused.reason, stamp: edition.stamp, memberKey: identity.publicKey)
        refusal.signature = identity.sign(refusal.signedBytes(for: node))
        refusal.cookie = crypto.shortDigest(AccessPurpose.cookie.message(crypto.entropy + source.address.networkBytes))
        refused.isAddressProven = knock.cookie == refusal.cookie
        return (.refusal(refusal), refused)
    }

    /// Returns the machine whose knock another member has refused. Nil if the knock is forged, or if it would pass
    /// here.
    func refused(
        _ report: KnockReport, by member: NodeID, _ roster: Roster, _ situation: AccessTracker.Situation, _ now: Instant
    ) -> WaitingMachine? {
        let (knock, heardAt) = (report.knock, now + .seconds(-Int64(report.ageSeconds)))
        guard crypto.verify(knock.signature, knock.signedBytes, knock.publicKey),
            var machine = refused(knock, from: report.source, roster, situation, heardAt)
        else { return nil }
        machine.witness = member
        machine.isAddressProven = report.isAddressProven
        return machine
    }

    private func grant(_ secret: [UInt8], to knock: Knock, at source: Endpoint, _ edition: Edition) -> DoorMessage? {
        crypto.seal(secret, to: knock.agreementKey).map {
            .grant(edition.stamp, length: edition.signed.bytes.count, ticket: ticket(source, edition), sealedKeys: $0)
        }
    }

    /// Returns the waiting room's entry for a refused knock. Nil if the machine is admitted.
    private func refused(
        _ knock: Knock, from source: Endpoint, _ roster: Roster, _ situation: AccessTracker.Situation,
        _ heardAt: Instant
    ) -> WaitingMachine? {
        let node = crypto.nodeID(of: knock.publicKey)
        guard roster.machines[node] == nil else { return nil }
        var machine = WaitingMachine(
            nodeID: node, name: knock.name, reason: .notInvited, endpoint: source, witness: identity.nodeID,
            heardAt: heardAt, knock: knock)
        let invitation = roster.invitation(knock.voucher?.invitation)
        if roster.hasRemoved(node) {
            machine.reason = .removed
        } else if let invitation, knock.voucher?.isValid(for: node, invitation, verify: crypto.check) == true {
            guard let reason = refusalReason(to: node, invitation, roster, situation) else { return nil }
            machine.reason = reason
            machine.invitation = invitation.id
        } else if knock.voucher != nil, invitation == nil {
            machine.reason = .unknownInvitation
        }
        if let previous = knock.previous,
            !crypto.verify(previous.signature, knock.claim(of: previous.nodeID), knock.publicKey)
        {
            machine.knock?.previous = nil
        }
        return machine
    }

    private func refusalReason(
        to node: NodeID, _ invitation: Roster.Invitation, _ roster: Roster, _ situation: AccessTracker.Situation
    ) -> Refusal.Reason? {
        if invitation.state == .needsApproval, invitation.hasExpired(at: situation.time) { return .expired }
        if let reason = Self.reason(for: invitation.state) { return reason }
        // Expiry and uses apply to newcomers only.
        if situation.table[node] != nil { return nil }
        if invitation.hasExpired(at: situation.time) { return .expired }
        let users = roster.users(of: invitation.id, in: situation.table).union(admitted[invitation.id] ?? [])
        return users.union([node]).count > invitation.uses ? .spent : nil
    }

    private static func reason(for state: Roster.Invitation.State) -> Refusal.Reason? {
        switch state {
        case .open: nil
        case .spent: .spent
        case .expired: .expired
        case .cancelled: .cancelled
        case .overused: .overused
        case .needsApproval: .needsApproval
        }
    }

    /// Updates the door for a new roster.
    /// - Returns: the newcomers whose invitation it closes.
    mutating func update(_ roster: Roster, _ table: RecordTable, _ now: Instant) -> [WaitingMachine] {
        admitted = admitted.filter { roster.invitation($0.key)?.state == .open }
        return table.all.map(\.record).compactMap { record in
            guard roster.machines[record.nodeID] == nil, !roster.hasRemoved(record.nodeID),
                let id = record.access?.voucher?.invitation,
                let reason = roster.invitation(id).map({ Self.reason(for: $0.state) }) ?? .unknownInvitation
            else { return nil }
            return WaitingMachine(
                nodeID: record.nodeID, name: record.name, reason: reason, invitation: id, endpoint: record.endpoint,
                witness: identity.nodeID, heardAt: now)
        }
    }

    func pages(_ wanted: UInt64, ticket given: UInt64, for source: Endpoint, _ edition: Edition) -> [DoorMessage] {
        guard given == ticket(source, edition) else { return [] }
        let (bytes, length) = (edition.signed.bytes, DoorMessage.pageLength)
        return (0..<DoorMessage.pageCount(ofLength: bytes.count)).filter { wanted >> $0 & 1 == 1 }.map {
            .page(ticket: given, number: UInt8($0), bytes: Array(bytes.dropFirst($0 * length).prefix(length)))
        }
    }

    /// Returns the ticket for fetching pages. It proves that the grant arrived at this endpoint, so that a forged
    /// source cannot have pages sent to a third party.
    private func ticket(_ source: Endpoint, _ edition: Edition) -> UInt64 {
        crypto.shortDigest(
            AccessPurpose.ticket.message {
                $0.raw(crypto.entropy)
                $0.stamp(edition.stamp)
                $0.endpoint(source)
            })
    }
}

/// Limits the work that holders of the door key can cause: each source address has its own budget per second.
struct DoorBudget: Sendable {
    private var spent: [AnyIPAddress: Int] = [:]
    private var total = 0
    private var until = Instant.zero

    private static let perAddress = 256
    private static let totalLimit = 8_192

    /// - Parameter cost: 1 for each datagram that is sent, 4 for a message that needs public-key operations.
    mutating func spend(_ cost: Int, for source: Endpoint, at now: Instant) -> Bool {
        if until <= now {
            spent = [:]
            total = 0
            until = now + .seconds(1)
        }
        guard total < Self.totalLimit, spent[source.address, default: 0] < Self.perAddress else { return false }
        spent[source.address, default: 0] += cost
        total += cost
        return true
    }
}
