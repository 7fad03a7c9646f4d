package import Addressing
internal import LeaseLedger
internal import Netlink

/// The choice of tunnels that two nodes may use between them.
enum Pairing: Hashable, Sendable {
    /// At least one node lacks --backend auto. The nodes use the cluster's backend, or WireGuard if both offer it.
    case fixed
    /// The nodes share a private link: a plain route where it works, and VXLAN otherwise. WireGuard takes over while
    /// `PeerLease.plainRoute` is `blocked`.
    case sameLink
    /// An encrypted tunnel, or none.
    case encrypted
    /// The same, because nothing shows that the peer is the machine with its address on this link.
    case unproven

    var allowsCleartext: Bool { self == .fixed || self == .sameLink }

    init(_ peer: PeerLease, _ configuration: DataplaneConfiguration, _ underlay: Underlay, _ evidence: KernelEvidence) {
        guard configuration.isAutomatic, let mark = peer.offer(.automatic) else {
            self = .fixed
            return
        }
        guard configuration.allowsCleartext(with: mark) else {
            self = .encrypted
            return
        }
        let address = peer.directAddress
        let isOnLink =
            underlay.isPrivateNeighbour(address) && evidence.onLink.contains(address)
            && peer.underlayFamily ?? address.family == address.family
        let isElsewhere = peer.path.map { $0.kind != .direct } ?? false
        self = !isOnLink || isElsewhere ? .encrypted : peer.hasLinkProof ? .sameLink : .unproven
    }
}

extension Underlay {
    /// Whether another machine of a private LAN may have the address. A provider's customers share 100.64.0.0/10.
    package func isPrivateNeighbour(_ other: AnyIPAddress) -> Bool {
        other != address && [address, other].allSatisfy { $0.isPrivate && !$0.isShared } && lan.contains(other)
    }
}

extension NetworkPlan {
    /// A sentence that tells the operator which traffic is encrypted.
    package var encryption: String {
        let exposed = peers.count { (try? $0.path.get())?.isEncrypted == false && $0.pairing == .fixed }
        let exceptions = "\(exposed) peer\(exposed == 1 ? " is" : "s are") reached without it"
        let canEncrypt = tunnels.contains(where: \.isEncrypted)
        guard configuration.isAutomatic, !configuration.requiresEncryption else {
            if canEncrypt { return exposed == 0 ? "all traffic to peers is encrypted" : exceptions }
            return "no traffic is encrypted; for that, use --backend wireguard on all machines"
        }
        let rule =
            canEncrypt
            ? "traffic is encrypted unless it stays within this machine's private LAN"
            : "no traffic is encrypted: the kernel lacks WireGuard, so auto serves only this machine's private LAN"
        return rule + (exposed == 0 ? "" : "; \(exposed) peer\(exposed == 1 ? "" : "s") without auto: unencrypted")
    }
}
