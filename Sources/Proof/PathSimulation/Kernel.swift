internal import Addressing
internal import DataPath
internal import Dataplane
internal import LeaseLedger
internal import Netlink
internal import Routing

/// A machine's kernel. It holds the entries that the real data plane derives from a goal, and outlasts feltd.
struct Kernel {
    enum Interface: Int32 {
        case underlay = 2
        case vxlan, wireGuard
    }

    /// Where WireGuard sends a peer's packets, and when it last heard the peer.
    struct Session {
        var endpoint: Endpoint?
        var heardAt: Instant?
        var counters = TrafficCounters()
        var handshakeAt: Instant?
    }

    private(set) var plan: NetworkPlan?
    private(set) var entries: DesiredState?
    var firewall: FirewallPlan?
    /// WireGuard's sessions, by the peer's public key.
    var sessions: [[UInt8]: Session] = [:]
    /// The packets that have come out of the tunnels.
    var received: UInt64 = 0

    private static let devices: [BackendKind: Int32] = [
        .vxlan: Interface.vxlan.rawValue, .wireGuard: Interface.wireGuard.rawValue,
    ]

    var ownSubnet: IPv4Block? { plan?.configuration.ownSubnet }

    /// - Parameter isFirst: whether feltd has just started, and knows no earlier plan.
    mutating func apply(_ goal: Goal, isFirst: Bool, at now: Instant) -> Result<ReconcileReport, DataplaneError> {
        Result { () throws(DataplaneError) in
            let onLink = goal.input.peers.flatMap { [$0.publicIP, $0.path?.endpoint.address] }.compactMap(\.self)
            let new = try NetworkPlan(goal.input, KernelEvidence(onLink: Set(onLink.filter(Site.isOnLink))))
            let desired = DesiredState(new, devices: Self.devices)
            var report = ReconcileReport()
            report.describe(new, desired)
            report.devices = Self.devices.filter { kind, _ in new.tunnels.contains { $0.kind == kind } }
            report.effectiveMTU = new.mtu
            report.changesSent = desired == entries ? 0 : 1
            if !isFirst, let plan, plan.configuration == new.configuration, plan.underlay == new.underlay {
                report.scope = PeerScope(Set(Set(plan.peers).symmetricDifference(new.peers).map(\.nodeID)))
            }
            plan = new
            entries = desired
            keepSessions(of: desired, now)
            return report
        }
    }

    /// Updates WireGuard's peers. As in the real driver, a peer with a session keeps its endpoint unless the new
    /// endpoint is proven.
    private mutating func keepSessions(of desired: DesiredState, _ now: Instant) {
        var kept: [[UInt8]: Session] = [:]
        for peer in desired.wireGuardPeers {
            var session = sessions[peer.publicKey] ?? Session()
            let isActive = session.heardAt.map { now - $0 <= .seconds(180) } ?? false
            if desired.provenKeys.contains(peer.publicKey) || !isActive {
                session.endpoint = peer.endpoint ?? session.endpoint
            }
            kept[peer.publicKey] = session
        }
        sessions = kept
    }

    mutating func flushRoutes() { entries?.routes = [] }

    /// Returns the most specific route to an address. Nil stands for the default route.
    func route(to address: AnyIPAddress, typeOfService: UInt8 = 0) -> Route? {
        entries?.routes.lazy.filter {
            $0.destination.contains(address) && [0, typeOfService].contains($0.typeOfService)
        }
        .max { ($0.destination.prefixLength, $0.typeOfService) < ($1.destination.prefixLength, $1.typeOfService) }
    }

    /// Where VXLAN sends the packets for a gateway.
    func tunnelEnd(of gateway: AnyIPAddress?) -> AnyIPAddress? {
        let hardwareAddress = entries?.neighbours.first { $0.address == gateway }?.mac
        return entries?.forwarding.first { $0.mac == hardwareAddress }?.destination
    }

    /// Whether the filter's sets admit a packet from this source.
    /// - Parameter sender: the machine that has sent the packet in VXLAN. Nil on a plain route.
    func admits(_ source: AnyIPAddress, sentBy sender: AnyIPAddress?) -> Bool {
        guard let ingress = plan?.ingress, sender != nil || ingress.acceptsPlainRoutes else { return false }
        return ingress.members.contains { member in
            sender.map(member.addresses.contains) ?? true
                && (member.addresses.contains(source) || member.prefixes.contains { $0.contains(source) })
        }
    }

    /// The state that a new instance of feltd reads from the routes.
    var inheritance: Routing.Inheritance {
        var left = Routing.Inheritance()
        left.plainRoutes = PathEnd.plainRoutes(in: entries?.routes ?? [])
        left.cleartextSubnets = PathEnd.cleartextSubnets(in: entries?.routes ?? [])
        return left
    }
}
