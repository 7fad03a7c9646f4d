package import Addressing
internal import CNetlink
internal import Glibc

/// The contents of an nftables table, which are written over netlink in one transaction. This needs no nft.
package struct TableDraft {
    /// A part of the table that the kernel may refuse.
    package enum Part: Hashable, Sendable {
        case counters
        case chain(String)
        /// A rule, in nft's syntax.
        case rule(String)
    }

    package struct Failure: Error, CustomStringConvertible {
        package let cause: NetlinkError
        /// The part that the kernel refused. Nil if no single part is at fault.
        package var part: Part?

        /// Whether the kernel lacks a module, was built without it, or does not allow it in a user namespace.
        package var isUnsupported: Bool { [ENOENT, EOPNOTSUPP, EPERM].contains(cause.code) }
        package var description: String { cause.description }
    }

    private let table: FirewallTable
    private var requests: [(request: TableRequest, part: Part?)] = []

    /// NF_INET_* (linux/netfilter.h).
    private static let hooks = ["prerouting", "input", "forward", "output", "postrouting"]
    /// nft(8), "Standard priority names".
    private static let priorities = [
        "raw": -300, "mangle": -150, "dstnat": -100, "filter": 0, "security": 50, "srcnat": 100,
    ]

    /// - Parameter replaces: whether the table exists and its contents are removed.
    package init(_ table: FirewallTable, replaces: Bool) {
        self.table = table
        if replaces { add(NFT_MSG_DELTABLE, []) }
        add(NFT_MSG_NEWTABLE, [])
    }

    /// Removes the table again, so that writing the draft only tries its contents.
    package mutating func discard() { add(NFT_MSG_DELTABLE, []) }

    /// Removes the rules of a chain that the table has.
    package mutating func flushChain(_ name: String) { add(NFT_MSG_DELRULE, [.text(NFTA_RULE_CHAIN, name)]) }

    package mutating func addCounter(_ name: String) {
        add(
            NFT_MSG_NEWOBJ,
            [.text(NFTA_OBJ_NAME, name), .number(NFTA_OBJ_TYPE, NFT_OBJECT_COUNTER), .nested(NFTA_OBJ_DATA, [])],
            as: .counters)
    }

    package mutating func addSet(_ name: String, of addresses: [AnyIPAddress], in family: IPFamily) {
        addSet(name, in: family, keys: addresses.map(\.networkBytes))
    }

    /// Adds a set of addresses that rules fill, and whose elements expire.
    package mutating func addExpiringSet(_ name: String, in family: IPFamily, size: Int, seconds: Int) {
        let attributes: [TableAttribute] = [
            .number(NFTA_SET_FLAGS, NFT_SET_TIMEOUT.rawValue | NFT_SET_EVAL.rawValue),
            .bytes(NFTA_SET_TIMEOUT, UInt64(seconds * 1_000).bigEndian.bytesInMemory),
            .nested(NFTA_SET_DESC, [.number(NFTA_SET_DESC_SIZE, size)]),
        ]
        addSet(name, in: family, keys: [], more: attributes)
    }

    private mutating func addSet(_ name: String, in family: IPFamily, keys: [[UInt8]], more: [TableAttribute] = []) {
        // nft's TYPE_IPADDR is 7, and TYPE_IP6ADDR 8.
        addSet(name, type: family == .v4 ? 7 : 8, length: family.bitWidth / 8, keys: keys, more: more)
    }

    package mutating func addSet(_ name: String, ofInterfaces names: [String]) {
        // Without this, nft lists each name as "": NFTNL_UDATA_SET_KEYBYTEORDER, its length, and BYTEORDER_HOST_ENDIAN.
        let byteOrder = TableAttribute.bytes(NFTA_SET_USERDATA, [0, 4] + UInt32(1).bytesInMemory)
        // nft's TYPE_IFNAME is 41.
        addSet(name, type: 41, length: 16, keys: names.map(\.paddedName), more: [byteOrder])
    }

    /// - Parameter type: the kernel stores it only for nft.
    private mutating func addSet(_ name: String, type: Int, length: Int, keys: [[UInt8]], more: [TableAttribute] = []) {
        let attributes: [TableAttribute] = [
            .text(NFTA_SET_NAME, name), .number(NFTA_SET_KEY_TYPE, type), .number(NFTA_SET_KEY_LEN, length),
            .number(NFTA_SET_ID, requests.count),
        ]
        add(NFT_MSG_NEWSET, attributes + more)
        requests += TableRequest.elements(NFT_MSG_NEWSETELEM, keys, of: name, in: table.name).map { ($0, nil) }
    }

    /// - Parameter hook: as in nft, such as "filter hook input priority filter - 10". Nil for a chain to which others
    ///   lead.
    package mutating func addChain(_ name: String, hook: String?) throws(Failure) {
        var attributes: [TableAttribute] = [.text(NFTA_CHAIN_NAME, name)]
        if let hook {
            let words = hook.split(separator: " ").map(String.init)
            guard words.count >= 5, let number = Self.hooks.firstIndex(of: words[2]),
                let priority = Self.priorities[words[4]] ?? Int(words[4]),
                let offset = words.count == 5 ? 0 : Int(words[5...].joined())
            else { throw untranslatable(hook) }
            let place: [TableAttribute] = [
                .number(NFTA_HOOK_HOOKNUM, number), .number(NFTA_HOOK_PRIORITY, priority + offset),
            ]
            attributes += [.text(NFTA_CHAIN_TYPE, words[0]), .nested(NFTA_CHAIN_HOOK, place)]
        }
        add(NFT_MSG_NEWCHAIN, attributes, as: .chain(name))
    }

    /// - Parameter rule: in the part of nft's syntax that `RuleTranslator` knows.
    package mutating func addRule(_ rule: String, to chain: String, comment: String) throws(Failure) {
        guard let family = IPFamily.allCases.first(where: { $0.number == table.family }),
            let expressions = RuleTranslator.translate(rule, in: family)
        else { throw untranslatable(rule) }
        addRule(expressions, to: chain, comment: comment, as: .rule(rule))
    }

    mutating func addRule(_ expressions: [RuleExpression], to chain: String, comment: String, as part: Part? = nil) {
        add(
            NFT_MSG_NEWRULE,
            [
                .text(NFTA_RULE_CHAIN, chain), .nested(NFTA_RULE_EXPRESSIONS, expressions.map(\.attribute)),
                .comment(comment),
            ], as: part)
    }

    /// The kernel takes all of the table or nothing.
    package func write() throws(Failure) {
        let refusal: (request: Int?, error: NetlinkError)?
        do {
            var socket = try NetlinkSocket(family: NETLINK_NETFILTER)
            refusal = try socket.transact(operation, requests.map(\.request), family: table.family)
        } catch {
            throw Failure(cause: error)
        }
        if let refusal { throw Failure(cause: refusal.error, part: refusal.request.flatMap { requests[$0].part }) }
    }

    private var operation: String { "write the table \(table.name)" }

    private mutating func add(_ kind: nf_tables_msg_types, _ attributes: [TableAttribute], as part: Part? = nil) {
        requests.append((TableRequest(kind, table: table.name, attributes), part))
    }

    private func untranslatable(_ text: String) -> Failure {
        Failure(cause: NetlinkError(operation: operation, code: EINVAL, kernelText: "only nft understands `\(text)`"))
    }
}

/// A netlink request that changes a table.
struct TableRequest {
    let type: Int
    var flags: Int32
    let attributes: [TableAttribute]

    init(_ kind: nf_tables_msg_types, table: String, _ attributes: [TableAttribute]) {
        type = kind.type
        // In a request to delete, these bits mean something else.
        flags =
            [NFT_MSG_DELTABLE, NFT_MSG_DELRULE, NFT_MSG_DELSETELEM].contains(kind) ? 0 : NLM_F_CREATE | NLM_F_APPEND
        // Attribute 1 names the table in each kind of request.
        self.attributes = [.text(NFTA_TABLE_NAME, table)] + attributes
    }

    /// An attribute holds less than 64 KiB, and a request with this many pairs of addresses fits a socket's buffer.
    private static let maxElements = 512

    /// The requests that add or remove these elements of a set.
    static func elements(_ kind: nf_tables_msg_types, _ keys: [[UInt8]], of set: String, in table: String) -> [Self] {
        stride(from: 0, to: keys.count, by: maxElements).map { start in
            let list = keys[start...].prefix(maxElements).map {
                TableAttribute.nested(NFTA_LIST_ELEM, [.data(NFTA_SET_ELEM_KEY, $0)])
            }
            return Self(
                kind, table: table, [.text(NFTA_SET_ELEM_LIST_SET, set), .nested(NFTA_SET_ELEM_LIST_ELEMENTS, list)])
        }
    }

    /// An upper bound on the length of the request's message, in bytes.
    var size: Int { attributes.reduce(32) { $0 + 8 + $1.value.count } }
}

extension TableAttribute {
    /// A rule's comment: type, length and text (libnftnl's NFTNL_UDATA_RULE_COMMENT).
    static func comment(_ comment: String) -> Self {
        let text = comment.utf8.prefix(127) + [0]
        return bytes(NFTA_RULE_USERDATA, [0, UInt8(text.count)] + text)
    }
}

extension nf_tables_msg_types {
    /// The type in a message's header.
    var type: Int { Int(NFNL_SUBSYS_NFTABLES) << 8 | Int(rawValue) }
}
