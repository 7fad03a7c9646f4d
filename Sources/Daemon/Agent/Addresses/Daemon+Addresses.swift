internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import POSIX

/// The parts that follow this machine's addresses.
struct AddressState: Sendable {
    fileprivate(set) var attachment: NetworkAttachment
    fileprivate var own: OwnAddresses?
    /// Addresses of this machine that `own` lacks, and when a datagram last arrived there.
    fileprivate var unlisted: [AnyIPAddress: Instant] = [:]
    /// The first endpoint in the record of the last instance.
    fileprivate let knownAs: Endpoint?
    fileprivate var trial: UnderlayTrial
    /// The address that a trial has chosen for the next selection.
    fileprivate var chosen: AnyIPAddress?
    fileprivate var discovery: Discovery
    fileprivate var multicast: Multicast
    /// The errno of the last attempt to join the groups, or 0.
    fileprivate var multicastFailure: Int32 = 0

    fileprivate static let mostUnlisted = 8

    init(_ attachment: NetworkAttachment, _ context: DaemonContext, knownAs: Endpoint?) {
        self.knownAs = knownAs
        self.attachment = attachment
        trial = UnderlayTrial(nodeID: context.firstRecord.nodeID)
        discovery = Discovery(
            searches: context.configuration.searchesLANs, announces: context.configuration.discovers,
            seed: .random(in: .min ... .max))
        multicast = Multicast(context.transport.socket)
    }

    fileprivate var local: [LocalAddress] {
        (own?.local ?? []) + unlisted.keys.sorted().map { LocalAddress($0, prefixLength: $0.family.bitWidth) }
    }

    /// The underlay, and the other family on its interface.
    fileprivate var underlayLANs: [Underlay] {
        let first = attachment.underlay
        return [first]
            + (own?.lans ?? []).filter {
                $0.interfaceIndex == first.interfaceIndex && $0.address.family != first.address.family
            }.prefix(1)
    }

    var nextDeadline: Instant? { [trial.nextDeadline, discovery.nextDeadline].lazy.compactMap(\.self).min() }
}

/// Publishes this machine's addresses, and carries out the effects of `UnderlayTrial` and `Discovery`.
extension Daemon {
    func tickAddresses() {
        feedTrial(.tick)
        feedDiscovery(.tick)
    }

    /// Call this when a peer's record, liveness or path has changed.
    func reviewAddresses() {
        if addresses.own?.hasChoice == true { feedTrial(.peersChanged) }
        feedDiscovery(.tick)
    }

    /// Brings gossip, the node's record and the multicast groups up to date.
    func publishAddresses() {
        let own = OwnAddresses(addresses.attachment, context.configuration, overlay: gossip.settings?.pool.network)
        let (former, formerLocal, now) = (addresses.own, addresses.local, clock.now)
        addresses.own = own
        context.transport.publish(own.endpoints.map(\.address))
        addresses.unlisted = addresses.unlisted.filter { !own.contains($0.key) && now - $0.value < .seconds(5) }
        if addresses.local != formerLocal { feedGossip(.addresses(addresses.local)) }
        if let record = gossip.ledger?.own, record.endpoints != own.endpoints, let first = own.endpoints.first {
            feedGossip(
                .ledger(
                    .located(endpoint: first, publicIP: first.address, backend: record.backend, others: own.endpoints)))
            // The rules for IPv6 depend on the published addresses.
            if reconciler.report != nil, own.endpoints.contains(where: { $0.address.family == .v6 }) {
                feedReconciler(.rulesChanged)
            }
        }
        if let record = gossip.ledger?.own, record.hasIPv6, let address = addresses.attachment.linkLocal,
            record.linkLocal != address
        {
            feedGossip(.ledger(.linkLocal(address)))
        }
        if let record = gossip.ledger?.table[nodeID] { feedStoreKeeper(.published(record)) }
        joinGroups()
        let hasLostOne = (former?.endpoints.first ?? addresses.knownAs).map(own.endpoints.contains) == false
        let hasChanged = hasLostOne || former != nil && former?.lans != own.lans
        feedDiscovery(hasChanged ? .addressesChanged(hasLostOne: hasLostOne) : .tick)
    }

    // MARK: The underlay

    func selectUnderlay() {
        let present = gossip.members.isEmpty ? nil : reconciler.underlay.address
        let kept = addresses.chosen.take() ?? present
        let peers = addresses.own?.hasChoice == true ? Array(gossip.members.all.keys) : []
        let destinations = Set(peers.flatMap { endpointsInUse(of: $0) }.map(\.address))
        let worker = context.dataplane
        Task { [weak self] in
            let outcome = await worker.attachment(keeping: kept, destinations: destinations)
            await self?.selected(outcome, destinations: destinations)
        }
    }

    private func selected(_ outcome: Result<NetworkAttachment, UnderlaySelectionError>, destinations: Set<AnyIPAddress>)
    {
        defer { feedReconciler(.underlaySelected(outcome.map(\.underlay))) }
        guard !isStopping, case .success(let attachment) = outcome else { return }
        addresses.attachment = attachment
        publishAddresses()
        var peers: [UnderlayTrial.Peer] = []
        for node in addresses.own?.hasChoice == true ? Array(gossip.members.all.keys) : [] {
            let (endpoints, path) = (endpointsInUse(of: node), gossip.path(to: node, at: clock.now))
            guard destinations.isSuperset(of: endpoints.map(\.address)) else {
                return feedTrial(.peersChanged)
            }
            let routes = endpoints.filter { $0.address.family == attachment.underlay.address.family }.compactMap {
                endpoint in
                attachment.exits[endpoint.address]
                    .map { UnderlayTrial.Route(endpoint: endpoint, exit: $0) }
            }
            let works = path?.path.endpoint != nil && (path?.isProven == true || path?.evidence == .untested)
            peers.append(
                UnderlayTrial.Peer(
                    nodeID: node, routes: routes, isReached: gossip.isLive(node) && works,
                    isTranslated: path?.isTranslated == true))
        }
        let all = attachment.addresses.map(\.underlay.address)
        feedTrial(.surveyed(peers, underlay: attachment.underlay.address, addresses: all))
    }

    /// The endpoint at a peer's underlay, and that of its path if it differs.
    private func endpointsInUse(of node: NodeID) -> [Endpoint] {
        guard let first = gossip.members[node]?.endpoint else { return [] }
        guard gossip.isLive(node), let path = gossip.path(to: node, at: clock.now)?.path.endpoint, path != first else {
            return [first]
        }
        return [first, path]
    }

    /// Call this before gossip gets the datagram. It may arrive at a new address before the kernel has reported that,
    /// and gossip would take an unknown address for a router's.
    func noteAddresses(of datagram: OpenedDatagram) {
        if let address = datagram.destination, addresses.own?.contains(address) == false,
            addresses.unlisted.count < AddressState.mostUnlisted,
            addresses.unlisted.updateValue(clock.now, forKey: address) == nil
        {
            feedGossip(.addresses(addresses.local))
        }
        if addresses.trial.isUnderWay, let sender = DatagramHeader.sender(of: datagram.bytes) {
            feedTrial(.heard(sender, from: datagram.source))
        }
    }

    private func feedTrial(_ input: UnderlayTrial.Input) {
        for effect in addresses.trial.handle(input, at: clock.now) {
            switch effect {
            case .survey: feedReconciler(.underlayDoubted)
            case .ping(let node, let endpoint):
                let ping = GossipMessage.ping(
                    sequence: .random(in: .min ... .max), target: node, tableHash: gossip.ledger?.table.hash.whole ?? 0)
                feedGossip(.carry([ping], to: endpoint))
            case .move(let address):
                addresses.chosen = address
                feedReconciler(.underlayDoubted)
            }
        }
        arm()
    }

    // MARK: Discovery

    private func feedDiscovery(_ input: Discovery.Input) {
        let isJoining = gossip.members.isEmpty && !gossip.isSynchronised && context.configuration.token != nil
        // A member that has stopped searches by itself when it is back. A suspicion counts only if no peer answers.
        let isAlone = gossip.aliveCount == 0
        let missesMember =
            gossip.aliveCount < gossip.members.count
            && gossip.members.all.values.contains { $0.liveness == .unreachable || isAlone && $0.liveness == .suspect }
        let situation = Discovery.Situation(alivePeers: gossip.aliveCount, missesPeers: isJoining || missesMember)
        for effect in addresses.discovery.handle(input, situation, at: clock.now) {
            switch effect {
            case .announce:
                multicast([.announcement], to: Discovery.announcementGroup, into: addresses.underlayLANs)
            case .search:
                multicast(
                    isJoining ? [.announcement] : gossip.rollCall, to: Discovery.searchGroup(of: context.clusterID),
                    into: addresses.own?.lans ?? [])
            }
        }
        arm()
    }

    private func multicast(_ messages: [GossipMessage], to group: IPv4Address, into lans: [Underlay]) {
        for lan in lans where !messages.isEmpty {
            let group = Multicast.Membership(group, in: lan).group
            guard addresses.multicast.direct(group, into: lan) else { continue }
            feedGossip(.carry(messages, to: Endpoint(address: group, port: context.bindPort)))
        }
    }

    private func joinGroups() {
        var wanted: Set<Multicast.Membership> = []
        for lan in addresses.own?.lans ?? [] where context.configuration.searchesLANs {
            wanted.insert(
                .init(Discovery.searchGroup(of: context.clusterID), in: lan))
        }
        if context.configuration.discovers {
            wanted.formUnion(addresses.underlayLANs.map { .init(Discovery.announcementGroup, in: $0) })
        }
        let code = addresses.multicast.listen(to: wanted)
        guard code != addresses.multicastFailure else { return }
        addresses.multicastFailure = code
        guard code != 0 else { return log.notice("multicast works again", id: "discovery-works") }
        log.warning("cannot use multicast to find peers (\(errorText(code))); trying again", id: "discovery-failed")
    }
}
