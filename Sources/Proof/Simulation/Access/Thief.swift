package import Access
package import Addressing
internal import Gossip
package import LeaseLedger

/// A stolen machine. It keeps its identity, its invitation and every key that it ever saw, takes a second identity,
/// reads every roster, and follows no rule.
package struct Thief: Sendable {
    /// The stolen identity first.
    package let identities: [LeaseLedger.Identity]
    private let invitationSeed: [UInt8]?
    private let crypto: ModelCryptography

    /// The key in its own rosters.
    package static let ownKey = ModelCryptography.seed(666)

    package init(_ stolen: LeaseLedger.Identity, invitationSeed: [UInt8]?) {
        identities = [stolen, ModelCryptography.identity(NodeID(bits: ~stolen.nodeID.bits))]
        self.invitationSeed = invitationSeed
        crypto = ModelCryptography(stolen)
    }

    package var nodeIDs: [NodeID] { identities.map(\.nodeID) }

    /// Returns the vouchers to try: none, the genuine voucher, and forgeries for the standing invitations.
    private func vouchers(for identity: LeaseLedger.Identity, _ roster: Roster) -> [Voucher?] {
        [nil, invitationSeed.map { crypto.voucher(for: identity.nodeID, invitationSeed: $0) }]
            + roster.invitations.filter(\.state.isStanding).map {
                Voucher(for: identity.nodeID, invitationKey: $0.key, sign: identity.sign)
            }
    }

    /// Returns the thief's knocks: under both identities, and in the admin's name.
    package func knocks(_ roster: Roster) -> [DoorMessage] {
        func knock(_ key: [UInt8], _ voucher: Voucher?, _ signer: LeaseLedger.Identity) -> DoorMessage {
            var knock = Knock(publicKey: key, agreementKey: crypto.agreementKey, name: "thief", voucher: voucher)
            knock.signature = signer.sign(knock.signedBytes)
            return .knock(knock)
        }
        return identities.flatMap { identity in
            vouchers(for: identity, roster).map { knock(identity.publicKey, $0, identity) }
        }
            + [knock(roster.appointment.adminKey, nil, identities[0])]
    }

    package func keys(in message: DoorMessage) -> [[UInt8]] {
        guard case .grant(_, _, _, let sealed) = message, let secret = crypto.open(sealed) else { return [] }
        return stride(from: 0, to: secret.count, by: 32).map { Array(secret.dropFirst($0).prefix(32)) }
    }

    /// Records of both identities, with the strongest claim on a subnet.
    package func records(_ roster: Roster, claiming subnet: IPv4Block?, at endpoint: Endpoint) -> [SignedRecord] {
        identities.flatMap { identity in
            vouchers(for: identity, roster).map { voucher in
                var record = NodeRecord(
                    nodeID: identity.nodeID, publicKey: identity.publicKey,
                    version: RecordVersion(sequence: 1 << 40, runNonce: 1),
                    name: "thief", fingerprint: 0, endpoint: endpoint, publicIP: endpoint.address,
                    backend: .hostGateway,
                    software: "sim", claim: subnet.map { Claim(subnet: $0, claimClass: .pinned, tenure: 40, epoch: 1) })
                record.access = NodeAccess(voucher: voucher)
                return SignedRecord(record, sign: identity.sign)
            }
        }
    }

    /// A ban, and a revocation for every other reason.
    package func revocations(of victim: NodeID, epoch: UInt64, at time: ClusterTime) -> [SignedRevocation] {
        SignedRevocation.Reason.known.map { reason in
            SignedRevocation(
                reason == .banned ? Revocation(banning: victim) : Revocation(nodeID: victim, claimEpoch: epoch),
                issuerKey: identities[0].publicKey, reason: reason, issuedAt: time.seconds, sign: identities[0].sign)
        }
    }

    /// Rosters that list the thief and remove a victim: in the admin's name, with an appointment in the recovery key's
    /// name, and with a recovery key of its own. If the thief is the admin, the first is genuine.
    package func editions(_ roster: Roster, removing victim: NodeID) -> [Edition] {
        var roster = roster
        let signer = identities[0]
        for node in nodeIDs { roster.machines[node] = Roster.Machine(name: "thief") }
        if roster.machines.removeValue(forKey: victim) != nil {
            roster.removals.append(Roster.Removal(victim, name: ""))
        }
        roster.version = 1 << 30
        roster.keyDigests = crypto.digests(ofKeys: [Self.ownKey])
        let appointments = [roster.appointment.recoveryKey, signer.publicKey].map { recoveryKey in
            var own = Roster.Appointment(
                recoveryKey: recoveryKey, generation: 1_000, admin: signer.nodeID, adminKey: signer.publicKey)
            own.signature = signer.sign(own.signedBytes)
            return own
        }
        return ([roster.appointment] + appointments).map { appointment in
            roster.appointment = appointment
            return Edition(SignedRoster(roster, crypto, sign: signer.sign), keys: [Self.ownKey])
        }
    }

    /// The messages that press a roster on a machine. They announce a stamp that the machine is sure to want.
    package func delivery(of edition: Edition, to agreementKey: [UInt8], anchor: NodeID) -> [DoorMessage] {
        var bait = RosterStamp(anchor: anchor)
        bait.generation = .max
        let (bytes, ticket) = (edition.signed.bytes, edition.stamp.digest)
        let sealed = crypto.seal(edition.keys.flatMap(\.self), to: agreementKey) ?? []
        return [.offer(bait), .grant(bait, length: bytes.count, ticket: ticket, sealedKeys: sealed)]
            + stride(from: 0, to: bytes.count, by: 1_024).map {
                .page(ticket: ticket, number: UInt8($0 / 1_024), bytes: Array(bytes.dropFirst($0).prefix(1_024)))
            }
    }
}
