package import Addressing

/// Why the kernel could not be reconciled at all. `ReconcileReport` lists refusals of single changes.
package enum DataplaneError: Error, Hashable, Sendable, CustomStringConvertible {
    case notPermitted
    case mtuTooSmall(UInt32, override: UInt32?, underlay: Underlay)
    case deviceNameInvalid(String)
    case deviceIsUnderlay(String)
    case underlayGone(Underlay)
    /// The network overlaps the LAN of the underlay.
    case networkIsUnderlay(IPv4Block, lan: IPv4Block, on: String)
    case ipv6NetworkIsLAN(AnyIPBlock, lan: AnyIPBlock, on: String)
    // Resources that another program uses. The strings are device names.
    case deviceTaken(String)
    case vniTaken(UInt32, port: UInt16, by: String)
    case portNotShared(UInt16, with: String)
    case portTaken(UInt16)
    case wireGuardPortTaken(UInt16)
    case networkTaken(IPv4Block, by: IPv4Block)
    /// Another Felt network, whose feltd is stopped, has this route or address.
    case networkLeft(IPv4Block, block: IPv4Block, on: String, alias: String)
    case bridgeTaken(String, by: String)
    case subnetFileTaken(String)
    /// This machine runs flannel for the same network.
    case flannelInPlace(FlannelSetup)
    case noWireGuard
    /// A netlink request failed.
    case netlink(String)

    init(_ error: any Error) { self = error as? DataplaneError ?? .netlink("\(error)") }

    /// Whether the configuration needs an address range, a name, a VNI or a port that is in use.
    package var isConflict: Bool {
        switch self {
        case .networkIsUnderlay, .ipv6NetworkIsLAN, .networkTaken, .networkLeft: true
        case .deviceTaken, .vniTaken, .portNotShared, .portTaken, .bridgeTaken, .subnetFileTaken, .flannelInPlace: true
        case .wireGuardPortTaken, .noWireGuard: true
        default: false
        }
    }

    package var description: String {
        switch self {
        case .notPermitted:
            "changing the network is not permitted: run as root or grant CAP_NET_ADMIN"
        case .mtuTooSmall(let mtu, let override, let underlay):
            """
            MTU \(mtu) is too small: it must be at least \(DataplaneConfiguration.minMTU); \
            \(override.map { "--mtu is \($0), " } ?? "")\(quoted(underlay.name)) has \(underlay.mtu); \
            set a larger --mtu or take a link with a larger MTU
            """
        case .deviceNameInvalid(let name):
            "\(quoted(name)) cannot name a device: write 1 to 15 printable characters without space, / and :"
        case .deviceIsUnderlay(let name):
            "device \(quoted(name)) carries the tunnel and cannot be the tunnel: give --device another name"
        case .underlayGone(let underlay):
            "interface \(quoted(underlay.name)) (index \(underlay.interfaceIndex)) is gone: select one again"
        case .networkIsUnderlay(let network, let lan, let name):
            "network \(network) overlaps \(lan), the LAN of interface \(quoted(name)): its machines would become unreachable; "
                + "give all nodes a --network outside it"
        case .ipv6NetworkIsLAN(let network, let lan, let name):
            "IPv6 network \(network) overlaps \(lan), the LAN of interface \(quoted(name)): the site's other networks in it "
                + "would become unreachable; give --ipv6-network a part of it that nothing else uses, or leave --ipv6 out"
        case .deviceTaken(let name):
            "device \(quoted(name)) is not this network's: remove or rename it; a second network needs --instance, or with VXLAN another --device "
                + "or another --vni on all its nodes"
        case .vniTaken(let vni, let port, let device):
            "VNI \(vni) on UDP port \(port) is taken by device \(quoted(device)) of another network: give this network "
                + "another with --vni on all its nodes, or delete the device if nothing uses it"
        case .portNotShared(let port, let device):
            "UDP port \(port) is taken by device \(quoted(device)), whose VXLAN options differ from this network's: give this "
                + "network another port with --vxlan-port on all its nodes"
        case .portTaken(let port):
            "UDP port \(port) is taken by a program (see ss -lnup): end it, or give this network another port with "
                + "--vxlan-port on all its nodes"
        case .wireGuardPortTaken(let port):
            "UDP port \(port) for WireGuard is taken by another program or device (see ss -lnup and wg): end it, or give "
                + "--wireguard-port another"
        case .noWireGuard:
            "this kernel has no WireGuard: use Linux 5.6 or later with the module \"wireguard\", or another --backend"
        case .networkTaken(let network, let other):
            "network \(network) overlaps \(other), which another feltd on this machine serves: give --network another"
        case .networkLeft(let network, let block, let name, let alias):
            "network \(network) overlaps \(block) on device \(quoted(name))"
                + (alias.isEmpty ? "" : " (alias \(quoted(alias)))")
                + ", which belongs to another Felt network, now stopped: give --network another, or run `leasectl cleanup` for that one"
        case .bridgeTaken(let name, let owner):
            "bridge \(quoted(name)) of --cni-conf is in use by \(owner): use --instance, which has a bridge of its own"
        case .subnetFileTaken(let path):
            "subnet file \(path) is written by another feltd on this machine, or by flannel: give --subnet-file another, or use --instance"
        case .flannelInPlace(let found):
            "flannel has set up this machine (\(found.place) has \(found.address)): take its leases over first, with "
                + "`leasectl import --format flannel-etcd FILE`, or give this network --instance, --network and --vni of its own"
        case .netlink(let text): text
        }
    }
}
