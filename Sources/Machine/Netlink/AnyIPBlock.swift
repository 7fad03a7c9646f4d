package import Addressing

/// A network of either address family: a base address without host bits, and a prefix length.
package struct AnyIPBlock: Hashable, Comparable, Sendable, CustomStringConvertible {
    package let base: AnyIPAddress
    package let prefixLength: Int

    package init(_ block: IPv4Block) { (base, prefixLength) = (.v4(block.base), block.prefixLength) }

    /// The block of this length that contains `address`. Nil if the family has no such length.
    package init?(containing address: AnyIPAddress, prefixLength: Int) {
        switch address {
        case .v4(let address) where (0...32).contains(prefixLength):
            base = .v4(IPv4Address(bits: address.bits & (UInt32.max << (32 - prefixLength))))
        case .v6(let address) where (0...128).contains(prefixLength):
            base = .v6(IPv6Address(bits: address.bits & (UInt128.max << (128 - prefixLength))))
        default: return nil
        }
        self.prefixLength = prefixLength
    }

    /// Nil for an IPv6 network.
    package var v4: IPv4Block? { base.v4.flatMap { IPv4Block(base: $0, prefixLength: prefixLength) } }

    package var description: String { "\(base)/\(prefixLength)" }

    package func contains(_ address: AnyIPAddress) -> Bool {
        Self(containing: address, prefixLength: prefixLength) == self
    }

    package func contains(_ other: Self) -> Bool { other.prefixLength >= prefixLength && contains(other.base) }

    package static func < (left: Self, right: Self) -> Bool {
        (left.base, left.prefixLength) < (right.base, right.prefixLength)
    }
}

extension IPv4Block {
    package func contains(_ address: AnyIPAddress) -> Bool { AnyIPBlock(self).contains(address) }

    package func contains(_ other: AnyIPBlock) -> Bool { AnyIPBlock(self).contains(other) }
}

extension AnyIPAddress {
    /// `AF_INET` or `AF_INET6`.
    package var family: Int32 { v4 == nil ? IPv6Address.family : IPv4Address.family }
}
