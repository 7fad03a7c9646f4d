internal import Addressing
internal import CNetlink
internal import Glibc

/// Translates a rule from nft's syntax into the kernel's expressions, as nft does. So a rule is written once, and can
/// still be loaded where nft fails.
///
/// It knows only the statements of a network's own table, in the family ip or ip6.
struct RuleTranslator {
    private struct UnknownWord: Error {}

    /// A statement that has no variable part.
    private struct Phrase {
        let text: String
        /// The transport protocol that it checks for, so that a later port need not.
        let transport: Int?
        let expressions: [RuleExpression]

        init(_ text: String, transport: Int? = nil, _ expressions: [RuleExpression]) {
            self.text = text
            self.transport = transport
            self.expressions = expressions
        }
    }

    private let family: IPFamily
    private var words: ArraySlice<Substring>
    private var expressions: [RuleExpression] = []
    /// The transport protocol that the rule has checked for.
    private var transport: Int?

    /// Returns the kernel's expressions for a rule in nft's syntax. Nil if the rule has an unknown statement.
    static func translate(_ rule: String, in family: IPFamily) -> [RuleExpression]? {
        var translator = RuleTranslator(family: family, words: rule.split(separator: " ")[...])
        while !translator.words.isEmpty {
            guard (try? translator.translateStatement()) != nil else { return nil }
        }
        return translator.expressions
    }

    private static let phrases: [Phrase] = [
        Phrase("accept", [.accept]),
        Phrase("drop", [.drop]),
        Phrase("return", [.return]),
        Phrase("notrack", [.untrack]),
        Phrase("masquerade fully-random", [.masqueradeRandomly]),
        Phrase("masquerade", [.masquerade]),
        // linux/netfilter/nf_conntrack_common.h.
        Phrase("ct direction original", [.ct(NFT_CT_DIRECTION), .compare([0])]),
        Phrase("ct direction reply", [.ct(NFT_CT_DIRECTION), .compare([1])]),
        Phrase("ct state related", [.ct(NFT_CT_STATE)] + hasAny(of: 0x04)),
        Phrase("ct state new", [.ct(NFT_CT_STATE)] + hasAny(of: 0x08)),
        Phrase("ct state invalid,untracked", [.ct(NFT_CT_STATE)] + hasAny(of: 0x41)),
        Phrase("ct status dnat", [.ct(NFT_CT_STATUS)] + hasAny(of: 0x20)),
        Phrase("ct status snat", [.ct(NFT_CT_STATUS)] + hasAny(of: 0x10)),
        Phrase("ct status confirmed", [.ct(NFT_CT_STATUS)] + hasAny(of: 0x08)),
        Phrase("ct status snat,dnat", [.ct(NFT_CT_STATUS)] + hasAny(of: 0x30)),
        Phrase("ct status & dnat == 0", [.ct(NFT_CT_STATUS)] + hasNone(of: 0x20)),
        Phrase("ct status & snat == 0", [.ct(NFT_CT_STATUS)] + hasNone(of: 0x10)),
        Phrase("ip protocol 17", transport: IPPROTO_UDP, [.load(.ipv4Protocol), .compare([17])]),
        Phrase("meta iif 0", [.meta(NFT_META_IIF), .compare([0, 0, 0, 0])]),
        // PACKET_OTHERHOST (linux/if_packet.h).
        Phrase("meta pkttype other", [.meta(NFT_META_PKTTYPE), .compare([3])]),
        Phrase("meta pkttype set other", [.constant([3]), .storeMeta(NFT_META_PKTTYPE)]),
        Phrase("fib saddr type local", address(NFTA_FIB_F_SADDR, is: RTN_LOCAL)),
        Phrase("fib saddr type != local", address(NFTA_FIB_F_SADDR, is: RTN_LOCAL, NFT_CMP_NEQ)),
        Phrase("fib daddr type local", address(NFTA_FIB_F_DADDR, is: RTN_LOCAL)),
        Phrase("fib daddr type != local", address(NFTA_FIB_F_DADDR, is: RTN_LOCAL, NFT_CMP_NEQ)),
        Phrase("fib saddr . iif oif exists", [routeBack, .compare([1, 0, 0, 0])]),
        Phrase("fib saddr . iif oif missing", [routeBack, .compare([0, 0, 0, 0])]),
        Phrase(
            "fib daddr oif missing",
            [.routeLookup(NFT_FIB_RESULT_OIF, by: NFTA_FIB_F_DADDR, NFTA_FIB_F_PRESENT), .compare([0, 0, 0, 0])]
        ),
        // RFC 9293 §3.1: SYN is 2, RST 4 and ACK 16.
        Phrase("tcp flags & (syn | rst) == syn", transport: IPPROTO_TCP, tcpFlags(0x06) + [.compare([0x02])]),
        Phrase("tcp flags & (syn | rst) != 0", transport: IPPROTO_TCP, tcpFlags(0x06) + [.compare([0], NFT_CMP_NEQ)]),
        Phrase("tcp flags & (syn | ack) == syn | ack", transport: IPPROTO_TCP, tcpFlags(0x12) + [.compare([0x12])]),
        Phrase("tcp flags & (syn | ack) == syn", transport: IPPROTO_TCP, tcpFlags(0x12) + [.compare([0x02])]),
        Phrase("tcp option maxseg size set rt mtu", [.routeSegmentSize, .toNetworkOrder, .storeSegmentSize]),
        // RFC 792.
        Phrase("icmp type echo-reply", hasType(0, in: IPPROTO_ICMP)),
        Phrase("icmp type redirect", hasType(5, in: IPPROTO_ICMP)),
        Phrase("icmp type echo-request", hasType(8, in: IPPROTO_ICMP)),
        // RFC 4443 §3.2, RFC 4861 §4.3 to §4.5.
        Phrase("icmpv6 type packet-too-big", hasType(2, in: IPPROTO_ICMPV6)),
        Phrase("icmpv6 type nd-neighbor-solicit", hasType(135, in: IPPROTO_ICMPV6)),
        Phrase("icmpv6 type nd-neighbor-advert", hasType(136, in: IPPROTO_ICMPV6)),
        Phrase("icmpv6 type nd-redirect", hasType(137, in: IPPROTO_ICMPV6)),
    ]

    private static var routeBack: RuleExpression {
        .routeLookup(NFT_FIB_RESULT_OIF, by: NFTA_FIB_F_SADDR, NFTA_FIB_F_IIF, NFTA_FIB_F_PRESENT)
    }

    private static func hasAny(of bits: UInt32) -> [RuleExpression] {
        [.mask(bits.bytesInMemory), .compare([0, 0, 0, 0], NFT_CMP_NEQ)]
    }

    private static func hasNone(of bits: UInt32) -> [RuleExpression] {
        [.mask(bits.bytesInMemory), .compare([0, 0, 0, 0])]
    }

    private static func address(
        _ side: nft_fib_flags, is type: some BinaryInteger, _ relation: nft_cmp_ops = NFT_CMP_EQ
    ) -> [RuleExpression] {
        [.routeLookup(NFT_FIB_RESULT_ADDRTYPE, by: side), .compare(UInt32(type).bytesInMemory, relation)]
    }

    private static func isProtocol(_ number: some BinaryInteger) -> [RuleExpression] {
        [.meta(NFT_META_L4PROTO), .compare([UInt8(number)])]
    }

    private static func tcpFlags(_ mask: UInt8) -> [RuleExpression] {
        isProtocol(IPPROTO_TCP) + [.load(.transport(offset: 13, length: 1)), .mask([mask])]
    }

    private static func hasType(_ type: UInt8, in icmp: Int) -> [RuleExpression] {
        isProtocol(icmp) + [.load(.transport(offset: 0, length: 1)), .compare([type])]
    }

    // MARK: Statements

    private mutating func translateStatement() throws {
        for phrase in Self.phrases where skip(phrase.text) {
            expressions += phrase.expressions
            transport = phrase.transport ?? transport
            return
        }
        let word = try nextWord()
        switch word {
        case "goto": expressions.append(.goto(try nextWord()))
        case "jump": expressions.append(.jump(try nextWord()))
        case "counter" where skip("name"): expressions.append(.count(in: try nextQuoted()))
        case "iifname": try compareName(.meta(NFT_META_IIFNAME))
        case "oifname": try compareName(.meta(NFT_META_OIFNAME))
        case "meta" where skip("iifkind"): try compareName(.meta(NFT_META_IIFKIND))
        case "meta" where skip("oifkind"): try compareName(.meta(NFT_META_OIFKIND))
        case "meta" where skip("l4proto"): expressions += Self.isProtocol(try nextNumber(as: UInt8.self))
        case "meta" where skip("length"):
            let relation = nextRelation()
            expressions += [.meta(NFT_META_LEN), .compare(try nextNumber(as: UInt32.self).bytesInMemory, relation)]
        case "meta" where skip("mark &"): try compareMark()
        case "fib" where skip("daddr oifname"):
            try compareName(.routeLookup(NFT_FIB_RESULT_OIFNAME, by: NFTA_FIB_F_DADDR))
        case "fib" where skip("saddr oifname"):
            try compareName(.routeLookup(NFT_FIB_RESULT_OIFNAME, by: NFTA_FIB_F_SADDR))
        case "update":
            expressions += [.load(.source(family)), .update(try nextWord().dropFirst())]
            guard skip("{ \(ip) saddr }") else { throw UnknownWord() }
        case "rt" where skip("mtu"):
            expressions += [.routeSegmentSize, .compare(try nextNumber(as: UInt16.self).bytesInMemory)]
        case "rt" where skip("\(ip) nexthop"): try compareAddress(.nextHop(family))
        case "tcp" where skip("option maxseg size set"):
            expressions += [.constant(try nextNumber(length: 2)), .storeSegmentSize]
        case "snat" where skip("to"):
            let isOwnSource = skip("\(ip) saddr")
            expressions.append(isOwnSource ? .load(.source(family)) : .constant(try nextAddress()))
            expressions.append(.nat(NFT_NAT_SNAT, family))
        case "dnat" where skip("to"):
            let isOwnDestination = skip("\(ip) daddr")
            expressions.append(isOwnDestination ? .load(.destination(family)) : .constant(try nextAddress()))
            expressions.append(.nat(NFT_NAT_DNAT, family))
        case "ct" where skip("original \(ip) saddr"):
            try compareAddress(.ct(family == .v4 ? NFT_CT_SRC_IP : NFT_CT_SRC_IP6, isReply: false))
        case "ct" where skip("original \(ip) daddr"):
            try compareAddress(.ct(family == .v4 ? NFT_CT_DST_IP : NFT_CT_DST_IP6, isReply: false))
        case "ct" where skip("reply ip saddr"): try compareAddress(.ct(NFT_CT_SRC_IP, isReply: true))
        case ip where skip("saddr"): try translateAddress(.source(family))
        case ip where skip("daddr"): try translateAddress(.destination(family))
        case "ether" where skip("saddr"): try compareHardwareSource()
        case "udp": try translatePort(of: IPPROTO_UDP)
        case "tcp": try translatePort(of: IPPROTO_TCP)
        default: try translateRawField(word)
        }
    }

    private var ip: Substring { family == .v4 ? "ip" : "ip6" }

    private mutating func compareName(_ load: RuleExpression) throws {
        if words.first?.hasPrefix("@") == true {
            expressions += [load, .isElement(of: try nextWord().dropFirst())]
            return
        }
        let relation = nextRelation()
        let name = try nextQuoted()
        guard name != "*" else { throw UnknownWord() }
        expressions += [load, .compare(name.hasSuffix("*") ? Array(name.dropLast().utf8) : name.paddedName, relation)]
    }

    private mutating func compareHardwareSource() throws {
        let relation = nextRelation()
        let address = try MACAddress(parsing: try nextWord())
        // NFT_META_IIFTYPE, whose name depends on the headers' version, is ARPHRD_ETHER (linux/if_arp.h).
        expressions += [.meta(nft_meta_keys(rawValue: 8)), .compare(UInt16(1).bytesInMemory)]
        expressions += [.load(.hardwareSource), .compare(address.networkBytes, relation)]
    }

    private mutating func compareMark() throws {
        let mask = try nextNumber(as: UInt32.self)
        guard skip("==") else { throw UnknownWord() }
        let value = try nextNumber(as: UInt32.self)
        expressions += [.meta(NFT_META_MARK), .mask(mask.bytesInMemory), .compare(value.bytesInMemory)]
    }

    private mutating func translateAddress(_ field: PacketField) throws {
        // Only IPv6 has no checksum of its own to update.
        if family == .v6, skip("set") {
            expressions += [.constant(try nextAddress()), .store(field, checksum: .pseudoHeader)]
            return
        }
        try compareAddress(.load(field))
    }

    private mutating func compareAddress(_ load: RuleExpression) throws {
        expressions.append(load)
        if skip("&") { expressions.append(.mask(try nextAddress())) }
        if words.first?.hasPrefix("@") == true {
            expressions.append(.isElement(of: try nextWord().dropFirst()))
            return
        }
        let relation = nextRelation()
        guard words.first?.contains("/") == true else {
            expressions.append(.compare(try nextAddress(), relation))
            return
        }
        let block = try AnyIPBlock(parsing: try nextWord())
        if block.prefixLength < family.bitWidth {
            expressions.append(.mask(family.mask(block.prefixLength).networkBytes))
        }
        expressions.append(.compare(block.base.networkBytes, relation))
    }

    private mutating func translatePort(of number: Int) throws {
        if transport != number { expressions += Self.isProtocol(number) }
        transport = number
        // RFC 768, RFC 9293 §3.1.
        guard let offset = ["sport": 0, "dport": 2][try nextWord()] else { throw UnknownWord() }
        let field = PacketField.transport(offset: offset, length: 2)
        let ends = (words.first ?? "").split(separator: "-").compactMap { UInt16($0)?.bigEndian.bytesInMemory }
        guard ends.count == 2 else { return try translateNumber(in: field, checksum: .udp) }
        words.removeFirst()
        expressions += [.load(field), .compare(ends[0], NFT_CMP_GTE), .compare(ends[1], NFT_CMP_LTE)]
    }

    /// `@th,OFFSET,LENGTH`, in bits.
    private mutating func translateRawField(_ word: Substring) throws {
        let bits = word.split(separator: ",").compactMap { Int($0) }
        guard word.hasPrefix("@th,"), bits.count == 2, bits.allSatisfy({ $0.isMultiple(of: 8) }) else {
            throw UnknownWord()
        }
        try translateNumber(in: .transport(offset: bits[0] / 8, length: bits[1] / 8), checksum: .unchanged)
    }

    private mutating func translateNumber(in field: PacketField, checksum: RuleExpression.Checksum) throws {
        if skip("set") {
            expressions += [.constant(try nextNumber(length: field.length)), .store(field, checksum: checksum)]
        } else {
            expressions.append(.load(field))
            if skip("&") { expressions.append(.mask(try nextNumber(length: field.length))) }
            let relation = nextRelation()
            expressions.append(.compare(try nextNumber(length: field.length), relation))
        }
    }

    // MARK: Words

    /// Consumes these words if they come next.
    private mutating func skip(_ phrase: String) -> Bool {
        guard let first = words.first, phrase.hasPrefix(first) else { return false }
        let wanted = phrase.split(separator: " ")
        guard words.starts(with: wanted) else { return false }
        words.removeFirst(wanted.count)
        return true
    }

    private mutating func nextWord() throws -> Substring {
        guard let word = words.popFirst() else { throw UnknownWord() }
        return word
    }

    private mutating func nextRelation() -> nft_cmp_ops {
        if skip("==") { return NFT_CMP_EQ }
        return skip("!=") ? NFT_CMP_NEQ : NFT_CMP_EQ
    }

    private mutating func nextQuoted() throws -> Substring {
        let word = try nextWord()
        guard word.count > 2, word.hasPrefix("\""), word.hasSuffix("\"") else { throw UnknownWord() }
        return word.dropFirst().dropLast()
    }

    private mutating func nextAddress() throws -> [UInt8] { try AnyIPAddress(parsing: try nextWord()).networkBytes }

    private mutating func nextNumber<Number: FixedWidthInteger>(as _: Number.Type) throws -> Number {
        let word = try nextWord()
        guard let number = word.hasPrefix("0x") ? Number(word.dropFirst(2), radix: 16) : Number(word) else {
            throw UnknownWord()
        }
        return number
    }

    /// Consumes a number and returns it in network byte order, as `length` bytes: at most eight.
    private mutating func nextNumber(length: Int) throws -> [UInt8] {
        guard (1...8).contains(length) else { throw UnknownWord() }
        return try nextNumber(as: UInt64.self).bigEndian.bytesInMemory.suffix(length)
    }
}
