internal import Addressing
internal import DataPath
internal import Gossip
internal import Keys
internal import Paths
internal import Routing

/// An IPv4 packet in the simulated network.
struct Packet {
    enum Transport { case udp, tcp, icmp }

    indirect enum Payload {
        case gossip([UInt8], key: KeyID)
        case keepalive(Beacon?)
        case probe(Probe)
        case kernelProbe(KernelProbe)
        /// The ICMP error that answers it.
        case refusal(KernelProbe)
        /// Data that a container, or a host outside the cluster, sends to a container.
        case data
        case vxlan(Packet)
        case wireGuard(Packet, from: [UInt8], to: [UInt8])
        /// A packet with which WireGuard renews a session or answers data. Only its length matters.
        case wireGuardKeepalive(length: Int)
        /// A WireGuard packet on its way through feltd, with the frame that `FrameRouter` has made for it.
        case frame([UInt8], Payload)
    }

    var source: Endpoint
    var destination: Endpoint
    var payload: Payload
    var transport = Transport.udp
    var typeOfService: UInt8 = 0
    /// Whether the packet's time to live ends at the next machine that would forward it.
    var expires = false

    static let gossipPort: UInt16 = 8_473
    static let vxlanPort: UInt16 = 8_472

    /// The size in bytes, including the IP and UDP headers.
    var length: Int { 28 + payload.length }

    /// The address of the container whose data anybody can read in this packet. Nil if there is none.
    var readableDestination: AnyIPAddress? {
        switch payload {
        case .data: destination.address
        case .vxlan(let inner): inner.readableDestination
        default: nil
        }
    }
}

extension Packet.Payload {
    var length: Int {
        switch self {
        case .gossip(let bytes, _): bytes.count + DatagramHeader.sealingOverhead
        case .keepalive(let beacon): beacon?.bytes.count ?? 0
        case .probe(let probe): probe.bytes.count
        case .kernelProbe, .refusal, .data: 32
        case .vxlan(let inner): 22 + inner.length
        // WireGuard pads to 16 bytes, but not beyond its device's MTU.
        case .wireGuard(let inner, _, _): 32 + max(inner.length, min((inner.length + 15) / 16 * 16, 1_440))
        case .wireGuardKeepalive(let length): length
        case .frame(_, let inner): Int(FrameRouter.overhead) + inner.length
        }
    }

    var kind: String {
        switch self {
        case .gossip: "gossip"
        case .keepalive: "keepalive"
        case .wireGuard: "WireGuard: probes"
        case .wireGuardKeepalive: "WireGuard: handshakes and keepalives"
        case .frame: "WireGuard: relayed"
        case .probe, .kernelProbe, .refusal, .data, .vxlan: "other"
        }
    }
}
