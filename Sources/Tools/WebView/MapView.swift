internal import ControlAPI
internal import Formats
internal import Glibc
internal import Health
internal import Problems

/// Draws the machines, the paths from this one, and the missing paths between the others, as SVG.
enum MapView {
    static let maxNodes = 400
    /// The maximum number of labels. With more machines, only machines with a problem are labelled. All have a tooltip.
    private static let maxNames = 28
    private static let maxRoundTrips = 14

    static func html(_ fleet: Fleet) -> String {
        let nodes = fleet.rows.distinct
        let all = nodes.filter { !$0.isSelf }
        let peers = all.worst(maxNodes)
        let named = labelled(peers, fleet.faultGroups)
        let layout = MapLayout(peers: peers)
        let centre = MapLayout.centre
        var svg = """
            <svg class="map\(peers.count > MapLayout.sparse ? " crowded" : "")" viewBox="0 0 \(MapLayout.width.decimal(1)) \(MapLayout.height.decimal(1))" role="img" \
            aria-label="\(description(nodes).html)">
            """
        for ring in layout.rings { svg += circle(ring.radius, "scale") }
        if peers.contains(where: { $0.liveness.isLive == false }) {
            svg += circle(MapLayout.rim, "rim")
        }
        for (peer, place) in zip(peers, layout.places) { svg += link(peer, place) }
        svg += missingPaths(
            fleet.faultGroups, Dictionary(zip(peers.map(\.nodeID), layout.places)) { first, _ in first })
        for ring in layout.rings {
            svg += text(centre.x, centre.y - ring.radius + 3.5, mark(ring.milliseconds), "scale", "middle")
        }
        if peers.count <= maxRoundTrips {
            for (peer, place) in zip(peers, layout.places) { svg += roundTrip(peer, place) }
        }
        // Labelled machines are drawn last, so that no other hides their names.
        for isNamed in [false, true] {
            for (peer, place) in zip(peers, layout.places) where named.contains(peer.nodeID) == isNamed {
                svg += node(peer, place, peers.count, isNamed: isNamed)
            }
        }
        if let own = nodes.first(where: \.isSelf) {
            svg += group(own, centre.x, centre.y, 7)
            svg += text(centre.x, centre.y + 32, own.node.cut(16), "name own", "middle") + "</g>"
        }
        svg += "</svg>"
        if all.count > peers.count {
            svg += note("\(all.count - peers.count) more machines are not drawn.")
        }
        if peers.isEmpty { svg += note("No other machine is known yet.") }
        return svg
    }

    /// The IDs of the machines with a label. If too many have a problem, only the first one of each fault.
    private static func labelled(_ peers: [MachineRow], _ faults: [FaultGroup]) -> Set<NodeIdentifier> {
        let choices = [peers.map(\.nodeID), peers.filter { !$0.problems.isEmpty }.map(\.nodeID)]
        let fitting = choices.first { $0.count <= maxNames }
        return Set(fitting ?? faults.prefix(maxNames).compactMap(\.nodeIDs.first))
    }

    /// Draws the path from this machine to a peer. Only a proven path is a solid line.
    private static func link(_ peer: MachineRow, _ place: MapLayout.Place) -> String {
        let isMissing = peer.liveness.isLive == true && peer.path?.kind == .missing
        let isProven = peer.liveness.isLive == true && peer.path?.isProven == true
        let style = isMissing ? "missing" : isProven ? "proven" : "unproven"
        return
            "<line class=\"link \(style)\" data-node=\"\(peer.nodeID.rawValue.html)\" x1=\"\(n(MapLayout.centre.x))\" "
            + "y1=\"\(n(MapLayout.centre.y))\" x2=\"\(n(place.x))\" y2=\"\(n(place.y))\"/>"
    }

    /// Draws the missing paths between peers as arcs, so that they do not run through this machine.
    private static func missingPaths(_ faults: [FaultGroup], _ places: [NodeIdentifier: MapLayout.Place]) -> String {
        let pairs = faults.filter { $0.problem == .noPath }.flatMap { fault -> [(MapLayout.Place, MapLayout.Place)] in
            guard let hub = fault.nodeIDs.first.flatMap({ places[$0] }) else { return [] }
            return fault.nodeIDs.dropFirst().compactMap { places[$0] }.map { (hub, $0) }
        }
        return pairs.prefix(maxNodes).map { from, to in
            let isClockwise = (to.turn - from.turn + 1).truncatingRemainder(dividingBy: 1) < 0.5
            // hypot(3) would need glibc 2.35.
            let (width, height) = (to.x - from.x, to.y - from.y)
            let radius = n((width * width + height * height).squareRoot() * 0.9)
            return "<path class=\"link missing\" d=\"M\(n(from.x)) \(n(from.y))"
                + "A\(radius) \(radius) 0 0 \(isClockwise ? 1 : 0) \(n(to.x)) \(n(to.y))\"/>"
        }.joined()
    }

    /// A label of the scale, without trailing zeros.
    private static func mark(_ milliseconds: Double) -> String {
        var text = milliseconds.decimal(3)
        while text.hasSuffix("0") { text.removeLast() }
        if text.hasSuffix(".") { text.removeLast() }
        return text + " ms"
    }

    private static func roundTrip(_ peer: MachineRow, _ place: MapLayout.Place) -> String {
        guard peer.liveness.isLive == true else { return "" }
        let label = peer.path?.kind == .missing ? "no path" : peer.roundTripMilliseconds.map(milliseconds)
        let (x, y) = (MapLayout.centre.x, MapLayout.centre.y)
        return label.map { text(x + (place.x - x) * 0.58, y + (place.y - y) * 0.58 + 4, $0, "rtt", "middle") } ?? ""
    }

    private static func node(_ peer: MachineRow, _ place: MapLayout.Place, _ count: Int, isNamed: Bool) -> String {
        let isCrowded = count > MapLayout.sparse
        var svg = group(peer, place.x, place.y, isCrowded ? peer.problems.isEmpty ? 3.6 : 5.2 : 6)
        if isNamed {
            // The label is on the side away from the middle.
            let isBelow = abs(place.turn - 0.5) < 0.03
            let direction = place.turn < 0.5 ? 1.0 : -1.0
            let (x, y) = isBelow ? (place.x, place.y + 22) : (place.x + direction * 12, place.y + 4)
            svg += text(
                x, y, peer.node.cut(14), isCrowded ? "name small" : "name",
                isBelow ? "middle" : direction > 0 ? "start" : "end")
        }
        return svg + "</g>"
    }

    private static func group(_ row: MachineRow, _ x: Double, _ y: Double, _ size: Double) -> String {
        "<g class=\"node \(row.classes)\" data-node=\"\(row.nodeID.rawValue.html)\"><title>\(row.title.html)</title>"
            + "<g transform=\"translate(\(n(x)) \(n(y)))\">"
            + (row.has(.conflict) ? "<circle class=\"halo\" r=\"\(n(size * 2.1))\"/>" : "")
            + "\(row.health.mark(size, isSelf: row.isSelf))</g>"
    }

    private static func description(_ nodes: [MachineRow]) -> String {
        let words = nodes.countsByHealth.filter { $0.count > 0 }.map { "\($0.count) \($0.health.rawValue)" }
        return "Map of \(counted(nodes.count, "machine")): \(words.joined(separator: ", ")). The table says the same."
    }

    private static func circle(_ radius: Double, _ name: String) -> String {
        "<circle class=\"\(name)\" cx=\"\(n(MapLayout.centre.x))\" cy=\"\(n(MapLayout.centre.y))\" r=\"\(n(radius))\"/>"
    }

    private static func text(_ x: Double, _ y: Double, _ text: String, _ name: String, _ anchor: String) -> String {
        "<text class=\"\(name)\" x=\"\(n(x))\" y=\"\(n(y))\" text-anchor=\"\(anchor)\">\(text.html)</text>"
    }

    private static func n(_ value: Double) -> String { value.decimal(1) }
}

/// The places of the nodes on the map. This node is in the middle, the others around it in the order of their subnets.
/// The distance shows the round trip on a logarithmic scale. Nodes that do not answer are at the rim.
struct MapLayout {
    struct Place {
        var x: Double
        var y: Double
        /// Clockwise from the top, in turns.
        var turn: Double
    }

    struct Ring {
        var radius: Double
        var milliseconds: Double
    }

    static let width = 720.0
    static let height = 640.0
    static let centre = (x: width / 2, y: height / 2)
    static let innermost = 90.0
    static let outermost = 246.0
    static let unmeasured = 264.0
    static let rim = 286.0
    /// The maximum number of peers in one row. More peers are staggered in three rows, or they would overlap.
    static let sparse = 60
    /// The part of a turn at the top that stays free for the scale's labels.
    static let gap = 0.05

    private(set) var places: [Place] = []
    private(set) var rings: [Ring] = []
    private var nearest = 0.0
    private var farthest = 1.0

    init(peers: [MachineRow]) {
        let measured = peers.compactMap { $0.liveness.isLive == true ? $0.roundTripMilliseconds : nil }
        scale(measured.map(Self.bounded))
        for (index, peer) in peers.enumerated() {
            // Two peers are side by side.
            let share = (Double(index) + 0.5) / Double(peers.count)
            let turn = peers.count <= 2 ? 0.25 + Double(index) / 2 : Self.gap / 2 + share * (1 - Self.gap)
            var radius = radius(peer)
            if peers.count > Self.sparse, radius < Self.unmeasured { radius += Double(index % 3 - 1) * 9 }
            let angle = 2 * Double.pi * turn
            places.append(
                Place(x: Self.centre.x + radius * sin(angle), y: Self.centre.y - radius * cos(angle), turn: turn))
        }
    }

    /// The possible marks of the scale in milliseconds: 1, 2 and 5 times the powers of ten, from a microsecond to more
    /// than an hour.
    private static let marks: [Double] = (-3...7).flatMap { power in [1, 2, 5].map { $0 * pow(10, Double(power)) } }

    /// The scale begins and ends at a mark, so that it rarely changes. It spans at least a factor of four.
    private mutating func scale(_ measured: [Double]) {
        guard let least = measured.min(), let most = measured.max(),
            let first = Self.marks.last(where: { $0 <= least * 1.000_001 }),
            let last = Self.marks.first(where: { $0 >= max(most, first * 3.9) })
        else { return }
        nearest = log10(first)
        farthest = log10(last)
        let marks = Self.marks.filter { (first...last).contains($0) }
        // A short scale shows every mark, a long one the powers of ten.
        rings = marks.filter { mark in
            marks.count <= 5 || abs(log10(mark) - log10(mark).rounded()) < 0.01 || mark == last
        }.map { Ring(radius: radius(milliseconds: $0), milliseconds: $0) }
    }

    private func radius(_ peer: MachineRow) -> Double {
        guard peer.liveness.isLive != false else { return Self.rim }
        return peer.roundTripMilliseconds.map(radius(milliseconds:)) ?? Self.unmeasured
    }

    private func radius(milliseconds: Double) -> Double {
        let share = (log10(Self.bounded(milliseconds)) - nearest) / max(farthest - nearest, 0.1)
        return Self.innermost + min(max(share, 0), 1) * (Self.outermost - Self.innermost)
    }

    /// Limits a round trip to the drawable range: a microsecond to an hour.
    private static func bounded(_ milliseconds: Double) -> Double { min(max(milliseconds, 0.001), 3_600_000) }
}
