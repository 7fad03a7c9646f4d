package import Addressing

/// Whether the owner of the public key has signed the bytes, for this cluster.
package typealias SignatureCheck = @Sendable (_ signature: [UInt8], _ bytes: [UInt8], _ publicKey: [UInt8]) -> Bool

/// The machines of a managed cluster, its invitations, rules and keys. The admin signs it as a whole, and every
/// receiver checks records, revocations and commands against it.
package struct Roster: Hashable, Sendable {
    /// The statement that makes a machine the admin. The recovery key signs it, and a higher generation replaces it.
    package struct Appointment: Hashable, Sendable {
        package var recoveryKey: [UInt8]
        package var generation: UInt32
        package var admin: NodeID
        /// The public key of the admin's identity.
        package var adminKey: [UInt8]
        package var signature: [UInt8] = []

        package init(recoveryKey: [UInt8], generation: UInt32, admin: NodeID, adminKey: [UInt8]) {
            self.recoveryKey = recoveryKey
            self.generation = generation
            self.admin = admin
            self.adminKey = adminKey
        }

        package var signedBytes: [UInt8] {
            AccessPurpose.appointment.message {
                $0.integer(generation)
                $0.nodeID(admin)
                $0.raw(adminKey)
            }
        }
    }

    package struct Machine: Hashable, Sendable {
        /// The listed name. It tracks the name in the machine's record, unless that belongs to a group or to another
        /// machine.
        package var name: String
        /// The machine's previous names: its first name, then the most recent. They still refer to this machine.
        package var formerNames: [String] = []
        package var groups: [String]
        /// The subnet that is reserved for the machine. Its claim on that subnet precedes all others.
        package var subnet: IPv4Block?
        /// Whether the operator has given the machine this subnet, and it has yet to move there.
        package var isMoving = false
        /// The machine's endpoints when they were last listed. They are used once its record is gone.
        package var endpoints: [Endpoint] = []
        package var invitation: Invitation.ID?
        /// Whether an invitation has given the machine groups since a file was last applied. That is not recorded as an
        /// edit: a restored admin would repeat it, and so undo a later change of the groups.
        package var hasJoinedSinceApply = false

        package init(name: String, groups: [String] = [], invitation: Invitation.ID? = nil) {
            self.name = name
            self.groups = groups
            self.invitation = invitation
        }

        package var names: [String] { [name] + formerNames }
    }

    package struct Invitation: Hashable, Sendable {
        package typealias ID = UInt32

        package enum State: UInt8, Sendable {
            case open, spent, expired, cancelled
            /// The invitation was used by more machines than it allows, for example on both sides of a partition.
            case overused
            /// The invitation admits nobody by itself, and gives its groups to the machines that the admin approves.
            /// Only a cancellation ends it, unless it fills a vacancy.
            case needsApproval

            /// Whether machines can still join with the invitation, at once or after an approval.
            package var isStanding: Bool { self == .open || self == .needsApproval }
        }

        /// The invitation's Ed25519 public key. The token holds the private key.
        package let key: [UInt8]
        package let groups: [String]
        package let uses: UInt16
        /// When the invitation expires. Nil if it never does.
        package let expires: ClusterTime?
        package var state = State.open

        package init(key: [UInt8], groups: [String] = [], uses: UInt16 = 1, expires: ClusterTime? = nil) {
            self.key = key
            self.groups = groups
            self.uses = uses
            self.expires = expires
        }

        /// The first four bytes of the key. They only serve to look the invitation up; the voucher's signature is the
        /// proof.
        package var id: ID { Self.id(ofKey: key) }
        package static func id(ofKey key: [UInt8]) -> ID { key.prefix(4).reduce(0) { $0 << 8 | ID($1) } }

        /// Whether the admin has yet to close the invitation at its expiry.
        package var willExpire: Bool { state.isStanding && expires != nil }

        package func hasExpired(at time: ClusterTime) -> Bool { expires.map { $0 <= time } ?? false }
    }

    package struct Removal: Hashable, Sendable {
        package let nodeID: NodeID
        /// The machine's entry at the time of its removal. Older removals keep neither its groups, nor its subnet, nor
        /// its rules.
        package var machine: Machine
        /// The rules that named the machine. They are restored if it returns, or pass to its successor.
        package var rules: [AllowRule] = []
        /// The machine to which its groups and rules have passed. A rules file may call that by this machine's name.
        package var successor: NodeID?

        package init(_ nodeID: NodeID, name: String, invitation: Invitation.ID? = nil) {
            self.nodeID = nodeID
            machine = Machine(name: name, invitation: invitation)
        }

        package var name: String { machine.name }
        package var invitation: Invitation.ID? { machine.invitation }
    }

    package var appointment: Appointment
    /// The number of changes within this generation.
    package var version: UInt64 = 0
    /// The SHA-256 hashes of the cluster's keys. The first key encrypts.
    package var keyDigests: [[UInt8]] = []
    package var machines: [NodeID: Machine] = [:]
    /// The open invitations, and the latest closed invitations, which let a refusal give its reason.
    package var invitations: [Invitation] = []
    package var rules: [AllowRule] = []
    /// The latest removals, the oldest first. An earlier removal stays in force: its machine is neither listed nor
    /// invited. A removal that was undone stays here while its machine is listed, because members refuse a roster that
    /// lacks a removal.
    package var removals: [Removal] = []
    /// The number of earlier removals that `removals` no longer holds.
    package var earlierRemovals: UInt32 = 0
    /// The latest edits, the oldest first, and the number of earlier edits that were dropped.
    package var edits: [RosterEdit] = []
    package var earlierEdits: UInt32 = 0
    /// How many edits there had been when a file was last applied. Nil until then.
    package var editsAtApply: UInt32?
    /// The recovery codes that have replaced the first code. Nil until that is replaced.
    package var laterCodes: LaterCodes?
    /// Whether an admin has shown the recovery line, the command with which a fresh machine reaches the members.
    package var isRecoveryLineShown = false
    /// Encoded fields of later releases.
    var unknown: [UInt8] = []

    package static let maxGroups = 16
    package static let maxGroupNameLength = 32
    package static let maxKeys = 8
    package static let maxPreviousNames = 4

    package init(_ appointment: Appointment) { self.appointment = appointment }

    package var admin: NodeID { appointment.admin }

    /// The groups that newcomers can still enter.
    package var invitedGroups: Set<String> { Set(invitations.filter(\.state.isStanding).flatMap(\.groups)) }

    package func invitation(_ id: Invitation.ID?) -> Invitation? { invitations.first { $0.id == id } }

    /// The public key of the current recovery code.
    package var recoveryKey: [UInt8] { laterCodes?.links.last?.key ?? appointment.recoveryKey }

    package func hasRemoved(_ node: NodeID) -> Bool { machines[node] == nil && removal(of: node) != nil }

    /// Returns the latest removal of a machine, even if it was undone.
    package func removal(of node: NodeID) -> Removal? { removals.last { $0.nodeID == node } }

    /// Returns the machine that has taken a removed machine's place, after any number of replacements. It may have been
    /// removed too.
    package func successor(of node: NodeID) -> NodeID? {
        var line = [node]
        while let last = line.last, machines[last] == nil, let next = removal(of: last)?.successor,
            !line.contains(next)
        {
            line.append(next)
        }
        return line.dropFirst().last
    }

    /// The latest removal of each machine that is still removed, the oldest first.
    package var standingRemovals: [Removal] {
        var seen = Set(machines.keys)
        return removals.reversed().filter { seen.insert($0.nodeID).inserted }.reversed()
    }

    /// Whether a machine is a member: it is listed, or an open invitation has signed its nodeID. This depends neither
    /// on the time nor on the sender, so all machines with this roster agree.
    package func admits(_ node: NodeID, voucher: Voucher?, verify: SignatureCheck) -> Bool {
        if machines[node] != nil { return true }
        guard let voucher, let invitation = invitation(voucher.invitation) else { return false }
        return invitation.state == .open && !hasRemoved(node) && voucher.isValid(for: node, invitation, verify: verify)
    }

    package func groups(of record: NodeRecord) -> [String] {
        machines[record.nodeID]?.groups ?? invitation(record.access?.voucher?.invitation)?.groups ?? []
    }

    /// Returns the machines that have joined with an invitation: listed machines, and newcomers with a record in the
    /// table.
    package func users(of id: Invitation.ID, in table: RecordTable) -> Set<NodeID> {
        let newcomers = table.all.filter { machines[$0.nodeID] == nil && $0.record.access?.voucher?.invitation == id }
        return Set(newcomers.map(\.nodeID)).union(machines.filter { $0.value.invitation == id }.keys)
    }

    /// Returns the removals in another roster that this roster would undo. Only an admin with a restored disk writes
    /// such a roster.
    package func missingRemovals(of other: Roster) -> [Removal] {
        // A machine that has returned can be removed again, so each removal counts.
        var known = Dictionary(removals.map { ($0.nodeID, 1) }, uniquingKeysWith: +)
        return other.removals.dropFirst(max(0, Int(earlierRemovals) - Int(other.earlierRemovals))).filter { removal in
            known[removal.nodeID, default: 0] -= 1
            return known[removal.nodeID, default: 0] < 0
        }
    }

    /// Returns the machines that a previous roster had removed, and that this roster lists because it lacks their
    /// removal.
    package func undoneRemovals(of previous: Roster) -> [NodeID] {
        func count(_ node: NodeID, in roster: Roster) -> Int { roster.removals.count { $0.nodeID == node } }
        return previous.standingRemovals.map(\.nodeID).filter {
            machines[$0] != nil && count($0, in: self) < count($0, in: previous)
        }
    }

    /// Whether this roster knows every replacement of the recovery code that the other roster knows.
    package func hasCodes(of other: Roster) -> Bool {
        (laterCodes?.links ?? []).starts(with: other.laterCodes?.links ?? [])
    }

    /// Whether a name is valid for a group: lower-case ASCII letters, digits, `-` and `_`, beginning with a letter or a
    /// digit.
    package static func isGroupName(_ name: String) -> Bool {
        func isAlphanumeric(_ byte: UInt8) -> Bool { (97...122).contains(byte) || (48...57).contains(byte) }
        return name.utf8.count <= maxGroupNameLength && name.utf8.first.map(isAlphanumeric) == true
            && name.utf8.allSatisfy { isAlphanumeric($0) || $0 == 45 || $0 == 95 } && name != "all" && name != "self"
    }
}

/// The prefix of everything that is signed or hashed for access, so that no value serves another purpose. Records and
/// revocations begin with their format's number instead.
package enum AccessPurpose: String, CaseIterable, Sendable {
    case appointment, roster, voucher, knock, refusal, command, newKey, keyDigest, ticket, recovery
    case previousSelf = "formerSelf"
    case rescue, cookie, laterCode, firstCode, edit

    package func message(_ write: (inout ByteWriter) -> Void) -> [UInt8] {
        var writer = ByteWriter(reserving: 128)
        writer.raw(Array("felt access \(rawValue)\0".utf8))
        write(&writer)
        return writer.bytes
    }

    package func message(_ bytes: [UInt8]) -> [UInt8] { message { $0.raw(bytes) } }
}
