internal import Addressing
internal import Glibc
internal import POSIX

/// Sends datagrams to a node's gossip port, from its own address or a forged one.
final class DatagramSender: Sendable {
    private let socket: Descriptor
    private let source: IPv4Address?
    private let target: IPv4Address
    private static let port: UInt16 = 8473

    /// - Parameter source: the source address of the datagrams. Nil: the host's own.
    init(in space: NetworkNamespace, to target: String, as source: String? = nil) throws {
        self.target = try IPv4Address(parsing: target)
        self.source = try source.map { try IPv4Address(parsing: $0) }
        socket =
            try source == nil
            ? space.socket(AF_INET, SOCK_DGRAM) : space.socket(AF_INET, SOCK_RAW, Int32(IPPROTO_RAW))
    }

    /// - Parameter pause: microseconds to wait afterwards. At twenty thousand datagrams a second the receiver can still
    ///   count them.
    func send(_ payload: [UInt8], pause: UInt32 = 50) {
        var packet = payload
        if let source {
            // The kernel fills in the length and the header's checksum (raw(7)).
            packet = [0x45, 0, 0, 0, 0, 0, 0, 0, 64, UInt8(IPPROTO_UDP), 0, 0]
            packet += source.networkBytes + target.networkBytes
            // A checksum of 0 means none (RFC 768).
            let header = [Self.port, Self.port, UInt16(8 + payload.count), 0]
            packet += header.flatMap { [UInt8($0 >> 8), UInt8($0 & 255)] } + payload
        }
        var address = sockaddr_in()
        address.sin_family = sa_family_t(AF_INET)
        address.sin_port = Self.port.bigEndian
        address.sin_addr.s_addr = target.bits.bigEndian
        _ = withUnsafePointer(to: address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                sendto(socket.number, packet, packet.count, 0, $0, socklen_t(MemoryLayout<sockaddr_in>.size))
            }
        }
        if pause > 0 { usleep(pause) }
    }
}

/// Sends datagrams repeatedly, as fast as the machine can unless there is a pause.
final class Flood {
    private let work: Task<Int, Never>

    /// - Parameter pause: microseconds after each datagram.
    init(_ datagrams: [[UInt8]], in space: NetworkNamespace, to address: String, pause: UInt32 = 0) throws {
        let sender = try DatagramSender(in: space, to: address)
        work = Task.detached {
            var sent = 0
            while !Task.isCancelled {
                for datagram in datagrams { sender.send(datagram, pause: pause) }
                sent += datagrams.count
                await Task.yield()
            }
            return sent
        }
    }

    deinit { work.cancel() }

    /// Ends the flood.
    /// - Returns: how many datagrams were sent.
    @discardableResult func stop() async -> Int {
        work.cancel()
        return await work.value
    }
}

/// Receives every packet of a namespace (packet(7)).
final class PacketTap {
    private let socket: Descriptor

    init(in space: NetworkNamespace) throws {
        let everything = Int32(UInt16(3).bigEndian)
        socket = try space.socket(AF_PACKET, SOCK_DGRAM, everything)
        // A large buffer, so that no packet is lost between two reads.
        var size: Int32 = 8 << 20
        setsockopt(socket.number, SOL_SOCKET, SO_RCVBUFFORCE, &size, socklen_t(MemoryLayout.size(ofValue: size)))
    }

    /// The IPv4 packets since the last call.
    func take() -> [(source: String, target: String, bytes: ArraySlice<UInt8>)] {
        var packets: [(source: String, target: String, bytes: ArraySlice<UInt8>)] = []
        var packet = [UInt8](repeating: 0, count: 2_048)
        while true {
            let count = recv(socket.number, &packet, packet.count, Int32(MSG_DONTWAIT))
            guard count > 0 else { return packets }
            guard count >= 20, packet[0] >> 4 == 4 else { continue }
            func address(_ range: Range<Int>) -> String { packet[range].map(String.init).joined(separator: ".") }
            packets.append((address(12..<16), address(16..<20), packet[..<count]))
        }
    }

    /// Whether a packet of either family since the last call contains this text.
    func shows(_ text: String) -> Bool {
        var packet = [UInt8](repeating: 0, count: 65_536)
        var isFound = false
        while case let count = recv(socket.number, &packet, packet.count, Int32(MSG_DONTWAIT)), count > 0 {
            if packet[..<count].contains(text.utf8) { isFound = true }
        }
        return isFound
    }

    /// The datagrams from this address to the gossip port since the last call.
    func gossip(from address: String) -> [[UInt8]] {
        take().compactMap { packet in
            let header = Int(packet.bytes[0] & 15) * 4
            guard packet.source == address, packet.bytes[9] == UInt8(IPPROTO_UDP), packet.bytes.count >= header + 8,
                UInt16(packet.bytes[header + 2]) << 8 | UInt16(packet.bytes[header + 3]) == 8_473
            else { return nil }
            return Array(packet.bytes[(header + 8)...])
        }
    }

    /// Captures real datagrams of a node as they arrive at another.
    static func capture(_ count: Int, from node: Node, at other: Node) async throws -> [[UInt8]] {
        let tap = try PacketTap(in: other.namespace)
        var datagrams: [[UInt8]] = []
        try await waitUntil("datagrams are captured") {
            datagrams += tap.gossip(from: node.address)
            return datagrams.count >= count ? nil : "\(datagrams.count) datagrams"
        }
        return Array(datagrams.prefix(count))
    }
}

/// All gossip that the nodes of a lab have sent, to any destination.
final class Recording {
    private let taps: [(address: String, tap: PacketTap)]
    private(set) var datagrams: [(source: String, payload: [UInt8])] = []

    /// Begins recording. `listen` must be called often enough.
    init(of nodes: [Node]) throws { taps = try nodes.map { ($0.address, try PacketTap(in: $0.namespace)) } }

    func listen() {
        for (address, tap) in taps { datagrams += tap.gossip(from: address).map { (address, $0) } }
    }
}
