internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health

/// The table of machines, those with problems first.
enum MachineTable {
    static let maxRows = 1_000

    static func html(_ fleet: Fleet) -> String {
        let all = fleet.rowsByHealth.distinct
        guard !all.isEmpty else { return note("No machine is known yet.") }
        let hasGroups = all.contains { $0.groups != nil }
        let head = headings(
            ["Machine", "State", "DNS name and cluster address", "Path from here", "Encryption", "Its own paths"]
                + (hasGroups ? ["Groups"] : []) + ["Version", "Subnet", "Problems"])
        let versions = Set(all.compactMap(\.release))
        let rows = all.prefix(maxRows).map { line($0, versions: versions, hasGroups: hasGroups) }
        let rest = "\(all.count - maxRows) more: <code>leasectl status --all</code> shows them."
        return "<table class=\"machines\">\(head)<tbody>\(rows.joined())</tbody></table>"
            + (all.count > maxRows ? note(rest) : "")
    }

    private static func line(_ row: MachineRow, versions: Set<String>, hasGroups: Bool) -> String {
        let name = row.health.icon(isSelf: row.isSelf) + row.label.cut(75).html + (row.isAdmin ? aside("admin") : "")
        let subnets = row.lease.map { "\($0.subnet)" + ($0.ipv6Subnet.map { aside("\($0)") } ?? "") }
        let claim = row.lease.map { "\($0.leaseClass.words), held for \(shortAge($0.tenureSeconds))" }
        let targets: [String] = [
            row.member?.dnsName.map { "<div class=\"name\">\(copyable($0))</div>" },
            row.member?.machineAddress.map { "<div class=\"address\">\(copyable("\($0)"))</div>" },
        ].compactMap { $0 }
        let cells: [String] = [
            cell("node", name, title: row.address),
            cell("state", row.health.rawValue + state(row)),
            cell("domain", targets.isEmpty ? "-" : targets.joined(separator: " ")),
            path(row),
            encryption(row),
            cell("paths", row.report?.paths == nil ? "-" : row.pathCountWords.html + age(row)),
            hasGroups ? cell("groups", row.groupWords.cut(200).html) : "",
            cell("release", row.release.map { version($0, among: versions) } ?? "-", title: row.release),
            cell("subnet", subnets ?? "-", title: claim),
            cell("problems", row.problemWords.cut(400).html),
        ]
        return
            "<tr class=\"\(row.classes)\" data-node=\"\(row.nodeID.rawValue.html)\" data-address=\"\(row.address.html)\">"
            + cells.joined(separator: " ") + "</tr>"
    }

    private static func age(_ row: MachineRow) -> String { row.reportAgeWords.map { aside("reported \($0)") } ?? "" }

    /// The version's number. If another build in the cluster has the same number, the commit tells them apart.
    private static func version(_ version: String, among versions: Set<String>) -> String {
        let number = shortVersion(version)
        let isAmbiguous = versions.contains { $0 != version && shortVersion($0) == number }
        guard isAmbiguous, version.contains("~"), let commit = version.split(separator: ".").last else {
            return number.html
        }
        return number.html + aside(String(commit).cut(12))
    }

    /// Returns the machine's gossip state if that adds anything to its health.
    private static func state(_ row: MachineRow) -> String {
        [.alive, .unreachable, .left].contains(row.liveness) ? "" : aside(row.liveness.words.cut(24))
    }

    private static func path(_ row: MachineRow) -> String {
        guard let path = row.path else { return cell("path", row.isSelf ? "<small>this machine</small>" : "-") }
        guard path.cause != .down else { return cell("path", path.pageWords, title: path.details) }
        guard path.kind != .missing else { return cell("path missing", "no path", title: path.details) }
        let roundTrip = row.roundTripMilliseconds.map { aside(milliseconds($0)) } ?? ""
        // Behind NAT, this is the router's address. A relayed path's next hop is the relay, which is named already.
        let address = [.lan, .direct].contains(path.kind) ? path.nextHop : nil
        let place = address.map { " <small class=\"hop\">\(copyable("\($0)"))</small>" } ?? ""
        return cell("path", path.words.cut(40).html + roundTrip + place, title: path.details)
    }

    /// Returns the cell for the path's encryption. A machine that is down gets a dash, because its tunnel may be chosen
    /// only when it returns.
    private static func encryption(_ row: MachineRow) -> String {
        let isDown = row.health == .down || row.path?.cause == .down
        return cell("encryption", isDown ? "-" : row.encryptionWords, title: row.lease?.wireGuard.map(traffic))
    }

    private static func traffic(_ peer: WireGuardPeerInfo) -> String {
        let handshake = peer.handshakeSeconds.map { "handshake \(shortAge($0)) ago" } ?? "no handshake"
        return "WireGuard: \(handshake), \(peer.receivedBytes) bytes in, \(peer.sentBytes) out"
    }

    /// A phone leaves out the cells that have only a dash.
    private static func cell(_ name: String, _ html: String, title: String? = nil) -> String {
        html == "-" ? "<td class=\"empty\">–</td>" : "<td class=\"\(name)\"\(tooltip(title))>\(html)</td>"
    }
}
