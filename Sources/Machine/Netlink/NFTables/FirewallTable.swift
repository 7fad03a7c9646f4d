internal import CNetlink
internal import Glibc

/// A table of nftables in this thread's network namespace. iptables-nft has tables of the same kind.
///
/// Its contents are read over netlink, because nft may be missing, lack JSON, or crash on what a later nft has written.
package struct FirewallTable: Hashable, Sendable {
    package struct Chain: Sendable {
        package let table: FirewallTable
        package let name: String
        /// Whether the chain translates the sources of connections.
        package let isSourceNAT: Bool
        package let dropsByDefault: Bool
    }

    package struct Rule: Hashable, Sendable {
        package let chain: String
        package let comment: String?
        /// The rule's expressions, as the kernel encodes them. They make a changed rule unequal.
        fileprivate let expressions: [UInt8]
    }

    /// NFPROTO_INET.
    package static let bothFamilies: UInt8 = 1

    /// NFPROTO_*: 1 for inet, 2 for ip, 10 for ip6.
    package var family: UInt8
    package var name: String
    /// Whether the table is dormant, or owned by a process.
    package private(set) var hasFlags = false

    package init(family: UInt8, name: String) {
        self.family = family
        self.name = name
    }

    package static func all() throws(NetlinkError) -> [FirewallTable] {
        try dump("tables", NFT_MSG_GETTABLE, NFT_MSG_NEWTABLE) { table, attributes in
            var table = table
            table.hasFlags = attributes.number(NFTA_TABLE_FLAGS.rawValue) ?? 0 != 0
            return table
        }
    }

    /// Whether the kernel has neither nf_tables nor a module for it. False if it fails for another reason.
    package static var isUnsupported: Bool {
        do {
            _ = try all()
            return false
        } catch {
            // The socket fails without nfnetlink, and the request without its subsystem.
            return [EPROTONOSUPPORT, EINVAL, EOPNOTSUPP].contains(error.code)
        }
    }

    /// The chains of all tables.
    package static func allChains() throws(NetlinkError) -> [Chain] { try chains(of: nil) }

    package func chains() throws(NetlinkError) -> [Chain] { try Self.chains(of: self) }

    private static func chains(of only: FirewallTable?) throws(NetlinkError) -> [Chain] {
        try dump("chains", NFT_MSG_GETCHAIN, NFT_MSG_NEWCHAIN, in: only) { table, attributes in
            // NF_INET_POST_ROUTING is 4, and NF_DROP 0.
            let isLastHook = attributes.number(NFTA_CHAIN_HOOK.rawValue, NFTA_HOOK_HOOKNUM.rawValue) == 4
            return Chain(
                table: table, name: attributes.nested(NFTA_CHAIN_NAME.rawValue)?.text ?? "",
                isSourceNAT: isLastHook && attributes.nested(NFTA_CHAIN_TYPE.rawValue)?.text == "nat",
                dropsByDefault: attributes.number(NFTA_CHAIN_POLICY.rawValue) == 0)
        }
    }

    /// Reads the table's rules, in their order within each chain.
    package func rules() throws(NetlinkError) -> [Rule] {
        let rules = try rules(askingByName: true)
        guard rules.isEmpty, try Self.all().contains(where: { $0.family == family && $0.name == name }) else {
            return rules
        }
        // While a table is being replaced, the kernel finds only the previous one by that name, without its rules.
        return try self.rules(askingByName: false)
    }

    private func rules(askingByName: Bool) throws(NetlinkError) -> [Rule] {
        try Self.dump("rules", NFT_MSG_GETRULE, NFT_MSG_NEWRULE, in: self, askingByName: askingByName) {
            _, attributes in
            Rule(
                chain: attributes.nested(NFTA_RULE_CHAIN.rawValue)?.text ?? "",
                comment: Self.comment(in: attributes),
                expressions: attributes.nested(NFTA_RULE_EXPRESSIONS.rawValue).map(Array.init) ?? [])
        }
    }

    private static func comment(in attributes: UnsafeRawBufferPointer) -> String? {
        // Type, length and text. A comment has the type 0, and nft puts it first.
        let data = attributes.nested(NFTA_RULE_USERDATA.rawValue)
        return data.flatMap { $0.first == 0 ? UnsafeRawBufferPointer(rebasing: $0.dropFirst(2)).text : nil }
    }

    /// The packets that each named counter has seen.
    package func counters() throws(NetlinkError) -> [(name: String, packets: UInt64)] {
        try Self.dump("counters", NFT_MSG_GETOBJ, NFT_MSG_NEWOBJ, in: self) { _, attributes in
            guard attributes.number(NFTA_OBJ_TYPE.rawValue) == UInt32(NFT_OBJECT_COUNTER),
                let name = attributes.nested(NFTA_OBJ_NAME.rawValue)?.text,
                let packets = attributes.nested(NFTA_OBJ_DATA.rawValue, NFTA_COUNTER_PACKETS.rawValue)?.longNumber
            else { return nil }
            return (name, packets)
        }
    }

    /// Removes the rules whose comments begin like this, in one transaction.
    package func removeRules(commented prefix: String) throws(NetlinkError) {
        let requests = try Self.dump("rules", NFT_MSG_GETRULE, NFT_MSG_NEWRULE, in: self) {
            _, attributes -> TableRequest? in
            guard Self.comment(in: attributes)?.hasPrefix(prefix) == true,
                let chain = attributes.nested(NFTA_RULE_CHAIN.rawValue)?.text,
                let handle = attributes.nested(NFTA_RULE_HANDLE.rawValue)
            else { return nil }
            return TableRequest(
                NFT_MSG_DELRULE, table: name, [.text(NFTA_RULE_CHAIN, chain), .bytes(NFTA_RULE_HANDLE, Array(handle))])
        }
        guard !requests.isEmpty else { return }
        var socket = try NetlinkSocket(family: NETLINK_NETFILTER)
        if let refusal = try socket.transact("change the table \(name)", requests, family: family) {
            throw refusal.error
        }
    }

    /// Removes the table with its contents.
    package func remove() throws(NetlinkError) {
        var socket = try NetlinkSocket(family: NETLINK_NETFILTER)
        let request = TableRequest(NFT_MSG_DELTABLE, table: name, [])
        let refusal = try socket.transact("remove the table \(name)", [request], family: family)
        if let refusal, refusal.error.code != ENOENT { throw refusal.error }
    }

    /// - Parameter only: nil for all tables. The kernel does not filter every kind of object by its table.
    static func dump<Element>(
        _ what: String, _ request: nf_tables_msg_types, _ answer: nf_tables_msg_types, in only: FirewallTable? = nil,
        askingByName: Bool = true, _ read: (FirewallTable, UnsafeRawBufferPointer) -> Element?
    ) throws(NetlinkError) -> [Element] {
        var socket = try NetlinkSocket(family: NETLINK_NETFILTER)
        let header = nfgenmsg(nfgen_family: only?.family ?? 0, version: 0, res_id: 0)
        let names = askingByName ? only.map { [$0.name] } ?? [] : []
        return try socket.dump("firewall's \(what)", request.type, header, nil, answer: answer.type, names: names) {
            message in
            let attributes = message.payload.aligned(from: MemoryLayout<nfgenmsg>.size)
            guard let family = message.payload.first, let name = attributes.nested(NFTA_TABLE_NAME.rawValue)?.text,
                only == nil || only?.name == name
            else { return nil }
            return read(FirewallTable(family: family, name: name), attributes)
        }
    }
}

extension UnsafeRawBufferPointer {
    /// The value of an attribute among these, by its type and those of the attributes around it.
    func nested(_ path: UInt32...) -> Self? { nested(path) }

    /// Returns an attribute that `nested` finds, read as a number in network byte order.
    func number(_ path: UInt32...) -> UInt32? {
        nested(path)?.integer(at: 0, as: UInt32.self).map(UInt32.init(bigEndian:))
    }

    /// The first eight bytes as a number in network byte order.
    var longNumber: UInt64? { integer(at: 0, as: UInt64.self).map(UInt64.init(bigEndian:)) }

    private func nested(_ path: [UInt32]) -> Self? {
        path.reduce(Optional(self)) { bytes, type in
            bytes.flatMap { AttributeList($0).first { UInt32($0.type) == type }?.value }
        }
    }
}
