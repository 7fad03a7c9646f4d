internal import Crypto
internal import FoundationEssentials
internal import Glibc
package import Keys
internal import LeaseLedger
internal import POSIX

/// Seals outgoing datagrams and opens incoming ones (ChaCha20-Poly1305, RFC 8439).
///
///     'F' 'L' · version 1 · flags 1 · key hint 4 · nonce 12 · ciphertext · tag 16
///
/// The first eight bytes are authenticated, too. In an insecure cluster, datagrams carry a flag, and the plaintext
/// follows those eight bytes. Neither kind of cluster accepts the other's datagrams. Another flag marks a frame of the
/// `FrameRelay`.
package struct DatagramSealer: Sendable {
    package enum Rejection: String, Error, Hashable, Sendable, CaseIterable {
        case tooShort = "datagramsTooShort"
        case notFelt = "datagramsNotFelt"
        case unknownVersion = "datagramsUnknownSealing"
        case unknownKey = "datagramsUnknownKey"
        case forged = "datagramsForged"
        /// A sealed datagram in an insecure cluster, or an insecure one in a sealed cluster.
        case otherMode = "datagramsOtherMode"
        /// The datagram was not even tried, because too many from its source did not open.
        case limited = "datagramsLimited"
    }

    private static let version: UInt8 = 1
    private static let insecureFlag: UInt8 = 1
    static let frameFlag: UInt8 = 2
    static let flagsOffset = 3
    private static let headerLength = 8
    private static let nonceLength = 12
    private static let tagLength = 16

    /// The nonces for one batch of datagrams: a random number and its successors. They collide less often than as many
    /// random ones, and take one system call. Keep none beyond its batch, or a virtual machine's copy would repeat it.
    struct Nonces {
        private var last: UInt128?

        fileprivate mutating func next() throws -> ChaChaPoly.Nonce {
            var number = last ?? 0
            if last == nil { try systemCall("getentropy") { Int(getentropy(&number, MemoryLayout<UInt128>.size)) } }
            number &+= 1
            last = number
            return try withUnsafeBytes(of: number.littleEndian) {
                try ChaChaPoly.Nonce(data: UnsafeRawBufferPointer(rebasing: $0.prefix(nonceLength)))
            }
        }
    }

    private struct Opener: Sendable {
        let hint: UInt32
        let key: SymmetricKey
    }

    private let openers: [Opener]
    /// The id of the door key. Nil in an open cluster.
    let door: KeyID?

    /// How many bytes sealing adds to the plaintext.
    package var overhead: Int {
        openers.isEmpty ? Self.headerLength : Self.headerLength + Self.nonceLength + Self.tagLength
    }

    /// - Parameters:
    ///   - ring: nil for an insecure cluster.
    ///   - door: a managed cluster's door key. Frames use it, so that no relayed packet is lost while the other keys
    ///     change.
    package init(ring: KeyRing?, door: KeyID? = nil) {
        self.door = door
        openers = (ring?.keys ?? []).map { Opener(hint: $0.hint, key: SymmetricKey(data: $0.bytes)) }
    }

    /// Seals a plaintext. Returns an empty datagram, which no node accepts, if sealing fails: the library's interface
    /// allows for that, but it does not happen.
    /// - Parameter key: seals instead of the ring's first key, for a node that lacks that one. Ignored if the ring does
    ///   not have it.
    package func seal(_ plaintext: [UInt8], with key: KeyID? = nil, isFrame: Bool = false) -> [UInt8] {
        var (datagram, nonces) = ([UInt8](), Nonces())
        plaintext.withUnsafeBytes { seal($0, with: key, isFrame: isFrame, nonces: &nonces, into: &datagram) }
        return datagram
    }

    /// Replaces the contents of `datagram`, and keeps its storage.
    func seal(
        _ plaintext: UnsafeRawBufferPointer, with key: KeyID? = nil, isFrame: Bool, nonces: inout Nonces,
        into datagram: inout [UInt8]
    ) {
        let flags = isFrame ? Self.frameFlag : 0
        let key = isFrame ? door : key
        datagram.removeAll(keepingCapacity: true)
        guard let sealing = openers.first(where: { $0.hint == key?.bits }) ?? openers.first else {
            Self.appendHeader(flags: flags | Self.insecureFlag, hint: 0, to: &datagram)
            return datagram.append(contentsOf: plaintext)
        }
        Self.appendHeader(flags: flags, hint: sealing.hint, to: &datagram)
        let box = datagram.withUnsafeBytes { header in
            try? ChaChaPoly.seal(plaintext, using: sealing.key, nonce: nonces.next(), authenticating: header)
        }
        guard let box else { return datagram.removeAll() }
        box.combined.withUnsafeBytes { datagram.append(contentsOf: $0) }
    }

    /// Rejects what can be rejected without opening the datagram, at next to no cost.
    func screen(_ datagram: UnsafeRawBufferPointer) throws(Rejection) {
        guard datagram.count >= Self.headerLength else { throw .tooShort }
        guard datagram[0] == UInt8(ascii: "F"), datagram[1] == UInt8(ascii: "L") else { throw .notFelt }
        // The other flags are reserved for later versions.
        guard datagram[2] == Self.version, datagram[3] & ~(Self.insecureFlag | Self.frameFlag) == 0 else {
            throw .unknownVersion
        }
        let isInsecure = datagram[3] & Self.insecureFlag != 0
        guard isInsecure == openers.isEmpty else { throw .otherMode }
        if isInsecure { return }
        guard datagram.count >= Self.headerLength + Self.nonceLength + Self.tagLength else { throw .tooShort }
        let id = Self.keyID(of: datagram)
        guard openers.contains(where: { $0.hint == id.bits }) else { throw .unknownKey }
    }

    /// Whether a datagram claims to be a frame.
    static func isFrame(_ datagram: UnsafeRawBufferPointer) -> Bool {
        datagram.count > flagsOffset && datagram[flagsOffset] & frameFlag != 0
    }

    /// The key that a datagram claims to be sealed with. Call `screen` first.
    static func keyID(of datagram: UnsafeRawBufferPointer) -> KeyID {
        KeyID(bits: UInt32(bigEndian: datagram.loadUnaligned(fromByteOffset: 4, as: UInt32.self)))
    }

    /// Opens a datagram from any sender.
    package func open(_ datagram: [UInt8]) throws(Rejection) -> [UInt8] {
        let result = datagram.withUnsafeBytes { bytes in Result { () throws(Rejection) in try open(bytes) } }
        return Array(try result.get())
    }

    func open(_ datagram: UnsafeRawBufferPointer) throws(Rejection) -> Data {
        try screen(datagram)
        let header = UnsafeRawBufferPointer(rebasing: datagram[..<Self.headerLength])
        let body = UnsafeRawBufferPointer(rebasing: datagram[Self.headerLength...])
        guard !openers.isEmpty else { return Data(body) }
        guard let box = try? ChaChaPoly.SealedBox(combined: body) else { throw .forged }
        let id = Self.keyID(of: datagram)
        for opener in openers where opener.hint == id.bits {
            if let plaintext = try? ChaChaPoly.open(box, using: opener.key, authenticating: header) { return plaintext }
        }
        throw .forged
    }

    private static func appendHeader(flags: UInt8, hint: UInt32, to datagram: inout [UInt8]) {
        let header = (UInt8(ascii: "F"), UInt8(ascii: "L"), version, flags, hint.bigEndian)
        withUnsafeBytes(of: header) { datagram.append(contentsOf: $0) }
    }
}
