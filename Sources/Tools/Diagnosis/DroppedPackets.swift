internal import Addressing
internal import ControlAPI
internal import Dataplane

/// Packets that Felt's own filter has dropped. That is no fault, unless they were meant to pass. The keys are those of
/// `leasectl doctor -o json`.
package struct DroppedPackets: Encodable, Sendable {
    /// The counter's name in Felt's nftables table.
    package let id: String
    package let packets: UInt64
    package let what: String
    package let fix: String

    static func all(in network: IPv4Block, for shell: OperatorShell, isManaged: Bool) -> [DroppedPackets] {
        let counts = (try? FirewallKeeper.drops(in: network, of: shell.instance)) ?? [:]
        return PacketFilter.Drop.allCases.compactMap { reason in
            guard let packets = counts[reason], packets > 0 else { return nil }
            let flags = "start feltd with --allow-from CIDR, or with --no-tunnel-filter"
            let (what, fix) =
                switch reason {
                case .strangers: ("that a machine tunnels here without being a member, or with another's source", flags)
                case .misdirected: ("that members route through this machine", "start feltd with --no-tunnel-filter")
                case .outsiders: ("that hosts outside the cluster send to containers", flags)
                case .cleartext:
                    ("that would travel unencrypted", "start the other node with --require-encryption, too")
                case .transit:
                    (
                        "that other hosts route through this machine",
                        Cure.run("sysctl -w net.ipv4.ip_forward=1", note: "for IPv6, start feltd with --ip-forward")
                            .text(for: shell)
                    )
                }
            // Allow rules depend on the filter.
            let liftsFilter = isManaged && [.strangers, .misdirected, .outsiders].contains(reason)
            let instead =
                "on the admin, make both ends members with `leasectl invite`, and add a rule with `leasectl allow`"
                + (reason == .outsiders ? "; or admit a host without any rule by --allow-from CIDR" : "")
            return DroppedPackets(id: reason.rawValue, packets: packets, what: what, fix: liftsFilter ? instead : fix)
        }
    }
}
