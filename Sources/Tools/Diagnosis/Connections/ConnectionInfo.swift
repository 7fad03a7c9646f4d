package import Addressing
package import Formats

/// The connections from one address to one port of another. The keys are those of `leasectl connections -o json`.
package struct ConnectionInfo: Encodable, Hashable, Sendable {
    package enum State: String, Encodable, CaseIterable, Sendable {
        /// This machine's allow rules drop the packets.
        case denied
        /// No reply has come.
        case unanswered
        /// The other side has replied. The connection may have ended since.
        case open
    }

    /// A container such as db.shop2, a machine, or else the address.
    package var from: String
    package var to: String
    package var fromAddress: AnyIPAddress
    package var toAddress: AnyIPAddress
    /// The machines. Nil for an address that no member has.
    package var fromNode: String?
    package var toNode: String?
    /// tcp, udp, sctp, icmp, or the protocol's number.
    package var `protocol`: String
    /// Null for a protocol that has none.
    @ExplicitNull package var port: UInt16?
    package var state: State
    /// How many connections the kernel tracks, or how many packets it has denied.
    package var count: UInt64
    /// Seconds since the last packet, or 0 while a TCP connection is established.
    package var lastSeconds: Int
    /// In both directions. Nil if the kernel does not count them.
    package var bytes: UInt64?

    /// Such as tcp/5432, as allow rules write it.
    package var service: String { self.protocol + (port.map { "/\($0)" } ?? "") }
}
