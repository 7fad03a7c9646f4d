internal import Crypto
internal import FoundationEssentials
internal import Keys
package import LeaseStore

/// A node's WireGuard key pair, derived from its identity and the machine's boot ID.
///
/// The key survives a restart of feltd, so sessions continue. It changes with a reboot, because peers reject handshakes
/// whose timestamps go back (WireGuard paper, §5.1), and a machine may have no clock. A copied disk gets another
/// identity, and with it another key.
package struct WireGuardKey: Sendable {
    package let privateKey: [UInt8]
    package let publicKey: [UInt8]

    package init?(identity: NodeIdentity) {
        self.init(identity.agreementKey(for: "felt wireguard", salt: currentBootID()))
    }

    /// The key for clients lasts as long as the identity. Clients begin the handshakes, so this clock does not matter.
    init?(forClientsOf identity: NodeIdentity) { self.init(identity.agreementKey(for: "felt clients")) }

    private init?(_ key: Curve25519.KeyAgreement.PrivateKey?) {
        guard let key else { return nil }
        var clamped = Array(key.rawRepresentation)
        // The kernel returns the key in this form (RFC 7748 §5).
        clamped[0] &= 248
        clamped[31] = clamped[31] & 127 | 64
        privateKey = clamped
        publicKey = Array(key.publicKey.rawRepresentation)
    }
}
