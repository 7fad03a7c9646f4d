internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Glibc
internal import Gossip
internal import Inspection
internal import LeaseLedger
internal import Routing

/// Adds the machine's problems to the status.
extension Daemon {
    /// The time that systemd gets to start the services for names.
    private static let namesGrace = Duration.seconds(20)

    func status() async -> StatusInfo {
        if surveys.isDue, let survey = machineSurvey { surveys.start(survey) }
        var found = await surveys.problems()
        if hasSilentSeeds { found.append(.seedsSilent) }
        watchConnections(isAwaited: true)
        found += connections.problems(at: clock.now)
        if routing.reconciler.firewall?.skippedRule != nil { found.append(.ruleSkipped) }
        var status = view.status
        let known = Set((status.settingWarnings ?? []).map(\.subject))
        let edited = environmentNotes.filter { !known.contains($0.subject) }
        if !edited.isEmpty { status.settingWarnings = (status.settingWarnings ?? []) + edited }
        status.codes = ProblemList(status.problems(besides: found))
        offerReport(status)
        return status
    }

    /// What is wrong in the service's file now. An edit would otherwise show only at the next start, perhaps after a power
    /// cut.
    private var environmentNotes: [StatusInfo.Note] {
        guard let path = getenv(ServiceEnvironment.pathVariable) else { return [] }
        let file = ServiceVariables(path: String(cString: path))
        return file.unusable(in: gossip.settings).map { .fatal(subject: $0.input, problem: $0.problem) }
            + file.objections.map { .init(subject: $0.input, message: $0.problem) }
    }

    /// Whether the node was told to join other machines, and knows none.
    private var hasSilentSeeds: Bool {
        let own = (gossip.ledger?.own ?? context.firstRecord).endpoints.map { "\($0.address)" }
        return gossip.members.all.isEmpty && context.seeds.contains { !own.contains($0.host) }
    }

    /// Nil while the node looks for its subnet.
    private var machineSurvey: MachineSurvey? {
        guard let ledger = gossip.ledger, ledger.heldClaim != nil || routing.isReady(gossip) else { return nil }
        let configuration = context.configuration
        var survey = MachineSurvey(
            network: ledger.pool.network, instance: configuration.instance, database: context.storePath)
        survey.ownSubnet = ledger.heldClaim?.subnet
        survey.guestAddresses = routing.guestPlan(gossip)?.addresses ?? []
        survey.ipv6Subnet = survey.ownSubnet.flatMap { routing.usableIPv6Pool(gossip)?.subnet(beside: $0) }
        for peer in ledger.table.all where peer.nodeID != nodeID {
            if let subnet = ledger.table.standingClaim(of: peer.nodeID)?.claim.subnet {
                survey.peerSubnets.append(subnet)
            }
            if gossip.members[peer.nodeID]?.liveness == .unreachable {
                survey.silentPeers.append(peer.record.endpoint.address)
            }
        }
        if gossip.settings?.backend.carriesPackets == true, let report = routing.reconciler.report {
            let underlay = routing.reconciler.underlay
            survey.underlay = (underlay.name, underlay.address)
            survey.tunnels = Array(report.devices.values)
        }
        survey.names = (context.names.status?.with(routing.reconciler.firewall)).map { names in
            // Without systemd, names are served only if the operator has started that.
            let areDue = names.divertedPort != nil || context.services.isPresent
            return MachineSurvey.Names(
                status: names, files: NameFiles(runDirectory: configuration.runDirectory),
                areDue: areDue && clock.now - startedAt > Self.namesGrace)
        }
        return survey
    }
}
