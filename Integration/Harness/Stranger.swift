internal import Addressing
internal import Glibc
internal import POSIX

/// A host on a node's LAN that is no member, and sends to a container there.
///
/// It writes its frames to the far end of the node's eth0, so it also stands behind the node's router or partition.
final class Stranger {
    enum Method: String, CaseIterable {
        case routed = "a routed packet"
        case routedAsContainer = "a routed packet with a container's source"
        case vxlan = "forged VXLAN"
    }

    private let node: Node
    private let wire: Descriptor
    private let port: Int32
    private let nodeMAC: [UInt8]
    /// Nil in a LAN without IPv4.
    let nodeAddress: IPv4Address?
    private static let ownMAC: [UInt8] = [2, 0, 0, 0, 0, 222]

    init(beside node: Node) throws {
        self.node = node
        let link = try node.namespace.ip("-o link show eth0").output
        guard let match = link.firstMatch(of: /@if(\d+):.* link\/ether (\S+) .*link-netns (\S+)/),
            let port = Int32(match.1)
        else { throw LabError("eth0 of \(node.name) leads to no namespace of the lab: \(link)") }
        self.port = port
        nodeMAC = Self.bytes(ofMAC: match.2)
        wire = try NetworkNamespace(name: String(match.3)).socket(AF_PACKET, SOCK_RAW)
        let addresses = try node.namespace.ip("-4 -o address show eth0").output
        nodeAddress = try addresses.firstMatch(of: /inet ([\d.]+)/).map { try IPv4Address(parsing: $0.1) }
    }

    var address: IPv4Address { IPv4Address(bits: (nodeAddress?.bits ?? 0xC0A8_3200) & ~255 | 222) }

    /// Hands a datagram to the node, whatever its addresses are.
    func send(_ text: String, from source: IPv4Address, to target: IPv4Address, port: Int) throws {
        try write(Self.frame(Self.datagram(Array(text.utf8), from: source, to: target, port: port), to: nodeMAC))
    }

    /// Sends one datagram by each method that applies. Its text is the method's name.
    /// - Parameter borrowed: the address of a container on another machine.
    /// - Returns: the methods used.
    func send(to container: IPv4Address, as borrowed: IPv4Address) throws -> [Method] {
        func datagram(_ method: Method, from source: IPv4Address) -> [UInt8] {
            Self.datagram(Array("\(method.rawValue).".utf8), from: source, to: container, port: Mailbox.port)
        }
        var packets = [Method.routed: datagram(.routed, from: address)]
        // Over plain routes, nothing tells such a packet from a member's.
        if [.vxlan, .wireGuard].contains(node.options.backend), !node.options.extra.contains("--direct-routing") {
            packets[.routedAsContainer] = datagram(.routedAsContainer, from: borrowed)
        }
        if let nodeAddress, let device = try vxlanDevice() {
            let payload = device.encapsulate(datagram(.vxlan, from: borrowed))
            packets[.vxlan] = Self.datagram(payload, from: address, to: nodeAddress, port: device.port)
        }
        for packet in packets.values { try write(Self.frame(packet, to: nodeMAC)) }
        return Method.allCases.filter { packets[$0] != nil }
    }

    /// Poses as a member and its first pod, with a routed datagram and with one in VXLAN. No filter can tell them from the
    /// member's own. Their text is the method's name.
    func impersonate(_ member: Node, to target: String) throws {
        let (source, target) = (try IPv4Address(parsing: member.pods[0].address), try IPv4Address(parsing: target))
        func datagram(_ method: Method) -> [UInt8] {
            Self.datagram(Array("\(method.rawValue).".utf8), from: source, to: target, port: Mailbox.port)
        }
        try write(Self.frame(datagram(.routedAsContainer), to: nodeMAC))
        let device = try vxlanDevice() ?? VXLANDevice(mac: nodeMAC, vni: 1, port: 8_472)
        let ends = try [member, node].map { try AnyIPAddress(parsing: node.leasectl.lease(of: $0)?.publicIP ?? "") }
        let payload = device.encapsulate(datagram(.vxlan))
        if let from = ends[0].v4, let to = ends[1].v4 {
            try write(Self.frame(Self.datagram(payload, from: from, to: to, port: device.port), to: nodeMAC))
        } else {
            let packet = Self.ipv6Datagram(payload, between: ends, port: device.port)
            try write(nodeMAC + Self.ownMAC + [0x86, 0xDD] + packet)
        }
    }

    private struct VXLANDevice {
        let mac: [UInt8]
        let vni: UInt32
        let port: Int

        /// The payload of the datagram that brings a packet to this device (RFC 7348 §5).
        func encapsulate(_ packet: [UInt8]) -> [UInt8] {
            [8, 0, 0, 0] + IPv4Address(bits: vni << 8).networkBytes + Stranger.frame(packet, to: mac)
        }
    }

    private func vxlanDevice() throws -> VXLANDevice? {
        let devices = try node.namespace.ip("-d -o link show type vxlan").output
        guard let device = devices.firstMatch(of: /flannel.* link\/ether (\S+) .* vxlan id (\d+) .* dstport (\d+)/),
            let vni = UInt32(device.2), let port = Int(device.3)
        else { return nil }
        return VXLANDevice(mac: Self.bytes(ofMAC: device.1), vni: vni, port: port)
    }

    /// The methods whose datagrams a tap has received.
    static func methods(at tap: PacketTap) -> [Method] {
        let packets = tap.take()
        return Method.allCases.filter { method in
            packets.contains { Array($0.bytes).contains("\(method.rawValue).".utf8) }
        }
    }

    private func write(_ frame: [UInt8]) throws {
        // struct sockaddr_ll (packet(7)), which Glibc's module lacks: the family, the protocol and the interface.
        let family = withUnsafeBytes(of: UInt16(AF_PACKET)) { Array($0) }
        let interface = withUnsafeBytes(of: port) { Array($0) }
        let address = family + [8, 0] + interface + [UInt8](repeating: 0, count: 12)
        try address.withUnsafeBytes { bytes in
            let target = bytes.baseAddress?.assumingMemoryBound(to: sockaddr.self)
            _ = try systemCall("sendto") {
                sendto(wire.number, frame, frame.count, 0, target, socklen_t(bytes.count))
            }
        }
    }

    private static func bytes(ofMAC text: Substring) -> [UInt8] {
        text.split(separator: ":").compactMap { UInt8($0, radix: 16) }
    }

    private static func frame(_ packet: [UInt8], to mac: [UInt8]) -> [UInt8] { mac + ownMAC + [8, 0] + packet }

    /// An IPv4 packet (RFC 791) with a UDP datagram that has no checksum (RFC 768).
    private static func datagram(
        _ payload: [UInt8], from source: IPv4Address, to target: IPv4Address, port: Int
    ) -> [UInt8] {
        let addresses = [source, target].flatMap { [Int($0.bits >> 16), Int($0.bits & 0xFFFF)] }
        var header = [0x4500, 28 + payload.count, 0, 0, 64 << 8 | IPPROTO_UDP, 0] + addresses
        header[5] = 0xFFFF - header.reduce(0, +) % 0xFFFF
        let words = header + [40_000, port, 8 + payload.count, 0]
        return words.flatMap { [UInt8($0 >> 8), UInt8($0 & 255)] } + payload
    }

    /// An IPv6 packet with a UDP datagram, which must have a checksum (RFC 8200 §8.1).
    private static func ipv6Datagram(_ payload: [UInt8], between ends: [AnyIPAddress], port: Int) -> [UInt8] {
        func bytes(_ words: Int...) -> [UInt8] { words.flatMap { [UInt8($0 >> 8), UInt8($0 & 255)] } }
        let (addresses, length) = (ends.flatMap(\.networkBytes), 8 + payload.count)
        let covered = addresses + bytes(length, IPPROTO_UDP, 40_000, port, length) + payload
        let sum = covered.enumerated().reduce(0) { $0 + Int($1.element) << ($1.offset.isMultiple(of: 2) ? 8 : 0) }
        let header = bytes(0x6000, 0, length, IPPROTO_UDP << 8 | 64) + addresses
        return header + bytes(40_000, port, length, 0xFFFF - sum % 0xFFFF) + payload
    }
}
