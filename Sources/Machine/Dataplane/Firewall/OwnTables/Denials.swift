package import Addressing
internal import Glibc
package import Netlink

/// The packets that the allow rules have dropped lately. The kernel notes them in a set for each family, in the allow
/// rules' table, so they cost feltd nothing.
package struct Denials: Sendable {
    package struct Entry: Hashable, Sendable {
        package var source: AnyIPAddress
        package var destination: AnyIPAddress
        package var protocolNumber: UInt8
        /// Nil for a protocol that has none.
        package var port: UInt16?
        package var packets: UInt64 = 1
        /// The time since the last packet.
        package var age = Duration.zero

        package init(source: AnyIPAddress, destination: AnyIPAddress, protocolNumber: UInt8, port: UInt16?) {
            self.source = source
            self.destination = destination
            self.protocolNumber = protocolNumber
            self.port = port
        }
    }

    package private(set) var entries: [Entry] = []
    /// Whether a set has no room left, so that further denials go unnoted.
    package private(set) var isFull = false

    static let chainName = "noting"
    private static let maxEntries = 4_096
    private static let seconds = 600
    /// TCP, UDP and SCTP. By number, because nft looks the names up in /etc/protocols.
    private static let protocolsWithPorts: [UInt8] = [6, 17, 132]

    private static func set(of family: IPFamily) -> String { "denials_\(family.keyword)" }

    /// The set declares the counter too: otherwise nft 0.9.8 crashes when it loads a saved ruleset with elements.
    static func declaration(in family: IPFamily) -> String {
        let address = family == .v4 ? "ipv4_addr" : "ipv6_addr"
        return "set \(set(of: family)) { type \(address) . \(address) . inet_proto . inet_service; "
            + "flags dynamic,timeout; size \(maxEntries); timeout \(seconds)s; counter; }"
    }

    /// The chain that notes a packet, and returns it. It must not hold the verdict, because a full set ends a rule.
    static func chain(in families: [IPFamily]) -> TableContents.Chain {
        // A server's segments for a connection that this machine has forgotten need no rule.
        let strays = [
            "tcp flags & (syn | ack) != syn ct state invalid,new,untracked return",
            "meta l4proto 6 ct direction reply return",
        ]
        let protocols = protocolsWithPorts.map(\.description).joined(separator: ", ")
        // A protocol without ports gives its first two bytes, which in ICMP are the same for all pings.
        let updates = families.flatMap { family in
            let ip = family.keyword
            return [("", "dport"), ("!= ", "sport")].map { relation, port in
                "meta l4proto \(relation){ \(protocols) } update @\(set(of: family)) "
                    + "{ \(ip) saddr . \(ip) daddr . meta l4proto . th \(port) counter }"
            }
        }
        return TableContents.Chain(name: chainName, rules: strays + updates)
    }

    /// Reads the sets. Without a table that restricts, nothing is denied.
    /// - Returns: nil if the kernel has refused the sets, or an earlier release has written the table.
    package static func read(of instance: Instance, in network: IPv4Block) throws(NetlinkError) -> Denials? {
        let name = AccessTableDriver.table(of: instance, network)
        let table = FirewallTable(family: FirewallTable.bothFamilies, name: name)
        var denials = Denials()
        guard !FirewallTable.isUnsupported,
            try FirewallTable.allChains().contains(where: { $0.table == table && $0.name == AccessRules.denyingChain })
        else { return denials }
        for family in IPFamily.allCases {
            do {
                let elements = try table.countedElements(of: set(of: family))
                denials.entries += elements.compactMap { entry($0, in: family) }
                if elements.count >= maxEntries { denials.isFull = true }
            } catch {
                guard error.code == ENOENT else { throw error }
                // Only a machine with IPv6 has the second set.
                if family == .v4 { return nil }
            }
        }
        return denials
    }

    private static func entry(_ element: CountedElement, in family: IPFamily) -> Entry? {
        let (key, length) = (element.key, family.bitWidth / 8)
        guard key.count == 2 * length + 8, let source = AnyIPAddress(networkBytes: key[..<length]),
            let destination = AnyIPAddress(networkBytes: key[length..<2 * length])
        else { return nil }
        let number = key[2 * length]
        let port = UInt16(key[2 * length + 4]) << 8 | UInt16(key[2 * length + 5])
        var entry = Entry(
            source: source, destination: destination, protocolNumber: number,
            port: protocolsWithPorts.contains(number) ? port : nil)
        entry.packets = element.packets
        entry.age = max(.zero, .seconds(seconds) - element.timeLeft)
        return entry
    }
}
