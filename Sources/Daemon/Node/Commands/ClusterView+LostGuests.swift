internal import Access
internal import Addressing
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Names
internal import Routing

/// Clients and devices are one machine's state, so the roster does not know them. They still end with its membership.
extension ClusterView {
    /// Returns a phrase for each client and device that a change of the roster cuts off, with the command that restores
    /// it.
    /// - Parameter roster: after the change.
    func guestsCutOff(by difference: RosterDifference, in roster: Roster) -> [String] {
        let departed = difference.cutOff.filter { !$0.isVacancy }.flatMap { guestsLost(with: $0, in: roster) }
        // A client's configuration names the subnet. A device keeps working at its new address.
        let moved = difference.moves.flatMap { move in
            (publishedGuests(of: move.node) ?? []).filter { $0.kind == .client }.map { client in
                "the client \(client.name) of \(name(of: move.node)) is cut off; there: \(Self.renewal(of: client.name))"
            }
        }
        return departed + moved
    }

    private func guestsLost(with node: NodeID, in roster: Roster) -> [String] {
        let machine = gossip.ledger?.table[node]?.record.name ?? roster.removal(of: node)?.name ?? name(of: node)
        let successor = roster.successor(of: node)
        if successor == nodeID, gossip.access?.previousSelf == node {
            // This disk has their list, but a client knows its machine by a key of the previous identity.
            return routing.guests.clients.map { "the client \($0.name) is cut off; here: \(Self.renewal(of: $0.name))" }
        }
        let heir = successor.map { $0.isVacancy ? "the new \(machine)" : name(of: $0) }
        let place = successor == nodeID ? "here" : "on \(heir ?? "a member")"
        guard let guests = publishedGuests(of: node) else {
            guard successor != nil, gossip.ledger?.table[node]?.record.guestMark != 0 else { return [] }
            return [
                "any clients and devices that \(machine) had are cut off, and this machine has no list of them; add each "
                    + "again \(place): leasectl client add NAME, or leasectl device add NAME ADDRESS PORTS"
            ]
        }
        return guests.map { name, kind in
            let command = kind == .client ? "leasectl client add \(name)" : "leasectl device add \(name) ADDRESS PORTS"
            return "the \(kind.rawValue) \(name) of \(machine) is cut off; to keep it, run \(place): \(command)"
        }
    }

    /// Returns the clients and devices in a machine's list of names, or nil if this node lacks that list.
    private func publishedGuests(of node: NodeID) -> [(name: NameLabel, kind: NameList.GuestKind)]? {
        guard let listing = readings.directory?.listings[node], !listing.machine.subnets.isEmpty else { return nil }
        return listing.entries.compactMap { entry in entry.guest.map { (entry.label, $0) } }
    }

    private static func renewal(of client: some CustomStringConvertible) -> String {
        "leasectl client remove \(client); leasectl client add \(client)"
    }
}
