internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Problems

/// Draws the network's subnets as SVG: held, free, and claimed twice.
enum PoolView {
    private static let gutter = 92.0
    private static let width = 720.0

    static func html(_ status: StatusInfo?, _ rows: [MachineRow]) -> String {
        guard let status, let layout = PoolLayout(status: status, rows: rows) else {
            return note("The network is not known yet.")
        }
        let columns = layout.columns
        let pitch = min((width - gutter) / Double(columns), 56)
        let lines = (layout.cells.count + columns - 1) / columns
        let height = Double(lines) * pitch + 4
        var svg = """
            <svg class="pool" viewBox="0 0 \(n(gutter + pitch * Double(columns))) \(n(height))" role="img" \
            aria-label="\("\(status.pool.used) of \(status.pool.total) subnets are held".html)">
            """
        var free = ""
        var reserved = ""
        var held = ""
        for (index, cell) in layout.cells.enumerated() {
            let x = gutter + Double(index % columns) * pitch + 1.5
            let y = Double(index / columns) * pitch + 1.5
            if index % columns == 0, lines <= 16 || (index / columns).isMultiple(of: 2) {
                svg +=
                    "<text class=\"scale\" x=\"\(n(gutter - 8))\" y=\"\(n(y + pitch / 2 + 2.5))\" "
                    + "text-anchor=\"end\">\(cell.block.base)</text>"
            }
            let side = pitch - 3
            if cell.claims.isEmpty {
                let square = "M\(n(x)) \(n(y))h\(n(side))v\(n(side))h-\(n(side))z"
                if cell.isLeasable { free += square } else { reserved += square }
            } else {
                held += drawn(cell, layout, rows, x, y, side)
            }
        }
        svg += "<path class=\"free\" d=\"\(free)\"/><path class=\"reserved\" d=\"\(reserved)\"/>\(held)</svg>"
        let figures = "\(status.pool.used) of \(status.pool.total) are held, and \(status.pool.free) are free."
        return "<p class=\"hint\">\(figures)</p>" + svg + legend(layout, rows)
    }

    private static func drawn(
        _ cell: PoolLayout.Cell, _ layout: PoolLayout, _ rows: [MachineRow], _ x: Double, _ y: Double, _ side: Double
    ) -> String {
        let claims = cell.claims.map { rows[$0] }
        guard let first = claims.first else { return "" }
        let isConflicted = claims.contains { $0.has(.conflict) }
        let health = claims.map(\.health).min() ?? first.health
        let isSelf = claims.contains(where: \.isSelf)
        let names = claims.prefix(8).map { $0.title }.joined(separator: "\n")
        let title =
            layout.subnetsPerCell == 1
            ? names : "\(cell.block): \(claims.count) of \(layout.subnetsPerCell) held\n\(names)"
        var svg =
            "<g class=\"cell \(health.rawValue)\(isSelf ? " self" : "")\(isConflicted ? " conflict" : "")\" "
            + "data-node=\"\(first.nodeID.rawValue.html)\" transform=\"translate(\(n(x)) \(n(y)))\"><title>\(title.html)</title>"
        let round = min(side / 6, 4)
        svg += "<rect width=\"\(n(side))\" height=\"\(n(side))\" rx=\"\(n(round))\"/>"
        if layout.subnetsPerCell > 1 {
            // The gap shows how much of the cell is free.
            let share = 1 - min(Double(claims.count) / Double(layout.subnetsPerCell), 1)
            let top = min(share * side, side - 2)
            svg += "<rect class=\"gap\" x=\"1\" y=\"1\" width=\"\(n(side - 2))\" height=\"\(n(max(top - 1, 0)))\"/>"
        }
        let middle = n(side / 2)
        if isConflicted {
            svg +=
                "<path class=\"split\" d=\"M0 \(n(side))L\(n(side)) 0V\(n(side))z\"/>"
                + "<path class=\"bar\" d=\"M0 \(n(side))L\(n(side)) 0\"/>"
        } else if health != .working {
            svg += "<g class=\"sign\" transform=\"translate(\(middle) \(middle))\">\(health.mark(side / 5))</g>"
        } else if isSelf {
            svg += "<circle class=\"dot\" cx=\"\(middle)\" cy=\"\(middle)\" r=\"\(n(side / 5))\"/>"
        }
        if claims.contains(where: { $0.lease?.leaseClass == .pinned }) {
            svg += "<path class=\"pin\" d=\"M0 0H\(n(side / 3))L0 \(n(side / 3))z\"/>"
        }
        return svg + "</g>"
    }

    private static func legend(_ layout: PoolLayout, _ rows: [MachineRow]) -> String {
        var text = "\(layout.network), a cell is "
        text +=
            layout.subnetsPerCell == 1
            ? "one /\(layout.subnetLength)" : "\(layout.subnetsPerCell) subnets of /\(layout.subnetLength)"
        if !layout.cells.allSatisfy(\.isLeasable) { text += "; dotted ones are not leased" }
        text += "."
        if !layout.outside.isEmpty {
            let names = layout.outside.prefix(4).map { "\(rows[$0].node) \(rows[$0].lease?.subnet.description ?? "")" }
            text += " Outside of it: \(names.joined(separator: ", ").html)."
        }
        return note(text)
    }

    private static func n(_ value: Double) -> String { value.decimal(1) }
}

/// Divides the network into cells. In a large network a cell has several subnets.
struct PoolLayout {
    struct Cell {
        var block: IPv4Block
        /// Indices of the rows with a claim in it.
        var claims: [Int] = []
        /// Whether any of its subnets may be leased.
        var isLeasable: Bool
    }

    let network: IPv4Block
    let subnetLength: Int
    private(set) var cells: [Cell]
    /// Indices of the rows with a subnet outside the network.
    private(set) var outside: [Int] = []

    var columns: Int {
        switch cells.count {
        case ...64: 8
        case ...256: 16
        default: 32
        }
    }

    var subnetsPerCell: Int { 1 << (subnetLength - cellLength) }

    private let cellLength: Int

    /// - Returns: Nil if the network is unknown.
    init?(status: StatusInfo, rows: [MachineRow]) {
        guard let span = Self.span(status.pool) else { return nil }
        network = span.network
        subnetLength = span.subnetLength
        cellLength = min(subnetLength, network.prefixLength + 10)
        let size = UInt64(1) << UInt64(32 - cellLength)
        var cells: [Cell] = []
        for index in 0..<(1 << (cellLength - network.prefixLength)) {
            let base = network.base.advanced(by: UInt32(truncatingIfNeeded: UInt64(index) * size))
            guard let block = IPv4Block(base: base, prefixLength: cellLength) else { return nil }
            cells.append(Cell(block: block, isLeasable: block.last >= span.first && block.base <= span.last))
        }
        for (index, row) in rows.enumerated() {
            guard let block = row.block else { continue }
            guard network.contains(block) else {
                outside.append(index)
                continue
            }
            let first = Int(UInt64(block.base.bits - network.base.bits) / size)
            let last = Int(UInt64(block.last.bits - network.base.bits) / size)
            for cell in first...last { cells[cell].claims.append(index) }
        }
        self.cells = cells
    }

    private typealias Span = (network: IPv4Block, subnetLength: Int, first: IPv4Address, last: IPv4Address)

    /// Nil until the machine has joined a cluster.
    private static func span(_ pool: StatusInfo.Pool) -> Span? {
        guard let network = pool.network, let first = pool.first, let last = pool.last, network.contains(first),
            network.contains(last), first.prefixLength == last.prefixLength
        else { return nil }
        return (network, first.prefixLength, first.base, last.last)
    }
}
