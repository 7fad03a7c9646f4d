internal import Addressing
internal import DataPath
internal import Dataplane
internal import Gossip
internal import Inspection
internal import LeaseLedger

/// What the data plane needs to know of the cluster.
extension ClusterView {
    /// Nil until the cluster's settings are known.
    var planInput: PlanInput? {
        guard let settings = gossip.settings else { return nil }
        let members = gossip.members
        var input = PlanInput(
            dataplane(settings), underlay: reconciler.underlay, table: gossip.ledger?.table ?? RecordTable(),
            own: gossip.nodeID, flannel: flannel.leases.map { PeerLease($0, settings) }, plainRoutes: routeTrial.states,
            isLive: { members[$0]?.liveness.isLive == true }, path: provenPath)
        input.routeMTUs = prober.routeMTUs
        return input
    }

    /// What the `Reconciler` has to know.
    var situation: Reconciler.Situation {
        let (claim, settings) = (gossip.ledger?.heldClaim, gossip.settings)
        var situation = Reconciler.Situation(mayBegin: isKernelFree && settings != nil, holding: holding)
        situation.awaitsContainers = claim.map { $0.claimClass < .used } ?? false
        guard let settings, situation.holding != .undecided else { return situation }
        let dataplane = dataplane(settings)
        guard dataplane.changesKernel else { return situation }
        let ingress = Ingress(dataplane)
        let runtimes = RuntimeRules(
            network: settings.pool.network, ownSubnet: claim?.subnet, devices: ingress.devices,
            usesPlainRoutes: ingress.acceptsPlainRoutes,
            ports: [context.bindPort] + ingress.ports.filter { $0 != context.bindPort },
            underlay: reconciler.underlay.name,
            bridge: context.configuration.cniConfiguration == nil ? nil : context.configuration.instance.bridge)
        situation.firewall = FirewallPlan(
            masquerades: context.masquerades, runtimes: runtimes,
            keepsRuntimes: context.configuration.keepsRuntimeRules,
            sharedPort: dataplane.wireGuard?.sharing)
        situation.firewall?.runtimes.pathAddresses = gossip.ledger?.own.endpoints.map(\.address) ?? []
        // In an insecure cluster, every host that reaches the port is a member.
        if !context.configuration.insecure {
            situation.firewall?.runtimes.pathPorts = runtimes.ports.filter { $0 != settings.vxlanPort }
        }
        situation.firewall?.ipv6 = FirewallPlan.IPv6(dataplane, underlay: reconciler.underlay)
        situation.firewall?.runtimes.namePort = context.names.servedPort
        situation.firewall?.forwardsContainers = dataplane.forwardsContainers
        situation.firewall?.untracked = context.configuration.tracksTunnel ? nil : reconciler.underlay.address
        situation.firewall?.filter = PacketFilter(
            dataplane, admitsOnlyMembers: context.configuration.filtersTunnels,
            allowed: context.configuration.allowedSources)
        situation.firewall?.filter?.clampsSegments = reconciler.hasSeenNarrowPath || !prober.routeMTUs.isEmpty
        if gossip.ledger?.table.policy != nil, let access = planInput?.access {
            situation.firewall?.enforce(
                AccessRules(
                    access, dataplane, probePort: context.bindPort, allowed: context.configuration.allowedSources))
        }
        return situation
    }

    var ipv6Pool: IPv6Pool? { gossip.settings.map { IPv6Pool($0, clusterID: context.clusterID) } }

    /// Nil unless this machine's containers can use IPv6 now.
    var usableIPv6Pool: IPv6Pool? {
        reconciler.report?.plan?.configuration.hasIPv6 ?? context.firstRecord.hasIPv6 ? ipv6Pool : nil
    }

    var holding: Reconciler.Situation.Holding {
        if let subnet = gossip.ledger?.heldClaim?.subnet { return .subnet(subnet) }
        return switch gossip.ledger?.phase {
        case .idle: .none(isWanted: false)
        case .exhausted: .none(isWanted: true)
        default: .undecided
        }
    }

    private func dataplane(_ settings: NetworkSettings) -> DataplaneConfiguration {
        // The VXLAN device has the address from the start, unless another node turned out to have the same one.
        let vtepMAC = gossip.ledger?.own.backend.vtepMAC ?? context.vtepMAC
        var dataplane = context.dataplaneConfiguration(
            settings: settings, vtepMAC: vtepMAC, ownSubnet: gossip.ledger?.heldClaim?.subnet)
        dataplane.forwardsContainers = context.configuration.forwardsContainers
        dataplane.followIPv6(
            of: gossip.ledger?.own ?? context.firstRecord, among: gossip.ledger?.table ?? RecordTable(),
            clusterID: context.clusterID)
        dataplane.flannelGateways = flannel.gateways
        if gossip.ledger?.own.isBehindNAT == true { dataplane.wireGuard?.keepalive = 25 }
        return dataplane
    }
}
