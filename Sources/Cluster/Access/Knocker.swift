internal import Addressing
package import LeaseLedger

/// The machine that a disk belonged to, before the disk was restored or moved to other hardware.
package struct PreviousSelf: Sendable {
    package let nodeID: NodeID
    /// The previous machine's signing identity. Nil if its key is lost.
    let identity: LeaseLedger.Identity?

    package init(nodeID: NodeID, identity: LeaseLedger.Identity? = nil) {
        self.nodeID = nodeID
        self.identity = identity
    }
}

/// Writes this machine's knocks, and remembers why they were refused.
struct Knocker: Sendable {
    private let identity: LeaseLedger.Identity
    private let crypto: any AccessCryptography
    let name: String
    let voucher: Voucher?
    let previous: PreviousSelf?
    /// The cached knock, which is signed on first use.
    private var signed: Knock?
    /// The cookie that each member sent with its refusal.
    private var cookies: [Endpoint: UInt64] = [:]
    private var lastRefusal: (reason: Refusal.Reason, by: Endpoint, at: Instant)?

    private static let maxCookies = 1_024

    init(
        _ identity: LeaseLedger.Identity, _ crypto: any AccessCryptography, name: String, voucher: Voucher?,
        previous: PreviousSelf?
    ) {
        self.identity = identity
        self.crypto = crypto
        self.name = name
        self.voucher = voucher
        self.previous = previous
    }

    var hasKnocked: Bool { signed != nil }

    mutating func knock(for member: Endpoint) -> DoorMessage {
        var knock = signed ?? ownKnock
        signed = knock
        knock.cookie = cookies[member]
        return .knock(knock)
    }

    private var ownKnock: Knock {
        var knock = knock(as: identity, voucher: voucher)
        if let node = previous?.nodeID {
            knock.previous = .init(nodeID: node, signature: identity.sign(knock.claim(of: node)))
        }
        return knock
    }

    private func knock(as identity: LeaseLedger.Identity, voucher: Voucher?) -> Knock {
        var knock = Knock(
            publicKey: identity.publicKey, agreementKey: crypto.agreementKey, name: name, voucher: voucher)
        knock.signature = identity.sign(knock.signedBytes)
        return knock
    }

    /// Returns the knocks that fetch a roster for a recovery. Members answer the recovery code's signature, and the
    /// previous identity if they still list it.
    func knocks(recoveringWith seed: [UInt8]) -> [Knock] {
        var own = ownKnock
        own.recoverySignature = crypto.sign(own.recoveryBytes, withSeed: seed)
        return [own] + [previous?.identity].compactMap { $0.map { knock(as: $0, voucher: nil) } }
    }

    func refusal(at now: Instant) -> (reason: Refusal.Reason, by: Endpoint)? {
        lastRefusal.flatMap { now - $0.at < .seconds(300) ? ($0.reason, $0.by) : nil }
    }

    /// - Returns: whether the cookie is new, so that another knock proves this machine's address.
    mutating func storeCookie(_ cookie: UInt64?, from member: Endpoint) -> Bool {
        guard let cookie, cookies[member] != cookie else { return false }
        if cookies.count >= Self.maxCookies { cookies = [:] }
        cookies[member] = cookie
        return true
    }

    /// - Returns: whether the reason is new.
    mutating func noteRefusal(_ reason: Refusal.Reason, by member: Endpoint, _ now: Instant) -> Bool {
        let known = refusal(at: now)?.reason
        // A member that is behind knows less about the invitation than the others.
        guard known == nil || known == reason || reason != .unknownInvitation else { return false }
        lastRefusal = (reason, member, now)
        return known != reason
    }

    mutating func forgetRefusal() {
        lastRefusal = nil
        cookies = [:]
    }
}
