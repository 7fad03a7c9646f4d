package import Addressing
internal import CLinux
internal import Glibc

/// A datagram as it arrived.
package struct ReceivedDatagram: Hashable, Sendable {
    package var bytes: [UInt8]
    package var source: Endpoint
    /// The address of this machine to which it was sent. Nil for an IPv6 group.
    package var destination: AnyIPAddress?
    /// Where it came in. That need not be the interface which has the address.
    var interfaceIndex: Int32?

    package init(bytes: [UInt8], source: Endpoint, destination: AnyIPAddress? = nil) {
        self.bytes = bytes
        self.source = source
        self.destination = destination
    }
}

/// Fixed buffers for the datagrams that one call of recvmmsg(2) returns. Only the pages that datagrams fill take memory.
final class Inbox {
    /// A view of one datagram, which is valid until the next call of `fill`.
    struct Datagram {
        let bytes: UnsafeRawBufferPointer
        let source: Endpoint
        fileprivate let control: UnsafeRawBufferPointer
    }

    /// struct mmsghdr, which Glibc does not export.
    private typealias Message = (header: msghdr, length: UInt32)

    private let slotLength: Int
    private let payloads: UnsafeMutableRawBufferPointer
    private let controls = UnsafeMutableRawBufferPointer.allocate(
        byteCount: capacity * ControlMessages.capacity, alignment: 8)
    private let names = UnsafeMutablePointer<sockaddr_in6>.allocate(capacity: capacity)
    private let parts = UnsafeMutablePointer<iovec>.allocate(capacity: capacity)
    private let messages = UnsafeMutablePointer<Message>.allocate(capacity: capacity)
    /// The number of slots that the last call of `fill` has used.
    private var count = 0

    static let capacity = 64

    /// - Parameter maxBytes: longer datagrams are dropped.
    init(maxBytes: Int) {
        slotLength = maxBytes
        payloads = .allocate(byteCount: Self.capacity * maxBytes, alignment: 8)
        for slot in 0..<Self.capacity { prepare(slot) }
    }

    deinit {
        payloads.deallocate()
        controls.deallocate()
        names.deallocate()
        parts.deallocate()
        messages.deallocate()
    }

    private func prepare(_ slot: Int) {
        parts[slot] = iovec(iov_base: payloads.baseAddress?.advanced(by: slot * slotLength), iov_len: slotLength)
        messages[slot] = (msghdr(), 0)
        messages[slot].header.msg_name = UnsafeMutableRawPointer(names + slot)
        messages[slot].header.msg_namelen = socklen_t(MemoryLayout<sockaddr_in6>.size)
        messages[slot].header.msg_iov = parts + slot
        messages[slot].header.msg_iovlen = 1
        messages[slot].header.msg_control = controls.baseAddress?.advanced(by: slot * ControlMessages.capacity)
        messages[slot].header.msg_controllen = ControlMessages.capacity
    }

    /// Takes the datagrams that are waiting. A blocking socket waits for the first one, and never for more.
    /// - Returns: false if the kernel has reported an error, which errno has.
    @discardableResult func fill(from descriptor: Int32) -> Bool {
        for slot in 0..<count { prepare(slot) }
        let received = clinux_receive_messages(descriptor, messages, UInt32(Self.capacity))
        count = max(0, Int(received))
        return received >= 0
    }

    /// The number of datagrams that were too long.
    var truncated: Int { (0..<count).count(where: isTruncated) }

    private func isTruncated(_ slot: Int) -> Bool { messages[slot].header.msg_flags & Int32(MSG_TRUNC) != 0 }

    /// Skips empty datagrams, which only keep a router's mapping or probe whether the port is open.
    func forEach(_ body: (Datagram) -> Void) {
        for slot in 0..<count where messages[slot].length > 0 && !isTruncated(slot) {
            let header = messages[slot].header
            let name = UnsafeRawBufferPointer(start: header.msg_name, count: Int(header.msg_namelen))
            guard let source = SocketAddress(bytes: name).endpoint else { continue }
            let bytes = UnsafeRawBufferPointer(start: parts[slot].iov_base, count: Int(messages[slot].length))
            let control = UnsafeRawBufferPointer(start: header.msg_control, count: header.msg_controllen)
            body(Datagram(bytes: bytes, source: source, control: control))
        }
    }
}

/// The fields of in_pktinfo and in6_pktinfo (ip(7), ipv6(7)).
extension Inbox.Datagram {
    /// See `ReceivedDatagram.destination`.
    var destination: AnyIPAddress? {
        if let info = ipv4Info {
            return .v4(IPv4Address(bits: UInt32(bigEndian: info.loadUnaligned(fromByteOffset: 4, as: UInt32.self))))
        }
        let address = ipv6Info.flatMap { AnyIPAddress(networkBytes: $0.prefix(16)) }
        return address?.isMulticast == true ? nil : address
    }

    var copy: ReceivedDatagram {
        var copy = ReceivedDatagram(bytes: Array(bytes), source: source, destination: destination)
        copy.interfaceIndex =
            ipv4Info?.loadUnaligned(as: Int32.self) ?? ipv6Info?.loadUnaligned(fromByteOffset: 16, as: Int32.self)
        return copy
    }

    private var ipv4Info: UnsafeRawBufferPointer? { info(IPPROTO_IP, IP_PKTINFO, length: 12) }
    private var ipv6Info: UnsafeRawBufferPointer? { info(IPPROTO_IPV6, IPV6_PKTINFO, length: 20) }

    private func info(_ level: Int, _ type: Int32, length: Int) -> UnsafeRawBufferPointer? {
        control.controlMessage(level, type).flatMap { $0.count < length ? nil : $0 }
    }
}
