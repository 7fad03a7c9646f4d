internal import Addressing
internal import ControlAPI

/// A node's state, as a CSS class and as a shape: some people cannot distinguish the colours.
enum NodeState: String, CaseIterable {
    case alive, suspect, unreachable, left

    /// States of a newer feltd count as unreachable.
    init(_ liveness: Liveness) {
        self = NodeState(rawValue: liveness.rawValue) ?? .unreachable
    }

    /// The SVG shape around the origin. The page's own node has a ring.
    func mark(_ size: Double, isSelf: Bool = false) -> String {
        let unit = { (factor: Double) in (size * factor).decimal(1) }
        let ring = isSelf ? "<circle class=\"ring\" r=\"\(unit(1.9))\"/>" : ""
        return switch self {
        case .alive: "\(ring)<circle class=\"fill\" r=\"\(unit(1))\"/>"
        case .suspect:
            "\(ring)<path class=\"fill\" d=\"M0-\(unit(1.3))L\(unit(1.25)) \(unit(0.95))H-\(unit(1.25))z\"/>"
        case .unreachable:
            "\(ring)<path class=\"line\" d=\"M-\(unit(0.9))-\(unit(0.9))L\(unit(0.9)) \(unit(0.9))"
                + "M-\(unit(0.9)) \(unit(0.9))L\(unit(0.9))-\(unit(0.9))\"/>"
        case .left: "\(ring)<circle class=\"line\" r=\"\(unit(0.85))\"/>"
        }
    }

    /// The shape within a line of text.
    func icon(isSelf: Bool = false) -> String {
        "<svg class=\"icon \(rawValue)\(isSelf ? " self" : "")\" viewBox=\"-10 -10 20 20\" aria-hidden=\"true\">"
            + "\(mark(isSelf ? 4.6 : 6, isSelf: isSelf))</svg>"
    }
}

/// A row of the page's table: a claim and its owner, or a member without a claim.
struct NodeRow {
    var name: String
    var nodeID: String
    var address: String
    var state: NodeState
    var isSelf: Bool
    var lease: LeaseInfo?
    var block: IPv4Block?
    /// Whether another node claims the same subnet.
    var isConflicted = false
    var roundTrip: Double?
    var release: String?
    var path: PathInfo?

    /// The claims in the order of their subnets, then the members without one by name.
    static func rows(of snapshot: ClusterSnapshot) -> [NodeRow] {
        let members = Dictionary(snapshot.members.map { ($0.nodeID, $0) }) { first, _ in first }
        let holders = Set(snapshot.leases.map(\.nodeID))
        func roundTrip(_ member: MemberInfo?) -> Double? {
            member?.rttMilliseconds.flatMap { $0.isFinite && $0 >= 0 ? $0 : nil }
        }
        var rows = snapshot.leases.map { lease in
            let member = members[lease.nodeID]
            return NodeRow(
                name: lease.node, nodeID: lease.nodeID, address: lease.publicIP, state: NodeState(lease.liveness),
                isSelf: lease.isSelf, lease: lease, block: lease.block, roundTrip: roundTrip(member),
                release: member?.version, path: lease.path)
        }
        markConflicts(&rows)
        let others = snapshot.members.filter { !holders.contains($0.nodeID) }
        return rows
            + others.sorted { ($0.node, $0.nodeID) < ($1.node, $1.nodeID) }.map { member in
                NodeRow(
                    name: member.node, nodeID: member.nodeID, address: member.address,
                    state: NodeState(member.liveness), isSelf: member.nodeID == snapshot.status?.nodeID,
                    roundTrip: roundTrip(member), release: member.version, path: member.path)
            }
    }

    /// Of two blocks that overlap one contains the other, so one pass in the order of their first addresses finds all.
    private static func markConflicts(_ rows: inout [NodeRow]) {
        let blocks = rows.enumerated().compactMap { index, row in row.block.map { (index: index, block: $0) } }
        var widest: (index: Int, block: IPv4Block)?
        for entry in blocks.sorted(by: {
            ($0.block.base, $0.block.prefixLength) < ($1.block.base, $1.block.prefixLength)
        }) {
            if let widest, entry.block.base <= widest.block.last {
                rows[entry.index].isConflicted = true
                rows[widest.index].isConflicted = true
            } else {
                widest = entry
            }
        }
    }

    /// The first `most` rows in their order. Nodes with a problem, and the page's own one, take precedence.
    static func chosen(_ rows: [NodeRow], most: Int) -> [NodeRow] {
        guard rows.count > most else { return rows }
        let isOrdinary = { (row: NodeRow) in
            row.state == .alive && !row.isConflicted && !row.isSelf && row.path?.fault != true
        }
        let ranked = rows.indices.filter { !isOrdinary(rows[$0]) } + rows.indices.filter { isOrdinary(rows[$0]) }
        return ranked.prefix(most).sorted().map { rows[$0] }
    }

    /// The CSS classes of the row in every picture.
    var classes: String { "\(state.rawValue)\(isSelf ? " self" : "")\(isConflicted ? " conflict" : "")" }

    /// The tooltip.
    var title: String {
        var parts = [name, lease?.subnet ?? "no subnet", address, state.rawValue]
        if let roundTrip { parts.append(milliseconds(roundTrip)) }
        if let path { parts.append("path: \(path.words)") }
        if isConflicted { parts.append("its subnet is claimed twice") }
        if isSelf { parts.append("this node") }
        return parts.joined(separator: " · ")
    }
}
