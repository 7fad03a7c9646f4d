internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import POSIX
internal import Paths
internal import Routing

/// The parts that follow this machine's addresses.
struct AddressState: Sendable {
    fileprivate(set) var attachment: NetworkAttachment
    /// The address given with --public-ip. If that is a DNS name, the address it last resolved to.
    var publicAddress: AnyIPAddress?
    fileprivate var own: OwnAddresses?
    /// Addresses of this machine that `own` lacks, and when a datagram last arrived there.
    fileprivate var unlisted: [AnyIPAddress: Instant] = [:]
    /// The first endpoint in the record of the last instance.
    fileprivate let knownAs: Endpoint?
    fileprivate var discovery: Discovery
    fileprivate var multicast: Multicast
    /// The errno of the last attempt to join the groups, or 0.
    fileprivate var multicastFailure: Int32 = 0

    fileprivate static let maxUnlisted = 8

    init(_ attachment: NetworkAttachment, _ context: DaemonContext, knownAs: Endpoint?) {
        self.knownAs = knownAs
        self.attachment = attachment
        publicAddress = context.publicAddress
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

    var nextDeadline: Instant? { discovery.nextDeadline }
}

/// Publishes this machine's addresses, and carries out the effects of `Discovery`.
extension Daemon {
    /// Call this when a peer's record, liveness or path has changed, and at the deadline.
    func reviewAddresses() { feedDiscovery(.tick) }

    /// Brings gossip, the node's record and the multicast groups up to date.
    func publishAddresses() {
        let own = OwnAddresses(
            addresses.attachment, context.configuration, publicAddress: addresses.publicAddress,
            overlay: gossip.settings?.pool.network)
        let (previous, previousLocal, now) = (addresses.own, addresses.local, clock.now)
        addresses.own = own
        context.transport.publish(own.endpoints.map(\.address))
        context.transport.setLANs(own.local.filter { !$0.isTunnel }.compactMap(\.network))
        addresses.unlisted = addresses.unlisted.filter { !own.contains($0.key) && now - $0.value < .seconds(5) }
        if addresses.local != previousLocal { feedGossip(.addresses(addresses.local)) }
        if let record = gossip.ledger?.own, record.endpoints != own.endpoints, let first = own.endpoints.first {
            feedGossip(
                .ledger(
                    .located(endpoint: first, publicIP: first.address, backend: record.backend, others: own.endpoints)))
        }
        if let record = gossip.ledger?.own, record.hasIPv6, let address = addresses.attachment.linkLocal,
            record.linkLocal != address
        {
            feedGossip(.ledger(.linkLocal(address)))
        }
        if let record = gossip.ledger?.own, record.link != own.link { feedGossip(.ledger(.link(own.link))) }
        if let record = gossip.ledger?.table[nodeID] { feedStoreKeeper(.published(record)) }
        joinGroups()
        let hasLostOne = (previous?.endpoints.first ?? addresses.knownAs).map(own.endpoints.contains) == false
        let hasChanged = hasLostOne || previous != nil && previous?.lans != own.lans
        feedDiscovery(hasChanged ? .addressesChanged(hasLostOne: hasLostOne) : .tick)
    }

    // MARK: The underlay

    func readAttachment(keeping kept: AnyIPAddress?, destinations: Set<AnyIPAddress>) {
        Task {
            let outcome = await context.dataplane.attachment(keeping: kept, destinations: destinations)
            if !isStopping, case .success(let attachment) = outcome {
                addresses.attachment = attachment
                publishAddresses()
            }
            feedRouting(.attachment(outcome, destinations: destinations))
        }
    }

    /// Call this before gossip gets the datagram. It may arrive at a new address before the kernel has reported that,
    /// and gossip would take an unknown address for a router's.
    func noteAddresses(of datagram: OpenedDatagram) {
        if let address = datagram.destination, addresses.own?.contains(address) == false,
            addresses.unlisted.count < AddressState.maxUnlisted,
            addresses.unlisted.updateValue(clock.now, forKey: address) == nil
        {
            feedGossip(.addresses(addresses.local))
        }
        if routing.isTryingUnderlay, let sender = DatagramHeader.sender(of: datagram.bytes) {
            feedRouting(.heard(sender, from: datagram.source))
        }
    }

    // MARK: Discovery

    private func feedDiscovery(_ input: Discovery.Input) {
        let isJoining = gossip.members.isEmpty && !gossip.isSynchronised && context.configuration.token != nil
        // A member that has stopped searches by itself when it is back. A suspicion counts only if no peer answers.
        let isAlone = gossip.aliveCount == 0
        let missesMember =
            gossip.aliveCount < gossip.members.count
            && gossip.members.all.values.contains { $0.liveness == .unreachable || isAlone && $0.liveness == .suspect }
        let situation = Discovery.Situation(
            alivePeers: gossip.aliveCount, missesPeers: isJoining || missesMember, isMetered: gossip.contact != nil)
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
