internal import Crypto
internal import FoundationEssentials

/// A new key pair for a client's WireGuard app, in base64. Felt stores only the public half.
package struct ClientKey {
    package let privateKey: String
    package let publicKey: String

    package init() {
        let key = Curve25519.KeyAgreement.PrivateKey()
        privateKey = key.rawRepresentation.base64EncodedString()
        publicKey = key.publicKey.rawRepresentation.base64EncodedString()
    }

    /// The bytes of a public key as wg(8) prints it. Nil if the text is none, or if no handshake can succeed with it
    /// (RFC 7748 §6.1).
    package static func bytes(ofPublic text: String) -> [UInt8]? {
        guard let data = Data(base64Encoded: text),
            let key = try? Curve25519.KeyAgreement.PublicKey(rawRepresentation: data),
            let secret = try? Curve25519.KeyAgreement.PrivateKey().sharedSecretFromKeyAgreement(with: key),
            secret.withUnsafeBytes({ $0.contains { $0 != 0 } })
        else { return nil }
        return Array(data)
    }

    package static func text(ofPublic bytes: [UInt8]) -> String { Data(bytes).base64EncodedString() }
}
