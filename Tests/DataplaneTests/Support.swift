import Addressing
import LeaseLedger
import Netlink
import NetworkTestSupport
import Testing

@testable import Dataplane

let ownMAC = MACAddress(locallyAdministered: 0x6277_9A41_DB05)

func address(_ text: String) throws -> IPv4Address { try IPv4Address(parsing: text) }
@_disfavoredOverload func address(_ text: String) throws -> AnyIPAddress { try AnyIPAddress(parsing: text) }
@_disfavoredOverload func block(_ text: String) throws -> AnyIPBlock { try AnyIPBlock(parsing: text) }
func block(_ text: String) throws -> IPv4Block { try IPv4Block(parsing: text) }

func configuration(
    _ backend: BackendKind = .vxlan, network: String = "10.244.0.0/16", ownSubnet: String? = "10.244.89.0/24",
    directRouting: Bool = false
) throws -> DataplaneConfiguration {
    DataplaneConfiguration(
        settings: NetworkSettings(
            pool: try SubnetPool(network: try block(network)), backend: backend, directRouting: directRouting),
        vtepMAC: ownMAC, ownSubnet: try ownSubnet.map { try block($0) })
}

func vxlanPeer(
    _ number: UInt64, _ subnet: String, _ publicIP: String, mac: MACAddress? = nil, vni: UInt32 = 1
) throws -> PeerLease {
    PeerLease(
        nodeID: NodeID(bits: UInt128(number)), subnet: try block(subnet),
        publicIP: try AnyIPAddress(parsing: publicIP),
        offers: [.vxlan(vni: vni, vtepMAC: mac ?? MACAddress(locallyAdministered: number))])
}

/// Runs `body` in a private namespace that has an underlay.
func withDriver(_ body: (DataplaneDriver) throws -> Void) throws {
    try withUnderlay { try body(try DataplaneDriver()) }
}

extension DataplaneDriver {
    func cleanup() throws -> ReconcileReport { try cleanup(configuration().ownership) }

    /// Reconciles over eth0.
    func reconcile(
        _ configuration: DataplaneConfiguration, _ peers: [PeerLease] = [], keepsUnknown: Bool = false,
        findsForeignRoutes: Bool = true
    ) throws -> ReconcileReport {
        try reconcile(
            PlanInput(configuration, underlay: try eth0(), peers: peers), keepsUnknown: keepsUnknown,
            findsForeignRoutes: findsForeignRoutes)
    }
}

extension ReconcileReport {
    var onlyObserved: Bool { changesSent == 0 }
    /// Whether the kernel is now in the desired state.
    var isInSync: Bool { failures.isEmpty }
}

/// 10.244.78.0/24 at 192.168.50.2.
func onePeer(_ backend: BackendKind = .vxlan) throws -> [PeerLease] { Array(try twoPeers(backend).prefix(1)) }

/// 10.244.78.0/24 at 192.168.50.2 and 10.244.94.0/24 at 192.168.50.3.
func twoPeers(_ backend: BackendKind = .vxlan) throws -> [PeerLease] {
    let peer = { backend == .vxlan ? try vxlanPeer($0, $1, $2) : try hostPeer($0, $1, $2) }
    return [try peer(1, "10.244.78.0/24", "192.168.50.2"), try peer(2, "10.244.94.0/24", "192.168.50.3")]
}

func hostPeer(_ number: UInt64, _ subnet: String, _ publicIP: String) throws -> PeerLease {
    PeerLease(
        nodeID: NodeID(bits: UInt128(number)), subnet: try block(subnet),
        publicIP: try AnyIPAddress(parsing: publicIP), offers: [.hostGateway])
}

/// `count` peers behind a gateway, each with its own subnet, MAC address and endpoint.
func manyPeers(_ count: UInt32) throws -> [PeerLease] {
    try (0..<count).map { number in
        PeerLease(
            nodeID: NodeID(bits: UInt128(number)),
            subnet: try #require(IPv4Block(base: IPv4Address(bits: 0x0A80_0100 + number << 8), prefixLength: 24)),
            publicIP: .v4(IPv4Address(bits: 0xC612_0001 + number)),
            offers: [.vxlan(vni: 1, vtepMAC: MACAddress(locallyAdministered: UInt64(number)))])
    }
}

/// An underlay for tests without a kernel.
func underlay(mtu: UInt32 = 1500) throws -> Underlay {
    Underlay(interfaceIndex: 2, name: "eth0", address: try address("192.168.50.1"), mtu: mtu)
}

func eth0() throws -> Underlay {
    var socket = try NetlinkSocket()
    let found = try socket.link(named: "eth0")
    let link = try #require(found)
    return Underlay(
        interfaceIndex: link.index, name: link.name, address: try address("192.168.50.1"), prefixLength: 24,
        mtu: link.mtu)
}

/// A plan and its kernel entries, for a VXLAN device with index 5 and a WireGuard device with index 6.
@dynamicMemberLookup struct Planned {
    let plan: NetworkPlan
    let desired: DesiredState

    init(
        _ configuration: DataplaneConfiguration, underlay: Underlay, peers: [PeerLease], onLink: Set<IPv4Address> = [],
        handshakes: [[UInt8]: Set<AnyIPBlock>] = [:]
    ) throws {
        plan = try NetworkPlan(
            PlanInput(configuration, underlay: underlay, peers: peers),
            KernelEvidence(onLink: Set(onLink.map { .v4($0) }), handshakes: handshakes))
        desired = DesiredState(plan, devices: [.vxlan: 5, .wireGuard: 6])
    }

    var skipped: [SkippedPeer] { plan.skipped }

    subscript<Value>(dynamicMember path: KeyPath<DesiredState, Value>) -> Value { desired[keyPath: path] }
}

extension TrafficRules {
    init(network: IPv4Block, ownSubnet: IPv4Block?, keepsSources: Bool = false) {
        self.init(
            identity: network, network: AnyIPBlock(network), ownSubnet: ownSubnet.map { AnyIPBlock($0) },
            keepsSources: keepsSources)
    }
}
