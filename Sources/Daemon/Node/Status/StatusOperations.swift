internal import Addressing
package import ControlAPI
internal import Dataplane
internal import Gossip
internal import Health
internal import Inspection
internal import Keys
internal import LeaseLedger
internal import Paths
internal import Problems
internal import Routing
internal import Settings
internal import StateFiles

/// The status of this machine with its problems, and the reports of all machines.
package struct StatusOperations: Sendable {
    let view: ClusterView

    private static let usualTimeoutSeconds = 4.0
    private static let maxTimeoutSeconds = 30.0

    package init(view: ClusterView) { self.view = view }

    package func status() -> Decision<StatusInfo> {
        Decision(effects: [.inspect(view.inspection), .readCounters]) { view in
            let status = view.status(with: view.answers.findings ?? MachineJob.Findings())
            // Gossip decides when a metered node's contact gets the report.
            let offersReport = view.setup.firstRecord.isMetered && !view.isStopping
            return Decision(status, effects: offersReport ? [.offerReport(view.report(of: status).asOwnReport)] : [])
        }
    }

    /// This node's report for a peer. It is built at most once a second and without a packet to another machine, so that
    /// asking costs this node little.
    func report() -> Decision<[UInt8]> {
        if let recent = view.reports.recentReport(at: view.now) { return Decision(recent) }
        return status().then { status, view in
            // Another request may have waited for the same survey.
            if let recent = view.reports.recentReport(at: view.now) { return Decision(recent) }
            let bytes = view.report(of: status).encoded
            return Decision(bytes, effects: [.keepReport(bytes)])
        }
    }

    /// Waits until each live machine has answered or has been given up, or until the client's time is over.
    package func fleet(_ request: FleetRequest) throws -> Decision<[MachineReport]> {
        let timeout = request.timeoutSeconds ?? Self.usualTimeoutSeconds
        guard timeout >= 0 else { throw ControlError(.badRequest, "\"timeoutSeconds\" must not be negative") }
        let only = try request.node.map { try view.node($0, prefersLive: true) }
        let (start, nodes) = (view.now, try view.reporters.filter { only == nil || $0 == only })
        let end = start + .seconds(min(timeout, Self.maxTimeoutSeconds))
        let own = Decision(effects: [.askForReports(nodes)]) { StatusOperations(view: $0).status() }
        return own.then { status, _ in
            Decision(effects: [.awaitReports(of: nodes, wantedAt: start, until: end)]) { view in
                let reports = view.machineReports(of: only, own: view.report(of: status)) {
                    view.reports.fleet.report(of: $0, wantedAt: start)
                }
                return Decision(reports)
            }
        }
    }
}

// MARK: This machine

extension ClusterView {
    /// The time that systemd gets to start the services for names.
    private static let namesGrace = Duration.seconds(20)

    fileprivate func status(with findings: MachineJob.Findings) -> StatusInfo {
        var facts = findings.facts
        facts.firewallProblems = connections.problems(at: now)
        facts.areChecksumErrorsRising = reports.checksums.isRising(at: now)
        var status = status
        if !findings.edits.isEmpty { status.settingWarnings = (status.settingWarnings ?? []) + findings.edits }
        if let keys = findings.keyFile, let unknown = keyTracker.state?.unknownKeys(in: keys), !unknown.isEmpty {
            status.unknownKeys = unknown.map(\.description)
        }
        status.disconnectedContainers = facts.disconnectedContainers
        status.oversizedNetwork = facts.oversizedNetwork
        status.unmasqueradedNetwork = facts.unmasqueradedNetwork
        status.droppedNetworks = facts.droppedNetworks
        facts.status = status
        facts.ownAddresses = (gossip.ledger?.own ?? setup.firstRecord).endpoints.map(\.address)
        status.codes = ProblemList(facts.problems)
        return status
    }

    fileprivate func report(of status: StatusInfo) -> StatusReport {
        paths.report(status, uptime: now - reports.startedAt)
    }

    fileprivate var inspection: MachineJob.Inspection {
        let ledger = gossip.ledger
        let ties = ClusterTies(
            hasPeers: ledger?.table.all.contains { $0.nodeID != nodeID } ?? false,
            flannelLeases: routing.flannel.leases, roster: ledger?.table.authority?.roster, claim: ledger?.own.claim,
            own: ledger?.own)
        return MachineJob.Inspection(
            survey: machineSurvey, known: clusterFacts, settings: gossip.settings, ties: ties,
            readsKeyFile: !gossip.isManaged)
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
        let configuration = setup.configuration
        var survey = MachineSurvey(
            network: ledger.pool.network, instance: configuration.instance, database: setup.storePath)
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
        survey.names = (readings.names?.with(routing.reconciler.firewall)).map { names in
            // Without systemd, names are served only if the operator has started that.
            let areDue = names.divertedPort != nil || setup.isService
            return MachineSurvey.Names(
                status: names, files: NameFiles(runDirectory: configuration.runDirectory),
                areDue: areDue && now - reports.startedAt > Self.namesGrace)
        }
        return survey
    }
}

// MARK: All machines

extension ClusterView {
    /// The live peers. Suspects come last, because each may hold a place for seconds.
    fileprivate var reporters: [NodeID] {
        get throws(ControlError) {
            let nodes = try ledger.table.all.map(\.nodeID)
            return [MemberLiveness.alive, .suspect].flatMap { state in
                nodes.filter { gossip.members[$0]?.liveness == state }
            }
        }
    }

    /// The members of an encrypted cluster that run 0.5.1, which cannot report cleartext, and that share a site with
    /// another member that allows it.
    private var unencryptedFormerMembers: Set<NodeID> {
        guard gossip.settings?.isEncrypted == true, let table = gossip.ledger?.table else { return [] }
        let lenient = table.all.map(\.record).filter {
            $0.tunnels.contains(.automatic(requiresEncryption: false)) && $0.publicIP.isPrivate && $0.role != .departed
        }
        // The machines of a distant site are all seen at its router's address.
        let sites = Dictionary(grouping: lenient) { record -> AnyIPAddress? in
            gossip.path(to: record.nodeID, at: now)?.path.endpoint.flatMap { $0.address.isPrivate ? nil : $0.address }
        }
        let neighbours = sites.values.filter { $0.count > 1 }.joined()
        return Set(neighbours.filter { $0.software.hasPrefix("0.5.") }.map(\.nodeID))
    }

    /// - Parameters:
    ///   - only: nil for all members.
    ///   - answer: gives a peer's report.
    fileprivate func machineReports(of only: NodeID?, own: StatusReport, answer: (NodeID) -> FleetSurvey.Answer?)
        -> [MachineReport]
    {
        guard let table = gossip.ledger?.table else { return [] }
        let (nodes, paths) = (NodesByPrefix(table.all.map(\.nodeID)), paths)
        let unencrypted = unencryptedFormerMembers
        return members.compactMap { member in
            guard let node = NodeID(hexadecimal: member.nodeID.rawValue), only == nil || node == only else {
                return nil
            }
            var row = MachineReport(member)
            if node == gossip.nodeID {
                paths.add(own, by: node, to: &row)
            } else if let answer = answer(node), let report = try? StatusReport(encoded: answer.bytes, nodes: nodes) {
                row.ageSeconds = answer.ageSeconds.map { Int($0) }
                paths.add(report, by: node, to: &row)
                if unencrypted.contains(node), row.paths?.counts[PathInfo.Kind.lan.rawValue] ?? 0 > 0 {
                    row.ownProblems?.append(.unencrypted)
                }
            }
            return row
        }
    }
}
