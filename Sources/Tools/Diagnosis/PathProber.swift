internal import Addressing
internal import Glibc
internal import Inspection
internal import POSIX

/// Probes the ways to all peers at once: with small and large pings, pings through the tunnel, and a datagram to each
/// port.
struct PathProber: ~Copyable {
    /// More peers are not probed.
    static let mostPeers = 256
    /// The time for all probes, and then for the search of the MTU.
    private static let limit = Duration.seconds(2)
    private static let resendAfter = Duration.milliseconds(600)
    /// After this time a closed port has certainly refused.
    private static let settle = Duration.milliseconds(400)
    /// The IP header, the ICMP header (RFC 792), and the text of a request.
    private static let headers = 20 + 18
    /// Tried if the large packet was not answered.
    private static let sizes = [1_492, 1_480, 1_450, 1_430, 1_400, 1_350, 1_300, 1_280, 1_000, 576]

    /// A peer's pings. There is one of kind `size` for each of `sizes`.
    ///
    /// `hop` goes through the tunnel, too, but has to be forwarded, and its time to live ends there. The peer's kernel
    /// says so even if a firewall accepts no pings to the machine itself.
    private enum Kind: Int {
        case small, large, tunnel, size
        case ipv4 = 13
        case ipv6
        case hop
    }

    private struct Ping {
        var address: AnyIPAddress
        var sequence: UInt16
        var bytes = 0
        var hops: Int32 = 64
    }

    private var reports: [PathReport]
    private let raw: Descriptor
    /// Not open on a kernel without IPv6.
    private let rawIPv6: Descriptor
    private let identifier = UInt16.random(in: 0 ... .max)
    private var answered: Set<UInt16> = []

    /// - Throws: if no packet can be sent.
    static func run(_ reports: [PathReport]) throws(DoctorFailure) -> [PathReport] {
        var prober = try PathProber(reports)
        prober.probe()
        prober.searchMTU()
        return prober.reports
    }

    private init(_ reports: [PathReport]) throws(DoctorFailure) {
        let number = ICMPPacket.openSocket(.v4)
        guard number >= 0 else { throw DoctorFailure("no ping can be sent: \(errorText(errno))") }
        // Sets DF, and ignores path MTUs that the kernel remembers: a packet leaves whole or not at all.
        var discover = IP_PMTUDISC_PROBE
        setsockopt(number, Int32(IPPROTO_IP), IP_MTU_DISCOVER, &discover, socklen_t(MemoryLayout<Int32>.size))
        let other = ICMPPacket.openSocket(.v6)
        setsockopt(other, Int32(IPPROTO_IPV6), IPV6_MTU_DISCOVER, &discover, socklen_t(MemoryLayout<Int32>.size))
        rawIPv6 = Descriptor(owning: other)
        raw = Descriptor(owning: number)
        self.reports = Array(reports.prefix(Self.mostPeers))
    }

    private func sequence(_ index: Int, _ kind: Kind, _ size: Int = 0) -> UInt16 {
        UInt16(index * 16 + kind.rawValue + size)
    }

    private mutating func probe() {
        let ports = reports.map { report in
            (
                gossip: PortProbe(report.gossipAddress, report.isIndirect ? 0 : report.gossipPort),
                vxlan: PortProbe(report.address, report.isIndirect || report.vxlan == nil ? 0 : report.vxlanPort)
            )
        }
        var pings: [Ping] = []
        for (index, report) in reports.enumerated() {
            if !report.isIndirect {
                pings.append(Ping(address: report.address, sequence: sequence(index, .small)))
                pings.append(Ping(address: report.address, sequence: sequence(index, .large), bytes: report.largeBytes))
            }
            if let (ipv4, ipv6) = report.gateways {
                pings.append(Ping(address: ipv4, sequence: sequence(index, .ipv4)))
                pings.append(Ping(address: ipv6, sequence: sequence(index, .ipv6), bytes: Int(IPFamily.v6.leastMTU)))
            }
            if let tunnel = report.tunnelAddress.map(AnyIPAddress.v4) {
                pings.append(Ping(address: tunnel, sequence: sequence(index, .tunnel)))
                // Where a container may be.
                pings.append(Ping(address: tunnel.advanced(by: 2), sequence: sequence(index, .hop), hops: 1))
            }
        }
        exchange(pings, atLeast: Self.settle)
        // A kernel sends each machine one ICMP error a second, and feltd's own datagrams compete for it.
        let doubtful = reports.indices.filter { reports[$0].isInDoubt && answered.contains(sequence($0, .small)) }
        let repeated = doubtful.prefix(8).flatMap { [ports[$0].gossip, ports[$0].vxlan] }.compactMap(\.self)
        for _ in 0..<60 where repeated.contains(where: { $0.answer == .silent }) {
            for port in repeated where port.answer == .silent { port.send() }
            usleep(50_000)
        }
        for (index, port) in ports.enumerated() {
            reports[index].gossip = port.gossip?.answer ?? .silent
            if let vxlan = port.vxlan { reports[index].vxlan = vxlan.answer }
            reports[index].answers = answered.contains(sequence(index, .small))
            reports[index].answersLarge = answered.contains(sequence(index, .large))
            reports[index].answersIPv6 = answered.contains(sequence(index, .ipv6))
            reports[index].losesIPv6 = answered.contains(sequence(index, .ipv4)) && !reports[index].answersIPv6
            if reports[index].tunnelAddress != nil {
                reports[index].answersTunnel = [.tunnel, .hop].contains { answered.contains(sequence(index, $0)) }
                // The hop answers from the machine's own address, which may pass where a container's does not. A
                // peer that is reached over IPv6 has no way back to this machine's IPv4 address.
                if reports[index].bypassesTunnel, !answered.contains(sequence(index, .tunnel)),
                    reports[index].answersTunnel == true || reports[index].address.family == .v6
                {
                    reports[index].answersTunnel = nil
                }
            }
        }
    }

    /// Finds the largest packet that reaches the peers that did not answer the large one.
    private mutating func searchMTU() {
        let peers = reports.indices.filter { reports[$0].answers && reports[$0].answersLarge == false }
        let pings = peers.flatMap { index in
            Self.sizes.enumerated().filter { $0.element < reports[index].largeBytes }.map { place, size in
                Ping(address: reports[index].address, sequence: sequence(index, .size, place), bytes: size)
            }
        }
        guard !pings.isEmpty else { return }
        exchange(pings, atLeast: .zero)
        for index in peers {
            let place = Self.sizes.indices.first { answered.contains(sequence(index, .size, $0)) }
            reports[index].largestBytes = place.map { Self.sizes[$0] }
        }
    }

    /// Sends the pings, sends them again if they were not answered, and waits for the missing answers.
    private mutating func exchange(_ pings: [Ping], atLeast minimum: Duration) {
        let start = ContinuousClock.now
        var awaited = Dictionary(pings.map { ($0.sequence, $0.address) }) { first, _ in first }
        for ping in pings { send(ping) }
        var isSentAgain = false
        while true {
            let elapsed = ContinuousClock.now - start
            if elapsed >= Self.limit || (awaited.isEmpty && elapsed >= minimum) { return }
            if elapsed >= Self.resendAfter, !isSentAgain {
                isSentAgain = true
                for ping in pings where awaited[ping.sequence] != nil { send(ping) }
            }
            var waited = [raw.number, rawIPv6.number].map { pollfd(fd: $0, events: Int16(POLLIN), revents: 0) }
            guard poll(&waited, 2, 50) > 0, let ready = waited.first(where: { $0.revents != 0 }),
                let packet = ICMPPacket.receive(from: ready.fd).flatMap(ICMPPacket.init),
                let echo = packet.isEchoReply ? packet : packet.expiredRequest, echo.identifier == identifier,
                awaited[echo.sequence] == (packet.isEchoReply ? echo.source : echo.destination)
            else { continue }
            awaited[echo.sequence] = nil
            answered.insert(echo.sequence)
        }
    }

    /// A packet that the kernel refuses to send does not reach the peer either.
    private func send(_ ping: Ping) {
        let family = ping.address.family
        let packet = ICMPPacket.request(
            identifier: identifier, sequence: ping.sequence,
            padding: max(0, ping.bytes - Self.headers - Int(family.extraHeader)), family: family)
        var hops = ping.hops
        setsockopt(raw.number, Int32(IPPROTO_IP), IP_TTL, &hops, socklen_t(MemoryLayout<Int32>.size))
        _ = ping.address.withSocketAddress {
            sendto(family == .v4 ? raw.number : rawIPv6.number, packet, packet.count, 0, $0, $1)
        }
    }
}

/// Sends an empty datagram to a UDP port. An open port ignores it, a closed one causes an ICMP error.
private final class PortProbe {
    private let socket: Descriptor
    /// The error, which the kernel reports only once.
    private var code: Int32 = 0

    /// Nil for port 0.
    init?(_ address: AnyIPAddress, _ port: UInt16) {
        guard port != 0 else { return nil }
        let type = Int32(SOCK_DGRAM.rawValue | SOCK_CLOEXEC.rawValue | SOCK_NONBLOCK.rawValue)
        let number = Glibc.socket(address.family.number, type, 0)
        guard number >= 0 else { return nil }
        socket = Descriptor(owning: number)
        if address.withSocketAddress(port: port, { connect(number, $0, $1) }) == 0 { send() }
    }

    func send() {
        if Glibc.send(socket.number, nil, 0, 0) < 0, errno == ECONNREFUSED { code = ECONNREFUSED }
    }

    var answer: PathReport.Port {
        var length = socklen_t(MemoryLayout<Int32>.size)
        if code == 0 { getsockopt(socket.number, SOL_SOCKET, SO_ERROR, &code, &length) }
        guard code != 0 else { return .silent }
        return code == ECONNREFUSED ? .closed : .forbidden
    }
}
