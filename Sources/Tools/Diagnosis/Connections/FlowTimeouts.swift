internal import Glibc
internal import Netlink
internal import POSIX

/// The times after which the kernel forgets a silent flow. Each packet starts that time again, so the time that is left
/// tells when the last packet came.
package struct FlowTimeouts {
    private let seconds: [String: Int]

    /// The names of TCP's states in the kernel's settings, by their numbers. An established connection has none here.
    private static let tcpStates: [UInt8: String] = [
        1: "syn_sent", 2: "syn_recv", 4: "fin_wait", 5: "close_wait", 6: "last_ack", 7: "time_wait", 8: "close",
    ]

    /// - Parameter seconds: by the names of the settings in net.netfilter, without nf_conntrack_.
    package init(seconds: [String: Int]) { self.seconds = seconds }

    /// Reads the settings of this network namespace.
    package init() {
        let others = ["udp_timeout", "udp_timeout_stream", "icmp_timeout", "icmpv6_timeout", "generic_timeout"]
        var seconds: [String: Int] = [:]
        for name in Self.tcpStates.values.map({ "tcp_timeout_\($0)" }) + others {
            let bytes = (try? Files.read("/proc/sys/net/netfilter/nf_conntrack_\(name)")) ?? []
            seconds[name] = Int(String(decoding: bytes.dropLast(), as: UTF8.self))
        }
        self.seconds = seconds
    }

    /// Returns 0 for an established connection, which lasts without packets.
    func secondsSinceLastPacket(of flow: TrackedFlow) -> Int {
        let name: String? =
            switch Int(flow.protocolNumber) {
            case IPPROTO_TCP: flow.tcpState.flatMap { Self.tcpStates[$0] }.map { "tcp_timeout_\($0)" }
            case IPPROTO_UDP: isStream(flow) ? "udp_timeout_stream" : "udp_timeout"
            case IPPROTO_ICMP: "icmp_timeout"
            case IPPROTO_ICMPV6: "icmpv6_timeout"
            case IPPROTO_SCTP: nil
            default: "generic_timeout"
            }
        guard let whole = name.flatMap({ seconds[$0] }) else { return 0 }
        // The kernel rounds the time that is left down.
        return max(0, whole - Int(flow.secondsLeft) - 1)
    }

    private func isStream(_ flow: TrackedFlow) -> Bool {
        flow.isAssured || Int(flow.secondsLeft) > seconds["udp_timeout"] ?? 0
    }
}
