internal import Addressing
internal import ControlAPI
internal import Gossip
internal import Inspection
internal import LeaseLedger
internal import Names
internal import Node
internal import Routing

/// Answers clients' requests about names.
struct NameOperations: Sendable {
    let daemon: Daemon

    /// A page ends with the machine that makes it this long.
    private static let pageLength = 200

    func list(_ selection: NameSelection) async throws -> NamePage {
        let suffix = try status().suffix
        let directory = try await directory()
        let listings = directory.listings.sorted { $0.key < $1.key }
        let first = selection.from.flatMap { NodeID(hexadecimal: $0) }
        guard first != nil || selection.from == nil else {
            throw ControlError(.badRequest, "\"from\" must be the \"next\" of an earlier answer")
        }
        let (members, wanted) = (await daemon.node.gossip.members, selection.name.map { NameLabel($0) })
        var page = NamePage()
        for (node, listing) in listings where node >= first ?? node {
            guard page.names.count < Self.pageLength else {
                page.next = node.description
                break
            }
            let domain = listing.label.map { "\($0).\(suffix)" } ?? suffix
            let liveness = node == daemon.nodeID ? .alive : ClusterView.liveness(members[node])
            let entries = listing.entries.filter { wanted == nil || wanted == $0.label }
            let groups = listing.machine.groups
            for entry in entries where selection.address == nil || selection.address == "\(entry.address)" {
                var info = NameInfo(
                    name: "\(entry.label)", fullName: "\(entry.label).\(domain)", address: entry.address,
                    node: listing.machine.name, nodeID: node.identifier, liveness: liveness,
                    guest: entry.guest.map { NameInfo.Guest(rawValue: $0.rawValue) },
                    hasSubdomains: entry.hasSubdomains && listing.label != nil)
                info.shared = entry.isShared || entry.guest != nil ? true : nil
                info.groupNames = groups.isEmpty ? nil : groups.map { "\(entry.label).\($0).\(suffix)" }
                for name in listing.scopes.map({ ScopedName(entry.label, in: $0) }) {
                    guard let reason = directory.reason(against: node, for: name, suffix: suffix) else { continue }
                    info.unanswered = (info.unanswered ?? [:]).merging(["\(name).\(suffix)": reason]) { $1 }
                }
                page.names.append(info)
            }
        }
        return page
    }

    /// Starts to divert queries. The status shows when that is done.
    func serve() async throws -> NamesStatus {
        let status = try status()
        // The thread reports a failure.
        try? daemon.context.names.makeServersFiles()
        await daemon.feed(.routing(.namePort(status.port)))
        return await status.with(daemon.node.routing.reconciler.firewall)
    }

    private func status() throws(ControlError) -> NamesStatus {
        guard let status = daemon.context.names.status else { throw .namesAreOff }
        return status
    }

    /// The saved lists are read just after the node has become ready.
    private func directory() async throws -> NameDirectory {
        for _ in 0..<100 {
            if let directory = daemon.context.names.directory { return directory }
            try await Task.sleep(for: .milliseconds(20))
        }
        throw ControlError(.unavailable, "feltd knows no names before it is ready; see `leasectl status`")
    }
}
