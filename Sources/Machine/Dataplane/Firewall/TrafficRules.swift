package import Addressing

/// The rules for the traffic of containers and of WireGuard, as our own nftables table. It is replaced atomically. A
/// drop in another table is final; `RuntimeRules` handles those.
package struct TrafficRules: Hashable, Sendable {
    package var network: IPv4Block
    /// Nil for an observer.
    package var ownSubnet: IPv4Block?
    /// --ip-masq, with flannel's meaning: traffic within the cluster keeps its source address, and traffic that leaves
    /// the cluster gets the machine's. Multicast, and packets that another program has marked with 0x4000, are not
    /// changed.
    package var masquerades = true
    /// Whether peers see containers by their own addresses even if a runtime masquerades everything that leaves its
    /// bridge. The first chain that sets a connection's source address decides, and this one sets the address that it
    /// already has.
    package var keepsSources = false
    /// An interface from which packets in the name of this machine's containers are dropped. firewalld trusts the
    /// containers by their addresses, which others could forge.
    package var guardedInterface: String?
    /// Nil if WireGuard has a port of its own, or is not used.
    package var sharedPort: SharedPort?

    /// Gossip and WireGuard use one UDP port towards peers, so that a router needs one mapping for both, and a firewall
    /// one rule. Bytes 2 to 4 are zero in WireGuard's packets, and never in gossip's. Other
    /// firewalls see only the shared port: incoming packets are changed after them, outgoing ones before them.
    package struct SharedPort: Hashable, Sendable {
        package var port: UInt16
        /// The port of the WireGuard device.
        package var wireGuard: UInt16

        package init(_ port: UInt16, wireGuard: UInt16) { (self.port, self.wireGuard) = (port, wireGuard) }
    }

    var isEmpty: Bool { !text(of: "").contains("chain") }

    /// The input for `nft -f -`. It replaces an existing table.
    func script(for table: String) -> String { Self.removal(of: table) + "\n" + text(of: table) }

    /// In the format in which nft prints it.
    func text(of table: String) -> String {
        var text = "table ip \(table) {\n"
        if keepsSources, let ownSubnet {
            text += """
                    chain sources {
                        type nat hook postrouting priority srcnat - 1; policy accept;
                        ip saddr \(ownSubnet) ip daddr \(network) ip daddr != \(ownSubnet) snat to ip saddr
                    }

                """
        }
        if let guardedInterface, let ownSubnet {
            text += """
                    chain forged {
                        type filter hook prerouting priority raw; policy accept;
                        iifname "\(guardedInterface)" ip saddr \(ownSubnet) drop
                    }

                """
        }
        if let sharedPort {
            text += """
                    chain wireguard_in {
                        type filter hook input priority security; policy accept;
                        udp dport \(sharedPort.port) @th,72,24 0x0 udp dport set \(sharedPort.wireGuard)
                    }

                    chain wireguard_out {
                        type filter hook output priority raw; policy accept;
                        udp sport \(sharedPort.wireGuard) udp sport set \(sharedPort.port) comment "for \(network) only"
                    }

                """
        }
        if masquerades, let ownSubnet {
            text += """
                    chain postrtg {
                        type nat hook postrouting priority srcnat; policy accept;
                        meta mark & 0x00004000 == 0x00004000 return
                        ip saddr \(ownSubnet) ip daddr \(network) return
                        ip saddr \(network) ip daddr \(ownSubnet) return
                        ip saddr != \(network) ip daddr \(ownSubnet) return
                        ip saddr \(network) ip daddr != 224.0.0.0/4 masquerade fully-random
                        ip saddr != \(network) ip daddr \(network) masquerade fully-random
                    }

                """
        }
        return text + "}\n"
    }

    /// The script that removes the table. It adds the table first, because deleting a missing one is an error.
    package static func removal(of table: String) -> String { "add table ip \(table)\ndelete table ip \(table)\n" }
}
