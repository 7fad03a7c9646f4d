internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Problems

/// A machine's health as a shape: some people cannot distinguish the colours. Its raw value is the CSS class.
extension MachineRow.Health {
    /// The SVG shape around the origin. The page's own machine has a ring.
    func mark(_ size: Double, isSelf: Bool = false) -> String {
        let unit = { (factor: Double) in (size * factor).decimal(1) }
        let ring = isSelf ? "<circle class=\"ring\" r=\"\(unit(1.9))\"/>" : ""
        let shape =
            switch self {
            case .working: "<circle class=\"fill\" r=\"\(unit(1))\"/>"
            case .broken:
                "<path class=\"fill\" d=\"M0-\(unit(1.45))L\(unit(1.45)) 0L0 \(unit(1.45))L-\(unit(1.45)) 0z\"/>"
            case .doubtful:
                "<path class=\"fill\" d=\"M0-\(unit(1.3))L\(unit(1.25)) \(unit(0.95))H-\(unit(1.25))z\"/>"
            case .down:
                "<path class=\"line\" d=\"M-\(unit(0.9))-\(unit(0.9))L\(unit(0.9)) \(unit(0.9))"
                    + "M-\(unit(0.9)) \(unit(0.9))L\(unit(0.9))-\(unit(0.9))\"/>"
            case .unknown: "<circle class=\"line\" r=\"\(unit(0.85))\"/>"
            case .stopped: "<path class=\"line\" d=\"M-\(unit(0.9)) 0H\(unit(0.9))\"/>"
            }
        return ring + shape
    }

    /// The shape within a line of text.
    func icon(isSelf: Bool = false) -> String {
        "<svg class=\"icon \(rawValue)\(isSelf ? " self" : "")\" viewBox=\"-10 -10 20 20\" aria-hidden=\"true\">"
            + "\(mark(isSelf ? 4.6 : 6, isSelf: isSelf))</svg>"
    }
}

extension MachineRow {
    /// The CSS classes of the row in every picture.
    var classes: String { "\(health.rawValue)\(isSelf ? " self" : "")\(has(.conflict) ? " conflict" : "")" }

    /// The tooltip.
    var title: String {
        var parts = [node, health.rawValue, lease?.subnet.description ?? "no subnet", address]
        if let path { parts.append("path: \(path.pageWords)") }
        parts += problems.map(\.words)
        if isSelf { parts.append("this machine") }
        return parts.joined(separator: " · ")
    }
}

extension [MachineRow] {
    /// The first row of each machine. A machine has two rows while it moves to another subnet.
    var distinct: [MachineRow] {
        var seen: Set<NodeIdentifier> = []
        return filter { seen.insert($0.nodeID).inserted }
    }

    /// How many rows have each health, from the worst to the best.
    var countsByHealth: [(health: MachineRow.Health, count: Int)] {
        let groups = Dictionary(grouping: self, by: \.health)
        return MachineRow.Health.allCases.map { ($0, groups[$0]?.count ?? 0) }
    }

    /// The `most` rows with the worst health, in their present order.
    func worst(_ most: Int) -> [MachineRow] {
        guard count > most else { return self }
        let health = map(\.health)
        return indices.sorted { (health[$0], $0) < (health[$1], $1) }.prefix(most).sorted().map { self[$0] }
    }
}
