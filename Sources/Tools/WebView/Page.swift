internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health

/// The parts of the page that change. Each is replaced as a whole.
package enum Section: String, CaseIterable, Sendable {
    case summary, faults, nodes, access, map, own, events, pool

    /// The contents of all sections as HTML.
    /// - Parameter instance: the feltd for which commands are printed.
    static func render(
        _ snapshot: ClusterSnapshot, _ reports: Reports, _ events: [EventInfo], instance: Instance = .unnamed
    ) -> [Section: String] {
        let fleet = snapshot.fleet(reports: reports.all)
        return [
            .summary: VerdictView.html(snapshot, fleet, reports),
            .faults: FaultList.html(fleet.faultGroups, on: snapshot.status?.node, instance: instance),
            .nodes: MachineTable.html(fleet),
            .access: AccessView.html(snapshot, instance: instance),
            .map: MapView.html(fleet),
            .own: OwnMachineView.html(snapshot),
            .events: EventList.html(events),
            .pool: PoolView.html(snapshot.status, fleet.rows),
        ]
    }
}

/// The whole page. Without JavaScript it is complete, but does not change.
enum Page {
    /// The characters in the trace box: enough for a container's full name and a port.
    static let maxTargetLength = 170

    /// - Parameter trace: the address in the trace box, and the answer as HTML.
    static func html(
        _ snapshot: ClusterSnapshot, _ sections: [Section: String], names: String = "",
        trace: (address: String, answer: String)? = nil
    ) -> String {
        func part(_ section: Section) -> String {
            "<div id=\"\(section.rawValue)\"\(snapshot.isUp ? "" : " class=\"old\"")>\(sections[section] ?? "")</div>"
        }
        let node = snapshot.status?.node.cut(64) ?? "felt"
        let origin = snapshot.status == nil ? "" : "as seen from \(node)"
        return """
            <!doctype html>
            <html lang="en"><head><meta charset="utf-8"><title>\(node.html) · Felt</title>
            <meta name="viewport" content="width=device-width,initial-scale=1"><meta name="color-scheme" content="light dark">
            <link rel="icon" href="felt.svg"><link rel="stylesheet" href="felt.css"><script src="felt.js" defer></script>
            </head><body><header><h1>Felt</h1><span class="hint">\(origin.html)</span>\
            <span id="live" class="live" hidden></span></header>
            <div id="summary">\(sections[.summary] ?? "")</div>\(part(.faults))<main>
            <section class="card full"><div class="bar"><h2>Machines</h2><input id="filter" type="search" \
            aria-label="Filter the machines" placeholder="Filter: name, state, group" hidden></div>\(part(.nodes))</section>
            \(names)
            <section class="card full"><h2>Access</h2>\(part(.access))</section>
            <div class="column"><section class="card"><h2>Map</h2><p class="hint">The farther from this machine, the longer the round trip.\
            </p>\(part(.map))\(legend)</section>
            <section class="card"><h2>This machine</h2>\(part(.own))</section></div><div class="column">
            <section class="card"><h2>Trace</h2><p class="hint">Where does a packet from this machine go, and do the rules \
            allow it? Give a machine, a container or an address, with or without a port.</p>
            <form action="trace" method="get" role="search"><input name="address" aria-label="Name or address" \
            autocapitalize="none" placeholder="db:5432" maxlength="\(maxTargetLength)" \
            autocomplete="off" value="\((trace?.address.description ?? "").html)"><button>Trace\
            </button></form><div id="trace" aria-live="polite">\(trace?.answer ?? "")</div></section>
            <section class="card"><h2>Events</h2><p class="hint">The newest first.</p>\(part(.events))</section></div>
            <section class="card full"><h2>Subnets</h2>\(part(.pool))\(poolLegend)</section>
            </main><footer>felt-web \(ControlProtocol.release) · <a href="metrics">metrics</a> · <a href="readyz">ready?</a> · \
            <a href="api/leases">leases</a> · <a href="api/members">members</a> · <a href="api/status">status</a> as JSON</footer>
            </body></html>

            """
    }

    private static var legend: String {
        let items = MachineRow.Health.allCases.reversed().map { "<span>\($0.icon())\($0.rawValue)</span>" }
        let missing =
            "<svg class=\"icon\" viewBox=\"0 0 20 20\" aria-hidden=\"true\">"
            + "<path class=\"link missing\" d=\"M0 10H20\"/></svg>"
        return "<p class=\"legend\">\(items.joined())<span>\(missing)no path</span></p>"
    }

    private static var poolLegend: String {
        func key(_ classes: String, _ inside: String, _ word: String) -> String {
            "<span><svg class=\"icon pool\" viewBox=\"-1 -1 22 22\" aria-hidden=\"true\"><g class=\"cell \(classes)\">"
                + "<rect width=\"20\" height=\"20\" rx=\"3\"/>\(inside)</g></svg>\(word)</span>"
        }
        let others = MachineRow.Health.allCases.filter { $0 != .working }.reversed().map { health in
            key(
                health.rawValue, "<g class=\"sign\" transform=\"translate(10 10)\">\(health.mark(4.4))</g>",
                health.rawValue)
        }
        return "<p class=\"legend\">"
            + key("working self", "<circle class=\"dot\" cx=\"10\" cy=\"10\" r=\"4\"/>", "this machine")
            + key("working", "", "working") + others.joined()
            + key(
                "working conflict",
                "<path class=\"split\" d=\"M0 20L20 0V20z\"/><path class=\"bar\" d=\"M0 20L20 0\"/>",
                "claimed twice")
            + key("working", "<path class=\"pin\" d=\"M0 0H8L0 8z\"/>", LeaseClass.pinned.words)
            + "<span><svg class=\"icon pool\" viewBox=\"-1 -1 22 22\" aria-hidden=\"true\">"
            + "<path class=\"free\" d=\"M0 0h20v20h-20z\"/></svg>free</span></p>"
    }
}

/// The details of the machine on which felt-web runs.
enum OwnMachineView {
    private static let maxNotes = 8

    static func html(_ snapshot: ClusterSnapshot) -> String {
        guard let status = snapshot.status else { return note("Not known yet.") }
        let own = snapshot.leases.first { $0.isSelf }
        let dataplane = status.dataplane
        let repair = dataplane.lastRepairSeconds.map { "repaired \(shortAge($0)) ago" } ?? "never repaired"
        let version = snapshot.version?.version
        var figures = [
            figure(
                "Subnet", status.lease?.description ?? "none",
                own.map { "\($0.leaseClass.words), held for \(shortAge($0.tenureSeconds))" } ?? status.state.rawValue),
            figure("Backend", status.chosenBackend.rawValue, dataplane.encryption ?? ""),
            figure(
                "Version", version.map(shortVersion) ?? "unknown", "cluster \(status.cluster.cut(64))", title: version),
            figure(
                "Routes", dataplane.inSync ? "as planned" : "not as planned", "\(dataplane.desired) entries, \(repair)"),
            figure("Store", status.store.problem == nil ? "healthy" : "failing", "\(status.store.writes) writes"),
        ]
        if let uplink = status.uplink {
            figures.append(figure("Uplink", uplink.usage?.words ?? "being measured", metering(uplink)))
        }
        return "<dl class=\"figures\">\(figures.joined())</dl>\(notes(status))\(status.guests.map(guests) ?? "")"
    }

    private static func metering(_ uplink: UplinkInfo) -> String {
        if let obstacle = uplink.obstacle { return "--metered has no effect: \(obstacle.words)" }
        guard let contact = uplink.contact else { return "feltd's own bytes" }
        let excess = uplink.excess.map { "; \($0.words)" } ?? ""
        guard uplink.contactAnswers == true else { return "metered; its contact \(contact) does not answer\(excess)" }
        return "metered; its contact is \(contact)\(excess)"
    }

    private static func guests(_ guests: GuestsInfo) -> String {
        let devices = guests.devices.map { ($0.name, $0.address?.description ?? "none", "the device \($0.words)") }
        let clients = guests.clients.map {
            ($0.name, "\($0.address)", $0.outdated ? "a client that needs a new configuration" : "a client")
        }
        let suspended = Set(guests.suspended)
        let rows = (devices + clients).map { name, address, target in
            let words = (suspended.contains(name) ? "suspended after a restore: " : "") + target.cut(200)
            return "<tr><td>\(name.html)</td><td class=\"subnet\">\(address.html)</td><td>\(words.html)</td></tr>"
        }
        return """
            <table><thead><tr><th scope="col">Guest</th><th scope="col">Address</th><th scope="col">Leads to</th></tr>\
            </thead><tbody>\(rows.joined())</tbody></table>\(guests.problem.map { note($0.cut(400).html) } ?? "")
            """
    }

    private static func figure(_ name: String, _ value: String, _ detail: String, title: String? = nil) -> String {
        "<div\(tooltip(title))><dt>\(name)</dt><dd><b>\(value.html)</b><small>\(detail.cut(300).html)</small></dd></div>"
    }

    /// Lists the problems that the data plane and the store report.
    private static func notes(_ status: StatusInfo) -> String {
        var notes = status.store.problem.map { ["store \(status.store.path): \($0)"] } ?? []
        notes += status.dataplane.failures.map { "\($0.subject): \($0.message)" }
        notes += (status.dataplane.notes ?? []).filter { $0.subject == .filter }.map { "The filter \($0.message)" }
        notes += status.dataplane.skipped.map { "\($0.subject) is left out: \($0.message)" }
        guard !notes.isEmpty else { return "" }
        let rest = "\(notes.count - maxNotes) more: <code>leasectl status</code> shows them."
        return "<ul class=\"notes\">\(notes.prefix(maxNotes).map { "<li>\($0.cut(400).html)</li>" }.joined())</ul>"
            + (notes.count > maxNotes ? note(rest) : "")
    }
}

/// The events since felt-web's start, the newest first.
enum EventList {
    static func html(_ events: [EventInfo]) -> String {
        guard !events.isEmpty else {
            return note("Nothing has happened since felt-web started.")
        }
        let items = events.map { event in
            let message = event.kind == .memberUnreachable ? event.message.inPageWords : event.message
            return """
                <li><time>\(age(event.ageSeconds ?? 0))</time>\
                <span class="kind \(event.kind.severity.rawValue)" title="\(event.kind.rawValue.cut(40).html)"></span>\
                <span class="text">\(message.cut(300).html)</span></li>
                """
        }
        return "<ol class=\"events\">\(items.joined())</ol>"
    }
}
