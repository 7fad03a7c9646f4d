package import Addressing
package import LeaseLedger

/// A peer that gets no entries in the kernel.
package struct SkippedPeer: Hashable, Sendable, CustomStringConvertible {
    package var nodeID: NodeID
    package var subnet: IPv4Block
    package var reason: Reason

    package enum Reason: Error, Hashable, Sendable {
        case otherBackend(BackendKind)
        case otherVNI(UInt32)
        case noCommonFamily(AnyIPAddress)
        case notOnLink(AnyIPAddress)
        case unusableAddress(AnyIPAddress)
        /// The peer's tunnel would have to carry its own packets.
        case insideSubnet(AnyIPAddress)
        case ownAddress(AnyIPAddress)
        case notOfThePool
        case ownSubnet
        /// The LAN of the underlay.
        case underlay(IPv4Block)
        case sameSubnet(as: NodeID)
        case unusableMAC(MACAddress)
        case ownMAC(MACAddress)
        case sameMAC(MACAddress, as: NodeID)
        /// The same WireGuard key.
        case sameKey(as: NodeID)
        /// The peer offers no encryption, and this node requires it.
        case notEncrypted
        /// --backend auto needs encryption for this peer, but WireGuard is missing. `isHere`: true if this machine's
        /// kernel lacks it, false if only the peer's does.
        case cannotEncrypt(isHere: Bool)
        /// The peer has not answered on this link. Without WireGuard, --backend auto reaches only proven neighbours.
        case unprovenLink(AnyIPAddress)
    }

    package var description: String { "node \(nodeID.short), subnet \(subnet): \(reason)" }
}

extension SkippedPeer.Reason: CustomStringConvertible {
    package var description: String {
        switch self {
        case .otherBackend(let kind): "its backend is \(kind.label)"
        case .otherVNI(let vni): "its VNI is \(vni)"
        case .noCommonFamily(let address):
            "it has only \(address.family), which this machine lacks; with --backend wireguard on both, a member with both families connects them"
        case .notOnLink(let address): "its address \(address) is not on-link"
        case .unusableAddress(let address): "\(address) is not the address of a host"
        case .insideSubnet(let address):
            "its address \(address) is inside its own container subnet, so no tunnel can reach it"
        case .ownAddress(let address): "its address \(address) is this node's own"
        case .notOfThePool: "the subnet is not in the cluster's pool"
        case .ownSubnet: "the subnet is this node's own"
        case .underlay(let lan): "the subnet overlaps \(lan), this machine's own LAN"
        case .sameSubnet(let other): "node \(other.short) holds the same subnet"
        case .unusableMAC(let mac): "its MAC address \(mac) is not a host's"
        case .ownMAC(let mac): "its MAC address \(mac) is this node's own"
        case .sameMAC(let mac, let other): "its MAC address \(mac) is also that of node \(other.short)"
        case .sameKey(let other): "its WireGuard key is also that of node \(other.short)"
        case .notEncrypted: "it offers no encryption, which this machine requires"
        case .unprovenLink(let address):
            "it has not answered at \(address) on this link, and without WireGuard only a neighbour gets packets"
        case .cannotEncrypt(let isHere):
            "packets for it must be encrypted, and \(isHere ? "this machine's" : "its") kernel lacks WireGuard"
        }
    }
}
