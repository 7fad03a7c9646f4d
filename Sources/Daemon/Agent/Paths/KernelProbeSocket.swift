internal import Addressing
internal import DataPath
internal import Glibc
internal import POSIX
internal import Routing

/// Sends one `KernelProbe`, and reads the ICMP error that answers it (IP_RECVERR in ip(7), and IPV6_RECVERR).
/// Needs no capability.
final class KernelProbeSocket: Sendable {
    private let descriptor: Descriptor
    private let probe: KernelProbe

    /// Together less than the second after which TCP repeats its SYN.
    private static let waits: [Duration] = [1, 4, 25, 120, 400].map { .milliseconds($0) }

    /// Opens a socket for a probe. Fails if the process or the machine is out of files or memory.
    init?(for probe: KernelProbe) {
        let type = probe.kind == .tcp ? SOCK_STREAM : SOCK_DGRAM
        let number = Socket.open(probe.destination.address.family.number, type, isBlocking: false)
        guard number >= 0 else { return nil }
        descriptor = Descriptor(owning: number)
        self.probe = probe
    }

    /// Sends the probe, and returns whether the kernel has taken it.
    /// - Parameter device: the interface that it must leave by. Nil if the routes decide.
    func send(from source: AnyIPAddress, through device: Int32?) -> Bool {
        let number = descriptor.number
        func set(_ option: Int32, _ value: Int32) { Socket.set(number, IPPROTO_IP, option, value) }
        if source.family == .v6 {
            // No interface has the source.
            set(IP_FREEBIND, 1)
            Socket.set(number, IPPROTO_IPV6, IPV6_RECVERR, 1)
            Socket.set(number, IPPROTO_IPV6, IPV6_UNICAST_HOPS, 1)
        } else {
            set(IP_RECVERR, 1)
            set(IP_PKTINFO, 1)
            if probe.expires { set(IP_TTL, 1) }
            if let lane = probe.lane { set(IP_TOS, Int32(lane.typeOfService)) }
            if let device { set(IP_UNICAST_IF, device.bigEndian) }
        }
        guard SocketAddress(Endpoint(address: source, port: 0)).withPointer({ bind(number, $0, $1) }) == 0 else {
            return false
        }
        return SocketAddress(probe.destination).withPointer { address, length in
            probe.kind == .tcp
                ? connect(number, address, length) == 0 || errno == EINPROGRESS
                : sendto(number, nil, 0, 0, address, length) == 0
        }
    }

    /// Waits for the ICMP error that answers the probe. Returns nil if none arrives in time.
    func answer() async -> Routing.KernelAnswer? {
        for wait in Self.waits {
            try? await Task.sleep(for: wait)
            if let control = readError() { return answer(in: control) }
        }
        // Before Linux 5.8, TCP reports only the error's number.
        var (code, length) = (Int32(0), socklen_t(MemoryLayout<Int32>.size))
        getsockopt(descriptor.number, SOL_SOCKET, SO_ERROR, &code, &length)
        return probe.kind == .tcp && code == EHOSTUNREACH ? Routing.KernelAnswer(source: nil, interfaceIndex: nil) : nil
    }

    /// The control messages of the first queued error.
    private func readError() -> [UInt8]? {
        var control = [UInt8](repeating: 0, count: 256)
        let number = descriptor.number
        let count = control.withUnsafeMutableBytes { control in
            var message = msghdr()
            message.msg_control = control.baseAddress
            message.msg_controllen = control.count
            return recvmsg(number, &message, Int32(MSG_ERRQUEUE | MSG_DONTWAIT))
        }
        return count < 0 ? nil : control
    }

    private func answer(in control: [UInt8]) -> Routing.KernelAnswer? {
        // sock_extended_err has ICMP's type and code at 5 and 6. The sender's sockaddr_in follows at 16.
        if let error = control.controlMessage(IPPROTO_IPV6, IPV6_RECVERR) {
            // RFC 4443 §3.3: hop limit exceeded.
            let hasExpired = error.dropFirst(5).starts(with: [3, 0])
            return hasExpired ? Routing.KernelAnswer(source: nil, interfaceIndex: nil) : nil
        }
        guard let error = control.controlMessage(IPPROTO_IP, IP_RECVERR), error.count >= 24 else {
            return nil
        }
        // RFC 792: time to live exceeded, and port unreachable.
        guard [error[5], error[6]] == (probe.expires ? [11, 0] : [3, 3]) else { return nil }
        let index = control.controlMessage(IPPROTO_IP, IP_PKTINFO).flatMap { info in
            info.count < 4 ? nil : info.withUnsafeBytes { $0.loadUnaligned(as: Int32.self) }
        }
        return Routing.KernelAnswer(source: IPv4Address(networkBytes: error[20..<24]), interfaceIndex: index)
    }
}
