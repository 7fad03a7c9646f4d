package import ControlAPI
internal import Formats
package import Problems

/// The faults that share one line, because they have the same problem or the same cause.
package struct FaultGroup: Hashable, Sendable {
    package let problem: Problem
    /// The machines, such as "shop2 and shop3".
    package let subject: String
    package let nodeIDs: [NodeIdentifier]
    package let message: String
    package let fix: Fix?
    package let faults: [Fault]

    /// Groups the faults of single machines by their problem, those of the worst machine first.
    static func byProblem(of rows: [MachineRow]) -> [FaultGroup] {
        var order: [Problem] = []
        var groups: [Problem: [(row: MachineRow, fault: Fault)]] = [:]
        for row in rows.sorted(by: { ($0.health, $0.node) < ($1.health, $1.node) }) {
            // A machine that was stopped has no problem. Its state says so.
            for fault in row.faults where fault.code != Problem.noPath.code && row.has(fault.problem) {
                if groups[fault.problem] == nil { order.append(fault.problem) }
                groups[fault.problem, default: []].append((row, fault))
            }
        }
        return order.map { problem in
            let (rows, faults) = (groups[problem, default: []].map(\.row), groups[problem, default: []].map(\.fault))
            return FaultGroup(
                problem: problem, subject: rows.map(\.label).listed(3), nodeIDs: rows.map(\.nodeID),
                message: message(of: problem, on: rows), fix: faults.first?.fix, faults: faults)
        }
    }

    private static func message(of problem: Problem, on rows: [MachineRow]) -> String {
        guard problem == .down else { return rows.count == 1 ? problem.text : "each \(problem.text)" }
        let silence = rows.compactMap(\.lastSeenSeconds).min().map { " for \(shortAge($0))" }
        guard let silence else { return rows.count == 1 ? problem.text : "none of them answers" }
        return (rows.count == 1 ? "has not answered" : "none of them has answered") + silence
    }
}

/// The faults of missing paths, by the pairs of machines that they concern.
struct MissingPaths {
    private struct Pair: Hashable {
        let ends: [NodeIdentifier]
    }

    /// The path as each end of a pair describes it. A machine's report comes before this node's own view.
    private var pairs: [Pair: [Fault]] = [:]
    /// The faults that stand for the paths that a machine's report does not name.
    private var unnamed: [NodeIdentifier: [Fault]] = [:]
    private var peers: [NodeIdentifier: Set<NodeIdentifier>] = [:]
    private let names: [NodeIdentifier: String]
    /// The machines with a problem from which their missing paths follow.
    private let explained: Set<NodeIdentifier>

    init(among all: [MachineRow]) {
        // A machine that has left needs no path.
        let rows = all.filter { !$0.hasDeparted }
        names = Dictionary(rows.map { ($0.nodeID, $0.label) }) { first, _ in first }
        explained = Set(rows.filter { Problem.noPath.follows(from: $0.report?.ownProblems ?? []) }.map(\.nodeID))
        for fault in rows.flatMap(\.faults) where fault.code == Problem.noPath.code {
            let ends = fault.nodeIDs
            if !fault.isPath {
                unnamed[ends[0], default: []].append(fault)
            } else if names[ends[1]] != nil {
                peers[ends[0], default: []].insert(ends[1])
                peers[ends[1], default: []].insert(ends[0])
                pairs[Pair(ends: ends.sorted()), default: []].append(fault)
            }
        }
    }

    /// The names of the machines to which this one has no path.
    func peers(of nodeID: NodeIdentifier) -> [String] { (peers[nodeID] ?? []).compactMap { names[$0] }.sorted() }

    /// Groups the pairs that have a machine and a cause in common, so that one closed firewall is one line.
    /// - Parameter machine: nil for the pairs of all machines.
    func groups(of machine: NodeIdentifier? = nil) -> [FaultGroup] {
        struct Cause: Hashable {
            let hub: NodeIdentifier
            let message: String
        }
        var causes: [Cause: [(other: NodeIdentifier, fix: Fix?, faults: [Fault])]] = [:]
        for (pair, faults) in pairs where machine.map(pair.ends.contains) ?? true {
            // Asked about one machine, the other end's problem is not shown.
            guard !pair.ends.contains(where: { explained.contains($0) && machine ?? $0 == $0 }) else { continue }
            let ends = pair.ends.sorted { (-count($0), name($0), $0) < (-count($1), name($1), $1) }
            // A fault that names a culprit says more. The hub's words are the same for all its pairs.
            let ranked = faults.filter { $0.nodeIDs[0] == ends[0] } + faults
            guard let best = ranked.first(where: { $0.culprit != nil }) ?? ranked.first else { continue }
            let cause = Cause(hub: ends[0], message: best.cause ?? "there is no path")
            causes[cause, default: []].append((ends[1], best.hasFallbackFix ? nil : best.fix, faults))
        }
        return causes.map { cause, pairs in
            let pairs = pairs.sorted { (name($0.other), $0.other) < (name($1.other), $1.other) }
            return FaultGroup(
                problem: .noPath, subject: "\(name(cause.hub)) and \(pairs.map { name($0.other) }.listed(3))",
                nodeIDs: [cause.hub] + pairs.map(\.other), message: cause.message, fix: pairs.first?.fix,
                faults: pairs.flatMap(\.faults) + unnamed[cause.hub, default: []])
        }.sorted { (-$0.nodeIDs.count, $0.subject, $0.message) < (-$1.nodeIDs.count, $1.subject, $1.message) }
    }

    private func name(_ nodeID: NodeIdentifier) -> String { names[nodeID] ?? nodeID.rawValue }
    private func count(_ nodeID: NodeIdentifier) -> Int { peers[nodeID]?.count ?? 0 }
}
