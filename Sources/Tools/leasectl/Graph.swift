internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Health
internal import Inspection
internal import Terminal

struct GraphCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "graph", abstract: "Draw the cluster as a graph.",
        discussion: """
            Use it to show the machines, their subnets and paths to others. -o dot (the default) is for Graphviz, -o mermaid \
            for wikis, and -o svg is a picture.

            Example: leasectl graph -o svg >cluster.svg
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        let (leases, stored) = try options.leases()
        let members = try stored?.members ?? options.connect().call(ControlMethods.members)
        let graph = ClusterGraph(options.fleet(leases: leases, members: members, stored: stored))
        switch options.output {
        case .table, .dot: Console.print(graph.dot)
        case .mermaid: Console.print(graph.mermaid)
        case .svg: Console.print(graph.svg)
        default: throw ControlError(.badRequest, "a graph is drawn with -o dot, mermaid or svg")
        }
    }
}

/// The nodes as one of them sees them, in several graph formats.
struct ClusterGraph {
    /// The graph's nodes: this node first, then the others by name.
    private let nodes: [MachineRow]
    /// The nodes with an edge from this one.
    private var others: ArraySlice<MachineRow> { nodes.first?.isSelf == true ? nodes.dropFirst() : [] }

    init(_ fleet: Fleet) {
        nodes = fleet.rows.sorted { ($0.isSelf ? 0 : 1, $0.node, $0.nodeID) < ($1.isSelf ? 0 : 1, $1.node, $1.nodeID) }
    }

    var dot: String {
        func escaped(_ text: String) -> String { text.shown.escaped(["\\": "\\\\", "\"": "\\\""]) }
        var text = "graph felt {\n  layout=neato;\n  overlap=false;\n  node [shape=box, style=rounded];\n"
        for node in nodes {
            let label = node.lines.map(escaped).joined(separator: "\\n")
            let style =
                switch node.style {
                case .alive: node.isSelf ? ", penwidth=3" : ""
                case .suspect: ", color=orange"
                case .broken: ", color=red"
                case .absent: ", color=red, style=\"rounded,dashed\""
                }
            text += "  \"\(escaped(node.nodeID.rawValue))\" [label=\"\(label)\"\(style)];\n"
        }
        for node in others {
            let style = node.isConnected ? "" : "style=dashed"
            let label = [node.edgeLabel.map { "label=\"\(escaped($0))\"" } ?? "", style].filter { !$0.isEmpty }
                .joined(separator: ", ")
            text += "  \"\(escaped(nodes[0].nodeID.rawValue))\" -- \"\(escaped(node.nodeID.rawValue))\" [\(label)];\n"
        }
        return text + "}\n"
    }

    /// Escapes text for XML, and for Mermaid, whose labels are HTML.
    private func entities(_ text: String) -> String {
        text.shown.escaped(["&": "&amp;", "<": "&lt;", ">": "&gt;", "\"": "&quot;"])
    }

    var mermaid: String {
        var text = "graph TD\n"
        for (index, node) in nodes.enumerated() {
            let label = node.lines.map(entities).joined(separator: "<br/>")
            text += "  n\(index)[\"\(label)\"]:::\(node.style)\n"
        }
        for (index, node) in zip(others.indices, others) {
            let label = node.edgeLabel.map { "|\"\(entities($0))\"|" } ?? ""
            text += "  n0 \(node.isConnected ? "---" : "-.-")\(label) n\(index)\n"
        }
        return text + "  classDef alive stroke:#2a7\n  classDef suspect stroke:#c80\n"
            + "  classDef broken stroke:#c33,stroke-width:3\n  classDef absent stroke:#c33,stroke-dasharray:4\n"
    }

    /// A picture with this node in the middle and the others around it.
    var svg: String {
        let (width, height) = (210.0, 98.0)
        // Far enough apart on their circle, and from the middle.
        let radius = max(290, Double(nodes.count - 1) * (width + 12) / (2 * Double.pi))
        let places = nodes.indices.map { index -> (x: Double, y: Double) in
            guard index > 0 else { return (0, 0) }
            let angle = 2 * Double.pi * Double(index - 1) / Double(nodes.count - 1) - Double.pi / 2
            return (radius * cos(angle), radius * sin(angle))
        }
        let half = (nodes.count > 1 ? radius : 0) + width / 2 + 20
        let size = (2 * half).decimal(1)
        var text = """
            <svg xmlns="http://www.w3.org/2000/svg" width="\(size)" height="\(size)" \
            viewBox="\((-half).decimal(1)) \((-half).decimal(1)) \(size) \(size)" font-family="sans-serif" font-size="13">
            <style>
            rect { fill: #fff; stroke: #2a7; stroke-width: 1.5 } line { stroke: #999 } text { fill: #222 }
            .self rect { stroke-width: 3 } .suspect rect { stroke: #c80 } .absent rect { stroke: #c33; stroke-dasharray: 4 }
            .broken rect { stroke: #c33 } line.cut { stroke: #c33; stroke-dasharray: 4 }
            .rtt { font-size: 11px } .name { font-weight: bold }
            @media (prefers-color-scheme: dark) { rect { fill: #222 } text { fill: #ddd } line { stroke: #666 } }
            </style>

            """
        for (index, node) in zip(others.indices, others) {
            let (x, y) = places[index]
            text +=
                "<line\(node.isConnected ? "" : " class=\"cut\"") x1=\"0\" y1=\"0\" x2=\"\(x.decimal(1))\" y2=\"\(y.decimal(1))\"/>\n"
            guard let label = node.edgeLabel.map(entities) else { continue }
            text +=
                "<text class=\"rtt\" x=\"\((x * 0.55).decimal(1))\" y=\"\((y * 0.55).decimal(1))\">\(label)</text>\n"
        }
        for (node, place) in zip(nodes, places) {
            text += """
                <g class="\(node.style)\(node.isSelf ? " self" : "")" transform="translate(\
                \((place.x - width / 2).decimal(1)) \((place.y - height / 2).decimal(1)))">\
                <rect rx="6" width="\(width)" height="\(height)"/>
                """
            for (row, line) in node.lines.prefix(5).enumerated() {
                let style = row == 0 ? " class=\"name\"" : ""
                text += "<text\(style) x=\"8\" y=\"\(18 + row * 18)\">\(entities(TextWidth.cut(line.shown, 29)))</text>"
            }
            text += "</g>\n"
        }
        return text + "</svg>\n"
    }
}

extension MachineRow {
    fileprivate enum Style: String {
        case alive, suspect, broken, absent
    }

    fileprivate var style: Style {
        switch health {
        case .working: .alive
        case .doubtful, .unknown: .suspect
        case .broken: .broken
        case .down, .stopped: .absent
        }
    }

    /// The text in the node's box.
    fileprivate var lines: [String] {
        let state = liveness == .alive || isStored ? "" : " (\(liveness.words))"
        let details = [release, groups?.joined(separator: ",")].compactMap(\.self).filter { !$0.isEmpty }
        let lines = [node + state, lease?.subnet.description ?? "no subnet", address, details.joined(separator: "; ")]
        return lines.filter { !$0.isEmpty } + problems.map(\.words)
    }

    /// The round trip is that of feltd's own messages, so it says nothing about a path that is missing.
    fileprivate var isConnected: Bool { path.map { $0.kind != .missing } ?? (roundTripMilliseconds != nil) }

    fileprivate var edgeLabel: String? {
        if let path, path.kind == .missing { return path.cause == .down ? nil : "no path" }
        let parts = [
            path?.words, path?.encrypted == true ? encryptionWords : nil,
            roundTripMilliseconds.map { $0.decimal(2) + " ms" },
        ].compactMap(\.self)
        return parts.isEmpty ? nil : parts.joined(separator: ", ")
    }
}
