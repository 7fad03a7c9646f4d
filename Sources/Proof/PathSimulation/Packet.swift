internal import Addressing
internal import DataPath

/// An IPv4 packet in the simulated network.
struct Packet {
    enum Transport { case udp, tcp, icmp }

    indirect enum Payload {
        case gossip([UInt8])
        case keepalive
        case probe(Probe)
        case kernelProbe(KernelProbe)
        /// The ICMP error that answers it.
        case refusal(KernelProbe)
        /// What a container, or a stranger, sends to a container.
        case data
        case vxlan(Packet)
        case wireGuard(Packet, from: [UInt8], to: [UInt8])
        /// A WireGuard packet on its way through feltd, with the frame that `FrameRouter` has made for it.
        case frame([UInt8], Payload)
    }

    var source: Endpoint
    var destination: Endpoint
    var payload: Payload
    var transport = Transport.udp
    var typeOfService: UInt8 = 0
    /// Whether its time to live ends at the next machine that would forward it.
    var expires = false

    static let gossipPort: UInt16 = 8_473
    static let vxlanPort: UInt16 = 8_472

    /// The address of the container whose data anybody can read in this packet. Nil if there is none.
    var readableDestination: AnyIPAddress? {
        switch payload {
        case .data: destination.address
        case .vxlan(let inner): inner.readableDestination
        default: nil
        }
    }
}
