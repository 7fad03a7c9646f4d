internal import Addressing
package import LeaseLedger

/// A VXLAN device sends over one family only. So a node with an IPv4 underlay has a second one while some peer has
/// IPv6 alone.
struct SecondVXLANTunnel: Tunnel {
    static let kind = BackendKind.secondVXLAN
    static let deviceKind = VXLANTunnel.deviceKind

    private(set) var vxlan: VXLANTunnel
    var traits: TunnelTraits { vxlan.traits }

    static func makeDriver(_ kernel: KernelSession) -> any TunnelDriver { VXLANDriver(kernel, isSecond: true) }

    init?(_ configuration: DataplaneConfiguration) {
        guard let address = configuration.secondAddress, let vxlan = VXLANTunnel(configuration, from: address) else {
            return nil
        }
        self.vxlan = vxlan
    }

    mutating func reach(_ peer: PeerLease, from underlay: Underlay, _ evidence: KernelEvidence) -> Reach {
        vxlan.reach(peer, from: underlay, evidence)
    }

    func addEntries(of plan: NetworkPlan, device: Int32, to state: inout DesiredState) {
        vxlan.addEntries(of: plan, device: device, to: &state)
    }
}

extension BackendKind {
    /// Exists only in plans: peers see one VXLAN tunnel.
    static let secondVXLAN = BackendKind(rawValue: .max)

    /// The name of a plan's tunnel.
    package var tunnelLabel: String { (self == .secondVXLAN ? .vxlan : self).label }
}

extension DataplaneConfiguration {
    /// flannel's name for it, where that fits into 15 bytes.
    var secondDeviceName: String {
        guard deviceName == settings.deviceName else { return deviceName.prefix(12) + "-v6" }
        return (settings.vni < 10_000 ? "flannel-v6." : "felt6.") + "\(settings.vni)"
    }
}
