internal import Addressing
internal import Gossip
internal import LeaseLedger

/// Describes the members to the `KeyTracker`.
extension Gossip {
    /// Returns a peer with the keys that its record shows. Nil for this node, for a banned node, and for a node whose
    /// release publishes no keys.
    func keyPeer(_ node: NodeID, at endpoint: Endpoint? = nil) -> KeyTracker.Peer? {
        guard node != nodeID, let table = ledger?.table, !table.isBanned(node),
            let security = table[node]?.record.security, let endpoint = endpoint ?? members[node]?.endpoint
        else { return nil }
        var peer = KeyTracker.Peer(nodeID: node, endpoint: endpoint, security: security)
        peer.timeout = roundTrip(to: node).timeout
        if let member = members[node], !member.isWatched {
            peer.link = contact == node || member.contact == nodeID ? .contact : .metered
        }
        return peer
    }

    var liveKeyPeers: [KeyTracker.Peer] { ledger?.live.all.keys.compactMap { keyPeer($0) } ?? [] }

    /// The members that are down. A machine that has left or was forgotten is none.
    var downKeyPeers: [KeyTracker.Peer] {
        guard let table = ledger?.table else { return [] }
        let down = table.all.filter {
            !isLive($0.nodeID) && $0.record.role != .departed && !table.isForgotten($0.nodeID)
        }
        return down.map(\.nodeID).sorted().compactMap { keyPeer($0) }
    }

    func knowsSender(of datagram: OpenedDatagram) -> Bool {
        guard let sender = DatagramHeader.sender(of: datagram.bytes), let table = ledger?.table else { return false }
        return table[sender] != nil || table.isBanned(sender)
    }
}
