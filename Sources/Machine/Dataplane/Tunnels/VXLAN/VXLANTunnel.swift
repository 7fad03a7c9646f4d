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
    private var endpoints: [MACAddress: (address: IPv4Address, nodeID: NodeID)] = [:]

    static func fits(_ device: Link, _ ownership: Ownership) -> Bool {
        device.vxlan?.vni == ownership.settings?.vni && device.vxlan?.port == ownership.settings?.vxlanPort
    }

    static func summary(of device: Link, linkName: (Int32) -> String) -> String? {
        device.vxlan.map {
            $0.summary(over: linkName($0.link), mac: device.mac?.description, mtu: device.mtu, isUp: device.isUp)
        }
    }

    static func binding(of device: Link) -> (link: Int32, source: IPv4Address)? {
        device.vxlan.flatMap { vxlan in vxlan.local.map { (vxlan.link, $0) } }
    }

    static func makeKeeper(_ kernel: KernelSession) -> any TunnelKeeper { VXLANKeeper(kernel) }

    init?(_ configuration: DataplaneConfiguration) {
        let settings = configuration.settings
        guard settings.backend == Self.kind else { return nil }
        self.configuration = configuration
        // The headers (RFC 7348 §5): Ethernet 14, VXLAN 8, UDP 8, IPv4 20.
        traits = TunnelTraits(
            kind: Self.kind, title: "VXLAN", device: configuration.deviceName, port: settings.vxlanPort,
            vni: settings.vni, overhead: 50, steps: [.neighbour, .fdb], lane: .tunnel)
    }

    func device(over underlay: Underlay) throws(DataplaneError) -> DesiredDevice {
        let parameters = VXLANParameters(
            vni: configuration.settings.vni, link: underlay.interfaceIndex, local: underlay.address,
            port: configuration.settings.vxlanPort, learning: configuration.learning, gbp: configuration.gbp,
            udpChecksum: configuration.udpChecksum)
        return DesiredDevice(
            name: configuration.deviceName, alias: configuration.instance.deviceAlias, parameters: parameters,
            mac: configuration.vtepMAC, mtu: try configuration.effectiveMTU(over: underlay, overhead: traits.overhead))
    }

    mutating func reach(_ peer: PeerLease, from underlay: Underlay, _ evidence: KernelEvidence) -> Reach {
        guard let offer = peer.offer(Self.kind), case .vxlan(let vni, let mac) = offer,
            let address = peer.directAddress.v4
        else { return .notOffered }
        guard address != underlay.address else { return .unusable(.ownAddress(address)) }
        guard vni == traits.vni else { return .unusable(.otherVNI(vni)) }
        guard mac.isUnicast else { return .unusable(.unusableMAC(mac)) }
        guard mac != configuration.vtepMAC else { return .unusable(.ownMAC(mac)) }
        if let other = endpoints[mac] {
            guard other.address == address else { return .unusable(.sameMAC(mac, as: other.nodeID)) }
        } else {
            endpoints[mac] = (address, peer.nodeID)
        }
        return .usable(RemoteEnd(offer: offer, address: .v4(address), port: traits.port, proof: peer.directPath))
    }

    func addEntries(of plan: NetworkPlan, device: Int32, to state: inout DesiredState) {
        var forwarded = Set<MACAddress>(minimumCapacity: plan.peers.count)
        plan.forEachPrefix(through: Self.kind) { prefix, path in
            guard case .vxlan(_, let mac) = path.offer else { return }
            state.neighbours.append(Neighbour(interfaceIndex: device, address: prefix.base, mac: mac))
            if forwarded.insert(mac).inserted {
                state.forwarding.append(
                    ForwardingEntry(interfaceIndex: device, mac: mac, destination: path.address?.v4))
            }
            state.routes.append(plan.route(to: prefix, on: path, via: prefix.base, device: device))
        }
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
