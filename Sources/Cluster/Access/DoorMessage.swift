internal import Addressing
package import LeaseLedger

/// The messages that travel under the door key: code 1, then the values. Removed machines know that key too, so it
/// authenticates no message.
package enum DoorMessage: Hashable, Sendable {
    /// The sender holds this roster.
    case offer(RosterStamp)
    /// Asks for the roster and its keys.
    case knock(Knock)
    /// The keys, encrypted to the machine that knocked. The ticket fetches the roster's pages.
    case grant(RosterStamp, length: Int, ticket: UInt64, sealedKeys: [UInt8])
    /// Asks for the pages whose bits are set.
    case want(ticket: UInt64, pages: UInt64)
    case page(ticket: UInt64, number: UInt8, bytes: [UInt8])
    case refusal(Refusal)

    static let pageLength = 1 << 10

    static func pageCount(ofLength length: Int) -> Int { (length + pageLength - 1) / pageLength }
}

/// A machine's public keys and its voucher. A replay gains nothing: the answer is encrypted to the signed agreement
/// key.
///
/// Optional fields follow the signature: 1 previous nodeID 16, signature 64 · 2 the recovery code's signature 64 ·
/// 3 cookie 8.
package struct Knock: Hashable, Sendable {
    /// The identity that the sender claims to have had before. The signature only shows who makes the claim.
    struct Previous: Hashable, Sendable {
        let nodeID: NodeID
        let signature: [UInt8]
    }

    package let publicKey: [UInt8]
    package let agreementKey: [UInt8]
    package let name: String
    package let voucher: Voucher?
    package var signature: [UInt8] = []
    var previous: Previous?
    /// The recovery code's signature, which asks for the roster without its keys.
    var recoverySignature: [UInt8]?
    /// The cookie from the receiver's last refusal.
    var cookie: UInt64?

    package init(publicKey: [UInt8], agreementKey: [UInt8], name: String, voucher: Voucher?) {
        self.publicKey = publicKey
        self.agreementKey = agreementKey
        self.name = name
        self.voucher = voucher
    }

    package var signedBytes: [UInt8] { AccessPurpose.knock.message(writeFields) }

    var recoveryBytes: [UInt8] { AccessPurpose.rescue.message(writeFields) }

    func claim(of previous: NodeID) -> [UInt8] { AccessPurpose.previousSelf.message(previous.networkBytes) }

    private func writeFields(to writer: inout ByteWriter) {
        writer.raw(publicKey + agreementKey)
        writer.text(name)
        writer.voucher(voucher)
    }

    fileprivate func write(to writer: inout ByteWriter) {
        writeFields(to: &writer)
        writer.raw(signature)
        if let previous { writer.field(1) { $0.raw(previous.nodeID.networkBytes + previous.signature) } }
        if let recoverySignature { writer.field(2) { $0.raw(recoverySignature) } }
        if let cookie { writer.field(3) { $0.integer(cookie) } }
    }
}

/// A member's report to the admin about a knock that it has refused. The admin checks the knock itself.
package struct KnockReport: Hashable, Sendable {
    let source: Endpoint
    let isAddressProven: Bool
    let ageSeconds: UInt32
    let knock: Knock
}

extension KnockReport {
    package func write(to writer: inout ByteWriter) {
        writer.endpoint(source)
        writer.integer(UInt8(isAddressProven ? 1 : 0))
        writer.integer(ageSeconds)
        knock.write(to: &writer)
    }
}

/// Why a member does not let a machine in. It only informs the operator: the machine changes nothing and keeps
/// knocking.
package struct Refusal: Hashable, Sendable {
    package struct Reason: OpenValue {
        package let rawValue: UInt8
        package init(rawValue: UInt8) { self.rawValue = rawValue }

        package static let notInvited = Reason(rawValue: 0)
        package static let spent = Reason(rawValue: 1)
        package static let expired = Reason(rawValue: 2)
        package static let cancelled = Reason(rawValue: 3)
        package static let overused = Reason(rawValue: 4)
        package static let removed = Reason(rawValue: 5)
        /// The invitation was closed long ago, or the member does not know it yet.
        package static let unknownInvitation = Reason(rawValue: 6)
        package static let needsApproval = Reason(rawValue: 7)

        package static let names: [UInt8: String] = [
            0: "not-invited", 1: "spent", 2: "expired", 3: "cancelled", 4: "overused", 5: "removed",
            6: "unknown-invitation", 7: "needs-approval",
        ]
    }

    package let reason: Reason
    /// The stamp of the member's roster.
    let stamp: RosterStamp
    let memberKey: [UInt8]
    var signature: [UInt8] = []
    /// A value that the machine echoes in its next knock to prove its source address.
    var cookie: UInt64?

    func signedBytes(for node: NodeID) -> [UInt8] {
        AccessPurpose.refusal.message {
            $0.nodeID(node)
            $0.integer(reason.rawValue)
            $0.stamp(stamp)
        }
    }
}

extension DoorMessage {
    package func write(to writer: inout ByteWriter) {
        switch self {
        case .offer(let stamp):
            writer.integer(UInt8(1))
            writer.stamp(stamp)
        case .knock(let knock):
            writer.integer(UInt8(2))
            knock.write(to: &writer)
        case .grant(let stamp, let length, let ticket, let sealedKeys):
            writer.integer(UInt8(3))
            writer.stamp(stamp)
            writer.integer(UInt32(clamping: length))
            writer.integer(ticket)
            writer.raw(sealedKeys)
        case .want(let ticket, let pages):
            writer.integer(UInt8(4))
            writer.integer(ticket)
            writer.integer(pages)
        case .page(let ticket, let number, let bytes):
            writer.integer(UInt8(5))
            writer.integer(ticket)
            writer.raw([number] + bytes)
        case .refusal(let refusal):
            writer.integer(UInt8(6))
            writer.integer(refusal.reason.rawValue)
            writer.stamp(refusal.stamp)
            writer.raw(refusal.memberKey + refusal.signature)
            if let cookie = refusal.cookie { writer.integer(cookie) }
        }
    }
}

extension ByteReader {
    package mutating func doorMessage() throws(DecodingFailure) -> DoorMessage {
        switch try integer(UInt8.self) {
        case 1: return .offer(try stamp())
        case 2: return .knock(try knock())
        case 3:
            let (stamp, length) = (try stamp(), Int(clamping: try integer(UInt32.self)))
            guard (1...Roster.maxBytes).contains(length) else { throw .lengthOutOfRange }
            return .grant(stamp, length: length, ticket: try integer(), sealedKeys: Array(try slice(remaining)))
        case 4: return .want(ticket: try integer(), pages: try integer())
        case 5: return .page(ticket: try integer(), number: try integer(), bytes: Array(try slice(remaining)))
        case 6:
            return .refusal(
                Refusal(
                    reason: Refusal.Reason(rawValue: try integer()), stamp: try stamp(), memberKey: try key(),
                    signature: try signature(), cookie: remaining >= 8 ? try integer(UInt64.self) : nil))
        default: throw .valueOutOfRange
        }
    }

    private mutating func knock() throws(DecodingFailure) -> Knock {
        var knock = Knock(
            publicKey: try key(), agreementKey: try key(), name: try text(maxBytes: NodeRecord.maxNameLength),
            voucher: try voucher())
        knock.signature = try signature()
        while remaining > 0 {
            let (tag, bytes) = try field()
            var value = ByteReader(bytes)
            switch tag {
            case 1: knock.previous = Knock.Previous(nodeID: try value.nodeID(), signature: try value.signature())
            case 2: knock.recoverySignature = try value.signature()
            case 3: knock.cookie = try value.integer(UInt64.self)
            default: break
            }
        }
        return knock
    }

    package mutating func knockReport() throws(DecodingFailure) -> KnockReport {
        KnockReport(
            source: try endpoint(), isAddressProven: try integer(UInt8.self) == 1, ageSeconds: try integer(),
            knock: try knock())
    }
}
