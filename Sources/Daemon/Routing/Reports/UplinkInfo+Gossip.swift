package import ControlAPI
package import Gossip
package import LeaseLedger

extension UplinkInfo {
    /// - Parameter name: gives a node's name.
    package init(usage: Usage?, _ gossip: Gossip, name: (NodeID) -> String) {
        self.init(usage: usage)
        guard let ledger = gossip.ledger, ledger.own.isMetered else { return }
        metered = true
        guard let node = gossip.contact else {
            obstacle = Self.obstacle(of: ledger.own, hasCandidate: gossip.hasContactCandidate)
            return
        }
        contact = name(node)
        contactAnswers = gossip.isLive(node)
        let costly = ledger.table.all.map(\.record).filter {
            !$0.pausesPaths && gossip.isLive($0.nodeID) && gossip.members[$0.nodeID]?.isWatched == false
        }
        func names(of records: [NodeRecord]) -> [String]? {
            records.isEmpty ? nil : records.map { name($0.nodeID) }.sorted()
        }
        earlierPeers = names(of: costly.filter { !$0.knowsContacts })
        peersWithoutWireGuard = names(of: costly.filter(\.knowsContacts))
    }

    private static func obstacle(of own: NodeRecord, hasCandidate: Bool) -> Obstacle {
        guard own.wireGuard != nil else { return .noWireGuard }
        guard own.pausesPaths else { return .wireGuardPort }
        return hasCandidate ? .noAnswer : .noCandidate
    }
}
