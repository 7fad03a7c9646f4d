internal import LeaseLedger

/// The keepalive of a metered node. It tells the contact who sends it, so the contact notices a router's new address.
///
/// It is not sealed, which would triple its size. It proves nothing, and only makes the contact probe its source.
///
///     'K' · 2 bytes of a hash of the sender's run nonce · 0x80 · another byte of the hash
package struct Beacon: Hashable, Sendable {
    package let bytes: [UInt8]

    private static let first = UInt8(ascii: "K")
    /// With this as the fourth byte, it is neither a frame nor a packet of WireGuard.
    private static let fourth: UInt8 = 0x80

    init(runNonce: UInt64) {
        let hash = withUnsafeBytes(of: Mixing.mix(runNonce).bigEndian, Array.init)
        bytes = [Self.first, hash[0], hash[1], Self.fourth, hash[2]]
    }

    /// Nil if the bytes are no beacon.
    package init?(_ bytes: [UInt8]) {
        guard bytes.count == 5, bytes[0] == Self.first, bytes[3] == Self.fourth else { return nil }
        self.bytes = bytes
    }
}
