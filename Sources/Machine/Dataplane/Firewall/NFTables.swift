internal import Addressing
internal import FoundationEssentials
internal import Netlink

/// The contents of a network's nftables table, in nft's syntax.
///
/// What nft prints differs between its releases. So each rule has a comment with the network and a hash of its text,
/// and a table is checked by these comments.
struct TableContents {
    struct Chain {
        var name: String
        /// Type, hook and priority. Nil for a chain to which others lead.
        var hook: String?
        var rules: [String]
    }

    var network: IPv4Block
    /// Sets and counters.
    var declarations: [String] = []
    var chains: [Chain] = []
    var family = "ip"

    /// The input for `nft -f -`. It replaces an existing table atomically.
    func script(for table: String) -> String { Self.removal(of: table, family: family) + definition(of: table) }

    /// Writes the table atomically. Deleting one makes nft wait 20 ms for the kernel, so a new table is only added.
    /// - Parameter more: further commands for the same transaction.
    func load(as table: String, with more: String = "") throws(FirewallError) {
        // NFPROTO_INET is 1.
        let number = IPFamily.allCases.first { $0.keyword == family }?.number ?? 1
        let exists = FirewallCommand.hasTable { $0.family == number && $0.name == table }
        try FirewallCommand.apply((exists ? script(for: table) : definition(of: table)) + more)
    }

    private func definition(of table: String) -> String {
        var lines = ["table \(family) \(table) {"] + declarations
        for chain in chains {
            lines.append("chain \(chain.name) {")
            if let hook = chain.hook { lines.append("    type \(hook); policy accept;") }
            lines += zip(chain.rules, comments(of: chain)).map { "    \($0) comment \"\($1)\"" } + ["}"]
        }
        return lines.joined(separator: "\n    ") + "\n}\n"
    }

    /// The script that removes the table. It adds the table first, because deleting a missing one is an error.
    static func removal(of table: String, family: String = "ip") -> String {
        "add table \(family) \(table)\ndelete table \(family) \(table)\n"
    }

    func matches(_ listing: NFTListing) -> Bool {
        let rules = Dictionary(grouping: listing.rules, by: \.chain)
        return !listing.hasFlags && listing.chains.count == chains.count
            && listing.chains.allSatisfy { $0.policy != "drop" }
            && chains.allSatisfy { (rules[$0.name] ?? []).map { $0.comment ?? "" } == comments(of: $0) }
    }

    private func comments(of chain: Chain) -> [String] {
        chain.rules.map { rule in
            // FNV-1a.
            let hash = "\(chain.hook ?? "") \(rule)".utf8.reduce(UInt32(0x811C_9DC5)) {
                ($0 ^ UInt32($1)) &* 0x0100_0193
            }
            return "for \(network) #\(hash.hexadecimal)"
        }
    }
}

extension IPFamily {
    /// The name of its tables and of its header in nft. "tables" after it names its iptables.
    var keyword: String { self == .v4 ? "ip" : "ip6" }

    /// The source address within a VXLAN packet. Offsets are bits from the UDP header, which VXLAN's, Ethernet's and the
    /// inner IP header follow (RFC 7348 §5).
    var innerSource: String { self == .v4 ? "@th,336,32" : "@th,304,128" }
}

extension AnyIPAddress {
    /// As nft compares it with raw bytes of a packet.
    var asNumber: String { v4.map { "\($0.bits)" } ?? "0x" + networkBytes.map(\.hexadecimal).joined() }
}

extension String {
    /// The start of an interface's name that nft and iptables read as it is. They have no escapes for the rest.
    var plainInterfacePrefix: Substring { prefix { $0.isASCII && $0 > " " && !"\"'\\*+".contains($0) } }

    /// An interface's name in a rule of nft.
    var asInterface: String { plainInterfacePrefix == self ? "\"\(self)\"" : "\"\(plainInterfacePrefix)*\"" }
}

/// The output of `nft --json list` (libnftables-json(5)).
struct NFTListing: Decodable {
    struct Chain: Decodable {
        var family: String
        var table: String
        var type: String?
        var hook: String?
        var policy: String?
    }

    struct Rule: Decodable {
        var chain: String
        var comment: String?
        fileprivate var expr: [Statement]
    }

    struct Counter: Decodable {
        var name: String
        var packets: UInt64
    }

    fileprivate struct Statement: Decodable {
        private enum Key: CodingKey { case match, right, prefix, addr, len }

        /// The prefix with which it compares an address.
        var block: IPv4Block?

        init(from decoder: any Decoder) {
            var place = try? decoder.container(keyedBy: Key.self)
            for key in [Key.match, .right, .prefix] {
                place = try? place?.nestedContainer(keyedBy: Key.self, forKey: key)
            }
            guard let base = try? place?.decode(String.self, forKey: .addr),
                let length = try? place?.decode(Int.self, forKey: .len)
            else { return }
            block = try? IPv4Block(parsing: "\(base)/\(length)")
        }
    }

    private struct Object: Decodable {
        struct Table: Decodable {
            /// Any value: its type differs between releases.
            struct Flags: Decodable { init(from _: any Decoder) {} }
            var flags: Flags?
        }

        var table: Table?
        var chain: Chain?
        var rule: Rule?
        var counter: Counter?
    }

    private var nftables: [Object]

    var chains: [Chain] { nftables.compactMap(\.chain) }
    var rules: [Rule] { nftables.compactMap(\.rule) }
    var counters: [Counter] { nftables.compactMap(\.counter) }
    /// Whether the table is dormant, or owned by a process.
    var hasFlags: Bool { nftables.contains { $0.table?.flags != nil } }

    /// The network of one of Felt's tables, or a part of it. Rules of earlier releases have no comments.
    var network: IPv4Block? {
        let words = rules.lazy.compactMap(\.comment).flatMap { $0.split(separator: " ") }
        return words.compactMap { try? IPv4Block(parsing: $0) }.first
            ?? rules.flatMap(\.expr).compactMap(\.block).first
    }

    /// Lists without the elements of sets.
    static func read(_ what: [String]) throws(FirewallError) -> NFTListing { try read(what, as: Self.self) }

    static func read<Form: Decodable>(_ what: [String], as form: Form.Type) throws(FirewallError) -> Form {
        let text = try FirewallCommand.run(["nft", "--json", "--terse", "list"] + what)
        guard let listing = try? JSONDecoder().decode(form, from: Data(text.utf8)) else {
            throw .notUnderstood("nft --json list \(what.joined(separator: " "))")
        }
        return listing
    }
}
