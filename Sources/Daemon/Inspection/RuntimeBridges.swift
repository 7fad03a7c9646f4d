internal import Addressing
internal import Formats
internal import Health
internal import Netlink
internal import POSIX
internal import StateFiles

/// Finds the bridges on which Felt has told a runtime to use this machine's subnet.
///
/// After a move to a cluster with another range, no address tells their containers from those of other networks.
struct RuntimeBridges {
    let database: String
    let ownSubnet: IPv4Block
    /// A prefix of the paths of the runtimes' files.
    let root: String

    private static let cniFolders = ["/etc/cni/net.d", "/opt/cni/config"]

    /// The owner of each bridge, by the bridge's name.
    func owners(among links: [Link], _ addresses: [InterfaceAddress]) -> [String: MachineFacts.BridgeOwner] {
        var owners: [String: MachineFacts.BridgeOwner] = [:]
        for name in cniBridges { owners[name] = .cni }
        if let made = MadeNetwork(beside: database), let name = bridge(of: made) {
            owners[name] = .network(runtime: made.runtime, name: made.name)
        }
        let pools = ComposePool(beside: database).subnets
        let inPool = Set(addresses.filter { own in pools.contains { $0.contains(own.address) } }.map(\.interfaceIndex))
        // Docker names a network's bridge after its ID.
        for link in links where link.name.hasPrefix("br-") && inPool.contains(link.index) {
            owners[link.name] = .compose
        }
        return owners
    }

    private func bridge(of network: MadeNetwork) -> String? {
        switch network.runtime {
        case "docker": MadeNetwork.dockerBridge(of: network.name)
        case "podman":
            json("/etc/containers/networks/\(network.name).json")?["network_interface"]?.string
                ?? json("/etc/cni/net.d/\(network.name).conflist")?["plugins"]?.elements.first?["bridge"]?.string
        default: network.name
        }
    }

    /// The bridges of the CNI configurations that have this machine's subnet, as the one that feltd maintains does.
    private var cniBridges: [String] {
        let paths = Self.cniFolders.flatMap { folder in
            Files.entries(of: root + folder).filter { $0.hasSuffix(".conflist") }.map { "\(folder)/\($0)" }
        }
        return paths.compactMap { path in
            let plugin = json(path)?["plugins"]?.elements.first
            let subnet = plugin?["ipam"]?["ranges"]?.elements.first?.elements.first?["subnet"]?.string
            return subnet == "\(ownSubnet)" ? plugin?["bridge"]?.string : nil
        }
    }

    private func json(_ path: String) -> JSONValue? { try? JSONValue(parsing: Files.read(root + path)) }
}
