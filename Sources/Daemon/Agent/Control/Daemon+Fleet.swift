internal import ControlAPI
internal import Gossip
internal import LeaseLedger
internal import Routing

/// Asks the machines for their reports, and answers such requests.
extension Daemon {
    private static let usualTimeout = 4.0
    private static let longestTimeout = 30.0

    /// Waits until each live machine has answered or has been given up, or until the client's time is over.
    func surveyFleet(_ request: FleetRequest) async throws -> [MachineReport] {
        let timeout = request.timeoutSeconds ?? Self.usualTimeout
        guard timeout >= 0 else { throw ControlError(.badRequest, "\"timeoutSeconds\" must not be negative") }
        let only = try request.node.map { try view.node($0, prefersLive: true) }
        let (start, nodes) = (clock.now, try view.reporters.filter { only == nil || $0 == only })
        let end = start + .seconds(min(timeout, Self.longestTimeout))
        askForReports(of: fleetSurvey.want(nodes, at: start))
        let status = await status()
        while clock.now < end, !isStopping, !nodes.allSatisfy({ fleetSurvey.hasResult(of: $0, wantedAt: start) }) {
            try await Task.sleep(for: .milliseconds(10))
        }
        return view.machineReports(of: only, own: view.paths.report(status, uptime: clock.now - startedAt)) {
            fleetSurvey.report(of: $0, wantedAt: start)
        }
    }

    private func askForReports(of nodes: [NodeID]) {
        for node in nodes {
            Task {
                var report: [UInt8]?
                if case .answered(.status(let bytes)) = await ask(.reportStatus, of: node) { report = bytes }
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

    private var recentReport: [UInt8]? {
        lastReport.flatMap { clock.now - $0.at < FleetSurvey.freshness ? $0.bytes : nil }
    }
}

extension ClusterView {
    /// The live peers whose release can report. Suspects come last, because each may hold a place for seconds.
    fileprivate var reporters: [NodeID] {
        get throws(ControlError) {
            let nodes = try ledger.table.all.filter { $0.record.reportsStatus }.map(\.nodeID)
            return [MemberLiveness.alive, .suspect].flatMap { state in
                nodes.filter { gossip.members[$0]?.liveness == state }
            }
        }
    }

    /// - Parameters:
    ///   - only: nil for all members.
    ///   - answer: gives a peer's encoded report.
    fileprivate func machineReports(of only: NodeID?, own: StatusReport, answer: (NodeID) -> [UInt8]?)
        -> [MachineReport]
    {
        guard let table = gossip.ledger?.table else { return [] }
        let (nodes, paths) = (NodesByPrefix(table.all.map(\.nodeID)), paths)
        return members.compactMap { member in
            guard let node = NodeID(hexadecimal: member.nodeID), only == nil || node == only else { return nil }
            var row = MachineReport(member, canReport: table[node]?.record.reportsStatus == true)
            let report =
                node == gossip.nodeID
                ? own : answer(node).flatMap { try? StatusReport(encoded: $0, nodes: nodes) }
            if let report { paths.add(report, by: node, to: &row) }
            return row
        }
    }
}
