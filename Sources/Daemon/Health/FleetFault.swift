internal import Addressing
package import ControlAPI
internal import Formats
package import Problems

/// A fault, listed once however many machines it affects.
package struct FleetFault: Hashable, Sendable {
    package var id: Problem
    /// The machines, such as "shop2 and shop3".
    package var subject: String
    package var nodeIDs: [NodeIdentifier]
    package var message: String
    package var cure: Fix?

    /// The problems of single machines. Machines with the same problem share a fault.
    static func ownProblems(of rows: [MachineRow]) -> [FleetFault] {
        var order: [Problem] = []
        var sufferers: [Problem: [MachineRow]] = [:]
        for row in rows.sorted(by: { ($0.health, $0.node) < ($1.health, $1.node) }) {
            for problem in row.problems where problem.id != .noPath && problem.id != .departed {
                if sufferers[problem.id] == nil { order.append(problem.id) }
                sufferers[problem.id, default: []].append(row)
            }
        }
        return order.map { id in
            let rows = sufferers[id] ?? []
            return FleetFault(
                id: id, subject: rows.map(\.label).listed(3), nodeIDs: rows.map(\.nodeID),
                message: message(of: id, on: rows), cure: rows.first.flatMap { fix(of: id, on: $0) })
        }
    }

    private static func message(of problem: Problem, on rows: [MachineRow]) -> String {
        guard problem == .down else { return rows.count == 1 ? problem.text : "each \(problem.text)" }
        let silence = rows.compactMap(\.lastSeenSeconds).min().map { " for \(shortAge($0))" }
        guard let silence else { return rows.count == 1 ? problem.text : "none of them answers" }
        return (rows.count == 1 ? "has not answered" : "none of them has answered") + silence
    }

    package static func fix(of problem: Problem, on row: MachineRow) -> Fix? {
        // This machine's doctor finds out whether a silent one is off.
        if row.isSelf || problem == .down { return .doctor }
        if problem == .unencrypted { return problem.fix }
        if problem == .conflict { return row.lease.map { .run("\(.leasectl) explain \($0.subnet)") } }
        return Fix.doctor.on(row.member.map { Fix.Peer($0) } ?? Fix.Peer(node: row.node))
    }
}

/// The pairs of live machines without a path, as either end has reported them.
struct MissingPaths {
    private struct Pair: Hashable {
        let ends: [NodeIdentifier]

        init(_ first: NodeIdentifier, _ second: NodeIdentifier) { ends = [first, second].sorted() }
    }

    /// The path as each end of a pair describes it. A machine's report comes before this node's own view.
    private var claims: [Pair: [(by: NodeIdentifier, path: PathInfo)]] = [:]
    private var peers: [NodeIdentifier: Set<NodeIdentifier>] = [:]
    private let names: [NodeIdentifier: String]
    /// The machines with a problem from which their missing paths follow.
    private let explained: Set<NodeIdentifier>

    init(among all: [MachineRow]) {
        // A machine that has left needs no path.
        let rows = all.filter { $0.member?.role != .departed }
        names = Dictionary(rows.map { ($0.nodeID, $0.label) }) { first, _ in first }
        explained = Set(rows.filter { Problem.noPath.follows(from: $0.report?.ownProblems ?? []) }.map(\.nodeID))
        for row in rows {
            for fault in row.report?.paths?.faults ?? [] {
                if let peer = fault.nodeID { add(fault.path, between: row.nodeID, and: peer) }
            }
        }
        guard let own = rows.first(where: \.isSelf) else { return }
        for row in rows where row.liveness == .alive {
            if let path = row.path, path.kind == .missing { add(path, between: own.nodeID, and: row.nodeID) }
        }
    }

    private mutating func add(_ path: PathInfo, between first: NodeIdentifier, and second: NodeIdentifier) {
        guard names[second] != nil else { return }
        peers[first, default: []].insert(second)
        peers[second, default: []].insert(first)
        claims[Pair(first, second), default: []].append((first, path))
    }

    /// The names of the machines to which this one has no path.
    func peers(of nodeID: NodeIdentifier) -> [String] { (peers[nodeID] ?? []).compactMap { names[$0] }.sorted() }

    /// Pairs that have a machine and a message in common share a fault, so one closed firewall is one line.
    /// - Parameter machine: nil for the pairs of all machines.
    func faults(of machine: NodeIdentifier? = nil) -> [FleetFault] {
        struct Cause: Hashable {
            let hub: NodeIdentifier
            let message: String
        }
        var causes: [Cause: [(other: NodeIdentifier, path: PathInfo)]] = [:]
        for (pair, claims) in claims where machine.map(pair.ends.contains) ?? true {
            // Asked about one machine, the other end's problem is not shown.
            guard !pair.ends.contains(where: { explained.contains($0) && machine ?? $0 == $0 }) else { continue }
            let ends = pair.ends.sorted { (-count($0), name($0), $0) < (-count($1), name($1), $1) }
            // A claim that names a side says more. The hub's words are the same for all its pairs.
            let ranked = claims.filter { $0.by == ends[0] } + claims
            guard let path = (ranked.first { $0.path.side != nil } ?? ranked.first)?.path else { continue }
            causes[Cause(hub: ends[0], message: path.message ?? "there is no path"), default: []].append(
                (ends[1], path))
        }
        return causes.map { cause, pairs in
            let pairs = pairs.sorted { (name($0.other), $0.other) < (name($1.other), $1.other) }
            return FleetFault(
                id: .noPath, subject: "\(name(cause.hub)) and \(pairs.map { name($0.other) }.listed(3))",
                nodeIDs: [cause.hub] + pairs.map(\.other), message: cause.message, cure: pairs.first?.path.cure)
        }.sorted { (-$0.nodeIDs.count, $0.subject, $0.message) < (-$1.nodeIDs.count, $1.subject, $1.message) }
    }

    private func name(_ nodeID: NodeIdentifier) -> String { names[nodeID] ?? nodeID.rawValue }
    private func count(_ nodeID: NodeIdentifier) -> Int { peers[nodeID]?.count ?? 0 }
}
