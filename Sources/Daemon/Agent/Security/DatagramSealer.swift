internal import Addressing
internal import Crypto
internal import FoundationEssentials
package import Keys
internal import LeaseLedger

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
        let flags = isFrame ? Self.frameFlag : 0
        let key = isFrame ? door : key
        guard let sealing = openers.first(where: { $0.hint == key?.bits }) ?? openers.first else {
            return Self.header(flags: flags | Self.insecureFlag, hint: 0) + plaintext
        }
        let header = Self.header(flags: flags, hint: sealing.hint)
        guard let box = try? ChaChaPoly.seal(plaintext, using: sealing.key, authenticating: header) else { return [] }
        return header + Array(box.combined)
    }

    /// Rejects what can be rejected without opening the datagram, at next to no cost.
    package func screen(_ datagram: [UInt8]) throws(Rejection) {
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
    static func isFrame(_ datagram: [UInt8]) -> Bool {
        datagram.count > flagsOffset && datagram[flagsOffset] & frameFlag != 0
    }

    /// The key that a datagram claims to be sealed with. Call `screen` first.
    package static func keyID(of datagram: [UInt8]) -> KeyID {
        KeyID(bits: datagram[4..<8].reduce(UInt32(0)) { $0 << 8 | UInt32($1) })
    }

    /// Opens a datagram from any sender.
    package func open(_ datagram: [UInt8]) throws(Rejection) -> [UInt8] {
        try screen(datagram)
        guard !openers.isEmpty else { return Array(datagram.dropFirst(Self.headerLength)) }
        let id = Self.keyID(of: datagram)
        let candidates = openers.filter { $0.hint == id.bits }
        let header = datagram[..<Self.headerLength]
        guard let box = try? ChaChaPoly.SealedBox(combined: datagram[Self.headerLength...]) else { throw .forged }
        for candidate in candidates {
            if let plaintext = try? ChaChaPoly.open(box, using: candidate.key, authenticating: header) {
                return Array(plaintext)
            }
        }
        throw .forged
    }

    private static func header(flags: UInt8, hint: UInt32) -> [UInt8] {
        [UInt8(ascii: "F"), UInt8(ascii: "L"), version, flags] + withUnsafeBytes(of: hint.bigEndian) { Array($0) }
    }
}

/// Limits the decryption work that unknown senders can cause. Each datagram that does not open uses up part of its
/// source's budget. A source whose datagrams have opened before has a much larger budget, so nobody can silence a
/// member with a few datagrams forged under its address. An unknown source is soon ignored. The memory is bounded, too.
struct OpenBudget: Sendable {
    private struct Bucket {
        var tokens: Double
        var filled: Instant

        /// - Returns: whether any budget is left.
        mutating func refill(_ perSecond: Double, _ burst: Double, _ now: Instant) -> Bool {
            tokens = min(burst, tokens + max(0, (now - filled).inSeconds) * perSecond)
            filled = max(filled, now)
            return tokens >= 1
        }
    }

    private var failing: [AnyIPAddress: Bucket] = [:]
    /// When a datagram from each source last opened.
    private var proven: [AnyIPAddress: Instant] = [:]
    private var unknownSources: Bucket

    static let unknownSourceFailures = 200.0
    static let memberFailures = 10_000.0
    /// How many datagrams a second may fail to open, for all unknown senders together.
    static let allFailures = 20_000.0
    static let maxSources = 1_024
    static let maxProven = 8_192
    private static let provenFor = Duration.seconds(600)

    init(at now: Instant) { unknownSources = Bucket(tokens: Self.allFailures, filled: now) }

    /// Whether a datagram from this source should be opened at all.
    mutating func mayTry(_ source: AnyIPAddress, at now: Instant) -> Bool {
        let isMember = isProven(source, now)
        if !isMember, !unknownSources.refill(Self.allFailures, Self.allFailures, now) { return false }
        let rate = isMember ? Self.memberFailures : Self.unknownSourceFailures
        return failing[source]?.refill(rate, rate, now) ?? true
    }

    mutating func opened(_ source: AnyIPAddress, at now: Instant) {
        if proven[source] == nil, proven.count >= Self.maxProven {
            proven = proven.filter { now - $0.value < Self.provenFor }
            guard proven.count < Self.maxProven else { return }
        }
        proven[source] = now
    }

    mutating func failed(_ source: AnyIPAddress, at now: Instant) {
        let isMember = isProven(source, now)
        let burst = isMember ? Self.memberFailures : Self.unknownSourceFailures
        if !isMember { unknownSources.tokens -= 1 }
        if failing[source] == nil, failing.count >= Self.maxSources {
            // Drop the sources whose budget is full again.
            failing = failing.filter { now - $0.value.filled < .seconds(2) }
            // This many failing sources at once must be forged. The limit for all unknown senders applies to them.
            guard failing.count < Self.maxSources else { return }
        }
        failing[source, default: Bucket(tokens: burst, filled: now)].tokens -= 1
    }

    private func isProven(_ source: AnyIPAddress, _ now: Instant) -> Bool {
        proven[source].map { now - $0 < Self.provenFor } ?? false
    }
}
