internal import Addressing
internal import CLinux
internal import Glibc
internal import Inspection
internal import Netlink
internal import POSIX

/// Sends test packets between this machine's containers and a peer, both ways, and watches whether this machine
/// forwards them.
///
/// The peer's feltd sends the incoming packets. The outgoing ones are sent from the containers' own network namespaces,
/// so both take the way of real packets.
final class ContainerProbe {
    /// Asks a peer, by its nodeID, to send a packet to each address. Returns how many it says it has sent.
    typealias Request = (_ peer: String, _ targets: [IPv4Address]) -> Int

    /// What became of the packets that a peer was asked for.
    enum Arrival {
        case arrived
        /// The peer has sent some, and none came.
        case missing
        /// The peer has not answered, or could not send.
        case unsent
    }

    /// Enough for a path that loses half of its packets.
    private static let tries = 8

    private let subnet: IPv4Block
    private let peer: String
    private let request: Request
    private let watch: Descriptor
    /// The addresses to which the peer sends.
    private let targets: [IPv4Address]
    /// Whether no container runs here, so that the target is an unused address.
    private let isSpare: Bool
    /// A socket in each container, and the address in the peer's subnet to which it sends.
    private let senders: [(socket: Int32, target: IPv4Address)]
    /// The targets of packets that arrived, and of those that were forwarded.
    private var arrived: Set<IPv4Address> = []
    private var forwarded: Set<IPv4Address> = []
    /// The sources of the packets that arrived.
    private var sources: Set<IPv4Address> = []

    /// - Parameters:
    ///   - subnet: this machine's.
    ///   - peer: the nodeID of the peer with which the containers exchange packets.
    /// - Throws: if there is nothing to send to.
    init(subnet: IPv4Block, peer: String, peerSubnet: IPv4Block, request: @escaping Request) throws(DoctorFailure) {
        (self.subnet, self.peer, self.request) = (subnet, peer, request)
        let containers = Container.all(in: subnet).prefix(32)
        isSpare = containers.isEmpty
        if isSpare {
            guard Container.hasBridge(for: subnet) else {
                throw DoctorFailure("no container with an address of \(subnet) runs here")
            }
            // The machine sends an ARP request for this address when it forwards the packet.
            targets = [subnet.last.advanced(by: .max)]
        } else {
            targets = containers.map(\.address)
        }
        // Each has a target of its own, since a masquerade hides the source.
        senders = containers.enumerated().filter { $0.element.socket >= 0 }.map { index, container in
            (container.socket, peerSubnet.base.advanced(by: UInt32(1 + index)))
        }
        watch = Descriptor(owning: clinux_watch_packets(TestPacket.port))
        guard watch.number >= 0 else { throw DoctorFailure("packets cannot be watched: \(errorText(errno))") }
    }

    deinit { for sender in senders { close(sender.socket) } }

    /// The containers to which the kernel has no route within the subnet.
    func unrouted() -> [IPv4Address] {
        guard !isSpare, var netlink = try? NetlinkSocket() else { return [] }
        return targets.filter { target in
            (try? netlink.route(to: .v4(target))).map { !subnet.contains($0.destination) } ?? true
        }
    }

    /// Asks a peer for a packet to one container, and watches for it before this machine's firewall.
    /// - Parameter others: the subnets of the other peers, whose packets may still be on their way. The packet's own
    ///   source is not known, since the peer may masquerade it.
    func arrival(from peer: String, ignoring others: [IPv4Block]) -> Arrival {
        sources = []
        var hasArrived: Bool { sources.contains { source in !others.contains { $0.contains(source) } } }
        for _ in 0..<Self.tries {
            let isSent = request(peer, [targets[0]]) > 0
            let end = ContinuousClock.now + .milliseconds(300)
            while !hasArrived, .now < end { readPackets(until: end) }
            if hasArrived { return .arrived }
            if !isSent { return .unsent }
        }
        return .missing
    }

    /// - Returns: the packets that arrived at this machine and were not forwarded.
    func lost() -> Set<Traffic> {
        for _ in 0..<3 where !isComplete {
            send()
            // By then a packet has certainly passed.
            let end = ContinuousClock.now + .milliseconds(400)
            while !isComplete, .now < end { readPackets(until: end) }
        }
        // A network namespace on another of this machine's bridges may have an address of the subnet, too.
        let unresponsive = isSpare ? [] : Container.unresponsiveAddresses(in: subnet)
        func isLost(_ addresses: [IPv4Address]) -> Bool {
            addresses.contains { arrived.contains($0) && !forwarded.contains($0) && !unresponsive.contains($0) }
        }
        var lost: Set<Traffic> = []
        if isLost(targets) { lost.insert(.toContainers) }
        if isLost(senders.map(\.target)) { lost.insert(.fromContainers) }
        return lost
    }

    func send() {
        for sender in senders { TestPacket.send(on: sender.socket, to: sender.target) }
        _ = request(peer, targets)
    }

    private var isComplete: Bool { forwarded.isSuperset(of: targets + senders.map(\.target)) }

    private func readPackets(until end: ContinuousClock.Instant) {
        var waited = pollfd(fd: watch.number, events: Int16(POLLIN), revents: 0)
        guard poll(&waited, 1, Int32(max(0, (end - .now) / .milliseconds(1)))) > 0 else { return }
        var buffer = [UInt8](repeating: 0, count: 128)
        var (protocolNumber, isOutgoing, isOurs) = (Int32(0), false, false)
        while case let count = clinux_next_packet(
            watch.number, &buffer, buffer.count, &protocolNumber, &isOutgoing, &isOurs), count >= 28
        {
            // ETH_P_ARP of linux/if_ether.h. Takes the destination in the IP header (RFC 791), or the requested address
            // in an ARP packet (RFC 826).
            let isARP = protocolNumber == 0x0806
            guard let target = IPv4Address(networkBytes: isARP ? buffer[24..<28] : buffer[16..<20]) else { continue }
            if isARP, !isSpare { continue }
            if isOutgoing {
                forwarded.insert(target)
            } else if isOurs, !isARP {
                arrived.insert(target)
                if targets.contains(target), let source = IPv4Address(networkBytes: buffer[12..<16]) {
                    sources.insert(source)
                }
            }
        }
    }
}

/// Pings a peer over IPv6 from within a container, so that the packets pass this machine's forward chains.
enum ContainerPing {
    /// False if no container has an address of the IPv6 subnet.
    static func isLost(to target: AnyIPAddress, from subnet: IPv4Block, _ ipv6Subnet: AnyIPBlock) -> Bool {
        var sockets: [Int32] = []
        let containers = Container.all(in: subnet) { netlink in
            let addresses = (try? netlink.addresses(family: .v6)) ?? []
            guard sockets.isEmpty, addresses.contains(where: { ipv6Subnet.contains($0.address) && !$0.isTentative })
            else { return }
            sockets.append(ICMPPacket.openSocket(.v6))
        }
        defer { for socket in containers.map(\.socket) + sockets { close(socket) } }
        guard let socket = sockets.first, socket >= 0 else { return false }
        let request = ICMPPacket.request(identifier: .random(in: 0 ... .max), family: .v6)
        for _ in 0..<4 {
            _ = target.withSocketAddress { sendto(socket, request, request.count, 0, $0, $1) }
            let end = ContinuousClock.now + .milliseconds(500)
            var waited = pollfd(fd: socket, events: Int16(POLLIN), revents: 0)
            while .now < end {
                guard poll(&waited, 1, 50) > 0, let packet = ICMPPacket.receive(from: socket).flatMap(ICMPPacket.init)
                else { continue }
                if packet.isEchoReply, packet.source == target { return false }
            }
        }
        return true
    }
}

/// A container of this machine, and a UDP socket in its network namespace.
private struct Container {
    var address: IPv4Address
    /// Negative if it could not be made.
    var socket: Int32

    /// The interfaces with an address of the subnet. The VXLAN device has the subnet's base address.
    private static func bridges(of subnet: IPv4Block, _ netlink: inout NetlinkSocket) -> Set<Int32> {
        let addresses = (try? netlink.addresses()) ?? []
        return Set(
            addresses.filter { subnet.contains($0.address) && $0.address.v4 != subnet.base }.map(\.interfaceIndex))
    }

    /// Whether a bridge with an address of the subnet takes packets: one without ports does not.
    static func hasBridge(for subnet: IPv4Block) -> Bool {
        guard var netlink = try? NetlinkSocket(), let links = try? netlink.links() else { return false }
        let bridges = bridges(of: subnet, &netlink)
        return links.contains { bridges.contains($0.index) && $0.hasCarrier }
    }

    /// Addresses that did not answer this machine's ARP requests on its bridges. So it forwarded the packets.
    static func unresponsiveAddresses(in subnet: IPv4Block) -> Set<IPv4Address> {
        guard var netlink = try? NetlinkSocket() else { return [] }
        let neighbours = bridges(of: subnet, &netlink).flatMap { bridge in
            (try? netlink.neighbours(of: bridge) { $0.isUnresponsive }) ?? []
        }
        return Set(neighbours.compactMap(\.address.v4))
    }

    /// Searches the network namespaces to which this machine has a link: those with a name, and those of processes.
    /// - Parameter visit: runs inside each container's namespace.
    static func all(in subnet: IPv4Block, visit: (inout NetlinkSocket) -> Void = { _ in }) -> [Container] {
        let own = "/proc/thread-self/ns/net"
        guard let home = try? Descriptor(opening: own, flags: O_RDONLY) else { return [] }
        let named = ["/run/netns", "/run/docker/netns"].flatMap { folder in
            Files.entries(of: folder).map { "\(folder)/\($0)" }
        }
        let processes = Files.entries(of: "/proc").filter { Int32($0) != nil }.map { "/proc/\($0)/ns/net" }
        var netlink = try? NetlinkSocket()
        // The addresses of the tunnel and of the containers' gateway belong to machines, even if this one has lost them.
        let machines = Set(
            ((try? netlink?.addresses()) ?? []).compactMap(\.address.v4) + [subnet.base, subnet.base.advanced(by: 1)])
        _ = try? netlink?.links()
        var seen = [Files.place(of: own)]
        var found: [Container] = []
        for path in named + processes {
            let place = Files.place(of: path)
            guard place != nil, !seen.contains(place) else { continue }
            seen.append(place)
            guard let space = try? Descriptor(opening: path, flags: O_RDONLY | O_NONBLOCK),
                (try? netlink?.knows(namespace: space.number)) != false,
                clinux_enter_network_namespace(space.number) == 0
            else { continue }
            if var netlink = try? NetlinkSocket(),
                // With a machine's address, a namespace is another machine of a test lab.
                let inside = try? netlink.addresses().compactMap(\.address.v4).filter(subnet.contains),
                let address = inside.first, machines.isDisjoint(with: inside)
            {
                let socket = Glibc.socket(AF_INET, Int32(SOCK_DGRAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
                found.append(Container(address: address, socket: socket))
                visit(&netlink)
            }
            guard clinux_enter_network_namespace(home.number) == 0 else {
                fatalError("cannot return to the machine's own network namespace: \(errorText(errno))")
            }
        }
        return found.sorted { $0.address < $1.address }
    }
}
