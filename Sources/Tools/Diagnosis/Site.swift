package import Addressing
package import ControlAPI
internal import Dataplane
internal import Inspection
internal import LeaseLedger
internal import LeaseStore
internal import Netlink
internal import Problems

/// Decides at which address a peer may be probed or named.
///
/// A private address is not an identity: that of a peer at another site belongs to a stranger here, or to nobody. So the
/// private address of a peer behind NAT counts only if the peer has answered there.
package struct Site: Sendable {
    /// A node's addresses, as the database knows them.
    struct Record {
        /// The addresses that the node publishes.
        var addresses: [AnyIPAddress]
        var isBehindNAT = false
        /// Where the node last answered. feltd need not store the first of `addresses`.
        var lastPath: AnyIPAddress?
    }

    /// The peers' records, by nodeID. Empty if the database cannot be read.
    var records: [NodeIdentifier: Record] = [:]
    /// Whether a router translates this machine's address.
    var isBehindNAT = false
    /// The networks on this machine's links.
    var lans: [AnyIPBlock] = []
    var ownAddresses: Set<AnyIPAddress> = []
    /// The gateway of each of Felt's routes in the kernel, by subnet.
    var gateways: [AnyIPBlock: AnyIPAddress] = [:]
    /// Where the WireGuard device sends each subnet's packets, if it has had a handshake with the owner.
    var handshakes: [AnyIPBlock: AnyIPAddress] = [:]
    /// Whether feltd runs here.
    var isRunning = true
    /// Where feltd says that ssh reaches each live peer, by nodeID. The database learns of NAT only some time later.
    private var logins: [NodeIdentifier: AnyIPAddress?] = [:]
    /// The owner of each address at which a live peer is proven to be, by nodeID.
    private var occupants: [AnyIPAddress: NodeIdentifier] = [:]
    private var leases: [NodeIdentifier: LeaseInfo] = [:]

    init(leases: [LeaseInfo] = []) {
        for lease in leases.reversed() {
            self.leases[lease.nodeID] = lease
            if let hop = lease.path?.provenHop { occupants[hop] = lease.nodeID }
        }
    }

    /// Reads the kernel, and the database if there is one.
    init(leases: [LeaseInfo], database: String?, wireGuard: [WireGuardPeerInfo], isRunning: Bool) {
        self.init(leases: leases)
        self.isRunning = isRunning
        for peer in wireGuard where peer.handshakeSeconds != nil {
            for subnet in peer.subnets { handshakes[subnet] = peer.endpoint?.address }
        }
        if var netlink = try? NetlinkSocket() {
            let addresses = (try? netlink.allAddresses()) ?? []
            lans = addresses.map(\.block)
            ownAddresses = Set(addresses.map(\.address))
            for route in (try? netlink.routes()) ?? [] where route.routeProtocol == DesiredState.routeProtocol {
                gateways[route.destination] = route.gateway
            }
        }
        guard let database, let state = try? LeaseStoreReader(database: database).read().state else { return }
        isBehindNAT = state.own?.record?.record.isBehindNAT == true
        let paths = PathsFile(besideDatabase: database).read()
        for record in state.peers.map(\.record.record) {
            records[record.nodeID.identifier] = Record(
                addresses: record.publicIPs + record.endpoints.map(\.address), isBehindNAT: record.isBehindNAT,
                lastPath: paths[record.nodeID]?.address)
        }
    }

    /// Takes over what a running feltd knows about the live peers.
    mutating func learn(from members: [MemberInfo]) {
        for member in members where member.liveness == .alive {
            logins.updateValue(member.sshAddress, forKey: member.nodeID)
        }
    }

    /// The address in a lease, unless it takes the database to tell whose it is.
    package static func certainAddress(of lease: LeaseInfo) -> AnyIPAddress? {
        let isCertain = !lease.publicIP.isPrivate || lease.isSelf || lease.path?.provenHop == lease.publicIP
        return isCertain ? lease.publicIP : nil
    }

    /// The address of the machine that holds a lease. Nil if none is known to lead there from here.
    package static func address(
        of lease: LeaseInfo, among leases: [LeaseInfo], database: String, isRunning: Bool
    ) -> AnyIPAddress? {
        let site = Site(
            leases: leases, database: database, wireGuard: [lease.wireGuard].compactMap(\.self), isRunning: isRunning)
        return site.address(of: lease.nodeID, published: lease.publicIP, path: lease.path)
    }

    func isOnLink(_ address: AnyIPAddress) -> Bool { lans.contains { $0.contains(address) } }

    /// The peer's own address, never its router's or a relay's. Nil if none is known to lead there from here.
    /// - Parameter published: the first address in its record.
    func address(of nodeID: NodeIdentifier, published: AnyIPAddress, path: PathInfo?) -> AnyIPAddress? {
        let record = records[nodeID] ?? Record(addresses: [published])
        if let hop = path?.provenHop, path?.kind == .lan || record.addresses.contains(hop) { return hop }
        let hop = path?.kind == .relayed ? nil : path?.nextHop
        let candidates = [hop, record.lastPath].compactMap(\.self).filter(record.addresses.contains) + [published]
        let isHeardAtRouter = record.lastPath.map { !record.addresses.contains($0) } ?? false
        // Without the record, only a next hop that is not the peer hints at NAT.
        let isHinted = records[nodeID] == nil && path?.nextHop.map { $0 != published } == true
        let isTranslated = isHeardAtRouter || path?.cause == .nat
        return candidates.first { address in
            if address.isPrivate, let login = logins[nodeID], login != address { return false }
            guard address.isPrivate, record.isBehindNAT || isTranslated || isHinted else { return true }
            guard !isTranslated, !ownAddresses.contains(address), path?.isProven != true else { return false }
            if address == record.lastPath { return true }
            // A relay on this LAN may have the same address as the peer at its site.
            return occupants[address, default: nodeID] == nodeID && hasAnswered(nodeID, at: address, path)
        }
    }

    /// Whether feltd or the kernel shows that a peer without a proven path was at this address.
    private func hasAnswered(_ nodeID: NodeIdentifier, at address: AnyIPAddress, _ path: PathInfo?) -> Bool {
        guard let lease = leases[nodeID], path?.cause != .noPath, path?.cause != .noRelay else { return false }
        if gateways[AnyIPBlock(lease.subnet)] == address { return true }
        let hasHandshake = handshakes[AnyIPBlock(lease.subnet)] == address
        guard isRunning else { return hasHandshake }
        // Until feltd has heard a peer, it only guesses the first address, also in the WireGuard device.
        guard let path, lease.lastSeenSeconds != nil, path.nextHop == address else { return false }
        return path.encrypted == true ? hasHandshake || path.cause == .blocked : isOnLink(address)
    }
}

extension PathInfo {
    /// Where the peer has answered feltd's probes: at its own address, or at its router's.
    fileprivate var provenHop: AnyIPAddress? { kind == .lan || kind == .direct ? nextHop : nil }
}

extension Fix.Peer {
    /// The machine in a sentence.
    var words: String { host.map { "\(node) at \($0)" } ?? "\(node) (behind NAT)" }
}

extension Facts {
    /// A member's own address. Nil if none is known to lead there.
    func host(of member: MemberInfo) -> AnyIPAddress? {
        guard let published = member.address?.address else { return nil }
        let isSelf = member.nodeID == daemon.status?.nodeID
        return isSelf ? published : peers.site.address(of: member.nodeID, published: published, path: member.path)
    }

    /// A peer and its address for ssh: feltd's choice, or an address at which the peer has just answered doctor.
    func login(to node: String, nodeID: NodeIdentifier) -> Fix.Peer {
        let member = daemon.members.first { $0.nodeID == nodeID }
        let host = member?.sshAddress ?? peers.paths.first { $0.nodeID == nodeID }?.answeringHost
        return Fix.Peer(node: node, host: host?.description, instance: member?.instance)
    }

    func login(to path: PingResults) -> Fix.Peer { login(to: path.node, nodeID: path.nodeID) }

    /// The command with which another machine looks for rules that drop this one's packets. Beyond a router these do
    /// not come from this machine's private address, so its address in the cluster names it.
    func doctorCommand(at host: AnyIPAddress?) -> Wording {
        let isPrivate = ownAddress?.isPrivate == true
        let isBeyondRouter = host.map { !peers.site.isOnLink($0) && (peers.site.isBehindNAT || !$0.isPrivate) } ?? true
        guard isPrivate, isBeyondRouter else {
            return "\(.leasectl) doctor --from \(ownAddress?.description ?? "ADDRESS")"
        }
        let inCluster =
            daemon.members.count > 1 ? daemon.members.first { $0.nodeID == daemon.status?.nodeID }?.machineAddress : nil
        guard let inCluster else { return "\(.leasectl) doctor" }
        return "\(.leasectl) doctor --from \(inCluster)"
    }

    /// The address from which the packets of the machine of --from arrive here.
    var suspectAddress: AnyIPAddress? {
        guard let address = suspect?.v4, let member = daemon.members.first(where: { $0.machineAddress == address })
        else {
            return suspect
        }
        return peers.paths.first { $0.nodeID == member.nodeID }?.address
    }
}
