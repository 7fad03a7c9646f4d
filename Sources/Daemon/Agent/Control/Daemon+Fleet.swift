internal import Addressing
internal import ControlAPI
internal import Gossip
internal import LeaseLedger
internal import Paths
internal import Problems
internal import Routing

/// Asks the machines for their reports, and answers such requests.
extension Daemon {
    private static let usualTimeout = 4.0
    private static let maxTimeoutSeconds = 30.0
    private static let checkInterval = Duration.seconds(10)
    /// How many of the first self-checks run a second apart. After a start, much changes within seconds.
    private static let quickChecks = 20

    /// Waits until each live machine has answered or has been given up, or until the client's time is over.
    func surveyFleet(_ request: FleetRequest) async throws -> [MachineReport] {
        let timeout = request.timeoutSeconds ?? Self.usualTimeout
        guard timeout >= 0 else { throw ControlError(.badRequest, "\"timeoutSeconds\" must not be negative") }
        let only = try request.node.map { try view.node($0, prefersLive: true) }
        let (start, nodes) = (clock.now, try view.reporters.filter { only == nil || $0 == only })
        let end = start + .seconds(min(timeout, Self.maxTimeoutSeconds))
        askForReports(of: fleetSurvey.want(nodes, at: start))
        let status = await status()
        while clock.now < end, !isStopping, !nodes.allSatisfy({ fleetSurvey.hasResult(of: $0, wantedAt: start) }) {
            // A slow member would otherwise cost a hundred wakeups a second while a page is open.
            let now = clock.now
            try await Task.sleep(for: max(.milliseconds(10), min((now - start) / 10, end - now)))
        }
        return view.machineReports(of: only, own: view.paths.report(status, uptime: clock.now - startedAt)) {
            fleetSurvey.report(of: $0, wantedAt: start)
        }
    }

    private func askForReports(of nodes: [NodeID]) {
        for node in nodes {
            Task {
                var report: FleetSurvey.Answer?
                if case .answered(.status(let bytes, let age)) = await ask(.reportStatus, of: node) {
                    report = FleetSurvey.Answer(bytes: bytes, ageSeconds: age)
                }
                askForReports(of: fleetSurvey.ended(node, report: report, at: clock.now))
            }
        }
    }

    /// Built at most once a second and without a packet to another machine, so that asking costs this node little.
    func ownReport() async -> [UInt8] {
        if let recent = recentReport { return recent }
        let status = await status()
        // Another request may have waited for the same survey.
        if let recent = recentReport { return recent }
        let bytes = view.paths.report(status, uptime: clock.now - startedAt).encoded
        lastReport = (bytes, clock.now)
        return bytes
    }

    /// Nobody asks a metered node, so it has to look for its problems by itself. `status` passes them on.
    func startSelfChecks() {
        guard context.firstRecord.isMetered else { return }
        Task { [weak self] in
            for round in 0... {
                let pause = round < Self.quickChecks ? .seconds(1) : Self.checkInterval
                do { try await Task.sleep(for: pause) } catch { return }
                guard let self, await !self.isStopping else { return }
                _ = await self.status()
            }
        }
    }

    /// Gossip decides when the contact gets the report.
    func offerReport(_ status: StatusInfo) {
        guard context.firstRecord.isMetered, !isStopping else { return }
        feedGossip(.report(view.paths.report(status, uptime: clock.now - startedAt).asOwnReport))
    }

    private var recentReport: [UInt8]? {
        lastReport.flatMap { clock.now - $0.at < FleetSurvey.freshness ? $0.bytes : nil }
    }
}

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
