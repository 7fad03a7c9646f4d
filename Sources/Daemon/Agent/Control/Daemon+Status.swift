internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import Health
internal import Inspection
internal import Keys
internal import LeaseLedger
internal import POSIX
internal import Problems
internal import Routing
internal import Settings
internal import StateFiles

/// Adds the machine's problems to the status.
extension Daemon {
    /// The time that systemd gets to start the services for names.
    private static let namesGrace = Duration.seconds(20)

    func status() async -> StatusInfo {
        startSurveys()
        var facts = await surveys.findings() ?? MachineFacts()
        let edited = await nextStartChecks.findings() ?? []
        let fileKeys = await readKeyFile()
        watchConnections(isAwaited: true)
        facts.firewallProblems = connections.problems(at: clock.now)
        readChecksumErrors()
        facts.areChecksumErrorsRising = checksums.isRising(at: clock.now)
        var status = view.status
        if !edited.isEmpty { status.settingWarnings = (status.settingWarnings ?? []) + edited }
        if let fileKeys, let unknown = keyTracker.state?.unknownKeys(in: fileKeys), !unknown.isEmpty {
            status.unknownKeys = unknown.map(\.description)
        }
        status.disconnectedContainers = facts.disconnectedContainers
        status.oversizedNetwork = facts.oversizedNetwork
        status.unmasqueradedNetwork = facts.unmasqueradedNetwork
        status.droppedNetworks = facts.droppedNetworks
        facts.status = status
        facts.ownAddresses = (gossip.ledger?.own ?? context.firstRecord).endpoints.map(\.address)
        status.codes = ProblemList(facts.problems)
        offerReport(status)
        return status
    }

    func readChecksumErrors() {
        let text = String(decoding: (try? Files.read("/proc/thread-self/net/snmp")) ?? [], as: UTF8.self)
        checksums.update(MachineSurvey.packetCounters(in: text), at: clock.now)
    }

    /// Starts the work that may block, each part on its own thread: a stalled disk must not stall gossip.
    private func startSurveys() {
        if surveys.isDue, let survey = machineSurvey {
            surveys.start { [known = clusterFacts] in
                var facts = known
                survey.read(into: &facts)
                // A result with problems is never reused, since the operator may just have fixed them.
                return (facts, isReusable: facts.problems.isEmpty)
            }
        }
        if NextStartCheck.isNeeded, nextStartChecks.isDue {
            let check = NextStartCheck(
                running: context.configuration, clusterID: context.clusterID, settings: gossip.settings, ties: ties)
            nextStartChecks.start { (check.run(), isReusable: false) }
        }
    }

    private var ties: ClusterTies {
        let ledger = gossip.ledger
        return ClusterTies(
            hasPeers: ledger?.table.all.contains { $0.nodeID != nodeID } ?? false,
            flannelLeases: routing.flannel.leases, roster: ledger?.table.authority?.roster, claim: ledger?.own.claim,
            own: ledger?.own)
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

    /// A survey of this machine, set up from the node's current state. Nil while the node looks for its subnet.
    private var machineSurvey: MachineSurvey? {
        guard let ledger = gossip.ledger, ledger.heldClaim != nil || routing.isReady(gossip) else { return nil }
        let configuration = context.configuration
        var survey = MachineSurvey(
            network: ledger.pool.network, instance: configuration.instance, database: context.storePath)
        survey.runDirectory = configuration.runDirectory
        survey.allowedSources = configuration.allowedSources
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
