internal import Addressing
internal import Glibc

/// The control messages for one call of sendmsg(2), in the caller's buffer (cmsg(3)).
struct ControlMessages {
    let buffer: UnsafeMutableRawBufferPointer
    private(set) var length = 0

    /// Room for two messages: a source address of each family, or one and a segment length.
    static let capacity = 80
    /// UDP_SEGMENT (linux/udp.h).
    private static let segmentOption: Int32 = 103

    init(in buffer: UnsafeMutableRawBufferPointer) {
        self.buffer = buffer
        buffer.initializeMemory(as: UInt8.self, repeating: 0)
    }

    /// Appends an in_pktinfo or an in6_pktinfo that names no interface (ip(7), ipv6(7)).
    mutating func setSource(_ address: AnyIPAddress) {
        switch address {
        case .v4(let address): append(IPPROTO_IP, IP_PKTINFO, (UInt32(0), address.bits.bigEndian, UInt32(0)))
        case .v6(let address): append(IPPROTO_IPV6, IPV6_PKTINFO, (address.bits.bigEndian, UInt32(0)))
        }
    }

    /// Makes the kernel cut the message into datagrams of this length (udp(7)).
    mutating func setSegmentLength(_ length: Int) {
        append(IPPROTO_UDP, Self.segmentOption, UInt16(truncatingIfNeeded: length))
    }

    private mutating func append<Value: BitwiseCopyable>(_ level: Int, _ type: Int32, _ value: Value) {
        var header = cmsghdr()
        header.cmsg_len = MemoryLayout<cmsghdr>.size + MemoryLayout<Value>.size
        header.cmsg_level = Int32(level)
        header.cmsg_type = type
        buffer.storeBytes(of: header, toByteOffset: length, as: cmsghdr.self)
        buffer.storeBytes(of: value, toByteOffset: length + MemoryLayout<cmsghdr>.size, as: Value.self)
        length += header.paddedLength
    }
}

extension cmsghdr {
    /// CMSG_ALIGN of the message's length.
    fileprivate var paddedLength: Int { (cmsg_len + 7) & ~7 }
}

extension UnsafeRawBufferPointer {
    /// The data of one of the control messages in these bytes.
    func controlMessage(_ level: Int, _ type: Int32) -> UnsafeRawBufferPointer? {
        let size = MemoryLayout<cmsghdr>.size
        var rest = self[...]
        while rest.count >= size {
            let header = rest.loadUnaligned(as: cmsghdr.self)
            guard header.cmsg_len >= size else { break }
            if header.cmsg_level == level, header.cmsg_type == type {
                return UnsafeRawBufferPointer(rebasing: rest.prefix(header.cmsg_len).dropFirst(size))
            }
            rest = rest.dropFirst(header.paddedLength)
        }
        return nil
    }
}

extension [UInt8] {
    func controlMessage(_ level: Int, _ type: Int32) -> [UInt8]? {
        withUnsafeBytes { $0.controlMessage(level, type).map(Array.init) }
    }
}
