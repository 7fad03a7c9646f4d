/// The part of a node's record that concerns the roster. The stamp and the voucher are nil in an open cluster.
package struct NodeAccess: Hashable, Sendable {
    /// The stamp of the roster on the node's disk.
    package var stamp: RosterStamp?
    /// The node's proof of invitation. Nil once the admin has listed the node.
    package var voucher: Voucher?
    /// True with --no-names. Rules that name a container then open nothing on this node.
    package var lacksNames = false
    /// Whether the node's kernel has refused the allow rules, so that its containers are cut off.
    package var isUnenforced = false

    package init(stamp: RosterStamp? = nil, voucher: Voucher? = nil) {
        self.stamp = stamp
        self.voucher = voucher
    }
}

/// An invitation's signature over a nodeID. It is of no use to another identity.
package struct Voucher: Hashable, Sendable {
    package let invitation: Roster.Invitation.ID
    let signature: [UInt8]

    package func isValid(for node: NodeID, _ invitation: Roster.Invitation, verify: SignatureCheck) -> Bool {
        verify(signature, AccessPurpose.voucher.message(node.networkBytes), invitation.key)
    }
}

extension Voucher {
    package init(for node: NodeID, invitationKey: [UInt8], sign: ([UInt8]) -> [UInt8]) {
        self.init(
            invitation: Roster.Invitation.id(ofKey: invitationKey),
            signature: sign(AccessPurpose.voucher.message(node.networkBytes)))
    }
}

/// Identifies and orders the versions of a cluster's roster.
package struct RosterStamp: Hashable, Comparable, Sendable {
    /// The hash of the recovery key. Every machine pins it. Rosters with different anchors are unrelated.
    package let anchor: NodeID
    package var generation: UInt32 = 0
    /// The beginning of the admin's nodeID. It decides between two recoveries that did not know of each other.
    package var admin: UInt64 = 0
    package var version: UInt64 = 0
    /// A hash of the roster. It decides between two rosters that have the same version because a disk was restored.
    package var digest: UInt64 = 0

    /// Creates a stamp that sorts below every roster's stamp.
    package init(anchor: NodeID) { self.anchor = anchor }

    package func hasSameAdmin(as other: RosterStamp) -> Bool { (generation, admin) == (other.generation, other.admin) }

    package static func < (left: RosterStamp, right: RosterStamp) -> Bool {
        (left.generation, left.admin, left.version, left.digest, left.anchor)
            < (right.generation, right.admin, right.version, right.digest, right.anchor)
    }
}

extension ByteWriter {
    /// Writes a stamp: anchor 16 · generation 4 · admin 8 · version 8 · digest 8.
    package mutating func stamp(_ stamp: RosterStamp) {
        nodeID(stamp.anchor)
        integer(stamp.generation)
        for number in [stamp.admin, stamp.version, stamp.digest] { integer(number) }
    }

    /// Writes an optional voucher: present 1 [invitation 4 · signature 64].
    package mutating func voucher(_ voucher: Voucher?) {
        optional(voucher) {
            $0.integer($1.invitation)
            $0.raw($1.signature)
        }
    }

    mutating func access(_ access: NodeAccess) {
        optional(access.stamp) { $0.stamp($1) }
        voucher(access.voucher)
        var flags: UInt8 = access.stamp == nil ? 0 : LastRelease.accessFlags
        if access.lacksNames { flags |= 4 }
        if access.isUnenforced { flags |= 8 }
        if flags != 0 { integer(flags) }
    }

    mutating func optional<Value>(_ value: Value?, _ write: (inout ByteWriter, Value) -> Void) {
        integer(UInt8(value == nil ? 0 : 1))
        if let value { write(&self, value) }
    }
}

extension ByteReader {
    package mutating func stamp() throws(DecodingFailure) -> RosterStamp {
        var stamp = RosterStamp(anchor: try nodeID())
        stamp.generation = try integer()
        stamp.admin = try integer()
        stamp.version = try integer()
        stamp.digest = try integer()
        return stamp
    }

    package mutating func voucher() throws(DecodingFailure) -> Voucher? {
        try isPresent() ? Voucher(invitation: try integer(), signature: try signature()) : nil
    }

    /// Reads a key or a hash of 32 bytes.
    package mutating func key() throws(DecodingFailure) -> [UInt8] { Array(try slice(32)) }

    package mutating func signature() throws(DecodingFailure) -> [UInt8] {
        Array(try slice(SignedRecord.signatureLength))
    }

    mutating func access() throws(DecodingFailure) -> NodeAccess {
        var access = NodeAccess(stamp: try isPresent() ? try stamp() : nil, voucher: try voucher())
        let flags = remaining > 0 ? try integer(UInt8.self) : 0
        access.lacksNames = flags & 4 != 0
        access.isUnenforced = flags & 8 != 0
        return access
    }

    mutating func isPresent() throws(DecodingFailure) -> Bool { try integer(UInt8.self) != 0 }
}
