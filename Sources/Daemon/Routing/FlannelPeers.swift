package import Addressing
package import LeaseLedger

/// The machines that run flannel, as found by an import. They run no feltd, so this node routes to them by flannel's
/// leases and leaves their subnets alone. A lease ends when a live node holds the subnet, or when the machine itself is
/// a live node. Felt's old record of a machine that has gone back to flannel does not count.
package struct FlannelPeers: Sendable {
    package private(set) var leases: [FlannelLease]
    /// The gateways of flannel's plain routes when this daemon started.
    let gateways: [IPv4Block: IPv4Address]
    private var isUnsaved = false

    init(_ leases: [FlannelLease]) {
        self.leases = leases
        gateways = Dictionary(leases.map { ($0.subnet, $0.publicIP) }) { first, _ in first }
    }

    /// A lease that has ended, and the node that ended it.
    struct Ended {
        var lease: FlannelLease
        var node: NodeRecord
        /// Whether another machine has taken the subnet.
        var isCutOff: Bool { node.publicIP != .v4(lease.publicIP) }
    }

    /// Ends the leases of subnets that a live node now owns, and of machines that now hold another subnet or want none.
    mutating func endMoved(in table: RecordTable, isLive: (NodeID) -> Bool) -> [Ended] {
        guard !leases.isEmpty else { return [] }
        var joined: [AnyIPAddress: NodeRecord] = [:]
        for record in table.all where isLive(record.nodeID) {
            let holds = table.standingClaim(of: record.nodeID).map { $0.claim.claimClass > .tentative } ?? false
            if holds || record.record.role.wantsNone { joined[record.record.publicIP] = record.record }
        }
        let ended = leases.compactMap { lease in
            let owner = table.owner(of: lease.subnet).flatMap { isLive($0.nodeID) ? table[$0.nodeID]?.record : nil }
            return (owner ?? joined[.v4(lease.publicIP)]).map { Ended(lease: lease, node: $0) }
        }
        end(ended.map(\.lease))
        return ended
    }

    mutating func end(_ gone: [FlannelLease]) {
        guard !gone.isEmpty else { return }
        let gone = Set(gone)
        leases.removeAll { gone.contains($0) }
        isUnsaved = true
    }

    /// All leased subnets. A lease takes precedence over the claim of an absent node.
    package var subnets: Set<IPv4Block> { Set(leases.map(\.subnet)) }

    /// The leases to save. Nil if the store is up to date.
    mutating func takeUnsaved() -> [FlannelLease]? {
        defer { isUnsaved = false }
        return isUnsaved ? leases : nil
    }

    /// Finds a lease by the machine's address or by its subnet.
    package func lease(of text: String) -> FlannelLease? {
        leases.first { "\($0.publicIP)" == text || "\($0.subnet)" == text }
    }
}
