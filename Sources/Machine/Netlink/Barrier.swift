package import Addressing
internal import CNetlink
internal import Glibc

/// An nftables table that drops every packet for some networks that arrives on some interfaces. It is written over
/// netlink and uses only the core of nf_tables, so it works where nft is missing or fails.
package struct Barrier {
    private let interfaces: [String]
    private let networks: [AnyIPBlock]
    private let exceptions: [AnyIPAddress]

    private static let chain = "closed"
    /// NFPROTO_INET.
    private static var header: nfgenmsg { nfgenmsg(nfgen_family: 1, version: 0, res_id: 0) }

    /// - Parameter exceptions: addresses in the networks that stay reachable.
    package init(interfaces: [String], networks: [AnyIPBlock], exceptions: [AnyIPAddress]) {
        (self.interfaces, self.networks, self.exceptions) = (interfaces, networks, exceptions)
    }

    /// Adds the rules that the table lacks. It removes none, so there is no open moment.
    package func raise(as table: String) throws(NetlinkError) {
        var socket = try NetlinkSocket(family: NETLINK_NETFILTER)
        let operation = "write the table \(table)"
        let present: [[UInt8]] = try socket.dump(
            "table \(table)", NFT_MSG_GETRULE.type, Self.header, nil, answer: NFT_MSG_NEWRULE.type, names: [table]
        ) { message in
            message.attributes(after: 4).first { UInt32($0.type) == NFTA_RULE_USERDATA.rawValue }.map {
                Array($0.value)
            }
        }
        if present.isEmpty {
            try socket.transact(operation, NFT_MSG_NEWTABLE.type, Self.header) { $0.put(NFTA_TABLE_NAME, text: table) }
            try socket.transact(operation, NFT_MSG_NEWCHAIN.type, Self.header) { message in
                message.put(NFTA_CHAIN_TABLE, text: table)
                message.put(NFTA_CHAIN_NAME, text: Self.chain)
                message.nest(NFTA_CHAIN_HOOK) {
                    // NF_INET_PRE_ROUTING, before connections are tracked and translated.
                    message.put(NFTA_HOOK_HOOKNUM, number: 0)
                    message.put(NFTA_HOOK_PRIORITY, number: UInt32(bitPattern: -310))
                }
            }
        }
        for interface in Set(interfaces).sorted() {
            for network in networks {
                // Type, length and text, which nft shows as a comment.
                let text = Array("\(network) on \(interface)".utf8) + [0]
                let comment = [0, UInt8(clamping: text.count)] + text
                guard !present.contains(comment) else { continue }
                try socket.transact(operation, NFT_MSG_NEWRULE.type, Self.header, flags: NLM_F_CREATE) { message in
                    message.put(NFTA_RULE_TABLE, text: table)
                    message.put(NFTA_RULE_CHAIN, text: Self.chain)
                    message.put(Int(NFTA_RULE_USERDATA.rawValue), bytes: comment)
                    message.nest(NFTA_RULE_EXPRESSIONS) { drop(network, on: interface, message) }
                }
            }
        }
    }

    private func drop(_ network: AnyIPBlock, on interface: String, _ rule: UnsafeMutablePointer<nlmsghdr>) {
        let (family, first) = (network.family, network.base.networkBytes)
        rule.load(NFT_META_IIFNAME)
        rule.compare(NFT_CMP_EQ, Array((interface.utf8 + [UInt8](repeating: 0, count: 16)).prefix(16)))
        rule.load(NFT_META_NFPROTO)
        rule.compare(NFT_CMP_EQ, [UInt8(family.number)])
        func compareDestination(_ relation: nft_cmp_ops, _ bytes: [UInt8]) {
            rule.expression("payload") {
                rule.put(NFTA_PAYLOAD_DREG, number: NFT_REG_1.rawValue)
                rule.put(NFTA_PAYLOAD_BASE, number: NFT_PAYLOAD_NETWORK_HEADER.rawValue)
                // RFC 791 §3.1, RFC 8200 §3.
                rule.put(NFTA_PAYLOAD_OFFSET, number: family == .v4 ? 16 : 24)
                rule.put(NFTA_PAYLOAD_LEN, number: UInt32(bytes.count))
            }
            rule.compare(relation, bytes)
        }
        compareDestination(NFT_CMP_GTE, first)
        compareDestination(NFT_CMP_LTE, zip(first, family.mask(network.prefixLength).networkBytes).map { $0 | ~$1 })
        for address in exceptions where network.contains(address) {
            compareDestination(NFT_CMP_NEQ, address.networkBytes)
        }
        rule.expression("immediate") {
            rule.put(NFTA_IMMEDIATE_DREG, number: NFT_REG_VERDICT.rawValue)
            // NF_DROP.
            rule.nest(NFTA_IMMEDIATE_DATA) { rule.nest(NFTA_DATA_VERDICT) { rule.put(NFTA_VERDICT_CODE, number: 0) } }
        }
    }
}

extension FirewallTable {
    /// Removes the table with its contents.
    package func remove() throws(NetlinkError) {
        var socket = try NetlinkSocket(family: NETLINK_NETFILTER)
        let header = nfgenmsg(nfgen_family: family, version: 0, res_id: 0)
        try socket.transact("remove the table \(name)", NFT_MSG_DELTABLE.type, header) {
            $0.put(NFTA_TABLE_NAME, text: name)
        }
    }
}

extension nf_tables_msg_types {
    fileprivate var type: Int { Int(NFNL_SUBSYS_NFTABLES) << 8 | Int(rawValue) }
}

/// The attributes and expressions of linux/netfilter/nf_tables.h.
extension UnsafeMutablePointer<nlmsghdr> {
    fileprivate func put(_ type: some RawRepresentable<UInt32>, text: String) {
        put(Int(type.rawValue), bytes: Array(text.utf8) + [0])
    }

    fileprivate func put(_ type: some RawRepresentable<UInt32>, number: UInt32) {
        put(Int(type.rawValue), number.bigEndian)
    }

    fileprivate func nest(_ type: some RawRepresentable<UInt32>, _ body: () -> Void) { nest(Int(type.rawValue), body) }

    fileprivate func expression(_ name: String, _ body: () -> Void) {
        nest(NFTA_LIST_ELEM) {
            put(NFTA_EXPR_NAME, text: name)
            nest(NFTA_EXPR_DATA, body)
        }
    }

    fileprivate func load(_ key: nft_meta_keys) {
        expression("meta") {
            put(NFTA_META_DREG, number: NFT_REG_1.rawValue)
            put(NFTA_META_KEY, number: key.rawValue)
        }
    }

    fileprivate func compare(_ relation: nft_cmp_ops, _ bytes: [UInt8]) {
        expression("cmp") {
            put(NFTA_CMP_SREG, number: NFT_REG_1.rawValue)
            put(NFTA_CMP_OP, number: relation.rawValue)
            nest(NFTA_CMP_DATA) { put(Int(NFTA_DATA_VALUE.rawValue), bytes: bytes) }
        }
    }
}
