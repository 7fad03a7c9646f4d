internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Paths
internal import Settings

/// Owns this machine's addresses. It keeps gossip, the node's record and the multicast groups equal to them, and has
/// `Discovery` search the LANs that they lie in. Pure.
struct AddressTracker: Sendable {
    enum Input {
        /// The node has started, or has learnt the cluster's settings.
        case publish
        case attached(NetworkAttachment)
        /// The name of --public-ip leads to another address.
        case resolved(AnyIPAddress)
        /// The machine's devices may have changed.
        case devices(Set<DeviceLink>)
        /// The deadline has come, or a peer's liveness or path has changed.
        case tick
    }

    enum Effect {
        /// Send from these addresses, and take these networks for LANs.
        case use([AnyIPAddress], lans: [AnyIPBlock])
        case gossip(GossipInput)
        /// The other interfaces on which peers' packets for the underlay's address come in.
        case sideInterfaces([String])
        /// The node's record may have changed without a commit.
        case storeRecord
        /// Join these multicast groups, and leave all others.
        case listen(Set<MulticastMembership>)
        case announce(to: IPv4Address, into: [Underlay])
        /// Multicast gossip's roll call.
        case callRoll(to: IPv4Address, into: [Underlay])
    }

    private(set) var attachment: NetworkAttachment

    private let configuration: FeltdConfiguration
    /// Whether the kernel has IPv6.
    private let hasIPv6: Bool
    private let searchGroup: IPv4Address
    /// The first endpoint in the record of the last instance.
    private let knownAs: Endpoint?
    /// The address given with --public-ip. If that is a DNS name, the address it last resolved to.
    private var publicAddress: AnyIPAddress?
    private var devices: Set<DeviceLink>
    private var own: OwnAddresses?
    /// Addresses of this machine that `own` lacks, and when a datagram last arrived there.
    private var unlisted: [AnyIPAddress: Instant] = [:]
    /// The names of the interfaces besides the underlay on which gossip for its address has come in.
    private var sideInterfaces: Set<String> = []
    private var discovery: Discovery

    private static let maxUnlisted = 8

    init(
        _ attachment: NetworkAttachment, _ configuration: FeltdConfiguration, clusterID: UInt64,
        publicAddress: AnyIPAddress?, knownAs: Endpoint?, devices: Set<DeviceLink>, hasIPv6: Bool, seed: UInt64
    ) {
        self.attachment = attachment
        self.configuration = configuration
        self.publicAddress = publicAddress
        self.knownAs = knownAs
        self.devices = devices
        self.hasIPv6 = hasIPv6
        searchGroup = Discovery.searchGroup(of: clusterID)
        discovery = Discovery(searches: configuration.searchesLANs, announces: configuration.discovers, seed: seed)
    }

    var nextDeadline: Instant? { discovery.nextDeadline }

    /// Returns this machine's addresses before gossip starts, so that gossip knows which of the stored peers' addresses
    /// it may contact.
    func firstAddresses(overlay: IPv4Block?) -> [LocalAddress] {
        current(overlay: overlay).local
    }

    mutating func handle(_ input: Input, _ gossip: Gossip, at now: Instant) -> [Effect] {
        switch input {
        case .publish: break
        case .attached(let new):
            attachment = new
            let previous = sideInterfaces
            sideInterfaces.formIntersection(interfacesInSameLAN.map(\.name))
            if sideInterfaces != previous { return [.sideInterfaces(sideInterfaces.sorted())] + publish(gossip, now) }
        case .resolved(let address): publicAddress = address
        case .devices(let new):
            guard new != devices else { return [] }
            devices = new
        case .tick: return feedDiscovery(.tick, gossip, now)
        }
        return publish(gossip, now)
    }

    /// Call this for each datagram that has been opened, before gossip gets it.
    mutating func noteArrival(of datagram: OpenedDatagram, at now: Instant) -> Effect? {
        guard let address = datagram.destination else { return nil }
        if address == attachment.underlay.address, datagram.interfaceIndex != attachment.underlay.interfaceIndex {
            return noteSideInterface(datagram.interfaceIndex)
        }
        // It may arrive at a new address before the kernel has reported that, and gossip would take an unknown address
        // for a router's.
        guard own?.contains(address) == false, unlisted.count < Self.maxUnlisted else { return nil }
        return unlisted.updateValue(now, forKey: address) == nil ? .gossip(.addresses(local)) : nil
    }

    /// Linux answers ARP for an address on every interface of its LAN, so a peer may send to any of them.
    private mutating func noteSideInterface(_ index: Int32?) -> Effect? {
        // Without a key, anybody can send gossip.
        guard !configuration.insecure, let side = interfacesInSameLAN.first(where: { $0.interfaceIndex == index })
        else { return nil }
        return sideInterfaces.insert(side.name).inserted ? .sideInterfaces(sideInterfaces.sorted()) : nil
    }

    /// The other interfaces in the underlay's LAN, except tunnels and interfaces that the operator's options exclude.
    private var interfacesInSameLAN: [Underlay] {
        let underlay = attachment.underlay
        return attachment.addresses.filter { $0.isAllowed && !$0.isTunnel }.map(\.underlay).filter {
            $0.interfaceIndex != underlay.interfaceIndex && $0.lan == underlay.lan
        }
    }

    private func current(overlay: IPv4Block?) -> OwnAddresses {
        OwnAddresses(
            attachment, configuration, publicAddress: publicAddress, overlay: overlay, hasIPv6: hasIPv6,
            devices: devices)
    }

    private var local: [LocalAddress] {
        (own?.local ?? []) + unlisted.keys.sorted().map { LocalAddress($0, prefixLength: $0.family.bitWidth) }
    }

    /// The underlay, and the other family on its interface.
    private var underlayLANs: [Underlay] {
        let first = attachment.underlay
        let others = (own?.lans ?? []).filter {
            $0.interfaceIndex == first.interfaceIndex && $0.address.family != first.address.family
        }
        return [first] + others.prefix(1)
    }

    private mutating func publish(_ gossip: Gossip, _ now: Instant) -> [Effect] {
        let new = current(overlay: gossip.settings?.pool.network)
        let (previous, previousLocal) = (own, local)
        own = new
        unlisted = unlisted.filter { !new.contains($0.key) && now - $0.value < .seconds(5) }
        let lans = new.local.filter { !$0.isTunnel }.compactMap(\.network)
        var effects: [Effect] = [.use(new.endpoints.map(\.address), lans: lans)]
        if local != previousLocal { effects.append(.gossip(.addresses(local))) }
        if let record = gossip.ledger?.own { effects += changes(of: record, to: new).map { .gossip(.ledger($0)) } }
        effects += [.storeRecord, .listen(groups(in: new.lans))]
        let hasLostOne = (previous?.endpoints.first ?? knownAs).map(new.endpoints.contains) == false
        let hasChanged = hasLostOne || previous != nil && previous?.lans != new.lans
        return effects + feedDiscovery(hasChanged ? .addressesChanged(hasLostOne: hasLostOne) : .tick, gossip, now)
    }

    private func changes(of record: NodeRecord, to new: OwnAddresses) -> [LedgerInput] {
        var changes: [LedgerInput] = []
        if record.endpoints != new.endpoints, let first = new.endpoints.first {
            changes.append(
                .located(endpoint: first, publicIP: first.address, backend: record.backend, others: new.endpoints))
        }
        if record.hasIPv6, let address = attachment.linkLocal, record.linkLocal != address {
            changes.append(.linkLocal(address))
        }
        if record.link != new.link { changes.append(.link(new.link)) }
        return changes
    }

    private func groups(in lans: [Underlay]) -> Set<MulticastMembership> {
        let searched = configuration.searchesLANs ? lans : []
        let announced = configuration.discovers ? underlayLANs : []
        return Set(
            searched.map { MulticastMembership(searchGroup, in: $0) }
                + announced.map { MulticastMembership(Discovery.announcementGroup, in: $0) })
    }

    private mutating func feedDiscovery(_ input: Discovery.Input, _ gossip: Gossip, _ now: Instant) -> [Effect] {
        let isJoining = gossip.members.isEmpty && !gossip.isSynchronised && configuration.token != nil
        // A member that has stopped searches by itself when it is back. A suspicion counts only if no peer answers.
        let isAlone = gossip.aliveCount == 0
        let missesMember =
            gossip.aliveCount < gossip.members.count
            && gossip.members.all.values.contains { $0.liveness == .unreachable || isAlone && $0.liveness == .suspect }
        let situation = Discovery.Situation(
            alivePeers: gossip.aliveCount, missesPeers: isJoining || missesMember, isMetered: gossip.contact != nil)
        return discovery.handle(input, situation, at: now).map { effect in
            switch effect {
            case .announce: .announce(to: Discovery.announcementGroup, into: underlayLANs)
            case .search where isJoining: .announce(to: searchGroup, into: own?.lans ?? [])
            case .search: .callRoll(to: searchGroup, into: own?.lans ?? [])
            }
        }
    }
}
