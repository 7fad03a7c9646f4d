internal import ControlAPI

/// The table of machines, those with problems first.
enum MachineTable {
    static let maxRows = 1_000

    static func html(_ fleet: Fleet) -> String {
        let all = fleet.rowsByHealth.distinct
        guard !all.isEmpty else { return note("No machine is known yet.") }
        let hasGroups = all.contains { $0.groups != nil }
        let head = headings(
            ["Machine", "State", "Path from here", "Encryption", "Its own paths"] + (hasGroups ? ["Groups"] : [])
                + ["Release", "Subnet", "Problems"])
        let rows = all.prefix(maxRows).map { line($0, hasGroups: hasGroups) }
        let rest = "\(all.count - maxRows) more: <code>leasectl status --all</code> shows them."
        return "<table class=\"machines\">\(head)<tbody>\(rows.joined())</tbody></table>"
            + (all.count > maxRows ? note(rest) : "")
    }

    private static func line(_ row: MachineRow, hasGroups: Bool) -> String {
        let name = row.health.icon(isSelf: row.isSelf) + row.label.cut(75).html + (row.isAdmin ? aside("admin") : "")
        let subnets = row.lease.map { "\($0.subnet)" + ($0.ipv6Subnet.map { aside("\($0)") } ?? "") }
        let claim = row.lease.map { "\($0.leaseClass.words), held for \(shortAge($0.tenureSeconds))" }
        let cells = [
            cell("node", name, title: row.address),
            cell("state", row.health.rawValue + state(row)),
            path(row),
            cell("encryption", row.encryptionWords, title: row.lease?.wireGuard.map(traffic)),
            cell("paths", row.report?.paths == nil ? "-" : row.pathCountWords.html + age(row)),
            hasGroups ? cell("groups", row.groupWords.cut(200).html) : "",
            cell("release", (row.release ?? "-").cut(64).html),
            cell("subnet", subnets ?? "-", title: claim),
            cell("problems", row.problemWords.cut(400).html),
        ]
        return
            "<tr class=\"\(row.classes)\" data-node=\"\(row.nodeID.rawValue.html)\" data-address=\"\(row.address.html)\">"
            + cells.joined(separator: " ") + "</tr>"
    }

    private static func age(_ row: MachineRow) -> String { row.reportAgeWords.map { aside("reported \($0)") } ?? "" }

    /// What gossip adds to the health.
    private static func state(_ row: MachineRow) -> String {
        [.alive, .unreachable, .left].contains(row.liveness) ? "" : aside(row.liveness.words.cut(24))
    }

    private static func path(_ row: MachineRow) -> String {
        guard let path = row.path else { return cell("path", row.isSelf ? "<small>this machine</small>" : "-") }
        // Its routes stay, so its containers may still be reached.
        guard path.cause != .down else { return cell("path", "unknown", title: path.details) }
        guard path.kind != .missing else { return cell("path missing", "no path", title: path.details) }
        let roundTrip = row.roundTripMilliseconds.map { aside(milliseconds($0)) } ?? ""
        return cell("path", path.words.cut(40).html + roundTrip, title: path.details)
    }

    private static func traffic(_ peer: WireGuardPeerInfo) -> String {
        let handshake = peer.handshakeSeconds.map { "handshake \(shortAge($0)) ago" } ?? "no handshake"
        return "WireGuard: \(handshake), \(peer.receivedBytes) bytes in, \(peer.sentBytes) out"
    }

    /// A phone leaves out the cells that have only a dash.
    private static func cell(_ name: String, _ html: String, title: String? = nil) -> String {
        let tooltip = title.map { " title=\"\($0.cut(300).html)\"" } ?? ""
        return html == "-" ? "<td class=\"empty\">–</td>" : "<td class=\"\(name)\"\(tooltip)>\(html)</td>"
    }
}
