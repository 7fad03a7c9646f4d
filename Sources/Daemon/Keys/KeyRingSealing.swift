package import Crypto
internal import FoundationEssentials
internal import LeaseLedger
package import LeaseStore

/// A node's second key pair, with which peers send it cluster keys (HPKE, RFC 9180: X25519, HKDF-SHA256,
/// ChaCha20-Poly1305). It derives from the node's identity, so there is no further secret to store. Only this node can
/// read a key that was sealed to it. A stolen machine cannot, even if it knows every earlier cluster key.
package struct KeyRingSealing: Sendable {
    private let privateKey: Curve25519.KeyAgreement.PrivateKey
    package let publicKey: [UInt8]

    private static let suite = HPKE.Ciphersuite.Curve25519_SHA256_ChachaPoly
    private static let encapsulatedLength = 32

    package init?(identity: NodeIdentity) {
        guard let key = identity.agreementKey(for: "felt key agreement") else { return nil }
        privateKey = key
        publicKey = Array(key.publicKey.rawRepresentation)
    }

    /// Seals `plaintext` to the node with this public key, for this cluster.
    package static func seal(_ plaintext: [UInt8], to publicKey: [UInt8], clusterID: UInt64) -> [UInt8]? {
        guard let key = try? Curve25519.KeyAgreement.PublicKey(rawRepresentation: publicKey),
            var sender = try? HPKE.Sender(recipientKey: key, ciphersuite: suite, info: info(clusterID)),
            let box = try? sender.seal(plaintext)
        else { return nil }
        return Array(sender.encapsulatedKey) + Array(box)
    }

    /// Decrypts a message that `seal` has made. Returns nil if it was not sealed to this node.
    package func open(_ sealed: [UInt8], clusterID: UInt64) -> [UInt8]? {
        guard sealed.count > Self.encapsulatedLength,
            var recipient = try? HPKE.Recipient(
                privateKey: privateKey, ciphersuite: Self.suite, info: Self.info(clusterID),
                encapsulatedKey: Data(sealed.prefix(Self.encapsulatedLength))),
            let plaintext = try? recipient.open(Data(sealed.dropFirst(Self.encapsulatedLength)))
        else { return nil }
        return Array(plaintext)
    }

    private static func info(_ clusterID: UInt64) -> Data {
        Data(Array("felt key ring".utf8) + withUnsafeBytes(of: clusterID.bigEndian) { Array($0) })
    }
}

extension NodeIdentity {
    /// An X25519 key derived from the identity (HKDF, RFC 5869), one for each purpose.
    package func agreementKey(for purpose: String, salt: String = "") -> Curve25519.KeyAgreement.PrivateKey? {
        let derived = HKDF<SHA256>.deriveKey(
            inputKeyMaterial: SymmetricKey(data: privateKeyBytes), salt: Data(salt.utf8), info: Data(purpose.utf8),
            outputByteCount: 32)
        return try? Curve25519.KeyAgreement.PrivateKey(rawRepresentation: derived.withUnsafeBytes { Data($0) })
    }
}
