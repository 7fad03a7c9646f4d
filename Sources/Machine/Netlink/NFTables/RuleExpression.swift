internal import Addressing
internal import CNetlink

/// An attribute of a request to nftables. Its type is one of NFTA_* (linux/netfilter/nf_tables.h).
struct TableAttribute {
    let type: UInt16
    let value: [UInt8]

    static func bytes(_ type: some RawRepresentable<UInt32>, _ value: [UInt8]) -> Self {
        Self(type: UInt16(type.rawValue), value: value)
    }

    static func text(_ type: some RawRepresentable<UInt32>, _ text: some StringProtocol) -> Self {
        bytes(type, Array(text.utf8) + [0])
    }

    static func number(_ type: some RawRepresentable<UInt32>, _ number: some BinaryInteger) -> Self {
        bytes(type, UInt32(truncatingIfNeeded: number).bigEndian.bytesInMemory)
    }

    static func number(_ type: some RawRepresentable<UInt32>, _ constant: some RawRepresentable<UInt32>) -> Self {
        number(type, constant.rawValue)
    }

    static func nested(_ type: some RawRepresentable<UInt32>, _ attributes: [Self]) -> Self {
        Self(type: UInt16(type.rawValue) | UInt16(NLA_F_NESTED), value: attributes.flatMap(\.encoded))
    }

    /// A constant that an expression uses, or the key of a set's element.
    static func data(_ type: some RawRepresentable<UInt32>, _ value: [UInt8]) -> Self {
        nested(type, [bytes(NFTA_DATA_VALUE, value)])
    }

    /// Length, type, value and padding (netlink(7)).
    var encoded: [UInt8] {
        let padding = [UInt8](repeating: 0, count: -value.count & 3)
        return UInt16(clamping: 4 + value.count).bytesInMemory + type.bytesInMemory + value + padding
    }
}

extension FixedWidthInteger {
    var bytesInMemory: [UInt8] { withUnsafeBytes(of: self) { Array($0) } }
}

/// A step of a rule, as the kernel runs it. A step loads a value into the first register, or uses the value there.
struct RuleExpression {
    let attribute: TableAttribute

    private static var register: nft_registers { NFT_REG_1 }

    private init(_ name: String, _ attributes: [TableAttribute]) {
        attribute = .nested(NFTA_LIST_ELEM, [.text(NFTA_EXPR_NAME, name), .nested(NFTA_EXPR_DATA, attributes)])
    }

    // MARK: Loading

    static func meta(_ key: nft_meta_keys) -> Self {
        Self("meta", [.number(NFTA_META_DREG, register), .number(NFTA_META_KEY, key)])
    }

    static func ct(_ key: nft_ct_keys) -> Self {
        Self("ct", [.number(NFTA_CT_DREG, register), .number(NFTA_CT_KEY, key)])
    }

    /// A part of the connection's tuple in one direction (IP_CT_DIR_ORIGINAL is 0).
    static func ct(_ key: nft_ct_keys, isReply: Bool) -> Self {
        Self(
            "ct",
            [.number(NFTA_CT_DREG, register), .number(NFTA_CT_KEY, key), .bytes(NFTA_CT_DIRECTION, [isReply ? 1 : 0])])
    }

    /// - Parameter flags: NFTA_FIB_F_*.
    static func routeLookup(_ result: nft_fib_result, by flags: nft_fib_flags...) -> Self {
        let bits = flags.reduce(0) { $0 | $1.rawValue }
        return Self(
            "fib", [.number(NFTA_FIB_DREG, register), .number(NFTA_FIB_RESULT, result), .number(NFTA_FIB_FLAGS, bits)])
    }

    /// The largest TCP segment that the packet's route takes, in host byte order.
    static var routeSegmentSize: Self {
        Self("rt", [.number(NFTA_RT_DREG, register), .number(NFTA_RT_KEY, NFT_RT_TCPMSS)])
    }

    /// The gateway of the packet's route, or its destination if there is none.
    static func nextHop(_ family: IPFamily) -> Self {
        let key = family == .v4 ? NFT_RT_NEXTHOP4 : NFT_RT_NEXTHOP6
        return Self("rt", [.number(NFTA_RT_DREG, register), .number(NFTA_RT_KEY, key)])
    }

    static func load(_ field: PacketField) -> Self {
        Self("payload", [.number(NFTA_PAYLOAD_DREG, register)] + field.attributes)
    }

    static func constant(_ value: [UInt8]) -> Self {
        Self("immediate", [.number(NFTA_IMMEDIATE_DREG, register), .data(NFTA_IMMEDIATE_DATA, value)])
    }

    static func mask(_ mask: [UInt8]) -> Self {
        Self(
            "bitwise",
            [
                .number(NFTA_BITWISE_SREG, register), .number(NFTA_BITWISE_DREG, register),
                .number(NFTA_BITWISE_LEN, mask.count), .data(NFTA_BITWISE_MASK, mask),
                .data(NFTA_BITWISE_XOR, mask.map { _ in 0 }),
            ])
    }

    /// Converts the register's value of two bytes to network byte order.
    static var toNetworkOrder: Self {
        Self(
            "byteorder",
            [
                .number(NFTA_BYTEORDER_SREG, register), .number(NFTA_BYTEORDER_DREG, register),
                .number(NFTA_BYTEORDER_OP, NFT_BYTEORDER_HTON), .number(NFTA_BYTEORDER_LEN, 2),
                .number(NFTA_BYTEORDER_SIZE, 2),
            ])
    }

    // MARK: Conditions

    static func compare(_ value: [UInt8], _ relation: nft_cmp_ops = NFT_CMP_EQ) -> Self {
        Self("cmp", [.number(NFTA_CMP_SREG, register), .number(NFTA_CMP_OP, relation), .data(NFTA_CMP_DATA, value)])
    }

    static func isElement(of set: Substring) -> Self {
        Self("lookup", [.number(NFTA_LOOKUP_SREG, register), .text(NFTA_LOOKUP_SET, set)])
    }

    // MARK: Actions

    enum Checksum { case unchanged, udp, pseudoHeader }

    static func store(_ field: PacketField, checksum: Checksum) -> Self {
        let update: [TableAttribute] =
            switch checksum {
            case .unchanged: []
            case .udp: [.number(NFTA_PAYLOAD_CSUM_TYPE, NFT_PAYLOAD_CSUM_INET), .number(NFTA_PAYLOAD_CSUM_OFFSET, 6)]
            case .pseudoHeader: [.number(NFTA_PAYLOAD_CSUM_FLAGS, NFT_PAYLOAD_L4CSUM_PSEUDOHDR)]
            }
        return Self("payload", [.number(NFTA_PAYLOAD_SREG, register)] + field.attributes + update)
    }

    /// Sets TCP's option 2, the maximum segment size (RFC 9293 §3.2).
    static var storeSegmentSize: Self {
        Self(
            "exthdr",
            [
                .number(NFTA_EXTHDR_SREG, register), .bytes(NFTA_EXTHDR_TYPE, [2]), .number(NFTA_EXTHDR_OFFSET, 2),
                .number(NFTA_EXTHDR_LEN, 2), .number(NFTA_EXTHDR_OP, NFT_EXTHDR_OP_TCPOPT),
            ])
    }

    static func nat(_ kind: nft_nat_types, _ family: IPFamily) -> Self {
        Self(
            "nat",
            [
                .number(NFTA_NAT_TYPE, kind), .number(NFTA_NAT_FAMILY, family.number),
                .number(NFTA_NAT_REG_ADDR_MIN, register),
            ])
    }

    /// Masquerades with a random source port: NF_NAT_RANGE_PROTO_RANDOM_FULLY (linux/netfilter/nf_nat.h).
    static var masqueradeRandomly: Self { Self("masq", [.number(NFTA_MASQ_FLAGS, 0x10)]) }

    static var masquerade: Self { Self("masq", []) }

    static func storeMeta(_ key: nft_meta_keys) -> Self {
        Self("meta", [.number(NFTA_META_KEY, key), .number(NFTA_META_SREG, register)])
    }

    /// Adds the register's value to a set, or renews its timeout.
    static func update(_ set: Substring) -> Self {
        Self(
            "dynset",
            [
                .number(NFTA_DYNSET_SREG_KEY, register), .number(NFTA_DYNSET_OP, NFT_DYNSET_OP_UPDATE),
                .text(NFTA_DYNSET_SET_NAME, set),
            ])
    }

    static var untrack: Self { Self("notrack", []) }

    static func count(in counter: Substring) -> Self {
        Self("objref", [.number(NFTA_OBJREF_IMM_TYPE, NFT_OBJECT_COUNTER), .text(NFTA_OBJREF_IMM_NAME, counter)])
    }

    // NF_DROP and NF_ACCEPT (linux/netfilter.h).
    static var drop: Self { verdict(0) }
    static var accept: Self { verdict(1) }
    static var `return`: Self { verdict(NFT_RETURN.rawValue) }
    static func goto(_ chain: Substring) -> Self { verdict(NFT_GOTO.rawValue, [.text(NFTA_VERDICT_CHAIN, chain)]) }
    static func jump(_ chain: Substring) -> Self { verdict(NFT_JUMP.rawValue, [.text(NFTA_VERDICT_CHAIN, chain)]) }

    private static func verdict(_ code: Int32, _ chain: [TableAttribute] = []) -> Self {
        let verdict = TableAttribute.nested(NFTA_DATA_VERDICT, [.number(NFTA_VERDICT_CODE, code)] + chain)
        return Self(
            "immediate", [.number(NFTA_IMMEDIATE_DREG, NFT_REG_VERDICT), .nested(NFTA_IMMEDIATE_DATA, [verdict])])
    }
}

/// A range of bytes in one of a packet's headers.
struct PacketField {
    let header: nft_payload_bases
    let offset: Int
    let length: Int

    // RFC 791 §3.1, RFC 8200 §3.
    static func source(_ family: IPFamily) -> Self { address(at: family == .v4 ? 12 : 8, family) }
    static func destination(_ family: IPFamily) -> Self { address(at: family == .v4 ? 16 : 24, family) }
    static var ipv4Protocol: Self { Self(header: NFT_PAYLOAD_NETWORK_HEADER, offset: 9, length: 1) }

    /// The source address of an Ethernet frame.
    static var hardwareSource: Self { Self(header: NFT_PAYLOAD_LL_HEADER, offset: 6, length: 6) }

    static func transport(offset: Int, length: Int) -> Self {
        Self(header: NFT_PAYLOAD_TRANSPORT_HEADER, offset: offset, length: length)
    }

    private static func address(at offset: Int, _ family: IPFamily) -> Self {
        Self(header: NFT_PAYLOAD_NETWORK_HEADER, offset: offset, length: family.bitWidth / 8)
    }

    fileprivate var attributes: [TableAttribute] {
        [.number(NFTA_PAYLOAD_BASE, header), .number(NFTA_PAYLOAD_OFFSET, offset), .number(NFTA_PAYLOAD_LEN, length)]
    }
}

extension StringProtocol {
    /// An interface's name or kind as the kernel loads it, filled up to IFNAMSIZ.
    var paddedName: [UInt8] { Array((utf8 + [UInt8](repeating: 0, count: 16)).prefix(16)) }
}
