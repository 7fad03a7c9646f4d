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
        if surveys.isDue, let survey = machineSurvey { surveys.start(survey, known: clusterFacts) }
        var facts = await surveys.facts()
        watchConnections(isAwaited: true)
        facts.firewallProblems = connections.problems(at: clock.now)
        var status = view.status
        let known = Set((status.settingWarnings ?? []).map(\.subject))
        var edited = environmentNotes.filter { !known.contains($0.subject) }
        if !edited.contains(where: \.isFatal), let note = obstacleToNextStart(status) { edited.append(note) }
        if !edited.isEmpty { status.settingWarnings = (status.settingWarnings ?? []) + edited }
        facts.status = status
        facts.ownAddresses = (gossip.ledger?.own ?? context.firstRecord).endpoints.map(\.address)
        status.codes = ProblemList(facts.problems)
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

    /// What an edit of the service's files has broken. Nil if the next start would fare like the last one.
    private func obstacleToNextStart(_ status: StatusInfo) -> StatusInfo.Note? {
        let (files, running) = (ServiceFiles(), context.configuration)
        guard getenv(Setting.config.environmentName).map({ String(cString: $0) }) == files.settings,
            let settings = gossip.settings, let path = files.editedFile(of: running)
        else { return nil }
        let mayLeave = status.state == .departed || status.peers == StatusInfo.Peers()
        func check(_ configuration: FeltdConfiguration) -> Preflight {
            Preflight(configuration, in: context.clusterID, with: settings, port: running.bindPort, mayLeave: mayLeave)
        }
        do {
            let next = check(try files.nextStart([.stateDir: [running.stateDirectory]]))
            let networkProblem = check(running).networkProblem == next.networkProblem ? nil : next.networkProblem
            return (next.objection?.description ?? networkProblem).map { .fatal(subject: path, problem: $0) }
        } catch {
            return .fatal(subject: path, problem: "\(error)")
        }
    }

    /// The peers' subnets and the guests' addresses, with which the kernel's routes and containers are compared.
    private var clusterFacts: MachineFacts {
        var facts = MachineFacts()
        facts.guestAddresses = routing.guestPlan(gossip)?.addresses ?? []
        guard let table = gossip.ledger?.table else { return facts }
        let peers = table.all.map(\.nodeID).filter { $0 != nodeID }
        facts.peerSubnets = peers.compactMap { table.standingClaim(of: $0)?.claim.subnet }
        return facts
    }

    /// Nil while the node looks for its subnet.
    private var machineSurvey: MachineSurvey? {
        guard let ledger = gossip.ledger, ledger.heldClaim != nil || routing.isReady(gossip) else { return nil }
        let configuration = context.configuration
        var survey = MachineSurvey(
            network: ledger.pool.network, instance: configuration.instance, database: context.storePath)
        survey.ownSubnet = ledger.heldClaim?.subnet
        survey.ipv6Subnet = survey.ownSubnet.flatMap { routing.usableIPv6Pool(gossip)?.subnet(beside: $0) }
        let silent = ledger.table.all.filter { gossip.members[$0.nodeID]?.liveness == .unreachable }
        survey.silentPeers = silent.map(\.record.endpoint.address)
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
