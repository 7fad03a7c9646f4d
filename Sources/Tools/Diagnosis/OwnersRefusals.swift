internal import Addressing
internal import ControlAPI
internal import Dataplane

extension Facts {
    private static let maxNamedRules = 8

    /// doctor's test packets find only a rule that stops all of them. So it also reads the owner's rules.
    mutating func readOwnersRefusals() {
        guard let network, let ownSubnet else { return }
        let bridges = addresses.filter { ownSubnet.contains($0.block) }.map(\.device)
        let devices = (status?.guests?.devices ?? []).compactMap { try? AnyIPAddress(parsing: $0.target) }
        let ipv6Network = ipv6 == nil ? nil : status?.pool.ipv6Network.flatMap { try? AnyIPBlock(parsing: $0) }
        do {
            for block in [AnyIPBlock(network), ipv6Network].compactMap(\.self) {
                let cluster = OwnersRefusal.Cluster(
                    network: block, tunnels: tunnels.compactMap(\.device), bridges: bridges, devices: devices)
                ownersRefusals += try OwnersRefusal.read(for: cluster)
            }
        } catch {
            unknown.append(.init(what: "your rules in iptables", reason: "\(error)"))
        }
    }

    /// The rules are the owner's decision, and no fault.
    var notesOnOwnersRefusals: [String] {
        let rules = ownersRefusals.filter(\.isBetweenMembers) + ownersRefusals.filter { !$0.isBetweenMembers }
        let notes = rules.prefix(Self.maxNamedRules).map { rule in
            let reach = rule.isBetweenMembers ? "also between members" : "with an end outside the cluster"
            return "your rule `\(rule.command)` stops the containers' packets that it matches, \(reach)"
        }
        let more = rules.count - notes.count
        return notes + (more > 0 ? ["\(more) more of your rules may stop them; `iptables-save` shows all"] : [])
    }
}
