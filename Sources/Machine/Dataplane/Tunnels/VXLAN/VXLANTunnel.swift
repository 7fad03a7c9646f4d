internal import Addressing
internal import DataPath
internal import LeaseLedger
package import Netlink

/// VXLAN (RFC 7348) with flannel's entries: a route through the base of the peer's subnet, a neighbour that gives this
/// address the peer's MAC address, and a forwarding entry that leads from there to the peer's machine.
struct VXLANTunnel: Tunnel {
    static let kind = BackendKind.vxlan
    static let deviceKind: String? = "vxlan"
    /// Flannel's device is taken over.
    static let adoptsDevices = true

    let traits: TunnelTraits
    private let configuration: DataplaneConfiguration
    /// The source of the second device. Nil for the first, which has the underlay's.
    private let local: AnyIPAddress?
    private var endpoints: [MACAddress: (address: AnyIPAddress, nodeID: NodeID)] = [:]

    static func fits(_ device: Link, _ ownership: Ownership) -> Bool {
        device.vxlan?.vni == ownership.settings?.vni && device.vxlan?.port == ownership.settings?.vxlanPort
    }

    static func summary(of device: Link, linkName: (Int32) -> String) -> String? {
        device.vxlan.flatMap {
            $0.isOverIPv6 && $0.link == 0
                ? nil
                : $0.summary(over: linkName($0.link), mac: device.mac?.description, mtu: device.mtu, isUp: device.isUp)
        }
    }

    static func binding(of device: Link) -> (link: Int32, source: AnyIPAddress)? {
        device.vxlan.flatMap { vxlan in vxlan.isOverIPv6 && vxlan.link == 0 ? nil : vxlan.local.map { (vxlan.link, $0) }
        }
    }

    static func makeDriver(_ kernel: KernelSession) -> any TunnelDriver { VXLANDriver(kernel, isSecond: false) }

    init?(_ configuration: DataplaneConfiguration) { self.init(configuration, from: nil) }

    init?(_ configuration: DataplaneConfiguration, from local: AnyIPAddress?) {
        let settings = configuration.settings
        guard settings.backend == Self.kind else { return nil }
        self.configuration = configuration
        self.local = local
        // The headers (RFC 7348 §5): Ethernet 14, VXLAN 8, UDP 8, IPv4 20.
        traits = TunnelTraits(
            kind: local == nil ? Self.kind : .secondVXLAN, title: "VXLAN",
            device: local == nil ? configuration.deviceName : configuration.secondDeviceName, port: settings.vxlanPort,
            vni: settings.vni, overhead: 50 + (local?.family.extraHeader ?? 0), steps: [.neighbour, .fdb], lane: .tunnel
        )
    }

    func device(over underlay: Underlay) throws(DataplaneError) -> DesiredDevice {
        let parameters = VXLANParameters(
            vni: configuration.settings.vni, link: local == nil ? underlay.interfaceIndex : 0,
            local: local ?? underlay.address,
            port: configuration.settings.vxlanPort, learning: configuration.learning, gbp: configuration.gbp,
            udpChecksum: configuration.udpChecksum)
        return DesiredDevice(
            name: traits.device ?? configuration.deviceName, alias: configuration.instance.deviceAlias,
            parameters: parameters,
            mac: configuration.vtepMAC, mtu: try configuration.effectiveMTU(over: underlay, overhead: traits.overhead))
    }

    mutating func reach(_ peer: PeerLease, from underlay: Underlay, _ evidence: KernelEvidence) -> Reach {
        guard let offer = peer.offer(Self.kind), case .vxlan(let vni, let mac) = offer else { return .notOffered }
        let (address, source) = (peer.directAddress, local ?? underlay.address)
        guard address.family == source.family else {
            return configuration.secondAddress == nil ? .unusable(.noCommonFamily(address)) : .notOffered
        }
        guard address != source else { return .unusable(.ownAddress(address)) }
        guard vni == traits.vni else { return .unusable(.otherVNI(vni)) }
        guard mac.isUnicast else { return .unusable(.unusableMAC(mac)) }
        guard mac != configuration.vtepMAC else { return .unusable(.ownMAC(mac)) }
        if let other = endpoints[mac] {
            guard other.address == address else { return .unusable(.sameMAC(mac, as: other.nodeID)) }
        } else {
            endpoints[mac] = (address, peer.nodeID)
        }
        return .usable(RemoteEnd(offer: offer, address: address, port: traits.port, proof: peer.directPath))
    }

    /// The base of an IPv6 subnet is an anycast address (RFC 4291 §2.6.1), so a link-local address stands in for it.
    private static func gateway(to prefix: AnyIPBlock) -> AnyIPAddress {
        prefix.base.v6.map { .v6(IPv6Address(bits: 0xFE80 << 112 | $0.bits >> 64)) } ?? prefix.base
    }

    func addEntries(of plan: NetworkPlan, device: Int32, to state: inout DesiredState) {
        var forwarded = Set<MACAddress>(minimumCapacity: plan.peers.count)
        plan.forEachPrefix(through: traits.kind) { prefix, path in
            guard case .vxlan(_, let mac) = path.offer else { return }
            let gateway = Self.gateway(to: prefix)
            state.neighbours.append(Neighbour(interfaceIndex: device, address: gateway, mac: mac))
            if forwarded.insert(mac).inserted {
                state.forwarding.append(
                    ForwardingEntry(interfaceIndex: device, mac: mac, destination: path.address))
            }
            var route = plan.route(to: prefix, on: path, via: gateway, device: device)
            // The kernel would send from the device's oldest address, which may be the other network's.
            if plan.sharesDevice, prefix.family == .v4 {
                route.preferredSource = state.addresses.first { $0.v4 != nil }
            }
            state.routes.append(route)
        }
        guard local == nil, configuration.isAutomatic, !configuration.declinesPlainRoutes,
            let own = configuration.ownSubnet
        else { return }
        // The kernel answers a neighbour's `KernelProbe` only if it has a route, and there may be no bridge yet.
        // The route has global scope, because Docker gives no Compose project a network that holds an on-link route.
        var route = Route(
            to: AnyIPBlock(only: .v4(own.trialAddress)), via: nil, interfaceIndex: device,
            routeProtocol: DesiredState.routeProtocol)
        route.typeOfService = Lane.plain.typeOfService
        state.routes.append(route)
        guard let trial = plan.ipv6Trial else { return }
        // Unlike an address, a local route receives the answers without becoming the source of other programs' packets.
        var answers = DesiredState.trialRoute(to: AnyIPBlock(only: trial.source), device: device)
        answers.type = Route.local
        state.routes += [DesiredState.trialRoute(to: AnyIPBlock(only: trial.target), device: device), answers]
    }
}

/// The VXLAN device as it should be.
struct DesiredDevice: Hashable, Sendable {
    var name: String
    /// Identifies the device of a named instance, whatever its name.
    var alias: String
    var parameters: VXLANParameters
    var mac: MACAddress
    var mtu: UInt32
}

extension VXLANParameters {
    package func summary(over link: String, mac: String?, mtu: UInt32, isUp: Bool) -> String {
        let flags = (learning ? " learning" : "") + (gbp ? " gbp" : "") + (udpChecksum ? "" : " noudpcsum")
        return "vxlan id \(vni) dstport \(port) local \(local?.description ?? "none") dev \(link) "
            + "mac \(mac ?? "none") mtu \(mtu) \(isUp ? "up" : "down")\(flags)"
    }
}
