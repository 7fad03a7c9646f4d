internal import ControlAPI

/// The parts of the page that change. Each is replaced as a whole.
package enum Section: String, CaseIterable, Sendable {
    case summary, map, pool, nodes, events

    /// The contents of all sections as HTML.
    static func render(_ snapshot: ClusterSnapshot, _ events: [EventInfo]) -> [Section: String] {
        let rows = NodeRow.rows(of: snapshot)
        return [
            .summary: SummaryView.html(snapshot),
            .map: MapView.html(rows),
            .pool: PoolView.html(snapshot.status, rows),
            .nodes: NodeTable.html(rows),
            .events: EventList.html(events),
        ]
    }
}

/// The whole page. Without JavaScript it is complete, but does not change.
enum Page {
    /// The characters in the trace box: enough for a container's full name and a port.
    static let longestTarget = 170

    /// - Parameter trace: the address in the trace box, and the answer as HTML.
    static func html(
        _ snapshot: ClusterSnapshot, _ sections: [Section: String], names: String = "",
        trace: (address: String, answer: String)? = nil
    ) -> String {
        func part(_ section: Section) -> String {
            "<div id=\"\(section.rawValue)\"\(snapshot.isUp ? "" : " class=\"old\"")>\(sections[section] ?? "")</div>"
        }
        let node = snapshot.status?.node.cut(64) ?? "felt"
        return """
            <!doctype html>
            <html lang="en"><head><meta charset="utf-8"><title>\(node.html) · Felt</title>
            <meta name="viewport" content="width=device-width,initial-scale=1"><meta name="color-scheme" content="light dark">
            <link rel="icon" href="felt.svg"><link rel="stylesheet" href="felt.css"><script src="felt.js" defer></script>
            </head><body><header><h1>Felt</h1><span id="live" class="live" hidden></span></header>
            <div id="summary">\(sections[.summary] ?? "")</div><main>
            <section class="card"><h2>Nodes and links</h2><p class="hint">As this node sees them: the farther from the middle, \
            the longer the round trip.</p>\(part(.map))\(legend)</section>
            <section class="card"><h2>Subnets</h2><p class="hint">The network, subnet by subnet.</p>\(part(.pool))\
            \(poolLegend)</section>
            <section class="card full"><div class="bar"><h2>Table</h2><input id="filter" type="search" \
            aria-label="Filter the table" placeholder="Filter: name, address, state" hidden></div>\(part(.nodes))</section>
            <section class="card"><h2>Trace</h2><p class="hint">Where would a packet go?</p>
            <form action="trace" method="get" role="search"><input name="address" aria-label="Address or name" \
            autocapitalize="none" placeholder="10.244.7.9 or db" maxlength="\(longestTarget)" \
            autocomplete="off" value="\((trace?.address ?? "").html)"><button>Trace\
            </button></form><div id="trace" aria-live="polite">\(trace?.answer ?? "")</div></section>
            <section class="card"><h2>Events</h2><p class="hint">The newest first.</p>\(part(.events))</section>
            \(names)
            </main><footer>felt-web \(ControlProtocol.release) · <a href="metrics">metrics</a> · <a href="readyz">ready?</a> · \
            <a href="api/leases">leases</a> · <a href="api/members">members</a> · <a href="api/status">status</a> as JSON</footer>
            </body></html>

            """
    }

    private static var legend: String {
        let items = NodeState.allCases.map { "<span>\($0.icon())\($0.rawValue)</span>" }
        return "<p class=\"legend\"><span>\(NodeState.alive.icon(isSelf: true))this node</span>\(items.joined())</p>"
    }

    private static var poolLegend: String {
        func key(_ classes: String, _ inside: String, _ word: String) -> String {
            "<span><svg class=\"icon pool\" viewBox=\"-1 -1 22 22\" aria-hidden=\"true\"><g class=\"cell \(classes)\">"
                + "<rect width=\"20\" height=\"20\" rx=\"3\"/>\(inside)</g></svg>\(word)</span>"
        }
        func sign(_ state: NodeState) -> String {
            "<g class=\"sign\" transform=\"translate(10 10)\">\(state.mark(4.4))</g>"
        }
        return "<p class=\"legend\">"
            + key("alive self", "<circle class=\"dot\" cx=\"10\" cy=\"10\" r=\"4\"/>", "this node")
            + key("alive", "", "held") + key("suspect", sign(.suspect), "suspect")
            + key("unreachable", sign(.unreachable), "unreachable")
            + key(
                "alive conflict", "<path class=\"split\" d=\"M0 20L20 0V20z\"/><path class=\"bar\" d=\"M0 20L20 0\"/>",
                "claimed twice")
            + key("alive", "<path class=\"pin\" d=\"M0 0H8L0 8z\"/>", "pinned")
            + "<span><svg class=\"icon pool\" viewBox=\"-1 -1 22 22\" aria-hidden=\"true\">"
            + "<path class=\"free\" d=\"M0 0h20v20h-20z\"/></svg>free</span></p>"
    }
}

/// The head of the page: the node, its state, and the figures.
enum SummaryView {
    static func html(_ snapshot: ClusterSnapshot) -> String {
        banner(snapshot) + (snapshot.status.map { figures($0, snapshot) } ?? "")
    }

    private static func banner(_ snapshot: ClusterSnapshot) -> String {
        guard let problem = snapshot.problem ?? (snapshot.isUp ? nil : "feltd has not been asked yet") else {
            return ""
        }
        let source = snapshot.ageSeconds.map { " What is shown is from \(age($0)) ago." } ?? ""
        let rest = snapshot.isUp ? " The rest is shown." : "\(source) Trying again."
        let sentence = problem.hasSuffix(".") ? problem : problem + "."
        return "<p class=\"banner\" role=\"status\">\(sentence.html)\(rest)</p>"
    }

    private static func figures(_ status: StatusInfo, _ snapshot: ClusterSnapshot) -> String {
        let own = snapshot.leases.first { $0.isSelf }
        let isWell = snapshot.isUp && status.ready
        let (mark, word): (NodeState, String) =
            !snapshot.isUp
            ? (.unreachable, "feltd is down")
            : status.ready ? (.alive, "ready") : (.suspect, "not ready: \(status.state)")
        var html = """
            <p class="who"><span class="pill \(mark)\(isWell ? "" : " ill")">\(mark.icon())\(word.html)</span> \
            <b>\(status.node.cut(64).html)</b> in cluster <b>\(status.cluster.cut(64).html)</b> · \
            \(status.backend.html)\(snapshot.version.map { " · feltd \($0.version.cut(24))" }?.html ?? "")</p><dl class="figures">
            """
        html += figure(
            "Lease", status.lease ?? "none",
            own.map { "\($0.leaseClass), held \(age(Double($0.tenureSeconds)))" } ?? status.state)
        html += members(status)
        if let paths = status.paths, !paths.words.isEmpty {
            let proven = paths[.lan] + paths[.direct] + paths[.relayed]
            let total = proven + paths[.unproven] + paths[.missing]
            html += figure("Paths", "\(proven) of \(total)", paths.words, isIll: !paths.faults.isEmpty)
        }
        let share = status.pool.total > 0 ? Double(status.pool.used) / Double(status.pool.total) : 0
        html += figure(
            "Pool", "\(status.pool.used) of \(status.pool.total)", "\(status.pool.free) free",
            "<meter value=\"\(share.decimal(3))\" high=\"0.9\" optimum=\"0\"></meter>")
        if let names = status.names {
            // A new revision changes this section, upon which the script reads the names again.
            html += figure(
                "Names", "\(names.total)", "\(names.own) on this node",
                "<span hidden data-revision=\"\(names.revision)\"></span>",
                isIll: !names.problems.isEmpty || names.diversionProblem != nil)
        }
        let dataplane = status.dataplane
        let repair = dataplane.lastRepairSeconds.map { "repaired \(age($0)) ago" } ?? "never repaired"
        html += figure(
            "Data plane", dataplane.inSync ? "in sync" : "not in sync", "\(dataplane.desired) entries, \(repair)",
            isIll: !dataplane.inSync)
        html += figure(
            "Store", status.store.problem == nil ? "healthy" : "failing", "\(status.store.writes) writes",
            isIll: status.store.problem != nil)
        return html + "</dl>" + notes(status)
    }

    private static func figure(
        _ name: String, _ value: String, _ detail: String, _ more: String = "", isIll: Bool = false
    ) -> String {
        "<div\(isIll ? " class=\"ill\"" : "")><dt>\(name)</dt><dd><b>\(value.html)</b>\(more)"
            + "<span>\(detail.html)</span></dd></div>"
    }

    private static func members(_ status: StatusInfo) -> String {
        let peers = status.peers
        let counts: [(NodeState, Int)] = [
            (.alive, peers.alive + 1), (.suspect, peers.suspect), (.unreachable, peers.unreachable),
            (.left, peers.left),
        ]
        let parts = counts.filter { $0.1 > 0 || $0.0 == .alive }.map { state, count in
            "<span class=\"count\">\(state.icon())\(count) \(state.rawValue)</span>"
        }
        let total = counts.reduce(0) { $0 + $1.1 } - peers.left
        return "<div><dt>Nodes</dt><dd><b>\(total)</b><span class=\"counts\">\(parts.joined())</span></dd></div>"
    }

    /// Problems of the data plane and the store.
    private static func notes(_ status: StatusInfo) -> String {
        var notes = status.dataplane.failures.prefix(8).map { "\($0.subject): \($0.message)" }
        notes += (status.dataplane.notes ?? []).filter { $0.subject == "filter" }.map { "The filter \($0.message)" }
        notes += status.dataplane.skipped.prefix(8).map { "\($0.subject) is left out: \($0.message)" }
        let faults = status.paths?.faults.filter { $0.path.cause != .skipped } ?? []
        notes += faults.prefix(8).map { "No path to \($0.node): \($0.path.message ?? ""). Do: \($0.path.fix ?? "")" }
        if let problem = status.store.problem { notes.append("store \(status.store.path): \(problem)") }
        let left = [status.dataplane.failures.count, status.dataplane.skipped.count, faults.count].reduce(0) {
            $0 + max(0, $1 - 8)
        }
        if left > 0 { notes.append("and \(left) more; see `leasectl status`") }
        guard !notes.isEmpty else { return "" }
        return "<ul class=\"notes\">\(notes.map { "<li>\($0.cut(400).html)</li>" }.joined())</ul>"
    }
}

/// The table of nodes. It has all the information of the pictures.
enum NodeTable {
    static let mostRows = 1_000

    static func html(_ all: [NodeRow]) -> String {
        let rows = NodeRow.chosen(all, most: mostRows)
        let isEncrypted = rows.contains { $0.lease?.wireGuard != nil }
        var html = """
            <table><thead><tr><th scope="col">State</th><th scope="col">Node</th><th scope="col">Subnet</th>\
            <th scope="col">Path</th>\
            <th scope="col" class="number">Round trip</th><th scope="col" class="wide">Address</th>\
            <th scope="col" class="wide">Class</th><th scope="col" class="wide number">Held</th>\
            <th scope="col" class="wide number">Heard</th><th scope="col" class="wide">Release</th>\
            \(isEncrypted ? "<th scope=\"col\" class=\"wide\">WireGuard</th>" : "")</tr></thead><tbody>
            """
        for row in rows { html += line(row, isEncrypted) }
        html += "</tbody></table>"
        if all.count > rows.count {
            html += note("\(all.count - rows.count) more, all alive: <code>leasectl list</code> shows them.")
        }
        if all.isEmpty { html += note("No node is known yet.") }
        return html
    }

    private static func line(_ row: NodeRow, _ isEncrypted: Bool) -> String {
        let lease = row.lease
        let state = row.isConflicted ? "conflict" : row.state.rawValue
        let heard =
            row.isSelf ? "this node" : lease?.lastSeenSeconds.map(age) ?? (lease == nil ? "–" : "not yet")
        let held = lease.map { age(Double($0.tenureSeconds)) } ?? "–"
        return """
            <tr class="\(row.classes)" data-node="\(row.nodeID.html)"><td>\(row.state.icon(isSelf: row.isSelf))\
            <span class="word">\(state)</span></td><td class="node">\(row.name.cut(64).html)</td>\
            <td class="subnet">\((lease?.subnet ?? "–").html)\
            \(lease?.ipv6Subnet.map { "<br><small>\($0.html)</small>" } ?? "")</td>\(path(row.path))\
            <td class="number">\(row.roundTrip.map(milliseconds) ?? "–")</td>\
            <td class="wide">\(row.address.html)</td><td class="wide">\((lease?.leaseClass.rawValue ?? "–").html)</td>\
            <td class="wide number">\(held)</td><td class="wide number">\(heard)</td>\
            <td class="wide">\((row.release?.cut(24) ?? "–").html)</td>\
            \(isEncrypted ? "<td class=\"wide\">\(encryption(lease?.wireGuard))</td>" : "")</tr>
            """
    }

    private static func path(_ path: PathInfo?) -> String {
        guard let path else { return "<td>–</td>" }
        return "<td class=\"path\(path.fault ? " bad" : "")\" title=\"\(path.details.cut(300).html)\">"
            + "\(path.words.cut(40).html)</td>"
    }

    private static func encryption(_ peer: WireGuardPeerInfo?) -> String {
        guard let peer else { return "–" }
        let handshake = peer.handshakeSeconds.map { "\(age(Double($0))) ago" } ?? "no handshake"
        return "\(handshake), \(peer.receivedBytes) bytes in, \(peer.sentBytes) out"
    }
}

/// The events since felt-web's start, the newest first.
enum EventList {
    static func html(_ events: [EventInfo]) -> String {
        guard !events.isEmpty else {
            return note("Nothing has happened since felt-web began to follow.")
        }
        let items = events.map { event in
            """
            <li><time>\(age(event.ageSeconds ?? 0))</time>\
            <span class="kind \(event.kind.severity.rawValue)">\(event.kind.rawValue.cut(40).html)</span>\
            <span class="text">\(event.message.cut(300).html)</span></li>
            """
        }
        return "<ol class=\"events\">\(items.joined())</ol>"
    }
}
