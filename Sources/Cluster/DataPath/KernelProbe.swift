package import Addressing
package import LeaseLedger

/// A packet that the peer's kernel answers with an ICMP error. So it needs no feltd there, and no particular release.
package struct KernelProbe: Hashable, Sendable {
    package enum Kind: Hashable, Sendable {
        /// On the plain route, to a container's address. Its time to live ends at the peer, so no container gets it.
        case tcp, udp
        /// To feltd's port at the peer's address in the overlay, which is closed while feltd is stopped. It takes the
        /// route of the containers' packets, the plain route, or the encrypted tunnel.
        case usualRoute, plainRoute, encryptedRoute
    }

    package let node: NodeID
    package let kind: Kind
    package let destination: Endpoint

    /// traceroute(8) begins at this port, and Felt needs it nowhere.
    package static let port: UInt16 = 33_434

    package var expires: Bool { kind == .tcp || kind == .udp }
    /// Nil if the packet is not marked.
    package var lane: Lane? { expires || kind == .plainRoute ? .plain : nil }
}

extension IPv4Block {
    /// Where plain routes are tried. Runtimes hand this address out last, and gateways take the first or the last.
    package var trialAddress: IPv4Address {
        let size = UInt32(truncatingIfNeeded: UInt64(1) << (32 - prefixLength))
        return base.advanced(by: size &- (size >= 16 ? 3 : 2))
    }
}

/// The two addresses of an IPv6 subnet by which plain routes are tried. No runtime counts that far.
///
/// IPv6 routes cannot select a type of service, so these addresses have a plain route of their own. Probes come from one
/// of them, so that a strict reverse path filter, such as firewalld's, passes them while the subnet is in a tunnel.
package struct IPv6Trial: Hashable, Sendable {
    /// The owner's probes come from here.
    package let source: AnyIPAddress

    /// Nil for an IPv4 subnet.
    package init?(in subnet: AnyIPBlock) {
        guard subnet.family == .v6 else { return nil }
        source = subnet.base.advanced(by: 0xFFFF_FFFC)
    }

    /// Its neighbours' probes go here.
    package var target: AnyIPAddress { source.advanced(by: 1) }
    /// Both addresses.
    package var block: AnyIPBlock { AnyIPBlock(containing: source, prefixLength: 127) ?? AnyIPBlock(only: source) }
}
