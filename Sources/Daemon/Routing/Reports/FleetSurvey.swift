package import LeaseLedger

/// Decides which machines are asked for their reports, and remembers the answers. Pure.
///
/// All clients share it, so the cluster gets at most one request for each machine and second, however many ask.
package struct FleetSurvey: Sendable {
    package struct Answer: Hashable, Sendable {
        /// An encoded `StatusReport`.
        package let bytes: [UInt8]
        /// Nil unless the report was kept, to spare a metered uplink.
        package let ageSeconds: UInt32?

        package init(bytes: [UInt8], ageSeconds: UInt32? = nil) {
            self.bytes = bytes
            self.ageSeconds = ageSeconds
        }
    }

    private var queue: [NodeID] = []
    private var asked: Set<NodeID> = []
    /// A nil report: the machine has not answered.
    private var results: [NodeID: (report: Answer?, at: Instant)] = [:]

    /// Half of the requests that gossip can have pending. doctor and the prober need the rest.
    static let maxAsked = 32
    /// How long a result serves later clients.
    package static let freshness = Duration.seconds(1)
    /// Longer than any client waits.
    private static let memory = Duration.seconds(60)

    package init() {}

    /// A client wants these machines' reports.
    /// - Returns: the machines to ask now.
    package mutating func want(_ nodes: [NodeID], at now: Instant) -> [NodeID] {
        results = results.filter { now - $0.value.at < Self.memory }
        let underWay = asked.union(queue)
        queue += nodes.filter { !underWay.contains($0) && !hasResult(of: $0, wantedAt: now) }
        return takeNext()
    }

    /// A request has ended, with a report or without an answer.
    /// - Returns: the machines to ask now.
    package mutating func ended(_ node: NodeID, report: Answer?, at now: Instant) -> [NodeID] {
        asked.remove(node)
        results[node] = (report, now)
        return takeNext()
    }

    /// Whether a client that came at this time has no reason to wait for the machine.
    package func hasResult(of node: NodeID, wantedAt start: Instant) -> Bool {
        results[node].map { start < $0.at + Self.freshness } ?? false
    }

    package func report(of node: NodeID, wantedAt start: Instant) -> Answer? {
        hasResult(of: node, wantedAt: start) ? results[node]?.report : nil
    }

    private mutating func takeNext() -> [NodeID] {
        let next = Array(queue.prefix(Self.maxAsked - asked.count))
        queue.removeFirst(next.count)
        asked.formUnion(next)
        return next
    }
}
