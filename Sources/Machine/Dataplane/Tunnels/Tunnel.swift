package import Addressing
package import DataPath
package import LeaseLedger
package import Netlink

enum Tunnels {
    /// Every kind of tunnel, the preferred one last.
    static var all: [any Tunnel.Type] {
        [VXLANTunnel.self, SecondVXLANTunnel.self, PlainRoutes.self, WireGuardTunnel.self]
    }

    /// The kind of tunnel whose devices look like this one.
    static func kind(of device: Link) -> (any Tunnel.Type)? {
        device.kind.flatMap { kind in all.first { $0.deviceKind == kind } }
    }
}

extension BackendKind {
    package init?(named name: String) {
        guard let number = Self.names.first(where: { $0.value == name })?.key else { return nil }
        self.init(rawValue: number)
    }

    /// Whether the backend carries containers' packets. False if the nodes only hold leases.
    package var carriesPackets: Bool { self != .alloc }

    /// Whether packets travel as they are, so that no device has an address in the overlay.
    package var lacksDevice: Bool { Tunnels.all.contains { $0.kind == self && $0.deviceKind == nil } }
}

extension Link {
    /// The device's kind, parameters and state.
    package func summary(linkName: (Int32) -> String) -> String {
        Tunnels.kind(of: self)?.summary(of: self, linkName: linkName)
            ?? "\(kind ?? "hardware") mtu \(mtu) \(isUp ? "up" : "down")"
    }

    package var tunnelBinding: (link: Int32, source: AnyIPAddress)? { Tunnels.kind(of: self)?.binding(of: self) }
}

extension NodeRecord {
    /// Whether the node receives a tunnel's packets at gossip's port.
    package var sharesPort: Bool { Tunnels.all.contains { $0.roamingPort(of: self) == endpoint.port } }

    /// Whether both nodes offer a tunnel that passes NAT and relays.
    package func canRoam(with peer: NodeRecord) -> Bool {
        Tunnels.all.contains { $0.roamingPort(of: self) != nil && $0.roamingPort(of: peer) != nil }
    }
}

/// A method of carrying containers' packets to peers. Pure: its `TunnelDriver` talks to the kernel.
protocol Tunnel {
    static var kind: BackendKind { get }
    /// IFLA_INFO_KIND of its device. Nil if it has none.
    static var deviceKind: String? { get }
    /// Whether a device without Felt's alias may be taken over.
    static var adoptsDevices: Bool { get }

    /// Whether a device of this kind may have been made for the network. Decides only if neither its alias nor its
    /// routes do.
    static func fits(_ device: Link, _ ownership: Ownership) -> Bool

    /// A device's parameters, as iproute2 shows them. Nil if it has none besides its MTU.
    static func summary(of device: Link, linkName: (Int32) -> String) -> String?

    /// The link and the source address that a device is bound to. Nil if the routes choose them.
    static func binding(of device: Link) -> (link: Int32, source: AnyIPAddress)?

    /// The UDP port of a node's end, if the node offers this tunnel and the tunnel passes NAT and relays.
    static func roamingPort(of node: NodeRecord) -> UInt16?

    static func makeDriver(_ kernel: KernelSession) -> any TunnelDriver

    /// Derives the tunnel from the node's configuration. Nil if the node does not offer this tunnel.
    init?(_ configuration: DataplaneConfiguration)

    var traits: TunnelTraits { get }

    /// Whether the peer has proven that the offer in its record is its own.
    func hasAuthenticated(_ peer: PeerLease, _ evidence: KernelEvidence) -> Bool

    /// Decides whether the tunnel leads to a peer. One value sees all peers of a plan, so it can find clashes.
    mutating func reach(_ peer: PeerLease, from underlay: Underlay, _ evidence: KernelEvidence) -> Reach

    /// Adds the kernel entries of the paths that lead through this tunnel.
    /// - Parameter device: the index of its device; 0 if there is none.
    func addEntries(of plan: NetworkPlan, device: Int32, to state: inout DesiredState)
}

extension Tunnel {
    static var adoptsDevices: Bool { false }
    static func summary(of device: Link, linkName: (Int32) -> String) -> String? { nil }
    static func binding(of device: Link) -> (link: Int32, source: AnyIPAddress)? { nil }
    static func roamingPort(of node: NodeRecord) -> UInt16? { nil }

    static func fits(_ device: Link, _ ownership: Ownership) -> Bool {
        ownership.settings?.backend == kind || ownership.offers.contains(kind)
    }

    func hasAuthenticated(_ peer: PeerLease, _ evidence: KernelEvidence) -> Bool { false }

    /// Returns the node's tunnel of this type. Nil if the node does not offer it.
    static func offered(in configuration: DataplaneConfiguration) -> Self? {
        configuration.offered.lazy.compactMap { $0 as? Self }.first
    }
}

/// The properties of a tunnel that the firewall and the commands need.
package struct TunnelTraits: Hashable, Sendable {
    /// A prerequisite for a packet to get from its route to the underlay.
    package enum Step: String, Hashable, Sendable {
        /// A permanent neighbour for the route's gateway.
        case neighbour
        /// A forwarding entry for that neighbour.
        case fdb
        /// The gateway's answer on the link.
        case arp
        case handshake
    }

    package var kind: BackendKind
    /// The name in messages.
    package var title: String
    /// The name of the tunnel's device. Nil if packets leave by the underlay as they are.
    package var device: String?
    /// The UDP port to which peers send.
    package var port: UInt16?
    /// Distinguishes networks that share the port.
    package var vni: UInt32?
    /// Bytes added to each packet on a machine whose underlay is IPv4.
    package var overhead: UInt32 = 0
    package var isEncrypted = false
    package var steps: [Step] = []
    /// The lane that the tunnel provides. Nil unless probes can choose between this tunnel and another.
    package var lane: Lane?

    /// Whether Felt fills the neighbour table of the device.
    var hasNeighbours: Bool { steps.contains(.neighbour) }
}

/// A tunnel's verdict on a peer.
enum Reach {
    case usable(RemoteEnd)
    /// The tunnel is not known to work yet. The next tunnel carries the packets meanwhile.
    case untried(RemoteEnd)
    /// The tunnel is kept ready, and the next tunnel carries the packets.
    case standby(RemoteEnd)
    /// The tunnel carries the packets, and the next tunnel is kept ready.
    case doubted(RemoteEnd)
    /// The peer lacks this tunnel.
    case notOffered
    /// The next tunnel may work.
    case unusable(SkippedPeer.Reason)
    /// The peer gets no path at all.
    case refused(SkippedPeer.Reason)
}

/// A peer's end of a tunnel.
struct RemoteEnd {
    var offer: BackendData
    var address: AnyIPAddress?
    var port: UInt16?
    /// The proven path from which the address comes.
    var proof: ProvenPath?
    /// The next hop of a plain route for IPv6. Nil if the link is not known to carry it.
    var ipv6Gateway: AnyIPAddress?
}

/// Keeps a tunnel's device. `DataplaneDriver` calls the methods in this order, and keeps addresses, routes, neighbours
/// and forwarding entries itself.
protocol TunnelDriver: AnyObject {
    /// Throws if another program has a name or port that the tunnel needs. Changes nothing.
    /// - Parameter others: the announcements of the other feltd on this machine.
    func checkConflicts(_ input: PlanInput, others: () -> [NetworkClaim.Contents]) throws(DataplaneError)

    /// Creates, adopts or repairs the device. Removes it if the node no longer offers the tunnel.
    /// - Returns: the device. Nil if none is wanted, or if the kernel refused it.
    func reconcileDevice(_ input: PlanInput, report: inout ReconcileReport) throws(DataplaneError) -> Link?

    /// Reads what the tunnel needs to know to choose paths. Changes nothing.
    func gather(_ evidence: inout KernelEvidence, _ input: PlanInput, device: Link?) throws(DataplaneError)

    /// Called before routes lead to new peers.
    func addPeers(_ desired: DesiredState, to device: Link, report: inout ReconcileReport) throws(DataplaneError)

    /// Called once no route leads to previous peers.
    func removePeers(besides desired: DesiredState, from device: Link, report: inout ReconcileReport)
        throws(DataplaneError)
}

extension TunnelDriver {
    func checkConflicts(_ input: PlanInput, others: () -> [NetworkClaim.Contents]) throws(DataplaneError) {}
    func gather(_ evidence: inout KernelEvidence, _ input: PlanInput, device: Link?) throws(DataplaneError) {}
    func addPeers(_ desired: DesiredState, to device: Link, report: inout ReconcileReport) throws(DataplaneError) {}
    func removePeers(besides desired: DesiredState, from device: Link, report: inout ReconcileReport)
        throws(DataplaneError)
    {}
}
