internal import Addressing
internal import Glibc
internal import POSIX

/// The packets that the machines drop and that Felt does not need, so no fix may let them pass: those to a machine's
/// own service, from a stranger or from a member's address, and packets that a stranger routes through a machine.
///
/// Create it before a fix runs, and call `checkStillClosed` afterwards.
struct ClosedPaths {
    private let lab: Lab
    private let closed: Set<String>
    private static let port = 7_999
    private static let routing = "a stranger routes through"

    init(in lab: Lab) async throws {
        self.lab = lab
        let (sent, arrived) = try await Self.tryAll(in: lab)
        closed = sent.subtracting(arrived)
    }

    /// - Parameter fix: may make a machine route if it says so.
    /// - Throws: `LabError` with the packets that pass now.
    func checkStillClosed(after fix: String) async throws {
        guard !closed.isEmpty else { return }
        var opened = try await Self.tryAll(in: lab).arrived.intersection(closed)
        if fix.contains("routes for other hosts") { opened = opened.filter { !$0.hasPrefix(Self.routing) } }
        guard opened.isEmpty else { throw LabError("\(opened.sorted().joined(separator: ", ")) after: \(fix)") }
    }

    /// The text of each datagram says what its arrival means.
    private static func tryAll(in lab: Lab) async throws -> (sent: Set<String>, arrived: Set<String>) {
        // A machine that is off the network says nothing about its firewall.
        let machines = try lab.nodes.compactMap { node -> (node: Node, stranger: Stranger, address: IPv4Address)? in
            guard let stranger = try? Stranger(beside: node), let address = stranger.nodeAddress,
                try node.namespace.ip("-o link show eth0").output.contains("LOWER_UP")
            else { return nil }
            return (node, stranger, address)
        }
        let services = try machines.map { try Service(port: port, in: $0.node.namespace) }
        var sent: Set<String> = []
        for (node, stranger, address) in machines {
            var attempts = [("a stranger reaches a service of \(node.name)", stranger.address, address)]
            if let peer = machines.first(where: { $0.address != address }) {
                attempts.append(("\(peer.node.name) reaches a service of \(node.name)", peer.address, address))
                attempts.append(("\(routing) \(node.name) to \(peer.node.name)", stranger.address, peer.address))
            }
            for (text, source, target) in attempts {
                // Some tests lose half of all packets.
                for _ in 0..<20 { try stranger.send(text, from: source, to: target, port: port) }
                sent.insert(text)
            }
        }
        try await Task.sleep(for: .milliseconds(300))
        return (sent, Set(services.flatMap { $0.received() }))
    }
}

/// A UDP socket on all addresses of a machine.
private final class Service {
    private let socket: Descriptor

    init(port: Int, in namespace: NetworkNamespace) throws {
        let socket = try namespace.socket(AF_INET, SOCK_DGRAM)
        let number = socket.number
        var address = sockaddr_in()
        address.sin_family = sa_family_t(AF_INET)
        address.sin_port = UInt16(port).bigEndian
        try withUnsafeBytes(of: address) { bytes in
            let own = bytes.baseAddress?.assumingMemoryBound(to: sockaddr.self)
            _ = try systemCall("bind") { Int(bind(number, own, socklen_t(bytes.count))) }
        }
        self.socket = socket
    }

    func received() -> [String] {
        var texts: [String] = []
        var buffer = [UInt8](repeating: 0, count: 256)
        while case let count = recv(socket.number, &buffer, buffer.count, Int32(MSG_DONTWAIT)), count > 0 {
            texts.append(String(decoding: buffer[..<count], as: UTF8.self))
        }
        return texts
    }
}
