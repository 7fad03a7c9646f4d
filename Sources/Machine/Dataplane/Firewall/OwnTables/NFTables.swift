internal import Addressing
internal import Netlink

/// The contents of a network's nftables table, in nft's syntax.
///
/// Each rule has a comment with the network and a hash of its text, and a table is checked by these comments.
struct TableContents: Equatable {
    struct Chain: Equatable {
        var name: String
        /// Type, hook and priority. Nil for a chain to which others lead.
        var hook: String?
        var rules: [String]
        /// Whether some release of nft encodes its rules wrongly, so that they are written again over netlink.
        var distrustsNFT = false
        /// Descriptions of the chain's first rules, for an operator who lists them. Each begins its rule's comment.
        var notes: [String] = []
        /// Whether its rules may follow in a later transaction, because the table allows less while the chain is empty.
        var mayLoadLater = false
    }

    /// The elements of sets in nft's syntax, by the set's name.
    typealias Elements = [String: [String]]

    var network: IPv4Block
    var counters: [String] = []
    var sets: [MemberSets.Name] = []
    /// The families that have a set of `Denials`. Only nft writes these.
    var denials: [IPFamily] = []
    var chains: [Chain] = []
    var family = "ip"

    /// Whether the table has the set of `TrustedBridges`.
    var listsBridges: Bool {
        let reference = "@\(TrustedBridges.set)".utf8
        return chains.contains { $0.rules.contains { $0.utf8.contains(reference) } }
    }

    /// Whether the table has the set in which `OtherNetworkRules` remember dropped sources.
    private var listsDropped: Bool { sets.contains(.containers) }

    /// The input for `nft -f -`. It replaces an existing table atomically, and adds the table first because deleting a
    /// missing one is an error.
    func script(for table: String, elements: Elements = [:]) -> String {
        "add table \(family) \(table)\ndelete table \(family) \(table)\n" + definition(of: table, elements: elements)
    }

    /// Writes the table atomically, or in parts if it is too large for that. Deleting one makes nft wait 20 ms for the
    /// kernel, so a new table is only added.
    /// - Parameters:
    ///   - bridges: the trusted ones.
    ///   - members: the elements of `sets`.
    ///   - timeout: see `FirewallCommand.run`.
    func load(as table: String, bridges: [String] = [], members: Elements = [:], timeout: Duration? = nil)
        throws(FirewallError)
    {
        var elements = members
        elements[TrustedBridges.set] = bridges.map { "\"\($0)\"" }
        let text = exists(table) ? script(for: table, elements: elements) : definition(of: table, elements: elements)
        do {
            _ = try FirewallCommand.run(["nft", "-f", "-"], text, timeout: timeout)
        } catch {
            guard error.isTooLarge, chains.contains(where: \.mayLoadLater) else { throw error }
            var first = self
            first.chains = chains.map { $0.mayLoadLater ? Chain(name: $0.name, rules: []) : $0 }
            try first.load(as: table, bridges: bridges, members: members, timeout: timeout)
            return try fill(chains.filter(\.mayLoadLater)[...], in: table)
        }
        // If the kernel refuses this, nft's encoding is better than none.
        for chain in chains where chain.distrustsNFT { try? rewrite(chain, in: table) }
    }

    /// Adds the rules of empty chains, and halves each transaction that is too large.
    private func fill(_ empty: ArraySlice<Chain>, in table: String) throws(FirewallError) {
        let part = TableContents(network: network, chains: Array(empty), family: family)
        do {
            try FirewallCommand.apply(part.definition(of: table))
        } catch {
            guard error.isTooLarge, empty.count > 1 else { throw error }
            try fill(empty.prefix(empty.count / 2), in: table)
            try fill(empty.dropFirst(empty.count / 2), in: table)
        }
    }

    private func rewrite(_ chain: Chain, in table: String) throws(TableDraft.Failure) {
        var draft = TableDraft(FirewallTable(family: number, name: table), replaces: false)
        draft.flushChain(chain.name)
        for (rule, comment) in zip(chain.rules, comments(of: chain)) {
            try draft.addRule(rule, to: chain.name, comment: comment)
        }
        try draft.write()
    }

    /// Writes the table atomically over netlink. Its sets must hold single addresses.
    func write(as table: String, bridges: [String] = [], with elements: (MemberSets.Name) -> [AnyIPAddress])
        throws(TableDraft.Failure)
    {
        var draft = TableDraft(FirewallTable(family: number, name: table), replaces: exists(table))
        for counter in counters { draft.addCounter(counter) }
        for set in sets { draft.addSet(set.rawValue, of: elements(set), in: ipFamily ?? .v4) }
        if listsBridges { draft.addSet(TrustedBridges.set, ofInterfaces: bridges) }
        if listsDropped {
            draft.addExpiringSet(
                OtherNetworkRules.droppedSet, in: ipFamily ?? .v4, size: OtherNetworkRules.maxDropped,
                seconds: OtherNetworkRules.droppedSeconds)
        }
        for chain in chains { try draft.addChain(chain.name, hook: chain.hook) }
        for chain in chains {
            for (rule, comment) in zip(chain.rules, comments(of: chain)) {
                try draft.addRule(rule, to: chain.name, comment: comment)
            }
        }
        try draft.write()
    }

    /// The table's address family. Nil for a table of both families.
    private var ipFamily: IPFamily? { IPFamily.allCases.first { $0.keyword == family } }
    private var number: UInt8 { ipFamily.map { UInt8($0.number) } ?? FirewallTable.bothFamilies }

    /// Whether the kernel has the table. Also true if the kernel gives no answer.
    private func exists(_ table: String) -> Bool {
        (try? FirewallTable.all())?.contains { $0.family == number && $0.name == table } ?? true
    }

    /// The elements stand inside their sets. For `add element`, nft would first fetch those of all programs' sets.
    private func definition(of table: String, elements: Elements = [:]) -> String {
        func set(_ name: String, of key: String) -> String {
            let list = elements[name, default: []].joined(separator: ", ")
            return "set \(name) { typeof \(key);\(list.isEmpty ? "" : " elements = { \(list) };") }"
        }
        var lines = ["table \(family) \(table) {"] + counters.map { "counter \($0) { }" }
        lines += sets.map { set($0.rawValue, of: $0.key(in: ipFamily ?? .v4)) } + denials.map(Denials.declaration)
        // With `type ifname`, nft 1.1.3 writes a set on which an older nft or firewalld crashes.
        if listsBridges { lines.append(set(TrustedBridges.set, of: "iifname")) }
        if listsDropped {
            let limits = "size \(OtherNetworkRules.maxDropped); timeout \(OtherNetworkRules.droppedSeconds)s;"
            lines.append(
                "set \(OtherNetworkRules.droppedSet) { typeof \(family) saddr; flags dynamic,timeout; \(limits) }")
        }
        for chain in chains {
            lines.append("chain \(chain.name) {")
            if let hook = chain.hook { lines.append("    type \(hook); policy accept;") }
            lines += zip(chain.rules, comments(of: chain)).map { "    \($0) comment \"\($1)\"" } + ["}"]
        }
        return lines.joined(separator: "\n    ") + "\n}\n"
    }

    func matches(_ listing: TableListing) -> Bool {
        let rules = Dictionary(grouping: listing.rules, by: \.chain)
        return !listing.table.hasFlags && listing.chains.count == chains.count
            && listing.chains.allSatisfy { !$0.dropsByDefault }
            && chains.allSatisfy { (rules[$0.name] ?? []).map { $0.comment ?? "" } == comments(of: $0) }
    }

    private func comments(of chain: Chain) -> [String] {
        chain.rules.enumerated().map { index, rule in
            // FNV-1a.
            let hash = "\(chain.hook ?? "") \(rule)".utf8.reduce(UInt32(0x811C_9DC5)) {
                ($0 ^ UInt32($1)) &* 0x0100_0193
            }
            let note = index < chain.notes.count ? chain.notes[index] + "; " : ""
            return "\(note)for \(network) #\(hash.hexadecimal)"
        }
    }
}

extension [TableContents.Chain] {
    /// Puts the rules of one base chain before those of another on the same hook, if both exist. Each base chain costs
    /// every packet some time. The first must accept nothing, or its packets would skip the second one's rules.
    func merging(_ first: String, into second: String) -> Self {
        guard let from = firstIndex(where: { $0.name == first }), let to = firstIndex(where: { $0.name == second })
        else { return self }
        var chains = self
        chains[to].rules.insert(contentsOf: self[from].rules, at: 0)
        chains.remove(at: from)
        return chains
    }
}

extension IPFamily {
    /// The name of its tables and of its header in nft. "tables" after it names its iptables.
    var keyword: String { self == .v4 ? "ip" : "ip6" }

    var multicast: String { self == .v4 ? "224.0.0.0/4" : "ff00::/8" }

    /// A condition on UDP's header, for a rule that every packet passes. nft would look the protocol up with a call, but
    /// IPv4 has it at a fixed place.
    func quickUDP(_ condition: String) -> String { self == .v4 ? "ip protocol 17 \(condition)" : condition }

    /// The source address within a VXLAN packet. Offsets are bits from the UDP header, which VXLAN's, Ethernet's and the
    /// inner IP header follow (RFC 7348 §5).
    var innerSource: String { self == .v4 ? "@th,336,32" : "@th,304,128" }

    /// The field of a VXLAN packet that says which family it carries, and the value for this one.
    static let innerEtherType = "@th,224,16"
    var etherType: String { self == .v4 ? "0x0800" : "0x86dd" }
}

extension AnyIPBlock {
    /// Returns a fast comparison with this block, to follow `ip saddr` or `ip daddr` in a rule that every packet
    /// passes. nft would load three bytes for a /24, and the kernel's fast path loads only one, two or four.
    func quickMatch(_ relation: String = "==") -> String {
        guard family == .v4, prefixLength == 24 else { return "\(relation) \(self)" }
        return "& \(family.mask(prefixLength)) \(relation) \(base)"
    }

    /// The condition that the source within a VXLAN packet of this family lies in the block.
    var isInnerSource: String {
        prefixLength == 0 ? "" : "\(family.innerSource) & \(family.mask(prefixLength).asNumber) == \(base.asNumber)"
    }

    /// The condition that a VXLAN packet carries a packet for the block, which for IPv6 is a /64 or wider.
    var isInnerDestination: String {
        let field = family == .v4 ? "@th,368,32" : "@th,432,64"
        let isInBlock = "\(field) & \(family.mask(prefixLength).leadingNumber) == \(base.leadingNumber)"
        return "\(IPFamily.innerEtherType) \(family.etherType) \(isInBlock)"
    }
}

extension AnyIPAddress {
    /// The address's first 64 bits as a number. A rule over netlink can compare no more at once.
    var leadingNumber: String { "0x" + networkBytes.prefix(8).map(\.hexadecimal).joined() }

    /// The address as a number, which nft can compare with raw bytes of a packet.
    var asNumber: String { v4.map { "\($0.bits)" } ?? "0x" + networkBytes.map(\.hexadecimal).joined() }
}

extension String {
    /// The start of an interface's name that nft and iptables read as it is. They have no escapes for the rest.
    var plainInterfacePrefix: Substring { prefix { $0.isASCII && $0 > " " && !"\"'\\*+".contains($0) } }

    /// An interface's name in a rule of nft.
    var asInterface: String { plainInterfacePrefix == self ? "\"\(self)\"" : "\"\(plainInterfacePrefix)*\"" }
}

/// A table's chains and rules as the kernel has them, without the elements of sets.
struct TableListing {
    let table: FirewallTable
    let chains: [FirewallTable.Chain]
    let rules: [FirewallTable.Rule]

    /// Reads a table from the kernel. Nil if there is no such table, or no nftables.
    /// - Parameter family: nil for a table of both families.
    static func read(_ name: String, _ family: IPFamily?) throws(FirewallError) -> TableListing? {
        let number = family.map { UInt8($0.number) } ?? FirewallTable.bothFamilies
        guard let table = (try? FirewallTable.all())?.first(where: { $0.family == number && $0.name == name }) else {
            return nil
        }
        do {
            return TableListing(table: table, chains: try table.chains(), rules: try table.rules())
        } catch {
            throw .failed("\(error)")
        }
    }

    /// The network of one of Felt's tables, from the comments of its rules.
    var network: IPv4Block? {
        let words = rules.lazy.compactMap(\.comment).flatMap { $0.split(separator: " ") }
        return words.compactMap { try? IPv4Block(parsing: $0) }.first
    }

    /// Whether the table translates the addresses of devices.
    var hasDevices: Bool { chains.contains { $0.name == GuestRules.deviceChain } }

    func removeTable() throws(FirewallError) {
        do { try table.remove() } catch { throw .failed("\(error)") }
    }
}
