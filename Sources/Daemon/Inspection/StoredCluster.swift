package import Addressing
package import ControlAPI
package import Dataplane
internal import LeaseLedger
package import LeaseStore
internal import Netlink
internal import StateFiles

/// The cluster as this machine's database remembers it, for commands that run while feltd is down. The members are not
/// probed then, so none is reported as alive.
package struct StoredCluster {
    package let path: String
    package let state: StoredState
    private var table = RecordTable()
    /// Where each peer has last answered.
    private let paths: [NodeID: Endpoint]

    package init(database: String) throws(StoreError) {
        path = database
        paths = PathsFile(besideDatabase: database).read()
        state = try LeaseStoreReader(database: database).read().state
        let authority = KeysFile.authority(besideDatabase: database, state)
        if let authority { table.setAuthority(authority) }
        for peer in state.peers where authority?.roster == nil || authority?.admits(peer.record.record) == true {
            _ = table.merge(peer.record)
        }
        if let own = state.own?.record { _ = table.merge(own) }
        for revocation in state.revocations { _ = StoredRevocation.decode(revocation.encoded).map { table.merge($0) } }
    }

    /// The claims that were not revoked.
    package var leases: [LeaseInfo] {
        let flannel = Set(state.flannelLeases.map(\.subnet))
        let claims = table.all.compactMap { table.standingClaim(of: $0.nodeID) }
            .filter { !flannel.contains($0.claim.subnet) }.map { (subnet: $0.claim.subnet, source: $0) }
        return LeaseInfo.rows(
            of: claims, precedes: { $0.precedes($1).wins }, info: info,
            others: state.flannelLeases.map { ($0.subnet, LeaseInfo($0, backend: state.settings?.backend ?? .vxlan)) })
    }

    private func info(of claimant: Claimant) -> LeaseInfo {
        let record = table[claimant.nodeID]?.record
        let vtepMAC = record?.backend.vtepMAC
        let isSelf = claimant.nodeID == state.own?.nodeID
        var info = LeaseInfo(
            subnet: claimant.claim.subnet, node: record?.name ?? claimant.nodeID.short,
            nodeID: claimant.nodeID.identifier, publicIP: record?.publicIP ?? .unspecified,
            backend: record?.backend.kind.name ?? .unsettled, vtepMAC: vtepMAC,
            leaseClass: LeaseClass(rawValue: claimant.claim.claimClass.label), liveness: .unreachable, isSelf: isSelf,
            seq: record?.version.sequence ?? 0, claimEpoch: claimant.claim.epoch, tenure: claimant.claim.tenure,
            heldSeconds: isSelf ? state.own.map { Int(clamping: $0.tenureSeconds) } : nil)
        if record?.tunnels.contains(where: { $0.kind == .automatic }) == true { info.automatic = true }
        if let record, state.settings?.isEncrypted(for: record) == true { info.encrypted = true }
        if record?.isBehindNAT == true {
            info.behindNAT = true
            info.reachedAt = paths[claimant.nodeID]?.address
        }
        if record?.hasIPv6 == true { info.ipv6Subnet = ipv6Pool?.subnet(beside: claimant.claim.subnet) }
        return info
    }

    private var ipv6Pool: IPv6Pool? {
        state.settings.flatMap { settings in state.clusterID.map { IPv6Pool(settings, clusterID: $0) } }
    }

    package var members: [MemberInfo] {
        let incarnations = Dictionary(state.peers.map { ($0.record.nodeID, $0.incarnation) }) { first, _ in first }
        let banned = Set(state.revocations.map(\.revocation).filter(\.isBan).map(\.nodeID))
        let records = state.peers.map(\.record.record) + [state.own?.record?.record].compactMap(\.self)
        return records.sorted { ($0.name, $0.nodeID) < ($1.name, $1.nodeID) }.map { record in
            var member = MemberInfo(
                node: record.name, nodeID: record.nodeID.identifier, address: record.endpoint,
                liveness: banned.contains(record.nodeID) ? .banned : .unreachable,
                incarnation: incarnations[record.nodeID] ?? 0, version: record.software)
            member.instance = record.instance.name
            return member
        }
    }

    package var access: AccessInfo {
        let generation = table.authority?.roster?.appointment.generation
        var info = AccessInfo(
            table, time: state.own?.clusterTime ?? .zero, liveness: { _ in .unreachable },
            isKnown: { $0.generation == generation })
        // The node's own record is not written for each version.
        if let own = info.machines.firstIndex(where: { $0.nodeID == state.own?.nodeID.identifier }) {
            info.machines[own].version = info.version
        }
        return info
    }

    package func explanation(of selection: LeaseSelection) throws -> Explanation {
        guard let settings = state.settings, let clusterID = state.clusterID else {
            throw ControlError(
                .unavailable, "the database knows no network settings yet: feltd has not joined a cluster")
        }
        return try Explanation(
            selection, in: table, pool: settings.pool, ipv6Pool: ipv6Pool, clusterID: clusterID,
            node: { text in
                if text == "self", let own = state.own { return own.nodeID }
                return try table.node(called: text)
            },
            party: { EventInfo.Party(node: table[$0]?.record.name ?? $0.short, nodeID: $0.identifier) },
            liveness: { _ in .unreachable })
    }

    // MARK: Data plane

    /// Tells this network's devices and routes from others.
    package func ownership(of instance: Instance) -> Ownership {
        let options = OptionsFile(besideDatabase: path).read() ?? DataplaneOptions()
        let offers = (state.own?.record?.record.tunnels.map(\.kind) ?? []) + options.extraTunnels(in: state.settings)
        return Ownership(instance: instance, settings: state.settings, offers: offers, ipv6Network: ipv6Pool?.network)
    }

    /// Derives the state that the kernel should hold, without asking feltd.
    package func dataplane(of instance: Instance) throws -> DataplaneInfo {
        guard let settings = state.settings, let own = state.own else {
            throw ControlError(.failed, "the database knows no network yet: feltd has not joined a cluster")
        }
        let record = own.record?.record
        var configuration = DataplaneConfiguration(
            instance: instance, settings: settings, vtepMAC: own.vtepMAC ?? MACAddress(locallyAdministered: 0),
            ownSubnet: table.standingClaim(of: own.nodeID)?.claim.subnet)
        let stored = OptionsFile(besideDatabase: path).read()
        let (kernel, driver) = (try KernelReader(), try DataplaneDriver(readingOnly: true))
        let devices = try driver.devices(of: ownership(of: instance))
        configuration.restoreOffer(record?.wireGuard, options: stored, devices: devices)
        let request = UnderlayRequest(interfaces: stored?.interface.map { [$0] } ?? [], publicIP: record?.publicIP)
        let underlay =
            try underlay(of: devices, kernel) ?? UnderlaySelector.select(request)
        let options =
            try stored
            ?? DataplaneOptions(
                leftBy: configuration, devices: devices,
                routes: kernel.routes(into: [AnyIPBlock(settings.pool.network)]),
                underlay: underlay)
        configuration.apply(options)
        if record?.link?.declinesPlainRoutes == true { configuration.declinesPlainRoutes = true }
        if let record, let clusterID = state.clusterID {
            configuration.followIPv6(of: record, among: table, clusterID: clusterID)
        }
        let file = PathsFile(besideDatabase: path)
        let (paths, encrypted, cleartext) = (file.read(), file.readEncrypted(), PathEnd.cleartextSubnets())
        var input = PlanInput(
            configuration, underlay: underlay, table: table, own: own.nodeID,
            flannel: state.flannelLeases.map { PeerLease($0, settings) }, plainRoutes: PathEnd.plainRoutes(),
            evidence: { peer in
                var path = paths[peer.nodeID].map { ProvenPath(gossipAt: $0, to: peer, over: underlay) }
                path?.isCurrent = false
                var evidence = PeerEvidence(
                    path: path, hasLinkProof: peer.claim.map { cleartext.contains($0.subnet) } == true)
                evidence.hasUsedWireGuard = encrypted.contains(peer.nodeID)
                return evidence
            })
        input.routeMTUs = PathEnd.routeMTUs()
        if let guests = try? GuestsFile(besideDatabase: path).read() {
            let gateway = ClientGateway(
                instance: instance, port: guests.clients.compactMap(\.port).last ?? 0,
                publicKey: guests.clients.last?.machineKey ?? [])
            input.guests = GuestPlan(
                guests.checked(against: record?.guestMark ?? 0), in: configuration.ownSubnet,
                gateway: gateway)
        }
        let known = configuration.wireGuard == nil ? [] : try driver.wireGuardPeers(of: instance)
        return DataplaneInfo(try driver.plan(input), peers: known)
    }

    /// The underlay to which one of the devices is bound.
    private func underlay(of devices: [Link], _ kernel: KernelReader) throws -> Underlay? {
        guard let bound = devices.compactMap(\.tunnelBinding).first, case let local = bound.source,
            let link = try kernel.socket.link(index: bound.link)
        else { return nil }
        let address = try kernel.socket.addresses(of: link.index, family: local.family).first { $0.address == local }
        return Underlay(
            interfaceIndex: link.index, name: link.name, address: local,
            prefixLength: address?.prefixLength ?? local.family.bitWidth,
            mtu: link.mtu)
    }
}
