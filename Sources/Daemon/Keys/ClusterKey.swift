internal import Addressing
internal import Crypto
internal import FoundationEssentials

/// The cluster's secret: 32 bytes, written as one line of base64. Anyone who has it can join the cluster.
package struct ClusterKey: Hashable, Comparable, Sendable, CustomStringConvertible, CustomReflectable {
    package static let length = 32
    package let bytes: [UInt8]

    package init?(bytes: [UInt8]) {
        guard bytes.count == Self.length else { return nil }
        self.bytes = bytes
    }

    /// Creates a key from the system's random source.
    package init() {
        var generator = SystemRandomNumberGenerator()
        bytes = (0..<Self.length).map { _ in UInt8.random(in: .min ... .max, using: &generator) }
    }

    package init?(base64 line: String) {
        guard let data = Data(base64Encoded: line) else { return nil }
        self.init(bytes: Array(data))
    }

    package var base64: String { Data(bytes).base64EncodedString() }

    /// Identifies the key that seals a datagram, without revealing the key.
    package var hint: UInt32 {
        digest("felt key hint").prefix(4).reduce(0) { $0 << 8 | UInt32($1) }
    }

    package var id: KeyID { KeyID(bits: hint) }

    /// The identity of a cluster that begins with this key.
    package var clusterID: UInt64 { Self.clusterID(of: digest("felt cluster")) }

    /// The identity of every insecure cluster.
    package static var insecureClusterID: UInt64 {
        clusterID(of: Array(SHA256.hash(data: Data("felt insecure cluster".utf8))))
    }

    private static func clusterID(of digest: [UInt8]) -> UInt64 { digest.prefix(8).reduce(0) { $0 << 8 | UInt64($1) } }

    private func digest(_ purpose: String) -> [UInt8] {
        Array(SHA256.hash(data: Data(Array(purpose.utf8) + bytes)))
    }

    /// An order that all nodes agree on. It has no other meaning.
    package static func < (left: ClusterKey, right: ClusterKey) -> Bool {
        left.bytes.lexicographicallyPrecedes(right.bytes)
    }

    /// The key's id, never the key itself.
    package var description: String { "key \(id)" }
    package var customMirror: Mirror { Mirror(self, children: []) }
}

/// The keys of a node. The first one seals, all of them open.
package struct KeyRing: Hashable, Sendable {
    package let keys: [ClusterKey]

    package init?(_ keys: [ClusterKey]) {
        guard !keys.isEmpty else { return nil }
        self.keys = keys
    }

    package init(sealing: ClusterKey, others: [ClusterKey] = []) { keys = [sealing] + others }

    package var sealing: ClusterKey { keys[0] }
    package var oldest: ClusterKey { keys[keys.count - 1] }
}

/// The id of a cluster key: 32 bits of its hash. Every datagram carries it in the clear. It reveals nothing about the
/// key.
package struct KeyID: Hashable, Comparable, Sendable, CustomStringConvertible {
    package let bits: UInt32

    package init(bits: UInt32) { self.bits = bits }

    /// Parses the eight hexadecimal digits that `description` prints.
    package init?(parsing text: some StringProtocol) {
        guard text.utf8.count == 8, text.allSatisfy(\.isHexDigit), let bits = UInt32(text, radix: 16) else {
            return nil
        }
        self.bits = bits
    }

    /// Eight hexadecimal digits.
    package var description: String { bits.hexadecimal }

    package static func < (left: KeyID, right: KeyID) -> Bool { left.bits < right.bits }
}

/// Standard base64 (RFC 4648 §4), strict.
func base64Decode(_ text: String) -> [UInt8]? { Data(base64Encoded: text).map { Array($0) } }

/// The URL-safe alphabet without padding (RFC 4648 §5): survives shells and double clicks.
func base64URLEncode(_ bytes: [UInt8]) -> String {
    String(Data(bytes).base64EncodedString().compactMap { $0 == "+" ? "-" : $0 == "/" ? "_" : $0 == "=" ? nil : $0 })
}

/// Decodes unpadded URL-safe base64. Returns nil unless the text is exactly the encoding of its bytes: a token has only
/// one form.
func base64URLDecode(_ text: some StringProtocol) -> [UInt8]? {
    let standard = String(text.map { $0 == "-" ? "+" : $0 == "_" ? "/" : $0 })
    let padding = String(repeating: "=", count: (4 - standard.utf8.count % 4) % 4)
    guard let bytes = base64Decode(standard + padding), base64URLEncode(bytes) == text else { return nil }
    return bytes
}
