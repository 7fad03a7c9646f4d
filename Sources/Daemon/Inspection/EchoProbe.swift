package import Addressing
package import ControlAPI
internal import Dataplane
package import Formats
package import Glibc
internal import POSIX

/// An ICMP packet as a raw socket delivers it, behind its IP header (RFC 791, RFC 792). ICMPv6 (RFC 4443)
/// gets the types and codes of ICMP.
package struct ICMPPacket {
    static let echoReply: UInt8 = 0
    static let unreachable: UInt8 = 3
    static let echoRequest: UInt8 = 8
    static let timeExceeded: UInt8 = 11

    package let source: AnyIPAddress
    package let destination: AnyIPAddress
    let type: UInt8
    let code: UInt8
    package let identifier: UInt16
    package let sequence: UInt16
    /// The bytes after the ICMP header.
    let payload: ArraySlice<UInt8>

    package init?(_ bytes: [UInt8]) {
        guard let first = bytes.first, [4, 6].contains(first >> 4) else { return nil }
        let (header, start, length) = first >> 4 == 4 ? (Int(first & 15) * 4, 12, 4) : (40, 8, 16)
        guard header >= 20, bytes.count >= header + 8,
            let source = AnyIPAddress(networkBytes: bytes[start...].prefix(length)),
            let destination = AnyIPAddress(networkBytes: bytes[(start + length)...].prefix(length))
        else { return nil }
        self.source = source
        self.destination = destination
        (type, code) =
            switch (source.family, bytes[header], bytes[header + 1]) {
            case (.v4, let type, let code): (type, code)
            case (_, 1, let code): (Self.unreachable, [1: 13, 3: 1, 4: 3][code] ?? code)
            case (_, 2, _): (Self.unreachable, 4)
            case (_, let type, _):
                ([3: Self.timeExceeded, 128: Self.echoRequest, 129: Self.echoReply][type] ?? .max, 0)
            }
        identifier = UInt16(bytes[header + 4]) << 8 | UInt16(bytes[header + 5])
        sequence = UInt16(bytes[header + 6]) << 8 | UInt16(bytes[header + 7])
        payload = bytes[(header + 8)...]
    }

    package var isEchoReply: Bool { type == Self.echoReply }

    /// The request that a router did not forward because its time to live was over.
    package var expiredRequest: ICMPPacket? { type == Self.timeExceeded ? ICMPPacket(Array(payload)) : nil }

    /// The destination of the packet that this one reports as undeliverable.
    package var refusedDestination: AnyIPAddress? {
        type == Self.unreachable ? ICMPPacket(Array(payload))?.destination : nil
    }

    /// The packet that this one reports as undeliverable, read as an echo request.
    package var refusedRequest: ICMPPacket? { type == Self.unreachable ? ICMPPacket(Array(payload)) : nil }

    package var isPortUnreachable: Bool { type == Self.unreachable && code == 3 }

    /// The UDP port that the sender of this packet reports as closed on itself.
    package var closedPort: UInt16? {
        guard isPortUnreachable, refusedDestination == source else { return nil }
        let quoted = Array(payload)
        // `refusedDestination` has checked that the quoted packet has its headers.
        let (header, transport) = source.family == .v4 ? (Int(quoted[0] & 15) * 4, quoted[9]) : (40, quoted[6])
        return transport == IPPROTO_UDP ? UInt16(quoted[header + 2]) << 8 | UInt16(quoted[header + 3]) : nil
    }

    /// An echo request without an IP header.
    /// - Parameter padding: zeros at the end that make it longer.
    package static func request(identifier: UInt16, sequence: UInt16 = 1, padding: Int = 0, family: IPFamily = .v4)
        -> [UInt8]
    {
        var packet: [UInt8] = [
            family == .v4 ? echoRequest : 128, 0, 0, 0, UInt8(identifier >> 8), UInt8(identifier & 0xFF),
            UInt8(sequence >> 8),
            UInt8(sequence & 0xFF),
        ]
        packet += TestTraffic.echoText + [UInt8](repeating: 0, count: padding)
        // The kernel computes ICMPv6's checksum.
        guard family == .v4 else { return packet }
        var sum: UInt32 = 0
        for index in stride(from: 0, to: packet.count, by: 2) {
            sum += UInt32(packet[index]) << 8 | (index + 1 < packet.count ? UInt32(packet[index + 1]) : 0)
        }
        while sum >> 16 != 0 { sum = sum & 0xFFFF + sum >> 16 }
        let checksum = ~UInt16(sum)
        packet[2] = UInt8(checksum >> 8)
        packet[3] = UInt8(checksum & 0xFF)
        return packet
    }
}

/// The result of a ping.
package struct ProbeResult: Codable, Hashable, Sendable {
    package var target: String
    package var ok: Bool
    @ExplicitNull package var roundTripMilliseconds: Double? = nil
    package var message: String
    /// feltd's path to the machine, for `leasectl ping`.
    package var path: PathInfo?
    /// The allow rules for traffic to the machine, for `leasectl ping`. Nil if there are none to obey.
    package var access: AccessVerdict?
}

/// Sends one ICMP echo request and waits for its answer.
package enum EchoProbe {
    /// - Parameters:
    ///   - limit: seconds to wait for the answer.
    ///   - socket: nil opens one in this network namespace.
    package static func run(to target: AnyIPAddress, limit: Double, on socket: PingSocket? = nil) -> ProbeResult {
        func failed(_ message: String) -> ProbeResult {
            ProbeResult(target: "\(target)", ok: false, message: message)
        }
        guard let socket = socket ?? (try? PingSocket(target.family)) else {
            do { return run(to: target, limit: limit, on: try PingSocket(target.family, isRaw: false)) } catch {
                return failed("no packet could be sent: \(error.reason); run leasectl as root")
            }
        }
        let start = ContinuousClock.now
        do { try socket.send(to: target) } catch { return failed("no packet could be sent: \(error.reason)") }
        let end = start + .seconds(limit)
        while .now < end {
            for bytes in PingSocket.receive(from: [socket], timeout: end - .now) {
                switch meaning(of: bytes, target: target, identifier: socket.identifier) {
                case .answer:
                    let hundredths = ((ContinuousClock.now - start) / .microseconds(10)).rounded()
                    return ProbeResult(
                        target: "\(target)", ok: true, roundTripMilliseconds: hundredths / 100, message: "answered")
                case .refusal(let words): return failed(words)
                case .other: continue
                }
            }
        }
        return failed("no answer within \(limit) s")
    }

    enum Meaning: Equatable {
        case answer
        case refusal(String)
        /// The packet does not answer our request.
        case other
    }

    /// - Parameter identifier: that of the request. Nil if the kernel chose it: then it delivers no IP header, and only
    ///   answers to this socket.
    static func meaning(of bytes: [UInt8], target: AnyIPAddress, identifier: UInt16?) -> Meaning {
        guard let identifier else {
            return (ICMPPacket(bytes)?.type ?? bytes.first) == ICMPPacket.echoReply ? .answer : .other
        }
        guard let packet = ICMPPacket(bytes) else { return .other }
        if packet.isEchoReply { return packet.source == target && packet.identifier == identifier ? .answer : .other }
        // An error carries the beginning of our request.
        guard [ICMPPacket.unreachable, ICMPPacket.timeExceeded].contains(packet.type),
            let request = ICMPPacket(Array(packet.payload)), request.destination == target,
            request.type == ICMPPacket.echoRequest, request.identifier == identifier
        else { return .other }
        let problem =
            switch (packet.type, packet.code) {
            case (ICMPPacket.timeExceeded, _): "routing loop (time to live exceeded)"
            case (_, 0): "network unreachable"
            case (_, 1): "host unreachable: is anything running there?"
            case (_, 4): "the packet is too large for a link on the way"
            case (_, 9), (_, 10), (_, 13): "a firewall forbids it"
            default: "unreachable (code \(packet.code))"
            }
        return .refusal("\(packet.source) says: \(problem)")
    }
}

/// A UDP packet with a known text. Sent between containers of two machines, it shows where such packets are lost.
package enum TestPacket {
    package static let port: UInt16 = TestTraffic.port
    package static let text: [UInt8] = TestTraffic.datagramText

    /// - Parameter source: any address, even one that this machine does not have (IP_TRANSPARENT, which needs
    ///   CAP_NET_ADMIN). Nil lets the kernel choose.
    /// - Returns: whether the kernel accepted the packet.
    @discardableResult
    package static func send(to target: IPv4Address, from source: IPv4Address? = nil) -> Bool {
        call(port, isTCP: false, of: target, from: source)
    }

    /// Sends the text to a UDP port, or one SYN to a TCP port. No handshake is completed.
    @discardableResult
    package static func call(_ port: UInt16, isTCP: Bool, of target: IPv4Address, from source: IPv4Address? = nil)
        -> Bool
    {
        let descriptor = Descriptor(owning: Socket.open(AF_INET, isTCP ? SOCK_STREAM : SOCK_DGRAM, isBlocking: false))
        guard descriptor.number >= 0 else { return false }
        // The kernel then ignores the answer, even if it arrives before the socket is closed.
        if isTCP { Socket.set(descriptor.number, IPPROTO_IP, IP_MINTTL, 255) }
        if let source {
            Socket.set(descriptor.number, IPPROTO_IP, IP_TRANSPARENT, 1)
            guard AnyIPAddress.v4(source).withSocketAddress({ bind(descriptor.number, $0, $1) }) == 0 else {
                return false
            }
        }
        return AnyIPAddress.v4(target).withSocketAddress(port: port) { address, length in
            guard isTCP else { return sendto(descriptor.number, text, text.count, 0, address, length) == text.count }
            return connect(descriptor.number, address, length) == 0 || errno == EINPROGRESS
        }
    }

    /// Sends on a socket that may belong to another network namespace.
    @discardableResult
    package static func send(on descriptor: Int32, to target: IPv4Address) -> Bool {
        AnyIPAddress.v4(target).withSocketAddress(port: port) { sendto(descriptor, text, text.count, 0, $0, $1) }
            == text.count
    }
}

extension AnyIPAddress {
    package func withSocketAddress<Result>(
        port: UInt16 = 0, _ body: (UnsafePointer<sockaddr>, socklen_t) -> Result
    ) -> Result {
        SocketAddress(Endpoint(address: self, port: port)).withPointer(body)
    }
}
