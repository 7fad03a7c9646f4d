internal import Crypto
internal import FoundationEssentials
internal import Glibc
internal import LeaseLedger
package import LeaseStore
internal import POSIX

/// <state-dir>/keys: the ring as this node last knew it, the cluster's identity, and the digest of the last --key-file.
///
///     "FLKR" · format 1 · cluster 8 · digest of the key file 32, zeros without one · ring
///
/// In a managed cluster the file has format 2 (see `KeysFile`), and the ring's sealing key is the door key.
struct KeyRingFile: Hashable, Sendable {
    var clusterID: UInt64
    /// The digest of the --key-file that was last seen, whether or not its keys were used.
    var fileDigest: [UInt8]
    var state: KeyRingState
    /// The roster and related state of a managed cluster. Nil in an open cluster.
    var access: AccessState?

    private static let digestLength = 32
    static let noFile = [UInt8](repeating: 0, count: digestLength)

    static func path(in stateDirectory: String) -> String { KeysFile.file(in: stateDirectory).path }

    /// Identifies a list of keys.
    static func digest(of ring: KeyRing) -> [UInt8] {
        Array(SHA256.hash(data: Array("felt key file".utf8) + ring.keys.flatMap(\.bytes)))
    }

    var encoded: [UInt8] {
        var writer = ByteWriter()
        KeysFile.writeHeader(access, to: &writer)
        writer.integer(clusterID)
        writer.raw(fileDigest)
        writer.raw(state.encoded)
        return writer.bytes
    }

    init(clusterID: UInt64, fileDigest: [UInt8] = noFile, state: KeyRingState) {
        self.clusterID = clusterID
        self.fileDigest = fileDigest
        self.state = state
    }

    init(encoded: [UInt8]) throws(DecodingFailure) {
        var reader = ByteReader(encoded)
        access = try KeysFile.readHeader(&reader)
        clusterID = try reader.integer()
        fileDigest = Array(try reader.slice(Self.digestLength))
        state = try KeyRingState(encoded: Array(try reader.slice(reader.remaining)))
    }

    struct Found {
        var ring: KeyRingFile
        var bytes: [UInt8]
        var isFromCopy = false
    }

    /// Reads the file, or its copy if the file is damaged. Returns nil if there is no file.
    static func read(in stateDirectory: String) throws(StartFailure) -> KeyRingFile? {
        try find(in: stateDirectory, of: nil)?.ring
    }

    /// Reads the file, or its copy if the file is damaged.
    /// - Parameter clusterID: the cluster that the other files name. A copy of that cluster also replaces a missing file.
    static func find(in stateDirectory: String, of clusterID: UInt64?) throws(StartFailure) -> Found? {
        let file = KeysFile.file(in: stateDirectory)
        var copy: Found? {
            guard let bytes = try? KeysFile.copy(in: stateDirectory).read(), let ring = try? KeyRingFile(encoded: bytes)
            else { return nil }
            return Found(ring: ring, bytes: bytes, isFromCopy: true)
        }
        let bytes: [UInt8]
        do {
            bytes = try file.read()
        } catch {
            if error.isMissing { return copy.flatMap { $0.ring.clusterID == clusterID ? $0 : nil } }
            if case .exposed = error.problem { throw StartFailure("\(error)", status: StartFailure.usage) }
            if case .system(let failure) = error.problem, failure.code == EIO, let copy { return copy }
            throw StartFailure("\(error)")
        }
        do {
            return Found(ring: try KeyRingFile(encoded: bytes), bytes: bytes)
        } catch {
            // A later release's file may be newer than the copy.
            let isOfLaterRelease = if case .unknownFormat = error { true } else { false }
            if !isOfLaterRelease, let copy { return copy }
            throw StartFailure(
                "\(file.path) is damaged (\(error)); move it away and join again with a token or --key-file",
                status: StartFailure.usage)
        }
    }
}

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

    /// Returns the public key and the key ids that the node's record publishes.
    func shown(holding ring: KeyRingState) -> NodeSecurity {
        NodeSecurity(agreementKey: publicKey, keyIDs: ring.ids.map(\.bits))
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
