package import Addressing

/// A connection that the kernel tracks. The addresses of its answers differ from those of its requests where NAT applies.
package struct TrackedFlow {
    /// The addresses and ports of the packets in one direction.
    package struct Tuple {
        package var source: AnyIPAddress
        package var destination: AnyIPAddress
        /// Both ports are nil for a protocol that has none.
        package var sourcePort: UInt16?
        package var destinationPort: UInt16?

        package init(
            source: AnyIPAddress, destination: AnyIPAddress, sourcePort: UInt16? = nil, destinationPort: UInt16? = nil
        ) {
            self.source = source
            self.destination = destination
            self.sourcePort = sourcePort
            self.destinationPort = destinationPort
        }
    }

    package var request: Tuple
    package var reply: Tuple
    /// IPPROTO_*.
    package var protocolNumber: UInt8
    /// IPS_* (linux/netfilter/nf_conntrack_common.h).
    package var status: UInt32 = 0
    /// TCP_CONNTRACK_* (linux/netfilter/nf_conntrack_tcp.h). Nil for other protocols.
    package var tcpState: UInt8?
    /// When the kernel forgets the flow, unless another packet comes.
    package var secondsLeft: UInt32 = 0
    /// In both directions. Nil unless nf_conntrack_acct was on when the flow began.
    package var bytes: UInt64?

    /// IPCTNL_MSG_CT_NEW, GET and DELETE, and CTA_TUPLE_ORIG (linux/netfilter/nfnetlink_conntrack.h).
    static let (new, get, delete) = (0x100, 0x101, 0x102)
    static let originalTuple: UInt32 = 1

    package init(request: Tuple, reply: Tuple, protocolNumber: UInt8) {
        self.request = request
        self.reply = reply
        self.protocolNumber = protocolNumber
    }

    /// Reads the attributes of a message. Nil if it lacks a tuple.
    init?(_ entry: UnsafeRawBufferPointer) {
        // CTA_TUPLE_REPLY, CTA_STATUS, CTA_PROTOINFO, CTA_TIMEOUT, CTA_COUNTERS_ORIG and CTA_COUNTERS_REPLY.
        let (replyTuple, status, details, timeout): (UInt32, UInt32, UInt32, UInt32) = (2, 3, 4, 7)
        let (requestCounters, replyCounters): (UInt32, UInt32) = (9, 10)
        guard let original = entry.nested(Self.originalTuple), let request = Tuple(original),
            let reply = entry.nested(replyTuple).flatMap(Tuple.init),
            let number = original.nested(Tuple.transport, Tuple.protocolNumber)?.first
        else { return nil }
        self.init(request: request, reply: reply, protocolNumber: number)
        self.status = entry.number(status) ?? 0
        // CTA_PROTOINFO_TCP, then CTA_PROTOINFO_TCP_STATE.
        tcpState = entry.nested(details, 1, 1)?.first
        secondsLeft = entry.number(timeout) ?? 0
        // CTA_COUNTERS_BYTES.
        if let sent = entry.nested(requestCounters, 2)?.longNumber {
            bytes = sent &+ (entry.nested(replyCounters, 2)?.longNumber ?? 0)
        }
    }

    /// IPS_SEEN_REPLY.
    package var isAnswered: Bool { status & 0x2 != 0 }
    /// IPS_ASSURED: TCP's handshake is complete, or UDP has gone back and forth.
    package var isAssured: Bool { status & 0x4 != 0 }
    /// IPS_SEEN_REPLY or IPS_SRC_NAT.
    var isAnsweredOrMasqueraded: Bool { status & 0x12 != 0 }
    /// The same, or IPS_DST_NAT.
    package var isAnsweredOrTranslated: Bool { status & 0x32 != 0 }
}

extension TrackedFlow.Tuple {
    /// CTA_TUPLE_IP, CTA_TUPLE_PROTO and CTA_PROTO_NUM.
    fileprivate static let (addresses, transport, protocolNumber): (UInt32, UInt32, UInt32) = (1, 2, 1)

    fileprivate init?(_ attributes: UnsafeRawBufferPointer) {
        // CTA_IP_V4_SRC and CTA_IP_V4_DST, or the same for IPv6.
        guard let pair = attributes.nested(Self.addresses), let source = (pair.nested(1) ?? pair.nested(3))?.ip,
            let destination = (pair.nested(2) ?? pair.nested(4))?.ip
        else { return nil }
        func port(_ type: UInt32) -> UInt16? {
            attributes.nested(Self.transport, type)?.integer(at: 0, as: UInt16.self).map(UInt16.init(bigEndian:))
        }
        // CTA_PROTO_SRC_PORT and CTA_PROTO_DST_PORT.
        self.init(source: source, destination: destination, sourcePort: port(2), destinationPort: port(3))
    }
}
