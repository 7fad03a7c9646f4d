package import ControlAPI
package import Gossip
package import LeaseLedger

extension UplinkInfo {
    /// - Parameter name: gives a node's name.
    package init(_ reading: UplinkMeter.Reading?, _ gossip: Gossip, name: (NodeID) -> String) {
        self.init(usage: reading?.usage)
        guard let ledger = gossip.ledger, ledger.own.isMetered else { return }
        metered = true
        guard let node = gossip.contact else {
            obstacle = Self.obstacle(of: ledger.own, hasCandidate: gossip.hasContactCandidate)
            return
        }
        contact = name(node)
        contactAnswers = gossip.isLive(node)
        let remote = ledger.table.all.map(\.record).filter {
            gossip.isLive($0.nodeID) && gossip.members[$0.nodeID]?.isWatched == false
        }
        func names(of records: [NodeRecord]) -> [String]? {
            records.isEmpty ? nil : records.map { name($0.nodeID) }.sorted()
        }
        peersWithoutWireGuard = names(of: remote.filter { !$0.pausesPaths })
        guard let purpose = reading?.excess else { return }
        let inUse = remote.filter { $0.nodeID != node && gossip.worksDirectly($0.nodeID) }
        excess = explain(purpose, inUse: names(of: inUse))
    }

    func explain(_ purpose: UplinkPurpose, inUse: [String]?) -> Excess {
        switch purpose {
        case .updates: return Excess(.updates)
        case .requests: return Excess(.requests)
        case .pings, .paths:
            if let peersWithoutWireGuard { return Excess(.noWireGuard, machines: peersWithoutWireGuard) }
            return purpose == .pings ? Excess(.reconnection) : Excess(.paths, machines: inUse ?? [])
        }
    }

    private static func obstacle(of own: NodeRecord, hasCandidate: Bool) -> Obstacle {
        guard own.wireGuard != nil else { return .noWireGuard }
        guard own.pausesPaths else { return .wireGuardPort }
        return hasCandidate ? .noAnswer : .noCandidate
    }
}
