internal import Addressing
internal import Dataplane
internal import Problems

/// Packets that Felt's own filter has dropped. That is no fault, unless they were meant to pass. The keys are those of
/// `leasectl doctor -o json`.
package struct DroppedPackets: Encodable, Sendable {
    /// The counter's name in Felt's nftables table.
    package let id: String
    package let packets: UInt64
    package let what: String
    package let fix: String

    package var sentence: String {
        let isTunnelled = [.strangers, .misdirected].contains(PacketFilter.Drop(rawValue: id))
        return "Dropped \(packets) \(isTunnelled ? "tunnel " : "")\(packets == 1 ? "packet" : "packets") \(what)."
    }

    static func all(in network: IPv4Block, for shell: OperatorShell, isManaged: Bool) -> [DroppedPackets] {
        let counts = (try? FirewallDriver.drops(in: network, of: shell.instance)) ?? [:]
        return PacketFilter.Drop.allCases.compactMap { reason in
            guard let packets = counts[reason], packets > 0 else { return nil }
            let allowing = "start feltd with --allow-from CIDR, which opens all containers here to those addresses"
            let (what, fix) =
                switch reason {
                case .strangers:
                    (
                        "from non-members or with a spoofed source address",
                        "join the sender to the cluster; or \(allowing)"
                    )
                case .misdirected:
                    (
                        "that members sent to addresses outside this machine's subnet",
                        "start feltd with --no-tunnel-filter, which opens this machine's containers and LAN to "
                            + "every host that can reach it"
                    )
                case .outsiders:
                    ("that hosts outside the cluster, or other networks here, sent to containers", allowing)
                case .cleartext:
                    ("that would have travelled unencrypted", "start the other machine with --require-encryption, too")
                case .transit:
                    (
                        "that other hosts tried to route through this machine",
                        Fix.run(
                            "sysctl -w net.ipv4.ip_forward=1",
                            note: "the machine then routes for other hosts; for IPv6, start feltd with --ip-forward"
                        ).text(for: shell)
                    )
                }
            // Allow rules depend on the filter.
            let liftsFilter = isManaged && [.strangers, .misdirected, .outsiders].contains(reason)
            let instead =
                "on the admin, make both ends members with `leasectl invite`, and add a rule with `leasectl allow`"
                + (reason == .outsiders ? "; or \(allowing), whatever the rules say" : "")
            return DroppedPackets(id: reason.rawValue, packets: packets, what: what, fix: liftsFilter ? instead : fix)
        }
    }
}
